//! Eras, records of the nodes' epoch logs, and lost replicas.

use super::{
    SqliteStore,
    cache::notify,
    dsl::{ExecuteCached, Now, ifnull, list, now},
    error::bad_row,
    listing::{RawRepository, listed},
    replication::lose_claims,
    repository::{load, save, set_primary},
    schema::{counters, epoch_logs, eras, repositories, sqlite_sequence, storage_repositories as replicas},
};
use crate::{
    rules::{
        epoch::{Epoch, Era, Given, forgotten::Forgotten, log::EpochLog},
        ids::{NodeId, RepositoryId},
        sidecar::Inventory,
    },
    store::{
        Answer, ChangeKind, EpochLogChange, EpochLogStore, LOST_AT_ONCE, ListedRepository, LostReplicas, StoreOp,
        models::logs_by_node,
    },
};
use diesel::{dsl, insert_into, prelude::*, update};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// 2026-01-01 in minutes since 1970. A new era is at least the number of minutes since then.
const ERAS_BEGIN: i64 = 29_453_760;
pub(super) const EPOCH_COUNTER: &str = "primary_epochs";

/// Before the first start no era is stored; it will be 1.
pub(super) fn current_era(conn: &mut SqliteConnection) -> QueryResult<Era> {
    eras::table.select(ifnull(dsl::max(eras::era), 1)).get_result(conn).map(Era)
}

/// The era in force and the last epoch number issued. A copied file looks like the original: SQLite has no timelines.
pub(super) fn given(conn: &mut SqliteConnection) -> QueryResult<Given> {
    let number = counters::table.find(EPOCH_COUNTER).select(counters::value).get_result(conn)?;
    Ok(Given { era: current_era(conn)?, number })
}

/// Returns the new value.
pub(super) fn raise_counter(conn: &mut SqliteConnection, name: &str, by: i64) -> QueryResult<i64> {
    update(counters::table.find(name)).set(counters::value.eq(counters::value + by)).execute_cached(conn)?;
    counters::table.find(name).select(counters::value).get_result(conn)
}

/// Issues the next epoch of the current era, from one counter for the whole cluster.
pub(super) fn next_epoch(conn: &mut SqliteConnection) -> QueryResult<Epoch> {
    Epoch::new(current_era(conn)?, raise_counter(conn, EPOCH_COUNTER, 1)?).map_err(bad_row)
}

/// Starts a new era if the current one is still `seen`. Returns the era in force.
pub(super) fn raise_era(
    conn: &mut SqliteConnection,
    seen: Era,
    reported: Option<Epoch>,
    why: &str,
) -> QueryResult<Era> {
    if current_era(conn)? == seen {
        let now = now(conn)?;
        let highest = reported.map_or(seen, |reported| reported.era().max(seen));
        let era = eras::era.eq((highest.0 + 1).max(now / 60_000 - ERAS_BEGIN));
        insert_into(eras::table).values((era, eras::since.eq(now), eras::reason.eq(why))).execute(conn)?;
        notify(conn, ChangeKind::Primaries, "{}")?;
    }
    current_era(conn)
}

fn read_logs(conn: &mut SqliteConnection) -> QueryResult<BTreeMap<NodeId, EpochLog>> {
    let columns = (epoch_logs::table.primary_key(), epoch_logs::log, epoch_logs::highest);
    epoch_logs::table.select(columns).load(conn).map(logs_by_node)
}

fn record(conn: &mut SqliteConnection, change: &EpochLogChange) -> QueryResult<()> {
    let EpochLogChange { node, seen, log } = change;
    let values = (epoch_logs::log.eq(&log.id), epoch_logs::highest.eq(log.highest), epoch_logs::recorded_at.eq(Now));
    let Some(seen) = seen else {
        let key = (epoch_logs::virtual_storage.eq(&node.virtual_storage), epoch_logs::storage.eq(&node.storage));
        return insert_into(epoch_logs::table).values((key, values)).on_conflict_do_nothing().execute(conn).map(drop);
    };
    let row = epoch_logs::table.find((&node.virtual_storage, &node.storage));
    let is_unchanged = epoch_logs::log.is(&seen.id).and(epoch_logs::highest.is(seen.highest));
    update(row.filter(is_unchanged)).set(values).execute_cached(conn).map(drop)
}

fn mark_lost(conn: &mut SqliteConnection, node: &NodeId, after: RepositoryId) -> QueryResult<LostReplicas> {
    let ids: Vec<RepositoryId> = replicas::table
        .filter(replicas::repository_id.gt(after).and(replicas::generation.ge(0)))
        .filter(replicas::storage.eq(&node.storage).and(replicas::virtual_storage.eq(&node.virtual_storage)))
        .order(replicas::repository_id)
        .limit(LOST_AT_ONCE.into())
        .select(replicas::repository_id)
        .load(conn)?;
    let Some(last) = ids.last().copied() else { return Ok(LostReplicas { replicas: 0, next: None }) };
    let lost = update(replicas::table)
        .filter(replicas::storage.eq(&node.storage).and(replicas::repository_id.eq_any(list(ids))))
        .set(replicas::generation.eq(replicas::generation * -1 - 1))
        .execute(conn)?;
    let key = json!({ "virtual_storage": node.virtual_storage });
    notify(conn, ChangeKind::Replicas, &key)?;
    notify(conn, ChangeKind::Primaries, key)?;
    Ok(LostReplicas { replicas: u64::try_from(lost).unwrap_or(u64::MAX), next: Some(last) })
}

/// Takes over what one repository has forgotten. Returns whether that changed it.
fn record_forgotten(conn: &mut SqliteConnection, id: RepositoryId, forgotten: &Forgotten) -> QueryResult<bool> {
    let Some(before) = load(conn, id)? else { return Ok(false) };
    let mut after = before.clone();
    let elected = after.record_forgotten(forgotten);
    save(conn, id, &before, &after)?;
    if let Some(primary) = &elected {
        set_primary(conn, id, (before.primary.as_ref(), primary.as_ref()), None)?;
    }
    Ok(elected.is_some() || before != after)
}

impl EpochLogStore for SqliteStore {
    fn epoch_logs(&self) -> Answer<'_, BTreeMap<NodeId, EpochLog>> {
        self.read(StoreOp::EpochLogs, read_logs)
    }

    fn epoch_logs_record<'a>(&'a self, changes: &'a [EpochLogChange]) -> Answer<'a, BTreeMap<NodeId, EpochLog>> {
        let changes = changes.to_vec();
        self.write(StoreOp::EpochLogsRecord, move |conn| {
            changes.iter().try_for_each(|change| record(conn, change))?;
            let mut on_record = read_logs(conn)?;
            on_record.retain(|node, _| changes.iter().any(|change| change.node == *node));
            Ok(on_record)
        })
    }

    fn inventory<'a>(&'a self, node: &'a NodeId) -> Answer<'a, Option<Inventory>> {
        let row = epoch_logs::table.find((node.virtual_storage.clone(), node.storage.clone()));
        self.read(StoreOp::EpochLogs, move |conn| {
            let json = row.select(epoch_logs::inventory).get_result::<Option<String>>(conn).optional()?.flatten();
            json.map(|json| serde_json::from_str(&json).map_err(bad_row)).transpose()
        })
    }

    fn inventory_record<'a>(
        &'a self,
        node: &'a NodeId,
        inventory: &'a Inventory,
        highest: RepositoryId,
    ) -> Answer<'a, ()> {
        let row = epoch_logs::table.find((node.virtual_storage.clone(), node.storage.clone()));
        let record = update(row).set(epoch_logs::inventory.eq(json!(inventory).to_string()));
        self.write(StoreOp::EpochLogsRecord, move |conn| {
            // Skips the ids that nodes know. Before the first repository the sequence has no row.
            let sequence = sqlite_sequence::table.find("repositories");
            let skipped = (sqlite_sequence::name.eq("repositories"), sqlite_sequence::seq.eq(highest.0.max(0)));
            if dsl::select(dsl::exists(sequence)).get_result(conn)? {
                update(sequence.filter(sqlite_sequence::seq.lt(highest))).set(skipped).execute(conn)?;
            } else {
                insert_into(sqlite_sequence::table).values(skipped).execute(conn)?;
            }
            record.execute(conn).map(drop)
        })
    }

    fn replicas_lose<'a>(
        &'a self,
        node: &'a NodeId,
        after: RepositoryId,
        log: Option<&'a EpochLog>,
    ) -> Answer<'a, Option<LostReplicas>> {
        let (node, log) = (node.clone(), log.cloned());
        self.write(StoreOp::ReplicasLose, move |conn| {
            if log.is_some() && read_logs(conn)?.get(&node) != log.as_ref() {
                return Ok(None);
            }
            lose_claims(conn, &node)?;
            mark_lost(conn, &node, after).map(Some)
        })
    }

    fn repositories_listed<'a>(
        &'a self,
        repositories: &'a BTreeSet<RepositoryId>,
    ) -> Answer<'a, Vec<ListedRepository>> {
        let rows = RawRepository::query().filter(repositories::repository_id.eq_any(list(repositories)));
        self.read_snapshot(StoreOp::RepositoriesListed, |conn| rows.load(conn).and_then(|rows| listed(conn, rows)))
    }

    fn forgotten_record<'a>(&'a self, forgotten: &'a BTreeMap<RepositoryId, Forgotten>) -> Answer<'a, u64> {
        let forgotten = forgotten.clone();
        self.write(StoreOp::ForgottenRecord, move |conn| {
            let mut changed = 0_u64;
            for (id, forgotten) in &forgotten {
                changed = changed.saturating_add(u64::from(record_forgotten(conn, *id, forgotten)?));
            }
            Ok(changed)
        })
    }
}
