//! The queue of replicas that need data.
//!
//! A scan reads without a lock and writes only what differs. What a claim or a result depends on is read again under the
//! lock, and `store::commit_rules` decides, as in the in-memory store.

use super::{
    SqliteStore,
    error::Failure,
    query::{Notice, Statement, active_mark, document, encode, execute, notify_repository, now, optional, text},
    repository::{admitted, edit},
};
use crate::{
    rules::ids::{NodeId, RepositoryId, Storage, VirtualStorage, Voter},
    store::{
        Answer, ClaimedReplication, Outcome, ReplicationClaim, ReplicationId, ReplicationResult, ReplicationScan,
        ReplicationStore, ReplicationsFound, StoreErrorKind, StoreOp, UnfinishedCopy,
        commit_rules::{Precondition, Repository},
        replication::{
            Capacity, RESUMED_MAX, URGENT, claim_without_reserve, decode_counts, decode_unfinished, millis, shortened,
        },
    },
};
use diesel::SqliteConnection;
use serde::Deserialize;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Maximum number of replicas per receiving node that one claim considers.
const DEPTH: usize = 200;

/// Whether the replica of a repository on a storage is marked for deletion.
macro_rules! marked {
    ($repository:literal, $storage:literal) => {
        concat!(
            "EXISTS (SELECT 1 FROM replication_queue WHERE ",
            active_mark!(),
            " AND json_extract(job, '$.repository_id') = +",
            $repository,
            " AND json_extract(job, '$.target_node_storage') = +",
            $storage,
            ")"
        )
    };
}

/// What the repositories of one page need, and what is queued for them. `$page` selects them.
macro_rules! scan {
    ($page:literal) => {
        concat!(
            "WITH page AS MATERIALIZED (SELECT repository_id, virtual_storage, generation FROM repositories WHERE ",
            $page,
            " ORDER BY repository_id LIMIT ?4), needed AS (SELECT p.repository_id, h.value AS target, ",
            "(SELECT count(*) FROM storage_repositories AS s WHERE s.repository_id = p.repository_id ",
            "AND s.generation = p.generation AND NOT ",
            marked!("s.repository_id", "s.storage"),
            ") AS copies FROM page AS p CROSS JOIN json_each(?2) AS h WHERE p.virtual_storage = ?1 AND p.generation >= 0 ",
            "AND NOT EXISTS (SELECT 1 FROM storage_repositories AS s WHERE s.repository_id = p.repository_id ",
            "AND s.storage = h.value AND s.generation >= p.generation) AND NOT ",
            marked!("p.repository_id", "h.value"),
            " AND (EXISTS (SELECT 1 FROM repository_assignments AS a WHERE a.repository_id = p.repository_id ",
            "AND a.storage = h.value) OR NOT EXISTS (SELECT 1 FROM repository_assignments AS a ",
            "WHERE a.repository_id = p.repository_id AND a.storage IN (SELECT value FROM json_each(?2))))) ",
            "SELECT json_object('next', (SELECT max(repository_id) FROM page HAVING count(*) = ?4), ",
            "'needed', json((SELECT json_group_array(json_array(repository_id, target, copies)) FROM needed ",
            "WHERE copies > 0)), 'queued', json((SELECT json_group_array(json_array(id, q.repository_id, target, copies)) ",
            "FROM page AS p CROSS JOIN replications AS q ON q.repository_id = p.repository_id ",
            "WHERE q.virtual_storage = ?1))) AS document"
        )
    };
}
const SCAN: &str = scan!("repository_id > ?3");
const SCAN_ONE: &str = scan!("repository_id > ?3 AND virtual_storage = ?1 AND relative_path = ?5");

/// A repository, its target, and the number of replicas from which data can be copied.
#[derive(Deserialize)]
struct Page {
    next: Option<RepositoryId>,
    needed: Vec<(RepositoryId, String, i64)>,
    queued: Vec<(i64, RepositoryId, String, i64)>,
}

/// The difference between what is needed and what is queued.
struct Differences {
    unneeded: Vec<i64>,
    /// Queued replicas with another number of copies.
    changed: Vec<(i64, i64)>,
    new: Vec<(RepositoryId, String, i64)>,
}

impl Page {
    fn differences(&self) -> Differences {
        let mut new: BTreeMap<_, _> =
            self.needed.iter().map(|(repository, target, copies)| ((*repository, target), *copies)).collect();
        let (mut unneeded, mut changed) = (Vec::new(), Vec::new());
        for (id, repository, target, copies) in &self.queued {
            match new.remove(&(*repository, target)) {
                None => unneeded.push(*id),
                Some(current) if current != *copies && *copies != i64::from(URGENT) => changed.push((*id, current)),
                Some(_) => {}
            }
        }
        let new = new.into_iter().map(|((repository, target), copies)| (repository, target.clone(), copies)).collect();
        Differences { unneeded, changed, new }
    }
}

/// Stores the differences; returns the number of added replicas.
fn store(
    connection: &mut SqliteConnection,
    virtual_storage: &VirtualStorage,
    found: &Differences,
) -> Result<usize, Failure> {
    let op = StoreOp::ReplicationsFind;
    let unneeded = concat!(
        "DELETE FROM replications WHERE id IN (SELECT value FROM json_each(?1)) AND (supervisor IS NULL OR free_at <= ",
        now!(),
        ")"
    );
    execute(connection, Statement::new(unneeded).text(encode(op, &found.unneeded)?))?;
    let changed = "UPDATE replications SET copies = c.value ->> 1 FROM json_each(?1) AS c \
                   WHERE replications.id = c.value ->> 0";
    execute(connection, Statement::new(changed).text(encode(op, &found.changed)?))?;
    let new = "INSERT INTO replications (repository_id, virtual_storage, target, copies) \
               SELECT r.repository_id, ?1, n.value ->> 1, n.value ->> 2 FROM json_each(?2) AS n \
               CROSS JOIN repositories AS r ON r.repository_id = n.value ->> 0 WHERE TRUE ON CONFLICT DO NOTHING";
    execute(connection, Statement::new(new).text(virtual_storage.as_str()).text(encode(op, &found.new)?))
}

/// A queued replica that no supervisor works on.
#[derive(Deserialize)]
struct Free {
    id: i64,
    repository: RepositoryId,
    copies: i64,
    attempts: u32,
}

impl Free {
    fn is_urgent(&self) -> bool {
        self.copies == i64::from(URGENT)
    }
}

/// Whether the claim or pause of a row is over, or was set before the clock was set back.
macro_rules! over {
    () => {
        concat!("free_at <= ", now!(), " OR free_at IS NOT NULL AND set_at > ", now!(), " + 1000")
    };
}

/// Assignments that let a claim or pause last for so many milliseconds.
macro_rules! lasting {
    ($millis:literal) => {
        concat!("set_at = ", now!(), ", free_at = ", now!(), " + ", $millis)
    };
}

/// Whether this supervisor could claim any. Without a lock, so that an idle cluster does not write.
const ANY: &str = concat!(
    "SELECT 'x' AS document WHERE EXISTS (SELECT 1 FROM replications WHERE ",
    over!(),
    ") OR EXISTS (SELECT 1 FROM json_each(?1) AS n CROSS JOIN replications AS q ON q.virtual_storage = ",
    "n.value ->> 'virtual_storage' AND q.target = n.value ->> 'storage' WHERE q.free_at IS NULL)"
);

const RELEASE: &str = concat!(
    "UPDATE replications SET free_at = NULL, supervisor = NULL, incarnation = NULL, source = NULL WHERE id IN ",
    "(SELECT id FROM replications WHERE ",
    over!(),
    " LIMIT 1000)"
);

const CLAIMED: &str = "SELECT json_group_array(json_array(virtual_storage, target, source)) AS document \
                       FROM replications WHERE supervisor IS NOT NULL";

const FREE: &str = "SELECT json_group_array(json_object('id', id, 'repository', repository_id, 'copies', copies, \
                    'attempts', attempts)) AS document FROM (SELECT * FROM replications WHERE free_at IS NULL \
                    AND virtual_storage = ?1 AND target = ?2 ORDER BY copies, id DESC LIMIT ?3)";

fn claim(
    connection: &mut SqliteConnection,
    claim: &ReplicationClaim,
    reserve: u32,
) -> Result<Vec<(ClaimedReplication, bool)>, Failure> {
    let op = StoreOp::ReplicationsClaim;
    let current = "SELECT 'x' AS document FROM supervisors WHERE name = ?1 AND incarnation = ?2";
    if text(connection, Statement::new(current).voter(&claim.voter))?.is_none() {
        return Ok(Vec::new());
    }
    execute(connection, Statement::new(RELEASE))?;
    let claimed: Vec<(VirtualStorage, Storage, Storage)> = document(connection, op, Statement::new(CLAIMED))?;
    let nodes =
        |(vs, target, source): (VirtualStorage, _, _)| (NodeId::new(vs.clone(), target), NodeId::new(vs, source));
    let mut capacity = Capacity::new(claim, reserve, claimed.into_iter().map(nodes));
    let mut free: Vec<(&NodeId, Free)> = Vec::new();
    for node in claim.nodes.iter().filter(|node| capacity.can_receive(node, true)) {
        let queued = Statement::new(FREE).node(node).bigint(i64::try_from(DEPTH).unwrap_or(i64::MAX));
        let queued: Vec<Free> = document(connection, op, queued)?;
        let fitting = queued.into_iter().filter(|queued| capacity.can_receive(node, queued.is_urgent()));
        free.extend(fitting.map(|queued| (node, queued)));
    }
    free.sort_by_key(|(_, queued)| (queued.copies, Reverse(queued.id)));
    let (mut claimed, mut stuck) = (Vec::new(), Vec::new());
    for (target, queued) in free {
        if capacity.is_exhausted(queued.is_urgent()) {
            break;
        }
        if !capacity.can_receive(target, queued.is_urgent()) {
            continue;
        }
        let row = match admitted::<()>(connection, op, queued.repository, &Precondition::Nothing) {
            Ok(row) => row.ok().filter(|row| row.needs_data(&target.storage)),
            // A foreign writer's invalid name must not keep the others from being repaired.
            Err(Failure::Store(error)) if matches!(error.kind(), StoreErrorKind::BadRow(_)) => {
                stuck.push(queued.id);
                continue;
            }
            Err(failure) => return Err(failure),
        };
        let Some((row, generation)) = row.and_then(|row| row.generation.map(|generation| (row, generation))) else {
            execute(connection, Statement::new("DELETE FROM replications WHERE id = ?1").bigint(queued.id))?;
            continue;
        };
        let Some(source) = capacity.take(target, row.sources(), queued.is_urgent()) else {
            stuck.push(queued.id);
            continue;
        };
        let take = concat!(
            "UPDATE replications SET attempts = attempts + 1, supervisor = ?2, incarnation = ?3, source = ?4, ",
            "first_try = COALESCE(first_try, ",
            now!(),
            "), ",
            lasting!("?5"),
            " WHERE id = ?1"
        );
        let take = Statement::new(take).bigint(queued.id).voter(&claim.voter).text(source.as_str());
        execute(connection, take.bigint(millis(claim.lease)))?;
        let replica = ClaimedReplication {
            id: ReplicationId(queued.id),
            repository: queued.repository,
            fence: row.fence(),
            virtual_storage: row.virtual_storage,
            relative_path: row.relative_path,
            replica_path: row.replica_path,
            target: target.storage.clone(),
            source,
            generation,
            attempt: queued.attempts.saturating_add(1),
        };
        claimed.push((replica, queued.is_urgent()));
    }
    if claimed.is_empty() && stuck.len() >= DEPTH {
        // So many that nothing can be done about now would hide the others.
        let pause =
            concat!("UPDATE replications SET ", lasting!("10000"), " WHERE id IN (SELECT value FROM json_each(?1))");
        execute(connection, Statement::new(pause).text(encode(op, &stuck)?))?;
    }
    Ok(claimed)
}

fn end(
    connection: &mut SqliteConnection,
    voter: &Voter,
    claimed: &ClaimedReplication,
    result: &ReplicationResult,
) -> Result<bool, Failure> {
    let op = StoreOp::ReplicationEnd;
    let own = concat!(
        "SELECT json_array(repository_id, target) AS document FROM replications ",
        "WHERE id = ?1 AND supervisor = ?2 AND incarnation = ?3 AND free_at > ",
        now!()
    );
    let own: Option<(RepositoryId, Storage)> =
        optional(connection, op, Statement::new(own).bigint(claimed.id.0).voter(voter))?;
    let Some((repository, target)) = own else { return Ok(false) };
    let row = admitted::<()>(connection, op, repository, &Precondition::Nothing)?.ok();
    let counts = row.as_ref().is_some_and(|row| row.fence() == claimed.fence);
    let mut done = false;
    if counts && *result == ReplicationResult::Copied {
        let record = |row: &mut Repository| {
            row.record_copy(&target, claimed.generation);
            Ok((row.sources().len(), !row.needs_data(&target)))
        };
        if let Outcome::Done((copies, complete)) = edit(connection, op, repository, &Precondition::Nothing, record)? {
            done = complete;
            let others = "UPDATE replications SET copies = ?2 WHERE repository_id = ?1";
            let copies = i64::try_from(copies).unwrap_or(i64::MAX);
            execute(connection, Statement::new(others).bigint(repository.0).bigint(copies))?;
        }
    }
    if done {
        execute(connection, Statement::new("DELETE FROM replications WHERE id = ?1").bigint(claimed.id.0))?;
        return Ok(true);
    }
    let (pause, why, attempts) = match result {
        ReplicationResult::Copied if counts => (None, None, "0"),
        ReplicationResult::Copied => (None, None, "attempts"),
        ReplicationResult::Failed { why, pause } => {
            (Some(millis(*pause)).filter(|_| counts), Some(shortened(why)).filter(|why| !why.is_empty()), "attempts")
        }
        ReplicationResult::Released => (None, None, "attempts - 1"),
    };
    let release = concat!(
        "UPDATE replications SET supervisor = NULL, incarnation = NULL, source = NULL, ",
        lasting!("?2"),
        ", error = COALESCE(?3, error), attempts = CASE ?4 WHEN '0' THEN 0 WHEN 'attempts' THEN attempts ",
        "ELSE attempts - 1 END, tries = tries + ?5 WHERE id = ?1"
    );
    let release = Statement::new(release).bigint(claimed.id.0).optional_bigint(pause).optional_text(why).text(attempts);
    execute(connection, release.bigint(result.is_attempt().into()))?;
    Ok(counts)
}

/// Ends the claims of replicas that were to receive data on this node.
pub(super) fn lose_claims(connection: &mut SqliteConnection, node: &NodeId) -> Result<(), Failure> {
    let lost = "UPDATE replications SET free_at = NULL, supervisor = NULL, incarnation = NULL, source = NULL \
                WHERE supervisor IS NOT NULL AND virtual_storage = ?1 AND target = ?2";
    execute(connection, Statement::new(lost).node(node)).map(drop)
}

impl ReplicationStore for SqliteStore {
    fn replications_find<'a>(&'a self, scan: &'a ReplicationScan) -> Answer<'a, ReplicationsFound> {
        Box::pin(async move {
            let op = StoreOp::ReplicationsFind;
            let wanted = scan.clone();
            let page: Page = self
                .read(op, move |connection| {
                    let page = i64::from(wanted.page());
                    let ReplicationScan { virtual_storage, configured, only, after, limit: _ } = wanted;
                    let read = Statement::new(if only.is_some() { SCAN_ONE } else { SCAN })
                        .text(virtual_storage.as_str())
                        .text(encode(op, &configured)?)
                        .bigint(after.0)
                        .bigint(page);
                    document(connection, op, only.iter().fold(read, |read, path| read.text(path.as_str())))
                })
                .await?;
            let next = page.next.filter(|_| scan.only.is_none());
            let found = page.differences();
            if found.unneeded.is_empty() && found.changed.is_empty() && found.new.is_empty() {
                return Ok(ReplicationsFound { queued: 0, next });
            }
            let virtual_storage = scan.virtual_storage.clone();
            let queued = self.write(op, move |connection| store(connection, &virtual_storage, &found)).await?;
            Ok(ReplicationsFound { queued: u64::try_from(queued).unwrap_or(u64::MAX), next })
        })
    }

    fn replications_announce(&self, repository: RepositoryId) -> Answer<'_, ()> {
        self.write(StoreOp::ReplicationsFind, move |connection| {
            notify_repository(connection, Notice::Replicas, repository)
        })
    }

    fn replications_claim<'a>(&'a self, claim: &'a ReplicationClaim) -> Answer<'a, Vec<ClaimedReplication>> {
        claim_without_reserve(self, claim)
    }

    fn replications_claim_with_reserve<'a>(
        &'a self,
        wanted: &'a ReplicationClaim,
        reserve: u32,
    ) -> Answer<'a, Vec<(ClaimedReplication, bool)>> {
        Box::pin(async move {
            let op = StoreOp::ReplicationsClaim;
            let nodes = wanted.nodes.clone();
            let any = self.read(op, move |connection| text(connection, Statement::new(ANY).text(encode(op, &nodes)?)));
            if any.await?.is_none() {
                return Ok(Vec::new());
            }
            let wanted = wanted.clone();
            self.write(op, move |connection| claim(connection, &wanted, reserve)).await
        })
    }

    fn replications_prioritize<'a>(
        &'a self,
        repository: RepositoryId,
        targets: &'a BTreeSet<Storage>,
    ) -> Answer<'a, bool> {
        let (op, targets) = (StoreOp::ReplicationsFind, targets.clone());
        self.write(op, move |connection| {
            let first = "UPDATE replications SET copies = ?3, free_at = NULL WHERE repository_id = ?1 AND supervisor IS NULL \
                         AND target IN (SELECT value FROM json_each(?2)) AND (copies <> ?3 OR free_at IS NOT NULL)";
            let first = Statement::new(first).bigint(repository.0).text(encode(op, &targets)?).bigint(URGENT.into());
            Ok(execute(connection, first)? > 0)
        })
    }

    fn replications_resume<'a>(&'a self, virtual_storage: &'a VirtualStorage) -> Answer<'a, ()> {
        let resume = "UPDATE replications SET free_at = NULL WHERE id IN (SELECT id FROM replications WHERE free_at IS NOT NULL \
                      AND supervisor IS NULL AND virtual_storage = ?1 ORDER BY copies LIMIT ?2)";
        let resume = Statement::new(resume).text(virtual_storage.as_str()).bigint(RESUMED_MAX.into());
        self.write(StoreOp::ReplicationsFind, move |connection| execute(connection, resume).map(drop))
    }

    fn replications_unfinished(&self, limit: u32) -> Answer<'_, Vec<UnfinishedCopy>> {
        let list = concat!(
            "SELECT json_group_array(json_array(repository_id, relative_path, virtual_storage, target, tries, ",
            now!(),
            " - first_try, error)) AS document FROM (SELECT q.*, r.relative_path FROM replications AS q ",
            "CROSS JOIN repositories AS r USING (repository_id) WHERE tries > 0 AND first_try IS NOT NULL ",
            "ORDER BY first_try LIMIT ?1)"
        );
        Box::pin(async move {
            let (op, list) = (StoreOp::ReplicationsCount, Statement::new(list).bigint(limit.into()));
            let listed = self.read(op, move |connection| text(connection, list)).await?;
            decode_unfinished(op, listed.as_deref().unwrap_or("[]"))
        })
    }

    fn replications_renew<'a>(
        &'a self,
        voter: &'a Voter,
        claims: &'a BTreeSet<ReplicationId>,
        lease: Duration,
    ) -> Answer<'a, BTreeSet<ReplicationId>> {
        let (voter, claims) = (voter.clone(), claims.iter().map(|claim| claim.0).collect::<Vec<_>>());
        self.write(StoreOp::ReplicationsRenew, move |connection| {
            let op = StoreOp::ReplicationsRenew;
            let own = concat!(
                "SELECT json_group_array(id) AS document FROM replications WHERE id IN (SELECT value FROM json_each(?1)) ",
                "AND supervisor = ?2 AND incarnation = ?3 AND free_at > ",
                now!()
            );
            let own: Vec<i64> = document(connection, op, Statement::new(own).text(encode(op, &claims)?).voter(&voter))?;
            let renew = concat!(
                "UPDATE replications SET ",
                lasting!("?2"),
                " WHERE id IN (SELECT value FROM json_each(?1))"
            );
            execute(connection, Statement::new(renew).text(encode(op, &own)?).bigint(millis(lease)))?;
            Ok(own.into_iter().map(ReplicationId).collect())
        })
    }

    fn replication_end<'a>(
        &'a self,
        voter: &'a Voter,
        claimed: &'a ClaimedReplication,
        result: &'a ReplicationResult,
    ) -> Answer<'a, bool> {
        let (voter, claimed, result) = (voter.clone(), claimed.clone(), result.clone());
        self.write(StoreOp::ReplicationEnd, move |connection| end(connection, &voter, &claimed, &result))
    }

    fn replications_count(&self) -> Answer<'_, BTreeMap<NodeId, u64>> {
        let count = "SELECT json_group_array(json_array(virtual_storage, target, queued)) AS document FROM \
                     (SELECT virtual_storage, target, count(*) AS queued FROM replications GROUP BY 1, 2)";
        Box::pin(async move {
            let op = StoreOp::ReplicationsCount;
            let counted = self.read(op, move |connection| text(connection, Statement::new(count))).await?;
            decode_counts(op, counted.as_deref().unwrap_or("[]"))
        })
    }
}
