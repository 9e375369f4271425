//! Follows the nodes that operators add and remove through other supervisors, and notes since when each node is down.

use super::state::Placement;
use crate::{
    actors::{
        operation::Operation,
        wake::{Timer, follow},
    },
    messages::{consensus::ConsensusChanged, placement::ReadNodes},
    rules::health::Verdict,
};
use actix::prelude::*;
use std::{mem, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Interval between two reads. A change raises the revision of the settings, and is read at once.
const READ_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a read has failed.
const RETRY: Duration = Duration::from_secs(1);

pub(crate) struct StoredNodes {
    placement: Arc<Placement>,
    /// Reads the records, and starts and stops node actors accordingly.
    read: Operation<(), ()>,
    timer: Timer,
    is_reading: bool,
    /// Whether the running read may have missed a change.
    must_read_again: bool,
}

impl StoredNodes {
    pub(crate) fn new(placement: Arc<Placement>, read: Operation<(), ()>) -> Self {
        Self { placement, read, timer: Timer::default(), is_reading: false, must_read_again: false }
    }
}

impl Actor for StoredNodes {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Context<Self>) {
        let shared = &self.placement.shared;
        let mut revision = shared.settings.borrow().revision;
        follow(ctx, shared.settings.subscribe(), move |settings| {
            (mem::replace(&mut revision, settings.revision) != settings.revision).then_some(ReadNodes)
        });
        follow(ctx, shared.consensus.subscribe(), |consensus| consensus.clone().map(ConsensusChanged));
        self.timer.set(ctx, ReadNodes, READ_INTERVAL);
    }
}

impl Handler<ReadNodes> for StoredNodes {
    type Result = ();
    fn handle(&mut self, _: ReadNodes, ctx: &mut Context<Self>) {
        self.must_read_again = mem::replace(&mut self.is_reading, true);
        if self.must_read_again {
            return;
        }
        ctx.spawn((self.read)(()).into_actor(self).map(|result, this, ctx| {
            let pause = match result {
                _ if this.must_read_again => Duration::ZERO,
                Ok(()) => READ_INTERVAL,
                Err(_) => RETRY,
            };
            this.is_reading = false;
            this.timer.set(ctx, ReadNodes, pause);
        }));
    }
}

impl Handler<ConsensusChanged> for StoredNodes {
    type Result = ();
    fn handle(&mut self, ConsensusChanged(consensus): ConsensusChanged, _: &mut Context<Self>) {
        let is_down = |node: &_| consensus.verdict(node) == Verdict::Unhealthy;
        self.placement.down_since.send_modify(|down| {
            down.retain(|node, _| is_down(node));
            for node in consensus.nodes.keys().filter(|node| is_down(node)) {
                down.entry(node.clone()).or_insert_with(Instant::now);
            }
        });
    }
}
