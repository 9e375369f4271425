//! Reading one repository under the lock, and storing what a rule changed in it.
//!
//! Triggers on the tables raise `facts_version`, so no statement here names it.

use super::{
    SqliteStore,
    error::Failure,
    query::{
        Notice, Record, Statement, active_mark, encode, execute, next_epoch, notify_repository, now, optional,
        record_decision, record_primary, truth,
    },
};
use crate::{
    rules::{
        epoch::{Epoch, Generation},
        ids::{RepositoryId, Storage},
    },
    store::{
        Answer, Outcome, Refused, StoreOp,
        commit_rules::{Precondition, Repository},
    },
};
use diesel::SqliteConnection;
use std::collections::BTreeMap;

/// The repository, and whether the profile in force allows changes without a fence.
const ROW: &str = concat!(
    "SELECT json_array(json_object('virtual_storage', r.virtual_storage, 'relative_path', r.relative_path, ",
    "'replica_path', r.replica_path, 'generation', r.generation, 'primary', r.\"primary\", 'epoch', r.primary_epoch, ",
    "'facts_version', r.facts_version, 'replicas', json((SELECT json_group_object(storage, generation) ",
    // A foreign writer's row without a name must not keep the repository from being changed or deleted.
    "FROM storage_repositories WHERE repository_id = r.repository_id AND storage <> '')), ",
    "'marked', json((SELECT json_group_array(json_extract(job, '$.target_node_storage')) FROM replication_queue WHERE ",
    active_mark!(),
    " AND json_extract(job, '$.repository_id') = +r.repository_id ",
    "AND json_extract(job, '$.target_node_storage') IS NOT NULL)), ",
    "'assignments', json((SELECT json_group_array(storage) FROM repository_assignments ",
    "WHERE repository_id = r.repository_id))), ",
    truth!("EXISTS (SELECT 1 FROM settings WHERE profile = 'praefect')"),
    ") AS document FROM repositories AS r WHERE r.repository_id = ?1"
);

impl SqliteStore {
    /// Applies a rule to one repository in a transaction.
    pub(super) fn edit<T: Send + 'static>(
        &self,
        op: StoreOp,
        id: RepositoryId,
        precondition: Precondition,
        rule: impl FnOnce(&mut Repository) -> Result<T, Refused> + Send + 'static,
    ) -> Answer<'_, Outcome<T>> {
        self.write(op, move |connection| edit(connection, op, id, &precondition, rule))
    }
}

/// Reads a repository if the precondition holds; else the outcome that says why not.
pub(super) fn admitted<T>(
    connection: &mut SqliteConnection,
    op: StoreOp,
    id: RepositoryId,
    precondition: &Precondition,
) -> Result<Result<Repository, Outcome<T>>, Failure> {
    let found: Option<(Repository, bool)> = optional(connection, op, Statement::new(ROW).bigint(id.0))?;
    let Some((row, unfenced)) = found else { return Ok(Err(Outcome::NotFound)) };
    Ok(precondition.rejection(&row, unfenced).map_or(Ok(row), Err))
}

/// Applies a rule to one repository if the precondition holds, and stores what it changed.
pub(super) fn edit<T>(
    connection: &mut SqliteConnection,
    op: StoreOp,
    id: RepositoryId,
    precondition: &Precondition,
    rule: impl FnOnce(&mut Repository) -> Result<T, Refused>,
) -> Result<Outcome<T>, Failure> {
    let before = match admitted(connection, op, id, precondition)? {
        Ok(row) => row,
        Err(rejection) => return Ok(rejection),
    };
    let mut after = before.clone();
    Ok(match rule(&mut after) {
        Ok(answer) => {
            save(connection, op, id, &before, &after)?;
            Outcome::Done(answer)
        }
        Err(why) => Outcome::Refused(why),
    })
}

/// Writes the differences between `before` and `after`, except the primary, and notifies the change feed.
pub(super) fn save(
    connection: &mut SqliteConnection,
    op: StoreOp,
    id: RepositoryId,
    before: &Repository,
    after: &Repository,
) -> Result<(), Failure> {
    let renamed = before.relative_path != after.relative_path;
    let path = after.relative_path.as_str();
    if renamed {
        // Caches hold entries for the old path and for the new one.
        notify_repository(connection, Notice::Primaries, id)?;
        notify_repository(connection, Notice::Replicas, id)?;
    }
    if renamed || before.generation != after.generation {
        // Assignments follow by their foreign key.
        let row = "UPDATE repositories SET relative_path = ?2, generation = ?3 WHERE repository_id = ?1";
        let row = Statement::new(row).bigint(id.0).text(path);
        execute(connection, row.optional_bigint(after.generation.map(|generation| generation.0)))?;
    }
    if before.replicas.keys().any(|storage| !after.replicas.contains_key(storage)) {
        let gone = "DELETE FROM storage_repositories WHERE repository_id = ?1 \
                    AND storage NOT IN (SELECT key FROM json_each(?2))";
        execute(connection, Statement::new(gone).bigint(id.0).text(encode(op, &after.replicas)?))?;
    }
    let is_new = |(storage, generation): &(&Storage, &Generation)| before.replicas.get(*storage) != Some(*generation);
    let changed: BTreeMap<_, _> = after.replicas.iter().filter(|replica| renamed || is_new(replica)).collect();
    if !changed.is_empty() {
        let replicas = "INSERT INTO storage_repositories (repository_id, virtual_storage, relative_path, storage, generation) \
                        SELECT ?1, ?2, ?3, key, value FROM json_each(?4) WHERE TRUE ON CONFLICT (repository_id, storage) \
                        DO UPDATE SET generation = excluded.generation, relative_path = excluded.relative_path";
        let replicas = Statement::new(replicas).bigint(id.0).text(after.virtual_storage.as_str()).text(path);
        execute(connection, replicas.text(encode(op, &changed)?))?;
    }
    let assigned = before.assignments != after.assignments;
    if assigned {
        let assignments = encode(op, &after.assignments)?;
        let gone = "DELETE FROM repository_assignments WHERE repository_id = ?1 \
                    AND storage NOT IN (SELECT value FROM json_each(?2))";
        execute(connection, Statement::new(gone).bigint(id.0).text(assignments.as_str()))?;
        let new = "INSERT INTO repository_assignments (repository_id, storage, virtual_storage, relative_path) \
                   SELECT ?1, value, ?3, ?4 FROM json_each(?2) WHERE TRUE ON CONFLICT (repository_id, storage) DO NOTHING";
        let new = Statement::new(new).bigint(id.0).text(assignments);
        execute(connection, new.text(after.virtual_storage.as_str()).text(path))?;
    }
    save_marks(connection, id, before, after)?;
    let (current, was_current) = (after.up_to_date(), before.up_to_date());
    if renamed || assigned || current != was_current || !before.replicas.keys().eq(after.replicas.keys()) {
        notify_repository(connection, Notice::Replicas, id)?;
    }
    let primary_lags =
        current != was_current && after.primary.as_ref().is_some_and(|primary| !current.contains(primary));
    if renamed || assigned || primary_lags {
        notify_repository(connection, Notice::Primaries, id)?;
    }
    Ok(())
}

/// A mark is a `delete_replica` job in Praefect's queue, so that Praefect obeys it, too.
fn save_marks(
    connection: &mut SqliteConnection,
    id: RepositoryId,
    before: &Repository,
    after: &Repository,
) -> Result<(), Failure> {
    let path = after.relative_path.as_str();
    if before.relative_path != after.relative_path {
        // One mark per path is allowed, so a mark under the old path would block the next repository there.
        let moved = concat!(
            "UPDATE replication_queue SET job = json_set(job, '$.relative_path', ?2) WHERE ",
            active_mark!(),
            " AND json_extract(job, '$.repository_id') = ?1"
        );
        execute(connection, Statement::new(moved).bigint(id.0).text(path))?;
    }
    for storage in after.marked.difference(&before.marked) {
        let lock = format!("{}|{storage}|{path}", after.virtual_storage);
        let known = Statement::new("INSERT INTO replication_queue_lock (id) VALUES (?1) ON CONFLICT (id) DO NOTHING");
        execute(connection, known.text(lock.as_str()))?;
        let job = "INSERT INTO replication_queue (lock_id, job) VALUES (?1, json_object('change', 'delete_replica', \
                   'virtual_storage', ?2, 'relative_path', ?3, 'target_node_storage', ?4, 'source_node_storage', '', \
                   'params', NULL, 'repository_id', ?5, 'replica_path', ?6))";
        let job = Statement::new(job).text(lock).text(after.virtual_storage.as_str()).text(path);
        let job = job.text(storage.as_str()).bigint(id.0).optional_text(after.replica_path.as_deref());
        execute(connection, job)?;
    }
    for storage in before.marked.difference(&after.marked) {
        let state = if after.replicas.contains_key(storage) { "cancelled" } else { "completed" };
        let end = concat!(
            "UPDATE replication_queue SET state = ?3, updated_at = ",
            now!(),
            " WHERE ",
            active_mark!(),
            " AND json_extract(job, '$.repository_id') = ?1 AND json_extract(job, '$.target_node_storage') = ?2"
        );
        execute(connection, Statement::new(end).bigint(id.0).text(storage.as_str()).text(state))?;
    }
    Ok(())
}

/// Changes the primary under a new epoch, with its decision if there is one, a row of history and a notice to the change
/// feed.
pub(super) fn set_primary(
    connection: &mut SqliteConnection,
    op: StoreOp,
    id: RepositoryId,
    (from, to): (Option<&Storage>, Option<&Storage>),
    decision: Option<&Record<'_>>,
) -> Result<Epoch, Failure> {
    let epoch = next_epoch(connection, op)?;
    let set = "UPDATE repositories SET \"primary\" = ?2, primary_epoch = ?3 WHERE repository_id = ?1";
    let set = Statement::new(set).bigint(id.0).optional_text(to.map(Storage::as_str)).bigint(epoch.to_i64());
    execute(connection, set)?;
    decision.map_or(Ok(()), |decision| record_decision(connection, decision))?;
    record_primary(connection, id, epoch, (from, to), decision.map(|decision| decision.id))?;
    Ok(epoch)
}
