//! Adds many repositories in short transactions, so that heartbeats and elections get the database's only write lock in between.

use super::{
    SqliteStore,
    dsl::has_path,
    repositories::create,
    schema::{repositories, storage_repositories as replicas},
};
use crate::{
    rules::ids::{RepositoryId, Storage},
    store::{AddedRepository, Created, NewRepository, Outcome, StoreError, StoreOp},
};
use diesel::prelude::*;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time after which a transaction commits.
const SLICE: Duration = Duration::from_millis(100);
/// Pause after a transaction of that length. Other processes do not queue for the lock: that early they poll it at most this often.
const PAUSE: Duration = Duration::from_millis(25);

impl SqliteStore {
    pub(super) async fn import(&self, new: &[NewRepository]) -> Result<Vec<AddedRepository>, StoreError> {
        let mut rest = Vec::from(new).into_iter();
        let mut added = Vec::with_capacity(new.len());
        while rest.len() > 0 {
            // Held through the pause, or another import would fill it.
            let _importing = self.inner.turns.importing.lock().await;
            let queued = Instant::now();
            let slice = self.write(StoreOp::RepositoriesAdd, move |conn| {
                let began = Instant::now();
                for repository in rest.by_ref() {
                    added.push(add(conn, &repository)?);
                    if began.elapsed() >= SLICE {
                        break;
                    }
                }
                Ok((rest, added))
            });
            (rest, added) = slice.await?;
            sleep(PAUSE.min(queued.elapsed() / 4)).await;
        }
        Ok(added)
    }
}

/// Creates a repository, or returns the one with its path.
fn add(conn: &mut SqliteConnection, new: &NewRepository) -> QueryResult<AddedRepository> {
    if let Outcome::Done(Created { repository, epoch }) = create(conn, new)? {
        return Ok(AddedRepository::Created { repository, epoch });
    }
    let known = repositories::table.filter(has_path(&new.virtual_storage, &new.relative_path));
    let repository: RepositoryId = known.select(repositories::repository_id).get_result(conn)?;
    let held = replicas::table.filter(replicas::repository_id.eq(repository)).select(replicas::storage);
    Ok(AddedRepository::Known { repository, replicas: held.load::<Storage>(conn)?.into_iter().collect() })
}
