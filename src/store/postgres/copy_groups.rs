//! Group commit of copies that have ended. One group is sent at a time, and copies that end meanwhile form the next.

use super::{PostgresStore, json, notifications::write_call};
use crate::{
    rules::{
        epoch::Generation,
        ids::{Storage, SupervisorName, Voter},
    },
    store::{ClaimedReplication, StoreError, StoreOp, statement::Statement},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, mem::take, time::Duration};
use tokio::{
    sync::{Mutex, oneshot},
    task::yield_now,
    time::timeout,
};

/// After this time a group is sent out of turn, because the connection of the running one may hang.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// Maximum number of copies in a group. With more, the change feed would name their whole virtual storage.
const GROUP_MAX: usize = 64;

/// A copy that has ended, as `quorate_replications_copied` reads it.
#[derive(Serialize)]
struct Copied {
    claim: i64,
    supervisor: SupervisorName,
    incarnation: i64,
    epoch: i64,
    primary: Storage,
    generation: Generation,
}

#[derive(Deserialize)]
struct Recorded {
    /// In the group, from 1. Two attempts can have the same claim id.
    positions: BTreeSet<usize>,
}

/// A copy, and where to say whether its group has recorded it.
type Waiting = (Copied, oneshot::Sender<Result<bool, StoreError>>);

#[derive(Default)]
pub(super) struct CopyGroups {
    turn: Mutex<()>,
    /// The next group.
    group: Mutex<Vec<Waiting>>,
}

impl CopyGroups {
    /// Adds a copy to the next group, unless that is full.
    async fn join(&self, waiting: Waiting) {
        let mut group = self.group.lock().await;
        group.retain(|(_, respond)| !respond.is_closed());
        if group.len() < GROUP_MAX {
            group.push(waiting);
        }
    }
}

impl PostgresStore {
    /// Records a copy together with others. `false`: it needs `quorate_replication_end`, which knows every case and waits for locks.
    pub(super) async fn record_in_group(&self, voter: &Voter, copy: &ClaimedReplication) -> Result<bool, StoreError> {
        let Some(fence) = &copy.fence else { return Ok(false) };
        let copied = Copied {
            claim: copy.id.0,
            supervisor: voter.name.clone(),
            incarnation: voter.incarnation.0,
            epoch: fence.epoch.to_i64(),
            primary: fence.primary.clone(),
            generation: copy.generation,
        };
        let (respond, mut response) = oneshot::channel();
        self.copies.join((copied, respond)).await;
        // Transfers that have ended at the same time join, too.
        yield_now().await;
        let recorded = tokio::select! {
            biased;
            recorded = &mut response => recorded,
            turn = timeout(WAIT_MAX, self.copies.turn.lock()) => {
                self.record_group().await;
                drop(turn);
                response.await
            }
        };
        // The group was full, or the caller that sent it was cancelled.
        recorded.unwrap_or(Ok(false))
    }

    async fn record_group(&self) {
        let (op, group) = (StoreOp::ReplicationEnd, take(&mut *self.copies.group.lock().await));
        if group.is_empty() {
            return;
        }
        let (copies, callers): (Vec<_>, Vec<_>) = group.into_iter().unzip();
        let call = Statement::new(write_call!("quorate_replications_copied($1::json)"));
        let recorded = async { self.written::<Recorded>(op, call.text(json(op, &copies)?)).await }.await;
        for (position, respond) in (1..).zip(callers) {
            // Fails if the caller was cancelled.
            _ = respond.send(recorded.as_ref().map(|all| all.positions.contains(&position)).map_err(StoreError::same));
        }
    }
}
