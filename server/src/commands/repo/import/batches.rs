//! Sends repositories in requests that the supervisor can finish within their timeout.

use super::placement::Repository;
use crate::cli::Trouble;
use quorate_server::model::{FullImport, FullNewRepository, ImportReport, NewRepository, RefusedRepository};
use std::{cell::Cell, time::Duration};
use tokio::time::{Instant, sleep};

/// Maximum number of repositories in a request.
const BATCH_SIZE: usize = 1_000;
/// A response within this time lets requests grow again.
const QUICK: Duration = Duration::from_millis(1_200);
/// How long a request is retried while no supervisor responds.
const RETRY_MAX: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Groups consecutive repositories of one virtual storage.
pub(super) fn batches(
    repositories: impl Iterator<Item = Result<Repository, String>>,
) -> impl Iterator<Item = Result<Vec<Repository>, String>> {
    let mut rest = repositories.peekable();
    std::iter::from_fn(move || {
        Some(rest.next()?.map(|first| {
            let mut batch = vec![first];
            while batch.len() < BATCH_SIZE
                && let Some(Ok(next)) = rest
                    .next_if(|next| next.as_ref().is_ok_and(|next| next.virtual_storage == batch[0].virtual_storage))
            {
                batch.push(next);
            }
            batch
        }))
    })
}

pub(super) fn request(batch: &[Repository], reason: Option<&str>) -> FullImport {
    let new = batch.iter().cloned().map(|Repository { path, replica_path, replicas, primary, .. }| {
        FullNewRepository::new(NewRepository { path, replicas: replicas.into_iter().collect(), primary }, replica_path)
    });
    FullImport::new(batch[0].virtual_storage.clone(), new.collect(), reason.map(str::to_owned))
}

/// Shrinks requests after a failure, because a slow database would miss the same deadline again.
pub(super) struct Sender {
    /// Number of repositories in the next request.
    size: Cell<usize>,
}

impl Default for Sender {
    fn default() -> Self {
        Self { size: Cell::new(BATCH_SIZE) }
    }
}

impl Sender {
    /// Posts a batch, in parts if necessary. A retry finds what the request has recorded before.
    pub(super) async fn send(
        &self,
        batch: &[Repository],
        post: &impl AsyncFn(&[Repository]) -> Result<ImportReport, Trouble>,
    ) -> Result<ImportReport, Trouble> {
        let mut whole = ImportReport::default();
        let mut done = 0;
        let mut last_progress = Instant::now();
        while done < batch.len() {
            let size = self.size.get();
            let part = &batch[done..batch.len().min(done + size)];
            let began = Instant::now();
            let report = match post(part).await {
                Ok(report) => report,
                Err(trouble) if !trouble.retryable || last_progress.elapsed() > RETRY_MAX => return Err(trouble),
                Err(_) => {
                    self.size.set(size.div_ceil(4));
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            };
            if part.len() == size && began.elapsed() < QUICK {
                self.size.set(BATCH_SIZE.min(size * 2));
            }

            whole.created += report.created;
            whole.known += report.known;
            whole
                .refused
                .extend(report.refused.into_iter().map(|one| RefusedRepository::new(done + one.index, one.error)));
            done += part.len();
            last_progress = Instant::now();
        }
        Ok(whole)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Exit;

    #[tokio::test(start_paused = true)]
    async fn a_database_that_is_too_slow_for_a_whole_batch_gets_it_in_parts() {
        let repository = |line| Repository {
            line,
            path: String::new(),
            replica_path: None,
            virtual_storage: None,
            replicas: [].into(),
            primary: None,
        };
        let batch: Vec<_> = (0..BATCH_SIZE).map(repository).collect();
        let post = async |part: &[Repository]| {
            sleep(Duration::from_millis(50) * part.len().min(60) as u32).await;
            if part.len() > 60 {
                return Err(Trouble::new(Exit::Unreachable, "no response"));
            }
            Ok(ImportReport::refusing(part.len(), "unknown node"))
        };
        let report = Sender::default().send(&batch, &post).await.unwrap();
        assert!(report.refused.iter().map(|one| one.index).eq(0..BATCH_SIZE));
    }
}
