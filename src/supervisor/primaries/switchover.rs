//! The planned change of one repository's primary.

use super::{RECUSAL_PAUSES, handover::HeldWrites};
use crate::{
    actors::{ElectorConfig, RunningWrites as _, commit, decision_id, proposal},
    error::Error,
    rules::{
        backoff::Backoff,
        election::{ElectionFacts, Primary, Refusal, SwitchoverRefusal, Target, WaitReason, check_switchover},
        epoch::Epoch,
        failover::FailoverChange,
        ids::{DecisionId, NodeId, Storage},
        sidecar::{HandOver, hand_over},
    },
    store::{CasOutcome, Current, ElectionSnapshot, FailoverBatch, FailoverOutcome, Proposal, StoreError},
    supervisor::Supervisor,
    telemetry,
};
use futures_util::future::{OptionFuture, join, join_all};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep};

/// What a change of the primary does about a write that runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunningWrite {
    Ignore,
    /// Waits for it, and fails it if it takes too long.
    Await,
    /// Waits as long, and then gives up with [`Error::WritesRunning`].
    Spare,
}

/// Why a primary is changed.
#[derive(Clone, Copy)]
pub(crate) struct Occasion {
    /// The reason in the history.
    pub(crate) why: &'static str,
    pub(crate) writes: RunningWrite,
    /// Whether a sidecar has asked for it, by `rules::sidecar::hand_over`. It may give the same primary a new epoch.
    pub(crate) renews: bool,
}

/// Pauses after a write changed the repository meanwhile.
const RETRY: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50)).at_once();

/// The refusals that a recusal causes. The verdict is missing if no other supervisor takes part.
const TRANSIENT: [SwitchoverRefusal; 2] =
    [SwitchoverRefusal::Waits(WaitReason::Recused), SwitchoverRefusal::NotCandidate(Refusal::Undecided)];

/// Maximum time for a replica to accept the new epoch.
const ANNOUNCEMENT: Duration = Duration::from_millis(100);

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Makes another storage the primary of a repository, and returns the primary under its new epoch. If the old primary has a
    /// fence, new writes wait, and running ones get up to 5 seconds to end. Later writes under the old epoch are not acknowledged;
    /// their clients look up the primary and retry them. Changes nothing if the storage is
    /// primary already. Waits up to `request_timeout` while this supervisor is recused, or the storage has no verdict.
    ///
    /// With `expected` only if the repository is still under that epoch. Errors: [`Error::StaleEpoch`] if it is not,
    /// [`Error::SwitchoverRefused`] with the rule that forbids it, [`Error::RepositoryNotFound`], and
    /// [`Error::Contended`] if other changes came first for the whole `request_timeout`.
    pub async fn switchover(&self, target: &Target, to: &Storage, expected: Option<Epoch>) -> Result<Primary, Error> {
        self.switchover_from(self.repository(target).await?, to, expected).await
    }

    /// Like [`Supervisor::switchover`], for a repository that the caller has just read.
    #[doc(hidden)]
    pub async fn switchover_from(
        &self,
        mut read: ElectionSnapshot,
        to: &Storage,
        expected: Option<Epoch>,
    ) -> Result<Primary, Error> {
        let target = Target::Id(read.facts.repository);
        let occasion = Occasion { why: "switchover", writes: RunningWrite::Await, renews: false };
        let mut pauses = RECUSAL_PAUSES.within(self.inner.request_timeout);
        loop {
            match (self.change_primary(read, to, expected, occasion).await, pauses.next()) {
                (Err(Error::SwitchoverRefused { why, .. }), Some(pause)) if TRANSIENT.contains(&why) => {
                    sleep(pause).await
                }
                (result, _) => return result,
            }
            read = self.repository(&target).await?;
        }
    }

    pub(crate) async fn change_primary(
        &self,
        mut read: ElectionSnapshot,
        to: &Storage,
        expected: Option<Epoch>,
        Occasion { why, writes, renews }: Occasion,
    ) -> Result<Primary, Error> {
        let target = Target::Id(read.facts.repository);
        let (mut deadline, mut retry) = (Instant::now() + self.inner.request_timeout, RETRY);
        let (mut held, mut has_asked) = (None, writes == RunningWrite::Ignore);
        loop {
            self.ensure_database_current()?;
            let (facts, settings) = (&read.facts, &read.settings.settings);
            let is_renewal = renews && facts.primary.as_ref() == Some(to) && facts.epoch == expected;
            if facts.primary.as_ref() == Some(to) && !is_renewal {
                return Ok(facts.led_by(to.clone(), facts.epoch));
            }
            if expected.is_some() && expected != facts.epoch {
                return Err(Error::StaleEpoch(Current { epoch: facts.epoch, primary: facts.primary.clone() }));
            }
            let proposer = self.voter().ok_or(Error::Stopped)?;
            if (!is_renewal || hand_over(facts, settings, &proposer, to) != HandOver::Elect)
                && let Err(why) = check_switchover(facts, settings, &proposer, to)
            {
                return self.give_up(held, Error::SwitchoverRefused { to: to.clone(), why }).await;
            }
            if !std::mem::replace(&mut has_asked, true)
                && let Some(primary) = facts.primary.clone()
            {
                held = self.inner.handover.hold(vec![facts.led_by(primary, facts.epoch)]).await;
                if writes == RunningWrite::Spare && held.as_ref().is_some_and(|held| !held.overdue.is_empty()) {
                    return self.give_up(held, Error::WritesRunning).await;
                }
                if held.is_some() {
                    // The writes that have ended meanwhile have changed the facts.
                    deadline = Instant::now() + self.inner.request_timeout;
                    read = self.repository(&target).await?;
                    continue;
                }
            }
            let proposal =
                proposal(facts, settings, proposer, ElectorConfig::random_number(), Some(to.clone()), why, &[])?;
            let outcome = if retry == RETRY || renews {
                self.within(commit(|| self.inner.store.primary_cas(&proposal))).await
            } else {
                self.within(commit(|| self.move_written(&proposal))).await
            };
            // Also after an error: the change may have been made although its answer was lost.
            self.inner.primaries.forget_repository(facts.repository);
            match outcome? {
                CasOutcome::Won { epoch } => {
                    let elected = facts.led_by(to.clone(), Some(epoch));
                    telemetry::primary_changed(&elected, facts.primary.as_ref(), why);
                    if held.is_some() || writes == RunningWrite::Ignore {
                        self.announce(facts, &elected).await;
                    }
                    return Ok(elected);
                }
                // A write was acknowledged meanwhile, or a new era began.
                CasOutcome::Lost | CasOutcome::EraChanged if Instant::now() + retry.next() < deadline => {
                    sleep(retry.pause()).await;
                    read = self.repository(&target).await?;
                }
                CasOutcome::Lost | CasOutcome::EraChanged => return self.give_up(held, Error::Contended).await,
            }
        }
    }

    /// Lets the held writes go on under the primary that stays. They would wait until the hold expires.
    async fn give_up(&self, held: Option<HeldWrites>, error: Error) -> Result<Primary, Error> {
        self.inner.handover.release(held.unwrap_or_default().ended, &BTreeMap::new()).await;
        Err(error)
    }

    /// Commits a change that was lost to a write before. A node without a fence holds no writes back, so further ones must not
    /// matter.
    async fn move_written(&self, proposal: &Proposal) -> Result<CasOutcome, StoreError> {
        let Proposal { repository, virtual_storage, from, expected, to, .. } = proposal;
        let Some(from) = from else { return self.inner.store.primary_cas(proposal).await };
        let batch = FailoverBatch {
            decision: proposal.decision.clone(),
            node: NodeId::new(virtual_storage.clone(), from.clone()),
            era: expected.era,
            at: expected.at,
            proposer: proposal.proposer.clone(),
            why: proposal.why.clone(),
            evidence: proposal.evidence.clone(),
            repositories: vec![FailoverChange {
                repository: *repository,
                epoch: expected.epoch,
                facts_version: expected.facts_version,
                to: to.clone(),
            }],
        };
        match self.inner.store.primaries_move(&batch).await? {
            Some(FailoverOutcome::Done(won)) => {
                Ok(won.get(repository).map_or(CasOutcome::Lost, |epoch| CasOutcome::Won { epoch: *epoch }))
            }
            Some(FailoverOutcome::Busy) => Ok(CasOutcome::Lost),
            Some(FailoverOutcome::EraChanged) => Ok(CasOutcome::EraChanged),
            None => self.inner.store.primary_cas(proposal).await,
        }
    }

    /// Tells the old primary, which ends its hold, and at the same time the other healthy replicas, so that they have stored
    /// the epoch before the first write.
    async fn announce(&self, facts: &ElectionFacts, elected: &Primary) {
        let handover = &self.inner.handover;
        let others = facts.replicas.iter().filter(|replica| facts.primary.as_ref() != Some(&replica.storage));
        let others = join_all(others.map(|replica| handover.announce(&replica.storage, elected, ANNOUNCEMENT)));
        join(OptionFuture::from(facts.primary.as_ref().map(|old| handover.replaced(old, elected))), others).await;
    }
}

/// A new id for a planned change.
pub(crate) fn new_decision() -> Result<DecisionId, Error> {
    decision_id(ElectorConfig::random_number())
}
