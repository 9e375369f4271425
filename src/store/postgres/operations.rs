//! Planned changes by operators.

use super::{
    PostgresStore,
    dsl::{age, ago, from_now, least, strpos},
    migrations, missing,
    schema::{cluster_events as events, cluster_labels, operations, pauses, storages, write_demands},
};
use crate::rules::{
    ids::{NodeId, SupervisorName, VirtualStorage},
    inspection::{DEMAND_TTL, Stall, WriteDemands},
    labels::{ClusterLabels, LabelChange},
    quorum::WriteQuorum,
};
use crate::store::{
    AddedRepository, Answer, ClusterEvent, EventPage, FailoverPause, Maintenance, NewOperation, NewRepository,
    Operation, OperationSearch, OperationStore, Outcome, StoreOp,
    migration_ledger::Ledger,
    models::{
        duration,
        operations::{
            BY_OPERATOR, EventRow, OperationRow, PauseRow, demands, in_order, label, labels, quorums_text,
            router_stalls, subject,
        },
        page_size, parse_node,
    },
    replication::millis,
    statement::Statement,
};
use diesel::{delete, dsl, insert_into, prelude::*, sql_types::Bool, update};
use futures_util::TryFutureExt;
use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

// Each of these joins two statements for one round trip, which the DSL cannot express.

/// Returns a row only if the operation is new.
const BEGIN: &str = "\
WITH old AS (DELETE FROM operations WHERE at < statement_timestamp() - interval '1 year'),
new AS (
    INSERT INTO operations (id, actor, supervisor, request, reason) VALUES ($1, $2, $3, $4, $5)
    ON CONFLICT (id) DO NOTHING RETURNING id)
SELECT id AS document FROM new";

const DEMAND: &str = "\
WITH expired AS (
    DELETE FROM write_demands WHERE supervisor IN (
        SELECT supervisor FROM write_demands WHERE supervisor NOT IN ('', $1)
        AND at <= clock_timestamp() - $3 * interval '1 millisecond' FOR UPDATE SKIP LOCKED)
), given AS (
    INSERT INTO write_demands (supervisor, quorums) VALUES ($1, $2)
    ON CONFLICT (supervisor) DO UPDATE SET quorums = excluded.quorums, at = excluded.at RETURNING supervisor)
SELECT count(*)::text AS document FROM given";

const MAINTENANCE: &str = "\
SELECT json_build_object(
    'pause', (SELECT json_build_array(quorate_micros(until - statement_timestamp()), actor, reason)
        FROM pauses WHERE until > statement_timestamp()),
    'drains', (SELECT coalesce(json_agg(json_build_array(
            virtual_storage, storage, quorate_micros(draining_until - statement_timestamp()))), '[]')
        FROM storages WHERE draining AND draining_until > statement_timestamp()))::text AS document";

#[derive(Deserialize)]
struct MaintenanceDoc {
    pause: Option<PauseRow>,
    drains: Vec<DrainRow>,
}

#[derive(Deserialize)]
struct DrainRow {
    virtual_storage: String,
    storage: String,
    micros_left: i64,
}

#[dsl::auto_type]
fn operation_rows() -> _ {
    operations::table.select((
        operations::id,
        operations::actor,
        operations::supervisor,
        operations::request,
        operations::reason,
        age(operations::at),
        operations::result,
    ))
}

#[dsl::auto_type]
fn event_rows() -> _ {
    events::table.select((events::id, age(events::at), events::kind, events::subject, events::state, events::details))
}

impl PostgresStore {
    /// The pause in force, for electors.
    pub(super) async fn read_maintenance(&self, op: StoreOp) -> Result<Maintenance, crate::store::StoreError> {
        let read: MaintenanceDoc = self.document(op, Statement::new(MAINTENANCE)).await?;
        let drain = |row: &DrainRow| Some((parse_node(&row.virtual_storage, &row.storage)?, duration(row.micros_left)));
        Ok(Maintenance { pause: read.pause.map(Into::into), drains: read.drains.iter().filter_map(drain).collect() })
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
            let known: OperationRow =
                self.load(op, operation_rows().find(id)).await?.pop().ok_or_else(|| missing(op))?;
            Ok(Some(known.into()))
        })
    }

    fn operation_end<'a>(&'a self, id: &'a str, result: &'a str) -> Answer<'a, ()> {
        let running = operations::table.find(id).filter(operations::result.is_null());
        Box::pin(self.execute(StoreOp::OperationEnd, update(running).set(operations::result.eq(result))).map_ok(drop))
    }

    fn operations(&self, limit: u32) -> Answer<'_, Vec<Operation>> {
        let last = operation_rows().order(operations::at.desc()).limit(page_size(limit));
        self.load_into::<OperationRow, _>(StoreOp::Operations, last)
    }

    fn pause_set<'a>(&'a self, pause: Option<&'a FailoverPause>) -> Answer<'a, ()> {
        let Some(FailoverPause { left, actor, reason }) = pause else {
            return Box::pin(self.execute(StoreOp::PauseSet, delete(pauses::table)).map_ok(drop));
        };
        let row = (pauses::until.eq(from_now(*left)), pauses::actor.eq(actor), pauses::reason.eq(reason));
        let set = insert_into(pauses::table).values(row).on_conflict(pauses::single).do_update().set(row);
        Box::pin(self.execute(StoreOp::PauseSet, set).map_ok(drop))
    }

    fn drain_for<'a>(&'a self, node: &'a NodeId, lasting: Duration) -> Answer<'a, ()> {
        let key = (storages::virtual_storage.eq(&node.virtual_storage), storages::storage.eq(&node.storage));
        let drain = (storages::draining.eq(true), storages::draining_until.eq(from_now(lasting).nullable()));
        let insert = insert_into(storages::table).values((key, drain)).on_conflict(storages::table.primary_key());
        Box::pin(self.execute(StoreOp::DrainFor, insert.do_update().set(drain)).map_ok(drop))
    }

    fn admit_first_release(&self) -> Answer<'_, ()> {
        let admitted = migrations::rewrite_ledger(&self.session, &self.options, Ledger::sql_to_admit_first_release);
        Box::pin(admitted.map_err(|error| error.during(StoreOp::AdmitFirstRelease)))
    }

    fn leave_diesel_table(&self) -> Answer<'_, ()> {
        Box::pin(migrations::rewrite_ledger(&self.session, &self.options, |ledger| {
            Ok(ledger.sql_to_leave_diesel_table())
        }))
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
        let mut query = operation_rows().filter(operations::at.ge(ago(search.within))).into_boxed();
        if let Some(before) = &search.before {
            let began = || operations::table.find(before).select(operations::at).into_boxed().single_value();
            let at = operations::at.nullable();
            query = query.filter(at.le(began()).and(at.lt(began()).or(operations::id.lt(before))));
        }
        if !search.until.is_zero() {
            query = query.filter(operations::at.le(ago(search.until)));
        }
        if let Some(text) = &search.containing {
            query = query.filter(strpos(operations::request, text).gt(0));
        }
        if !search.records {
            query = query.filter(dsl::sql::<Bool>(BY_OPERATOR));
        }
        let query = query.order((operations::at.desc(), operations::id.desc())).limit(page_size(search.limit));
        self.load_into::<OperationRow, _>(StoreOp::Operations, query)
    }

    fn labels(&self) -> Answer<'_, ClusterLabels> {
        Box::pin(self.load(StoreOp::Labels, cluster_labels::table).map_ok(labels))
    }

    fn label_set<'a>(&'a self, change: &'a LabelChange) -> Answer<'a, ()> {
        let (label, (virtual_storage, storage), value) = label(change);
        let Some(value) = value.map(|value| cluster_labels::value.eq(value)) else {
            let row = cluster_labels::table.find((label, virtual_storage, storage));
            return Box::pin(self.execute(StoreOp::Labels, delete(row)).map_ok(drop));
        };
        let node = (cluster_labels::virtual_storage.eq(virtual_storage), cluster_labels::storage.eq(storage));
        let insert = insert_into(cluster_labels::table).values((cluster_labels::label.eq(label), node, value));
        let set = insert.on_conflict(cluster_labels::table.primary_key()).do_update().set(value);
        Box::pin(self.execute(StoreOp::Labels, set).map_ok(drop))
    }

    fn write_demands(&self) -> Answer<'_, WriteDemands> {
        let current = write_demands::table
            .filter(write_demands::supervisor.eq("").or(write_demands::at.gt(ago(DEMAND_TTL))))
            .select((write_demands::supervisor, write_demands::quorums));
        Box::pin(self.load(StoreOp::WriteDemands, current).map_ok(demands))
    }

    fn write_demand_set<'a>(
        &'a self,
        by: Option<&'a SupervisorName>,
        quorums: &'a BTreeSet<WriteQuorum>,
    ) -> Answer<'a, bool> {
        let set = Statement::new(DEMAND).text(by.map_or("", SupervisorName::as_str)).text(quorums_text(quorums));
        Box::pin(async { self.ask(StoreOp::WriteDemands, set.bigint(millis(DEMAND_TTL))).await.map(|_| true) })
    }

    fn router_stalls(&self) -> Answer<'_, BTreeMap<String, Vec<Stall>>> {
        let current = write_demands::table
            .filter(write_demands::stalls_at.assume_not_null().gt(ago(Stall::TTL)))
            .select((write_demands::supervisor, write_demands::stalls));
        Box::pin(self.load(StoreOp::WriteDemands, current).map_ok(router_stalls))
    }

    fn router_stalls_set<'a>(&'a self, by: &'a SupervisorName, stalls: &'a [Stall]) -> Answer<'a, ()> {
        let row = (
            write_demands::stalls.eq(serde_json::json!(stalls).to_string()),
            write_demands::stalls_at.eq(ago(Duration::ZERO).nullable()),
        );
        let set = update(write_demands::table.find(by.to_string())).set(row);
        Box::pin(self.execute(StoreOp::WriteDemands, set).map_ok(drop))
    }

    fn verdict_record<'a>(&'a self, node: &'a NodeId, is_healthy: bool) -> Answer<'a, bool> {
        let state = if is_healthy { "healthy" } else { "unhealthy" };
        let record = Statement::new("SELECT quorate_event_add('node', $1, $2, '{}')::text AS document");
        Box::pin(self.document(StoreOp::Events, record.text(subject(node)).text(state)))
    }

    fn events(&self, after: Option<i64>, limit: u32) -> Answer<'_, Option<EventPage>> {
        let after = after.unwrap_or(i64::MAX);
        // Without new events this reads the last one, whose id is the position.
        let last = events::table.select(dsl::max(events::id)).into_boxed().single_value();
        let page = event_rows()
            .filter(events::id.ge(least(after.saturating_add(1), last)))
            .order(events::id)
            .limit(page_size(limit));
        Box::pin(self.load(StoreOp::Events, page).map_ok(move |mut rows: Vec<EventRow>| {
            let next = rows.last().map_or(0, |last| last.id);
            rows.retain(|row| row.id > after);
            Some(EventPage::new(in_order(rows), next))
        }))
    }

    fn recent_events(&self, within: Duration) -> Answer<'_, Vec<ClusterEvent>> {
        let recent = event_rows().filter(events::at.ge(ago(within))).order(events::at.desc()).limit(1_000);
        Box::pin(self.load(StoreOp::Events, recent).map_ok(in_order))
    }

    fn repositories_add<'a>(
        &'a self,
        virtual_storage: &'a VirtualStorage,
        new: &'a [NewRepository],
    ) -> Answer<'a, Option<Outcome<Vec<AddedRepository>>>> {
        Box::pin(async move { self.add_repositories(virtual_storage, new).await.map(Some) })
    }
}
