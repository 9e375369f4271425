//! Has nodes delete the data of replicas that have moved away, and of erased repositories. The database hands each deletion to one
//! supervisor at a time.

use super::state::Placement;
use crate::{
    actors::{operation::Operation, wake::Timer},
    error::Error,
    messages::placement::DeleteNow,
    rules::ids::NodeId,
    store::placement::Deletion,
    telemetry,
};
use actix::prelude::*;
use futures_util::{FutureExt as _, StreamExt as _, future::LocalBoxFuture, stream::FuturesUnordered};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// Maximum time of one attempt. The node goes on after it, and the next attempt waits for that.
const ATTEMPT_MAX: Duration = Duration::from_secs(30);
/// How long no supervisor takes a deletion again. Its result is stored within that time.
const LEASE: Duration = Duration::from_secs(35);
/// Maximum number of deletions that a supervisor begins at a time.
const BATCH: u32 = 64;
/// How long the next batch waits for a slow deletion.
const SLOW_AFTER: Duration = Duration::from_secs(2);
/// No batch begins beside so many slow deletions.
const SLOW_MAX: usize = 256;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Calls to nodes. Each returns its deletion with the result.
type Attempts = FuturesUnordered<LocalBoxFuture<'static, Deletion>>;

#[derive(Clone)]
pub(crate) struct DeleterConfig {
    pub(crate) placement: Arc<Placement>,
    /// Calls the node. Returns the text of its error, if any.
    pub(crate) delete: Operation<Deletion, Option<String>>,
}

pub(crate) struct Deleter {
    config: DeleterConfig,
    timer: Timer,
    /// The calls that have outlasted their batch. `None` during a round, which has them.
    slow: Option<Attempts>,
}

impl Deleter {
    pub(crate) fn new(config: DeleterConfig) -> Self {
        Self { config, timer: Timer::default(), slow: Some(Attempts::new()) }
    }
}

impl Actor for Deleter {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.notify(DeleteNow);
    }
}

impl Handler<DeleteNow> for Deleter {
    type Result = ();
    fn handle(&mut self, _: DeleteNow, ctx: &mut Context<Self>) {
        let Some(mut attempts) = self.slow.take() else { return };
        let config = self.config.clone();
        let round = async move {
            _ = begin_batch(&config, &attempts).await.inspect_err(telemetry::placement_failed);
            let ended = store_results(&config.placement, &mut attempts).await;
            (ended.inspect_err(telemetry::placement_failed).unwrap_or(false), attempts)
        };
        ctx.spawn(round.into_actor(self).map(|(has_progress, slow), this, ctx| {
            // Calls advance only during a round.
            let pause = if has_progress || !slow.is_empty() { Duration::ZERO } else { POLL_INTERVAL };
            this.slow = Some(slow);
            this.timer.set(ctx, DeleteNow, pause);
        }));
    }
}

async fn begin_batch(DeleterConfig { placement, delete }: &DeleterConfig, attempts: &Attempts) -> Result<(), Error> {
    let waiting: BTreeSet<NodeId> = placement.records.borrow().deletions.keys().cloned().collect();
    if waiting.is_empty() || !placement.may_move() || attempts.len() >= SLOW_MAX {
        return Ok(());
    }
    let nodes = placement.shared.compared_nodes();
    if waiting.is_disjoint(&nodes) {
        return Ok(());
    }

    for deletion in placement.query(|store| store.deletions_take(&nodes, BATCH, LEASE)).await? {
        let attempt = timeout(ATTEMPT_MAX, delete(deletion.clone())).map(move |ended| {
            let error = match ended {
                Ok(result) => result.unwrap_or_else(|error| Some(error.to_string())),
                Err(_) => Some(format!("no response within {ATTEMPT_MAX:?}")),
            };
            Deletion { error, ..deletion }
        });
        attempts.push(attempt.boxed_local());
    }
    Ok(())
}

/// Waits for all calls but the slow ones. Returns whether any deletion has succeeded.
async fn store_results(placement: &Placement, attempts: &mut Attempts) -> Result<bool, Error> {
    let ended: Vec<Deletion> = attempts.take_until(sleep(SLOW_AFTER)).collect().await;
    if !ended.is_empty() {
        placement.query(|store| store.deletions_end(&ended)).await?;
    }
    Ok(ended.iter().any(|deletion| deletion.error.is_none()))
}
