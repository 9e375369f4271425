//! How many bytes one end of a tunnel may have in flight.
//!
//! HTTP/2 gives each stream megabytes, so a thousand clients that stop reading would pin gigabytes. A small window would slow transfers,
//! because each costs a round to the replicas. So a tunnel always has a small window, and borrows a share of what its listener's budget has left.

use super::message::Violation;
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

/// The window of a tunnel while the budget is used up.
pub(super) const WINDOW_MIN: usize = 64 << 10;
/// The window while the budget is free.
pub(super) const WINDOW_MAX: usize = 1 << 20;
/// What the tunnels of a budget may have in flight beyond their small windows. Each can exceed it by one message.
pub(super) const BUDGET: usize = 64 << 20;

/// The bytes that the tunnels of one port have borrowed, in one direction. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Budget(Arc<AtomicUsize>);

/// The bytes that were read from one socket, and not yet written to the other.
pub(super) struct Window {
    in_flight: usize,
    budget: Budget,
}

impl Window {
    pub(super) fn new(budget: Budget) -> Self {
        Self { in_flight: 0, budget }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight == 0
    }

    pub(super) fn room(&self) -> usize {
        let free = BUDGET.saturating_sub(self.budget.0.load(Ordering::Relaxed));
        let size = WINDOW_MAX.min(WINDOW_MIN + free / (BUDGET / WINDOW_MAX));
        size.saturating_sub(self.in_flight)
    }

    pub(super) fn record_sent(&mut self, bytes: usize) {
        let before = self.borrowed();
        self.in_flight += bytes;
        self.budget.0.fetch_add(self.borrowed() - before, Ordering::Relaxed);
    }

    pub(super) fn record_acknowledged(&mut self, bytes: usize) -> Result<(), Violation> {
        let before = self.borrowed();
        self.in_flight = self.in_flight.checked_sub(bytes).ok_or(Violation)?;
        self.budget.0.fetch_sub(before - self.borrowed(), Ordering::Relaxed);
        Ok(())
    }

    fn borrowed(&self) -> usize {
        self.in_flight.saturating_sub(WINDOW_MIN)
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.borrowed(), Ordering::Relaxed);
    }
}
