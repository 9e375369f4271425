//! Gathers the evidence for each path, and describes what the rules decide.

use super::{
    nodes::{NodeData, Survey},
    records::Recorded,
};
use crate::{
    config::Config,
    rules::{
        ids::{ClusterId, RelativePath, RepositoryId, Storage, VirtualStorage},
        quorum::WriteQuorum,
        recovery::{Decision, Evidence, Obstacle, Record, assign, decide, list},
    },
};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// What a recovery would do, or has done.
#[derive(Debug, Clone, Default, Serialize)]
pub struct RecoveryReport {
    /// The nodes that join the new database.
    pub nodes: Vec<String>,
    /// The number of repositories that get a record.
    pub recovered: u64,
    /// How many of those have lagging replicas.
    pub lagging: u64,
    /// The number of repositories that had a record before this run.
    pub known: u64,
    /// The number of repositories that stay removed.
    pub removed: u64,
    /// The nodes that do not respond, and are not given up.
    pub missing: Vec<RecoveryNote>,
    /// The paths that get no record.
    pub left: Vec<RecoveryNote>,
    /// What else operators should look at.
    pub notes: Vec<RecoveryNote>,
}

/// A remark about a node or a path.
#[derive(Debug, Clone, Serialize)]
pub struct RecoveryNote {
    /// Its virtual storage.
    pub virtual_storage: VirtualStorage,
    /// The storage or the path.
    pub name: String,
    /// The remark.
    pub text: String,
}

fn note(virtual_storage: &VirtualStorage, name: &str, text: impl ToString) -> RecoveryNote {
    RecoveryNote { virtual_storage: virtual_storage.clone(), name: name.to_owned(), text: text.to_string() }
}

pub(super) struct Planned {
    pub(super) virtual_storage: VirtualStorage,
    pub(super) path: RelativePath,
    pub(super) record: Record,
    pub(super) assignments: BTreeSet<Storage>,
    /// Whether an interrupted run has created its row.
    pub(super) has_row: bool,
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) repositories: Vec<Planned>,
    pub(super) report: RecoveryReport,
}

pub(super) fn plan(
    config: &Config,
    cluster: &ClusterId,
    survey: &Survey,
    recorded: &Recorded,
    quorum: WriteQuorum,
) -> Plan {
    let mut plan = Plan::default();
    plan.report.nodes = survey.joining(cluster).map(|(node, _)| node.to_string()).collect();
    plan.report.known = recorded.values().filter(|row| !row.replicas.is_empty()).count() as u64;
    plan.report.missing =
        survey.missing().map(|(node, why)| note(&node.virtual_storage, node.storage.as_str(), why)).collect();

    for virtual_storage in &config.virtual_storages {
        let name = &virtual_storage.name;
        let factor = virtual_storage.default_replication_factor as usize;
        let nodes = Nodes::of(survey, name);
        // A configured node that was given up comes last. It fills up when it has a new disk.
        let mut load: BTreeMap<Storage, u64> =
            virtual_storage.nodes.iter().map(|node| (node.storage.clone(), u64::MAX)).collect();
        load.extend(nodes.responding.keys().map(|storage| (Storage::clone(storage), 0)));
        for path in nodes.paths() {
            let row = recorded.get(&(name.clone(), path.to_owned()));
            if row.is_some_and(|row| !row.replicas.is_empty()) {
                continue;
            }
            match (decide(&nodes.evidence(path, cluster, quorum)), path.parse()) {
                (Decision::Removed(holders), _) => {
                    plan.report.removed += 1;
                    let text = format!("it stays removed, and its data is still on {}", list(&holders));
                    plan.report.notes.extend((!holders.is_empty()).then(|| note(name, path, text)));
                }
                // The new database has had it, and its nodes have missed the removal.
                _ if nodes.have_served(path, cluster) => plan.report.removed += 1,
                (Decision::Leave(obstacle), _) => plan.report.left.push(note(name, path, obstacle)),
                (Decision::Recover(_), Err(invalid)) => plan.report.left.push(note(name, path, invalid)),
                (Decision::Recover(record), Ok(relative_path)) => {
                    let assignments = assign(&record, factor, &nodes.expected, &mut load);
                    plan.report.notes.extend(remarks(&record, &assignments, factor).map(|text| note(name, path, text)));
                    plan.repositories.push(Planned {
                        virtual_storage: name.clone(),
                        path: relative_path,
                        has_row: row.is_some_and(|row| row.repository == record.repository),
                        record,
                        assignments,
                    });
                }
            }
        }
    }

    plan.leave_shared_ids(recorded);
    plan.report.recovered = plan.repositories.len() as u64;
    plan.report.lagging = plan.repositories.iter().filter(|planned| !planned.record.lagging.is_empty()).count() as u64;
    plan
}

fn remarks(record: &Record, assignments: &BTreeSet<Storage>, factor: usize) -> impl Iterator<Item = String> {
    let surplus = list(record.lagging.iter().filter(|storage| factor > 0 && !assignments.contains(*storage)));
    let remarks = [
        record.may_lack_writes.then(|| "it may lack writes that only the nodes had which are given up".to_owned()),
        (assignments.len() > factor).then(|| format!("it keeps {} replicas, since all are in sync", assignments.len())),
        (!surplus.is_empty()).then(|| format!("its outdated replica on {surplus} is not needed")),
    ];
    remarks.into_iter().flatten()
}

impl Plan {
    /// Epoch logs know repositories only by id, so the records of two with one id cannot be told apart.
    fn leave_shared_ids(&mut self, recorded: &Recorded) {
        let mut uses = BTreeMap::<RepositoryId, usize>::new();
        let new = self.repositories.iter().filter(|planned| !planned.has_row).map(|planned| planned.record.repository);
        for id in new.chain(recorded.values().map(|row| row.repository)) {
            *uses.entry(id).or_default() += 1;
        }
        for planned in self.repositories.extract_if(.., |planned| uses.get(&planned.record.repository) > Some(&1)) {
            let obstacle = Obstacle::SharedId(planned.record.repository);
            self.report.left.push(note(&planned.virtual_storage, planned.path.as_str(), obstacle));
        }
    }
}

/// The nodes of one virtual storage.
#[derive(Default)]
struct Nodes<'a> {
    responding: BTreeMap<&'a Storage, &'a NodeData>,
    silent: Vec<&'a Storage>,
    /// The silent ones that stay in the cluster.
    expected: Vec<Storage>,
    given_up: BTreeSet<&'a Storage>,
}

impl<'a> Nodes<'a> {
    fn of(survey: &'a Survey, name: &VirtualStorage) -> Self {
        let mut nodes = Self::default();
        for (node, address) in survey.addresses.iter().filter(|(node, _)| node.virtual_storage == *name) {
            let is_given_up = survey.given_up.contains(node);
            nodes.given_up.extend(is_given_up.then_some(&node.storage));
            if let Some(data) = survey.nodes.get(node) {
                nodes.responding.insert(&node.storage, data);
            } else {
                nodes.silent.push(&node.storage);
                nodes.expected.extend((address.is_some() && !is_given_up).then(|| node.storage.clone()));
            }
        }
        nodes
    }

    fn paths(&self) -> BTreeSet<&'a str> {
        let paths = self.responding.values().flat_map(|node| node.replicas.keys().chain(&node.unlogged));
        paths.map(String::as_str).collect()
    }

    fn evidence(&self, path: &str, cluster: &ClusterId, quorum: WriteQuorum) -> Evidence<'a> {
        let mut replicas = BTreeMap::new();
        let mut absent = self.silent.clone();
        for (storage, node) in &self.responding {
            let replica = node.replicas.get(path);
            replicas.extend(replica.map(|replica| (*storage, replica)));
            let may_have_forgotten = node.account.has_lost_log || node.account.came_empty(cluster);
            absent.extend((replica.is_none() && may_have_forgotten).then_some(*storage));
        }
        let (given_up, unknown) = absent.into_iter().partition(|storage| self.given_up.contains(storage));
        Evidence { replicas, unknown, given_up, quorum }
    }

    /// Whether a node has seen an election of the new database at this path.
    fn have_served(&self, path: &str, cluster: &ClusterId) -> bool {
        self.responding.values().filter(|node| node.account.serves(cluster)).any(|node| {
            let first_era = node.account.seal_of(cluster).map(|seal| seal.era);
            node.replicas.get(path).is_some_and(|replica| Some(replica.claim.epoch.era()) >= first_era)
        })
    }
}
