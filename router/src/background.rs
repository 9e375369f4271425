//! Threads beside the HTTP workers.
//!
//! A database session belongs to the runtime that opened it, so no call of the database runs on a worker, which may end.

use futures_util::{FutureExt, future::BoxFuture};
use std::{future::Future, io, thread};
use tokio::{
    runtime::{Builder, Handle},
    sync::{mpsc, oneshot},
};

/// A thread with a runtime of its own. Ends with the last clone.
#[derive(Clone)]
pub struct Background {
    runtime: Handle,
    _running: mpsc::Sender<()>,
}

impl Background {
    /// Starts a thread. `nice` lowers its priority: threads with a lower number run first if processors are short.
    pub fn start(name: &str, nice: i32) -> io::Result<Background> {
        let (running, mut stopped) = mpsc::channel::<()>(1);
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            yield_to_others(nice);
            runtime.block_on(stopped.recv());
        })?;
        Ok(Background { runtime: handle, _running: running })
    }

    /// The caller's runtime, instead of a thread.
    pub(super) fn here() -> Background {
        Background { runtime: Handle::current(), _running: mpsc::channel(1).0 }
    }

    /// Starts a task.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// Not generic, so that tokio's task code is compiled once for all callers.
    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        self.runtime.spawn(task);
    }

    /// Runs a call there. `None`: the supervisor is stopping.
    pub async fn run<T: Send + 'static>(&self, call: impl Future<Output = T> + Send + 'static) -> Option<T> {
        let (sender, result) = oneshot::channel();
        self.spawn(call.map(|value| drop(sender.send(value))));
        result.await.ok()
    }
}

/// Lowers the priority of the current thread, so that the supervisor's runs first. Without permission nothing changes.
fn yield_to_others(nice: i32) {
    let _ = rustix::process::nice(nice);
}
