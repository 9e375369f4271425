//! Turns the facts of a cluster into the answers of the API. No input, no output, no clock.

mod copies;
mod credentials;
mod listeners;
mod load;
mod nodes;
pub(crate) mod placement;
mod problem;
pub(crate) mod programs;
mod repositories;
pub(crate) mod sidecars;
pub(crate) mod stalls;
mod status;
#[cfg(test)]
mod tests;

pub(crate) use nodes::verdict;

use crate::{
    facts::{CompleteUntil, DAY, Facts, NodeFacts},
    history::{History, Recorded, reason_of_change},
    model::{
        AssumedQuorum, AvailabilityCounts, Change, Completeness, Database, FullOverview, FullWhatIf, Move, Node,
        NodeZone, Overview, Source, Supervisor, SupervisorState, WhatIf,
    },
    words::{age_ms, millis, recusal_reason},
};
use quorate::{
    SupervisorStatus,
    rules::{
        health::Verdict,
        ids::{NodeId, VirtualStorage},
        inspection::{ChangeSummary, Conditions, Elections, Impact, StateCount},
        labels::{ClusterLabels, Zone},
        sidecar::Details,
    },
    store::Operation,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// Maximum number of changes of primaries in the overview, and of operations.
const CHANGES_MAX: usize = 100;

/// Number of nodes and of forecasts in a brief overview.
const BRIEF: usize = 100;

/// An overview with its origin.
#[derive(Debug, Clone)]
pub(crate) struct Built {
    pub(crate) data: FullOverview,
    pub(crate) from: String,
    pub(crate) source: Source,
    /// Age of the votes and the stalls, the parts that are read most often.
    pub(crate) age: Duration,
    /// Until when it is known to be complete; `None`: the database cannot be read.
    pub(crate) complete_until: Option<CompleteUntil>,
    /// What would happen if each healthy node failed, the worst first.
    pub(crate) what_if: Vec<FullWhatIf>,
    /// What forecasts are made from; `None` until the repositories have been counted.
    counted: Option<(Conditions, Arc<Vec<StateCount>>)>,
    labels: ClusterLabels,
    beside_database: BTreeSet<NodeId>,
    /// What the sidecars with a control stream say about themselves.
    pub(crate) sidecars: BTreeMap<NodeId, Details>,
}

impl Built {
    /// What would happen if all nodes of a zone failed at once: an entry for each virtual storage. `None`: not counted yet.
    pub(crate) fn what_if_zone(&self, zone: &Zone) -> Option<Vec<FullWhatIf>> {
        let (conditions, states) = self.counted.as_ref()?;
        let failing = self.labels.nodes_in(zone);
        let virtual_storages: BTreeSet<&VirtualStorage> = failing.iter().map(|node| &node.virtual_storage).collect();
        let predict = |of: &&VirtualStorage| {
            let here: BTreeSet<NodeId> = failing.iter().filter(|node| node.virtual_storage == **of).cloned().collect();
            let names: Vec<&str> = here.iter().map(|node| node.storage.as_str()).collect();
            let is_beside_database = !here.is_disjoint(&self.beside_database);
            what_if((*of).to_string(), names.join(" "), conditions.impact(&here, states), is_beside_database)
        };
        Some(virtual_storages.iter().map(predict).collect())
    }

    /// Whether a brief overview leaves something out.
    pub(crate) fn is_long(&self) -> bool {
        self.data.overview.nodes.len() > BRIEF
    }

    /// The overview with the nodes and forecasts that matter most.
    pub(crate) fn brief(&self) -> FullOverview {
        let FullOverview { overview: all, zones, .. } = &self.data;
        let nodes: Vec<Node> = all.nodes.iter().take(BRIEF).cloned().collect();
        let named: BTreeSet<(&str, &str)> =
            nodes.iter().map(|node| (node.virtual_storage.as_str(), node.storage.as_str())).collect();
        let is_shown = |of: &&NodeZone| named.contains(&(of.virtual_storage.as_str(), of.storage.as_str()));
        let mut placement = self.data.placement.clone();
        if let Some(placement) = &mut placement {
            placement.nodes.retain(|load| named.contains(&(load.virtual_storage.as_str(), load.storage.as_str())));
        }
        FullOverview {
            zones: zones.iter().filter(is_shown).cloned().collect(),
            overview: Overview {
                status: all.status.clone(),
                supervisors: all.supervisors.clone(),
                database: all.database.clone(),
                what_if: all.what_if.iter().take(BRIEF).cloned().collect(),
                history: all.history.clone(),
                nodes,
            },
            completeness: self.data.completeness.clone(),
            outdated_database_servers: self.data.outdated_database_servers.clone(),
            vacuum_blocker: self.data.vacuum_blocker.clone(),
            router: self.data.router.clone(),
            cluster: self.data.cluster.clone(),
            availability: self.data.availability.clone(),
            write_quorum: self.data.write_quorum.clone(),
            placement,
            unread: self.data.unread.clone(),
            nodes_beside_database: self.data.nodes_beside_database.clone(),
            missing_supervisors: self.data.missing_supervisors.clone(),
            unusable_credentials: self.data.unusable_credentials.clone(),
            suspect_token_lines: self.data.suspect_token_lines.clone(),
        }
    }

    /// The zones by node.
    pub(crate) fn labels(&self) -> &ClusterLabels {
        &self.labels
    }
}

pub(crate) fn build(facts: &Facts) -> Built {
    let healthy = healthy(facts);
    let supervisors = supervisors(facts);
    let counted = conditions(facts).zip(facts.states.as_ref().map(|states| Arc::clone(&states.value)));
    let counts = counted.as_ref().map(|(conditions, states)| conditions.counts(states.iter()));
    let what_if =
        counted.as_ref().map(|(conditions, states)| each_what_if(facts, conditions, states)).unwrap_or_default();
    let copies = facts.unfinished_copies.as_ref().map_or(&[][..], |read| &read.value);
    let placement = facts.placement.as_ref().map(|report| placement::placement(report, copies, &facts.sidecars));
    let status = status::status(facts, &healthy, &supervisors, counts.as_ref(), placement.as_ref());
    let overview = Overview {
        nodes: nodes::nodes(facts),
        database: Database {
            answers: facts.database_error.is_none(),
            latency_ms: facts.database_latency.map(millis),
            error: facts.database_error.clone(),
            stale: facts.stale.is_some(),
        },
        what_if: what_if.iter().map(|one| one.what_if.clone()).collect(),
        history: history(facts),
        status,
        supervisors,
    };
    let source = if facts.database_error.is_some() { Source::Failsafe } else { Source::Memory };
    let age = facts.cluster.as_ref().map(|cluster| cluster.age).unwrap_or_default().max(facts.stalls_age);
    let outdated_database_servers = facts.outdated_servers.clone();
    let (vacuum_blocker, router) = (facts.vacuum_blocker.clone(), facts.router.clone());
    let completeness = completeness(facts);
    let labels = facts.labels.clone();
    let zone = |(node, zone): (&NodeId, &Zone)| {
        NodeZone::new(node.virtual_storage.to_string(), node.storage.to_string(), zone.to_string())
    };
    let data = FullOverview {
        overview,
        completeness,
        outdated_database_servers,
        vacuum_blocker,
        router,
        cluster: labels.name.as_ref().map(ToString::to_string),
        zones: labels.zones.iter().map(zone).collect(),
        availability: counts.map(|counts| AvailabilityCounts {
            writable: counts.writable,
            readable_only: counts.readable_only,
            unavailable: counts.unavailable,
            under_replicated: counts.under_replicated,
        }),
        write_quorum: facts.cluster.as_ref().map(|cluster| AssumedQuorum::of(&cluster.value.demands)),
        placement,
        unread: facts.unread.iter().map(ToString::to_string).collect(),
        nodes_beside_database: facts.beside_database.iter().map(|node| node.storage.to_string()).collect(),
        missing_supervisors: status::missing_supervisors(facts),
        unusable_credentials: credentials::unusable(facts),
        suspect_token_lines: credentials::suspect_lines(facts),
    };
    let (from, complete_until) = (facts.name.clone(), facts.complete_until);
    Built {
        data,
        from,
        source,
        age,
        complete_until,
        what_if,
        counted,
        labels,
        beside_database: facts.beside_database.clone(),
        sidecars: facts.sidecar_details.clone(),
    }
}

/// `None` until the write quorum has been read: counts without it would promise too much.
fn conditions(facts: &Facts) -> Option<Conditions> {
    let cluster = &facts.cluster.as_ref()?.value;
    let nodes = facts.nodes.iter().map(|of| (of.node.clone(), of.verdict));
    let mut conditions = Conditions::new(nodes, &cluster.storages, facts.settings.as_ref()?);
    conditions.demands = cluster.demands.clone();
    conditions.elections = Elections::of(facts.failover, status::pause(facts).is_some());
    conditions.is_database_unusable = facts.stale.is_some() || facts.database_error.is_some();
    Some(conditions)
}

fn completeness(facts: &Facts) -> Completeness {
    let compared = &facts.comparison;
    let (with_records, others): (Vec<&NodeFacts>, _) =
        facts.nodes.iter().partition(|node| compared.nodes.get(&node.node) == Some(&true));
    let names = |nodes: Vec<&NodeFacts>| nodes.into_iter().map(|node| node.node.storage.to_string()).collect();
    Completeness {
        compared: names(with_records),
        unknown: names(others),
        restored: compared.restored,
        lost: compared.lost.keys().map(|repository| repository.0).collect(),
        unrecovered: facts.unrecovered.clone(),
    }
}

fn healthy(facts: &Facts) -> BTreeSet<NodeId> {
    facts.nodes.iter().filter(|node| node.verdict == Verdict::Healthy).map(|node| node.node.clone()).collect()
}

fn supervisors(facts: &Facts) -> Vec<Supervisor> {
    let Some(cluster) = &facts.cluster else { return Vec::new() };
    let shown = |status: &SupervisorStatus| {
        let (state, reason) = match (&status.recused, status.is_live) {
            (Some(why), _) => (SupervisorState::Recused, Some(recusal_reason(why))),
            (None, true) => (SupervisorState::Voting, None),
            (None, false) => (SupervisorState::Silent, Some("its heartbeat is overdue".to_owned())),
        };
        let missing = facts.nodes.iter().filter(|node| !status.votes.contains_key(&node.node));
        Supervisor {
            name: status.name.to_string(),
            state,
            reason,
            version: status.version.clone().unwrap_or_else(|| "Praefect".to_owned()),
            heartbeat_ms: status.heartbeat_age.map(|age| millis(age.saturating_add(cluster.age))).unwrap_or_default(),
            missing_nodes: missing.map(|node| node.node.to_string()).collect(),
        }
    };
    let mut supervisors: Vec<Supervisor> = cluster.value.supervisors.iter().map(shown).collect();
    supervisors.sort_by_key(|one| (one.state, one.missing_nodes.is_empty()));
    supervisors
}

fn what_if(virtual_storage: String, storage: String, impact: Impact, is_beside_database: bool) -> FullWhatIf {
    let (unavailable, Impact { readable_only, under_replicated, primaries, moves, .. }) = (impact.affected(), impact);
    let moves = moves.into_iter().map(|(to, repositories)| Move { to: to.to_string(), repositories }).collect();
    let what_if = WhatIf { virtual_storage, storage, primaries, unavailable, moves };
    FullWhatIf { what_if, readable_only, under_replicated, is_beside_database }
}

fn each_what_if(facts: &Facts, conditions: &Conditions, states: &[StateCount]) -> Vec<FullWhatIf> {
    let shown = |(node, impact): (NodeId, _)| {
        let is_beside_database = facts.beside_database.contains(&node);
        what_if(node.virtual_storage.to_string(), node.storage.to_string(), impact, is_beside_database)
    };
    let mut all: Vec<FullWhatIf> = conditions.impacts(states).into_iter().map(shown).collect();
    all.sort_by_key(|one| std::cmp::Reverse((one.what_if.unavailable, one.what_if.primaries)));
    all
}

/// Changes of primaries and operations, newest first.
fn history(facts: &Facts) -> Vec<Change> {
    let Some(changes) = &facts.changes else { return Vec::new() };
    let mut all = combined(&changes.value, &facts.operations, changes.age, CHANGES_MAX);
    all.retain(|change| change.age_ms <= millis(DAY));
    all
}

/// Changes of primaries and operations, newest first. `read`: time since they were read.
fn combined(primaries: &[ChangeSummary], operations: &[Operation], read: Duration, limit: usize) -> Vec<Change> {
    // Neither kind takes the place of the other.
    let operations = changes_of_operations(History::of(operations), read).take(limit);
    let mut all: Vec<Change> = changes_of_primaries(primaries, read).take(limit).chain(operations).collect();
    all.sort_by_key(|change| change.age_ms);
    all
}

/// `read`: time since they were read.
pub(crate) fn changes_of_primaries(primaries: &[ChangeSummary], read: Duration) -> impl Iterator<Item = Change> {
    primaries.iter().map(move |change| Change {
        age_ms: age_ms(change.last).saturating_add(millis(read)),
        took_ms: age_ms(change.first).saturating_sub(age_ms(change.last)),
        virtual_storage: change.virtual_storage.as_ref().map(ToString::to_string).unwrap_or_default(),
        repositories: change.repositories,
        path: change.relative_path.as_ref().filter(|_| change.repositories == 1).map(ToString::to_string),
        from: change.previous.as_ref().map(ToString::to_string),
        to: change.current.first().filter(|_| change.current.len() == 1).map(ToString::to_string),
        targets: change.current.iter().map(ToString::to_string).collect(),
        why: reason_of_change(change.why.as_deref(), change.current.iter().eq(&change.previous)),
        supervisors: change.supervisors.iter().map(ToString::to_string).collect(),
        epoch: change.epoch.to_string(),
        operation: None,
    })
}

/// `read`: time since they were read.
pub(crate) fn changes_of_operations(history: History, read: Duration) -> impl Iterator<Item = Change> {
    history.entries.into_iter().map(move |Recorded { last, first, supervisor, record }| Change {
        age_ms: age_ms(last).saturating_add(millis(read)),
        took_ms: age_ms(first).saturating_sub(age_ms(last)),
        supervisors: vec![supervisor],
        operation: Some(record),
        ..Change::default()
    })
}
