//! What operators have set in the database: the cluster's settings, and the zones and priorities of its nodes.

use super::{failed, open};
use crate::cli::{
    How, Trouble,
    change::{Change, report},
    client::Client,
    print::{decode, note},
};
use aws_lc_rs::digest::{SHA256, digest};
use quorate_server::{
    checksum::hex,
    model::{Answer, FullNode, ZoneOperation},
    operations::Operation,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{Read as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

const FILE: &str = "cluster.json";
/// Enough for 100,000 nodes.
const BYTES_MAX: u64 = 64 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) struct Setup {
    settings: BTreeMap<String, Value>,
    nodes: Vec<NodeSetup>,
}

#[derive(Serialize, Deserialize)]
struct NodeSetup {
    virtual_storage: String,
    storage: String,
    zone: Option<String>,
    priority: u16,
}

/// What makes a cluster like that of a backup.
#[derive(Default)]
pub(crate) struct Differences {
    /// A line for each.
    pub(crate) details: Vec<String>,
    /// What the cluster cannot take, a line for each.
    skipped: Vec<String>,
    /// Zones come first, because `preferred_zone` needs a node.
    changes: Vec<Change>,
}

fn how(reason: Option<&str>) -> How {
    How { reason: reason.map(str::to_owned), expect: None, yes: true, dry_run: false }
}

impl Setup {
    pub(crate) async fn fetch(client: &Client) -> Result<Setup, Trouble> {
        let listed = report(&how(None).operation(Operation::Settings { set: BTreeMap::new() }).plan(client).await?)?;
        let setting = |line: &String| {
            let (name, value) = line.split_once(" = ")?;
            Some((name.to_owned(), serde_json::from_str(value).unwrap_or_else(|_| value.into())))
        };
        let nodes: Answer<Vec<FullNode>> = decode(&client.get("nodes").await?)?;
        let node = |FullNode { node, zone, .. }| NodeSetup {
            priority: node.priority.try_into().unwrap_or(u16::MAX),
            virtual_storage: node.virtual_storage,
            storage: node.storage,
            zone,
        };
        Ok(Setup {
            settings: listed.details.iter().filter_map(setting).collect(),
            nodes: nodes.data.into_iter().map(node).collect(),
        })
    }

    /// Of the values, so that line endings and indentation may change.
    pub(crate) fn sha256(&self) -> String {
        hex(digest(&SHA256, &serde_json::to_vec(self).unwrap_or_default()).as_ref())
    }

    pub(crate) fn write(&self, directory: &Path) -> Result<(), Trouble> {
        let path = directory.join(FILE);
        let text = serde_json::to_string_pretty(self).map_err(failed(&path))? + "\n";
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&path).map_err(failed(&path))?;
        file.write_all(text.as_bytes()).and_then(|()| file.sync_data()).map_err(failed(&path))
    }

    pub(crate) fn read(directory: &Path, sha256: &str) -> Result<Setup, Trouble> {
        let path = directory.join(FILE);
        let mut text = String::new();
        open(&path).and_then(|file| file.take(BYTES_MAX).read_to_string(&mut text)).map_err(failed(&path))?;
        let setup: Setup = serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(failed(&path))?;
        if setup.sha256() == sha256 {
            Ok(setup)
        } else {
            Err(failed(&path)("its checksum is not that in the manifest"))
        }
    }

    /// Without the nodes of other virtual storages.
    pub(crate) fn of(mut self, virtual_storage: Option<&str>) -> Setup {
        self.nodes.retain(|node| virtual_storage.is_none_or(|name| name == node.virtual_storage));
        self
    }

    pub(crate) fn differences(&self, current: &Setup, reason: Option<&str>) -> Differences {
        let mut found = Differences::default();
        let present: BTreeMap<_, _> =
            current.nodes.iter().map(|node| ((&node.virtual_storage, &node.storage), node)).collect();
        let mut zones: BTreeMap<_, _> = present.iter().map(|(name, node)| (*name, node.zone.as_deref())).collect();
        for wanted in &self.nodes {
            let name = (&wanted.virtual_storage, &wanted.storage);
            match present.get(&name) {
                Some(node) => {
                    zones.insert(name, wanted.zone.as_deref());
                    found.add_node(node, wanted, reason);
                }
                None => {
                    found.skipped.push(format!("zone and priority of {}: the cluster has no such node", wanted.storage))
                }
            }
        }

        let mut set = BTreeMap::new();
        for (name, wanted) in &self.settings {
            let mut skip = |why| found.skipped.push(format!("{name} = {wanted}: {why}"));
            match (name.as_str(), current.settings.get(name)) {
                (_, Some(value)) if value == wanted => {}
                (_, None) => skip("the cluster has no such setting"),
                ("profile", _) => skip("a running cluster keeps its profile"),
                ("preferred_zone", _) if !wanted.is_null() && !zones.values().any(|zone| *zone == wanted.as_str()) => {
                    skip("no node is in that zone");
                }
                (_, Some(value)) => {
                    found.details.push(format!("{name}: {value} → {wanted}"));
                    set.insert(name.clone(), wanted.clone());
                }
            }
        }
        if !set.is_empty() {
            found.changes.push(how(reason).operation(Operation::Settings { set }));
        }
        found
    }
}

impl Differences {
    fn add_node(&mut self, current: &NodeSetup, wanted: &NodeSetup, reason: Option<&str>) {
        let NodeSetup { virtual_storage, storage, zone, priority } = wanted;
        if current.zone != *zone {
            let [before, after] = [&current.zone, zone].map(|zone| zone.as_deref().unwrap_or("none"));
            self.details.push(format!("zone of {storage}: {before} → {after}"));
            self.changes.push(how(reason).zone(ZoneOperation::Assign {
                node: storage.clone(),
                virtual_storage: Some(virtual_storage.clone()),
                zone: zone.clone(),
            }));
        }
        if current.priority != *priority {
            self.details.push(format!("priority of {storage}: {} → {priority}", current.priority));
            self.changes.push(how(reason).operation(Operation::Priority {
                node: storage.clone(),
                virtual_storage: Some(virtual_storage.clone()),
                priority: *priority,
            }));
        }
    }

    pub(crate) async fn apply(&self, client: &Client) -> Result<(), Trouble> {
        for change in &self.changes {
            change.submit(client).await?;
        }
        self.details.iter().for_each(|line| note(&format!("restored {line}")));
        self.skipped.iter().for_each(|line| note(&format!("not restored: {line}")));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn setup(settings: Value, storage: &str, zone: &str) -> Setup {
        let node = json!({"virtual_storage": "v", "storage": storage, "zone": zone, "priority": 100});
        serde_json::from_value(json!({"settings": settings, "nodes": [node]})).unwrap()
    }

    #[test]
    fn the_restore_of_one_virtual_storage_leaves_the_zones_of_others() {
        let current = setup(json!({}), "g1", "b");
        let changes = |selected| setup(json!({}), "g1", "a").of(selected).differences(&current, None).changes.len();
        assert_eq!([None, Some("v"), Some("other")].map(changes), [1, 1, 0]);
    }

    #[test]
    fn what_another_cluster_cannot_take_is_named_and_the_rest_restored() {
        let saved = setup(json!({"profile": "wan", "preferred_zone": "a", "later": 1, "rebuild": false}), "g1", "a");
        let current = setup(json!({"profile": "lan", "preferred_zone": null, "rebuild": true}), "h1", "b");
        let found = saved.differences(&current, None);
        assert_eq!(found.details, ["rebuild: true → false"]);
        assert_eq!((found.changes.len(), found.skipped.len()), (1, 4), "{:?}", found.skipped);
    }
}
