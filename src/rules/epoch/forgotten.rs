//! Finds what a database has forgotten: acknowledged writes and elections that its nodes still know
//! (docs/operations/restore.md).
//!
//! A database forgets when an older backup is put back, or when a standby is promoted that lacked the last commits. A
//! forgotten write does harm only if a replica missed it: the database then takes that replica for an up-to-date one. So
//! whenever a write leaves a replica outdated, the nodes that have the write record its generation. When the database
//! may have been replaced, the nodes' latest records are compared with it.
//!
//! If another primary was elected before the nodes with the write answered, the write is lost: the database counts the new
//! primary's writes instead. That is reported, not corrected. Sidecars record more, and `overtaken` has their rule.
//!
//! A node that deletes a replica which has moved away records a [`tombstone`] first. Otherwise a database that has forgotten the move would take
//! the empty node for up to date, as long as the others are down or unknown to it.
//!
//! A database that forgot something has forgotten the latest of it, too. So the records are read from the latest one
//! backwards, and only until the database knows all of them.

use super::{Epoch, Generation};
use crate::rules::ids::{NodeId, RepositoryId, Storage};
use std::collections::{BTreeMap, BTreeSet};

/// Set in the ids of tombstones, and far above that of any repository.
const TOMBSTONE: i64 = 1 << 62;

/// The id under which a node records a generation that it does not have. Fences store it like any other, and supervisors of earlier
/// versions ignore it.
#[doc(hidden)]
#[must_use]
pub fn tombstone(of: RepositoryId) -> RepositoryId {
    RepositoryId(of.0 | TOMBSTONE)
}

/// The repository, if this is the id of its tombstone.
pub(super) fn buried(id: RepositoryId) -> Option<RepositoryId> {
    (id.0 >= TOMBSTONE).then_some(RepositoryId(id.0 ^ TOMBSTONE))
}

/// The latest generation of each repository that one node is known to have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteRecords {
    /// Number of the latest record.
    last: u64,
    records: BTreeMap<RepositoryId, WriteRecord>,
}

/// One record of a [`WriteRecords`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriteRecord {
    /// Its place in the order of all records of the node; later records have higher numbers.
    pub number: u64,
    /// The repository.
    pub repository: RepositoryId,
    /// The generation that the node has.
    pub generation: Generation,
    /// The epoch under which that generation was acknowledged.
    pub epoch: Epoch,
}

impl WriteRecord {
    /// Creates a record.
    #[must_use]
    pub fn new(number: u64, repository: RepositoryId, generation: Generation, epoch: Epoch) -> Self {
        Self { number, repository, generation, epoch }
    }
}

impl WriteRecords {
    /// Whether this or a later generation is recorded. A later epoch may have a lower generation, if the database forgot
    /// writes in between.
    #[must_use]
    pub fn knows(&self, repository: RepositoryId, generation: Generation, epoch: Epoch) -> bool {
        self.records.get(&repository).is_some_and(|known| (known.epoch, known.generation) >= (epoch, generation))
    }

    /// Whether a generation after `outdated` is recorded for this epoch, so that a replica with `outdated` is known to lack
    /// a write.
    #[must_use]
    pub fn knows_after(&self, repository: RepositoryId, outdated: Generation, epoch: Epoch) -> bool {
        self.records.get(&repository).is_some_and(|known| known.epoch == epoch && known.generation > outdated)
    }

    /// Records that the node has this generation, which was acknowledged under this epoch. Returns whether that is new.
    pub fn record(&mut self, repository: RepositoryId, generation: Generation, epoch: Epoch) -> bool {
        let is_new = !self.knows(repository, generation, epoch);
        if is_new {
            self.last = self.last.saturating_add(1);
            self.records.insert(repository, WriteRecord::new(self.last, repository, generation, epoch));
        }
        is_new
    }

    /// The recorded generation of a repository.
    #[must_use]
    pub fn generation(&self, repository: RepositoryId) -> Option<Generation> {
        self.records.get(&repository).map(|known| known.generation)
    }

    /// Number of repositories with a record.
    #[must_use]
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Whether there is no record.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// The latest records with a number below `below`, latest first, at most `limit`.
    #[must_use]
    pub fn latest(&self, below: Option<u64>, limit: usize) -> Vec<WriteRecord> {
        let earlier = self.records.values().filter(|record| below.is_none_or(|below| record.number < below));
        highest(earlier.map(|record| (record.number, *record)), limit)
    }

    /// Drops the earliest records, so that at most `limit` remain.
    pub fn keep_latest(&mut self, limit: usize) {
        let kept: BTreeSet<u64> = self.latest(None, limit).into_iter().map(|record| record.number).collect();
        self.records.retain(|_, record| kept.contains(&record.number));
    }
}

/// The `limit` entries with the highest keys, highest first. Needs memory for `limit` entries only.
pub(crate) fn highest<K: Ord, T>(entries: impl Iterator<Item = (K, T)>, limit: usize) -> Vec<T> {
    let mut highest = BTreeMap::new();
    for (key, entry) in entries {
        if highest.len() < limit || highest.first_key_value().is_some_and(|(lowest, _)| *lowest < key) {
            highest.insert(key, entry);
        }
        if highest.len() > limit {
            highest.pop_first();
        }
    }
    highest.into_values().rev().collect()
}

/// An epoch that a node has accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AcceptedEpoch {
    /// The repository.
    pub repository: RepositoryId,
    /// The highest epoch that the node has accepted for it.
    pub epoch: Epoch,
    /// The primary of that epoch.
    pub primary: Storage,
}

impl AcceptedEpoch {
    /// Creates a record.
    #[must_use]
    pub fn new(repository: RepositoryId, epoch: Epoch, primary: Storage) -> Self {
        Self { repository, epoch, primary }
    }
}

/// Selects records of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RecordsQuery {
    /// Only epochs below this one; `None`: from the highest on.
    pub epochs_below: Option<Epoch>,
    /// Only writes with a number below this one; `None`: from the latest on.
    pub writes_below: Option<u64>,
    /// Maximum number of epochs, and of writes.
    pub limit: usize,
}

/// Records of a node, latest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct NodeRecords {
    /// Accepted epochs.
    pub epochs: Vec<AcceptedEpoch>,
    /// Generations that the node has although another replica missed them.
    pub writes: Vec<WriteRecord>,
}

impl NodeRecords {
    /// Creates an answer.
    #[must_use]
    pub fn new(epochs: Vec<AcceptedEpoch>, writes: Vec<WriteRecord>) -> Self {
        Self { epochs, writes }
    }

    /// The repositories named in it.
    #[must_use]
    pub fn repositories(&self) -> BTreeSet<RepositoryId> {
        let epochs = self.epochs.iter().map(|record| record.repository);
        let writes = self.writes.iter().map(|record| record.repository);
        epochs.chain(writes.clone()).chain(writes.filter_map(buried)).collect()
    }

    /// Whether they can show that the database knows all earlier records. Those of repositories that it lacks cannot.
    #[must_use]
    pub fn are_conclusive(&self, recorded: &BTreeMap<RepositoryId, RecordedRepository>) -> bool {
        (self.epochs.is_empty() || self.epochs.iter().any(|record| recorded.contains_key(&record.repository)))
            && (self.writes.is_empty() || self.writes.iter().any(|record| recorded.contains_key(&record.repository)))
    }
}

impl RecordsQuery {
    /// The latest records, at most `limit` of each kind.
    #[must_use]
    pub fn latest(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    /// The records before those of `records`, at most `limit` of each kind.
    #[must_use]
    pub fn before(self, records: &NodeRecords, limit: usize) -> Self {
        Self {
            epochs_below: records.epochs.last().map(|record| record.epoch).or(self.epochs_below),
            writes_below: records.writes.last().map(|record| record.number).or(self.writes_below),
            limit,
        }
    }
}

/// What the database says about a repository.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RecordedRepository {
    /// Its generation.
    pub generation: Option<Generation>,
    /// The epoch of its primary.
    pub epoch: Option<Epoch>,
    /// That primary.
    pub primary: Option<Storage>,
    /// The generations of its replicas.
    pub replicas: BTreeMap<Storage, Generation>,
}

impl RecordedRepository {
    /// Creates an answer.
    #[must_use]
    pub fn new(generation: Option<Generation>, epoch: Option<Epoch>, replicas: BTreeMap<Storage, Generation>) -> Self {
        Self { generation, epoch, primary: None, replicas }
    }

    /// Whether the database has neither this election nor a later one. It may have issued the epoch a second time, before it heard
    /// from the node.
    fn lacks(&self, AcceptedEpoch { epoch, primary, .. }: &AcceptedEpoch) -> bool {
        let is_reissued = self.epoch == Some(*epoch) && self.primary.as_ref().is_some_and(|known| known != primary);
        self.epoch < Some(*epoch) || is_reissued
    }

    pub(crate) fn up_to_date(&self) -> impl Iterator<Item = &Storage> {
        self.replicas.iter().filter(|(_, known)| Some(**known) == self.generation).map(|(storage, _)| storage)
    }

    /// Whether only a tombstone has told the database its generation, and this one is as late. No write was acknowledged since.
    fn awaits(&self, generation: Generation) -> bool {
        let is_unclaimed = |latest| self.replicas.keys().all(|storage| !self.knows(storage, latest));
        !self.replicas.is_empty() && self.generation.is_some_and(|latest| latest <= generation && is_unclaimed(latest))
    }

    /// Whether the database knows that the storage once had this generation. A lost replica keeps its last one as
    /// `-1 - generation`.
    fn knows(&self, storage: &Storage, generation: Generation) -> bool {
        let known = self.replicas.get(storage).map(|known| known.0.max((-1_i64).saturating_sub(known.0)));
        known.is_none_or(|known| known >= generation.0)
    }
}

/// What nodes know about one repository and the database does not.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Forgotten {
    /// The generations of replicas that have forgotten writes.
    pub writes: BTreeMap<Storage, Generation>,
    /// The last election, if the database has forgotten it.
    pub election: Option<(Epoch, Storage)>,
    /// Storages with writes that are lost, because another primary was elected without them.
    pub lost: BTreeSet<Storage>,
    /// A generation that a replica lacks which the database has as up to date, because it was deleted.
    pub(crate) tombstone: Option<Generation>,
    /// If set, the writes are restored only while the repository has this generation.
    #[doc(hidden)]
    pub expected: Option<Generation>,
}

/// The parts of a node's records that the database does not know. Repositories that are not `recorded` were deleted, or
/// created after the backup; nothing can be corrected there. `restored` are the generations that were restored from the
/// records of other nodes: this node may have them, too.
#[must_use]
pub fn forgotten(
    storage: &Storage,
    records: &NodeRecords,
    recorded: &BTreeMap<RepositoryId, RecordedRepository>,
    restored: &BTreeMap<RepositoryId, Generation>,
) -> BTreeMap<RepositoryId, Forgotten> {
    let mut found = BTreeMap::<RepositoryId, Forgotten>::new();
    for WriteRecord { repository, generation, epoch, .. } in &records.writes {
        if let Some((id, known)) = buried(*repository).and_then(|id| recorded.get_key_value(&id))
            && known.epoch.is_some_and(|known| known <= *epoch)
            && known.generation < Some(*generation)
            && known.up_to_date().any(|current| current == storage)
        {
            found.entry(*id).or_default().tombstone = Some(*generation);
        }
        let Some(known) = recorded.get(repository) else { continue };
        let is_restored = restored.get(repository) == Some(generation) && known.generation == Some(*generation);
        let is_newer = known.generation < Some(*generation) || (is_restored && !known.knows(storage, *generation));
        if known.epoch > Some(*epoch) && !known.awaits(*generation) {
            if is_newer || !known.knows(storage, *generation) {
                found.entry(*repository).or_default().lost.insert(storage.clone());
            }
        } else if is_newer || known.awaits(*generation) {
            found.entry(*repository).or_default().writes.insert(storage.clone(), *generation);
        }
    }
    for accepted @ AcceptedEpoch { repository, epoch, primary } in &records.epochs {
        let Some(known) = recorded.get(repository).filter(|known| known.lacks(accepted)) else { continue };
        let one = found.entry(*repository).or_default();
        one.election = Some((*epoch, primary.clone()));
        // Both primaries of this epoch have acknowledged writes. The higher generation stays, and the other history is lost.
        if known.epoch == Some(*epoch)
            && !known.up_to_date().any(|current| current == storage)
            && !restored.contains_key(repository)
            && records.writes.iter().any(|write| (write.repository, write.epoch) == (*repository, *epoch))
        {
            if one.writes.is_empty() {
                one.lost.insert(storage.clone());
            } else {
                one.lost.extend(known.up_to_date().cloned());
            }
        }
    }
    found
}

impl Forgotten {
    /// Adds what another node knows.
    pub fn merge(&mut self, other: Forgotten) {
        self.writes.extend(other.writes);
        self.lost.extend(other.lost);
        self.expected = self.expected.or(other.expected);
        self.tombstone = self.tombstone.max(other.tombstone);
        let epoch = |election: &Option<(Epoch, Storage)>| election.as_ref().map(|(epoch, _)| *epoch);
        if epoch(&other.election) > epoch(&self.election) {
            self.election = other.election;
        }
    }

    /// The highest generation, and the storages that have it. There may be none.
    #[must_use]
    pub fn latest_write(&self) -> Option<(Generation, BTreeSet<Storage>)> {
        let latest = *self.writes.values().chain(&self.tombstone).max()?;
        let have = self.writes.iter().filter(|(_, generation)| **generation == latest);
        Some((latest, have.map(|(storage, _)| storage.clone()).collect()))
    }
}

/// What a supervisor knows about the completeness of its database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DatabaseComparison {
    /// The nodes with which the present database was compared, and whether each keeps records. A node that is missing here
    /// has not been up since, and may know writes that the database does not.
    pub nodes: BTreeMap<NodeId, bool>,
    /// Number of repositories in which forgotten writes or elections were restored since this supervisor started.
    pub restored: u64,
    /// Repositories of which acknowledged writes are lost, and the storages that still have them; the first 100.
    pub lost: BTreeMap<RepositoryId, BTreeSet<Storage>>,
}

impl DatabaseComparison {
    /// Maximum number of repositories in `lost`.
    const LOST_MAX: usize = 100;

    /// Adds the result of a comparison.
    pub fn add(&mut self, restored: u64, lost: BTreeMap<RepositoryId, BTreeSet<Storage>>) {
        self.restored = self.restored.saturating_add(restored);
        let room = Self::LOST_MAX.saturating_sub(self.lost.len());
        self.lost.extend(lost.into_iter().take(room));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::epoch::Era;

    fn epoch(number: i64) -> Epoch {
        Epoch::new(Era(1), number).unwrap()
    }
    fn storage(name: &str) -> Storage {
        name.parse().unwrap()
    }
    fn write(repository: i64, generation: i64, number: i64) -> WriteRecord {
        WriteRecord::new(0, RepositoryId(repository), Generation(generation), epoch(number))
    }
    fn recorded(generation: i64, number: i64, replicas: &[(&str, i64)]) -> RecordedRepository {
        let replicas = replicas.iter().map(|(name, generation)| (storage(name), Generation(*generation))).collect();
        RecordedRepository::new(Some(Generation(generation)), Some(epoch(number)), replicas)
    }

    #[test]
    fn the_latest_records_come_first_and_continue_page_by_page() {
        let mut records = WriteRecords::default();
        let mut record = |repository, generation, number| {
            records.record(RepositoryId(repository), Generation(generation), epoch(number))
        };
        assert!(record(1, 5, 1) && record(2, 1, 1) && record(3, 9, 1) && record(1, 6, 1));
        assert!(!record(1, 6, 1) && !record(3, 2, 1), "nothing new");
        assert!(record(3, 2, 2), "a later epoch counts, whatever its generation");
        let ids = |records: &[WriteRecord]| records.iter().map(|record| record.repository.0).collect::<Vec<_>>();
        let page = records.latest(None, 2);
        assert_eq!(ids(&page), [3, 1]);
        assert_eq!(ids(&records.latest(Some(page[1].number), 2)), [2]);
        records.keep_latest(1);
        assert_eq!((ids(&records.latest(None, 9)), records.len()), (vec![3], 1));
    }

    #[test]
    fn only_what_the_database_lacks_is_found() {
        let accepted = |repository, number| AcceptedEpoch::new(RepositoryId(repository), epoch(number), storage("g2"));
        let records = NodeRecords::new(
            vec![accepted(1, 8), accepted(2, 7)],
            vec![write(1, 3, 8), write(2, 4, 7), write(9, 4, 1)],
        );
        let known = BTreeMap::from([(RepositoryId(1), recorded(2, 8, &[])), (RepositoryId(2), recorded(4, 6, &[]))]);
        let writes = BTreeMap::from([(storage("g1"), Generation(3))]);
        let lost_write = Forgotten { writes, ..Forgotten::default() };
        let lost_election = Forgotten { election: Some((epoch(7), storage("g2"))), ..Forgotten::default() };
        let found = forgotten(&storage("g1"), &records, &known, &BTreeMap::new());
        assert_eq!(found, BTreeMap::from([(RepositoryId(1), lost_write), (RepositoryId(2), lost_election)]));
    }

    #[test]
    fn a_write_is_lost_if_another_primary_was_elected_without_it() {
        let records = NodeRecords::new(Vec::new(), vec![write(1, 11, 5)]);
        let lost = |known: RecordedRepository| {
            let known = BTreeMap::from([(RepositoryId(1), known)]);
            let found = forgotten(&storage("g1"), &records, &known, &BTreeMap::new());
            found
                .get(&RepositoryId(1))
                .is_some_and(|found| found.lost.contains(&storage("g1")) && found.writes.is_empty())
        };
        assert!(lost(recorded(10, 6, &[("g1", 10)])) && lost(recorded(12, 6, &[("g1", 10)])));
        assert!(!lost(recorded(12, 6, &[("g1", 11)])), "the usual failover");
        assert!(!lost(recorded(12, 6, &[("g1", -12)])), "the replica was lost later, and the database knows it");
        assert!(!lost(recorded(12, 6, &[])), "the replica was deleted later");
        assert!(!lost(recorded(12, 5, &[("g1", 10)])), "the same primary has all writes");
    }

    #[test]
    fn of_two_histories_under_one_epoch_the_one_that_is_lost_is_named() {
        let accepted = AcceptedEpoch::new(RepositoryId(1), epoch(5), storage("g2"));
        let records = NodeRecords::new(vec![accepted], vec![write(1, 12, 5)]);
        for (what, generation, lost) in [
            ("the database's primary has acknowledged nothing", 10, None),
            ("it has a lower generation", 11, Some("g1")),
            ("it has the same", 12, Some("g2")),
            ("it has a higher one", 13, Some("g2")),
        ] {
            let known = recorded(generation, 5, &[("g1", generation), ("g2", 10)]);
            let known = [(RepositoryId(1), RecordedRepository { primary: Some(storage("g1")), ..known })].into();
            let found = &forgotten(&storage("g2"), &records, &known, &BTreeMap::new())[&RepositoryId(1)];
            assert_eq!(found.lost, lost.map(storage).into_iter().collect(), "{what}");
            assert_eq!(found.writes.is_empty(), lost == Some("g2"), "{what}");
        }
    }

    #[test]
    fn a_node_that_comes_later_has_the_restored_write_too() {
        let records = NodeRecords::new(Vec::new(), vec![write(1, 11, 5)]);
        let known = BTreeMap::from([(RepositoryId(1), recorded(11, 5, &[("g1", 11), ("g2", 10)]))]);
        let found = |restored: &[(RepositoryId, Generation)]| {
            forgotten(&storage("g2"), &records, &known, &restored.iter().copied().collect()).len()
        };
        assert_eq!(found(&[(RepositoryId(1), Generation(11))]), 1);
        assert_eq!(found(&[]), 0, "its generation may have been lowered since");
    }

    #[test]
    fn the_storages_with_the_latest_write_are_those_that_count() {
        let of = |storages: &[(&str, i64)], election: Option<i64>| Forgotten {
            writes: storages.iter().map(|(name, generation)| (storage(name), Generation(*generation))).collect(),
            election: election.map(|number| (epoch(number), storage("g3"))),
            ..Forgotten::default()
        };
        let mut all = of(&[("g1", 4)], Some(5));
        all.merge(of(&[("g2", 6)], Some(4)));
        all.merge(of(&[("g3", 6)], None));
        assert_eq!(all.latest_write(), Some((Generation(6), BTreeSet::from([storage("g2"), storage("g3")]))));
        assert_eq!(all.election, Some((epoch(5), storage("g3"))));
        assert_eq!(Forgotten::default().latest_write(), None);
    }
}
