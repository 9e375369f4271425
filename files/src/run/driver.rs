//! Feeds the events of a run to its [`Gate`], and carries out the effects. It decides nothing.

use super::{End, cuts::Cuts, ticket::Event};
use crate::{
    gate::{Arrival, Effect, Gate, Input, Verdict},
    image::Reader,
    program::Program,
    view::View,
};
use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use quorate::rules::time::Timestamp;
use quorate_sidecar::protocol::CallId;
use std::{collections::HashMap, convert::Infallible, pin::pin, time::Duration};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};

/// Dropping it ends the calls of the run.
pub(super) struct Driver<'a> {
    pub(super) cuts: Cuts,
    pub(super) image: &'a Reader,
    pub(super) view: &'a View,
    pub(super) program: &'a Program,
    pub(super) events: mpsc::UnboundedReceiver<Event>,
    pub(super) waiting: HashMap<CallId, oneshot::Sender<Verdict>>,
    /// The flush and the flight.
    pub(super) work: FuturesUnordered<BoxFuture<'a, Result<Input, End>>>,
}

impl<'a> Driver<'a> {
    pub(super) async fn drive(&mut self, settle: Duration) -> Result<Infallible, End> {
        let began = Instant::now();
        let mut gate = Gate::new(Timestamp::default(), settle);
        if let Some(elapsed) = self.image.since_restore() {
            gate.set_restored(elapsed);
        }
        let mut pending = self.view.pending();
        let mut timer = pin!(sleep_until(began));
        let mut input = Input::Tick;
        loop {
            // A restore is confirmed like any write, so later rounds succeed although the view is outdated.
            if self.image.has_expired() {
                return Err(End::Replaced);
            }
            let operations = *pending.borrow_and_update();
            let step = gate.step(Timestamp(began.elapsed()), operations, input);
            let mut result = None;
            for effect in step.effects {
                result = self.carry_out(effect)?.or(result);
            }

            // An early tick is harmless, and cheaper than moving the timer at each step.
            let wake = step.wake.map(|wake| began + wake.0);
            if let Some(wake) = wake.filter(|wake| *wake < timer.deadline() || timer.is_elapsed()) {
                timer.as_mut().reset(wake);
            }
            input = match result {
                Some(input) => input,
                None => tokio::select! {
                    biased;
                    Some(done) = self.work.next() => done?,
                    Some(event) = self.events.recv() => self.accept(event),
                    Ok(()) = pending.changed() => Input::Tick,
                    () = &mut timer, if wake.is_some() => Input::Tick,
                },
            };
        }
    }

    fn accept(&mut self, event: Event) -> Input {
        match event {
            Event::Arrived { call, attempt, is_long, reply } => {
                self.waiting.insert(call, reply);
                Input::Arrived(call, Arrival { attempt, is_recorded: self.image.has_row(attempt.id), is_long })
            }
            Event::Asked { call, input, reply } => {
                self.waiting.insert(call, reply);
                input
            }
            Event::Input(input) => {
                if let Input::Withdrawn(call) = &input {
                    self.waiting.remove(call);
                }
                input
            }
        }
    }

    /// Submits a cut or a round, unless its operations or responses may depend on a write that the view lacks (rule 16).
    fn begin_flight(&mut self, submit: impl Future<Output = Result<(), End>> + Send + 'a) {
        let view = self.view;
        self.work.push(Box::pin(async move {
            view.check_complete().await.map_err(End::Lost)?;
            submit.await.map(|()| Input::Confirmed)
        }));
    }

    /// Returns the effect's result if that is known at once.
    fn carry_out(&mut self, effect: Effect) -> Result<Option<Input>, End> {
        let Self { view, program, .. } = *self;
        match effect {
            Effect::Tell(call, verdict) => {
                if let Some(reply) = self.waiting.remove(&call) {
                    _ = reply.send(verdict);
                }
            }
            Effect::Flush => self.work.push(Box::pin(async move {
                program.flush().await.map_err(|error| End::Crashed(error.to_string()))?;
                Ok(Input::Flushed)
            })),
            Effect::Round => {
                let primary = self.cuts.primary();
                self.begin_flight(async move { Ok(primary.confirm_round().await?) });
            }
            Effect::Cut(rows) => {
                let (bytes, confirmed) = self.cuts.submit(view.take(), rows);
                self.begin_flight(async move { confirmed.await.map(|()| view.confirm()) });
                return Ok(Some(Input::Weighed(bytes)));
            }
            Effect::Expire => return Err(End::Unconfirmed),
        }
        Ok(None)
    }
}
