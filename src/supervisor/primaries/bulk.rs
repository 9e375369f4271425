//! Planned moves of many primaries: off a draining storage, and back to an even spread.

use super::{
    RECUSAL_PAUSES,
    switchover::{RunningWrite, new_decision},
};
use crate::{
    actors::commit,
    config::ElectionStrategy,
    error::Error,
    rules::{
        backoff::Backoff,
        election::{Primary, Reason, StorageAttributes, WaitReason, reason_to_wait},
        epoch::Epoch,
        failover::{self, FailoverChange, FailoverFacts, Stranded, balance, follow_all, hand_over, reassign, stranded},
        health::Verdict,
        ids::{NodeId, RelativePath, RepositoryId, Storage, VirtualStorage, Voter},
        placement::Handovers,
        settings::{Profile, Settings},
    },
    store::{FailoverBatch, FailoverOutcome},
    supervisor::{Supervisor, repositories::random},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep};

/// Number of repositories that are read and moved at once.
const DRAIN_BATCH: u32 = 1_000;
/// The same while their writes are held back, which wait for the whole batch.
const HELD_BATCH: u32 = 100;
/// The same while primaries are spread, and the pause between two batches: that is never urgent.
const BALANCE: (u32, Duration) = (100, Duration::from_millis(100));
/// Maximum number of times that the repositories of a storage are searched for changes that were lost to others.
const PASSES_MAX: u32 = 10;
/// Pauses between two of these searches.
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(30));
/// Maximum number of repositories that are named.
const NAMED_MAX: usize = 100;

/// The result of moving primaries, or the progress so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MovedPrimaries {
    /// Number of repositories that got another primary.
    pub moved: u64,
    /// Number of repositories that should have moved and did not, as found by the last search.
    pub remaining: u64,
    /// The first 100 of them that cannot move, with the reasons.
    pub stranded: Vec<Stranded>,
    /// The first 100 of them that could move, but were changed or locked by others each time. Call it again.
    pub contended: Vec<RelativePath>,
    /// Whether the storage is still primary of its whole virtual storage: no other one can take over, or the election
    /// strategy does not regard drains. Always `false` with `per_repository`.
    pub leads_virtual_storage: bool,
    /// Whether the work ended early, because a node failed. Call it again after the failover.
    pub interrupted: bool,
}

/// Who decides about the primaries of a virtual storage.
enum Primaries {
    /// Each repository has its own.
    Own,
    /// They follow the primary of the virtual storage, each with its own epoch.
    Follow(Storage),
    /// They are not recorded for each repository. This is the primary of all.
    Common(Storage),
}

/// Changes with the same reason.
struct PlannedMoves {
    why: &'static str,
    evidence: serde_json::Value,
    repositories: Vec<FailoverChange>,
}

/// What became of the next repositories of a node.
struct MovedBatch {
    /// What was read last, before the moves.
    facts: FailoverFacts,
    /// The new primaries.
    moved: BTreeMap<RepositoryId, (Storage, Epoch)>,
    /// The repositories that should have moved and did not.
    lost: Vec<RepositoryId>,
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Moves all primaries off a draining storage now, in batches, instead of each at its next lookup. Writes to a repository
    /// wait meanwhile, if the node has a fence. Ends when the storage is primary of nothing that could move, and counts what
    /// is left then. `progress` is called after each batch that moved something. Another supervisor can continue if this one
    /// ends. Errors: see [`Supervisor::drain`], and [`Error::ElectionPending`] while this supervisor may not change
    /// primaries. If it is recused, it first waits up to `request_timeout`.
    pub async fn move_primaries(
        &self,
        node: &NodeId,
        mut progress: impl FnMut(&MovedPrimaries) + Send,
    ) -> Result<MovedPrimaries, Error> {
        self.ensure_known_storage(node).await?;
        let (mut result, mut retry, mut limit) = (MovedPrimaries::default(), RETRY, DRAIN_BATCH);
        let primaries = self.primaries_of(&node.virtual_storage).await?;
        if let Primaries::Follow(primary) | Primaries::Common(primary) = &primaries {
            result.leads_virtual_storage = *primary == node.storage;
            result.remaining = u64::from(result.leads_virtual_storage);
        }
        if result.leads_virtual_storage || matches!(primaries, Primaries::Common(_)) {
            return Ok(result);
        }
        let mut recusal_pauses = RECUSAL_PAUSES.within(self.inner.request_timeout);
        for _ in 0..PASSES_MAX {
            let (mut after, mut is_complete, mut has_lost) = (Some(RepositoryId(i64::MIN)), true, false);
            (result.remaining, result.stranded, result.contended) = Default::default();
            while let Some(position) = after {
                let mut staying = Vec::new();
                let mut was_recused = false;
                let choose = |facts: &FailoverFacts, settings: &Settings, voter: &Voter| {
                    if facts.read() > 0
                        && reason_to_wait(&facts.supervisors, settings, voter) == Some(WaitReason::Recused)
                    {
                        was_recused = true;
                        return Ok(Vec::new());
                    }
                    if let Primaries::Follow(to) = &primaries {
                        let repositories = follow_all(facts, settings, voter, to);
                        let evidence = serde_json::json!({ "to": to });
                        return Ok(vec![PlannedMoves { why: Reason::Draining.as_str(), evidence, repositories }]);
                    }
                    let (moves, cannot) = off(facts, settings, voter)?;
                    staying = cannot;
                    Ok(moves)
                };
                let batch = self.move_next(node, position, &mut limit, RunningWrite::Await, choose).await?;
                result.moved = result.moved.saturating_add(len(batch.moved.len()));
                if was_recused {
                    sleep(recusal_pauses.next().ok_or(Error::ElectionPending(WaitReason::Recused))?).await;
                    continue;
                }
                after = batch.facts.until;
                let stay = batch.facts.read().saturating_sub(batch.moved.len());
                result.remaining = result.remaining.saturating_add(len(stay));
                result.stranded.extend(staying.into_iter().take(NAMED_MAX.saturating_sub(result.stranded.len())));
                let lost = batch.facts.repositories.iter().filter(|led| batch.lost.contains(&led.repository));
                let named = NAMED_MAX.saturating_sub(result.contended.len());
                result.contended.extend(lost.map(|led| led.relative_path.clone()).take(named));
                has_lost |= !batch.lost.is_empty();
                is_complete &= batch.lost.is_empty() && batch.moved.is_empty();
                if !batch.moved.is_empty() {
                    progress(&result);
                }
            }
            // Only a search that finds nothing to move has counted what is left.
            if is_complete {
                break;
            }
            if has_lost {
                sleep(retry.pause()).await;
            }
        }
        Ok(result)
    }

    /// Who decides about the primaries of a virtual storage. Replaces its common primary first, if that is due.
    async fn primaries_of(&self, virtual_storage: &VirtualStorage) -> Result<Primaries, Error> {
        let failover = self.config().failover;
        if failover.election_strategy == ElectionStrategy::PerRepository {
            return Ok(Primaries::Own);
        }
        let primary = self.shard(virtual_storage).await?.primary.storage().clone();
        let is_followed = failover.election_strategy == ElectionStrategy::Sql
            && failover.enabled
            && self.settings().profile != Profile::Praefect;
        Ok(if is_followed { Primaries::Follow(primary) } else { Primaries::Common(primary) })
    }

    /// Spreads the primaries of a virtual storage over its healthy storages, in proportion to their priorities. Moves as few
    /// as needed, a hundred at a time, and stops when a node fails. Writes to a repository wait while it is moved, if its
    /// node has a fence. `progress` is called after each batch. Errors: those of [`Supervisor::repositories_count`] and
    /// [`Supervisor::move_primaries`].
    pub async fn balance(
        &self,
        virtual_storage: &VirtualStorage,
        mut progress: impl FnMut(&MovedPrimaries) + Send,
    ) -> Result<MovedPrimaries, Error> {
        let mut result = MovedPrimaries::default();
        for ((from, to), mut count) in self.plan_balance(virtual_storage).await? {
            let from = NodeId::new(virtual_storage.clone(), from);
            let (mut after, mut limit) = (Some(RepositoryId(i64::MIN)), BALANCE.0);
            while let Some(position) = after.filter(|_| count > 0) {
                if self.fails_over(virtual_storage) {
                    result.interrupted = true;
                    return Ok(result);
                }
                let most = usize::try_from(count).unwrap_or(usize::MAX);
                let choose = |facts: &FailoverFacts, settings: &Settings, voter: &Voter| {
                    let repositories = reassign(facts, settings, voter, &to, most);
                    Ok(vec![PlannedMoves { why: "balance", evidence: serde_json::json!({ "to": to }), repositories }])
                };
                let batch = self.move_next(&from, position, &mut limit, RunningWrite::Await, choose).await?;
                after = batch.facts.until;
                let moved = len(batch.moved.len());
                (result.moved, count) = (result.moved.saturating_add(moved), count.saturating_sub(moved));
                if moved > 0 {
                    progress(&result);
                    sleep(BALANCE.1).await;
                }
            }
        }
        result.remaining = self.plan_again(virtual_storage).await?;
        Ok(result)
    }

    /// Makes these changes at the pace of [`Supervisor::balance`], where they are still allowed and fail no write. Returns `false` if a failover has
    /// interrupted that.
    pub(crate) async fn hand_over(&self, of: &VirtualStorage, handovers: Handovers) -> Result<bool, Error> {
        for (from, mut chosen) in handovers {
            let (from, mut limit) = (NodeId::new(of.clone(), from), BALANCE.0);
            while let Some(first) = chosen.keys().next() {
                if self.fails_over(of) {
                    return Ok(false);
                }
                let choose = |facts: &FailoverFacts, settings: &Settings, voter: &Voter| {
                    let repositories = hand_over(facts, settings, voter, &chosen);
                    Ok(vec![PlannedMoves { why: "balance", evidence: serde_json::json!({}), repositories }])
                };
                let after = RepositoryId(first.0.saturating_sub(1));
                let batch = self.move_next(&from, after, &mut limit, RunningWrite::Spare, choose).await?;
                let Some(until) = batch.facts.until else { break };
                chosen = chosen.split_off(&RepositoryId(until.0.saturating_add(1)));
                if !batch.moved.is_empty() {
                    sleep(BALANCE.1).await;
                }
            }
        }
        Ok(true)
    }

    /// Counts the primaries that are still to be moved. Waits for another count to end.
    async fn plan_again(&self, virtual_storage: &VirtualStorage) -> Result<u64, Error> {
        let deadline = Instant::now() + self.inner.request_timeout;
        loop {
            match self.plan_balance(virtual_storage).await {
                Err(Error::Busy) if Instant::now() < deadline => sleep(RETRY.next()).await,
                planned => return Ok(planned?.values().sum()),
            }
        }
    }

    /// Returns how many primaries [`Supervisor::balance`] would move from one storage to another.
    #[doc(hidden)]
    pub async fn plan_balance(
        &self,
        virtual_storage: &VirtualStorage,
    ) -> Result<BTreeMap<(Storage, Storage), u64>, Error> {
        if self.configured(virtual_storage).is_empty() {
            return Err(Error::VirtualStorageNotFound(virtual_storage.clone()));
        }
        let settings = self.cluster_status().await?.storages;
        let consensus = self.health_consensus();
        let nodes = consensus.iter().flat_map(|consensus| &consensus.nodes);
        let healthy =
            nodes.filter(|(node, known)| node.virtual_storage == *virtual_storage && known.verdict == Verdict::Healthy);
        let weight = |node: &NodeId| {
            let StorageAttributes { priority, draining, .. } = settings.get(node).copied().unwrap_or_default();
            u64::try_from(priority).ok().filter(|priority| *priority > 0 && !draining)
        };
        let weights = healthy.filter_map(|(node, _)| Some((node.storage.clone(), weight(node)?))).collect();
        let mut placements = self.placements().await?;
        placements.retain(|placement| placement.virtual_storage == *virtual_storage);
        Ok(balance(&placements, &weights))
    }

    /// Whether repositories of a dead node are being moved.
    fn fails_over(&self, virtual_storage: &VirtualStorage) -> bool {
        let walks = self.bulk_failover();
        let walks = walks.borrow();
        walks.iter().any(|(node, progress)| node.virtual_storage == *virtual_storage && !progress.rests)
    }

    /// Moves the primaries that `choose` selects among the next repositories of a node, while the node holds their writes
    /// back. Lowers `limit`, the number of repositories, if it does. Each repository is moved when its own running writes have ended.
    async fn move_next(
        &self,
        node: &NodeId,
        after: RepositoryId,
        limit: &mut u32,
        writes: RunningWrite,
        mut choose: impl FnMut(&FailoverFacts, &Settings, &Voter) -> Result<Vec<PlannedMoves>, Error> + Send,
    ) -> Result<MovedBatch, Error> {
        self.ensure_database_current()?;
        let voter = self.voter().ok_or(Error::Stopped)?;
        let mut read = self.within(self.inner.store.settle_facts(node, after, *limit)).await?;
        let mut moves = choose(&read.facts, &read.settings.settings, &voter)?;
        let (mut moved, mut lost) = (BTreeMap::new(), Vec::new());
        let Some(mut held) = self.inner.handover.hold(primaries(&read.facts, &moves)).await else {
            self.commit_moves(&read.facts, &voter, moves, (&mut moved, &mut lost)).await?;
            return Ok(MovedBatch { facts: read.facts, moved, lost });
        };
        *limit = HELD_BATCH.min(*limit);
        let mut first = None;
        loop {
            // The writes that have ended meanwhile have changed the facts.
            read = self.within(self.inner.store.settle_facts(node, after, *limit)).await?;
            moves = choose(&read.facts, &read.settings.settings, &voter)?;
            let is_in = |some: &[Primary], id| some.iter().any(|primary| primary.repository == Some(id));
            for moves in &mut moves {
                moves
                    .repositories
                    .retain(|change| writes != RunningWrite::Spare || !is_in(&held.overdue, change.repository));
                moves.repositories.retain(|change| match &first {
                    None => !is_in(&held.running, change.repository),
                    // Later reads also find repositories of the next batch.
                    Some(_) => is_in(&held.ended, change.repository),
                });
            }
            self.commit_moves(&read.facts, &voter, moves, (&mut moved, &mut lost)).await?;
            self.inner.handover.release(held.ended, &moved).await;
            let facts = first.take().unwrap_or(read.facts);
            match self.inner.handover.hold(held.running).await {
                Some(rest) => (held, first) = (rest, Some(facts)),
                None => return Ok(MovedBatch { facts, moved, lost }),
            }
        }
    }

    /// Commits moves, and adds each repository to those that were moved or those that were lost to another change.
    async fn commit_moves(
        &self,
        facts: &FailoverFacts,
        voter: &Voter,
        moves: Vec<PlannedMoves>,
        (moved, lost): (&mut BTreeMap<RepositoryId, (Storage, Epoch)>, &mut Vec<RepositoryId>),
    ) -> Result<(), Error> {
        for PlannedMoves { why, evidence, repositories } in moves {
            let won = self.move_batch(facts, voter, why, &evidence, &repositories).await?;
            for FailoverChange { repository, to, .. } in repositories {
                match won.get(&repository).zip(to) {
                    Some((epoch, to)) => drop(moved.insert(repository, (to, *epoch))),
                    None => lost.push(repository),
                }
            }
        }
        Ok(())
    }

    /// Commits changes in one transaction. Returns the new epochs of those that were made.
    async fn move_batch(
        &self,
        facts: &FailoverFacts,
        voter: &Voter,
        why: &str,
        evidence: &serde_json::Value,
        changes: &[FailoverChange],
    ) -> Result<BTreeMap<RepositoryId, Epoch>, Error> {
        if changes.is_empty() {
            return Ok(BTreeMap::new());
        }
        let mut batch = FailoverBatch {
            decision: new_decision()?,
            node: facts.node.clone(),
            era: facts.era,
            at: facts.at,
            proposer: voter.clone(),
            why: why.to_owned(),
            evidence: evidence.to_string(),
            repositories: changes.to_vec(),
        };
        let store = &self.inner.store;
        let FailoverOutcome::Done(mut won) = self.within(commit(|| store.settle_cas(&batch))).await? else {
            return Ok(BTreeMap::new());
        };
        batch.repositories.retain(|change| !won.contains_key(&change.repository));
        if !batch.repositories.is_empty() {
            // They were written to meanwhile. Nodes without a fence hold nothing back.
            batch.decision = new_decision()?;
            if let Some(FailoverOutcome::Done(more)) = self.within(commit(|| store.primaries_move(&batch))).await? {
                won.extend(more);
            }
        }
        Ok(won)
    }
}

/// Returns the moves off a draining storage, and the repositories that cannot move.
fn off(facts: &FailoverFacts, settings: &Settings, voter: &Voter) -> Result<(Vec<PlannedMoves>, Vec<Stranded>), Error> {
    let batch = failover::decide(facts, settings, voter, random());
    if let Some(why) = batch.waits {
        return Err(Error::ElectionPending(why));
    }
    let cannot = stranded(facts, settings, &batch);
    let verdicts = &batch.verdicts;
    let moves = batch.due.into_iter().filter(|changes| !changes.demotes).map(|changes| PlannedMoves {
        why: changes.why.as_str(),
        evidence: serde_json::json!({ "shares": changes.shares, "verdicts": verdicts }),
        repositories: changes.repositories,
    });
    Ok((moves.collect(), cannot))
}

/// The current primaries of the first repositories that are to be moved.
fn primaries(facts: &FailoverFacts, moves: &[PlannedMoves]) -> Vec<Primary> {
    let mut ids: Vec<RepositoryId> =
        moves.iter().flat_map(|moves| &moves.repositories).map(|change| change.repository).collect();
    ids.sort_unstable();
    ids.truncate(usize::try_from(HELD_BATCH).unwrap_or(usize::MAX));
    let led = facts.repositories.iter().filter(|led| ids.binary_search(&led.repository).is_ok());
    led.map(|led| facts.election(led).led_by(facts.node.storage.clone(), led.epoch)).collect()
}

fn len(of: usize) -> u64 {
    u64::try_from(of).unwrap_or(u64::MAX)
}
