//! Bulk failover: facts and commits in batches.
//!
//! A batch is one `BEGIN IMMEDIATE` transaction, so only one supervisor commits at a time, and no row is locked by
//! another. There is no lease for the work, as PostgreSQL's lock provides: it would cost a write to save reads. A
//! supervisor that comes second finds all epochs changed, loses its whole batch, and waits before it tries again.

use super::{
    SqliteStore,
    cache::{notify, notify_repository},
    census,
    epoch::{EPOCH_COUNTER, current_era, raise_counter},
    listing::{Hosts, RawRepository, next_page, with_hosts},
    repository::{Decision, record_decision},
    schema::{primary_changes, repositories},
    snapshot::{Snapshot, commit_context, time},
};
use crate::rules::{
    epoch::Epoch,
    failover::{FailoverFacts, FailoverRepository},
    ids::{DecisionId, NodeId, RepositoryId, Storage},
};
use crate::store::{
    Answer, ChangeKind, FailoverBatch, FailoverOutcome, FailoverSnapshot, FailoverStore, RecordedStorage, StoreOp,
    models::failover_changes, statement::Statement,
};
use diesel::{deserialize, prelude::*};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of changes reported one by one, as on PostgreSQL. More are reported as one change of all repositories
/// that the node led.
const MAX_SINGLE_NOTICES: usize = 64;

/// Adds a row of history, with an epoch of its own, for each change that still applies. Parameters are bound in order of
/// appearance. The DSL cannot join with a parameter; `CROSS JOIN` keeps the batch in the outer loop.
const HISTORY: &str = r#"
INSERT INTO primary_changes (repository_id, epoch, previous, current, decision, at)
SELECT r.repository_id, (:era << 37) | (c.value + row_number() OVER (ORDER BY r.repository_id)),
    r."primary", w.value ->> 'elected', :decision, CAST(unixepoch('subsec') * 1000 AS INTEGER)
FROM json_each(:changes) AS w
CROSS JOIN repositories AS r ON r.repository_id = (w.value ->> 'id')
JOIN counters AS c ON c.name = 'primary_epochs'
WHERE r.primary_epoch IS (w.value ->> 'epoch')
  AND CASE WHEN NOT :is_planned THEN r.facts_version = (w.value ->> 'facts') ELSE EXISTS (
    SELECT 1 FROM storage_repositories AS s
    WHERE s.repository_id = r.repository_id AND s.storage = (w.value ->> 'elected') AND s.generation = r.generation
      AND NOT EXISTS (
        SELECT 1 FROM replication_queue
        WHERE state NOT IN ('completed', 'dead', 'cancelled') AND json_extract(job, '$.change') = 'delete_replica'
          AND json_extract(job, '$.repository_id') = +r.repository_id
          AND json_extract(job, '$.target_node_storage') = s.storage)
  ) END"#;

/// The DSL cannot update from another table.
const SET_PRIMARIES: &str = r#"
UPDATE repositories SET "primary" = c.current, primary_epoch = c.epoch
FROM primary_changes AS c
WHERE c.decision = :decision AND c.repository_id = repositories.repository_id"#;

fn validate(row: RawRepository, hosts: Hosts) -> deserialize::Result<FailoverRepository> {
    let replica = |(name, generation)| Storage::new(name).map(|storage| (storage, generation));
    Ok(FailoverRepository {
        repository: row.repository_id,
        relative_path: row.relative_path.try_into()?,
        generation: row.generation,
        epoch: row.primary_epoch.map(Epoch::from_i64).transpose()?,
        facts_version: row.facts_version,
        replicas: hosts.replicas.into_iter().map(replica).collect::<Result<_, _>>()?,
        marked: hosts.marked.into_iter().map(Storage::new).collect::<Result<_, _>>()?,
        assignments: hosts.assigned.into_iter().map(Storage::new).collect::<Result<_, _>>()?,
    })
}

/// Reads the next repositories that a node leads, and once what they share.
fn read_facts(
    conn: &mut SqliteConnection,
    node: NodeId,
    after: RepositoryId,
    limit: i64,
) -> QueryResult<FailoverSnapshot> {
    let snapshot = Snapshot::begin(conn)?;
    let led = RawRepository::query()
        .filter(repositories::virtual_storage.eq(&node.virtual_storage).and(repositories::primary.eq(&node.storage)))
        .filter(repositories::repository_id.gt(after))
        .order(repositories::repository_id)
        .limit(limit)
        .load(conn)?;
    let until = next_page(&led, limit);

    // An invalid repository does not affect the others.
    let mut repositories = Vec::with_capacity(led.len());
    let mut unreadable = BTreeMap::new();
    for (row, hosts) in with_hosts(conn, led)? {
        let id = row.repository_id;
        match validate(row, hosts) {
            Ok(repository) => repositories.push(repository),
            Err(why) => drop(unreadable.insert(id, why.to_string())),
        }
    }

    let mut storages = BTreeSet::from([&node.storage]);
    storages.extend(repositories.iter().flat_map(|led| &led.replicas).map(|(storage, _)| storage));
    let facts = FailoverFacts {
        cluster: snapshot.stored.cluster.clone(),
        era: current_era(conn)?,
        at: time(snapshot.now),
        attributes: snapshot.attributes(conn, &node.virtual_storage)?,
        votes: snapshot.votes_about(conn, &node.virtual_storage, storages)?,
        supervisors: snapshot.supervisors(conn)?,
        members: snapshot.members(conn, &node.virtual_storage)?,
        node,
        repositories,
        unreadable,
        until,
    };
    Ok(FailoverSnapshot { facts, settings: snapshot.stored })
}

/// The repositories that a decision has changed, with their new epochs.
fn won(conn: &mut SqliteConnection, decision: &DecisionId) -> QueryResult<BTreeMap<RepositoryId, Epoch>> {
    let changes = primary_changes::table.filter(primary_changes::decision.eq(decision));
    Ok(changes.select((primary_changes::repository_id, primary_changes::epoch)).load(conn)?.into_iter().collect())
}

/// Commits a batch. `is_planned`: also moves repositories whose facts have changed, if the new primary is up to date.
fn compare_and_set(
    conn: &mut SqliteConnection,
    batch: &FailoverBatch,
    is_planned: bool,
) -> QueryResult<FailoverOutcome> {
    let FailoverBatch { decision, node, era, at, proposer, why, evidence, repositories } = batch;
    // The response to an earlier attempt may have been lost.
    let earlier = won(conn, decision)?;
    if !earlier.is_empty() {
        return Ok(FailoverOutcome::Done(earlier));
    }
    if !commit_context(conn, proposer)?.is_some_and(|context| context.allows(proposer, why, *era, *at)) {
        return Ok(FailoverOutcome::Done([].into()));
    }

    let history = Statement::new(HISTORY).bigint(era.0).text(decision.as_str()).text(failover_changes(batch));
    let moved = history.bigint(is_planned.into()).execute(conn)?;
    if moved == 0 {
        return Ok(FailoverOutcome::Done([].into()));
    }
    raise_counter(conn, EPOCH_COUNTER, i64::try_from(moved).unwrap_or(i64::MAX))?;
    Statement::new(SET_PRIMARIES).text(decision.as_str()).execute(conn)?;
    let kind = if repositories.first().is_some_and(|change| change.to.is_none()) { "demote" } else { "elect" };
    record_decision(conn, &Decision { id: decision, kind, why, by: proposer, evidence })?;

    let won = won(conn, decision)?;
    if won.len() <= MAX_SINGLE_NOTICES {
        won.keys().try_for_each(|repository| notify_repository(conn, ChangeKind::Primaries, *repository))?;
    } else {
        let key = serde_json::json!({ "virtual_storage": node.virtual_storage, "primary": node.storage });
        notify(conn, ChangeKind::Primaries, key)?;
    }
    Ok(FailoverOutcome::Done(won))
}

impl FailoverStore for SqliteStore {
    fn storages_recorded(&self) -> Answer<'_, Vec<RecordedStorage>> {
        Box::pin(self.count(StoreOp::StoragesRecorded, census::recorded))
    }

    fn settle_facts<'a>(&'a self, node: &'a NodeId, after: RepositoryId, limit: u32) -> Answer<'a, FailoverSnapshot> {
        let node = node.clone();
        let limit = limit.clamp(1, 10_000).into();
        self.read_snapshot(StoreOp::SettleFacts, move |conn| read_facts(conn, node, after, limit))
    }

    fn settle_cas<'a>(&'a self, batch: &'a FailoverBatch) -> Answer<'a, FailoverOutcome> {
        let batch = batch.clone();
        self.write(StoreOp::SettleCas, move |conn| compare_and_set(conn, &batch, false))
    }

    fn primaries_move<'a>(&'a self, batch: &'a FailoverBatch) -> Answer<'a, Option<FailoverOutcome>> {
        let batch = batch.clone();
        self.write(StoreOp::PrimariesMove, move |conn| compare_and_set(conn, &batch, true).map(Some))
    }
}
