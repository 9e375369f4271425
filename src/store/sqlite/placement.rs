//! Stored nodes, moves and deletions.

use super::{
    SqliteStore,
    error::Failure,
    query::{Notice, Statement, document, encode, execute, next_epoch, notify, now, optional, truth},
    repositories::delete,
    repository::{admitted, save},
};
use crate::{
    rules::{
        election::Fence,
        epoch::Epoch,
        ids::{NodeId, RelativePath, RepositoryId, Storage, SupervisorName, VirtualStorage},
        placement::{Move, MoveReason, PlacementSettings, StoredMove},
    },
    store::{
        Answer, Deleted, Outcome, StoreOp,
        commit_rules::{Precondition, Repository},
        placement::{
            Deletion, MOVER_LEASE, MoveChange, MoveStep, PlacementRecords, PlacementStore, STARTED_MAX, StoredNode,
            commit_rules::{
                DATA_KEPT, DELETION_KEPT, DELETION_PAUSE, Effect, MoveRow, NODE_REMOVED, Permission, TOO_FEW,
            },
            documents::{DeletionRow, PlacementDoc, changed, move_rows, node_row, node_rows},
        },
        replication::millis,
    },
};
use diesel::SqliteConnection;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// A lease from the future has ended, too: the clock was set back.
const PLACEMENT: &str = concat!(
    "SELECT json_object('nodes', json((SELECT json_group_array(json_array(virtual_storage, storage, address, state)) ",
    "FROM stored_nodes)), 'settings', json((SELECT json_group_object(name, value) FROM placement_settings)), ",
    "'mover', (SELECT supervisor FROM mover WHERE abs(",
    now!(),
    " - at) < ?1), 'moves', json((SELECT json_group_array(json(one)) FROM (SELECT json_object('reason', reason, 'has_started', ",
    truth!("stage <> 'waiting'"),
    ", 'moves', count(*), 'bytes', sum(IIF(target IS NULL, 0, bytes))) AS one FROM moves GROUP BY reason, stage <> 'waiting'))), ",
    "'deletions', json((SELECT json_group_array(json(one)) FROM (SELECT json_array(virtual_storage, storage, count(*)) AS one ",
    "FROM deletions WHERE done_at IS NULL GROUP BY virtual_storage, storage)))) AS document"
);
const LEASE: &str = concat!(
    "INSERT INTO mover (single, supervisor, at) VALUES (1, ?1, ",
    now!(),
    ") ON CONFLICT (single) DO UPDATE SET supervisor = ?1, at = excluded.at WHERE supervisor = ?1 OR abs(excluded.at - at) >= ?2"
);
const NODE: &str = "INSERT OR REPLACE INTO stored_nodes VALUES (?1 ->> 0, ?1 ->> 1, ?1 ->> 2, ?1 ->> 3)";
const NODE_DELETIONS: &str = concat!(
    "UPDATE deletions SET done_at = ",
    now!(),
    ", error = ?2 WHERE ?1 ->> 3 = 'removed' AND virtual_storage = ?1 ->> 0 AND storage = ?1 ->> 1 AND done_at IS NULL"
);

const REPLACED: &str = "DELETE FROM moves WHERE stage = 'waiting' AND (repository_id, reason) IN (SELECT value ->> 0, value ->> 3 FROM json_each(?1))";
const ADD: &str = concat!(
    "INSERT INTO moves (virtual_storage, repository_id, source, target, reason, rank, bytes, copies, since) SELECT ?2, value ->> 0, ",
    "value ->> 1, value ->> 2, value ->> 3, value ->> 4, value ->> 5, value ->> 6, ",
    now!(),
    " FROM json_each(?1) ORDER BY key"
);

macro_rules! chosen {
    ($change:literal) => {
        concat!($change, " AND reason IN (SELECT value FROM json_each(?1)) AND (?3 IS NULL OR (virtual_storage = ?2 AND source = ?3))")
    };
}

/// The moves that a query named `m` selects, each as a [`Row`].
macro_rules! moves {
    ($($selected:expr),+) => {
        concat!(
            "SELECT json_group_array(json_array(id, virtual_storage, json_object('planned', json_object('repository', repository_id, ",
            "'from', source, 'to', target, 'reason', reason, 'bytes', bytes, 'copies', copies), 'stage', stage, 'is_cancelled', ",
            truth!("cancelled"),
            "), ", now!(), " - since, ",
            truth!("EXISTS (SELECT 1 FROM deletions AS d WHERE d.repository_id = m.repository_id AND d.storage = m.target)"),
            ", ",
            truth!("EXISTS (SELECT 1 FROM moves AS o WHERE o.repository_id = m.repository_id AND o.stage <> 'waiting')"),
            ") ORDER BY stage = 'waiting', rank, id) AS document FROM (", $($selected,)+ ") AS m"
        )
    };
}
/// Id, virtual storage, the move, its age in milliseconds, whether its target has a deletion, and whether a move of its repository runs.
type Row = (i64, VirtualStorage, MoveRow, i64, bool, bool);
const ONE: &str = moves!("SELECT * FROM moves WHERE id = ?1 AND repository_id = ?2");
const NEXT: &str = moves!(
    "SELECT * FROM (SELECT * FROM moves WHERE stage <> 'waiting' ORDER BY rank, id LIMIT ?2) UNION ALL ",
    "SELECT * FROM (SELECT * FROM moves AS w WHERE stage = 'waiting' AND (?1 IS NULL OR ((target IS NULL ",
    "OR (virtual_storage, target) IN (SELECT value ->> 0, value ->> 1 FROM json_each(?1))) AND NOT EXISTS (SELECT 1 FROM moves AS o ",
    "WHERE o.repository_id = w.repository_id AND (o.stage <> 'waiting' OR (o.rank, o.id) < (w.rank, w.id))))) ",
    "ORDER BY rank, id LIMIT ?3)"
);
const SAVE: &str = concat!(
    "UPDATE moves SET source = ?2, target = ?3, reason = ?4, copies = ?5, stage = ?6 ->> '$', cancelled = ?7, since = ",
    now!(),
    " WHERE id = ?1"
);

macro_rules! deletions {
    ($($selected:expr),+) => {
        concat!(
            "SELECT json_group_array(json_array(id, repository_id, virtual_storage, storage, relative_path, replica_path, ",
            truth!("erases"),
            ", epoch, NULL, error)) AS document FROM (SELECT * FROM deletions WHERE done_at IS NULL", $($selected,)+ ")"
        )
    };
}
const DELETIONS: &str = deletions!(" ORDER BY NOT erases, error IS NULL, id LIMIT 1000");
const ERASURES: &str = deletions!(
    " AND erases AND virtual_storage = ?1 AND relative_path IN (SELECT value FROM json_each(?2)) LIMIT 1000"
);
const DUE: &str = deletions!(
    " AND (virtual_storage, storage) IN (SELECT value ->> 0, value ->> 1 FROM json_each(?1)) AND due_at <= ",
    now!(),
    " ORDER BY due_at LIMIT ?2"
);
const DELETE_LATER: &str = concat!(
    "INSERT INTO deletions (repository_id, virtual_storage, storage, relative_path, replica_path, erases, epoch, due_at) ",
    "SELECT repository_id, virtual_storage, ?2, relative_path, replica_path, ?3 IS NOT NULL, COALESCE(?3, primary_epoch), ",
    now!(),
    " + ?4 FROM repositories WHERE repository_id = ?1 ON CONFLICT (repository_id, storage) DO UPDATE ",
    "SET relative_path = excluded.relative_path, erases = excluded.erases, epoch = excluded.epoch, ",
    "due_at = excluded.due_at, done_at = NULL, error = NULL"
);
const ELSEWHERE: &str = "\
SELECT json_group_array(storage) AS document FROM (SELECT source AS storage FROM moves WHERE repository_id = ?1 AND stage = 'unassigned' \
UNION SELECT storage FROM deletions WHERE repository_id = ?1 AND done_at IS NULL)";
/// Without a pause the deletion ends.
const DECIDED: &str = concat!(
    "UPDATE deletions SET epoch = ?2, relative_path = ?3, error = ?4, due_at = ",
    now!(),
    " + COALESCE(?5, 0), done_at = IIF(?5 IS NULL, ",
    now!(),
    ", NULL) WHERE id = ?1"
);
const ENDED: &str = concat!(
    "UPDATE deletions SET error = r.value ->> 2, done_at = IIF(r.value ->> 2 IS NULL, ",
    now!(),
    ", NULL), due_at = ",
    now!(),
    " + ?2 FROM json_each(?1) AS r WHERE deletions.id = r.value ->> 0 AND epoch = r.value ->> 1 AND done_at IS NULL"
);
const EXPIRED: &str = concat!("DELETE FROM deletions WHERE done_at < ", now!(), " - ?1");
const FENCED: &str = "DELETE FROM deletions WHERE repository_id = ?1 AND storage = ?2 AND NOT erases \
                      AND epoch < (SELECT primary_epoch FROM repositories WHERE repository_id = ?1)";
const UNFENCED: &str = concat!(
    "UPDATE deletions SET done_at = COALESCE(done_at, ",
    now!(),
    ") WHERE repository_id = ?1 AND storage = ?2 AND NOT erases"
);

fn repository(connection: &mut SqliteConnection, op: StoreOp, id: RepositoryId) -> Result<Option<Repository>, Failure> {
    Ok(admitted::<()>(connection, op, id, &Precondition::Nothing)?.ok())
}

fn delete_later(id: RepositoryId, storage: &Storage, erased_under: Option<Epoch>, delay: i64) -> Statement {
    Statement::new(DELETE_LATER)
        .bigint(id.0)
        .text(storage.as_str())
        .optional_bigint(erased_under.map(Epoch::to_i64))
        .bigint(delay)
}

fn catch_up(id: RepositoryId, storage: &Storage) -> Statement {
    let queue = "INSERT INTO replications (repository_id, virtual_storage, target, copies) \
                 SELECT repository_id, virtual_storage, ?2, ?3 FROM repositories WHERE repository_id = ?1 ON CONFLICT DO NOTHING";
    Statement::new(queue).bigint(id.0).text(storage.as_str())
}

fn end_catch_up(id: RepositoryId, storage: &Storage) -> Statement {
    Statement::new("DELETE FROM replications WHERE repository_id = ?1 AND target = ?2")
        .bigint(id.0)
        .text(storage.as_str())
}

fn advance(connection: &mut SqliteConnection, step: &MoveStep) -> Result<bool, Failure> {
    let (op, id) = (StoreOp::MovesAdvance, step.repository);
    let found: Vec<Row> = document(connection, op, Statement::new(ONE).bigint(step.id).bigint(id.0))?;
    let Some((_, _, mut row, _, has_deletion, is_busy)) = found.into_iter().next() else { return Ok(false) };
    let end = Statement::new("DELETE FROM moves WHERE id = ?1").bigint(step.id);
    if step.change == MoveChange::End {
        return execute(connection, end).map(|_| true);
    }
    let Some(before) = repository(connection, op, id)? else { return Ok(false) };
    let mut after = before.clone();
    let Some(effect) = row.advance(&mut after, step, has_deletion || is_busy) else { return Ok(false) };
    save(connection, op, id, &before, &after)?;
    let Move { from, to, reason, copies, .. } = row.planned;
    let changed = Statement::new(SAVE).bigint(step.id).optional_text(from).optional_text(to).text(reason.as_str());
    let changed = changed.bigint(copies.into()).text(encode(op, &row.stage)?).optional_bool(Some(row.is_cancelled));
    let statements = match effect {
        Effect::None => vec![changed],
        Effect::CatchUp(storage, copies) => vec![changed, catch_up(id, &storage).bigint(copies.into())],
        Effect::EndCatchUp(storage) => vec![changed, end_catch_up(id, &storage)],
        Effect::Delete(storage, delay) => vec![end, delete_later(id, &storage, None, delay)],
    };
    statements.into_iter().try_for_each(|statement| execute(connection, statement).map(drop)).map(|()| true)
}

/// Returns whether the deletion is permitted.
fn decide(
    connection: &mut SqliteConnection,
    one: &mut Deletion,
    nodes: &BTreeSet<NodeId>,
    lease: Duration,
) -> Result<bool, Failure> {
    let (op, mut id) = (StoreOp::Deletions, Some(one.repository));
    if one.erases {
        let read = "SELECT CAST(repository_id AS TEXT) AS document FROM repositories WHERE virtual_storage = ?1 AND relative_path = ?2";
        id = optional(
            connection,
            op,
            Statement::new(read).text(one.node.virtual_storage.as_str()).text(one.relative_path.as_str()),
        )?;
    }
    let row = id.map(|id| repository(connection, op, id)).transpose()?.flatten();
    let permission = one.permit(row.as_ref(), nodes);
    let (error, pause) = match permission {
        Permission::Granted => {
            execute(connection, end_catch_up(one.repository, &one.node.storage))?;
            (one.error.as_deref(), Some(lease))
        }
        Permission::Postponed => (Some(TOO_FEW), Some(DELETION_PAUSE)),
        Permission::Denied => (Some(DATA_KEPT), None),
    };
    let decided = Statement::new(DECIDED).bigint(one.id).optional_bigint(one.epoch.map(Epoch::to_i64));
    execute(
        connection,
        decided.text(one.relative_path.as_str()).optional_text(error).optional_bigint(pause.map(millis)),
    )?;
    Ok(permission == Permission::Granted)
}

impl PlacementStore for SqliteStore {
    fn placement(&self) -> Answer<'_, PlacementRecords> {
        let (op, read) = (StoreOp::Placement, Statement::new(PLACEMENT).bigint(millis(MOVER_LEASE)));
        self.read(op, move |connection| Ok(document::<PlacementDoc>(connection, op, read)?.into()))
    }

    fn placement_change<'a>(
        &'a self,
        node: Option<(&'a NodeId, &'a StoredNode)>,
        before: &'a PlacementSettings,
        after: &'a PlacementSettings,
    ) -> Answer<'a, ()> {
        let (node, changed) = (node.map(node_row), changed(before, after));
        self.write(StoreOp::PlacementChange, move |connection| {
            for (name, value) in changed {
                execute(
                    connection,
                    Statement::new("INSERT OR REPLACE INTO placement_settings VALUES (?1, ?2)").text(name).text(value),
                )?;
            }
            if let Some(node) = node {
                execute(connection, Statement::new(NODE).text(node.as_str()))?;
                execute(connection, Statement::new(NODE_DELETIONS).text(node).text(NODE_REMOVED))?;
            }
            execute(connection, Statement::new("UPDATE settings SET revision = revision + 1"))?;
            notify(connection, Notice::Votes, String::new())
        })
    }

    fn mover_lease<'a>(&'a self, name: &'a SupervisorName) -> Answer<'a, bool> {
        let lease = Statement::new(LEASE).text(name.as_str()).bigint(millis(MOVER_LEASE));
        self.write(StoreOp::Moves, move |connection| Ok(execute(connection, lease)? > 0))
    }

    fn moves_add<'a>(&'a self, of: &'a VirtualStorage, moves: &'a [Move]) -> Answer<'a, ()> {
        let (of, rows) = (of.clone(), move_rows(moves));
        self.write(StoreOp::Moves, move |connection| {
            execute(connection, Statement::new(REPLACED).text(rows.as_str()))?;
            execute(connection, Statement::new(ADD).text(rows).text(of)).map(drop)
        })
    }

    fn moves_cancel<'a>(
        &'a self,
        reasons: &'a [MoveReason],
        from: Option<&'a NodeId>,
        also_started: bool,
    ) -> Answer<'a, u64> {
        let (op, reasons) = (StoreOp::Moves, reasons.to_vec());
        let (of, source) = from.map(|node| (node.virtual_storage.clone(), node.storage.clone())).unzip();
        self.write(op, move |connection| {
            let started = also_started.then_some(chosen!("UPDATE moves SET cancelled = 1 WHERE stage = 'copying'"));
            let mut cancelled = 0;
            for change in started.into_iter().chain([chosen!("DELETE FROM moves WHERE stage = 'waiting'")]) {
                let change = Statement::new(change).text(encode(op, &reasons)?).optional_text(of.clone());
                cancelled += execute(connection, change.optional_text(source.clone()))? as u64;
            }
            Ok(cancelled)
        })
    }

    fn moves_next<'a>(&'a self, targets: Option<&'a BTreeSet<NodeId>>, waiting: u32) -> Answer<'a, Vec<StoredMove>> {
        let read = Statement::new(NEXT)
            .optional_text(targets.map(node_rows))
            .bigint(STARTED_MAX.into())
            .bigint(waiting.into());
        let op = StoreOp::Moves;
        self.read(op, move |connection| {
            let rows: Vec<Row> = document(connection, op, read)?;
            let stored =
                |(id, virtual_storage, MoveRow { planned, stage, is_cancelled }, age, has_deletion, _): Row| {
                    let repository = repository(connection, op, planned.repository)?.as_ref().map(Repository::moving);
                    let age = Duration::from_millis(u64::try_from(age).unwrap_or(0));
                    Ok(StoredMove { id, virtual_storage, planned, stage, is_cancelled, has_deletion, age, repository })
                };
            rows.into_iter().map(stored).collect()
        })
    }

    fn moves_advance<'a>(&'a self, steps: &'a [MoveStep]) -> Answer<'a, Outcome<u32>> {
        Box::pin(async move {
            let (mut rest, mut made) = (Vec::from(steps).into_iter(), 0);
            while rest.len() > 0 {
                let inner = Arc::clone(&self.inner);
                let part = self.write(StoreOp::MovesAdvance, move |connection| {
                    for step in rest.by_ref() {
                        made += u32::from(advance(connection, &step)?);
                        if inner.turns.is_wanted() {
                            break;
                        }
                    }
                    Ok((rest, made))
                });
                (rest, made) = part.await?;
            }
            Ok(Outcome::Done(made))
        })
    }

    fn repository_erase<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        hosts: &'a BTreeSet<Storage>,
        delay: Duration,
    ) -> Answer<'a, Outcome<Deleted>> {
        let (op, precondition, mut hosts) =
            (StoreOp::RepositoryDelete, Precondition::Fence(fence.cloned()), hosts.clone());
        self.write(op, move |connection| {
            let row = match admitted(connection, op, repository, &precondition)? {
                Ok(row) => row,
                Err(rejection) => return Ok(rejection),
            };
            let elsewhere: Vec<Storage> = document(connection, op, Statement::new(ELSEWHERE).bigint(repository.0))?;
            hosts.extend(row.replicas.into_keys().chain(row.assignments).chain(elsewhere));
            let epoch = next_epoch(connection, op)?;
            for storage in &hosts {
                execute(connection, delete_later(repository, storage, Some(epoch), millis(delay)))?;
            }
            delete(connection, repository, &precondition)
        })
    }

    fn deletions_take<'a>(
        &'a self,
        nodes: &'a BTreeSet<NodeId>,
        limit: u32,
        lease: Duration,
    ) -> Answer<'a, Vec<Deletion>> {
        let (op, nodes) = (StoreOp::Deletions, nodes.clone());
        self.write(op, move |connection| {
            let due: Vec<DeletionRow> =
                document(connection, op, Statement::new(DUE).text(node_rows(&nodes)).bigint(limit.into()))?;
            let mut taken = Vec::new();
            for mut one in due.into_iter().map(Deletion::from) {
                if decide(connection, &mut one, &nodes, lease)? {
                    taken.push(one);
                }
            }
            Ok(taken)
        })
    }

    fn deletions_end<'a>(&'a self, results: &'a [Deletion]) -> Answer<'a, ()> {
        let ended = Statement::new(ENDED).text(Deletion::results(results)).bigint(millis(DELETION_PAUSE));
        self.write(StoreOp::Deletions, move |connection| {
            execute(connection, ended)?;
            execute(connection, Statement::new(EXPIRED).bigint(millis(DELETION_KEPT))).map(drop)
        })
    }

    fn deletion_cancel<'a>(&'a self, repository: RepositoryId, storage: &'a Storage) -> Answer<'a, bool> {
        let [fenced, unfenced] =
            [FENCED, UNFENCED].map(|sql| Statement::new(sql).bigint(repository.0).text(storage.as_str()));
        self.write(StoreOp::Deletions, move |connection| {
            execute(connection, fenced)?;
            Ok(execute(connection, unfenced)? == 0)
        })
    }

    fn deletions<'a>(&'a self, erasing: Option<(&'a VirtualStorage, &'a [RelativePath])>) -> Answer<'a, Vec<Deletion>> {
        let (op, erasing) = (StoreOp::Placement, erasing.map(|(of, paths)| (of.clone(), paths.to_vec())));
        self.read(op, move |connection| {
            let read = match erasing {
                Some((of, paths)) => Statement::new(ERASURES).text(of).text(encode(op, &paths)?),
                None => Statement::new(DELETIONS),
            };
            Ok(document::<Vec<DeletionRow>>(connection, op, read)?.into_iter().map(Into::into).collect())
        })
    }
}
