//! Counts over all repositories.

use super::{PostgresStore, json};
use crate::rules::ids::NodeId;
use crate::store::{
    Answer, CensusStore, RecordedStorage, RepositoriesCount, StoreOp,
    models::{inspection::CountRow, parse_node},
    statement::Statement,
};
use diesel::{
    QueryableByName,
    sql_types::{BigInt, Text},
};
use std::collections::BTreeSet;

/// One pass over the repositories for the count, and one that searches for candidates and stops at the first. Needs no
/// sort and no growing memory. Lists repositories without a primary first, as a `BTreeSet` does.
const COUNT: &str = "\
WITH healthy AS MATERIALIZED (
    SELECT h ->> 'virtual_storage' AS virtual_storage, h ->> 'storage' AS storage FROM json_array_elements($1::json) h
), marked AS MATERIALIZED (
    SELECT (rq.job ->> 'repository_id')::bigint AS repository_id, rq.job ->> 'target_node_storage' AS storage
    FROM replication_queue rq
    WHERE rq.state NOT IN ('completed', 'dead', 'cancelled') AND rq.job ->> 'change' = 'delete_replica'
), present AS (
    SELECT virtual_storage, \"primary\", count(*) AS repositories FROM repositories GROUP BY virtual_storage, \"primary\"
), led AS (
    SELECT r.virtual_storage, r.\"primary\", count(*) AS repositories FROM repositories r
    WHERE EXISTS (
        SELECT FROM storage_repositories sr
        WHERE sr.repository_id = r.repository_id AND sr.generation = r.generation
          AND ((r.virtual_storage::text, sr.storage::text) IN (SELECT virtual_storage, storage FROM healthy)) IS TRUE
          AND NOT EXISTS (SELECT FROM marked m WHERE m.repository_id = sr.repository_id AND m.storage = sr.storage))
    GROUP BY r.virtual_storage, r.\"primary\"
)
SELECT p.virtual_storage, p.\"primary\", p.repositories, p.repositories - coalesce(l.repositories, 0) AS unavailable
FROM present p LEFT JOIN led l
  ON l.virtual_storage = p.virtual_storage AND l.\"primary\" IS NOT DISTINCT FROM p.\"primary\"
ORDER BY p.virtual_storage COLLATE \"C\", p.\"primary\" COLLATE \"C\" NULLS FIRST";

/// One pass over the replicas and one over the repositories.
const RECORDED: &str = r#"
SELECT virtual_storage, storage, sum(replicas)::bigint AS replicas, sum(primaries)::bigint AS primaries FROM (
    SELECT virtual_storage, storage, count(*) AS replicas, 0 AS primaries
    FROM storage_repositories GROUP BY virtual_storage, storage
    UNION ALL
    SELECT virtual_storage, "primary", 0, count(*)
    FROM repositories WHERE "primary" IS NOT NULL GROUP BY virtual_storage, "primary"
) AS counted
GROUP BY virtual_storage, storage ORDER BY virtual_storage COLLATE "C", storage COLLATE "C"
"#;

#[derive(QueryableByName)]
struct RecordedRow {
    #[diesel(sql_type = Text)]
    virtual_storage: String,
    #[diesel(sql_type = Text)]
    storage: String,
    #[diesel(sql_type = BigInt)]
    replicas: i64,
    #[diesel(sql_type = BigInt)]
    primaries: i64,
}

impl PostgresStore {
    pub(super) fn count_recorded(&self) -> Answer<'_, Vec<RecordedStorage>> {
        let recorded = |RecordedRow { virtual_storage, storage, replicas, primaries }| {
            let [replicas, primaries] = [replicas, primaries].map(i64::unsigned_abs);
            Some(RecordedStorage { node: parse_node(&virtual_storage, &storage)?, replicas, primaries })
        };
        let rows =
            self.load_within(StoreOp::StoragesRecorded, Some(self.options.count_timeout), Statement::new(RECORDED));
        Box::pin(async move { Ok(rows.await?.into_iter().filter_map(recorded).collect()) })
    }
}

impl CensusStore for PostgresStore {
    fn repositories_count<'a>(&'a self, healthy: &'a BTreeSet<NodeId>) -> Answer<'a, Vec<RepositoriesCount>> {
        Box::pin(async move {
            let op = StoreOp::RepositoriesCount;
            let count = Statement::new(COUNT).text(json(op, healthy)?);
            let rows: Vec<CountRow> = self.load_within(op, Some(self.options.count_timeout), count).await?;
            Ok(rows.into_iter().map(Into::into).collect())
        })
    }
}
