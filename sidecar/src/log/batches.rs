//! Runs the small reads and changes of all repositories together, because waking a thread and committing cost more than one of them. They
//! stay off the runtime's threads all the same: a stalled disk must not keep the sidecar from responding to probes.

use super::{Change, Store};
use futures_util::future::join;
use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};
use tokio::{
    sync::{mpsc, oneshot},
    task::yield_now,
};

/// Maximum number of jobs in one batch, and of those that wait for the next.
const JOBS_MAX: usize = 256;

/// Passes a result on. It runs on the runtime, which spares a wake-up for each job.
type PassOn = Box<dyn FnOnce() + Send>;

enum Job {
    Read(Box<dyn FnOnce(&Store) -> PassOn + Send>),
    Commit(Change, oneshot::Sender<io::Result<()>>),
}

pub(crate) struct Batches {
    quick: mpsc::Sender<Job>,
    /// Changes that share an fsync, which must delay no others.
    synced: mpsc::Sender<Job>,
}

impl Batches {
    /// With the task that serves them.
    pub(crate) fn new(store: Arc<Store>) -> (Self, impl Future<Output = ()>) {
        let (quick, quick_jobs) = mpsc::channel(JOBS_MAX);
        let (synced, synced_jobs) = mpsc::channel(JOBS_MAX);
        (Self { quick, synced }, async move { _ = join(serve(&store, quick_jobs), serve(&store, synced_jobs)).await })
    }

    /// The work must not sync, or it would delay all repositories.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (sender, result) = oneshot::channel();
        let job = Job::Read(Box::new(|store| {
            let done = unless_panicked(|| work(store));
            Box::new(|| drop(sender.send(done)))
        }));
        _ = self.quick.send(job).await;
        result.await.map_err(closed)?
    }

    pub(crate) async fn commit(&self, change: Change) -> io::Result<()> {
        let (sender, result) = oneshot::channel();
        let queue = if change.needs_sync { &self.synced } else { &self.quick };
        _ = queue.send(Job::Commit(change, sender)).await;
        result.await.map_err(closed)?
    }
}

/// The error of an access that the end of the engine, or of its runtime, has overtaken.
#[derive(Debug, thiserror::Error)]
#[error("the log is closed, because the sidecar stops")]
struct Closed;

fn closed(_: oneshot::error::RecvError) -> io::Error {
    io::Error::other(Closed)
}

pub(crate) fn is_closed(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Closed>())
}

fn unless_panicked<T>(access: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(access))
        .unwrap_or_else(|_| Err(io::Error::other("an access to the log has panicked")))
}

async fn serve(store: &Arc<Store>, mut jobs: mpsc::Receiver<Job>) {
    while let Some(first) = jobs.recv().await {
        // Other repositories may be ready, too.
        yield_now().await;
        let mut reads = Vec::new();
        let mut changes = Vec::new();
        let mut committers = Vec::new();
        for job in [first].into_iter().chain(std::iter::from_fn(|| jobs.try_recv().ok())).take(JOBS_MAX) {
            match job {
                Job::Read(read) => reads.push(read),
                Job::Commit(change, committer) => {
                    changes.push(change);
                    committers.push(committer);
                }
            }
        }

        let store = Arc::clone(store);
        let change = changes.into_iter().reduce(Change::merge);
        let done = quorate::elsewhere(move || {
            let results = Vec::from_iter(reads.into_iter().map(|read| read(&store)));
            (results, change.map_or(Ok(()), |change| unless_panicked(|| store.apply(change))))
        });
        let Ok((results, committed)) = done.await else { return };
        results.into_iter().for_each(|pass_on| pass_on());
        let committed = committed.map_err(Arc::new);
        for committer in committers {
            _ = committer.send(committed.clone().map_err(|error| io::Error::new(error.kind(), error)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stop_is_not_taken_for_a_panic() {
        let directory = tempfile::tempdir().unwrap();
        let (batches, serving) = Batches::new(Arc::new(Store::open(directory.path(), None).unwrap()));
        let serving = tokio::spawn(serving);
        let (panicked, beside) = tokio::join!(batches.run::<()>(|_| panic!("as asked")), batches.run(|_| Ok(())));
        assert!(panicked.is_err_and(|error| !is_closed(&error)) && beside.is_ok());

        serving.abort();
        assert!(is_closed(&batches.run(|_| Ok(())).await.unwrap_err()));
    }
}
