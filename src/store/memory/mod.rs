//! The in-memory store: the reference implementation, also used in tests.
//!
//! Tests compare the SQL stores with it, so it prefers simple code to speed. One lock guards all state, so every method
//! is one transaction. Except for the cluster's random id it is deterministic: the clock is a parameter, and numbers
//! come from counters.
//!
//! Tests of applications can use it, too. It simulates database faults on request: errors, delays, held and lost
//! answers, a replaced database, writes by Praefect, and the passing of time ([`MemoryStore::shift_stamps`]). Its data
//! is lost when the process ends.

mod backup;
mod cache;
mod census;
mod clock;
mod election;
mod epoch;
mod failover;
mod faults;
mod foreign;
mod health;
mod inspection;
mod link;
mod operations;
mod placement;
mod replication;
mod repositories;
mod state;

pub use backup::Backup;
pub use clock::ManualClock;
pub use foreign::StoredVote;
pub use link::{Passing, StoreLink};

use super::{Answer, StoreOp};
use cache::FeedSignal;
use faults::Faults;
use state::State;
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicBool},
    time::Duration,
};
use tokio::sync::watch;

/// The store's clock: time since a fixed moment. Need not be monotonic, as a database's clock is not.
pub type Clock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Statistics of one operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Activity {
    /// Calls that reached the data, without those that an injected fault stopped.
    pub calls: u64,
    /// Rows inserted, changed or deleted.
    pub rows: u64,
}

/// The in-memory store. Share it behind an `Arc`.
pub struct MemoryStore {
    clock: Clock,
    state: Arc<Mutex<State>>,
    faults: Arc<Faults>,
    signal: watch::Sender<FeedSignal>,
    mute: AtomicBool,
    link: Option<Arc<dyn StoreLink>>,
}

impl MemoryStore {
    /// Creates an empty store that uses `clock`.
    #[must_use]
    pub fn new(clock: Clock) -> Self {
        Self {
            clock,
            state: Arc::new(Mutex::new(State::new())),
            faults: Arc::default(),
            signal: watch::Sender::new(FeedSignal::default()),
            mute: AtomicBool::new(false),
            link: None,
        }
    }

    /// Opens a second connection to the same database, as each supervisor has one. Injected faults and
    /// [`MemoryStore::mute`] apply to each connection separately.
    #[must_use]
    pub fn beside(&self) -> Self {
        Self {
            clock: Arc::clone(&self.clock),
            state: Arc::clone(&self.state),
            faults: Arc::default(),
            signal: self.signal.clone(),
            mute: AtomicBool::new(false),
            link: None,
        }
    }

    /// Calls and written rows so far, by operation. An idle cluster adds only heartbeats and reads.
    #[must_use]
    pub fn activity(&self) -> BTreeMap<StoreOp, Activity> {
        self.locked().activity.clone()
    }

    /// Number of rows written so far, without heartbeats.
    #[must_use]
    pub fn rows_written(&self) -> u64 {
        let state = self.locked();
        let counted = state.activity.iter().filter(|(op, _)| **op != StoreOp::SupervisorHeartbeat);
        counted.map(|(_, activity)| activity.rows).sum()
    }

    fn locked(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.now = crate::rules::time::micros((self.clock)());
        state
    }

    /// Runs one transaction: applies injected faults, then runs `work` under the lock.
    fn call<'a, T: Send + 'a>(&'a self, op: StoreOp, work: impl FnOnce(&mut State) -> T + Send + 'a) -> Answer<'a, T> {
        self.call_boxed(op, Box::new(work))
    }

    /// Compiled once for each result type instead of each operation.
    fn call_boxed<'a, T: Send + 'a>(
        &'a self,
        op: StoreOp,
        work: Box<dyn FnOnce(&mut State) -> T + Send + 'a>,
    ) -> Answer<'a, T> {
        Box::pin(async move {
            link::pass(self.link.as_ref(), op, Passing::Call).await?;
            self.faults.before(op).await?;
            let (answer, rows) = {
                let mut state = self.locked();
                state.rows = 0;
                let answer = work(&mut state);
                let rows = state.rows;
                let activity = state.activity.entry(op).or_default();
                activity.calls = activity.calls.saturating_add(1);
                activity.rows = activity.rows.saturating_add(rows);
                self.wake_listeners(state.report_changes());
                (answer, rows)
            };
            self.faults.before_answer(op).await?;
            self.faults.after(op, rows)?;
            link::pass(self.link.as_ref(), op, Passing::Answer).await?;
            Ok(answer)
        })
    }
}

impl Default for MemoryStore {
    /// Creates an empty store on tokio's clock, so that pausing tokio's time also pauses the store.
    fn default() -> Self {
        let start = tokio::time::Instant::now();
        Self::new(Arc::new(move || start.elapsed()))
    }
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryStore").field("now", &(self.clock)()).finish_non_exhaustive()
    }
}
