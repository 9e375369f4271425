//! Creates, renames and deletes repositories, and applies operators' changes.

use super::{
    SqliteStore,
    cache::{notify, notify_repository},
    dsl::{ExecuteCached, IsMark, JobRepository, Now, has_path},
    epoch::next_epoch,
    error::bad_row,
    listing,
    repository::{Decision, Owner, admitted, edit, record_primary, save, set_primary},
    schema::{
        replication_queue as jobs, replication_queue_job_lock as job_locks, repositories,
        storage_repositories as replicas, storages,
    },
};
use crate::{
    rules::{
        election::Fence,
        epoch::{Epoch, FactsVersion, Generation},
        ids::{DecisionId, NodeId, RelativePath, RepositoryId, Storage, VirtualStorage, Voter},
    },
    store::{
        Acknowledged, Answer, AppliedWrite, ChangeKind, Created, Deleted, NewRepository, Outcome, Refused,
        ReplicationStore, RepositoryPage, RepositoryStore, StorageChange, StoreOp, WriteResult,
        commit_rules::{Precondition, Repository, repository_edits},
        placement::PlacementStore,
    },
};
use diesel::{
    dsl::{exists, select},
    insert_into,
    prelude::*,
    update,
};
use std::collections::BTreeSet;

/// Whether a repository other than `except`, or one of its replicas, has the path.
fn path_is_taken(
    conn: &mut SqliteConnection,
    virtual_storage: &VirtualStorage,
    path: &RelativePath,
    except: i64,
) -> QueryResult<bool> {
    let other = repositories::table.filter(has_path(virtual_storage, path).and(repositories::repository_id.ne(except)));
    let replica = replicas::table
        .filter(replicas::virtual_storage.eq(virtual_storage).and(replicas::relative_path.eq(path)))
        .filter(replicas::repository_id.ne(except));
    select(exists(other).or(exists(replica))).get_result(conn)
}

pub(super) fn create(conn: &mut SqliteConnection, new: &NewRepository) -> QueryResult<Outcome<Created>> {
    let NewRepository { virtual_storage, relative_path: path, .. } = new;
    // Ids start at 1, so 0 excludes none.
    if path_is_taken(conn, virtual_storage, path, 0)? {
        return Ok(Outcome::Refused(Refused::PathTaken));
    }
    if let Some(id) = new.id
        && select(exists(repositories::table.find(id))).get_result(conn)?
    {
        return Ok(Outcome::Refused(Refused::IdTaken));
    }
    let epoch = new.primary.as_ref().map(|_| next_epoch(conn)).transpose()?;
    // The facts version starts at the current time, so that a repository created again under its old id never reaches a
    // version that it had before. In microseconds: in milliseconds, frequent changes could move it ahead of the clock.
    let row = (
        repositories::facts_version.eq(Now * 1_000),
        new.id.map(|id| repositories::repository_id.eq(id)),
        repositories::virtual_storage.eq(virtual_storage),
        repositories::relative_path.eq(path),
        repositories::replica_path.eq(new.replica_path.as_deref().unwrap_or(path.as_str())),
        repositories::primary.eq(&new.primary),
        repositories::primary_epoch.eq(epoch),
        repositories::generation.eq(0),
    );
    insert_into(repositories::table).values(row).execute_cached(conn)?;
    let created = repositories::table.filter(has_path(virtual_storage, path));
    let repository = created.select(repositories::repository_id).get_result(conn)?;

    let owner = Owner { id: repository, virtual_storage, path };
    new.replicas.iter().try_for_each(|storage| owner.set_replica(conn, storage, Generation(0)))?;
    BTreeSet::from_iter(&new.assignments).into_iter().try_for_each(|storage| owner.assign(conn, storage))?;
    if let Some(epoch) = epoch {
        record_primary(conn, repository, epoch, (None, new.primary.as_ref()), None)?;
    }
    Ok(Outcome::Done(Created { repository, epoch }))
}

pub(super) fn delete(
    conn: &mut SqliteConnection,
    id: RepositoryId,
    precondition: &Precondition,
) -> QueryResult<Outcome<Deleted>> {
    let row = match admitted(conn, id, precondition)? {
        Ok(row) => row,
        Err(rejection) => return Ok(rejection),
    };
    // Before the row is deleted, because the notice contains its path.
    notify_repository(conn, ChangeKind::Primaries, id)?;
    notify_repository(conn, ChangeKind::Replicas, id)?;
    // An active mark would apply to the next repository with this id. Locks refer to jobs, so they are deleted first.
    let marks = jobs::table.filter(IsMark.and(JobRepository.eq(id)));
    diesel::delete(job_locks::table.filter(job_locks::job_id.eq_any(marks.select(jobs::id)))).execute(conn)?;
    diesel::delete(marks).execute(conn)?;
    // Also deletes replicas and assignments.
    diesel::delete(repositories::table.find(id)).execute(conn)?;
    Ok(Outcome::Done(Deleted { replica_path: row.replica_path, storages: row.replicas.into_keys().collect() }))
}

fn rename(
    conn: &mut SqliteConnection,
    id: RepositoryId,
    precondition: &Precondition,
    to: &RelativePath,
) -> QueryResult<Outcome<()>> {
    let row = match admitted(conn, id, precondition)? {
        Ok(row) => row,
        Err(rejection) => return Ok(rejection),
    };
    let taken = path_is_taken(conn, &row.virtual_storage, to, id.0)?;
    edit(conn, id, precondition, |row| row.rename(to, taken))
}

fn make_authoritative(
    conn: &mut SqliteConnection,
    id: RepositoryId,
    storage: &Storage,
    expected: FactsVersion,
    operator: &Voter,
) -> QueryResult<Outcome<Epoch>> {
    let before = match admitted(conn, id, &Precondition::Unchanged(expected))? {
        Ok(row) => row,
        Err(rejection) => return Ok(rejection),
    };
    let mut after = before.clone();
    after.make_authoritative(storage);
    after.primary = Some(storage.clone());
    save(conn, id, &before, &after)?;
    let decision = DecisionId::new(uuid::Uuid::new_v4().to_string()).map_err(bad_row)?;
    let record = Decision { id: &decision, kind: "authoritative", why: "authoritative", by: operator, evidence: "{}" };
    set_primary(conn, id, (before.primary.as_ref(), Some(storage)), Some(&record)).map(Outcome::Done)
}

pub(super) fn update_storage(conn: &mut SqliteConnection, node: &NodeId, change: StorageChange) -> QueryResult<()> {
    let key = (storages::virtual_storage.eq(&node.virtual_storage), storages::storage.eq(&node.storage));
    insert_into(storages::table).values(key).on_conflict_do_nothing().execute(conn)?;
    let priority = change.priority.map(|priority| storages::priority.eq(i64::from(priority)));
    let drain = change.draining.map(|drains| (storages::draining.eq(drains), storages::draining_until.eq(None::<i64>)));
    let row = storages::table.find((&node.virtual_storage, &node.storage));
    update(row).set((priority, drain)).execute(conn).optional_empty_changeset()?;
    notify(conn, ChangeKind::Primaries, serde_json::json!({ "virtual_storage": node.virtual_storage }))
}

impl RepositoryStore for SqliteStore {
    repository_edits!();

    fn writes_acknowledge<'a>(&'a self, writes: &'a [AppliedWrite]) -> Answer<'a, Option<Vec<Outcome<WriteResult>>>> {
        let (op, writes) = (StoreOp::WritesAcknowledge, writes.to_vec());
        self.write(op, move |conn| {
            let mut outcomes = Vec::with_capacity(writes.len());
            // The row of a busy repository is read and written once for all of its consecutive writes.
            for run in writes.chunk_by(|one, next| (one.repository, &one.fence) == (next.repository, &next.fence)) {
                let Some(AppliedWrite { repository, fence, .. }) = run.first() else { continue };
                let acknowledge =
                    |row: &mut Repository| Ok(run.iter().map(|write| row.acknowledge(write)).collect::<Vec<_>>());
                match edit(conn, *repository, &Precondition::Fence(Some(fence.clone())), acknowledge)? {
                    Outcome::Done(results) => {
                        outcomes.extend(
                            results.into_iter().map(|result| result.map_or_else(Outcome::Refused, Outcome::Done)),
                        );
                    }
                    // It has no result to replace.
                    rejected @ (Outcome::NotFound | Outcome::Stale(_) | Outcome::EraChanged | Outcome::Refused(_)) => {
                        outcomes.extend(vec![rejected.map(|_| WriteResult::Locked); run.len()])
                    }
                }
            }
            Ok(Some(outcomes))
        })
    }

    fn repository_create<'a>(&'a self, new: &'a NewRepository) -> Answer<'a, Outcome<Created>> {
        let new = new.clone();
        self.write(StoreOp::RepositoryCreate, move |conn| create(conn, &new))
    }

    fn repository_delete<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
    ) -> Answer<'a, Outcome<Deleted>> {
        let precondition = Precondition::Fence(fence.cloned());
        self.write(StoreOp::RepositoryDelete, move |conn| delete(conn, repository, &precondition))
    }

    fn repository_discard(&self, repository: RepositoryId) -> Answer<'_, Outcome<Deleted>> {
        self.write(StoreOp::RepositoryDelete, move |conn| delete(conn, repository, &Precondition::Unwritten))
    }

    fn repository_rename<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        to: &'a RelativePath,
    ) -> Answer<'a, Outcome<()>> {
        let (precondition, to) = (Precondition::Fence(fence.cloned()), to.clone());
        self.write(StoreOp::RepositoryRename, move |conn| rename(conn, repository, &precondition, &to))
    }

    fn authoritative_set<'a>(
        &'a self,
        repository: RepositoryId,
        storage: &'a Storage,
        expected: FactsVersion,
        operator: &'a Voter,
    ) -> Answer<'a, Outcome<Epoch>> {
        let (storage, operator) = (storage.clone(), operator.clone());
        self.write(StoreOp::AuthoritativeSet, move |conn| {
            make_authoritative(conn, repository, &storage, expected, &operator)
        })
    }

    fn repositories_page<'a>(
        &'a self,
        virtual_storage: &'a VirtualStorage,
        after: Option<RepositoryId>,
        limit: u32,
    ) -> Answer<'a, Option<RepositoryPage>> {
        let of = virtual_storage.clone();
        self.read_snapshot(StoreOp::RepositoriesPage, move |conn| listing::page(conn, &of, after, limit).map(Some))
    }

    fn storage_update<'a>(&'a self, node: &'a NodeId, change: StorageChange) -> Answer<'a, ()> {
        let node = node.clone();
        self.write(StoreOp::StorageUpdate, move |conn| update_storage(conn, &node, change))
    }

    fn placement_store(&self) -> Option<&dyn PlacementStore> {
        Some(self)
    }

    fn replication_store(&self) -> Option<&dyn ReplicationStore> {
        Some(self)
    }
}
