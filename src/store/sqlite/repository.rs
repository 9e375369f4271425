//! Reading one repository under the lock, and storing what a rule changed in it.
//!
//! Triggers on the tables raise `facts_version`, so no statement here names it.

use super::{
    SqliteStore,
    cache::notify_repository,
    dsl::{ExecuteCached, IsMark, JobRepository, JobStorage, Now, json_set, list},
    epoch::next_epoch,
    schema::{
        decisions, primary_changes, replication_queue as jobs, replication_queue_lock as locks, repositories,
        repository_assignments as assignments, settings, storage_repositories as replicas,
    },
};
use crate::rules::{
    epoch::{Epoch, FactsVersion, Generation},
    ids::{DecisionId, RelativePath, RepositoryId, Storage, VirtualStorage, Voter},
    settings::Profile,
};
use crate::store::{
    Answer, ChangeKind, Outcome, Refused, StoreOp,
    commit_rules::{Precondition, Repository},
};
use diesel::{delete, dsl, insert_into, prelude::*, update};

#[derive(HasQuery)]
#[diesel(table_name = repositories)]
pub(super) struct RepositoryRecord {
    pub(super) repository_id: RepositoryId,
    pub(super) virtual_storage: VirtualStorage,
    pub(super) relative_path: RelativePath,
    pub(super) replica_path: Option<String>,
    pub(super) generation: Option<Generation>,
    pub(super) primary: Option<Storage>,
    pub(super) primary_epoch: Option<Epoch>,
    pub(super) facts_version: FactsVersion,
}

pub(super) fn assigned(conn: &mut SqliteConnection, id: RepositoryId) -> QueryResult<Vec<Storage>> {
    let rows = assignments::table.filter(assignments::repository_id.eq(id));
    rows.select(assignments::storage).order(assignments::storage).load(conn)
}

pub(super) fn load(conn: &mut SqliteConnection, id: RepositoryId) -> QueryResult<Option<Repository>> {
    let Some(row) = RepositoryRecord::query().find(id).get_result(conn).optional()? else { return Ok(None) };
    // A foreign writer's row without a name must not keep the repository from being changed or deleted.
    let held = replicas::table.filter(replicas::repository_id.eq(id).and(replicas::storage.ne("")));
    let marks = jobs::table.filter(IsMark.and(JobRepository.eq(id)).and(JobStorage.is_not_null()));
    Ok(Some(Repository {
        virtual_storage: row.virtual_storage,
        relative_path: row.relative_path,
        replica_path: row.replica_path,
        generation: row.generation,
        primary: row.primary,
        epoch: row.primary_epoch,
        facts_version: row.facts_version,
        replicas: held.select((replicas::storage, replicas::generation)).load(conn)?.into_iter().collect(),
        marked: marks.select(JobStorage).load(conn)?.into_iter().collect(),
        assignments: assigned(conn, id)?.into_iter().collect(),
    }))
}

/// The columns by which replicas and assignments refer to their repository.
pub(super) struct Owner<'a> {
    pub(super) id: RepositoryId,
    pub(super) virtual_storage: &'a VirtualStorage,
    pub(super) path: &'a RelativePath,
}

impl Owner<'_> {
    pub(super) fn set_replica(
        &self,
        conn: &mut SqliteConnection,
        storage: &Storage,
        to: Generation,
    ) -> QueryResult<()> {
        let key = (replicas::repository_id.eq(self.id), replicas::storage.eq(storage));
        let values = (replicas::relative_path.eq(self.path), replicas::generation.eq(to));
        let row = (key, replicas::virtual_storage.eq(self.virtual_storage), values);
        let insert = insert_into(replicas::table).values(row).on_conflict((replicas::repository_id, replicas::storage));
        insert.do_update().set(values).execute_cached(conn).map(drop)
    }

    pub(super) fn assign(&self, conn: &mut SqliteConnection, storage: &Storage) -> QueryResult<()> {
        let key = (assignments::repository_id.eq(self.id), assignments::storage.eq(storage));
        let path = (assignments::virtual_storage.eq(self.virtual_storage), assignments::relative_path.eq(self.path));
        insert_into(assignments::table).values((key, path)).execute(conn).map(drop)
    }
}

impl SqliteStore {
    /// Applies a rule to one repository in a transaction.
    pub(super) fn edit<T: Send + 'static>(
        &self,
        op: StoreOp,
        id: RepositoryId,
        precondition: Precondition,
        rule: impl FnOnce(&mut Repository) -> Result<T, Refused> + Send + 'static,
    ) -> Answer<'_, Outcome<T>> {
        self.write(op, move |conn| edit(conn, id, &precondition, rule))
    }
}

/// Reads a repository if the precondition holds; else the outcome that says why not.
pub(super) fn admitted<T>(
    conn: &mut SqliteConnection,
    id: RepositoryId,
    precondition: &Precondition,
) -> QueryResult<Result<Repository, Outcome<T>>> {
    let Some(row) = load(conn, id)? else { return Ok(Err(Outcome::NotFound)) };
    let is_praefect = dsl::select(dsl::exists(settings::table.filter(settings::profile.eq(Profile::Praefect))));
    let unfenced = matches!(precondition, Precondition::Fence(None)) && is_praefect.get_result(conn)?;
    Ok(precondition.rejection(&row, unfenced).map_or(Ok(row), Err))
}

/// Applies a rule to one repository if the precondition holds, and stores what it changed.
pub(super) fn edit<T>(
    conn: &mut SqliteConnection,
    id: RepositoryId,
    precondition: &Precondition,
    rule: impl FnOnce(&mut Repository) -> Result<T, Refused>,
) -> QueryResult<Outcome<T>> {
    let before = match admitted(conn, id, precondition)? {
        Ok(row) => row,
        Err(rejection) => return Ok(rejection),
    };
    let mut after = before.clone();
    Ok(match rule(&mut after) {
        Ok(answer) => {
            save(conn, id, &before, &after)?;
            Outcome::Done(answer)
        }
        Err(why) => Outcome::Refused(why),
    })
}

/// Writes the differences between `before` and `after`, except the primary, and notifies the change feed.
pub(super) fn save(
    conn: &mut SqliteConnection,
    id: RepositoryId,
    before: &Repository,
    after: &Repository,
) -> QueryResult<()> {
    let renamed = before.relative_path != after.relative_path;
    let owner = Owner { id, virtual_storage: &after.virtual_storage, path: &after.relative_path };
    if renamed {
        // Caches hold entries for the old path and for the new one.
        notify_repository(conn, ChangeKind::Primaries, id)?;
        notify_repository(conn, ChangeKind::Replicas, id)?;
    }
    if renamed || before.generation != after.generation {
        // Assignments follow by their foreign key.
        update(repositories::table.find(id))
            .set((repositories::relative_path.eq(owner.path), repositories::generation.eq(after.generation)))
            .execute_cached(conn)?;
    }
    if before.replicas.keys().any(|storage| !after.replicas.contains_key(storage)) {
        let is_gone = replicas::storage.ne_all(list(after.replicas.keys()));
        delete(replicas::table.filter(replicas::repository_id.eq(id).and(is_gone))).execute(conn)?;
    }
    for (storage, generation) in &after.replicas {
        if renamed || before.replicas.get(storage) != Some(generation) {
            owner.set_replica(conn, storage, *generation)?;
        }
    }
    let assigned = before.assignments != after.assignments;
    if assigned {
        let is_gone = assignments::storage.ne_all(list(&after.assignments));
        delete(assignments::table.filter(assignments::repository_id.eq(id).and(is_gone))).execute(conn)?;
        after.assignments.difference(&before.assignments).try_for_each(|storage| owner.assign(conn, storage))?;
    }
    save_marks(conn, id, before, after)?;
    let (current, was_current) = (after.up_to_date(), before.up_to_date());
    if renamed || assigned || current != was_current || !before.replicas.keys().eq(after.replicas.keys()) {
        notify_repository(conn, ChangeKind::Replicas, id)?;
    }
    let primary_lags =
        current != was_current && after.primary.as_ref().is_some_and(|primary| !current.contains(primary));
    if renamed || assigned || primary_lags {
        notify_repository(conn, ChangeKind::Primaries, id)?;
    }
    Ok(())
}

/// A mark is a `delete_replica` job in Praefect's queue, so that Praefect obeys it, too.
fn save_marks(
    conn: &mut SqliteConnection,
    id: RepositoryId,
    before: &Repository,
    after: &Repository,
) -> QueryResult<()> {
    let path = after.relative_path.as_str();
    let marks = jobs::table.filter(IsMark.and(JobRepository.eq(id)));
    if before.relative_path != after.relative_path {
        // One mark per path is allowed, so a mark under the old path would block the next repository there.
        update(marks).set(jobs::job.eq(json_set(jobs::job, "$.relative_path", path))).execute(conn)?;
    }
    for storage in after.marked.difference(&before.marked) {
        let lock = format!("{}|{storage}|{path}", after.virtual_storage);
        insert_into(locks::table).values(locks::id.eq(&lock)).on_conflict_do_nothing().execute(conn)?;
        let job = serde_json::json!({
            "change": "delete_replica", "params": null, "source_node_storage": "", "target_node_storage": storage,
            "repository_id": id, "virtual_storage": after.virtual_storage, "relative_path": path,
            "replica_path": after.replica_path,
        });
        insert_into(jobs::table).values((jobs::lock_id.eq(lock), jobs::job.eq(job.to_string()))).execute(conn)?;
    }
    for storage in before.marked.difference(&after.marked) {
        let state = if after.replicas.contains_key(storage) { "cancelled" } else { "completed" };
        let ended = (jobs::state.eq(state), jobs::updated_at.eq(Now.nullable()));
        update(marks.filter(JobStorage.eq(storage))).set(ended).execute_cached(conn)?;
    }
    Ok(())
}

/// Changes the primary under a new epoch, with its decision if there is one, a row of history and a notice to the change
/// feed.
pub(super) fn set_primary(
    conn: &mut SqliteConnection,
    id: RepositoryId,
    (from, to): (Option<&Storage>, Option<&Storage>),
    decision: Option<&Decision<'_>>,
) -> QueryResult<Epoch> {
    let epoch = next_epoch(conn)?;
    let primary = (repositories::primary.eq(to), repositories::primary_epoch.eq(epoch));
    update(repositories::table.find(id)).set(primary).execute_cached(conn)?;
    decision.map_or(Ok(()), |decision| record_decision(conn, decision))?;
    record_primary(conn, id, epoch, (from, to), decision.map(|decision| decision.id))?;
    Ok(epoch)
}

pub(super) struct Decision<'a> {
    pub(super) id: &'a DecisionId,
    pub(super) kind: &'static str,
    pub(super) why: &'a str,
    pub(super) by: &'a Voter,
    pub(super) evidence: &'a str,
}

pub(super) fn record_decision(conn: &mut SqliteConnection, decision: &Decision<'_>) -> QueryResult<()> {
    let Decision { id, kind, why, by, evidence } = *decision;
    let proposer = (decisions::supervisor.eq(&by.name), decisions::incarnation.eq(by.incarnation));
    let reason = (decisions::kind.eq(kind), decisions::why.eq(why), decisions::evidence.eq(evidence));
    let row = (decisions::id.eq(id), decisions::at.eq(Now), proposer, reason);
    insert_into(decisions::table).values(row).on_conflict_do_nothing().execute(conn).map(drop)
}

/// Adds a change of a primary to the history and to the change feed.
pub(super) fn record_primary(
    conn: &mut SqliteConnection,
    id: RepositoryId,
    epoch: Epoch,
    (from, to): (Option<&Storage>, Option<&Storage>),
    decision: Option<&DecisionId>,
) -> QueryResult<()> {
    let row = (
        primary_changes::repository_id.eq(id),
        primary_changes::epoch.eq(epoch),
        primary_changes::previous.eq(from),
        primary_changes::current.eq(to),
        primary_changes::decision.eq(decision),
        primary_changes::at.eq(Now),
    );
    insert_into(primary_changes::table).values(row).execute(conn)?;
    notify_repository(conn, ChangeKind::Primaries, id)
}
