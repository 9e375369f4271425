//! Rebuilds the records of a lost database from what sidecars have stored (docs/operations/recovery.md).
//!
//! A primary acknowledges no write without a replica before all remaining ones have stored a later epoch and generation (rule 7 of
//! `sidecar/README.md`). So the replicas with the latest such record have every acknowledged write. The length of a log proves nothing: an
//! uncertain replica may be ahead of its log, and a deposed primary may have entries that were never acknowledged.

mod messages;

pub use messages::{Integrity, NodeAccount, RecoveryCall, RecoveryReply, RecoveryStep, ReplicaAccount, Seal};

use super::{
    epoch::{Epoch, Generation},
    ids::{RepositoryId, Storage},
    quorum::WriteQuorum,
    sidecar::{Claim, Position},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// All that is known of one path.
#[derive(Debug, Clone)]
pub struct Evidence<'a> {
    /// Of the nodes that know the path.
    pub replicas: BTreeMap<&'a Storage, &'a ReplicaAccount>,
    /// The nodes that cannot tell whether they had it: they do not respond, or have lost their log.
    pub unknown: BTreeSet<&'a Storage>,
    /// More such nodes, whose data an operator has given up.
    pub given_up: BTreeSet<&'a Storage>,
    /// Under which writes were acknowledged.
    pub quorum: WriteQuorum,
}

/// What becomes of a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// It gets this record.
    Recover(Record),
    /// It stays removed. These nodes still have data.
    Removed(Vec<Storage>),
    /// It gets no record, and its data stays as it is.
    Leave(Obstacle),
}

/// A repository as the database gets it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Its former id, so that the replicas keep their logs.
    pub repository: RepositoryId,
    /// Its last epoch.
    pub epoch: Epoch,
    /// Above all that replicas have stored.
    pub generation: Generation,
    /// One of `in_sync`.
    pub primary: Storage,
    /// The replicas with every acknowledged write.
    pub in_sync: BTreeSet<Storage>,
    /// The other replicas with a log, the most recent first.
    pub lagging: Vec<Storage>,
    /// Whether the nodes that were given up may have acknowledged later writes among themselves.
    pub may_lack_writes: bool,
}

/// Why a path gets no record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// These nodes may know more.
    #[error("later writes may be on {}", list(.0))]
    LacksNodes(Vec<Storage>),
    /// A restored database has issued an epoch twice.
    #[error("its replicas disagree about the election of epoch {0}")]
    TwoElections(Epoch),
    /// A restored database has issued an id twice.
    #[error("another path has its id {0}")]
    SharedId(RepositoryId),
    /// These nodes were the last in sync.
    #[error("its latest writes were on {}, where the data is damaged, gone or an older copy", list(.0))]
    NoIntactReplica(Vec<Storage>),
    /// Either the in-sync replicas have lost the ends of their logs, or they have older disks and these nodes had rejoined.
    #[error("its in-sync replicas are uncertain, and the log on {} goes further", list(.0))]
    LongerLog(Vec<Storage>),
    /// The service may have data from before its creation.
    #[error("no sidecar has a log of it")]
    NoLog,
}

/// Names, separated by commas.
pub fn list(names: impl IntoIterator<Item: ToString>) -> String {
    names.into_iter().map(|name| name.to_string()).collect::<Vec<_>>().join(", ")
}

/// Decides about one path.
#[must_use]
pub fn decide(evidence: &Evidence<'_>) -> Decision {
    let claims = || evidence.replicas.values().map(|replica| &replica.claim);
    let Some(latest) = claims().max_by_key(|claim| (claim.epoch, claim.primary.is_none())) else {
        return Decision::Leave(Obstacle::NoLog);
    };
    let is_rival =
        |claim: &Claim| claim.repository != latest.repository || !(claim == latest || latest.is_after(claim));
    if claims().any(|claim| claim.epoch == latest.epoch && is_rival(claim)) {
        return Decision::Leave(Obstacle::TwoElections(latest.epoch));
    }
    match &latest.primary {
        Some(primary) => recover(evidence, latest, primary).map_or_else(Decision::Leave, Decision::Recover),
        None => Decision::Removed(select(&evidence.replicas, |replica| replica.has_data)),
    }
}

type Replicas<'a> = BTreeMap<&'a Storage, &'a ReplicaAccount>;

fn select(replicas: &Replicas<'_>, is_wanted: impl Fn(&ReplicaAccount) -> bool) -> Vec<Storage> {
    replicas.iter().filter(|(_, replica)| is_wanted(replica)).map(|(storage, _)| Storage::clone(storage)).collect()
}

fn recover(evidence: &Evidence<'_>, latest: &Claim, last_primary: &Storage) -> Result<Record, Obstacle> {
    let mut replicas = evidence.replicas.clone();
    replicas.retain(|_, replica| replica.claim.repository == latest.repository);
    let last_record = replicas.values().filter_map(|replica| replica.recorded).max();
    let confirmed = replicas.values().filter_map(|replica| replica.confirmed).max();

    let is_witness = |replica: &ReplicaAccount| {
        let is_intact = match replica.integrity {
            // One that ends before a confirmed position has an older disk.
            Integrity::Certain => replica.position >= confirmed,
            Integrity::Uncertain => true,
            Integrity::Damaged => false,
        };
        is_intact && replica.position.is_some() && replica.recorded == last_record
    };
    // A replica that has rejoined stores no record until the next one is dropped.
    let complete: Vec<Position> =
        replicas.values().filter(|replica| is_witness(replica)).filter_map(|replica| replica.exact()).collect();
    let is_in_sync = |replica: &ReplicaAccount| {
        is_witness(replica) || replica.exact().is_some_and(|own| complete.iter().any(|end| extends(own, *end)))
    };
    let in_sync = select(&replicas, is_in_sync);

    // The primary is the first to store a record or a removal, and may be the only one.
    let witnesses = select(&replicas, is_witness).len();
    if evidence.unknown.contains(last_primary) || may_be_quorum(evidence.unknown.len(), witnesses, evidence.quorum) {
        return Err(Obstacle::LacksNodes(evidence.unknown.iter().copied().cloned().collect()));
    }

    // Any of them will do: a takeover compares the in-sync replicas, and hands over to a better one.
    let is_certain = |storage: &Storage| replicas.get(storage).is_some_and(|replica| replica.exact().is_some());
    let Some(primary) = in_sync.iter().max_by_key(|storage| (is_certain(storage), *storage == last_primary)) else {
        let last = select(&replicas, |replica| replica.recorded == last_record);
        return Err(if last_record.is_some() { Obstacle::NoIntactReplica(last) } else { Obstacle::NoLog });
    };

    // A snapshot of a running node's disk looks like a power cut.
    let furthest = replicas.values().filter(|replica| is_witness(replica)).filter_map(|replica| replica.position).max();
    let ahead = select(&replicas, |replica| replica.position > furthest);
    if complete.is_empty() && !ahead.is_empty() {
        return Err(Obstacle::LongerLog(ahead));
    }

    let mut lagging = select(&replicas, |replica| replica.position.is_some() && !is_in_sync(replica));
    lagging.sort_by_key(|storage| Reverse(replicas.get(storage).and_then(|replica| replica.position)));
    let generations = replicas.values().filter_map(|replica| replica.recorded).map(|(_, generation)| generation.0);
    let absent = evidence.unknown.union(&evidence.given_up).count();
    Ok(Record {
        repository: latest.repository,
        epoch: latest.epoch,
        generation: Generation(generations.max().unwrap_or(0).saturating_add(1)),
        primary: primary.clone(),
        in_sync: in_sync.into_iter().collect(),
        lagging,
        may_lack_writes: may_be_quorum(absent, witnesses, evidence.quorum),
    })
}

/// Whether a log that ends at `own` has all entries up to `end`.
fn extends(own: Position, end: Position) -> bool {
    (own.epoch, own.run) == (end.epoch, end.run) && own.index >= end.index
}

/// Whether the `absent` nodes may have gone on without all `witnesses`. The assignments are lost, so each may have been a member.
fn may_be_quorum(absent: usize, witnesses: usize, quorum: WriteQuorum) -> bool {
    match quorum {
        WriteQuorum::AtLeast(copies) => absent >= copies.max(1) as usize,
        // A single replica may be what a move has left behind.
        WriteQuorum::Majority => absent > witnesses || (absent > 0 && witnesses < 2),
    }
}

/// Assigns a repository to all its in-sync replicas, and up to `factor` to lagging ones, to `silent` nodes, which probably have the
/// others, and to the emptiest nodes. `load` counts the assignments of each responding node. Factor 0 needs no assignments.
pub fn assign(
    record: &Record,
    factor: usize,
    silent: &[Storage],
    load: &mut BTreeMap<Storage, u64>,
) -> BTreeSet<Storage> {
    if factor == 0 {
        return BTreeSet::new();
    }
    let mut assigned = record.in_sync.clone();
    while assigned.len() < factor {
        let probable = record.lagging.iter().chain(silent).find(|storage| !assigned.contains(*storage));
        let others = load.iter().filter(|(storage, _)| !assigned.contains(*storage));
        let Some(next) = probable.or_else(|| Some(others.min_by_key(|(_, count)| **count)?.0)) else { break };
        assigned.insert(next.clone());
    }
    for storage in &assigned {
        if let Some(count) = load.get_mut(storage) {
            *count = count.saturating_add(1);
        }
    }
    assigned
}
