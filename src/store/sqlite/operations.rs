//! Planned changes by operators.

use super::{
    SqliteStore,
    dsl::{DAY, Now, RowId, ifnull, instr, now},
    migrations,
    repositories::update_storage,
    schema::{cluster_events as events, cluster_labels, operations, pauses, storages, write_demands},
    snapshot::StorageRecord,
};
use crate::{
    rules::{
        ids::{NodeId, SupervisorName, VirtualStorage},
        inspection::{DEMAND_TTL, Stall, WriteDemands},
        labels::{ClusterLabels, LabelChange},
        quorum::WriteQuorum,
    },
    store::{
        AddedRepository, Answer, ClusterEvent, EventPage, FailoverPause, Maintenance, NewOperation, NewRepository,
        Operation, OperationSearch, OperationStore, Outcome, StorageChange, StoreOp,
        models::{
            duration,
            operations::{
                BY_OPERATOR, EventRow, OperationRow, PauseRow, demands, in_order, label, labels, quorums_text,
                router_stalls, subject,
            },
            page_size, parse_node,
        },
        replication::millis,
    },
};
use diesel::{delete, dsl, insert_into, prelude::*, replace_into, sql_types::Bool, update};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

#[dsl::auto_type]
fn operation_rows() -> _ {
    operations::table.select((
        operations::id,
        operations::actor,
        operations::supervisor,
        operations::request,
        operations::reason,
        (Now - operations::at) * 1_000_i64,
        operations::result,
    ))
}

#[dsl::auto_type]
fn event_rows() -> _ {
    let age = (Now - events::at) * 1_000_i64;
    events::table.select((events::id, age, events::kind, events::subject, events::state, events::details))
}

fn search_operations(conn: &mut SqliteConnection, search: &OperationSearch) -> QueryResult<Vec<Operation>> {
    let mut query = operation_rows().filter(operations::at.ge(Now - millis(search.within))).into_boxed();
    // One upper bound: SQLite would use only the first of two for the index.
    let mut latest = if search.until.is_zero() { i64::MAX } else { now(conn)? - millis(search.until) };
    if let Some(before) = &search.before {
        let position = operations::table.find(before).select((operations::at, RowId));
        let Some((at, row)) = position.get_result::<(i64, i64)>(conn).optional()? else { return Ok(Vec::new()) };
        latest = latest.min(at);
        query = query.filter(operations::at.lt(at).or(RowId.lt(row)));
    }
    query = query.filter(operations::at.le(latest));
    if let Some(text) = &search.containing {
        query = query.filter(instr(operations::request, text).gt(0));
    }
    if !search.records {
        query = query.filter(dsl::sql::<Bool>(BY_OPERATOR));
    }
    let query = query.order((operations::at.desc(), RowId.desc())).limit(page_size(search.limit));
    Ok(query.load::<OperationRow>(conn)?.into_iter().map(Into::into).collect())
}

pub(super) fn read_pause(conn: &mut SqliteConnection) -> QueryResult<Option<FailoverPause>> {
    let columns = ((pauses::until - Now) * 1_000, pauses::actor, pauses::reason);
    pauses::table.filter(pauses::until.gt(Now)).select(columns).get_result::<PauseRow>(conn).map(Into::into).optional()
}

impl OperationStore for SqliteStore {
    fn operation_begin<'a>(&'a self, new: &'a NewOperation) -> Answer<'a, Option<Operation>> {
        let new = new.clone();
        self.write(StoreOp::OperationBegin, move |conn| {
            delete(operations::table.filter(operations::at.lt(Now - 365 * DAY))).execute(conn)?;
            if let Some(known) = operation_rows().find(&new.id).get_result::<OperationRow>(conn).optional()? {
                return Ok(Some(known.into()));
            }
            let row = (
                operations::id.eq(new.id),
                operations::at.eq(Now),
                operations::actor.eq(new.actor),
                operations::supervisor.eq(new.supervisor),
                operations::request.eq(new.request),
                operations::reason.eq(new.reason),
            );
            insert_into(operations::table).values(row).execute(conn).map(|_| None)
        })
    }

    fn operation_end<'a>(&'a self, id: &'a str, result: &'a str) -> Answer<'a, ()> {
        let running = operations::table.find(id.to_owned()).filter(operations::result.is_null());
        let end = update(running).set(operations::result.eq(result.to_owned()));
        self.write(StoreOp::OperationEnd, |conn| end.execute(conn).map(drop))
    }

    fn operations(&self, limit: u32) -> Answer<'_, Vec<Operation>> {
        let last = operation_rows().order((operations::at.desc(), RowId.desc())).limit(page_size(limit));
        self.read(StoreOp::Operations, move |conn| {
            Ok(last.load::<OperationRow>(conn)?.into_iter().map(Into::into).collect())
        })
    }

    fn pause_set<'a>(&'a self, pause: Option<&'a FailoverPause>) -> Answer<'a, ()> {
        let pause = pause.cloned();
        self.write(StoreOp::PauseSet, |conn| match pause {
            Some(FailoverPause { left, actor, reason }) => {
                let row = (pauses::until.eq(Now + millis(left)), pauses::actor.eq(actor), pauses::reason.eq(reason));
                replace_into(pauses::table).values((pauses::single.eq(1), row)).execute(conn).map(drop)
            }
            None => delete(pauses::table).execute(conn).map(drop),
        })
    }

    fn drain_for<'a>(&'a self, node: &'a NodeId, lasting: Duration) -> Answer<'a, ()> {
        let node = node.clone();
        self.write(StoreOp::DrainFor, move |conn| {
            update_storage(conn, &node, StorageChange { priority: None, draining: Some(true) })?;
            let until = storages::draining_until.eq((Now + millis(lasting)).nullable());
            update(storages::table.find((node.virtual_storage, node.storage))).set(until).execute(conn).map(drop)
        })
    }

    fn admit_first_release(&self) -> Answer<'_, ()> {
        self.write(StoreOp::AdmitFirstRelease, migrations::admit_first_release)
    }

    fn leave_diesel_table(&self) -> Answer<'_, ()> {
        self.write(StoreOp::Migrate, migrations::leave_diesel_table)
    }

    fn maintenance(&self) -> Answer<'_, Maintenance> {
        self.read_snapshot(StoreOp::Maintenance, |conn| {
            let now = now(conn)?;
            let drains = StorageRecord::query().filter(storages::draining.and(storages::draining_until.gt(now)));
            let drains = drains.load(conn)?.into_iter().filter_map(|row| {
                let left = duration((row.draining_until? - now).saturating_mul(1_000));
                Some((parse_node(&row.virtual_storage, &row.storage)?, left))
            });
            Ok(Maintenance { pause: read_pause(conn)?, drains: drains.collect() })
        })
    }

    fn operations_search<'a>(&'a self, search: &'a OperationSearch) -> Answer<'a, Vec<Operation>> {
        let search = search.clone();
        self.read_snapshot(StoreOp::Operations, move |conn| search_operations(conn, &search))
    }

    fn labels(&self) -> Answer<'_, ClusterLabels> {
        self.read(StoreOp::Labels, |conn| cluster_labels::table.load(conn).map(labels))
    }

    fn label_set<'a>(&'a self, change: &'a LabelChange) -> Answer<'a, ()> {
        let change = change.clone();
        self.write(StoreOp::Labels, move |conn| {
            let (label, (virtual_storage, storage), value) = label(&change);
            let Some(value) = value else {
                return delete(cluster_labels::table.find((label, virtual_storage, storage))).execute(conn).map(drop);
            };
            let node = (cluster_labels::virtual_storage.eq(virtual_storage), cluster_labels::storage.eq(storage));
            let row = (cluster_labels::label.eq(label), node, cluster_labels::value.eq(value));
            replace_into(cluster_labels::table).values(row).execute(conn).map(drop)
        })
    }

    fn write_demands(&self) -> Answer<'_, WriteDemands> {
        let current = write_demands::table
            .filter(write_demands::supervisor.eq("").or(write_demands::at.gt(Now - millis(DEMAND_TTL))))
            .select((write_demands::supervisor, write_demands::quorums));
        self.read(StoreOp::WriteDemands, move |conn| current.load(conn).map(demands))
    }

    fn write_demand_set<'a>(
        &'a self,
        by: Option<&'a SupervisorName>,
        quorums: &'a BTreeSet<WriteQuorum>,
    ) -> Answer<'a, bool> {
        let supervisor = write_demands::supervisor.eq(by.map(ToString::to_string).unwrap_or_default());
        let row = (supervisor, write_demands::quorums.eq(quorums_text(quorums)), write_demands::at.eq(Now));
        self.write(StoreOp::WriteDemands, |conn| {
            let is_expired = write_demands::supervisor.ne("").and(write_demands::at.le(Now - millis(DEMAND_TTL)));
            delete(write_demands::table.filter(is_expired)).execute(conn)?;
            let insert = insert_into(write_demands::table).values(row.clone());
            insert.on_conflict(write_demands::supervisor).do_update().set(row).execute(conn).map(|_| true)
        })
    }

    fn router_stalls(&self) -> Answer<'_, BTreeMap<String, Vec<Stall>>> {
        let current = write_demands::table
            .filter(write_demands::stalls_at.assume_not_null().gt(Now - millis(Stall::TTL)))
            .select((write_demands::supervisor, write_demands::stalls));
        self.read(StoreOp::WriteDemands, move |conn| current.load(conn).map(router_stalls))
    }

    fn router_stalls_set<'a>(&'a self, by: &'a SupervisorName, stalls: &'a [Stall]) -> Answer<'a, ()> {
        let row = (
            write_demands::stalls.eq(serde_json::json!(stalls).to_string()),
            write_demands::stalls_at.eq(Now.nullable()),
        );
        let set = update(write_demands::table.find(by.to_string())).set(row);
        self.write(StoreOp::WriteDemands, |conn| set.execute(conn).map(drop))
    }

    fn verdict_record<'a>(&'a self, node: &'a NodeId, is_healthy: bool) -> Answer<'a, bool> {
        let state = if is_healthy { "healthy" } else { "unhealthy" };
        let subject = events::subject.eq(subject(node));
        self.write(StoreOp::Events, move |conn| {
            delete(events::table.filter(events::at.lt(Now - 30 * DAY))).execute(conn)?;
            let verdicts = events::table.filter(events::kind.eq("node").and(&subject)).select(events::state);
            let last: Option<String> = verdicts.order(events::id.desc()).first(conn).optional()?;
            if last.as_deref().unwrap_or("healthy") == state {
                return Ok(false);
            }
            let row = (events::kind.eq("node"), subject, events::state.eq(state), events::details.eq("{}"));
            insert_into(events::table).values(row).execute(conn).map(|_| true)
        })
    }

    fn events(&self, after: Option<i64>, limit: u32) -> Answer<'_, Option<EventPage>> {
        self.read_snapshot(StoreOp::Events, move |conn| {
            let later = event_rows().filter(events::id.gt(after.unwrap_or(i64::MAX)));
            let rows: Vec<EventRow> = later.order(events::id).limit(page_size(limit)).load(conn)?;
            let next = match rows.last() {
                Some(last) => last.id,
                None => events::table.select(ifnull(dsl::max(events::id), 0)).get_result(conn)?,
            };
            Ok(Some(EventPage::new(in_order(rows), next)))
        })
    }

    fn recent_events(&self, within: Duration) -> Answer<'_, Vec<ClusterEvent>> {
        let recent = event_rows().filter(events::at.ge(Now - millis(within))).order(events::at.desc()).limit(1_000);
        self.read(StoreOp::Events, move |conn| recent.load(conn).map(in_order))
    }

    fn repositories_add<'a>(
        &'a self,
        _virtual_storage: &'a VirtualStorage,
        new: &'a [NewRepository],
    ) -> Answer<'a, Option<Outcome<Vec<AddedRepository>>>> {
        Box::pin(async move { Ok(Some(Outcome::Done(self.import(new).await?))) })
    }
}
