//! The timer of a repository's task. Nearly every step postpones it, so it is only moved when it is too late, or has rung too early.

use std::pin::Pin;
use tokio::time::{Instant, Sleep, sleep_until};

pub(super) struct Alarm(Pin<Box<Sleep>>);

impl Alarm {
    pub(super) fn new() -> Self {
        Self(Box::pin(sleep_until(Instant::now())))
    }

    /// Cancel safe.
    pub(super) async fn until(&mut self, deadline: Instant) {
        if self.0.deadline() < deadline {
            self.0.as_mut().await;
        }
        self.0.as_mut().reset(deadline);
        self.0.as_mut().await;
    }
}
