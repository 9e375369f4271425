//! The mover's schedule, as a state machine. Each effect is followed by the input with its result. One round is:
//!
//! ```text
//! Wake → Survey → ReadMoves → Lease → Plan or Advance → Sleep
//! ```
//!
//! A round without work ends before it reads the database. The schedule keeps nothing that its successor would miss.

use super::{
    MoveReason, PlacementSettings, STARTED_MAX, Stage, Step, StoredMove, Survey, Throttle, count, room::Arrivals,
};
use crate::rules::{backoff::Backoff, ids::NodeId, time::Timestamp};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

/// How long a survey is used, how often the lease is renewed, and how often an idle mover looks at its memory.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// Pauses between rounds without progress.
const POLL: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// Minimum pause for each move that copies, up to 64. A round reads all moves, so it should find many that have a step to make.
const PAUSE_PER_COPY: Duration = Duration::from_micros(1_250);
/// Pauses between plans that start nothing.
const REPLAN: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
/// Pauses after a step of one move has failed.
const STEP_RETRY: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(10));
/// The pause after a handover has given way to a long write. Each attempt holds the other writes back.
const HANDOVER_PAUSE: Duration = Duration::from_secs(30);

/// What a supervisor knows without reading the database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Outlook {
    pub(crate) settings: PlacementSettings,
    pub(crate) healthy: BTreeSet<NodeId>,
    /// Down for longer than the rebuild delay.
    pub(crate) overdue: BTreeSet<NodeId>,
    pub(crate) leaving: BTreeSet<NodeId>,
}

impl Outlook {
    pub(crate) fn needs_plans(&self) -> bool {
        let PlacementSettings { rebalance, rebalance_once, rebuild, .. } = self.settings;
        rebalance || rebalance_once || !self.leaving.is_empty() || (rebuild && !self.overdue.is_empty())
    }
}

/// What has come of [`Effect::Advance`].
#[derive(Default)]
pub(crate) struct Advanced {
    pub(crate) has_progress: bool,
    pub(crate) has_failed: bool,
    /// The ids of the moves that have given way to a long write.
    pub(crate) yielded: Vec<i64>,
    /// The ids of the moves whose step has failed otherwise.
    pub(crate) failed: Vec<i64>,
}

pub(crate) enum Input {
    /// Only after [`Effect::Sleep`], which it may cut short.
    Wake {
        outlook: Outlook,
        may_move: bool,
        has_moves: bool,
    },
    Surveyed(Survey),
    Moves(Vec<StoredMove>),
    Leased(bool),
    Planned {
        has_moves: bool,
    },
    Advanced(Advanced),
    /// In place of any result.
    Failed,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Sleep(Duration),
    Survey,
    /// Read the started moves, and so many waiting ones with these targets.
    ReadMoves {
        targets: BTreeSet<NodeId>,
        waiting: u32,
    },
    /// Take or renew the lease.
    Lease,
    Plan(Replan),
    /// Make these steps.
    Advance(Vec<(StoredMove, Step)>),
}

/// The order to replace the waiting moves that follow from the state of the cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Replan {
    pub(crate) survey: Survey,
    /// Whether no move runs, so that a rebalancing may go on to the primaries.
    pub(crate) is_quiet: bool,
}

pub(crate) struct Schedule {
    outlook: Outlook,
    survey: Survey,
    /// `None`: the next round needs a new survey.
    surveyed_at: Option<Timestamp>,
    /// Whether the lease was renewed since the survey.
    has_lease: bool,
    /// The moves of this round.
    moves: Vec<StoredMove>,
    /// Whether the last round has found or planned moves.
    is_active: bool,
    planned_for: Option<Survey>,
    plan_began: Timestamp,
    plan_at: Timestamp,
    replan: Backoff,
    poll: Backoff,
    retry: Backoff,
    retry_at: Timestamp,
    throttle: Throttle,
    arrivals: Arrivals,
    /// When moves have given way to a long write.
    yielded: BTreeMap<i64, Timestamp>,
    /// The moves whose step has failed lately, each with the end of its pause.
    failed: BTreeMap<i64, (Backoff, Timestamp)>,
}

impl Schedule {
    pub(crate) fn new() -> Self {
        Self {
            outlook: Outlook::default(),
            survey: Survey::default(),
            surveyed_at: None,
            has_lease: false,
            moves: Vec::new(),
            is_active: false,
            planned_for: None,
            plan_began: Timestamp::default(),
            plan_at: Timestamp::default(),
            replan: REPLAN,
            poll: POLL,
            retry: RETRY,
            retry_at: Timestamp::default(),
            throttle: Throttle::default(),
            arrivals: Arrivals::default(),
            yielded: BTreeMap::new(),
            failed: BTreeMap::new(),
        }
    }

    pub(crate) fn handle(&mut self, now: Timestamp, input: Input) -> Effect {
        match input {
            Input::Wake { .. } if now < self.retry_at => Effect::Sleep(self.retry_at.since(now)),
            Input::Wake { outlook, may_move, has_moves } => {
                if self.outlook != outlook {
                    self.outlook = outlook;
                    self.surveyed_at = None;
                    self.plan_at = now;
                    self.replan.reset();
                }
                let has_work = has_moves || self.is_active || (self.outlook.needs_plans() && now >= self.plan_at);
                match self.surveyed_at {
                    _ if !may_move || !has_work => self.end_round(SURVEY_INTERVAL),
                    Some(taken) if now.since(taken) < SURVEY_INTERVAL => self.read_moves(),
                    Some(_) | None => Effect::Survey,
                }
            }
            Input::Surveyed(Survey { is_leased_elsewhere: true, .. }) | Input::Leased(false) => {
                self.is_active = false;
                self.surveyed_at = None;
                self.planned_for = None;
                self.plan_at = now.after(SURVEY_INTERVAL);
                self.end_round(SURVEY_INTERVAL)
            }
            Input::Surveyed(survey) => {
                self.survey = survey;
                self.surveyed_at = Some(now);
                self.has_lease = false;
                self.read_moves()
            }
            Input::Moves(moves) => {
                self.is_active = !moves.is_empty();
                self.moves = moves;
                if self.is_active && !self.has_lease { Effect::Lease } else { self.plan_or_advance(now) }
            }
            Input::Leased(true) => {
                self.has_lease = true;
                self.plan_or_advance(now)
            }
            Input::Planned { has_moves } => {
                self.is_active = has_moves;
                self.surveyed_at = None;
                self.planned_for = Some(self.survey.premises());
                // Plans over millions of repositories take at most half of the time.
                self.plan_at = now.after(self.replan.pause().max(now.since(self.plan_began)));
                self.end_round(POLL.next())
            }
            Input::Advanced(Advanced { has_progress, has_failed, yielded, failed }) => {
                for id in failed {
                    let (backoff, retry_at) = self.failed.entry(id).or_insert((STEP_RETRY, now));
                    *retry_at = now.after(backoff.pause());
                }
                self.yielded.extend(yielded.into_iter().map(|id| (id, now)));
                if has_failed {
                    return self.handle(now, Input::Failed);
                }
                if has_progress {
                    self.poll.reset();
                    self.replan.reset();
                    self.plan_at = self.plan_at.min(now.after(REPLAN.next()));
                }
                let copying = count(mem::take(&mut self.moves).iter().filter(|stored| stored.stage == Stage::Copying));
                let pause = self.poll.pause().max(PAUSE_PER_COPY.saturating_mul(copying.min(64)));
                self.end_round(pause)
            }
            Input::Failed => {
                self.surveyed_at = None;
                self.retry_at = now.after(self.retry.pause());
                Effect::Sleep(self.retry_at.since(now))
            }
        }
    }

    fn end_round(&mut self, pause: Duration) -> Effect {
        self.retry.reset();
        Effect::Sleep(pause)
    }

    fn read_moves(&self) -> Effect {
        Effect::ReadMoves { targets: self.survey.targets(), waiting: self.survey.settings.move_limit.max(1) }
    }

    /// Plans if the premises of the last plan have changed, or if it has no move left that could start.
    fn plan_or_advance(&mut self, now: Timestamp) -> Effect {
        let steps: Vec<_> = self.moves.iter().map(|stored| (stored.clone(), self.survey.step_of(stored))).collect();
        let can_start =
            steps.iter().any(|(stored, step)| stored.stage == Stage::Waiting && !matches!(step, Step::Wait(_)));
        let has_plan = MoveReason::AUTOMATIC.iter().any(|reason| self.survey.waiting.contains(reason));
        let is_outdated = self.planned_for != Some(self.survey.premises());

        if (self.outlook.needs_plans() || has_plan) && (is_outdated || (!can_start && now >= self.plan_at)) {
            self.plan_began = now;
            return Effect::Plan(Replan { survey: self.survey.clone(), is_quiet: steps.is_empty() });
        }
        Effect::Advance(self.admit(now, steps))
    }

    /// Leaves out the steps that wait, and the starts for which the throttle or the target's disk has no room.
    fn admit(&mut self, now: Timestamp, mut steps: Vec<(StoredMove, Step)>) -> Vec<(StoredMove, Step)> {
        let Survey { settings, nodes, .. } = &self.survey;
        let started = count(steps.iter().filter(|(stored, _)| stored.stage != Stage::Waiting));
        let mut may_start = started.saturating_add(settings.move_limit) <= STARTED_MAX;
        let mut active = Vec::new();
        self.arrivals.expire(now);
        self.yielded.retain(|_, since| now.since(*since) < HANDOVER_PAUSE);
        self.failed.retain(|_, (_, retry_at)| now.since(*retry_at) < HANDOVER_PAUSE);

        steps.retain(|(stored, _)| !self.yielded.contains_key(&stored.id));
        steps.retain(|(stored, _)| self.failed.get(&stored.id).is_none_or(|(_, retry_at)| now >= *retry_at));
        // A move whose copy keeps failing leaves its slot to others.
        steps.retain(|(stored, step)| !(matches!(step, Step::Wait(_)) && self.survey.is_failing(stored)));
        steps.retain(|(StoredMove { id, virtual_storage, planned, stage, .. }, step)| {
            let target = planned.to.clone().map(|to| NodeId::new(virtual_storage.clone(), to));
            let starts = matches!(step, Step::Start(_));
            if starts {
                let node = target.as_ref().and_then(|to| Some((to, nodes.get(virtual_storage)?.get(&to.storage)?)));
                if node.is_some_and(|node| !self.arrivals.admits(node, *id, planned.bytes, settings.watermark)) {
                    return false;
                }
                // No move overtakes a more urgent one.
                may_start = may_start && self.throttle.admits(now, settings, &active, planned);
                if !may_start {
                    return false;
                }
            }

            if starts || (*stage == Stage::Copying && !matches!(step, Step::Wait(why) if why.is_stuck())) {
                if let Some(target) = target {
                    self.arrivals.add(now, target, *id, planned.bytes);
                }
                // A move that has copied its data makes room for the next one in the same round.
                active.extend((*step != Step::Unassign).then_some(planned.reason));
            }
            !matches!(step, Step::Wait(_))
        });
        steps
    }
}
