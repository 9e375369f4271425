//! Simulates other writers to the same database, and lets tests read and set rows directly.

use super::{MemoryStore, state::Vote};
use crate::rules::{
    epoch::{Epoch, Generation, Given},
    health::{
        consensus::{Opinion, VoteRow},
        recusal::RecusalReason,
    },
    ids::{Incarnation, NodeId, RepositoryId, Storage, SupervisorName, VirtualStorage},
    time::{Age, micros},
};
use std::time::Duration;

/// A stored vote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredVote {
    /// The voting supervisor.
    pub supervisor: SupervisorName,
    /// The node that the vote is about.
    pub node: NodeId,
    /// The opinion; `None` for a row written by Praefect.
    pub opinion: Option<Opinion>,
    /// The incarnation that wrote it.
    pub incarnation: Option<Incarnation>,
    /// The number of its batch within the incarnation; 0 before the first.
    pub number: i64,
    /// Age of the last attempt to reach the node.
    pub contact_age: Option<Age>,
    /// Age of the last successful contact.
    pub seen_age: Option<Age>,
}

/// Direct access to rows.
impl MemoryStore {
    /// Returns every stored vote, including votes that do not count, in order of supervisor and node.
    #[must_use]
    pub fn stored_votes(&self) -> Vec<StoredVote> {
        let state = self.locked();
        let row = |(key, vote): (&(SupervisorName, NodeId), &Vote)| {
            let VoteRow { supervisor, node, opinion, incarnation, contact_age, seen_age } = state.vote_row(key, vote);
            StoredVote { supervisor, node, opinion, incarnation, number: vote.number, contact_age, seen_age }
        };
        state.votes.iter().map(row).collect()
    }

    /// Sets the era and the last epoch number, as if a backup had replaced this database. Rows stay, as in a backup
    /// made before the last elections of other repositories.
    pub fn set_back_epochs(&self, to: Given) {
        self.locked().restore_epochs(to);
    }

    /// Writes a vote as Praefect does, with the ages of the last attempt and last successful contact (`None`: never).
    pub fn foreign_vote(
        &self,
        supervisor: &SupervisorName,
        node: &NodeId,
        contact_age: Option<Duration>,
        seen_age: Option<Duration>,
    ) {
        let mut state = self.locked();
        let now = state.now;
        let stamp = |age: Option<Duration>| age.map(|age| now.saturating_sub(micros(age)));
        let vote = Vote { contact_at: stamp(contact_age), seen_at: stamp(seen_age), ..Vote::default() };
        state.votes.insert((supervisor.clone(), node.clone()), vote);
    }

    /// Changes a repository's primary as a foreign writer does, without an epoch. The store assigns one and adds a row
    /// of history without a decision. `None`: the repository does not exist.
    pub fn foreign_primary(&self, repository: RepositoryId, primary: Option<Storage>) -> Option<Epoch> {
        let epoch = self.locked().primary_set(repository, primary, None);
        self.report_changes();
        epoch
    }

    /// Elects (or with `None` demotes) the primary of a whole virtual storage as a foreign writer does, without an
    /// epoch. The store assigns one and adds a row of history without a decision.
    pub fn foreign_shard(&self, virtual_storage: &VirtualStorage, primary: Option<Storage>) -> Epoch {
        self.locked().shard_set(virtual_storage, primary, None)
    }

    /// Sets a repository's generation as a foreign writer does; `None` as in rows of early Praefect versions.
    pub fn foreign_generation(&self, repository: RepositoryId, generation: Option<Generation>) {
        {
            let mut state = self.locked();
            state.touched_repositories.insert(repository);
            if let Some(row) = state.repositories.get_mut(&repository) {
                row.generation = generation;
                row.raise_facts_version();
            }
        }
        self.report_changes();
    }

    /// Simulates a replica with an invalid storage name. Bulk failover then reports the repository as unreadable.
    /// Lookups still succeed here; in the SQL stores they fail.
    pub fn foreign_nameless_replica(&self, repository: RepositoryId) {
        self.locked().unreadable.insert(repository);
    }

    /// Sets whether a supervisor is recused. Does nothing if it is not registered.
    pub fn recuse(&self, supervisor: &SupervisorName, recused: bool) {
        if let Some(row) = self.locked().supervisors.get_mut(supervisor) {
            row.recused = recused.then_some(RecusalReason::Stalled);
        }
    }

    /// Penalises a storage for `lasting`; zero ends the penalty.
    pub fn penalise(&self, node: &NodeId, lasting: Duration) {
        let mut state = self.locked();
        let until = state.now.saturating_add(micros(lasting));
        state.storages.entry(node.clone()).or_default().penalty_until = Some(until);
    }

    /// Simulates a replaced database server: the next commit returns `EraChanged` and raises the era.
    pub fn replace_database(&self) {
        self.locked().replaced = true;
    }

    /// Moves every stamp into the past by `by`, as if nothing had been written for that long.
    pub fn shift_stamps(&self, by: Duration) {
        let mut state = self.locked();
        let by = micros(by);
        let shift = |stamp: &mut i64| *stamp = stamp.saturating_sub(by);
        for row in state.supervisors.values_mut() {
            shift(&mut row.heartbeat_at);
            shift(&mut row.registered_at);
            row.superseded_live_at.iter_mut().for_each(shift);
        }
        for vote in state.votes.values_mut() {
            vote.contact_at.iter_mut().for_each(shift);
            vote.seen_at.iter_mut().for_each(shift);
        }
        for storage in state.storages.values_mut() {
            storage.penalty_until.iter_mut().for_each(shift);
        }
        state.changes.iter_mut().for_each(|(_, change)| shift(&mut change.at));
        state.shard_changes.iter_mut().for_each(|(_, change)| shift(&mut change.at));
        state.shards.values_mut().for_each(|row| shift(&mut row.elected_at));
        for queued in state.replications.values_mut() {
            shift(&mut queued.set_at);
            queued.until.iter_mut().for_each(shift);
        }
    }
}
