//! Plans for dead and leaving nodes, and makes the steps of all moves, as its [`Schedule`] says. One supervisor at a time has the lease for
//! that, and only while there is work.

use super::state::Placement;
use crate::{
    actors::{
        clock::MonotonicClock,
        operation::Operation,
        wake::{Timer, follow},
    },
    messages::placement::MoveNow,
    rules::{
        ids::SupervisorName,
        placement::{
            Step, StoredMove, Survey,
            schedule::{Advanced, Effect, Input, Replan, Schedule},
        },
    },
    telemetry,
};
use actix::prelude::*;
use futures_util::{TryFutureExt as _, future::LocalBoxFuture};
use std::{collections::BTreeMap, sync::Arc};

#[derive(Clone)]
pub(crate) struct MoverConfig {
    /// The name on the lease.
    pub(crate) name: SupervisorName,
    pub(crate) placement: Arc<Placement>,
    pub(crate) survey: Operation<(), Survey>,
    /// Returns whether it has stored any moves.
    pub(crate) plan: Operation<Replan, bool>,
    pub(crate) advance: Operation<Vec<(StoredMove, Step)>, Advanced>,
}

pub(crate) struct Mover {
    config: MoverConfig,
    schedule: Schedule,
    clock: MonotonicClock,
    timer: Timer,
    is_in_round: bool,
}

impl Mover {
    pub(crate) fn new(config: MoverConfig) -> Self {
        let clock = MonotonicClock::default();
        Self { config, schedule: Schedule::new(), clock, timer: Timer::default(), is_in_round: false }
    }

    fn feed(&mut self, input: Input, ctx: &mut Context<Self>) {
        let MoverConfig { name, placement, survey, plan, advance } = self.config.clone();
        let effect = self.schedule.handle(self.clock.now(), input);
        self.is_in_round = !matches!(effect, Effect::Sleep(_));

        let result: LocalBoxFuture<'static, _> = match effect {
            Effect::Sleep(pause) => return self.timer.set(ctx, MoveNow, pause),
            Effect::Survey => Box::pin(survey(()).map_ok(Input::Surveyed)),
            Effect::ReadMoves { targets, waiting } => Box::pin(async move {
                placement.query(|store| store.moves_next(Some(&targets), waiting)).await.map(Input::Moves)
            }),
            Effect::Lease => {
                Box::pin(async move { placement.query(|store| store.mover_lease(&name)).await.map(Input::Leased) })
            }
            Effect::Plan(order) => Box::pin(plan(order).map_ok(|has_moves| Input::Planned { has_moves })),
            Effect::Advance(steps) => Box::pin(advance(steps).map_ok(Input::Advanced)),
        };
        ctx.spawn(result.into_actor(self).map(|result, this, ctx| {
            this.feed(result.inspect_err(telemetry::placement_failed).unwrap_or(Input::Failed), ctx);
        }));
    }
}

impl Actor for Mover {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Context<Self>) {
        follow(ctx, self.config.placement.records.subscribe(), |_| Some(MoveNow));
    }
}

impl Handler<MoveNow> for Mover {
    type Result = ();
    fn handle(&mut self, _: MoveNow, ctx: &mut Context<Self>) {
        if self.is_in_round {
            return;
        }
        let placement = &self.config.placement;
        let outlook = placement.outlook();
        if !outlook.needs_plans() {
            placement.unplaced.send_replace(BTreeMap::new());
        }
        let has_moves = !placement.records.borrow().moves.is_empty();
        self.feed(Input::Wake { outlook, may_move: placement.may_move(), has_moves }, ctx);
    }
}
