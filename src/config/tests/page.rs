//! Compares the table of keys with the example file and the cluster's settings.

use super::{every_key, variables};
use crate::config::{
    key::{Key, Slot},
    table::{CLUSTER, ClusterDraft, Draft, FILE, NODE, NodeDraft},
    *,
};
use std::collections::BTreeSet;

/// Checks that a key accepts a value.
fn allowed(path: &str, value: toml::Value) -> Result<(), String> {
    fn at<T>(keys: &[Key<T>], path: &str, mut into: T, value: toml::Value) -> Result<(), String> {
        let key = keys.iter().find(|key| key.path == path).ok_or_else(|| format!("{path} is not a key"))?;
        key.slot.take(&mut into, value)?;
        key.slot.problem(&mut into).map_or(Ok(()), Err)
    }
    match (path.strip_prefix("virtual_storage.node."), path.strip_prefix("virtual_storage.")) {
        (Some(path), _) => at(NODE, path, NodeDraft::default(), value),
        (None, Some(path)) => at(CLUSTER, path, ClusterDraft::default(), value),
        (None, None) => at(FILE, path, Draft::of(Config::new(Profile::Default, "")), value),
    }
}

const EXAMPLE: &str = include_str!("../../../quorate.example.toml");

#[test]
fn the_example_is_valid_and_contains_every_key() {
    let variables = variables(&[("QUORATE_DATABASE__PASSWORD", "hunter2")]);
    let config = Config::from_sources(EXAMPLE, variables).unwrap();
    assert!(config.nodes().count() >= 3);
    let (mut section, mut seen) = (String::new(), BTreeSet::new());
    for line in EXAMPLE.lines() {
        let line = line.strip_prefix("#").map_or(line, |rest| rest.strip_prefix(' ').unwrap_or("")).trim();
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_start_matches('[').trim_end_matches(']').to_owned();
        } else if ["server", "server.token", "router", "router.tcp", "copier"].contains(&section.as_str()) {
            // The program's own settings, which it tests.
        } else if let Some((key, _)) = line.split_once(" = ").filter(|(key, _)| !key.contains(' ')) {
            let path = if section.is_empty() { key.to_owned() } else { format!("{section}.{key}") };
            let table: toml::Table = line.parse().unwrap_or_else(|error| panic!("{line}: {error}"));
            let value = table.into_iter().next().unwrap().1;
            if let Err(what) = allowed(&path, value) {
                panic!("{path}: {what}");
            }
            seen.insert(path);
        }
    }
    let missing: Vec<String> = every_key().into_iter().filter(|path| !seen.contains(path)).collect();
    assert_eq!(missing, Vec::<String>::new(), "keys missing in the example");
}

#[test]
fn ranges_match_those_of_the_clusters_settings() {
    for key in FILE.iter().filter(|key| key.path.starts_with("consensus.")) {
        let Slot::Time(at, from, to) = key.slot else { continue };
        let mut draft = Draft::of(Config::new(Profile::Default, ""));
        let mut out_of_range = |millis: u64| {
            *at(&mut draft) = Duration::from_millis(millis);
            draft.config.settings.problems().iter().any(|problem| problem.contains("it must be 10 ms to 1 h"))
        };
        let reported = [from - 1, from, to, to + 1].map(&mut out_of_range);
        assert_eq!(reported, [true, false, false, true], "{}", key.path);
    }
}
