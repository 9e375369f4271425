//! Planned changes by operators.

use super::{
    SqliteStore,
    query::{Statement, document, execute, now, optional},
    repositories::update_storage,
};
use crate::{
    rules::{
        ids::{NodeId, SupervisorName, VirtualStorage},
        inspection::{DEMAND_TTL, WriteDemands},
        labels::{ClusterLabels, LabelChange},
        quorum::WriteQuorum,
    },
    store::{
        AddedRepository, Answer, ClusterEvent, EventPage, FailoverPause, Maintenance, NewOperation, NewRepository,
        Operation, OperationSearch, OperationStore, Outcome, StorageChange, StoreOp,
        events::{EventsDoc, label, labels, subject},
        operations::{FIRST_RELEASE, MaintenanceDoc, OperationRow, demands, quorums_text},
        replication::millis,
    },
};
use std::{collections::BTreeSet, time::Duration};

macro_rules! operation {
    () => {
        concat!("json_array(id, actor, supervisor, request, reason, (", now!(), " - at) * 1000, result)")
    };
}
const BEGIN: &str = concat!(
    "INSERT INTO operations (id, at, actor, supervisor, request, reason) VALUES (?1, ",
    now!(),
    ", ?2, ?3, ?4, ?5) ON CONFLICT (id) DO NOTHING"
);
const PRUNE: &str = concat!("DELETE FROM operations WHERE at < ", now!(), " - 365 * 86400000");
const ONE: &str = concat!("SELECT ", operation!(), " AS document FROM operations WHERE id = ?1");
const LAST: &str = concat!(
    "SELECT json_group_array(json(document)) AS document FROM (SELECT ",
    operation!(),
    " AS document FROM operations ORDER BY at DESC, rowid DESC LIMIT ?1)"
);
/// The last operations between ?2 and ?3 milliseconds ago, that follow the one with id ?4 and whose request contains ?5.
macro_rules! recent {
    ($condition:literal) => {
        concat!(
            "SELECT json_group_array(json(document)) AS document FROM (SELECT ",
            operation!(),
            " AS document FROM operations WHERE at >= ",
            now!(),
            " - ?2 AND at <= min(COALESCE((SELECT at FROM operations WHERE id = ?4), 1e18), IIF(?3 = 0, 1e18, ",
            now!(),
            " - ?3)) AND (?4 IS NULL OR (at, rowid) < (SELECT at, rowid FROM operations WHERE id = ?4)) ",
            "AND instr(request, ?5) > 0",
            $condition,
            " ORDER BY at DESC, rowid DESC LIMIT ?1)"
        )
    };
}
const RECENT: &str = recent!("");
/// As the index `operations_of_operators` has it.
const OF_OPERATORS: &str =
    recent!(" AND substr(request, 1, 5) <> 'repo ' AND substr(request, 1, 25) <> '{\"operation\":{\"do\":\"repo-'");

/// Records a verdict that is not the last recorded one.
const VERDICT: &str = "\
INSERT INTO cluster_events (kind, subject, state, details) SELECT 'node', ?1, ?2, '{}' \
WHERE ?2 <> COALESCE((SELECT state FROM cluster_events WHERE kind = 'node' AND subject = ?1 ORDER BY id DESC LIMIT 1), 'healthy')";
const PRUNE_EVENTS: &str = concat!("DELETE FROM cluster_events WHERE at < ", now!(), " - 30 * 86400000");
macro_rules! events {
    ($page:literal, $last:literal) => {
        concat!(
            "SELECT json_object('events', json_group_array(json_array(id, (",
            now!(),
            " - at) * 1000, kind, subject, state, details) ORDER BY id), 'last', ",
            $last,
            ") AS document FROM (SELECT * FROM cluster_events ",
            $page,
            ")"
        )
    };
}
const EVENTS: &str = events!(
    "WHERE id > ?1 ORDER BY id LIMIT ?2",
    "CASE WHEN count(*) = ?2 THEN max(id) ELSE (SELECT COALESCE(max(id), 0) FROM cluster_events) END"
);
const RECENT_EVENTS: &str = concat!(
    "SELECT json_object('events', json_group_array(json_array(id, (",
    now!(),
    " - at) * 1000, kind, subject, state, details) ORDER BY id), 'last', 0) AS document FROM (SELECT * FROM cluster_events ",
    "WHERE at >= ",
    now!(),
    " - ?1 ORDER BY at DESC LIMIT 1000)"
);

const PAUSE: &str =
    concat!("INSERT OR REPLACE INTO pauses (single, until, actor, reason) VALUES (1, ", now!(), " + ?1, ?2, ?3)");
const DRAIN_LIMIT: &str =
    concat!("UPDATE storages SET draining_until = ", now!(), " + ?3 WHERE virtual_storage = ?1 AND storage = ?2");
const MAINTENANCE: &str = concat!(
    "WITH now(ms) AS (SELECT ",
    now!(),
    ") SELECT json_object('pause', json((SELECT json_array((until - now.ms) * 1000, actor, reason) FROM pauses ",
    "WHERE until > now.ms)), 'drains', json((SELECT json_group_array(json_array(virtual_storage, storage, ",
    "(draining_until - now.ms) * 1000)) FROM storages WHERE draining AND draining_until > now.ms))) AS document FROM now"
);

impl SqliteStore {
    pub(super) fn read_maintenance(&self, op: StoreOp) -> Answer<'_, Maintenance> {
        self.read(op, move |connection| {
            let read: MaintenanceDoc = document(connection, op, Statement::new(MAINTENANCE))?;
            Ok(read.into())
        })
    }
}

impl OperationStore for SqliteStore {
    fn operation_begin<'a>(&'a self, new: &'a NewOperation) -> Answer<'a, Option<Operation>> {
        let op = StoreOp::OperationBegin;
        let new = new.clone();
        self.write(op, move |connection| {
            execute(connection, Statement::new(PRUNE))?;
            let begin = Statement::new(BEGIN).text(new.id.as_str()).text(new.actor).text(new.supervisor.as_str());
            if execute(connection, begin.text(new.request).text(new.reason))? == 1 {
                return Ok(None);
            }
            let known: Option<OperationRow> = optional(connection, op, Statement::new(ONE).text(new.id))?;
            Ok(known.map(Operation::from))
        })
    }

    fn operation_end<'a>(&'a self, id: &'a str, result: &'a str) -> Answer<'a, ()> {
        let end = "UPDATE operations SET result = ?2 WHERE id = ?1 AND result IS NULL";
        let end = Statement::new(end).text(id).text(result);
        self.write(StoreOp::OperationEnd, move |connection| execute(connection, end).map(drop))
    }

    fn operations(&self, limit: u32) -> Answer<'_, Vec<Operation>> {
        let op = StoreOp::Operations;
        self.read(op, move |connection| {
            let read = Statement::new(LAST).bigint(i64::from(limit.clamp(1, 1_000)));
            let last: Vec<OperationRow> = document(connection, op, read)?;
            Ok(last.into_iter().map(Operation::from).collect())
        })
    }

    fn pause_set<'a>(&'a self, pause: Option<&'a FailoverPause>) -> Answer<'a, ()> {
        let set = match pause.cloned() {
            Some(FailoverPause { left, actor, reason }) => {
                Statement::new(PAUSE).bigint(millis(left)).text(actor).text(reason)
            }
            None => Statement::new("DELETE FROM pauses"),
        };
        self.write(StoreOp::PauseSet, move |connection| execute(connection, set).map(drop))
    }

    fn drain_for<'a>(&'a self, node: &'a NodeId, lasting: Duration) -> Answer<'a, ()> {
        let (node, limit) = (node.clone(), Statement::new(DRAIN_LIMIT).node(node).bigint(millis(lasting)));
        self.write(StoreOp::DrainFor, move |connection| {
            update_storage(connection, &node, StorageChange { priority: None, draining: Some(true) })?;
            execute(connection, limit).map(drop)
        })
    }

    fn admit_first_release(&self) -> Answer<'_, ()> {
        self.write(StoreOp::AdmitFirstRelease, |connection| {
            for hide in [
                "INSERT OR IGNORE INTO later_migrations SELECT version FROM __diesel_schema_migrations WHERE version > ?1",
                "DELETE FROM __diesel_schema_migrations WHERE version > ?1",
            ] {
                execute(connection, Statement::new(hide).text(FIRST_RELEASE))?;
            }
            Ok(())
        })
    }

    fn maintenance(&self) -> Answer<'_, Maintenance> {
        self.read_maintenance(StoreOp::Maintenance)
    }

    fn operations_search<'a>(&'a self, search: &'a OperationSearch) -> Answer<'a, Vec<Operation>> {
        let op = StoreOp::Operations;
        let sql = if search.records { RECENT } else { OF_OPERATORS };
        let read = Statement::new(sql).bigint(i64::from(search.limit.clamp(1, 1_000))).bigint(millis(search.within));
        let read = read.bigint(millis(search.until)).optional_text(search.before.as_deref());
        let read = read.text(search.containing.as_deref().unwrap_or_default());
        self.read(op, move |connection| {
            let found: Vec<OperationRow> = document(connection, op, read)?;
            Ok(found.into_iter().map(Operation::from).collect())
        })
    }

    fn labels(&self) -> Answer<'_, ClusterLabels> {
        let read = "SELECT json_group_array(json_array(label, virtual_storage, storage, value)) AS document \
                    FROM cluster_labels";
        let op = StoreOp::Labels;
        self.read(op, move |connection| Ok(labels(document(connection, op, Statement::new(read))?)))
    }

    fn label_set<'a>(&'a self, change: &'a LabelChange) -> Answer<'a, ()> {
        let (label, node, value) = label(change);
        let set = match value {
            Some(value) => {
                let set = "INSERT OR REPLACE INTO cluster_labels (label, virtual_storage, storage, value) \
                           VALUES (?1, ?2, ?3, ?4)";
                Statement::new(set).text(label).text(node.0).text(node.1).text(value)
            }
            None => {
                let gone = "DELETE FROM cluster_labels WHERE label = ?1 AND virtual_storage = ?2 AND storage = ?3";
                Statement::new(gone).text(label).text(node.0).text(node.1)
            }
        };
        self.write(StoreOp::Labels, move |connection| execute(connection, set).map(drop))
    }

    fn write_demands(&self) -> Answer<'_, WriteDemands> {
        let read = concat!(
            "SELECT json_group_array(json_array(supervisor, quorums)) AS document FROM write_demands ",
            "WHERE supervisor = '' OR at > ",
            now!(),
            " - ?1"
        );
        let (op, read) = (StoreOp::WriteDemands, Statement::new(read).bigint(millis(DEMAND_TTL)));
        self.read(op, move |connection| Ok(demands(document(connection, op, read)?)))
    }

    fn write_demand_set<'a>(
        &'a self,
        by: Option<&'a SupervisorName>,
        quorums: &'a BTreeSet<WriteQuorum>,
    ) -> Answer<'a, bool> {
        let expired = concat!("DELETE FROM write_demands WHERE supervisor <> '' AND at <= ", now!(), " - ?1");
        let set =
            concat!("INSERT OR REPLACE INTO write_demands (supervisor, quorums, at) VALUES (?1, ?2, ", now!(), ")");
        let set = Statement::new(set).text(by.map_or("", SupervisorName::as_str)).text(quorums_text(quorums));
        self.write(StoreOp::WriteDemands, move |connection| {
            execute(connection, Statement::new(expired).bigint(millis(DEMAND_TTL)))?;
            execute(connection, set).map(|_| true)
        })
    }

    fn verdict_record<'a>(&'a self, node: &'a NodeId, is_healthy: bool) -> Answer<'a, bool> {
        let state = if is_healthy { "healthy" } else { "unhealthy" };
        let record = Statement::new(VERDICT).text(subject(node)).text(state);
        self.write(StoreOp::Events, move |connection| {
            execute(connection, Statement::new(PRUNE_EVENTS))?;
            Ok(execute(connection, record)? > 0)
        })
    }

    fn events(&self, after: Option<i64>, limit: u32) -> Answer<'_, Option<EventPage>> {
        let op = StoreOp::Events;
        let read = Statement::new(EVENTS).bigint(after.unwrap_or(i64::MAX)).bigint(i64::from(limit.clamp(1, 1_000)));
        self.read(op, move |connection| Ok(Some(document::<EventsDoc>(connection, op, read)?.into())))
    }

    fn recent_events(&self, within: Duration) -> Answer<'_, Vec<ClusterEvent>> {
        let op = StoreOp::Events;
        let read = Statement::new(RECENT_EVENTS).bigint(millis(within));
        self.read(op, move |connection| Ok(EventPage::from(document::<EventsDoc>(connection, op, read)?).events))
    }

    fn repositories_add<'a>(
        &'a self,
        _virtual_storage: &'a VirtualStorage,
        new: &'a [NewRepository],
    ) -> Answer<'a, Option<Outcome<Vec<AddedRepository>>>> {
        self.add_repositories(new)
    }
}
