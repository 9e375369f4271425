//! Counts over all repositories.

use super::{
    SqliteStore,
    dsl::json_array,
    schema::{repositories, storage_repositories as replicas},
};
use crate::{
    rules::ids::NodeId,
    store::{
        Answer, COUNT_LIMIT, CensusStore, RecordedStorage, RepositoriesCount, StoreError, StoreErrorKind, StoreOp,
        models::{by_node, inspection::CountRow},
        statement::Statement,
    },
};
use diesel::{dsl::count_star, prelude::*};
use std::{collections::BTreeSet, sync::Arc};

/// One pass over the repositories; the search for a candidate ends with the first. Sorts NULL first, like `BTreeSet`.
/// A unary plus removes a column's affinity, which would rule out the index on marks.
const COUNT: &str = r#"
WITH healthy AS MATERIALIZED (
    SELECT value ->> 'virtual_storage' AS virtual_storage, value ->> 'storage' AS storage FROM json_each(?1)
)
SELECT r.virtual_storage, r."primary", count(*) AS repositories,
    sum(NOT EXISTS (
        SELECT 1 FROM storage_repositories AS s
        WHERE s.repository_id = r.repository_id AND s.generation = r.generation
          AND (r.virtual_storage, s.storage) IN (SELECT virtual_storage, storage FROM healthy)
          AND NOT EXISTS (
            SELECT 1 FROM replication_queue
            WHERE state NOT IN ('completed', 'dead', 'cancelled') AND json_extract(job, '$.change') = 'delete_replica'
              AND json_extract(job, '$.repository_id') = +s.repository_id
              AND json_extract(job, '$.target_node_storage') = +s.storage)
    )) AS unavailable
FROM repositories AS r
GROUP BY r.virtual_storage, r."primary"
ORDER BY r.virtual_storage, r."primary"
"#;

/// One pass over the replicas and one over the repositories.
pub(super) fn recorded(conn: &mut SqliteConnection) -> QueryResult<Vec<RecordedStorage>> {
    let held = replicas::table.group_by((replicas::virtual_storage, replicas::storage)).select((
        replicas::virtual_storage,
        replicas::storage,
        count_star(),
    ));
    let held = by_node(held.load(conn)?);
    let led = repositories::table
        .filter(repositories::primary.is_not_null())
        .group_by((repositories::virtual_storage, repositories::primary))
        .select((repositories::virtual_storage, repositories::primary.assume_not_null(), count_star()));
    let led = by_node(led.load(conn)?);
    let recorded = |node: &NodeId| RecordedStorage {
        node: node.clone(),
        replicas: held.get(node).copied().unwrap_or(0),
        primaries: led.get(node).copied().unwrap_or(0),
    };
    Ok(BTreeSet::from_iter(held.keys().chain(led.keys())).into_iter().map(recorded).collect())
}

impl SqliteStore {
    /// Runs one count at a time. A count continues after its caller timed out; the next one waits for it instead of
    /// taking a second connection.
    pub(super) async fn count<T: Send + 'static>(
        &self,
        op: StoreOp,
        count: impl FnOnce(&mut SqliteConnection) -> QueryResult<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let permit = match tokio::time::timeout(COUNT_LIMIT, Arc::clone(&self.inner.counting).acquire_owned()).await {
            Ok(Ok(permit)) => permit,
            Ok(Err(closed)) => return Err(StoreError::with_source(op, StoreErrorKind::Other, closed)),
            Err(elapsed) => return Err(StoreError::with_source(op, StoreErrorKind::Timeout, elapsed)),
        };
        self.read_within(COUNT_LIMIT, op, move |conn| {
            let _permit = &permit;
            conn.transaction(count)
        })
        .await
    }
}

impl CensusStore for SqliteStore {
    fn repositories_count<'a>(&'a self, healthy: &'a BTreeSet<NodeId>) -> Answer<'a, Vec<RepositoriesCount>> {
        let count = Statement::new(COUNT).text(json_array(healthy));
        Box::pin(self.count(StoreOp::RepositoriesCount, move |conn| {
            Ok(count.load::<CountRow>(conn)?.into_iter().map(Into::into).collect())
        }))
    }
}
