//! Facts and commits of elections.

mod history;
mod shards;

use super::{
    SqliteStore,
    dsl::{IsMark, JobRepository, JobStorage, Now, has_path, now},
    epoch::current_era,
    operations::read_pause,
    repository::{Decision, RepositoryRecord, assigned, set_primary},
    schema::{
        decisions, primary_changes, replication_queue, repositories, repository_assignments as assignments, settings,
        storage_repositories as replicas, storages,
    },
    snapshot::{Snapshot, StorageRecord, commit_context, time},
};
use crate::rules::{
    election::{ElectionFacts, Incumbent, Primary, ReplicaFacts},
    epoch::Generation,
    ids::{ClusterId, RepositoryId, Storage},
};
use crate::store::{
    Answer, CasOutcome, ElectionSnapshot, ElectionStore, FailoverPause, HistoryPage, HistoryPosition, PrimaryChange,
    Proposal, StoreOp, Target,
    models::{HistoryRow, page_size},
    replication::millis,
};
use diesel::{
    dsl::{auto_type, exists},
    prelude::*,
};
use std::time::Duration;

#[auto_type]
fn is_marked() -> _ {
    exists(
        replication_queue::table
            .filter(IsMark)
            .filter(JobRepository.eq(replicas::repository_id + 0_i64).and(JobStorage.eq(replicas::storage))),
    )
}

#[auto_type]
fn assignments_of_repository() -> _ {
    assignments::table.filter(assignments::repository_id.eq(replicas::repository_id))
}

/// A replica, joined with the row of its storage.
#[derive(Queryable, Selectable)]
#[diesel(table_name = replicas)]
struct Replica {
    storage: Storage,
    generation: Generation,
    #[diesel(select_expression = is_marked())]
    marked: bool,
    #[diesel(select_expression = exists(assignments_of_repository().filter(assignments::storage.eq(replicas::storage))))]
    assigned: bool,
    #[diesel(embed)]
    host: Option<StorageRecord>,
}

impl Replica {
    fn facts(self, now: i64) -> ReplicaFacts {
        let Self { storage, generation, marked, assigned, host } = self;
        let attributes = host.map(|host| host.attributes(now)).unwrap_or_default();
        ReplicaFacts { storage, generation, marked, assigned, attributes }
    }
}

/// Every statement is an index lookup on the repository or its few storages, so the cost does not depend on the number of
/// nodes; only `supervisors` is read whole.
fn read_facts(conn: &mut SqliteConnection, target: &Target) -> QueryResult<Option<ElectionSnapshot>> {
    let snapshot = Snapshot::begin(conn).optional()?;
    let query = RepositoryRecord::query();
    let row = match target {
        Target::Id(id) => query.find(id).get_result(conn),
        Target::Path(virtual_storage, path) => query.filter(has_path(virtual_storage, path)).get_result(conn),
    };
    let Some(row) = row.optional()? else { return Ok(None) };
    let snapshot = snapshot.ok_or(diesel::NotFound)?;

    let is_host = storages::virtual_storage.eq(&row.virtual_storage).and(storages::storage.eq(replicas::storage));
    let held = replicas::table
        .left_join(storages::table.on(is_host))
        .filter(replicas::repository_id.eq(row.repository_id))
        .order(replicas::storage)
        .select(Replica::as_select())
        .load(conn)?;
    let facts = ElectionFacts {
        cluster: snapshot.stored.cluster.clone(),
        era: current_era(conn)?,
        at: time(snapshot.now),
        votes: snapshot.votes_about(conn, &row.virtual_storage, held.iter().map(|replica| &replica.storage))?,
        supervisors: snapshot.supervisors(conn)?,
        members: snapshot.members(conn, &row.virtual_storage)?,
        replicas: held.into_iter().map(|replica| replica.facts(snapshot.now)).collect(),
        assignments: assigned(conn, row.repository_id)?,
        repository: row.repository_id,
        virtual_storage: row.virtual_storage,
        relative_path: row.relative_path,
        generation: row.generation,
        primary: row.primary,
        epoch: row.primary_epoch,
        facts_version: row.facts_version,
    };
    Ok(Some(ElectionSnapshot { facts, settings: snapshot.stored }))
}

#[derive(Queryable, Selectable)]
#[diesel(table_name = settings)]
struct IncumbentRecord {
    cluster_id: ClusterId,
    #[diesel(embed)]
    repository: RepositoryRecord,
    #[diesel(embed)]
    replica: Replica,
    #[diesel(select_expression = exists(assignments_of_repository()))]
    any_assigned: bool,
    #[diesel(select_expression = Now)]
    now: i64,
}

/// What decides whether a recorded primary may stay. Most lookups read no more, so it is one statement.
fn read_incumbent(conn: &mut SqliteConnection, target: &Target) -> QueryResult<Incumbent> {
    let is_primary = replicas::storage.nullable().eq(repositories::primary);
    let is_host =
        storages::virtual_storage.eq(repositories::virtual_storage).and(storages::storage.eq(replicas::storage));
    let query = repositories::table
        .inner_join(replicas::table.on(replicas::repository_id.eq(repositories::repository_id).and(is_primary)))
        .inner_join(settings::table.on(settings::id.eq(1)))
        .left_join(storages::table.on(is_host))
        .select(IncumbentRecord::as_select());
    let IncumbentRecord { cluster_id, repository, replica, any_assigned, now } = match target {
        Target::Id(id) => query.filter(repositories::repository_id.eq(id)).get_result(conn)?,
        Target::Path(virtual_storage, path) => query.filter(has_path(virtual_storage, path)).get_result(conn)?,
    };
    let primary = Primary {
        cluster: cluster_id,
        repository: Some(repository.repository_id),
        virtual_storage: repository.virtual_storage,
        relative_path: repository.relative_path,
        storage: replica.storage.clone(),
        epoch: repository.primary_epoch,
    };
    Ok(Incumbent { primary, replica: replica.facts(now), generation: repository.generation, any_assigned })
}

fn compare_and_set(conn: &mut SqliteConnection, proposal: &Proposal) -> QueryResult<CasOutcome> {
    let Proposal { decision, repository, expected, to, proposer, why, evidence, .. } = proposal;
    // The response to an earlier attempt may have been lost.
    let earlier = primary_changes::table
        .filter(primary_changes::decision.eq(decision).and(primary_changes::repository_id.eq(repository)));
    if let Some(epoch) = earlier.select(primary_changes::epoch).get_result(conn).optional()? {
        return Ok(CasOutcome::Won { epoch });
    }

    let row = RepositoryRecord::query().find(repository).get_result(conn).optional()?;
    let Some((row, context)) = row.zip(commit_context(conn, proposer)?) else { return Ok(CasOutcome::Lost) };
    let RepositoryRecord { primary, primary_epoch: epoch, facts_version, .. } = row;
    if !expected.is_current(epoch, facts_version) || !context.allows(proposer, why, expected.era, expected.at) {
        return Ok(CasOutcome::Lost);
    }
    let kind = if to.is_some() { "elect" } else { "demote" };
    let record = Decision { id: decision, kind, why, by: proposer, evidence };
    let epoch = set_primary(conn, *repository, (primary.as_ref(), to.as_ref()), Some(&record))?;
    Ok(CasOutcome::Won { epoch })
}

impl ElectionStore for SqliteStore {
    fn election_facts<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<ElectionSnapshot>> {
        let target = target.clone();
        self.read_snapshot(StoreOp::ElectionFacts, move |conn| read_facts(conn, &target))
    }

    fn incumbent<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<Incumbent>> {
        let target = target.clone();
        self.read(StoreOp::ElectionFacts, move |conn| read_incumbent(conn, &target).optional())
    }

    fn primary_cas<'a>(&'a self, proposal: &'a Proposal) -> Answer<'a, CasOutcome> {
        let proposal = proposal.clone();
        self.write(StoreOp::PrimaryCas, move |conn| compare_and_set(conn, &proposal))
    }

    fn failover_pause(&self) -> Answer<'_, Option<FailoverPause>> {
        self.read(StoreOp::FailoverPause, read_pause)
    }

    fn primary_history(&self, repository: RepositoryId, limit: u32) -> Answer<'_, Vec<PrimaryChange>> {
        self.primary_history_until(repository, Duration::ZERO, limit)
    }

    fn primary_history_until(
        &self,
        repository: RepositoryId,
        until: Duration,
        limit: u32,
    ) -> Answer<'_, Vec<PrimaryChange>> {
        self.read(StoreOp::PrimaryHistory, move |conn| {
            let latest = if until.is_zero() { i64::MAX } else { now(conn)? - millis(until) };
            let changes = primary_changes::table
                .left_join(decisions::table)
                .filter(primary_changes::repository_id.eq(repository).and(primary_changes::at.le(latest)))
                .order(primary_changes::epoch.desc())
                .limit(page_size(limit))
                .select((
                    primary_changes::epoch,
                    primary_changes::previous,
                    primary_changes::current,
                    (Now - primary_changes::at) * 1_000,
                    decisions::why.nullable(),
                    decisions::supervisor.nullable(),
                    decisions::evidence.nullable(),
                ));
            Ok(changes.load::<HistoryRow>(conn)?.into_iter().map(Into::into).collect())
        })
    }

    fn primary_changes<'a>(
        &'a self,
        since: Option<&'a HistoryPosition>,
        limit: u32,
    ) -> Answer<'a, Option<HistoryPage>> {
        let since = since.cloned();
        self.read_snapshot(StoreOp::PrimaryChanges, move |conn| history::since(conn, since.as_ref(), limit).map(Some))
    }
}
