//! What operators ask.

use super::{PostgresStore, json};
use crate::rules::{
    election::StorageAttributes,
    ids::{Incarnation, NodeId, RepositoryId, Voter},
    inspection::{ChangeSummary, Placement, RepositoryGroup, merge_groups},
    time::micros,
};
use crate::store::{
    Answer, ChangedRepositories, ClusterDetails, FeedPosition, InspectionStore, ListedRepository, RepositorySearch,
    StoreOp, SupervisorDetails, VacuumBlocker,
    inspection::{CHANGES_MAX, RECENT_GROUPS},
    models::{
        duration,
        inspection::{ChangesRow, PlacementRow},
        parse_node,
    },
    replication::millis,
    statement::Statement,
};
use diesel::{
    QueryableByName,
    sql_types::{BigInt, Nullable, Text},
};
use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Unchanged reasons are not written.
const REASONS: &str = "\
WITH mine AS MATERIALIZED (
    SELECT name, incarnation FROM supervisors WHERE name = $1 AND incarnation = $2 FOR KEY SHARE
), given AS MATERIALIZED (
    SELECT r ->> 0 AS virtual_storage, r ->> 1 AS storage, r ->> 2 AS reason FROM json_array_elements($3::json) AS r
), gone AS (
    DELETE FROM vote_reasons v WHERE supervisor = (SELECT name FROM mine)
      AND NOT EXISTS (SELECT FROM given g WHERE (g.virtual_storage, g.storage) = (v.virtual_storage, v.storage))
), written AS (
    INSERT INTO vote_reasons AS v (supervisor, incarnation, virtual_storage, storage, reason)
    SELECT mine.name, mine.incarnation, given.virtual_storage, given.storage, given.reason FROM mine, given
    ON CONFLICT (supervisor, virtual_storage, storage) DO UPDATE
        SET reason = excluded.reason, incarnation = excluded.incarnation
        WHERE (v.reason, v.incarnation) IS DISTINCT FROM (excluded.reason, excluded.incarnation)
)
SELECT EXISTS (SELECT FROM mine)::text AS document";

const DETAILS: &str = "\
SELECT json_build_object(
    'supervisors', (SELECT coalesce(json_agg(json_build_object(
            'name', name, 'incarnation', incarnation, 'version', version, 'address', address,
            'recused', recused_reason,
            'reasons', (SELECT coalesce(json_agg(json_build_array(virtual_storage, storage, reason)), '[]')
                FROM vote_reasons v WHERE v.supervisor = s.name AND v.incarnation = s.incarnation))
        ORDER BY name), '[]') FROM supervisors s),
    'storages', (SELECT coalesce(json_agg(json_build_array(virtual_storage, storage, priority,
            draining AND coalesce(draining_until > statement_timestamp(), true))), '[]')
        FROM storages))::text AS document";

#[derive(Deserialize)]
struct DetailsDoc {
    supervisors: Vec<SupervisorDoc>,
    storages: Vec<StorageDoc>,
}

#[derive(Deserialize)]
struct StorageDoc {
    virtual_storage: String,
    storage: String,
    priority: i32,
    draining: bool,
}

#[derive(Deserialize)]
struct SupervisorDoc {
    name: String,
    incarnation: Incarnation,
    version: Option<String>,
    address: Option<String>,
    recused: Option<String>,
    reasons: Vec<ReasonDoc>,
}

#[derive(Deserialize)]
struct ReasonDoc {
    virtual_storage: String,
    storage: String,
    reason: String,
}

impl From<DetailsDoc> for ClusterDetails {
    fn from(doc: DetailsDoc) -> ClusterDetails {
        let supervisor = |doc: SupervisorDoc| {
            let SupervisorDoc { name, incarnation, version, address, recused, reasons } = doc;
            let reasons: BTreeMap<NodeId, String> = reasons
                .into_iter()
                .filter_map(|row| Some((parse_node(&row.virtual_storage, &row.storage)?, row.reason)))
                .collect();
            Some(SupervisorDetails { name: name.parse().ok()?, incarnation, version, address, recused, reasons })
        };
        let storages =
            doc.storages.into_iter().filter_map(|StorageDoc { virtual_storage, storage, priority, draining }| {
                Some((
                    parse_node(&virtual_storage, &storage)?,
                    StorageAttributes { priority, draining, penalised: false },
                ))
            });
        ClusterDetails {
            supervisors: doc.supervisors.into_iter().filter_map(supervisor).collect(),
            storages: storages.collect(),
        }
    }
}

/// One pass over the repositories and one over the replicas, both in order of id.
const PLACEMENTS: &str = "\
WITH marked AS MATERIALIZED (
    SELECT (job ->> 'repository_id')::bigint AS repository_id, job ->> 'target_node_storage' AS storage
    FROM replication_queue
    WHERE state NOT IN ('completed', 'dead', 'cancelled') AND job ->> 'change' = 'delete_replica'
      AND job ->> 'repository_id' IS NOT NULL AND job ->> 'target_node_storage' IS NOT NULL
)
SELECT virtual_storage, \"primary\", replicas, up_to_date, count(*) AS repositories FROM (
    SELECT r.virtual_storage, r.\"primary\", count(s.storage) AS replicas,
        string_agg(s.storage, chr(31) ORDER BY s.storage) FILTER (WHERE s.generation = r.generation
            AND (s.repository_id, s.storage::text) NOT IN (SELECT repository_id, storage FROM marked)) AS up_to_date
    FROM repositories r LEFT JOIN storage_repositories s ON s.repository_id = r.repository_id
    GROUP BY r.repository_id) AS each_one
GROUP BY virtual_storage, \"primary\", replicas, up_to_date";

/// Grouped by ten seconds; `merge` joins the groups of one failover. The volatile `clock_timestamp()` would rule out the index on `at`.
const CHANGES: &str = "\
WITH recent AS (
    SELECT * FROM primary_changes WHERE previous IS NOT NULL AND at > statement_timestamp() - $1 * interval '1 millisecond'
      AND at <= CASE WHEN $3 = 0 THEN 'infinity' ELSE statement_timestamp() - $3 * interval '1 millisecond' END
    ORDER BY at DESC LIMIT $2
)
SELECT r.virtual_storage, c.previous, d.why, count(*) AS repositories, min(r.relative_path) AS relative_path,
    quorate_age(min(c.at)) AS first_age, quorate_age(max(c.at)) AS last_age, max(c.epoch) AS epoch,
    json_agg(DISTINCT c.current)::text AS elected, json_agg(DISTINCT d.supervisor)::text AS supervisors,
    CASE WHEN count(*) <= 100 THEN json_agg(DISTINCT c.repository_id)::text END AS ids
FROM recent c LEFT JOIN repositories r USING (repository_id) LEFT JOIN decisions d ON d.id = c.decision
GROUP BY r.virtual_storage, c.previous, d.why, floor(extract(epoch FROM c.at) / 10)
ORDER BY max(c.at) DESC LIMIT $4";

/// Everything whose snapshot is older than others' writes. The server hides from ordinary roles when a transaction of
/// another role began, and before version 17 since when a slot is unused. These count if they are $2 transactions old. A
/// vacuum's own transaction blocks nothing.
const VACUUM_BLOCKER: &str = "\
WITH blockers (description, open_for, transactions) AS (
    SELECT CASE WHEN datname IS NULL THEN format('a query on the standby that connects as user %s (process %s)', usename, pid)
            ELSE format('a transaction of user %s (process %s)', usename, pid) END,
        clock_timestamp() - xact_start, greatest(age(backend_xmin), age(backend_xid))
    FROM pg_stat_activity a
    WHERE pid <> pg_backend_pid() AND (datname = current_database() OR datname IS NULL)
      AND NOT EXISTS (SELECT FROM pg_stat_progress_vacuum v WHERE v.pid = a.pid)
    UNION ALL
    SELECT format('the prepared transaction %L of user %s', gid, owner), clock_timestamp() - prepared, age(transaction)
    FROM pg_prepared_xacts WHERE database = current_database()
    UNION ALL
    SELECT format('the replication slot %s', slot_name),
        clock_timestamp() - (to_jsonb(s) ->> 'inactive_since')::timestamptz, greatest(age(xmin), age(catalog_xmin))
    FROM pg_replication_slots s WHERE database = current_database() OR database IS NULL
)
SELECT description, quorate_micros(open_for) AS open_micros, transactions::bigint FROM blockers
WHERE transactions > 0 AND coalesce(quorate_micros(open_for) >= $1, transactions >= $2)
ORDER BY transactions DESC LIMIT 1";
/// With three supervisors at rest this takes about an hour. Reads are hardly slower before.
const TRANSACTIONS_MIN: i64 = 10_000;

#[derive(QueryableByName)]
struct BlockerRow {
    #[diesel(sql_type = Text)]
    description: String,
    #[diesel(sql_type = Nullable<BigInt>)]
    open_micros: Option<i64>,
    #[diesel(sql_type = BigInt)]
    transactions: i64,
}

impl PostgresStore {
    fn grouped_changes(&self, within: Duration, until: Duration, groups: i64) -> Answer<'_, Vec<ChangeSummary>> {
        let op = StoreOp::RecentChanges;
        let limit = i64::try_from(CHANGES_MAX).unwrap_or(i64::MAX);
        let read = Statement::new(CHANGES).bigint(millis(within)).bigint(limit).bigint(millis(until)).bigint(groups);
        Box::pin(async move {
            let rows = self.load_within(op, Some(self.options.count_timeout), read).await?;
            Ok(merge_groups(rows.into_iter().filter_map(ChangesRow::read).collect()))
        })
    }
}

impl InspectionStore for PostgresStore {
    fn vote_reasons_write<'a>(&'a self, voter: &'a Voter, reasons: &'a BTreeMap<NodeId, String>) -> Answer<'a, bool> {
        let op = StoreOp::VoteReasonsWrite;
        Box::pin(async move {
            let given: Vec<_> = reasons.iter().map(|(node, why)| (&node.virtual_storage, &node.storage, why)).collect();
            let write = Statement::new(REASONS).voter(voter).text(json(op, &given)?);
            self.document(op, write).await
        })
    }

    fn cluster_details(&self) -> Answer<'_, ClusterDetails> {
        Box::pin(async move {
            let details: DetailsDoc = self.document(StoreOp::ClusterDetails, Statement::new(DETAILS)).await?;
            Ok(details.into())
        })
    }

    fn placements(&self) -> Answer<'_, Vec<Placement>> {
        let op = StoreOp::Placements;
        Box::pin(async move {
            let rows = self.load_within(op, Some(self.options.count_timeout), Statement::new(PLACEMENTS)).await?;
            Ok(rows.into_iter().filter_map(PlacementRow::read).collect())
        })
    }

    fn recent_changes(&self, within: Duration) -> Answer<'_, Vec<ChangeSummary>> {
        self.grouped_changes(within, Duration::ZERO, RECENT_GROUPS)
    }

    fn changes_between(&self, within: Duration, until: Duration) -> Answer<'_, Vec<ChangeSummary>> {
        self.grouped_changes(within, until, i64::MAX)
    }

    fn vacuum_blocker(&self, open_for: Duration) -> Answer<'_, Option<VacuumBlocker>> {
        let op = StoreOp::VacuumBlocker;
        let read = Statement::new(VACUUM_BLOCKER).bigint(micros(open_for)).bigint(TRANSACTIONS_MIN);
        Box::pin(async move {
            let Some(BlockerRow { description, open_micros, transactions }) = self.first(op, read).await? else {
                return Ok(None);
            };
            let transactions = transactions.unsigned_abs();
            Ok(Some(VacuumBlocker { description, open_for: open_micros.map(duration), transactions }))
        })
    }

    fn repositories_changed<'a>(&'a self, since: Option<&'a FeedPosition>) -> Answer<'a, Option<ChangedRepositories>> {
        Box::pin(async move { self.changed_repositories(since).await.map(Some) })
    }

    fn repository_groups<'a>(&'a self, of: &'a BTreeSet<RepositoryId>) -> Answer<'a, Vec<RepositoryGroup>> {
        Box::pin(self.groups_of(of))
    }

    fn repository_groups_after(&self, after: Option<RepositoryId>, limit: u32) -> Answer<'_, Vec<RepositoryGroup>> {
        Box::pin(self.groups_after(after, limit))
    }

    fn repositories_search<'a>(&'a self, search: &'a RepositorySearch) -> Answer<'a, Option<Vec<ListedRepository>>> {
        Box::pin(async move { self.search(search).await.map(Some) })
    }
}
