//! Eras, records of the nodes' epoch logs, and lost replicas.

use super::{
    SqliteStore,
    error::Failure,
    listing,
    query::{Notice, Statement, document, encode, execute, notify, now, optional},
    replication::lose_claims,
    repository::{admitted, save, set_primary},
};
use crate::{
    rules::{
        epoch::{Epoch, Era, forgotten::Forgotten, log::EpochLog},
        ids::{EpochLogId, NodeId, RepositoryId},
        sidecar::Inventory,
    },
    store::{
        Answer, EpochLogChange, EpochLogStore, LOST_AT_ONCE, ListedRepository, LostReplicas, StoreOp,
        commit_rules::Precondition,
        epoch::documents::{Recorded, records},
    },
};
use diesel::SqliteConnection;
use std::collections::{BTreeMap, BTreeSet};

/// The era in force and the last epoch number issued. A copied file looks like the original: SQLite has no timelines.
pub(super) const GIVEN: &str = "SELECT json_object('era', COALESCE((SELECT MAX(era) FROM eras), 1), 'number', value) \
                                AS document FROM counters WHERE name = 'primary_epochs'";

/// The counter has no row before the first repository. The aggregate then yields one without a `rowid`.
const SKIP_IDS: &str = "INSERT OR REPLACE INTO sqlite_sequence (rowid, name, seq) \
                        SELECT MAX(rowid), 'repositories', max(?1, COALESCE(MAX(seq), 0)) FROM sqlite_sequence \
                        WHERE name = 'repositories'";

/// Starts a new era if the current one is still `seen`. Returns the era in force.
pub(super) fn raise_era(
    connection: &mut SqliteConnection,
    seen: Era,
    reported: Option<Epoch>,
    why: &str,
) -> Result<Era, Failure> {
    let insert = Statement::new(concat!(
        "INSERT INTO eras (era, since, reason) SELECT max(?1 + 1, ?2 + 1, ",
        now!(),
        " / 60000 - unixepoch('2026-01-01') / 60), ",
        now!(),
        ", ?3 WHERE COALESCE((SELECT MAX(era) FROM eras), 1) = ?1"
    ));
    let insert = insert.bigint(seen.0).bigint(reported.map_or(0, |reported| reported.era().0)).text(why);
    if execute(connection, insert)? > 0 {
        notify(connection, Notice::Primaries, "{}".to_owned())?;
    }
    let read = "SELECT CAST(COALESCE(MAX(era), 1) AS TEXT) AS document FROM eras";
    document(connection, StoreOp::EraRaise, Statement::new(read))
}

fn read_logs(connection: &mut SqliteConnection) -> Result<BTreeMap<NodeId, EpochLog>, Failure> {
    let op = StoreOp::EpochLogs;
    let read = "SELECT json_group_array(json_object('virtual_storage', virtual_storage, 'storage', storage, 'log', log, \
                'highest', highest)) AS document FROM epoch_logs";
    let found: Vec<Recorded> = document(connection, op, Statement::new(read))?;
    Ok(records(op, found)?)
}

/// A statement about one node's log; node and log are its first four parameters.
fn about(sql: &'static str, node: &NodeId, log: Option<&EpochLog>) -> Statement {
    Statement::new(sql)
        .node(node)
        .optional_text(log.and_then(|log| log.id.as_ref()).map(EpochLogId::as_str))
        .optional_bigint(log.and_then(|log| log.highest).map(Epoch::to_i64))
}

fn record(connection: &mut SqliteConnection, change: &EpochLogChange) -> Result<(), Failure> {
    let EpochLogChange { node, seen, log } = change;
    let statement = match seen {
        None => about(
            "INSERT INTO epoch_logs (virtual_storage, storage, log, highest) VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO NOTHING",
            node,
            Some(log),
        ),
        Some(seen) => about(
            "UPDATE epoch_logs SET log = ?5, highest = ?6, recorded_at = CAST(unixepoch('subsec') * 1000 AS INTEGER) \
             WHERE virtual_storage = ?1 AND storage = ?2 AND log IS ?3 AND highest IS ?4",
            node,
            Some(seen),
        )
        .optional_text(log.id.as_ref().map(EpochLogId::as_str))
        .optional_bigint(log.highest.map(Epoch::to_i64)),
    };
    execute(connection, statement)?;
    Ok(())
}

fn mark_lost(connection: &mut SqliteConnection, node: &NodeId, after: RepositoryId) -> Result<LostReplicas, Failure> {
    let op = StoreOp::ReplicasLose;
    let next = "SELECT json_group_array(repository_id) AS document FROM (SELECT repository_id FROM storage_repositories \
                WHERE repository_id > ?1 AND storage = ?2 AND virtual_storage = ?3 AND generation >= 0 \
                ORDER BY repository_id LIMIT ?4)";
    let next = Statement::new(next).bigint(after.0).text(node.storage.as_str()).text(node.virtual_storage.as_str());
    let ids: Vec<RepositoryId> = document(connection, op, next.bigint(i64::from(LOST_AT_ONCE)))?;
    let Some(last) = ids.last().copied() else { return Ok(LostReplicas { replicas: 0, next: None }) };
    let mark_lost = "UPDATE storage_repositories SET generation = -1 - generation \
                WHERE storage = ?1 AND repository_id IN (SELECT value FROM json_each(?2))";
    let lost = execute(connection, Statement::new(mark_lost).text(node.storage.as_str()).text(encode(op, &ids)?))?;
    let key = encode(op, &serde_json::json!({ "virtual_storage": node.virtual_storage }))?;
    notify(connection, Notice::Replicas, key.clone())?;
    notify(connection, Notice::Primaries, key)?;
    Ok(LostReplicas { replicas: u64::try_from(lost).unwrap_or(u64::MAX), next: Some(last) })
}

/// Takes over what one repository has forgotten. Returns whether that changed it.
fn record_forgotten(
    connection: &mut SqliteConnection,
    id: RepositoryId,
    forgotten: &Forgotten,
) -> Result<bool, Failure> {
    let op = StoreOp::ForgottenRecord;
    let Ok(before) = admitted::<()>(connection, op, id, &Precondition::Nothing)? else { return Ok(false) };
    let mut after = before.clone();
    let elected = after.record_forgotten(forgotten);
    save(connection, op, id, &before, &after)?;
    if let Some(primary) = &elected {
        set_primary(connection, op, id, (before.primary.as_ref(), primary.as_ref()), None)?;
    }
    Ok(elected.is_some() || before != after)
}

impl EpochLogStore for SqliteStore {
    fn epoch_logs(&self) -> Answer<'_, BTreeMap<NodeId, EpochLog>> {
        self.read(StoreOp::EpochLogs, read_logs)
    }

    fn epoch_logs_record<'a>(&'a self, changes: &'a [EpochLogChange]) -> Answer<'a, BTreeMap<NodeId, EpochLog>> {
        let changes = changes.to_vec();
        self.write(StoreOp::EpochLogsRecord, move |connection| {
            changes.iter().try_for_each(|change| record(connection, change))?;
            let mut on_record = read_logs(connection)?;
            on_record.retain(|node, _| changes.iter().any(|change| change.node == *node));
            Ok(on_record)
        })
    }

    fn inventory<'a>(&'a self, node: &'a NodeId) -> Answer<'a, Option<Inventory>> {
        let read = "SELECT inventory AS document FROM epoch_logs WHERE virtual_storage = ?1 AND storage = ?2";
        let read = Statement::new(read).node(node);
        self.read(StoreOp::EpochLogs, move |connection| optional(connection, StoreOp::EpochLogs, read))
    }

    fn inventory_record<'a>(
        &'a self,
        node: &'a NodeId,
        inventory: &'a Inventory,
        highest: RepositoryId,
    ) -> Answer<'a, ()> {
        let op = StoreOp::EpochLogsRecord;
        let update = "UPDATE epoch_logs SET inventory = ?3 WHERE virtual_storage = ?1 AND storage = ?2";
        let update = Statement::new(update).node(node);
        let inventory = inventory.clone();
        self.write(op, move |connection| {
            execute(connection, Statement::new(SKIP_IDS).bigint(highest.0))?;
            execute(connection, update.text(encode(op, &inventory)?)).map(drop)
        })
    }

    fn replicas_lose<'a>(
        &'a self,
        node: &'a NodeId,
        after: RepositoryId,
        log: Option<&'a EpochLog>,
    ) -> Answer<'a, Option<LostReplicas>> {
        let (node, log) = (node.clone(), log.cloned());
        self.write(StoreOp::ReplicasLose, move |connection| {
            if log.is_some() && read_logs(connection)?.get(&node) != log.as_ref() {
                return Ok(None);
            }
            lose_claims(connection, &node)?;
            mark_lost(connection, &node, after).map(Some)
        })
    }

    fn repositories_listed<'a>(
        &'a self,
        repositories: &'a BTreeSet<RepositoryId>,
    ) -> Answer<'a, Vec<ListedRepository>> {
        let repositories = repositories.clone();
        self.read(StoreOp::RepositoriesListed, move |connection| listing::chosen(connection, &repositories))
    }

    fn forgotten_record<'a>(&'a self, forgotten: &'a BTreeMap<RepositoryId, Forgotten>) -> Answer<'a, u64> {
        let forgotten = forgotten.clone();
        self.write(StoreOp::ForgottenRecord, move |connection| {
            let mut changed = 0_u64;
            for (id, forgotten) in &forgotten {
                changed = changed.saturating_add(u64::from(record_forgotten(connection, *id, forgotten)?));
            }
            Ok(changed)
        })
    }
}
