//! A limit of bytes per second that several streams share.

use std::{
    num::NonZeroU64,
    sync::{Mutex, PoisonError},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// How far senders may be ahead of the rate. Shorter pauses would be rounded up.
const BURST: Duration = Duration::from_millis(5);

pub(crate) struct Throttle {
    bytes_per_second: NonZeroU64,
    free_from: Mutex<Instant>,
}

impl Throttle {
    pub(crate) fn new(bytes_per_second: NonZeroU64) -> Self {
        Self { bytes_per_second, free_from: Mutex::new(Instant::now()) }
    }

    /// Returns when so many bytes may be sent.
    pub(crate) async fn pass(&self, bytes: usize) {
        let (now, takes) = (Instant::now(), Duration::from_secs_f64(bytes as f64 / self.bytes_per_second.get() as f64));
        let turn = {
            let mut free_from = self.free_from.lock().unwrap_or_else(PoisonError::into_inner);
            let turn = now.max(*free_from);
            *free_from = turn + takes;
            turn
        };
        if turn > now + BURST {
            sleep_until(turn).await;
        }
    }
}
