//! The last round for a replica whose repository is written to all the time: writes are held back while the rest is copied.
//!
//! The hold only makes it likely that the replica catches up. No result relies on it: the generation is always read before its
//! data is copied, so that a write that is acknowledged later leaves the replica outdated.

use super::transfer::{Recorder, StartTransfer, TransferError};
use crate::{
    rules::{election::Target, epoch::Generation},
    store::{ClaimedReplication, Store},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// Maximum time for a node's answer. It first waits up to 50 ms for the writes under way.
const ANSWER: Duration = Duration::from_millis(200);

/// How long a node holds writes back if the hold is not renewed, and the pause between renewals.
const HOLD: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(500));

/// Why the last round failed. The copy is repeated after a pause, which grows.
#[derive(Debug, thiserror::Error)]
#[error(
    "the repository is written to all the time, and the rest was not copied while writes were held back for {0:?}, the limit in \
     `write_hold`"
)]
struct TooSlow(Duration);

pub(super) struct LastRound {
    store: Arc<dyn Store>,
    transfers: Arc<dyn StartTransfer>,
    limit: Duration,
    /// Whether the primary was asked to hold writes back.
    has_asked: AtomicBool,
}

impl LastRound {
    pub(super) fn new(recorder: &Recorder, transfers: Arc<dyn StartTransfer>) -> Self {
        let (store, limit) = (recorder.store.clone(), recorder.options.write_hold);
        Self { store, transfers, limit, has_asked: AtomicBool::new(false) }
    }

    /// Copies what was written during the last copy, until nothing is missing. Sets the generation of `replica` to that of the
    /// copied data. Does nothing if nothing is missing, or if the primary holds no writes back.
    pub(super) async fn copy_rest(&self, replica: &mut ClaimedReplication) -> Result<(), TransferError> {
        if self.later_generation(replica).await.is_none() {
            return Ok(());
        }
        self.has_asked.store(true, Ordering::Relaxed);
        let held = replica.clone();
        let hold = async || timeout(ANSWER, self.transfers.hold_writes(&held, HOLD.0)).await.unwrap_or(false);
        if !hold().await {
            return Ok(());
        }
        let renewing = async {
            loop {
                sleep(HOLD.1).await;
                hold().await;
            }
        };
        let copying = async {
            self.transfers.finish_writes(&held).await;
            // Writes that were under way may still be acknowledged. Then one more copy is needed.
            while let Some(generation) = self.later_generation(replica).await {
                let wanted = ClaimedReplication { generation, ..replica.clone() };
                let Some(transfer) = self.transfers.start(&wanted) else { break };
                transfer.await?;
                *replica = wanted;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            copied = timeout(self.limit, copying) => match copied {
                Ok(copied) => copied,
                // The next catch-up goes on from there, so the limit is no obstacle.
                Err(_) if self.transfers.replays_log(&held) => Ok(()),
                Err(_) => Err(TooSlow(self.limit).into()),
            },
            never = renewing => never,
        }
    }

    /// Lets writes go on. Without an answer the hold ends by itself.
    pub(super) async fn release_writes(&self, replica: &ClaimedReplication) {
        if self.has_asked.load(Ordering::Relaxed) {
            let _ = timeout(ANSWER, self.transfers.hold_writes(replica, Duration::ZERO)).await;
        }
    }

    /// The repository's generation, if the source has it and the replica lacks it. `None` also if it cannot be read now: then
    /// the data that was copied counts as what it is.
    async fn later_generation(&self, replica: &ClaimedReplication) -> Option<Generation> {
        let target = Target::Id(replica.repository);
        let facts = timeout(HOLD.0, self.store.election_facts(&target)).await.ok()?.ok()??.facts;
        let generation = facts.generation.filter(|generation| *generation != replica.generation)?;
        let has_all = facts.replicas.iter().any(|one| one.storage == replica.source && one.generation == generation);
        has_all.then_some(generation)
    }
}
