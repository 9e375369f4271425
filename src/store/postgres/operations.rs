//! Planned changes by operators.

use super::{PostgresStore, migrations};
use crate::rules::{
    ids::{NodeId, SupervisorName, VirtualStorage},
    inspection::{DEMAND_TTL, WriteDemands},
    labels::{ClusterLabels, LabelChange},
    quorum::WriteQuorum,
};
use crate::store::{
    AddedRepository, Answer, ClusterEvent, EventPage, FailoverPause, Maintenance, NewOperation, NewRepository,
    Operation, OperationSearch, OperationStore, Outcome, StoreOp,
    events::{EventsDoc, label, labels, subject},
    operations::{FIRST_RELEASE, MaintenanceDoc, OperationRow, demands, quorums_text},
    replication::millis,
    rows,
    statement::Statement,
};
use std::{collections::BTreeSet, time::Duration};

/// Returns a row only if the operation is new.
const BEGIN: &str = "\
WITH old AS (DELETE FROM operations WHERE at < clock_timestamp() - interval '1 year'),
new AS (
    INSERT INTO operations (id, actor, supervisor, request, reason) VALUES ($1, $2, $3, $4, $5)
    ON CONFLICT (id) DO NOTHING RETURNING id)
SELECT id AS document FROM new";
const END: &str = "\
WITH ended AS (UPDATE operations SET result = $2 WHERE id = $1 AND result IS NULL RETURNING id)
SELECT count(*)::text AS document FROM ended";

macro_rules! operation {
    () => {
        "json_build_array(id, actor, supervisor, request, reason, quorate_age(at), result)"
    };
}
const ONE: &str = concat!("SELECT ", operation!(), "::text AS document FROM operations WHERE id = $1");
const LAST: &str = concat!(
    "SELECT coalesce(json_agg(",
    operation!(),
    " ORDER BY at DESC), '[]')::text AS document FROM (SELECT * FROM operations ORDER BY at DESC LIMIT $1) AS last"
);

/// The last operations between $2 and $3 milliseconds ago, that follow the one with id $4 and whose request contains $5.
macro_rules! recent {
    ($condition:literal) => {
        concat!(
            "SELECT coalesce(json_agg(",
            operation!(),
            " ORDER BY at DESC, id DESC), '[]')::text AS document FROM (
    SELECT * FROM operations WHERE at >= statement_timestamp() - $2 * interval '1 millisecond'
      AND at <= least((SELECT at FROM operations WHERE id = $4),
                      CASE WHEN $3 = 0 THEN 'infinity' ELSE statement_timestamp() - $3 * interval '1 millisecond' END)
      AND ($4 IS NULL OR (at, id) < ((SELECT at FROM operations WHERE id = $4), $4)) AND strpos(request, $5) > 0",
            $condition,
            " ORDER BY at DESC, id DESC LIMIT $1) AS last"
        )
    };
}
const RECENT: &str = recent!("");
/// As the index `operations_of_operators` has it.
const OF_OPERATORS: &str =
    recent!(" AND substr(request, 1, 5) <> 'repo ' AND substr(request, 1, 25) <> '{\"operation\":{\"do\":\"repo-'");

const LABELS: &str = "SELECT coalesce(json_agg(json_build_array(label, virtual_storage, storage, value)), '[]')::text \
                      AS document FROM cluster_labels";
const LABEL: &str = "\
WITH given AS (
    INSERT INTO cluster_labels (label, virtual_storage, storage, value) VALUES ($1, $2, $3, $4)
    ON CONFLICT (label, virtual_storage, storage) DO UPDATE SET value = excluded.value RETURNING label)
SELECT count(*)::text AS document FROM given";
const NO_LABEL: &str = "\
WITH gone AS (DELETE FROM cluster_labels WHERE label = $1 AND virtual_storage = $2 AND storage = $3 RETURNING label)
SELECT count(*)::text AS document FROM gone";

const DEMANDS: &str = "\
SELECT coalesce(json_agg(json_build_array(supervisor, quorums)), '[]')::text AS document FROM write_demands
WHERE supervisor = '' OR at > clock_timestamp() - $1 * interval '1 millisecond'";
const DEMAND: &str = "\
WITH expired AS (
    DELETE FROM write_demands WHERE supervisor IN (
        SELECT supervisor FROM write_demands WHERE supervisor NOT IN ('', $1)
        AND at <= clock_timestamp() - $3 * interval '1 millisecond' FOR UPDATE SKIP LOCKED)
), given AS (
    INSERT INTO write_demands (supervisor, quorums) VALUES ($1, $2)
    ON CONFLICT (supervisor) DO UPDATE SET quorums = excluded.quorums, at = excluded.at RETURNING supervisor)
SELECT count(*)::text AS document FROM given";

macro_rules! events {
    ($page:literal, $last:literal) => {
        concat!(
            "SELECT json_build_object('events', coalesce(json_agg(json_build_array(id, quorate_age(at), kind, subject, state, \
             details) ORDER BY id), '[]'), 'last', ",
            $last,
            ")::text AS document FROM (SELECT * FROM cluster_events ",
            $page,
            ") AS page"
        )
    };
}
const EVENTS: &str = events!(
    "WHERE id > $1 ORDER BY id LIMIT $2",
    "CASE WHEN count(*) = $2 THEN max(id) ELSE (SELECT coalesce(max(id), 0) FROM cluster_events) END"
);
const RECENT_EVENTS: &str =
    events!("WHERE at >= clock_timestamp() - $1 * interval '1 millisecond' ORDER BY at DESC LIMIT 1000", "0");

const PAUSE: &str = "\
WITH begun AS (
    INSERT INTO pauses (until, actor, reason) VALUES (clock_timestamp() + $1 * interval '1 millisecond', $2, $3)
    ON CONFLICT (single) DO UPDATE SET until = excluded.until, actor = excluded.actor, reason = excluded.reason RETURNING single)
SELECT count(*)::text AS document FROM begun";
const RESUME: &str = "WITH ended AS (DELETE FROM pauses RETURNING single) SELECT count(*)::text AS document FROM ended";

const DRAIN: &str = "\
WITH drained AS (
    INSERT INTO storages (virtual_storage, storage, draining, draining_until)
    VALUES ($1, $2, true, clock_timestamp() + $3 * interval '1 millisecond')
    ON CONFLICT (virtual_storage, storage) DO UPDATE SET draining = true, draining_until = excluded.draining_until
    RETURNING storage)
SELECT count(*)::text AS document FROM drained";

const HIDE_MIGRATIONS: &str = "\
WITH later AS (DELETE FROM __diesel_schema_migrations WHERE version > $1 RETURNING version),
hidden AS (INSERT INTO later_migrations SELECT version FROM later ON CONFLICT DO NOTHING RETURNING version)
SELECT count(*)::text AS document FROM hidden";

const MAINTENANCE: &str = "\
SELECT json_build_object(
    'pause', (SELECT json_build_array(quorate_micros(until - statement_timestamp()), actor, reason)
        FROM pauses WHERE until > statement_timestamp()),
    'drains', (SELECT coalesce(json_agg(json_build_array(
            virtual_storage, storage, quorate_micros(draining_until - statement_timestamp()))), '[]')
        FROM storages WHERE draining AND draining_until > statement_timestamp()))::text AS document";

impl PostgresStore {
    /// The pause in force, for electors.
    pub(super) async fn read_maintenance(&self, op: StoreOp) -> Result<Maintenance, crate::store::StoreError> {
        let read: MaintenanceDoc = self.document(op, Statement::new(MAINTENANCE)).await?;
        Ok(read.into())
    }
}

impl OperationStore for PostgresStore {
    fn operation_begin<'a>(&'a self, new: &'a NewOperation) -> Answer<'a, Option<Operation>> {
        let op = StoreOp::OperationBegin;
        let NewOperation { id, actor, supervisor, request, reason } = new;
        let begin = Statement::new(BEGIN).text(id).text(actor).text(supervisor.as_str()).text(request).text(reason);
        Box::pin(async move {
            if self.ask(op, begin).await?.is_some() {
                return Ok(None);
            }
            let known: OperationRow = self.document(op, Statement::new(ONE).text(id)).await?;
            Ok(Some(known.into()))
        })
    }

    fn operation_end<'a>(&'a self, id: &'a str, result: &'a str) -> Answer<'a, ()> {
        let end = Statement::new(END).text(id).text(result);
        Box::pin(async move { self.ask(StoreOp::OperationEnd, end).await.map(drop) })
    }

    fn operations(&self, limit: u32) -> Answer<'_, Vec<Operation>> {
        let op = StoreOp::Operations;
        let read = Statement::new(LAST).bigint(i64::from(limit.clamp(1, 1_000)));
        Box::pin(async move {
            let last: Vec<OperationRow> = rows::decode(op, &self.answer(op, read).await?)?;
            Ok(last.into_iter().map(Operation::from).collect())
        })
    }

    fn pause_set<'a>(&'a self, pause: Option<&'a FailoverPause>) -> Answer<'a, ()> {
        let set = match pause {
            Some(FailoverPause { left, actor, reason }) => {
                Statement::new(PAUSE).bigint(millis(*left)).text(actor).text(reason)
            }
            None => Statement::new(RESUME),
        };
        Box::pin(async move { self.ask(StoreOp::PauseSet, set).await.map(drop) })
    }

    fn drain_for<'a>(&'a self, node: &'a NodeId, lasting: Duration) -> Answer<'a, ()> {
        let drain = Statement::new(DRAIN).node(node).bigint(millis(lasting));
        Box::pin(async move { self.ask(StoreOp::DrainFor, drain).await.map(drop) })
    }

    fn admit_first_release(&self) -> Answer<'_, ()> {
        let hide = Statement::new(HIDE_MIGRATIONS).text(FIRST_RELEASE);
        Box::pin(async move { self.ask(StoreOp::AdmitFirstRelease, hide).await.map(drop) })
    }

    fn praefect_restore(&self) -> Answer<'_, ()> {
        Box::pin(async {
            let restored = migrations::revert(&self.session, &self.options).await;
            restored.map_err(|error| error.during(StoreOp::PraefectRestore))
        })
    }

    fn maintenance(&self) -> Answer<'_, Maintenance> {
        Box::pin(self.read_maintenance(StoreOp::Maintenance))
    }

    fn operations_search<'a>(&'a self, search: &'a OperationSearch) -> Answer<'a, Vec<Operation>> {
        let op = StoreOp::Operations;
        let sql = if search.records { RECENT } else { OF_OPERATORS };
        let read = Statement::new(sql).bigint(i64::from(search.limit.clamp(1, 1_000))).bigint(millis(search.within));
        let read = read.bigint(millis(search.until)).optional_text(search.before.as_deref());
        let read = read.text(search.containing.as_deref().unwrap_or_default());
        Box::pin(async move {
            let found: Vec<OperationRow> = rows::decode(op, &self.answer(op, read).await?)?;
            Ok(found.into_iter().map(Operation::from).collect())
        })
    }

    fn labels(&self) -> Answer<'_, ClusterLabels> {
        Box::pin(async { Ok(labels(self.document(StoreOp::Labels, Statement::new(LABELS)).await?)) })
    }

    fn label_set<'a>(&'a self, change: &'a LabelChange) -> Answer<'a, ()> {
        let (label, node, value) = label(change);
        let sql = if value.is_some() { LABEL } else { NO_LABEL };
        let set = Statement::new(sql).text(label).text(node.0).text(node.1);
        let set = value.into_iter().fold(set, Statement::text);
        Box::pin(async move { self.ask(StoreOp::Labels, set).await.map(drop) })
    }

    fn write_demands(&self) -> Answer<'_, WriteDemands> {
        let read = Statement::new(DEMANDS).bigint(millis(DEMAND_TTL));
        Box::pin(async { Ok(demands(self.document(StoreOp::WriteDemands, read).await?)) })
    }

    fn write_demand_set<'a>(
        &'a self,
        by: Option<&'a SupervisorName>,
        quorums: &'a BTreeSet<WriteQuorum>,
    ) -> Answer<'a, bool> {
        let set = Statement::new(DEMAND).text(by.map_or("", SupervisorName::as_str)).text(quorums_text(quorums));
        Box::pin(async { self.ask(StoreOp::WriteDemands, set.bigint(millis(DEMAND_TTL))).await.map(|_| true) })
    }

    fn verdict_record<'a>(&'a self, node: &'a NodeId, is_healthy: bool) -> Answer<'a, bool> {
        let state = if is_healthy { "healthy" } else { "unhealthy" };
        let record = Statement::new("SELECT quorate_event_add('node', $1, $2, '{}')::text AS document");
        Box::pin(self.document(StoreOp::Events, record.text(subject(node)).text(state)))
    }

    fn events(&self, after: Option<i64>, limit: u32) -> Answer<'_, Option<EventPage>> {
        let read = Statement::new(EVENTS).bigint(after.unwrap_or(i64::MAX)).bigint(i64::from(limit.clamp(1, 1_000)));
        Box::pin(async move { Ok(Some(self.document::<EventsDoc>(StoreOp::Events, read).await?.into())) })
    }

    fn recent_events(&self, within: Duration) -> Answer<'_, Vec<ClusterEvent>> {
        let read = Statement::new(RECENT_EVENTS).bigint(millis(within));
        Box::pin(async move { Ok(EventPage::from(self.document::<EventsDoc>(StoreOp::Events, read).await?).events) })
    }

    fn repositories_add<'a>(
        &'a self,
        virtual_storage: &'a VirtualStorage,
        new: &'a [NewRepository],
    ) -> Answer<'a, Option<Outcome<Vec<AddedRepository>>>> {
        Box::pin(async move { self.add_repositories(virtual_storage, new).await.map(Some) })
    }
}
