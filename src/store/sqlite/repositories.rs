//! Creates, renames and deletes repositories, and applies operators' changes.

use super::{
    SqliteStore,
    error::Failure,
    listing,
    query::{
        Notice, Record, Statement, active_mark, decision_id, document, encode, execute, next_epoch, notify,
        notify_repository, now, record_primary, text,
    },
    repository::{admitted, edit, save, set_primary},
};
use crate::{
    rules::{
        election::Fence,
        epoch::{Epoch, FactsVersion, Generation},
        ids::{NodeId, RelativePath, RepositoryId, Storage, VirtualStorage, Voter},
    },
    store::{
        Acknowledged, Answer, AppliedWrite, Created, Deleted, NewRepository, Outcome, Refused, ReplicationStore,
        RepositoryPage, RepositoryStore, StorageChange, StoreOp, WriteResult,
        commit_rules::{Precondition, Repository, repository_edits},
        placement::PlacementStore,
    },
};
use diesel::SqliteConnection;
use std::collections::BTreeSet;

/// Whether a repository other than `except`, or one of its replicas, has the path.
fn path_is_taken(
    connection: &mut SqliteConnection,
    virtual_storage: &str,
    path: &RelativePath,
    except: i64,
) -> Result<bool, Failure> {
    let read = "SELECT 'x' AS document WHERE EXISTS (SELECT 1 FROM repositories WHERE virtual_storage = ?1 \
                AND relative_path = ?2 AND repository_id <> ?3) OR EXISTS (SELECT 1 FROM storage_repositories \
                WHERE virtual_storage = ?1 AND relative_path = ?2 AND repository_id <> ?3)";
    let read = Statement::new(read).text(virtual_storage).text(path.as_str()).bigint(except);
    Ok(text(connection, read)?.is_some())
}

pub(super) fn create(connection: &mut SqliteConnection, new: &NewRepository) -> Result<Outcome<Created>, Failure> {
    let op = StoreOp::RepositoryCreate;
    let virtual_storage = new.virtual_storage.as_str();
    // Ids start at 1, so 0 excludes none.
    if path_is_taken(connection, virtual_storage, &new.relative_path, 0)? {
        return Ok(Outcome::Refused(Refused::PathTaken));
    }
    if let Some(id) = new.id {
        let read = "SELECT 'x' AS document FROM repositories WHERE repository_id = ?1";
        if text(connection, Statement::new(read).bigint(id.0))?.is_some() {
            return Ok(Outcome::Refused(Refused::IdTaken));
        }
    }
    let epoch = new.primary.as_ref().map(|_| next_epoch(connection, op)).transpose()?;
    // The facts version starts at the current time, so that a repository created again under its old id never reaches a
    // version that it had before. In microseconds: in milliseconds, frequent changes could move it ahead of the clock.
    let row = concat!(
        "INSERT INTO repositories (virtual_storage, relative_path, replica_path, repository_id, \"primary\", ",
        "primary_epoch, generation, facts_version) VALUES (?1, ?2, ?3, ?4, ?5, ?6, 0, ",
        now!(),
        " * 1000)"
    );
    let row = Statement::new(row)
        .text(virtual_storage)
        .text(new.relative_path.as_str())
        .text(new.replica_path.as_deref().unwrap_or(new.relative_path.as_str()))
        .optional_bigint(new.id.map(|id| id.0))
        .optional_text(new.primary.as_ref().map(Storage::as_str))
        .optional_bigint(epoch.map(Epoch::to_i64));
    execute(connection, row)?;
    let read = "SELECT CAST(repository_id AS TEXT) AS document FROM repositories \
                WHERE virtual_storage = ?1 AND relative_path = ?2";
    let read = Statement::new(read).text(virtual_storage).text(new.relative_path.as_str());
    let repository: RepositoryId = document(connection, op, read)?;
    let bound = |sql, storages: &Vec<Storage>| -> Result<Statement, Failure> {
        let statement = Statement::new(sql).text(virtual_storage).text(new.relative_path.as_str());
        Ok(statement.bigint(repository.0).text(encode(op, storages)?))
    };
    let replicas = "INSERT INTO storage_repositories (virtual_storage, relative_path, repository_id, storage, generation) \
                    SELECT DISTINCT ?1, ?2, ?3, value, 0 FROM json_each(?4)";
    execute(connection, bound(replicas, &new.replicas)?)?;
    let assignments = "INSERT INTO repository_assignments (virtual_storage, relative_path, repository_id, storage) \
                       SELECT DISTINCT ?1, ?2, ?3, value FROM json_each(?4)";
    execute(connection, bound(assignments, &new.assignments)?)?;
    if let Some(epoch) = epoch {
        record_primary(connection, repository, epoch, (None, new.primary.as_ref()), None)?;
    }
    Ok(Outcome::Done(Created { repository, epoch }))
}

pub(super) fn delete(
    connection: &mut SqliteConnection,
    id: RepositoryId,
    precondition: &Precondition,
) -> Result<Outcome<Deleted>, Failure> {
    let row = match admitted(connection, StoreOp::RepositoryDelete, id, precondition)? {
        Ok(row) => row,
        Err(rejection) => return Ok(rejection),
    };
    // Before the row is deleted, because the notice contains its path.
    notify_repository(connection, Notice::Primaries, id)?;
    notify_repository(connection, Notice::Replicas, id)?;
    // An active mark would apply to the next repository with this id. Locks refer to jobs, so they are deleted first.
    for marks in [
        concat!(
            "DELETE FROM replication_queue_job_lock WHERE job_id IN (SELECT id FROM replication_queue WHERE ",
            active_mark!(),
            " AND json_extract(job, '$.repository_id') = ?1)"
        ),
        concat!(
            "DELETE FROM replication_queue WHERE ",
            active_mark!(),
            " AND json_extract(job, '$.repository_id') = ?1"
        ),
        // Also deletes replicas and assignments.
        "DELETE FROM repositories WHERE repository_id = ?1",
    ] {
        execute(connection, Statement::new(marks).bigint(id.0))?;
    }
    Ok(Outcome::Done(Deleted { replica_path: row.replica_path, storages: row.replicas.into_keys().collect() }))
}

fn rename(
    connection: &mut SqliteConnection,
    id: RepositoryId,
    precondition: &Precondition,
    to: &RelativePath,
) -> Result<Outcome<()>, Failure> {
    let op = StoreOp::RepositoryRename;
    let row = match admitted(connection, op, id, precondition)? {
        Ok(row) => row,
        Err(rejection) => return Ok(rejection),
    };
    let taken = path_is_taken(connection, row.virtual_storage.as_str(), to, id.0)?;
    edit(connection, op, id, precondition, |row| row.rename(to, taken))
}

fn make_authoritative(
    connection: &mut SqliteConnection,
    id: RepositoryId,
    storage: &Storage,
    expected: FactsVersion,
    operator: &Voter,
) -> Result<Outcome<Epoch>, Failure> {
    let op = StoreOp::AuthoritativeSet;
    let before = match admitted(connection, op, id, &Precondition::Unchanged(expected))? {
        Ok(row) => row,
        Err(rejection) => return Ok(rejection),
    };
    let mut after = before.clone();
    after.make_authoritative(storage);
    after.primary = Some(storage.clone());
    save(connection, op, id, &before, &after)?;
    let decision = decision_id(op)?;
    let record = Record { id: &decision, kind: "authoritative", why: "authoritative", by: operator, evidence: "{}" };
    set_primary(connection, op, id, (before.primary.as_ref(), Some(storage)), Some(&record)).map(Outcome::Done)
}

pub(super) fn update_storage(
    connection: &mut SqliteConnection,
    node: &NodeId,
    change: StorageChange,
) -> Result<(), Failure> {
    let upsert = "INSERT INTO storages AS s (virtual_storage, storage, priority, draining) \
                  VALUES (?1, ?2, COALESCE(?3, 100), COALESCE(?4, 0)) ON CONFLICT (virtual_storage, storage) DO UPDATE \
                  SET priority = COALESCE(?3, s.priority), draining = COALESCE(?4, s.draining), \
                  draining_until = CASE WHEN ?4 IS NULL THEN s.draining_until END";
    let upsert = Statement::new(upsert).node(node);
    execute(connection, upsert.optional_integer(change.priority).optional_bool(change.draining))?;
    let key = encode(StoreOp::StorageUpdate, &serde_json::json!({ "virtual_storage": node.virtual_storage }))?;
    notify(connection, Notice::Primaries, key)
}

impl RepositoryStore for SqliteStore {
    repository_edits!();

    fn writes_acknowledge<'a>(&'a self, writes: &'a [AppliedWrite]) -> Answer<'a, Option<Vec<Outcome<WriteResult>>>> {
        let (op, writes) = (StoreOp::WritesAcknowledge, writes.to_vec());
        self.write(op, move |connection| {
            let mut outcomes = Vec::with_capacity(writes.len());
            // The row of a busy repository is read and written once for all of its consecutive writes.
            for run in writes.chunk_by(|one, next| (one.repository, &one.fence) == (next.repository, &next.fence)) {
                let Some(AppliedWrite { repository, fence, .. }) = run.first() else { continue };
                let acknowledge =
                    |row: &mut Repository| Ok(run.iter().map(|write| row.acknowledge(write)).collect::<Vec<_>>());
                match edit(connection, op, *repository, &Precondition::Fence(Some(fence.clone())), acknowledge)? {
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
        self.write(StoreOp::RepositoryCreate, move |connection| create(connection, &new))
    }

    fn repository_delete<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
    ) -> Answer<'a, Outcome<Deleted>> {
        let precondition = Precondition::Fence(fence.cloned());
        self.write(StoreOp::RepositoryDelete, move |connection| delete(connection, repository, &precondition))
    }

    fn repository_discard(&self, repository: RepositoryId) -> Answer<'_, Outcome<Deleted>> {
        self.write(StoreOp::RepositoryDelete, move |connection| {
            delete(connection, repository, &Precondition::Unwritten)
        })
    }

    fn repository_rename<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        to: &'a RelativePath,
    ) -> Answer<'a, Outcome<()>> {
        let (precondition, to) = (Precondition::Fence(fence.cloned()), to.clone());
        self.write(StoreOp::RepositoryRename, move |connection| rename(connection, repository, &precondition, &to))
    }

    fn authoritative_set<'a>(
        &'a self,
        repository: RepositoryId,
        storage: &'a Storage,
        expected: FactsVersion,
        operator: &'a Voter,
    ) -> Answer<'a, Outcome<Epoch>> {
        let (storage, operator) = (storage.clone(), operator.clone());
        self.write(StoreOp::AuthoritativeSet, move |connection| {
            make_authoritative(connection, repository, &storage, expected, &operator)
        })
    }

    fn repositories_page<'a>(
        &'a self,
        virtual_storage: &'a VirtualStorage,
        after: Option<RepositoryId>,
        limit: u32,
    ) -> Answer<'a, Option<RepositoryPage>> {
        let of = virtual_storage.clone();
        self.read(StoreOp::RepositoriesPage, move |connection| listing::page(connection, &of, after, limit).map(Some))
    }

    fn storage_update<'a>(&'a self, node: &'a NodeId, change: StorageChange) -> Answer<'a, ()> {
        let node = node.clone();
        self.write(StoreOp::StorageUpdate, move |connection| update_storage(connection, &node, change))
    }

    fn placement_store(&self) -> Option<&dyn PlacementStore> {
        Some(self)
    }

    fn replication_store(&self) -> Option<&dyn ReplicationStore> {
        Some(self)
    }
}
