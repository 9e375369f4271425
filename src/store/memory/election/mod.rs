//! Facts and commits of elections.

mod shards;

use crate::rules::{election::Incumbent, ids::RepositoryId};
use crate::store::memory::{
    MemoryStore,
    state::{Change, DecisionRecord, State},
};
use crate::store::{
    Answer, CasOutcome, ElectionSnapshot, ElectionStore, FailoverPause, HistoryPage, HistoryPosition, PrimaryChange,
    PrimaryChanged, Proposal, StoreOp, Target, election::history::EpochPosition, operations::is_before,
};
use std::time::Duration;

impl ElectionStore for MemoryStore {
    fn election_facts<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<ElectionSnapshot>> {
        self.call(StoreOp::ElectionFacts, move |state| state.find(target).and_then(|id| state.election(id)))
    }

    fn incumbent<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<Incumbent>> {
        self.call(StoreOp::ElectionFacts, move |state| {
            state.find(target).and_then(|id| state.election(id)).and_then(|read| Incumbent::of(&read.facts))
        })
    }

    fn primary_cas<'a>(&'a self, proposal: &'a Proposal) -> Answer<'a, CasOutcome> {
        self.call(StoreOp::PrimaryCas, move |state| state.cas(proposal))
    }

    fn failover_pause(&self) -> Answer<'_, Option<FailoverPause>> {
        self.call(StoreOp::FailoverPause, |state| state.pause())
    }

    fn primary_history(&self, repository: RepositoryId, limit: u32) -> Answer<'_, Vec<PrimaryChange>> {
        self.primary_history_until(repository, Duration::ZERO, limit)
    }

    fn primary_history_until(
        &self,
        repository: RepositoryId,
        until: Duration,
        limit: u32,
    ) -> Answer<'_, Vec<PrimaryChange>> {
        self.call(StoreOp::PrimaryHistory, move |state| {
            let own = state.changes.iter().filter(|(id, _)| *id == repository).map(|(_, change)| change);
            state.history(own.filter(|change| is_before(state.age(change.at), until)), limit)
        })
    }

    fn primary_changes<'a>(
        &'a self,
        since: Option<&'a HistoryPosition>,
        limit: u32,
    ) -> Answer<'a, Option<HistoryPage>> {
        self.call(StoreOp::PrimaryChanges, move |state| Some(state.primary_changes(since, limit)))
    }
}

impl State {
    pub(super) fn find(&self, target: &Target) -> Option<RepositoryId> {
        match target {
            Target::Id(id) => Some(*id),
            Target::Path(virtual_storage, path) => {
                let mut rows = self.repositories.iter();
                rows.find(|(_, row)| row.virtual_storage == *virtual_storage && row.relative_path == *path)
                    .map(|(id, _)| *id)
            }
        }
    }

    fn cas(&mut self, proposal: &Proposal) -> CasOutcome {
        let Proposal { decision, repository, expected, proposer, .. } = proposal;
        if let Some((_, change)) = self.changes.iter().find(|(id, change)| id == repository && change.is_by(decision)) {
            return CasOutcome::Won { epoch: change.epoch };
        }
        if self.detect_replacement() {
            return CasOutcome::EraChanged;
        }
        let row = self.repositories.get(repository);
        let unchanged = row.is_some_and(|row| expected.is_current(row.epoch, row.facts_version));
        if !unchanged || !self.commit_context(proposer).allows(proposer, &proposal.why, expected.era, expected.at) {
            return CasOutcome::Lost;
        }
        let record = DecisionRecord::new(decision, proposer, &proposal.why, &proposal.evidence);
        match self.primary_set(*repository, proposal.to.clone(), Some(record)) {
            Some(epoch) => CasOutcome::Won { epoch },
            None => CasOutcome::Lost,
        }
    }

    fn primary_changes(&self, since: Option<&HistoryPosition>, limit: u32) -> HistoryPage {
        let limit = usize::try_from(limit.clamp(1, 1_000)).unwrap_or(1_000);
        let after = EpochPosition::epoch_of(since);
        let path = |id| self.repositories.get(id).map(|row| (row.virtual_storage.clone(), row.relative_path.clone()));
        let changes = self.changes.iter().filter(|(_, change)| change.epoch.to_i64() > after).take(limit);
        let changes: Vec<_> = changes
            .map(|(id, change)| PrimaryChanged {
                repository: *id,
                path: path(id),
                previous: change.previous.clone(),
                current: change.current.clone(),
                epoch: change.epoch,
                age: self.age(change.at),
            })
            .collect();
        let until = changes.last().filter(|_| changes.len() == limit).map(|change| change.epoch.to_i64());
        EpochPosition::current(self.settings().cluster, self.given(), self.at()).page(since, until, changes)
    }

    /// The last changes, newest first.
    pub(super) fn history<'a>(
        &self,
        changes: impl DoubleEndedIterator<Item = &'a Change>,
        limit: u32,
    ) -> Vec<PrimaryChange> {
        let limit = usize::try_from(limit.clamp(1, 1_000)).unwrap_or(1_000);
        changes.rev().take(limit).map(|change| self.primary_change(change)).collect()
    }

    fn primary_change(&self, change: &Change) -> PrimaryChange {
        let decision = change.decision.clone();
        PrimaryChange {
            epoch: change.epoch,
            previous: change.previous.clone(),
            current: change.current.clone(),
            age: self.age(change.at),
            why: decision.as_ref().map(|record| record.why.clone()),
            supervisor: decision.as_ref().map(|record| record.supervisor.clone()),
            evidence: decision.map(|record| record.evidence),
        }
    }
}
