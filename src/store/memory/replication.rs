//! The queue of replicas that need data.

use super::{MemoryStore, state::State};
use crate::rules::{
    election::assignment::hosts,
    ids::{NodeId, RepositoryId, Storage, VirtualStorage, Voter},
    time::{FUTURE_TOLERANCE, micros},
};
use crate::store::{
    Answer, Change, ChangeKind, ClaimedReplication, Outcome, ReplicationClaim, ReplicationId, ReplicationResult,
    ReplicationScan, ReplicationStore, ReplicationsFound, Scope, StoreOp, UnfinishedCopy,
    commit_rules::Precondition,
    replication::{Capacity, RESUMED_MAX, URGENT, claim_without_reserve},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    time::Duration,
};

/// A queued replica.
#[derive(Clone)]
pub(super) struct Queued {
    pub(super) repository: RepositoryId,
    target: NodeId,
    /// Number of replicas from which data can be copied, or [`URGENT`].
    copies: u32,
    /// Transfers that have ended, when the first began, and the last error.
    tries: u32,
    first_try: Option<i64>,
    error: Option<String>,
    /// Attempts since the last success, with the current one.
    attempts: u32,
    /// The supervisor that works on it, and the sending node.
    claim: Option<(Voter, NodeId)>,
    /// End of the claim or of the pause after a failure; `None`: it can be claimed.
    pub(super) until: Option<i64>,
    /// When `until` was set.
    pub(super) set_at: i64,
}

impl Queued {
    pub(super) fn is_of(&self, repository: RepositoryId, storage: &Storage) -> bool {
        self.repository == repository && self.target.storage == *storage
    }

    /// Makes it claimable at once.
    fn release(&mut self) {
        (self.claim, self.until) = (None, None);
    }
    /// Lets its claim or pause last for this time.
    fn last(&mut self, now: i64, time: Duration) {
        (self.set_at, self.until) = (now, Some(now.saturating_add(micros(time))));
    }

    /// Whether its claim or pause is over, or was set before the clock was set back.
    fn is_over(&self, now: i64) -> bool {
        self.until.is_some_and(|until| until <= now || self.set_at > now.saturating_add(micros(FUTURE_TOLERANCE)))
    }

    fn is_claimed_by(&self, voter: &Voter, now: i64) -> bool {
        self.claim.as_ref().is_some_and(|(by, _)| by == voter) && self.until.is_some_and(|until| until > now)
    }
}

impl ReplicationStore for MemoryStore {
    fn replications_find<'a>(&'a self, scan: &'a ReplicationScan) -> Answer<'a, ReplicationsFound> {
        self.call(StoreOp::ReplicationsFind, move |state| state.replications_find(scan))
    }

    fn replications_announce(&self, repository: RepositoryId) -> Answer<'_, ()> {
        self.call(StoreOp::ReplicationsFind, move |state| {
            if let Some(row) = state.repositories.get(&repository) {
                let scope = Scope::Repository(row.virtual_storage.clone(), row.relative_path.clone());
                state.feed.add(Change { kind: ChangeKind::Replicas, scope });
            }
        })
    }

    fn replications_claim<'a>(&'a self, claim: &'a ReplicationClaim) -> Answer<'a, Vec<ClaimedReplication>> {
        claim_without_reserve(self, claim)
    }

    fn replications_claim_with_reserve<'a>(
        &'a self,
        claim: &'a ReplicationClaim,
        reserve: u32,
    ) -> Answer<'a, Vec<(ClaimedReplication, bool)>> {
        self.call(StoreOp::ReplicationsClaim, move |state| state.replications_claim(claim, reserve))
    }

    fn replications_prioritize<'a>(
        &'a self,
        repository: RepositoryId,
        targets: &'a BTreeSet<Storage>,
    ) -> Answer<'a, bool> {
        self.call(StoreOp::ReplicationsFind, move |state| {
            let mut has_changed = false;
            for queued in state.replications.values_mut() {
                if queued.repository == repository && targets.contains(&queued.target.storage) && queued.claim.is_none()
                {
                    has_changed |= queued.copies != URGENT || queued.until.is_some();
                    (queued.copies, queued.until) = (URGENT, None);
                }
            }
            has_changed
        })
    }

    fn replications_resume<'a>(&'a self, virtual_storage: &'a VirtualStorage) -> Answer<'a, ()> {
        self.call(StoreOp::ReplicationsFind, move |state| {
            let here = state.replications.values_mut().filter(|one| one.target.virtual_storage == *virtual_storage);
            let mut paused: Vec<_> = here.filter(|one| one.claim.is_none() && one.until.is_some()).collect();
            paused.sort_by_key(|queued| queued.copies);
            paused.into_iter().zip(0..RESUMED_MAX).for_each(|(queued, _)| queued.release());
        })
    }

    fn replications_unfinished(&self, limit: u32) -> Answer<'_, Vec<UnfinishedCopy>> {
        self.call(StoreOp::ReplicationsCount, move |state| {
            let copy = |queued: &Queued| {
                let age = state.now.saturating_sub(queued.first_try?);
                Some(UnfinishedCopy {
                    repository: queued.repository,
                    relative_path: state.repositories.get(&queued.repository)?.relative_path.clone(),
                    target: queued.target.clone(),
                    attempts: queued.tries,
                    age: Duration::from_micros(u64::try_from(age).unwrap_or(0)),
                    error: queued.error.clone(),
                })
            };
            let mut all: Vec<_> = state.replications.values().filter(|one| one.tries > 0).filter_map(copy).collect();
            all.sort_by_key(|copy| Reverse(copy.age));
            all.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
            all
        })
    }

    fn replications_renew<'a>(
        &'a self,
        voter: &'a Voter,
        claims: &'a BTreeSet<ReplicationId>,
        lease: Duration,
    ) -> Answer<'a, BTreeSet<ReplicationId>> {
        self.call(StoreOp::ReplicationsRenew, move |state| {
            let now = state.now;
            let mut own = BTreeSet::new();
            for id in claims {
                let queued = state.replications.get_mut(id).filter(|queued| queued.is_claimed_by(voter, now));
                if let Some(queued) = queued {
                    queued.last(now, lease);
                    own.insert(*id);
                }
            }
            state.count_rows(own.len());
            own
        })
    }

    fn replication_end<'a>(
        &'a self,
        voter: &'a Voter,
        claimed: &'a ClaimedReplication,
        result: &'a ReplicationResult,
    ) -> Answer<'a, bool> {
        self.call(StoreOp::ReplicationEnd, move |state| state.replication_end(voter, claimed, result))
    }

    fn replications_count(&self) -> Answer<'_, BTreeMap<NodeId, u64>> {
        self.call(StoreOp::ReplicationsCount, |state| {
            let mut counted = BTreeMap::<NodeId, u64>::new();
            for queued in state.replications.values() {
                let count = counted.entry(queued.target.clone()).or_default();
                *count = count.saturating_add(1);
            }
            counted
        })
    }
}

impl State {
    fn replications_find(&mut self, scan: &ReplicationScan) -> ReplicationsFound {
        let limit = usize::try_from(scan.page()).unwrap_or(1);
        let scanned = self.repositories.range((Bound::Excluded(scan.after), Bound::Unbounded));
        let is_meant = |path| scan.only.as_ref().is_none_or(|only| only == path);
        let scanned: Vec<_> = scanned
            .filter(|(_, row)| row.virtual_storage == scan.virtual_storage && is_meant(&row.relative_path))
            .take(limit)
            .collect();
        let next = scanned.last().filter(|_| scanned.len() == limit && scan.only.is_none()).map(|(id, _)| **id);
        let mut needed = BTreeMap::new();
        for (id, row) in &scanned {
            for storage in hosts(&scan.configured, &row.assignments) {
                if row.needs_data(&storage) {
                    let target = NodeId::new(scan.virtual_storage.clone(), storage);
                    needed.insert((**id, target), u32::try_from(row.sources().len()).unwrap_or(u32::MAX));
                }
            }
        }
        let scanned: BTreeSet<RepositoryId> = scanned.into_iter().map(|(id, _)| *id).collect();
        let now = self.now;
        let before = self.replications.len();
        self.replications.retain(|_, queued| {
            let copies = needed.remove(&(queued.repository, queued.target.clone()));
            queued.copies = copies.filter(|_| queued.copies != URGENT).unwrap_or(queued.copies);
            let is_worked_on = queued.claim.is_some() && queued.until.is_some_and(|until| until > now);
            copies.is_some() || is_worked_on || !scanned.contains(&queued.repository)
        });
        let queued = needed.len();
        self.count_rows(before.saturating_sub(self.replications.len()).saturating_add(queued));
        needed.into_iter().for_each(|((repository, target), copies)| self.enqueue(repository, target, copies));
        ReplicationsFound { queued: u64::try_from(queued).unwrap_or(u64::MAX), next }
    }

    pub(super) fn enqueue(&mut self, repository: RepositoryId, target: NodeId, copies: u32) {
        self.replication_ids = self.replication_ids.saturating_add(1);
        let queued = Queued {
            repository,
            target,
            copies,
            tries: 0,
            first_try: None,
            error: None,
            attempts: 0,
            claim: None,
            until: None,
            set_at: self.now,
        };
        self.replications.insert(ReplicationId(self.replication_ids), queued);
    }

    fn replications_claim(&mut self, claim: &ReplicationClaim, reserve: u32) -> Vec<(ClaimedReplication, bool)> {
        let current = self.supervisors.get(&claim.voter.name).map(|row| row.incarnation);
        if current != Some(claim.voter.incarnation) {
            return Vec::new();
        }
        let now = self.now;
        self.replications.values_mut().filter(|queued| queued.is_over(now)).for_each(Queued::release);
        let repositories = &self.repositories;
        self.replications.retain(|_, queued| {
            let row = repositories.get(&queued.repository);
            queued.claim.is_some() || row.is_some_and(|row| row.needs_data(&queued.target.storage))
        });
        let nodes = |queued: &Queued| Some((queued.target.clone(), queued.claim.as_ref()?.1.clone()));
        let mut capacity = Capacity::new(claim, reserve, self.replications.values().filter_map(nodes));
        let mut free: Vec<_> = self.replications.iter_mut().filter(|(_, queued)| queued.until.is_none()).collect();
        free.sort_by_key(|(id, queued)| (queued.copies, Reverse(**id)));
        let mut claimed = Vec::new();
        for (id, queued) in free {
            let is_urgent = queued.copies == URGENT;
            if capacity.is_exhausted(is_urgent) {
                break;
            }
            let Some(row) = repositories.get(&queued.repository) else { continue };
            let Some(generation) = row.generation else { continue };
            let Some(source) = capacity.take(&queued.target, row.sources(), is_urgent) else { continue };
            let sender = NodeId::new(row.virtual_storage.clone(), source.clone());
            queued.claim = Some((claim.voter.clone(), sender));
            queued.last(now, claim.lease);
            queued.attempts = queued.attempts.saturating_add(1);
            queued.first_try.get_or_insert(now);
            let replica = ClaimedReplication {
                id: *id,
                repository: queued.repository,
                virtual_storage: row.virtual_storage.clone(),
                relative_path: row.relative_path.clone(),
                replica_path: row.replica_path.clone(),
                target: queued.target.storage.clone(),
                source,
                generation,
                fence: row.fence(),
                attempt: queued.attempts,
            };
            claimed.push((replica, is_urgent));
        }
        self.count_rows(claimed.len());
        claimed
    }

    fn replication_end(&mut self, voter: &Voter, claimed: &ClaimedReplication, result: &ReplicationResult) -> bool {
        let now = self.now;
        let own = self.replications.get(&claimed.id).filter(|queued| queued.is_claimed_by(voter, now));
        let Some(target) = own.map(|queued| queued.target.storage.clone()) else { return false };
        let repository = claimed.repository;
        let row = self.repositories.get(&repository);
        let mut counts = row.is_some_and(|row| row.fence() == claimed.fence);
        if counts && *result == ReplicationResult::Copied {
            counts = self.record_copy(claimed, &target);
        }
        self.count_rows(1);
        let done = self.repositories.get(&repository).is_none_or(|row| !row.needs_data(&target));
        let Some(queued) = self.replications.get_mut(&claimed.id) else { return false };
        queued.release();
        queued.tries = queued.tries.saturating_add(result.is_attempt().into());
        if let ReplicationResult::Failed { why, .. } = result
            && result.is_attempt()
        {
            queued.error = Some(why.clone());
        }
        match result {
            ReplicationResult::Copied if counts && done => drop(self.replications.remove(&claimed.id)),
            ReplicationResult::Copied if counts => queued.attempts = 0,
            ReplicationResult::Failed { pause, .. } if counts => queued.last(now, *pause),
            ReplicationResult::Released => queued.attempts = queued.attempts.saturating_sub(1),
            ReplicationResult::Copied | ReplicationResult::Failed { .. } => {}
        }
        counts
    }

    /// Sets the target's generation; `false`: the repository may not be changed.
    fn record_copy(&mut self, claimed: &ClaimedReplication, target: &Storage) -> bool {
        let precondition = match &claimed.fence {
            Some(fence) => Precondition::Fence(Some(fence.clone())),
            None => Precondition::Nothing,
        };
        let outcome = self.edit(claimed.repository, &precondition, |row| {
            row.record_copy(target, claimed.generation);
            Ok(u32::try_from(row.sources().len()).unwrap_or(u32::MAX))
        });
        let Outcome::Done(copies) = outcome else { return false };
        let others = self.replications.values_mut().filter(|queued| queued.repository == claimed.repository);
        others.for_each(|queued| queued.copies = copies);
        true
    }

    /// Ends the claims of replicas that were to receive data on this node.
    pub(super) fn claims_lose(&mut self, node: &NodeId) {
        let lost = self.replications.values_mut().filter(|queued| queued.target == *node && queued.claim.is_some());
        lost.for_each(Queued::release);
    }
}
