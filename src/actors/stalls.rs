//! Has the stalls that this supervisor's router observes stored, so that the reports of all supervisors show them.

use super::{operation::Operation, wake::Timer};
use crate::messages::control::StoreStalls;
use actix::prelude::*;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct StallReporter {
    /// Takes and returns whether the database has stalls of this router. Without any, then or now, it calls no database.
    store: Operation<bool, bool>,
    has_stored: bool,
    timer: Timer,
}

impl StallReporter {
    pub(crate) fn new(store: Operation<bool, bool>) -> Self {
        Self { store, has_stored: false, timer: Timer::default() }
    }
}

impl Actor for StallReporter {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Context<Self>) {
        self.timer.set(ctx, StoreStalls, INTERVAL);
    }
}

impl Handler<StoreStalls> for StallReporter {
    type Result = ();
    fn handle(&mut self, _: StoreStalls, ctx: &mut Context<Self>) {
        ctx.spawn((self.store)(self.has_stored).into_actor(self).map(|stored, this, ctx| {
            // After an error the stored stalls expire by themselves.
            this.has_stored = stored.unwrap_or(false);
            this.timer.set(ctx, StoreStalls, INTERVAL);
        }));
    }
}
