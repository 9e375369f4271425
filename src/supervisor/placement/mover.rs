//! The task that plans for dead and leaving nodes, and makes the steps of all moves. One supervisor at a time has the lease for that, and
//! only while there is work. The task keeps nothing that its successor would miss.

use super::{Supervisor, Survey, deletions::DELETION_DELAY, planning::Wanted};
use crate::{
    error::Error,
    rules::{
        backoff::Backoff,
        cache::Freshness,
        election::{Primary, Target},
        epoch::Epoch,
        ids::{NodeId, VirtualStorage},
        placement::{
            Arrivals, Handovers, MoveReason, NodeCondition, PlacementSettings, Plan, Stage, Step, StoredMove, Throttle,
            next_step,
        },
        time::Timestamp,
    },
    store::placement::{MoveChange, MoveStep, STARTED_MAX},
    supervisor::primaries::{Occasion, RunningWrite},
    telemetry,
};
use futures_util::{FutureExt as _, StreamExt as _, future::join, stream};
use std::{
    collections::{BTreeMap, BTreeSet},
    panic::AssertUnwindSafe,
    sync::atomic::Ordering,
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

/// How long a survey is used, how often the lease is renewed, and how often an idle mover looks at its memory.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// Pauses between rounds without progress.
const POLL: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// Minimum pause for each move that copies. A round reads all moves, so with many it should find many that have a step to make.
const PAUSE_PER_COPY: Duration = Duration::from_micros(1_250);
/// Pauses between plans that start nothing, and after errors.
const REPLAN: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// The pause after a handover has given way to a long write. Each attempt holds the other writes back.
const HANDOVER_PAUSE: Duration = Duration::from_secs(30);
/// Maximum number of moves that one plan stores for a virtual storage. The next plan has the rest.
const QUEUED_MAX: usize = 10_000;
/// Maximum number of steps in one transaction, for which writes to node libraries wait, and of calls to nodes at a time.
const STEPS_MAX: usize = 64;

/// What a plan depends on, beside the repositories and the disks.
type Inputs = (PlacementSettings, bool, BTreeMap<NodeId, NodeCondition>);

struct Mover {
    began: Instant,
    /// The last one, with its time, and whether the lease was renewed with it.
    survey: Option<(Survey, Instant, bool)>,
    /// What is known of the inputs without the database: the settings, and the nodes that are healthy, dead, and leaving.
    trigger: Option<(PlacementSettings, [BTreeSet<NodeId>; 3])>,
    planned_for: Option<Inputs>,
    plan_at: Instant,
    replan: Backoff,
    poll: Backoff,
    throttle: Throttle,
    arrivals: Arrivals,
    /// When moves have given way to a long write.
    yielded: BTreeMap<i64, Instant>,
    /// Whether there were moves in the last round.
    is_active: bool,
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Starts to move replicas and to delete their old data, until the supervisor ends: for dead and decommissioned nodes, for a
    /// rebalancing, and as [`Supervisor::start_moves`] has stored it. Start it on every supervisor, after
    /// [`Supervisor::start_replication`], whose transfer copies and deletes. A second call does nothing.
    ///
    /// Errors: [`Error::Unsupported`] in profile `praefect`, without a primary for each repository, and for a store of your own.
    pub fn start_mover(&self) -> Result<(), Error> {
        self.placement_store()?;
        if self.inner.placement.has_mover.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let (weak, ended, deletions) = (self.downgrade(), self.until_ended(), self.delete_data());
        let mut records = self.inner.placement.records.subscribe();
        let moves = async move {
            let (mut mover, mut retry) = (Mover::new(), REPLAN);
            while let Ok(supervisor) = weak.upgrade() {
                let round = AssertUnwindSafe(mover.round(&supervisor)).catch_unwind().await;
                drop(supervisor);
                match round.unwrap_or(Err(Error::Contended)) {
                    Ok(pause) => {
                        retry.reset();
                        records.mark_unchanged();
                        _ = timeout(pause, records.changed()).await;
                    }
                    Err(error) => {
                        telemetry::placement_failed(&error);
                        sleep(retry.pause().min(5 * SURVEY_INTERVAL)).await;
                    }
                }
            }
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = ended => {}
                _ = join(moves, deletions) => {}
            }
        });
        Ok(())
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

impl Mover {
    fn new() -> Self {
        let (now, (survey, trigger, planned_for, throttle, yielded, is_active)) = (Instant::now(), Default::default());
        Self {
            began: now,
            survey,
            trigger,
            planned_for,
            plan_at: now,
            replan: REPLAN,
            poll: POLL,
            throttle,
            arrivals: Arrivals::default(),
            yielded,
            is_active,
        }
    }

    /// Returns the pause before the next one.
    async fn round<C: Clone + Send + Sync + 'static>(&mut self, at: &Supervisor<C>) -> Result<Duration, Error> {
        let (settings, overdue, leaving) = (at.placement_settings(), at.overdue(), at.leaving());
        let needs_plans = settings.rebalance
            || settings.rebalance_once
            || !leaving.is_empty()
            || (settings.rebuild && !overdue.is_empty());
        let trigger = Some((settings, [at.quorum_healthy(), overdue, leaving]));
        if self.trigger != trigger {
            (self.trigger, self.survey, self.plan_at, self.replan) = (trigger, None, Instant::now(), REPLAN);
        }
        if !needs_plans {
            at.inner.placement.unplaced.send_replace(BTreeMap::new());
        }
        let has_moves = self.is_active || !at.inner.placement.records.borrow().moves.is_empty();
        if !at.may_move() || !(has_moves || (needs_plans && Instant::now() >= self.plan_at)) {
            return Ok(SURVEY_INTERVAL);
        }
        let (survey, taken, mut has_lease) =
            match self.survey.take().filter(|(_, taken, _)| taken.elapsed() < SURVEY_INTERVAL) {
                Some(known) => known,
                None => (at.survey().await?, Instant::now(), false),
            };
        self.is_active = false;
        if survey.records.mover.as_ref().is_some_and(|name| name != at.inner.name.as_str()) {
            (self.planned_for, self.plan_at) = (None, Instant::now() + SURVEY_INTERVAL);
            return Ok(SURVEY_INTERVAL);
        }
        let (store, settings) = (at.placement_store()?, &survey.records.settings);
        let usable = survey
            .each()
            .filter(|(_, node)| node.is_dead || node.is_leaving || !node.is_configured || node.takes_replicas());
        let usable = usable.map(|(node, _)| node).collect();
        let moves = at.within(store.moves_next(Some(&usable), settings.move_limit.max(1))).await?;
        if !moves.is_empty() && !has_lease {
            has_lease = at.within(store.mover_lease(&at.inner.name)).await?;
            if !has_lease {
                return Ok(SURVEY_INTERVAL);
            }
        }
        let steps: Vec<Step> = moves.iter().map(|one| step_of(one, &survey)).collect();
        let can_start =
            moves.iter().zip(&steps).any(|(one, step)| one.stage == Stage::Waiting && !matches!(step, Step::Wait(_)));
        let inputs = survey
            .each()
            .map(|(id, node)| (id, NodeCondition { space: None, is_freeing: false, ..node.clone() }))
            .collect();
        let inputs = Some((settings.clone(), survey.is_paused, inputs));
        let has_planned =
            survey.records.moves.iter().any(|of| !of.has_started && MoveReason::AUTOMATIC.contains(&of.reason));
        if (needs_plans || has_planned)
            && (inputs != self.planned_for || (!can_start && Instant::now() >= self.plan_at))
        {
            let began = Instant::now();
            self.is_active = plan(at, &survey, moves.is_empty()).await?;
            (self.planned_for, self.plan_at) = (inputs, Instant::now() + self.replan.pause().max(began.elapsed()));
            return Ok(POLL.next());
        }
        let has_progress = self.advance(at, &survey, &moves, steps).await?;
        if has_progress {
            (self.poll, self.replan, self.plan_at) = (POLL, REPLAN, self.plan_at.min(Instant::now() + REPLAN.next()));
        }
        (self.is_active, self.survey) = (!moves.is_empty(), Some((survey, taken, has_lease)));
        let copying = moves.iter().filter(|one| one.stage == Stage::Copying).take(STEPS_MAX);
        Ok(self.poll.pause().max(copying.map(|_| PAUSE_PER_COPY).sum()))
    }

    /// Returns whether a move has got further.
    async fn advance<C: Clone + Send + Sync + 'static>(
        &mut self,
        at: &Supervisor<C>,
        survey: &Survey,
        moves: &[StoredMove],
        steps: Vec<Step>,
    ) -> Result<bool, Error> {
        let settings = &survey.records.settings;
        let (now, mut active, mut due) = (Timestamp(self.began.elapsed()), Vec::new(), Vec::new());
        let started = moves.iter().filter(|one| one.stage != Stage::Waiting).count();
        let mut may_start = started + settings.move_limit as usize <= STARTED_MAX as usize;
        self.arrivals.expire(now);
        self.yielded.retain(|_, since| since.elapsed() < HANDOVER_PAUSE);
        for (one, step) in moves.iter().zip(steps).filter(|(one, _)| !self.yielded.contains_key(&one.id)) {
            let is_running = one.stage == Stage::Copying && !matches!(&step, Step::Wait(why) if why.is_stuck());
            let starts = matches!(step, Step::Start(_));
            let target = one.planned.to.as_ref().filter(|_| is_running || starts);
            let target = target.map(|to| NodeId::new(one.virtual_storage.clone(), to.clone()));
            if starts {
                let node =
                    target.as_ref().and_then(|to| Some((to, survey.nodes.get(&to.virtual_storage)?.get(&to.storage)?)));
                if node.is_some_and(|node| !self.arrivals.admits(node, one.id, one.planned.bytes, settings.watermark)) {
                    continue;
                }
                // No move overtakes a more urgent one.
                may_start = may_start && self.throttle.admits(now, settings, &active, &one.planned);
                if !may_start {
                    continue;
                }
            }
            target.into_iter().for_each(|to| self.arrivals.add(now, to, one.id, one.planned.bytes));
            // A move that has copied its data makes room for the next one in the same round.
            let counts = (is_running || starts) && !matches!(step, Step::Unassign);
            active.extend(counts.then_some(one.planned.reason));
            if !matches!(step, Step::Wait(_)) {
                due.push(prepared(at, one, step));
            }
        }
        let results: Vec<_> = stream::iter(due).buffer_unordered(STEPS_MAX).collect().await;
        let (mut has_progress, mut changes) = (false, Vec::new());
        for result in results {
            match result {
                Prepared::Change(change) => changes.push(change),
                Prepared::Progress => has_progress = true,
                Prepared::Yielded(id) => _ = self.yielded.insert(id, Instant::now()),
                Prepared::Nothing => {}
            }
        }
        for batch in changes.chunks(STEPS_MAX) {
            let store = at.placement_store()?;
            at.ensure_database_current()?;
            has_progress |= at.change(|| store.moves_advance(batch)).await? > 0;
            if batch.iter().any(|step| matches!(step.change, MoveChange::Start { .. })) {
                at.inner.replications.claim_now();
            }
        }
        Ok(has_progress)
    }
}

/// [`Step::Reclaim`] is made together with the start. A move that was given up between the two would leave data that nothing deletes.
pub(super) fn step_of(stored: &StoredMove, survey: &Survey) -> Step {
    let nodes = survey.nodes.get(&stored.virtual_storage);
    let stored = StoredMove { has_deletion: false, ..stored.clone() };
    nodes.map_or(Step::End, |nodes| next_step(&stored, nodes, survey.records.settings.watermark))
}

/// What has come of a step, before any row is changed.
enum Prepared {
    Change(MoveStep),
    Progress,
    /// The move with this id has given way to a long write.
    Yielded(i64),
    /// The next round tries again.
    Nothing,
}

async fn prepared<C: Clone + Send + Sync + 'static>(at: &Supervisor<C>, one: &StoredMove, step: Step) -> Prepared {
    let is_handover = matches!(step, Step::HandOver(_));
    let reclaimed = one.planned.to.as_ref().filter(|_| one.has_deletion && matches!(step, Step::Start(_)));
    let mut epoch = one.repository.as_ref().and_then(|of| Some(of.fence.as_ref()?.epoch.to_i64()));
    let prepare = async {
        if let Some(to) = reclaimed {
            at.reclaim(one.planned.repository, to).await?;
            epoch = at.repository(&Target::Id(one.planned.repository)).await?.facts.epoch.map(Epoch::to_i64);
        }
        at.prepare_step(one, step).await
    };
    match prepare.await.inspect_err(|error| telemetry::move_step_failed(&one.planned, error)) {
        Ok(Some(change)) => {
            Prepared::Change(MoveStep { id: one.id, repository: one.planned.repository, epoch, change })
        }
        Ok(None) if is_handover => Prepared::Progress,
        Err(Error::WritesRunning) if is_handover || reclaimed.is_some() => Prepared::Yielded(one.id),
        Ok(None) | Err(_) => Prepared::Nothing,
    }
}

/// Replaces the waiting moves that follow from the state of the cluster. Returns whether there are any. `is_quiet`: no move runs.
async fn plan<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    survey: &Survey,
    is_quiet: bool,
) -> Result<bool, Error> {
    let (store, records) = (at.placement_store()?, &survey.records);
    let is_asked_for = records.moves.iter().any(|of| matches!(of.reason, MoveReason::Operator | MoveReason::Factor));
    let mut rebalance = (records.settings.rebalance || records.settings.rebalance_once) && !is_asked_for;
    let mut plans = BTreeMap::<VirtualStorage, Plan>::new();
    for (of, nodes) in &survey.nodes {
        let rebuild = records.settings.rebuild_halt(survey.is_paused, nodes).is_none();
        let (planned, unmeasured) = at.plan(survey, of, Wanted { rebuild, rebalance, factor: None }).await?;
        rebalance &= unmeasured.inspect(telemetry::placement_failed).is_none();
        plans.insert(of.clone(), planned);
    }
    let moves: Vec<_> =
        plans.iter_mut().map(|(of, planned)| (of.clone(), std::mem::take(&mut planned.moves))).collect();
    let handovers =
        plans.iter_mut().map(|(of, planned)| (of.clone(), std::mem::take(&mut planned.handovers))).collect();
    at.inner.placement.unplaced.send_replace(plans);
    let is_empty = moves.iter().all(|(_, moves)| moves.is_empty());
    if !is_empty || records.moves.iter().any(|of| !of.has_started) {
        if !at.within(store.mover_lease(&at.inner.name)).await? {
            return Ok(false);
        }
        at.within(store.moves_cancel(&MoveReason::AUTOMATIC, None, false)).await?;
    }
    for (of, mut moves) in moves.into_iter().filter(|(_, moves)| !moves.is_empty()) {
        telemetry::moves_planned(&of, &moves);
        moves.truncate(QUEUED_MAX);
        at.start_moves(&of, &moves).await?;
    }
    if rebalance && is_empty && is_quiet {
        spread_primaries(at, survey, handovers).await?;
    }
    Ok(!is_empty)
}

/// The end of a rebalancing.
async fn spread_primaries<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    survey: &Survey,
    handovers: BTreeMap<VirtualStorage, Handovers>,
) -> Result<(), Error> {
    let store = at.placement_store()?;
    for (of, handovers) in handovers.into_iter().filter(|(_, handovers)| !handovers.is_empty()) {
        if !at.within(store.mover_lease(&at.inner.name)).await? || !at.hand_over(&of, handovers).await? {
            return Ok(());
        }
    }
    if survey.records.settings.rebalance_once {
        at.placement_settings_update(|settings| settings.rebalance_once = false).await?;
    }
    Ok(())
}
