//! What all parts take from the runtime: the time, tasks that end with the engine, and random numbers.

use futures_util::future::BoxFuture;
use quorate::rules::time::Timestamp;
use tokio::{sync::watch, time::Instant};

pub(crate) fn random() -> u64 {
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    high ^ low
}

/// The log's clock, which runs only while the log is open.
#[derive(Clone, Copy)]
pub(crate) struct Clock {
    /// The moment of `opened_at` on the monotonic clock.
    opened: Instant,
    opened_at: Timestamp,
}

impl Clock {
    pub(crate) fn starting_at(opened_at: Timestamp) -> Self {
        Self { opened: Instant::now(), opened_at }
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.opened_at.after(self.opened.elapsed())
    }

    pub(crate) fn instant(&self, time: Timestamp) -> Instant {
        self.opened + time.since(self.opened_at)
    }
}

/// Spawns the engine's tasks.
#[derive(Clone)]
pub(crate) struct Tasks {
    is_open: watch::Receiver<()>,
}

impl Tasks {
    /// All tasks end when the sender is dropped.
    pub(crate) fn new() -> (watch::Sender<()>, Self) {
        let (sender, is_open) = watch::channel(());
        (sender, Self { is_open })
    }

    /// Runs until the engine is dropped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        let mut is_open = self.is_open.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = is_open.changed() => {}
                () = task => {}
            }
        });
    }
}
