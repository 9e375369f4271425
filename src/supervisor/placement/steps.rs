//! The operations that the mover calls: it plans, and makes the steps of moves.

use super::{Supervisor, deletions::DELETION_DELAY, planning::Wanted};
use crate::{
    error::Error,
    rules::{
        cache::Freshness,
        election::{Primary, Target},
        epoch::Epoch,
        ids::VirtualStorage,
        placement::{
            Handovers, MoveReason, Step, StoredMove,
            schedule::{Advanced, Replan},
        },
    },
    store::{
        Outcome,
        placement::{MoveChange, MoveStep},
    },
    supervisor::primaries::{Occasion, RunningWrite},
    telemetry,
};
use futures_util::{StreamExt as _, stream};
use std::{collections::BTreeMap, mem};

/// Maximum number of moves that one plan stores for a virtual storage. The next plan has the rest.
const QUEUED_MAX: usize = 10_000;
/// Maximum number of steps in one transaction, for which writes to node libraries wait, and of calls to nodes at a time.
const STEPS_MAX: usize = 64;

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Returns whether there are any moves.
    pub(super) async fn replan(&self, order: Replan) -> Result<bool, Error> {
        let mut unmeasured = None;
        let planned = self.replace_moves(order, &mut unmeasured).await;
        self.inner.placement.failures().record_plan(planned.as_ref().err().or(unmeasured.as_ref()));
        planned
    }

    /// Sets `unmeasured` if a rebalancing has to wait for the sizes of a node. The required moves are stored all the same.
    async fn replace_moves(
        &self,
        Replan { survey, is_quiet }: Replan,
        unmeasured: &mut Option<Error>,
    ) -> Result<bool, Error> {
        let store = self.placement_store()?;
        let settings = &survey.settings;
        let mut rebalance = (settings.rebalance || settings.rebalance_once) && !survey.has_requested_moves;
        let mut plans = BTreeMap::new();
        let mut moves = BTreeMap::new();
        let mut handovers = BTreeMap::new();
        let mut withheld = Vec::new();
        for (of, nodes) in &survey.nodes {
            let rebuild = settings.rebuild_halt(survey.is_paused, nodes).is_none();
            let (mut planned, error) =
                self.plan(&survey, of, Wanted { rebuild, rebalance, ..Wanted::default() }).await?;
            if let Some(error) = error.inspect(telemetry::placement_failed).filter(|_| rebalance) {
                *unmeasured = Some(error);
                rebalance = false;
            }
            withheld.extend(self.withhold_moves(&survey, of, &mut planned.moves).await?);
            moves.insert(of, mem::take(&mut planned.moves));
            handovers.insert(of, mem::take(&mut planned.handovers));
            plans.insert(of.clone(), planned);
        }
        self.inner.placement.unplaced.send_replace(plans);
        let is_quiet = is_quiet && withheld.is_empty();
        self.inner.placement.failures().withheld = withheld;

        moves.retain(|_, moves| !moves.is_empty());
        if !moves.is_empty() || !survey.waiting.is_empty() {
            if !self.within(store.mover_lease(&self.inner.name)).await? {
                return Ok(false);
            }
            self.within(store.moves_cancel(&MoveReason::AUTOMATIC, None, false)).await?;
        }
        for (of, moves) in &mut moves {
            telemetry::moves_planned(of, moves);
            _ = self.record_rebuilds(of, moves).await.inspect_err(telemetry::placement_failed);
            moves.truncate(QUEUED_MAX);
            self.start_moves(of, moves).await?;
        }

        // Primaries come last, because moves of replicas move primaries, too.
        let is_balanced = rebalance && moves.is_empty() && is_quiet && self.spread_primaries(handovers).await?;
        let avoids_target = survey.each().any(|(_, node)| node.takes_replicas() && !node.failed_copies.is_empty());
        if is_balanced && !avoids_target && settings.rebalance_once {
            self.placement_settings_update(|settings| settings.rebalance_once = false).await?;
        }
        Ok(!moves.is_empty())
    }

    /// Returns whether all have moved.
    async fn spread_primaries(&self, handovers: BTreeMap<&VirtualStorage, Handovers>) -> Result<bool, Error> {
        let store = self.placement_store()?;
        for (of, handovers) in handovers.into_iter().filter(|(_, handovers)| !handovers.is_empty()) {
            if !self.within(store.mover_lease(&self.inner.name)).await? || !self.hand_over(of, handovers).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A step that fails is left to a later round.
    pub(super) async fn advance_moves(&self, mut steps: Vec<(StoredMove, Step)>) -> Advanced {
        let mut advanced = Advanced::default();
        let mut changes = Vec::new();
        self.inner.placement.failures().expire_steps();
        advanced.failed = self.retarget_factor_moves(&mut steps).await;
        // The survey can be a second old, and the database may have been replaced since.
        let changes_assignments = |step: &Step| matches!(step, Step::Start(_) | Step::Unassign);
        let has_change = steps.iter().any(|(_, step)| changes_assignments(step));
        let needs_check = has_change && !self.are_all_compared().await.unwrap_or(false);
        let prepare = async |(stored, step): (StoredMove, Step)| {
            if needs_check
                && changes_assignments(&step)
                && let Err(error) = self.ensure_compared_by_id(stored.planned.repository).await
            {
                return (Err(error), stored, step);
            }
            (self.reclaim_and_prepare(&stored, &step).await, stored, step)
        };
        let mut prepared = stream::iter(steps).map(prepare).buffer_unordered(STEPS_MAX);
        while let Some((result, stored, step)) = prepared.next().await {
            let mut failures = self.inner.placement.failures();
            failures.record_step(stored.id, result.as_ref().err());
            if let (Step::Unassign, Some((node, repository))) = (&step, stored.target()) {
                failures.targets.forget(node, repository);
            }
            match (result.inspect_err(|error| telemetry::move_step_failed(&stored.planned, error)), step) {
                (Ok(Some(change)), _) => changes.push(change),
                (Ok(None), Step::HandOver(_)) => advanced.has_progress = true,
                (Err(Error::WritesRunning), Step::HandOver(_) | Step::Start(_)) => advanced.yielded.push(stored.id),
                (Err(_), _) | (Ok(None), Step::Forget(_)) => advanced.failed.push(stored.id),
                (Ok(None), _) => {}
            }
        }

        match self.store_steps(&changes).await.inspect_err(telemetry::placement_failed) {
            Ok(has_progress) => advanced.has_progress |= has_progress,
            Err(_) => advanced.has_failed = true,
        }
        advanced
    }

    /// Returns whether the store has allowed any.
    async fn store_steps(&self, changes: &[MoveStep]) -> Result<bool, Error> {
        let store = self.placement_store()?;
        let mut has_progress = false;
        for batch in changes.chunks(STEPS_MAX) {
            self.ensure_database_current()?;
            // No retry in a new era: the steps were decided for the former database.
            let Outcome::Done(made) = self.within(store.moves_advance(batch)).await? else {
                return Err(Error::Contended);
            };
            has_progress |= made > 0;
            if batch.iter().any(|step| matches!(step.change, MoveChange::Start { .. })) {
                self.inner.replications.claim_now();
            }
        }
        Ok(has_progress)
    }

    /// A start first ends the deletion on its target, which can take a new epoch.
    async fn reclaim_and_prepare(&self, stored: &StoredMove, step: &Step) -> Result<Option<MoveStep>, Error> {
        let repository = stored.planned.repository;
        let mut epoch = stored.repository.as_ref().and_then(|moving| Some(moving.fence.as_ref()?.epoch));
        if let (Some(to), Step::Start(_), true) = (&stored.planned.to, step, stored.has_deletion) {
            self.reclaim(repository, to).await?;
            epoch = self.repository(&Target::Id(repository)).await?.facts.epoch;
        }
        let change = self.prepare_step(stored, step.clone()).await?;
        Ok(change.map(|change| MoveStep { id: stored.id, repository, epoch: epoch.map(Epoch::to_i64), change }))
    }

    /// Makes a step that is no change of the move's row, or what must come before one. Returns that change.
    async fn prepare_step(&self, stored: &StoredMove, step: Step) -> Result<Option<MoveChange>, Error> {
        let (id, target) = (stored.planned.repository, Target::Id(stored.planned.repository));
        match (step, &stored.repository) {
            (Step::Start(hosts), _) => return Ok(Some(MoveChange::Start { hosts })),
            (Step::Unassign, _) => return Ok(Some(MoveChange::Unassign)),
            (Step::RollBack(copies), _) => return Ok(Some(MoveChange::RollBack { copies })),
            (Step::End, _) => return Ok(Some(MoveChange::End)),
            (Step::Forget(ready), Some(of)) => {
                let (fence, generation) = of.fence.clone().zip(of.generation).ok_or(Error::NoPrimary)?;
                let primary = Primary {
                    cluster: self.cluster().clone(),
                    repository: Some(id),
                    virtual_storage: stored.virtual_storage.clone(),
                    relative_path: of.relative_path.clone(),
                    storage: fence.primary,
                    epoch: Some(fence.epoch),
                };
                let delay = i64::try_from(self.config().feed.ttl.max(DELETION_DELAY).as_millis()).unwrap_or(i64::MAX);
                let is_recorded = self.record_generation(&primary, generation, ready).await.iter().all(|has| *has);
                return Ok(is_recorded.then_some(MoveChange::Forget { delay }));
            }
            (Step::Elect, _) => drop(self.lookup(&target, Freshness::Latest).await?),
            (Step::HandOver(to), of) => {
                let expected = of.as_ref().and_then(|of| Some(of.fence.as_ref()?.epoch));
                let occasion = Occasion { why: "switchover", writes: RunningWrite::Spare, renews: false };
                self.change_primary(self.repository(&target).await?, &to, expected, occasion).await?;
            }
            (Step::Wait(_) | Step::Forget(_) | Step::Reclaim, _) => {}
        }
        Ok(None)
    }
}
