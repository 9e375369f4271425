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
use futures_util::future::join_all;
use std::{collections::BTreeSet, mem, sync::Arc, time::Duration};
use tokio::time::timeout;

/// Maximum time of one attempt. The node goes on after it, and the next attempt waits for that.
const ATTEMPT_MAX: Duration = Duration::from_secs(30);
/// Maximum number of deletions that a supervisor runs at a time.
const BATCH: u32 = 64;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct DeleterConfig {
    pub(crate) placement: Arc<Placement>,
    /// Calls the node. Returns the text of its error, if any.
    pub(crate) delete: Operation<Deletion, Option<String>>,
}

pub(crate) struct Deleter {
    config: DeleterConfig,
    timer: Timer,
    is_deleting: bool,
}

impl Deleter {
    pub(crate) fn new(config: DeleterConfig) -> Self {
        Self { config, timer: Timer::default(), is_deleting: false }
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
        if mem::replace(&mut self.is_deleting, true) {
            return;
        }
        ctx.spawn(delete_batch(self.config.clone()).into_actor(self).map(|result, this, ctx| {
            let has_progress = result.inspect_err(telemetry::placement_failed).unwrap_or(false);
            this.is_deleting = false;
            this.timer.set(ctx, DeleteNow, if has_progress { Duration::ZERO } else { POLL_INTERVAL });
        }));
    }
}

/// Returns whether any deletion has ended.
async fn delete_batch(DeleterConfig { placement, delete }: DeleterConfig) -> Result<bool, Error> {
    let waiting: BTreeSet<NodeId> = placement.records.borrow().deletions.keys().cloned().collect();
    if waiting.is_empty() || !placement.may_move() {
        return Ok(false);
    }
    let nodes = placement.shared.compared_nodes();
    if waiting.is_disjoint(&nodes) {
        return Ok(false);
    }

    let mut taken = placement.query(|store| store.deletions_take(&nodes, BATCH, ATTEMPT_MAX)).await?;
    if taken.is_empty() {
        return Ok(false);
    }
    let attempt = async |deletion: &mut Deletion| {
        deletion.error = match timeout(ATTEMPT_MAX, delete(deletion.clone())).await {
            Ok(result) => result.unwrap_or_else(|error| Some(error.to_string())),
            Err(_) => Some(format!("no response within {ATTEMPT_MAX:?}")),
        };
    };
    join_all(taken.iter_mut().map(attempt)).await;
    placement.query(|store| store.deletions_end(&taken)).await?;
    Ok(taken.iter().any(|deletion| deletion.error.is_none()))
}
