//! A `tracing` subscriber for one test, beside tests without one.
//!
//! While a process has a single subscriber, `tracing` asks only that of the current thread whether a log statement is enabled, and caches
//! the result for all threads. So a second one must exist.

use std::sync::OnceLock;
use tracing::{
    Dispatch, Event, Metadata, Subscriber,
    level_filters::LevelFilter,
    span::{Attributes, Id, Record},
    subscriber::DefaultGuard,
};

/// Sets the subscriber of this thread, until the guard is dropped.
pub fn set_default(subscriber: impl Subscriber + Send + Sync) -> DefaultGuard {
    static SECOND: OnceLock<Dispatch> = OnceLock::new();
    SECOND.get_or_init(|| Dispatch::new(Silent));
    tracing::subscriber::set_default(subscriber)
}

/// Disables all levels, so that nothing is cached while it is the only one.
struct Silent;

impl Subscriber for Silent {
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        false
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, _: &Event<'_>) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
