//! Forgotten writes of sidecars that an election has overtaken: the older database has elected a primary while their nodes were down.
//!
//! Such a primary usually had no write quorum. A sidecar stores the generation of each acknowledgement, so the primary's own record shows
//! whether the database has acknowledged anything since. If not, the writes are restored as if there had been no election. Otherwise
//! generations prove nothing, and the sidecars compare their positions.

use super::{
    Epoch, Generation,
    forgotten::{Forgotten, NodeRecords, RecordedRepository, WriteRecord, buried, forgotten},
};
use crate::rules::ids::{RepositoryId, Storage};
use std::collections::BTreeMap;

/// A record that would correct the database if that had no later election.
pub(crate) struct Overtaken {
    pub(crate) repository: RepositoryId,
    pub(crate) known: RecordedRepository,
    /// The epoch of the record.
    epoch: Epoch,
    correction: Forgotten,
}

impl Overtaken {
    /// The parameters are those of [`forgotten`], for one record.
    pub(crate) fn of(
        storage: &Storage,
        record: &WriteRecord,
        recorded: &BTreeMap<RepositoryId, RecordedRepository>,
        restored: &BTreeMap<RepositoryId, Generation>,
    ) -> Option<Self> {
        let repository = buried(record.repository).unwrap_or(record.repository);
        let known = recorded.get(&repository).filter(|known| known.epoch > Some(record.epoch))?;
        let unelected = [(repository, RecordedRepository { epoch: Some(record.epoch), ..known.clone() })].into();
        let records = NodeRecords::new(Vec::new(), vec![*record]);
        let correction = forgotten(storage, &records, &unelected, restored).remove(&repository)?;
        Some(Self { repository, known: known.clone(), epoch: record.epoch, correction })
    }

    /// The correction, if these records of the in-sync replicas prove that nothing was acknowledged under a later epoch.
    pub(crate) fn correction(self, in_sync: &BTreeMap<Storage, WriteRecord>) -> Option<Forgotten> {
        let of_primary = in_sync.get(self.known.primary.as_ref()?)?;
        let is_proven = Some(of_primary.generation) == self.known.generation
            && in_sync.values().all(|record| record.epoch <= self.epoch);
        is_proven.then_some(Forgotten { expected: self.known.generation, ..self.correction })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overtaken_write_is_restored_only_if_nothing_was_acknowledged_since() {
        let id = RepositoryId(1);
        let [primary, holder] = ["g1", "g2"].map(|name| name.parse::<Storage>().unwrap());
        let record = |epoch: &str, generation| WriteRecord::new(0, id, Generation(generation), epoch.parse().unwrap());
        let known = RecordedRepository {
            generation: Some(Generation(7)),
            epoch: "2.1".parse().ok(),
            primary: Some(primary.clone()),
            replicas: [(primary.clone(), Generation(7)), (holder.clone(), Generation(6))].into(),
        };
        let recorded = [(id, known)].into();
        let overtaken = |generation| Overtaken::of(&holder, &record("1.1", generation), &recorded, &BTreeMap::new());
        assert!(overtaken(6).is_none(), "the usual failover");

        for (what, of_primary, is_restored) in [
            ("no acknowledgement", Some(record("1.1", 7)), true),
            ("an acknowledgement", Some(record("2.1", 7)), false),
            ("a loss that was accepted while the primary was down", Some(record("1.1", 6)), false),
            ("no record", None, false),
        ] {
            let in_sync = of_primary.map(|record| (primary.clone(), record)).into_iter().collect();
            let expected = overtaken(9).unwrap().correction(&in_sync).and_then(|found| found.expected);
            assert_eq!(expected, is_restored.then_some(Generation(7)), "{what}");
        }
    }
}
