//! Runs the small reads and commits of all repositories together, because waking a thread costs more than one of them. They stay off the
//! runtime's threads all the same: a stalled disk must not keep the sidecar from responding to probes.

use super::Store;
use std::{io, sync::Arc};
use tokio::{
    sync::{mpsc, oneshot},
    task::yield_now,
};

/// Maximum number of jobs in one batch, and of those that wait for the next.
const JOBS_MAX: usize = 256;

/// Returns what passes its result on. That runs on the runtime, which spares a wake-up for each job.
type Job = Box<dyn FnOnce(&Store) -> Box<dyn FnOnce() + Send> + Send>;

pub(crate) struct Batches(mpsc::Sender<Job>);

impl Batches {
    /// With the task that serves them.
    pub(crate) fn new(store: Arc<Store>) -> (Self, impl Future<Output = ()>) {
        let (sender, mut jobs) = mpsc::channel::<Job>(JOBS_MAX);
        let task = async move {
            while let Some(first) = jobs.recv().await {
                // Other repositories may be ready, too.
                yield_now().await;
                let others = std::iter::from_fn(|| jobs.try_recv().ok());
                let (batch, store) =
                    (Vec::from_iter([first].into_iter().chain(others).take(JOBS_MAX)), Arc::clone(&store));
                let results = quorate::elsewhere(move || Vec::from_iter(batch.into_iter().map(|job| job(&store))));
                results.await.into_iter().flatten().for_each(|pass_on| pass_on());
            }
        };
        (Self(sender), task)
    }

    /// The work must not sync, or it would delay all repositories.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (sender, result) = oneshot::channel();
        let job: Job = Box::new(|store| {
            let done = work(store);
            Box::new(|| drop(sender.send(done)))
        });
        _ = self.0.send(job).await;
        result.await.map_err(|_| io::Error::other("an access to the log has panicked"))?
    }
}
