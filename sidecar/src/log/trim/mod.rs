//! How much log is kept: the limits by free space here, the sweep by age and size in `expiry`, and `reclaim` for a disk that is full all
//! the same.

pub(super) mod expiry;
pub(super) mod reclaim;

use super::{Logs, Store};
use crate::payload::disk::{Need, Room};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// The shortest pause between two attempts to compact.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a compaction is so many times as long as the compaction.
const COMPACTION_PAUSE_FACTOR: u32 = 10;

/// The size beyond which entries go even if a replica needs them. The other half of the room is for the service and for compactions.
fn log_limit(room: Room, log_bytes: u64) -> u64 {
    let without_log = room.free.saturating_add(log_bytes).saturating_sub(room.reserved(Need::Retention));
    // Trimming entries that are still in transit would cost snapshots.
    (without_log / 2).max(room.margin / 4)
}

/// The size beyond which entries go unless a replica that responds needs them.
pub(crate) fn log_target(room: Room, log_bytes: u64) -> u64 {
    log_limit(room, log_bytes) / 2
}

/// Runs beside the sweep, because it can take minutes.
pub(crate) async fn compact(logs: Arc<Logs>) {
    loop {
        let began = Instant::now();
        if logs.store.may_need_compaction()
            && !logs.store.has_failed()
            && let Err(error) = logs.blocking(Store::compact_if_worthwhile).await
        {
            tracing::warn!(%error, "the log cannot be compacted");
        }
        sleep(INTERVAL.max(began.elapsed() * COMPACTION_PAUSE_FACTOR)).await;
    }
}
