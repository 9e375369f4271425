//! Rules for changing a repository, for committing a decision, and for holding a supervisor's name.
//!
//! The memory store and the SQLite store read a row under their lock, apply these functions and store the result.
//! PostgreSQL applies the same rules in SQL functions, in `migrations/postgres/functions`; the conformance tests compare all
//! three. Change both:
//!
//! | here | in PostgreSQL |
//! |---|---|
//! | `Precondition` | `quorate_fence`, `quorate_authoritative_set`, `quorate_assignments_replace`, `quorate_repository_discard` |
//! | `Repository::increment`, `acknowledge`, `set_generation` | `quorate_write_record`, `quorate_generation_set` |
//! | `rules::quorum` | `quorate_write_quorum` |
//! | `Repository::rename`, `mark`, `remove_replica` | `quorate_repository_rename`, `quorate_replica_mark`, `quorate_replica_delete` |
//! | `Repository::make_authoritative` | `quorate_authoritative_set` |
//! | `Repository::needs_data`, `sources` | `quorate_replications_find`, `quorate_replications_claim` |
//! | `Repository::record_copy` | `quorate_replication_end`, `quorate_copy_record` |
//! | `Repository::record_forgotten` | `quorate_forgotten_record` |
//! | `CommitContext::allows` | `quorate_may_commit`, `quorate_may_elect` |
//! | `Expected::is_current`, `ShardProposal::is_allowed` | `quorate_primary_cas`, `quorate_settle_cas`, `quorate_shard_cas` |
//! | `NameHolder`, `is_first_of_minute` | `quorate_supervisor_register`, `quorate_supervisor_heartbeat` |

use super::{
    Acknowledged, AppliedWrite, Current, Expected, Heartbeat, Outcome, Refused, Registered, Registration,
    ShardExpected, ShardProposal, StoredSettings, WriteResult,
};
use crate::rules::{
    election::{Fence, PLANNED},
    epoch::{Epoch, Era, FactsVersion, Generation, forgotten::Forgotten},
    health::{QuorumPolicy, consensus::SupervisorRow},
    ids::{Incarnation, RelativePath, Storage, VirtualStorage, Voter},
    time::{DatabaseTime, micros},
};
use std::collections::{BTreeMap, BTreeSet};

/// A repository with its replicas, deletion marks and assignments.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Repository {
    pub(super) virtual_storage: VirtualStorage,
    pub(super) relative_path: RelativePath,
    pub(super) replica_path: Option<String>,
    /// `None`: written by an old Praefect; no replica is up to date.
    pub(super) generation: Option<Generation>,
    pub(super) primary: Option<Storage>,
    pub(super) epoch: Option<Epoch>,
    pub(super) facts_version: FactsVersion,
    pub(super) replicas: BTreeMap<Storage, Generation>,
    /// Storages with a replica marked for deletion.
    pub(super) marked: BTreeSet<Storage>,
    pub(super) assignments: BTreeSet<Storage>,
}

/// What a caller must prove before it may change a repository.
#[derive(Clone)]
pub(super) enum Precondition {
    /// The epoch and its primary. `None`: only profile `praefect` allows that.
    Fence(Option<Fence>),
    /// The facts have not changed since they were read.
    Unchanged(FactsVersion),
    /// No write has been acknowledged.
    Unwritten,
    Nothing,
}

impl Precondition {
    /// Why the change is not allowed; `None` if it is. `unfenced`: whether the profile in force is `praefect`.
    pub(super) fn rejection<T>(&self, row: &Repository, unfenced: bool) -> Option<Outcome<T>> {
        let current = Current { epoch: row.epoch, primary: row.primary.clone() };
        match self {
            Precondition::Fence(None) if !unfenced => Some(Outcome::Refused(Refused::FenceRequired)),
            Precondition::Fence(Some(fence)) if !current.admits(fence) => Some(Outcome::Stale(current)),
            Precondition::Unchanged(seen) if row.facts_version != *seen => Some(Outcome::Refused(Refused::FactsMoved)),
            Precondition::Unwritten if row.generation != Some(Generation(0)) => {
                Some(Outcome::Refused(Refused::FactsMoved))
            }
            Precondition::Fence(_) | Precondition::Unchanged(_) | Precondition::Unwritten | Precondition::Nothing => {
                None
            }
        }
    }
}

impl Repository {
    pub(super) fn up_to_date(&self) -> BTreeSet<Storage> {
        let current = self.replicas.iter().filter(|(_, generation)| self.generation == Some(**generation));
        current.map(|(storage, _)| storage.clone()).collect()
    }

    /// Whether a storage that should host this repository needs data: its replica is missing or outdated and not marked
    /// for deletion, and another one is up to date.
    pub(super) fn needs_data(&self, storage: &Storage) -> bool {
        self.replicas.get(storage).copied() < self.generation
            && !self.marked.contains(storage)
            && !self.sources().is_empty()
    }

    /// The storages from which data can be copied, the primary first: those that are up to date and not marked for
    /// deletion, because a replica that is being deleted may be incomplete.
    pub(super) fn sources(&self) -> Vec<Storage> {
        let mut sources: Vec<Storage> = self.up_to_date().difference(&self.marked).cloned().collect();
        sources.sort_by_key(|source| self.primary.as_ref() != Some(source));
        sources
    }

    /// Its epoch and primary, if it has a primary.
    pub(super) fn fence(&self) -> Option<Fence> {
        Some(Fence { epoch: self.epoch?, primary: self.primary.clone()? })
    }

    /// Changes the path, unless another repository has it (`taken`).
    pub(super) fn rename(&mut self, to: &RelativePath, taken: bool) -> Result<(), Refused> {
        if taken {
            return Err(Refused::PathTaken);
        }
        self.relative_path = to.clone();
        Ok(())
    }

    /// Acknowledges one write. Replicas that missed an earlier write keep their generation.
    pub(super) fn increment(
        &mut self,
        fence: Option<&Fence>,
        acknowledged: &BTreeSet<Storage>,
    ) -> Result<Acknowledged, Refused> {
        if fence.is_some_and(|fence| !acknowledged.contains(&fence.primary)) {
            return Err(Refused::PrimaryNotAcknowledged);
        }
        let old = self.generation.ok_or(Refused::OutdatedNodes)?;
        let is_current = |storage: &Storage| self.replicas.get(storage) == Some(&old);
        let current: BTreeSet<Storage> = acknowledged.iter().filter(|storage| is_current(storage)).cloned().collect();
        if current.is_empty() || fence.is_some_and(|fence| !current.contains(&fence.primary)) {
            return Err(Refused::OutdatedNodes);
        }
        let new = Generation(old.0.saturating_add(1));
        self.generation = Some(new);
        self.replicas.extend(current.into_iter().map(|storage| (storage, new)));
        Ok(Acknowledged::new(new, self.outdated()))
    }

    /// Acknowledges one write if enough replicas become up to date with it.
    pub(super) fn acknowledge(&mut self, write: &AppliedWrite) -> Result<WriteResult, Refused> {
        let mut after = self.clone();
        let done = after.increment(Some(&write.fence), &write.applied)?;
        let copies = u32::try_from(self.up_to_date().intersection(&write.applied).count()).unwrap_or(u32::MAX);
        let needed = self.needed(write);
        if copies < needed {
            return Ok(WriteResult::TooFewCopies { copies, needed });
        }
        *self = after;
        Ok(WriteResult::Acknowledged(done))
    }

    fn needed(&self, write: &AppliedWrite) -> u32 {
        let recorded = self.replicas.keys().filter(|storage| !self.marked.contains(*storage));
        write.needed(&self.assignments, &recorded.cloned().collect())
    }

    /// The highest generation of an outdated replica.
    fn outdated(&self) -> Option<Generation> {
        self.replicas.values().filter(|generation| Some(**generation) < self.generation).max().copied()
    }

    /// Takes over forgotten writes. Returns the primary to record under a new epoch if an election was forgotten, too.
    pub(super) fn record_forgotten(&mut self, forgotten: &Forgotten) -> Option<Option<Storage>> {
        if let Some((latest, storages)) = forgotten.latest_write()
            && self.generation <= Some(latest)
            && forgotten.expected.is_none_or(|expected| self.generation == Some(expected))
        {
            self.generation = Some(latest);
            self.replicas.extend(storages.into_iter().map(|storage| (storage, latest)));
            // The next comparison would take an earlier write that is not on record for a lost one.
            for (storage, earlier) in &forgotten.writes {
                if let Some(known) = self.replicas.get_mut(storage).filter(|known| known.0 >= 0) {
                    *known = (*known).max(*earlier);
                }
            }
        }
        let (epoch, primary) = forgotten.election.as_ref()?;
        let is_current = self.sources().contains(primary);
        (self.epoch < Some(*epoch)).then(|| is_current.then(|| primary.clone()))
    }

    /// Sets one replica's generation; the repository's is raised with it, never lowered.
    pub(super) fn set_generation(&mut self, storage: &Storage, generation: Generation) {
        self.replicas.insert(storage.clone(), generation);
        if self.generation.unwrap_or(Generation(-1)) < generation {
            self.generation = Some(generation);
        }
    }

    /// Records the data that a replica received. A higher generation is kept. A learner stays one until a copy has all writes.
    pub(super) fn record_copy(&mut self, storage: &Storage, generation: Generation) {
        let known = self.replicas.get(storage);
        if known.map_or(Some(generation) >= self.generation, |known| *known < generation) {
            self.set_generation(storage, generation);
        }
    }

    /// Marks a replica for deletion. At most one replica is marked at a time.
    pub(super) fn mark(&mut self, storage: &Storage) -> Result<(), Refused> {
        if !self.replicas.contains_key(storage) {
            return Err(Refused::ReplicaNotFound);
        }
        if self.primary.as_ref() == Some(storage) {
            return Err(Refused::IsPrimary);
        }
        if !self.marked.is_empty() && !self.marked.contains(storage) {
            return Err(Refused::DeletionPending);
        }
        self.marked.insert(storage.clone());
        Ok(())
    }

    /// Removes a replica and its mark.
    pub(super) fn remove_replica(&mut self, storage: &Storage) -> Result<(), Refused> {
        if self.primary.as_ref() == Some(storage) {
            return Err(Refused::IsPrimary);
        }
        self.marked.remove(storage);
        self.replicas.remove(storage).map(drop).ok_or(Refused::ReplicaNotFound)
    }

    /// Raises the replica on `storage` above all generations, also those of a foreign writer, and removes its mark.
    pub(super) fn make_authoritative(&mut self, storage: &Storage) {
        let highest = self.generation.max(self.replicas.values().max().copied()).unwrap_or(Generation(-1));
        let new = Generation(highest.0.saturating_add(1));
        self.generation = Some(new);
        self.replicas.insert(storage.clone(), new);
        self.marked.remove(storage);
    }
}

/// The methods of `RepositoryStore` that apply one of the rules above to one repository. The store provides `edit`.
macro_rules! repository_edits {
    () => {
        fn generation_increment<'a>(
            &'a self,
            repository: RepositoryId,
            fence: Option<&'a Fence>,
            acknowledged: &'a BTreeSet<Storage>,
        ) -> Answer<'a, Outcome<Generation>> {
            let done = self.write_acknowledge(repository, fence, acknowledged);
            Box::pin(async move { Ok(done.await?.map(|write| write.generation)) })
        }

        fn write_acknowledge<'a>(
            &'a self,
            repository: RepositoryId,
            fence: Option<&'a Fence>,
            acknowledged: &'a BTreeSet<Storage>,
        ) -> Answer<'a, Outcome<Acknowledged>> {
            let (fence, acknowledged) = (fence.cloned(), acknowledged.clone());
            let precondition = Precondition::Fence(fence.clone());
            self.edit(StoreOp::GenerationIncrement, repository, precondition, move |row| {
                row.increment(fence.as_ref(), &acknowledged)
            })
        }

        fn generation_set<'a>(
            &'a self,
            repository: RepositoryId,
            fence: Option<&'a Fence>,
            storage: &'a Storage,
            generation: Generation,
        ) -> Answer<'a, Outcome<()>> {
            let storage = storage.clone();
            self.edit(StoreOp::GenerationSet, repository, Precondition::Fence(fence.cloned()), move |row| {
                row.set_generation(&storage, generation);
                Ok(())
            })
        }

        fn copy_record<'a>(
            &'a self,
            repository: RepositoryId,
            fence: Option<&'a Fence>,
            storage: &'a Storage,
            generation: Generation,
        ) -> Answer<'a, Outcome<()>> {
            let storage = storage.clone();
            self.edit(StoreOp::CopyRecord, repository, Precondition::Fence(fence.cloned()), move |row| {
                row.record_copy(&storage, generation);
                Ok(())
            })
        }

        fn replica_mark<'a>(&'a self, repository: RepositoryId, storage: &'a Storage) -> Answer<'a, Outcome<()>> {
            let storage = storage.clone();
            self.edit(StoreOp::ReplicaMark, repository, Precondition::Nothing, move |row| row.mark(&storage))
        }

        fn replica_delete<'a>(
            &'a self,
            repository: RepositoryId,
            fence: Option<&'a Fence>,
            storage: &'a Storage,
        ) -> Answer<'a, Outcome<()>> {
            let storage = storage.clone();
            self.edit(StoreOp::ReplicaDelete, repository, Precondition::Fence(fence.cloned()), move |row| {
                row.remove_replica(&storage)
            })
        }

        fn assignments_replace<'a>(
            &'a self,
            repository: RepositoryId,
            expected: FactsVersion,
            assignments: &'a BTreeSet<Storage>,
        ) -> Answer<'a, Outcome<()>> {
            let assignments = assignments.clone();
            self.edit(StoreOp::AssignmentsReplace, repository, Precondition::Unchanged(expected), move |row| {
                row.assignments = assignments;
                Ok(())
            })
        }
    };
}
pub(super) use repository_edits;

impl Expected {
    /// Whether a repository with this epoch and facts version is as it was when the facts were read.
    pub(super) fn is_current(&self, epoch: Option<Epoch>, facts_version: FactsVersion) -> bool {
        self.epoch == epoch && self.facts_version == facts_version
    }
}

/// What the database says about the right to commit a decision, read in the transaction that commits it.
pub(super) struct CommitContext {
    pub(super) at: DatabaseTime,
    pub(super) era: Era,
    pub(super) settings: StoredSettings,
    /// The row with the proposer's name.
    pub(super) proposer: Option<SupervisorRow>,
    /// Whether automatic failover is paused.
    pub(super) paused: bool,
}

impl CommitContext {
    /// Whether `proposer` may commit a decision that rests on facts read in `era` at `facts_at`. The era must still be
    /// in force, the facts younger than `decision_ttl` and not from the future, and the proposer live under its
    /// incarnation and not recused. Policy `half` does not check the proposer. During a pause only planned changes are
    /// allowed.
    pub(super) fn allows(&self, proposer: &Voter, why: &str, era: Era, facts_at: DatabaseTime) -> bool {
        let settings = &self.settings.settings;
        let age = self.at.0.saturating_sub(facts_at.0);
        let young = (0..micros(settings.decision_ttl)).contains(&age);
        let may_propose = settings.policy == QuorumPolicy::Half
            || self
                .proposer
                .as_ref()
                .is_some_and(|row| row.incarnation == proposer.incarnation && row.is_live(settings));
        young && may_propose && self.era == era && (!self.paused || PLANNED.contains(&why))
    }
}

impl ShardProposal {
    /// Whether this decision may still be committed. `epoch` is the recorded one; `None`: there is no row, so nothing can
    /// be demoted.
    pub(super) fn is_allowed(&self, epoch: Option<Epoch>, context: &CommitContext) -> bool {
        let ShardExpected { epoch: expected, era, at } = &self.expected;
        let nothing_to_demote = self.to.is_none() && epoch.is_none();
        epoch == *expected && !nothing_to_demote && context.allows(&self.proposer, &self.why, *era, *at)
    }
}

/// Whether a heartbeat is the first of its minute. It deletes old rows, because a stable cluster has no registrations,
/// which do so otherwise.
pub(super) fn is_first_of_minute(last: DatabaseTime, now: DatabaseTime) -> bool {
    let minute = |time: DatabaseTime| time.0.div_euclid(60_000_000);
    minute(last) < minute(now)
}

/// The row of a supervisor's name, as registrations and heartbeats see it. A recused supervisor is live, too.
pub(super) struct NameHolder {
    pub(super) incarnation: Incarnation,
    /// Whether its heartbeat is younger than `voter_ttl`.
    pub(super) live: bool,
    /// Whether it took the name from a live holder less than 60 s ago.
    pub(super) took_over_lately: bool,
    pub(super) process: Option<String>,
    pub(super) attempt: Option<i64>,
}

/// The previous holder of the name that a registration takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Takeover {
    /// The name is free, or its holder is dead.
    Free,
    /// Another process that is live.
    Live,
    /// An earlier registration of the same process.
    Own,
}

impl NameHolder {
    /// Returns the name's previous holder if a registration may take the name, otherwise the refusal.
    pub(super) fn takeover(holder: Option<&Self>, registration: &Registration) -> Result<Takeover, Registered> {
        let Some(holder) = holder else { return Ok(Takeover::Free) };
        let same_process = holder.process.as_deref() == Some(registration.process.as_str());
        let is_late = same_process && holder.attempt >= Some(registration.attempt);
        // A process that registered after this one is its successor, live or not.
        let has_successor = registration.previous.is_some_and(|previous| previous < holder.incarnation);
        if is_late || (has_successor && !same_process) {
            Err(Registered::Superseded { by: holder.incarnation })
        } else if same_process || registration.previous == Some(holder.incarnation) {
            Ok(Takeover::Own)
        } else if !holder.live {
            Ok(Takeover::Free)
        } else if holder.took_over_lately {
            Err(Registered::NameInUse { held_by: holder.incarnation })
        } else {
            Ok(Takeover::Live)
        }
    }

    /// Why a heartbeat is not stored; `None` if it is.
    pub(super) fn heartbeat_rejection(&self, voter: &Voter) -> Option<Heartbeat> {
        if self.incarnation != voter.incarnation {
            return Some(Heartbeat::Superseded { by: self.incarnation });
        }
        (!self.live).then_some(Heartbeat::Lapsed)
    }
}
