//! Bulk failover: facts and commits in batches.

use super::PostgresStore;
use crate::rules::ids::{NodeId, RepositoryId};
use crate::store::{
    Answer, FailoverBatch, FailoverOutcome, FailoverSnapshot, FailoverStore, RecordedStorage, StoreError, StoreOp,
    models::failover_changes,
    rows::{FailoverDoc, FailoverOutcomeDoc},
    statement::Statement,
};

/// Maximum number of repositories that one read scans. Few enough to finish within `statement_timeout` if the node
/// leads none of millions; enough to fill a batch if it leads one in two hundred.
const SCAN_LIMIT: i64 = 100_000;

/// One statement, hence one snapshot. Scans by primary key. There is no index over `primary`, because it would prevent
/// HOT updates: every election would write to all indexes of `repositories`. The parts of each repository are index
/// lookups; common data is read once; votes are read only about the node and the storages of the replicas.
const FACTS: &str = "\
WITH led AS MATERIALIZED (
    SELECT repository_id, relative_path, generation, primary_epoch, facts_version FROM (
        SELECT * FROM repositories WHERE repository_id > $3 ORDER BY repository_id LIMIT $5) looked
    WHERE virtual_storage = $1 AND \"primary\" = $2 ORDER BY repository_id LIMIT $4),
own AS MATERIALIZED (
    SELECT l.*, held.*,
        (SELECT json_agg(rq.job ->> 'target_node_storage') FROM replication_queue rq
            WHERE rq.state NOT IN ('completed', 'dead', 'cancelled') AND rq.job ->> 'change' = 'delete_replica'
              AND (rq.job ->> 'repository_id')::bigint = l.repository_id
              AND rq.job ->> 'target_node_storage' IS NOT NULL) AS marks,
        ARRAY(SELECT ra.storage FROM repository_assignments ra WHERE ra.repository_id = l.repository_id) AS assignments
    FROM led l, LATERAL (
        SELECT array_agg(sr.storage) AS storages, json_agg(json_build_array(sr.storage, sr.generation)) AS replicas
        FROM storage_repositories sr WHERE sr.repository_id = l.repository_id) held)
SELECT json_build_object(
    'at', quorate_micros(statement_timestamp()),
    'settings', quorate_settings(),
    'era', (SELECT max(era) FROM eras),
    'attributes', (SELECT coalesce(json_agg(json_build_object(
            'storage', storage, 'priority', priority,
            'draining', draining AND coalesce(draining_until > statement_timestamp(), true),
            'penalised', coalesce(penalty_until > statement_timestamp(), false))), '[]')
        FROM storages WHERE virtual_storage = $1),
    'votes', (SELECT coalesce(json_agg(json_build_object(
            'supervisor', praefect_name, 'virtual_storage', shard_name, 'storage', node_name,
            'opinion', verdict, 'incarnation', incarnation,
            'contact_age', quorate_age(last_contact_attempt_at),
            'seen_age', quorate_age(last_seen_active_at))), '[]') FROM node_status
        WHERE shard_name = $1 AND node_name IN (SELECT $2::text UNION SELECT unnest(storages) FROM own)),
    'supervisors', (SELECT coalesce(json_agg(json_build_object(
            'name', name, 'incarnation', incarnation,
            'heartbeat_age', quorate_age(heartbeat_at),
            'registered_age', quorate_age(registered_at),
            'recused', recused_since IS NOT NULL) ORDER BY name), '[]') FROM quorate_supervisors()),
    'members', CASE WHEN (SELECT policy FROM settings) = 'half' THEN (
        SELECT coalesce(json_agg(json_build_object(
            'virtual_storage', $1::text, 'supervisor', m.praefect_name, 'contact_age', quorate_age(m.at))), '[]')
        FROM (SELECT praefect_name, max(last_contact_attempt_at) AS at
              FROM node_status WHERE shard_name = $1 AND isfinite(last_contact_attempt_at)
              GROUP BY praefect_name) m) ELSE '[]' END,
    'until', CASE WHEN (SELECT count(*) FROM led) = $4 THEN (SELECT max(repository_id) FROM led) ELSE (
        SELECT repository_id FROM repositories WHERE repository_id > $3 ORDER BY repository_id OFFSET $5 - 1 LIMIT 1) END,
    'repositories', (SELECT coalesce(json_agg(json_build_array(
            repository_id, relative_path, generation, primary_epoch, facts_version, replicas, marks, assignments)
            ORDER BY repository_id), '[]') FROM own)
)::text AS document";

const COMMIT: &str = "SELECT quorate_settle_cas($1, $2, $3, $4, $5, $6, $7, $8, $9, $10::json)::text AS document";

/// Locks the rows first, and then passes their current facts version. PostgreSQL checks the conditions again for rows that
/// it had to wait for.
const MOVE: &str = "\
WITH wanted AS MATERIALIZED (
    SELECT r.repository_id AS id, w.epoch, r.facts_version AS facts, w.elected
    FROM json_to_recordset($10::json) AS w (id bigint, epoch bigint, elected text)
    JOIN repositories r ON r.repository_id = w.id
    JOIN storage_repositories sr
        ON sr.repository_id = r.repository_id AND sr.storage = w.elected AND sr.generation = r.generation
    WHERE NOT EXISTS (SELECT FROM replication_queue rq
        WHERE rq.state NOT IN ('completed', 'dead', 'cancelled') AND rq.job ->> 'change' = 'delete_replica'
          AND (rq.job ->> 'repository_id')::bigint = w.id AND rq.job ->> 'target_node_storage' = w.elected)
    ORDER BY r.repository_id FOR NO KEY UPDATE OF r, sr)
SELECT quorate_settle_cas($1, $2, $3, $4, $5, $6, $7, $8, $9,
    (SELECT coalesce(json_agg(wanted), '[]') FROM wanted))::text AS document";

impl PostgresStore {
    async fn commit_batch(
        &self,
        op: StoreOp,
        sql: &'static str,
        batch: &FailoverBatch,
    ) -> Result<FailoverOutcome, StoreError> {
        let FailoverBatch { decision, node, era, at, proposer, why, evidence, repositories: _ } = batch;
        let call = Statement::new(sql)
            .text(decision.as_str())
            .node(node)
            .bigint(era.0)
            .bigint(at.0)
            .voter(proposer)
            .text(why.as_str())
            .text(evidence.as_str())
            .text(failover_changes(batch));
        let outcome: FailoverOutcomeDoc = self.written(op, call).await?;
        Ok(outcome.into())
    }
}

impl FailoverStore for PostgresStore {
    fn storages_recorded(&self) -> Answer<'_, Vec<RecordedStorage>> {
        self.count_recorded()
    }

    fn settle_facts<'a>(&'a self, node: &'a NodeId, after: RepositoryId, limit: u32) -> Answer<'a, FailoverSnapshot> {
        let read = Statement::new(FACTS)
            .node(node)
            .bigint(after.0)
            .bigint(i64::from(limit.clamp(1, 10_000)))
            .bigint(SCAN_LIMIT);
        Box::pin(async move {
            let facts: FailoverDoc = self.document(StoreOp::SettleFacts, read).await?;
            Ok(facts.snapshot(node))
        })
    }

    fn settle_cas<'a>(&'a self, batch: &'a FailoverBatch) -> Answer<'a, FailoverOutcome> {
        Box::pin(self.commit_batch(StoreOp::SettleCas, COMMIT, batch))
    }

    fn primaries_move<'a>(&'a self, batch: &'a FailoverBatch) -> Answer<'a, Option<FailoverOutcome>> {
        Box::pin(async move { self.commit_batch(StoreOp::PrimariesMove, MOVE, batch).await.map(Some) })
    }
}
