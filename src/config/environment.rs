//! Environment variables that override the file.
//!
//! A variable's name is `QUORATE_` and the key's path in capitals, with a double underscore for each dot:
//! `QUORATE_DATABASE__URL`, `QUORATE_HEALTH__INTERVAL`. Entries of an array are numbered from 0, and the next free
//! number adds an entry: `QUORATE_VIRTUAL_STORAGE__0__NODE__3__ADDRESS`. A variable with this prefix that matches no
//! key is an error, because it is probably a misspelled key.
//!
//! This module does not read the process's environment: the caller passes the variables.

use super::{
    Problem,
    key::{Key, Slot},
    sections::Section,
    table::{CLUSTER, FILE, NODE},
};
use std::collections::BTreeMap;
use toml::{Table, Value};

/// The prefix of all variables that configure quorate.
pub const PREFIX: &str = "QUORATE_";

/// The TOML type that a variable's text is converted to.
#[derive(Clone, Copy)]
enum ValueType {
    Text,
    Flag,
    Number,
}

fn value_type<T>(keys: &[Key<T>], path: &str) -> Option<ValueType> {
    let key = keys.iter().find(|key| key.path == path)?;
    Some(match key.slot {
        Slot::Flag(_) => ValueType::Flag,
        Slot::Number(..) | Slot::MaybeNumber(..) => ValueType::Number,
        Slot::Text(_)
        | Slot::Secret(_)
        | Slot::File(_)
        | Slot::Time(..)
        | Slot::MaybeTime(..)
        | Slot::Choice(..)
        | Slot::Other(..) => ValueType::Text,
    })
}

/// The path and type of the key that a variable sets: a key of the file, or of an entry of an array.
fn key_of(variable: &str) -> Option<(Vec<String>, ValueType)> {
    let rest = variable.strip_prefix(PREFIX)?;
    if rest.chars().any(|letter| letter.is_ascii_lowercase()) {
        return None;
    }
    let steps: Vec<String> = rest.split("__").map(str::to_ascii_lowercase).collect();
    let words: Vec<&str> = steps.iter().map(String::as_str).collect();
    let number = |text: &str| text.parse::<u16>().is_ok();
    let value_type = match words.as_slice() {
        ["virtual_storage", cluster, "node", node, key] if number(cluster) && number(node) => value_type(NODE, key),
        ["virtual_storage", cluster, key] if number(cluster) => value_type(CLUSTER, key),
        path => value_type(FILE, &path.join(".")),
    };
    value_type.map(|value_type| (steps, value_type))
}

fn value(text: String, value_type: ValueType) -> Value {
    // Text that cannot be converted stays text; the key then reports what is allowed.
    match value_type {
        ValueType::Text => Value::String(text),
        ValueType::Flag => text.trim().parse().map_or_else(|_| Value::String(text), Value::Boolean),
        ValueType::Number => text.trim().parse().map_or_else(|_| Value::String(text), Value::Integer),
    }
}

/// Whether a variable belongs to the program `quorate`: its commands, or one of its tables.
fn is_programs(variable: &str) -> bool {
    ["QUORATE_SERVER", "QUORATE_TOKEN", "QUORATE_CONFIG"].contains(&variable)
        || ["QUORATE_SERVER__", "QUORATE_ROUTER__", "QUORATE_COPIER__"].iter().any(|table| variable.starts_with(table))
}

/// Whether Kubernetes or Docker set this variable to describe a service or container named `quorate` or `quorate-…`:
/// `QUORATE_SERVICE_HOST`, `QUORATE_PORT=tcp://10.96.0.7:2305`, `QUORATE_PORT_2305_TCP_ADDR`,
/// `QUORATE_NAME=/web/quorate`.
fn is_service_link(variable: &str, text: &str) -> bool {
    let port = |rest: &str| {
        let digits = rest.trim_start_matches(|letter: char| letter.is_ascii_digit());
        digits.len() < rest.len() && ["_TCP", "_UDP", "_SCTP"].iter().any(|protocol| digits.starts_with(protocol))
    };
    let is_url = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| text.starts_with(scheme));
    let alias = variable.strip_suffix("_NAME").unwrap_or_default();
    variable.ends_with("_SERVICE_HOST")
        || variable.ends_with("_SERVICE_PORT")
        || variable.contains("_SERVICE_PORT_")
        || (variable.ends_with("_PORT") && is_url)
        || variable.split("_PORT_").skip(1).any(port)
        || variable.starts_with("QUORATE_ENV_")
        || (text.starts_with('/') && text.rsplit('/').next().is_some_and(|last| last.eq_ignore_ascii_case(alias)))
}

/// Maps a key's path, as errors show it, to the variable that set it.
#[derive(Default)]
pub(super) struct Origins(BTreeMap<String, String>);

impl Origins {
    pub(super) fn extend(&mut self, more: Origins) {
        self.0.extend(more.0);
    }

    /// Appends to each problem the variables that set the keys it mentions, or else the key's place in the file.
    pub(super) fn annotate(&self, problems: &mut [Problem], place: impl Fn(&str) -> Option<String>) {
        for problem in problems.iter_mut().filter(|problem| !problem.key.starts_with(PREFIX)) {
            let mut set: BTreeMap<_, _> = self.mentioned(&problem.key).collect();
            let is_in_file = set.is_empty();
            set.extend(self.mentioned(&problem.what));
            let mut origins: Vec<String> =
                set.into_iter().map(|(path, variable)| format!(" ({variable} sets {path})")).collect();
            origins.extend(place(&problem.key).filter(|_| is_in_file).map(|place| format!(" ({place})")));
            problem.what.push_str(&origins.concat());
        }
    }

    /// The paths in a text that variables set, with these variables.
    fn mentioned(&self, text: &str) -> impl Iterator<Item = (&String, &String)> {
        let is_part = |letter: char| letter.is_ascii_alphanumeric() || "_.[]".contains(letter);
        text.split(move |letter| !is_part(letter)).filter_map(|path| self.0.get_key_value(path))
    }
}

/// Writes quorate's variables into the file's tables; others are ignored.
pub(super) fn overlay(
    table: &mut Table,
    variables: impl IntoIterator<Item = (String, String)>,
    problems: &mut Vec<Problem>,
) -> Origins {
    let ours = variables.into_iter().filter(|(variable, _)| variable.starts_with(PREFIX) && !is_programs(variable));
    apply(table, ours, key_of, problems)
}

/// Writes the variables of one section into its table.
pub(super) fn overlay_section<T>(
    table: &mut Table,
    variables: &[(String, String)],
    Section { name, keys }: &Section<T>,
    problems: &mut Vec<Problem>,
) -> Origins {
    let prefix = format!("{PREFIX}{}__", name.to_ascii_uppercase());
    let key_of = |variable: &str| {
        let key = variable.strip_prefix(&prefix)?.to_ascii_lowercase();
        value_type(keys, &key).map(|value_type| (vec![(*name).to_owned(), key], value_type))
    };
    let is_set = |(variable, text): &&(String, String)| variable.starts_with(&prefix) && !text.trim().is_empty();
    apply(table, variables.iter().filter(is_set).cloned(), key_of, problems)
}

fn apply(
    table: &mut Table,
    variables: impl Iterator<Item = (String, String)>,
    key_of: impl Fn(&str) -> Option<(Vec<String>, ValueType)>,
    problems: &mut Vec<Problem>,
) -> Origins {
    // Sorted by path, so that entry 3 of an array comes after entry 2.
    let mut settings: Vec<(Vec<String>, String, Value)> = Vec::new();
    let mut service_links = Vec::new();
    for (variable, text) in variables {
        if is_service_link(&variable, &text) {
            service_links.push(variable);
            continue;
        }
        // Compose files and templates leave unset variables empty: the file's value stays.
        if text.trim().is_empty() && key_of(&variable).is_some() {
            continue;
        }
        match key_of(&variable) {
            Some((steps, value_type)) => settings.push((steps, variable, value(text, value_type))),
            None => problems.push(Problem::new(
                variable,
                format!("matches no key: it must be {PREFIX} and a key's path in capitals, with `__` for each dot"),
            )),
        }
    }
    if !service_links.is_empty() {
        service_links.sort();
        tracing::warn!(
            variables = service_links.join(", "),
            "ignoring variables that describe a service named quorate"
        );
    }
    settings.sort_by_key(|(steps, ..)| {
        steps.iter().map(|step| (step.parse::<u16>().ok(), step.clone())).collect::<Vec<_>>()
    });
    let mut origins = Origins::default();
    for (steps, variable, value) in settings {
        match insert(table, &steps, value) {
            Ok(()) => drop(origins.0.insert(display_path(&steps), variable)),
            Err(what) => problems.push(Problem::new(variable, what)),
        }
    }
    origins
}

/// A path as errors show it: `virtual_storage[0].node[1].address`.
fn display_path(steps: &[String]) -> String {
    let mut path = String::new();
    for step in steps {
        if step.parse::<u16>().is_ok() {
            path.push_str(&format!("[{step}]"));
        } else {
            path.push_str(if path.is_empty() { "" } else { "." });
            path.push_str(step);
        }
    }
    path
}

fn insert(table: &mut Table, steps: &[String], value: Value) -> Result<(), String> {
    match steps {
        [] => Ok(()),
        [last] => {
            table.insert(last.clone(), value);
            Ok(())
        }
        [array, index, rest @ ..] if index.parse::<u16>().is_ok() => {
            let index = usize::from(index.parse::<u16>().unwrap_or_default());
            let entry = table.entry(array.clone()).or_insert_with(|| Value::Array(Vec::new()));
            let Value::Array(entries) = entry else {
                return Err(format!("the file's {array} is not an array of tables"));
            };
            if index > entries.len() {
                return Err(format!(
                    "entry {index} of {array} leaves a gap: the next free number is {}",
                    entries.len()
                ));
            }
            if index == entries.len() {
                entries.push(Value::Table(Table::new()));
            }
            match entries.get_mut(index) {
                Some(Value::Table(entry)) => insert(entry, rest, value),
                _ => Err(format!("the file's {array} is not an array of tables")),
            }
        }
        [section, rest @ ..] => {
            let entry = table.entry(section.clone()).or_insert_with(|| Value::Table(Table::new()));
            let Value::Table(inner) = entry else { return Err(format!("the file's {section} is not a table")) };
            insert(inner, rest, value)
        }
    }
}
