//! The queue of replicas that need data.
//!
//! A scan reads without a lock and writes only what differs. What a claim or a result depends on is read again under the
//! lock, and `store::commit_rules` decides, as in the in-memory store.

use super::{
    SqliteStore,
    cache::notify_repository,
    dsl::{ExecuteCached, Now, WasTried, has_path, ifnull, list, node, node_list, now},
    error::bad_row,
    health::is_registered,
    listing::{Hosts, RawRepository, next_page, with_hosts},
    repository::{edit, load},
    schema::{replications as queue, repositories},
};
use crate::{
    rules::ids::{Incarnation, NodeId, RepositoryId, Storage, VirtualStorage, Voter},
    store::{
        Answer, ChangeKind, ClaimedReplication, Outcome, ReplicationClaim, ReplicationId, ReplicationResult,
        ReplicationScan, ReplicationStore, ReplicationsFound, StoreOp, UnfinishedCopy,
        commit_rules::{Precondition, Repository},
        models::{UnfinishedRow, by_node},
        replication::{Capacity, RESUMED_MAX, URGENT, claim_without_reserve, millis, shortened},
    },
};
use diesel::{
    delete, dsl, insert_into,
    prelude::*,
    result::Error,
    sql_types::{BigInt, Text},
    update,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Maximum number of replicas per receiving node that one claim considers.
const DEPTH: usize = 200;

#[derive(HasQuery)]
#[diesel(table_name = queue)]
struct Queued {
    id: i64,
    repository_id: RepositoryId,
    target: String,
    /// The number of replicas from which data can be copied, or [`URGENT`].
    copies: i64,
    #[diesel(deserialize_as = i64)]
    attempts: u32,
}

impl Queued {
    fn is_urgent(&self) -> bool {
        self.copies == i64::from(URGENT)
    }
}

/// Who works on a queued replica, and until when. The default frees it; `free_at` alone is a pause.
#[derive(Default, AsChangeset)]
#[diesel(table_name = queue, treat_none_as_null = true)]
struct Lease<'a> {
    supervisor: Option<&'a str>,
    incarnation: Option<Incarnation>,
    source: Option<&'a Storage>,
    set_at: Option<i64>,
    free_at: Option<i64>,
}

impl Lease<'_> {
    fn lasting(now: i64, time: Duration) -> Self {
        Self { set_at: Some(now), free_at: Some(now + millis(time)), ..Self::default() }
    }
}

/// Whether the claim or pause of a row is over, or was set before the clock was set back.
#[dsl::auto_type]
fn is_over() -> _ {
    let is_ahead = queue::free_at.is_not_null().and(queue::set_at.gt((Now + 1_000_i64).nullable()));
    queue::free_at.le(Now.nullable()).or(is_ahead)
}

#[dsl::auto_type(no_type_alias)]
fn is_claimed_by<'a>(name: &'a str, incarnation: Incarnation) -> _ {
    queue::supervisor.eq(name).and(queue::incarnation.eq(incarnation)).and(queue::free_at.gt(Now.nullable()))
}

/// The difference between what a page of repositories needs and what is queued for it.
#[derive(Default)]
struct Differences {
    unneeded: Vec<i64>,
    /// Queued replicas with their new number of copies.
    changed: Vec<Queued>,
    /// The number of copies, by repository and target.
    new: BTreeMap<(RepositoryId, String), i64>,
    next: Option<RepositoryId>,
}

fn compare(conn: &mut SqliteConnection, scan: &ReplicationScan) -> QueryResult<Differences> {
    let later = RawRepository::query().filter(repositories::repository_id.gt(scan.after));
    let mut page = match &scan.only {
        Some(path) => later.filter(has_path(&scan.virtual_storage, path)).load(conn)?,
        None => later.order(repositories::repository_id).limit(scan.page().into()).load(conn)?,
    };
    let next = next_page(&page, scan.page().into()).filter(|_| scan.only.is_none());
    page.retain(|row| row.virtual_storage == scan.virtual_storage.as_str());
    let ids = list(page.iter().map(|row| row.repository_id));

    let mut found = Differences { next, ..Differences::default() };
    let configured: Vec<String> = scan.configured.iter().map(ToString::to_string).collect();
    for (row, Hosts { replicas, marked, mut assigned }) in with_hosts(conn, page)? {
        let Some(latest) = row.generation.filter(|latest| latest.0 >= 0) else { continue };
        let copies = replicas.iter().map(|(host, held)| i64::from(*held == latest && !marked.contains(host))).sum();
        // Without an assignment to a configured storage, all of them host the repository.
        assigned.retain(|host| configured.contains(host));
        for target in if assigned.is_empty() { &configured } else { &assigned } {
            let is_current = replicas.iter().any(|(host, held)| host == target && *held >= latest);
            if copies > 0 && !is_current && !marked.contains(target) {
                found.new.insert((row.repository_id, target.clone()), copies);
            }
        }
    }
    for queued in Queued::query().filter(queue::repository_id.eq_any(ids)).load(conn)? {
        match found.new.remove(&(queued.repository_id, queued.target.clone())) {
            None => found.unneeded.push(queued.id),
            Some(copies) if copies == queued.copies || queued.is_urgent() => {}
            Some(copies) => found.changed.push(Queued { copies, ..queued }),
        }
    }
    Ok(found)
}

/// Queues a replica, unless it is queued already or its repository is gone. Returns the number of added rows.
pub(super) fn enqueue(conn: &mut SqliteConnection, id: RepositoryId, target: &str, copies: i64) -> QueryResult<usize> {
    let row = (
        repositories::repository_id,
        repositories::virtual_storage,
        target.into_sql::<Text>(),
        copies.into_sql::<BigInt>(),
    );
    insert_into(queue::table)
        .values(repositories::table.find(id).select(row))
        .into_columns((queue::repository_id, queue::virtual_storage, queue::target, queue::copies))
        .on_conflict_do_nothing()
        .execute(conn)
}

pub(super) fn dequeue(conn: &mut SqliteConnection, id: RepositoryId, target: &Storage) -> QueryResult<usize> {
    delete(queue::table.filter(queue::repository_id.eq(id).and(queue::target.eq(target)))).execute(conn)
}

/// Stores the differences; returns the number of added replicas.
fn store(conn: &mut SqliteConnection, found: &Differences) -> QueryResult<usize> {
    let is_unclaimed = queue::supervisor.is_null().or(queue::free_at.le(Now.nullable()));
    delete(queue::table.filter(queue::id.eq_any(list(&found.unneeded)).and(is_unclaimed))).execute(conn)?;
    for queued in &found.changed {
        update(queue::table.find(queued.id)).set(queue::copies.eq(queued.copies)).execute_cached(conn)?;
    }
    found.new.iter().map(|((repository, target), copies)| enqueue(conn, *repository, target, *copies)).sum()
}

fn claim(
    conn: &mut SqliteConnection,
    claim: &ReplicationClaim,
    reserve: u32,
) -> QueryResult<Vec<(ClaimedReplication, bool)>> {
    if !is_registered(conn, &claim.voter)? {
        return Ok(Vec::new());
    }
    let over = queue::table.filter(is_over()).select(queue::id).limit(1_000).into_boxed();
    update(queue::table.filter(queue::id.eq_any(over))).set(Lease::default()).execute_cached(conn)?;

    let ends = ((queue::virtual_storage, queue::target), (queue::virtual_storage, queue::source.assume_not_null()));
    let transfers = queue::table.filter(queue::supervisor.is_not_null()).select(ends).load(conn)?;
    let mut capacity = Capacity::new(claim, reserve, transfers);
    let mut free: Vec<(&NodeId, Queued)> = Vec::new();
    for node in claim.nodes.iter().filter(|node| capacity.can_receive(node, true)) {
        let queued = Queued::query()
            .filter(queue::free_at.is_null())
            .filter(queue::virtual_storage.eq(&node.virtual_storage).and(queue::target.eq(&node.storage)))
            .order((queue::copies, queue::id.desc()))
            .limit(i64::try_from(DEPTH).unwrap_or(i64::MAX))
            .load(conn)?;
        let fitting = queued.into_iter().filter(|queued| capacity.can_receive(node, queued.is_urgent()));
        free.extend(fitting.map(|queued| (node, queued)));
    }
    free.sort_by_key(|(_, queued)| (queued.copies, Reverse(queued.id)));

    let now = now(conn)?;
    let (mut claimed, mut stuck) = (Vec::new(), Vec::new());
    for (target, queued) in free {
        if capacity.is_exhausted(queued.is_urgent()) {
            break;
        }
        if !capacity.can_receive(target, queued.is_urgent()) {
            continue;
        }
        let row = match load(conn, queued.repository_id) {
            Ok(row) => row.filter(|row| row.needs_data(&target.storage)),
            // A foreign writer's invalid name must not keep the others from being repaired.
            Err(Error::DeserializationError(_)) => {
                stuck.push(queued.id);
                continue;
            }
            Err(failure) => return Err(failure),
        };
        let Some((row, generation)) = row.and_then(|row| row.generation.map(|generation| (row, generation))) else {
            delete(queue::table.find(queued.id)).execute(conn)?;
            continue;
        };
        let Some(source) = capacity.take(target, row.sources(), queued.is_urgent()) else {
            stuck.push(queued.id);
            continue;
        };
        let lease = Lease {
            supervisor: Some(claim.voter.name.as_str()),
            incarnation: Some(claim.voter.incarnation),
            source: Some(&source),
            ..Lease::lasting(now, claim.lease)
        };
        let first_try = queue::first_try.eq(ifnull(queue::first_try, now).nullable());
        let attempts = queue::attempts.eq(queue::attempts + 1);
        update(queue::table.find(queued.id)).set((lease, first_try, attempts)).execute_cached(conn)?;
        let replica = ClaimedReplication {
            id: ReplicationId(queued.id),
            repository: queued.repository_id,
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
        let pause = Lease::lasting(now, Duration::from_secs(10));
        update(queue::table.filter(queue::id.eq_any(list(stuck)))).set(pause).execute(conn)?;
    }
    Ok(claimed)
}

fn end(
    conn: &mut SqliteConnection,
    voter: &Voter,
    claimed: &ClaimedReplication,
    result: &ReplicationResult,
) -> QueryResult<bool> {
    let own = Queued::query().find(claimed.id.0).filter(is_claimed_by(voter.name.as_str(), voter.incarnation));
    let Some(own) = own.get_result(conn).optional()? else { return Ok(false) };
    let repository = own.repository_id;
    let target = Storage::new(own.target).map_err(bad_row)?;
    let row = load(conn, repository)?;
    let counts = row.as_ref().is_some_and(|row| row.fence() == claimed.fence);
    let mut done = false;
    if counts && *result == ReplicationResult::Copied {
        let record = |row: &mut Repository| {
            row.record_copy(&target, claimed.generation);
            Ok((row.sources().len(), !row.needs_data(&target)))
        };
        if let Outcome::Done((copies, complete)) = edit(conn, repository, &Precondition::Nothing, record)? {
            done = complete;
            let copies = queue::copies.eq(i64::try_from(copies).unwrap_or(i64::MAX));
            update(queue::table.filter(queue::repository_id.eq(repository))).set(copies).execute_cached(conn)?;
        }
    }
    if done {
        delete(queue::table.find(claimed.id.0)).execute(conn)?;
        return Ok(true);
    }
    let (pause, why, attempts) = match result {
        ReplicationResult::Copied if counts => (None, None, 0),
        ReplicationResult::Copied => (None, None, own.attempts),
        ReplicationResult::Failed { why, pause } => {
            (counts.then_some(*pause), Some(shortened(why)).filter(|why| !why.is_empty()), own.attempts)
        }
        ReplicationResult::Released => (None, None, own.attempts.saturating_sub(1)),
    };
    let now = now(conn)?;
    let released = (
        pause.map_or_else(Lease::default, |pause| Lease::lasting(now, pause)),
        why.map(|why| queue::error.eq(why)),
        queue::attempts.eq(i64::from(attempts)),
        queue::tries.eq(queue::tries + i32::from(result.is_attempt())),
    );
    update(queue::table.find(own.id)).set(released).execute_cached(conn)?;
    Ok(counts)
}

/// Ends the claims of replicas that were to receive data on this node.
pub(super) fn lose_claims(conn: &mut SqliteConnection, node: &NodeId) -> QueryResult<()> {
    let is_target = queue::virtual_storage.eq(&node.virtual_storage).and(queue::target.eq(&node.storage));
    let claims = queue::table.filter(queue::supervisor.is_not_null().and(is_target));
    update(claims).set(Lease::default()).execute(conn).map(drop)
}

impl ReplicationStore for SqliteStore {
    fn replications_find<'a>(&'a self, scan: &'a ReplicationScan) -> Answer<'a, ReplicationsFound> {
        Box::pin(async move {
            let op = StoreOp::ReplicationsFind;
            let wanted = scan.clone();
            let found = self.read_snapshot(op, move |conn| compare(conn, &wanted)).await?;
            let next = found.next;
            if found.unneeded.is_empty() && found.changed.is_empty() && found.new.is_empty() {
                return Ok(ReplicationsFound { queued: 0, next });
            }
            let queued = self.write(op, move |conn| store(conn, &found)).await?;
            Ok(ReplicationsFound { queued: u64::try_from(queued).unwrap_or(u64::MAX), next })
        })
    }

    fn replications_announce(&self, repository: RepositoryId) -> Answer<'_, ()> {
        self.write(StoreOp::ReplicationsFind, move |conn| notify_repository(conn, ChangeKind::Replicas, repository))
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
            // First without the lock, so that an idle cluster does not write.
            let is_target = node(queue::virtual_storage, queue::target).eq_any(node_list(&wanted.nodes));
            let free = queue::table.filter(queue::free_at.is_null().and(is_target));
            let any = dsl::select(dsl::exists(queue::table.filter(is_over())).or(dsl::exists(free)));
            if !self.read(op, |conn| any.get_result::<bool>(conn)).await? {
                return Ok(Vec::new());
            }
            let wanted = wanted.clone();
            self.write(op, move |conn| claim(conn, &wanted, reserve)).await
        })
    }

    fn replications_prioritize<'a>(
        &'a self,
        repository: RepositoryId,
        targets: &'a BTreeSet<Storage>,
    ) -> Answer<'a, bool> {
        let urgent = i64::from(URGENT);
        let prioritize = update(queue::table)
            .filter(queue::repository_id.eq(repository).and(queue::target.eq_any(list(targets))))
            .filter(queue::supervisor.is_null().and(queue::copies.ne(urgent).or(queue::free_at.is_not_null())))
            .set((queue::copies.eq(urgent), Lease::default()));
        self.write(StoreOp::ReplicationsFind, |conn| Ok(prioritize.execute_cached(conn)? > 0))
    }

    fn replications_resume<'a>(&'a self, virtual_storage: &'a VirtualStorage) -> Answer<'a, ()> {
        let paused = queue::table
            .filter(queue::free_at.is_not_null().and(queue::supervisor.is_null()))
            .filter(queue::virtual_storage.eq(virtual_storage.clone()))
            .order(queue::copies)
            .limit(RESUMED_MAX.into())
            .select(queue::id);
        let resume = update(queue::table.filter(queue::id.eq_any(paused.into_boxed()))).set(Lease::default());
        self.write(StoreOp::ReplicationsFind, |conn| resume.execute(conn).map(drop))
    }

    fn replications_unfinished(&self, limit: u32) -> Answer<'_, Vec<UnfinishedCopy>> {
        let oldest = queue::table
            .inner_join(repositories::table)
            .filter(WasTried.and(queue::first_try.is_not_null()))
            .order(queue::first_try)
            .limit(limit.into())
            .select((
                queue::repository_id,
                repositories::relative_path,
                queue::virtual_storage,
                queue::target,
                queue::tries,
                (Now - queue::first_try.assume_not_null()) * 1_000,
                queue::error,
            ));
        self.read(StoreOp::ReplicationsCount, move |conn| {
            Ok(oldest.load(conn)?.into_iter().filter_map(UnfinishedRow::read).collect())
        })
    }

    fn replications_renew<'a>(
        &'a self,
        voter: &'a Voter,
        claims: &'a BTreeSet<ReplicationId>,
        lease: Duration,
    ) -> Answer<'a, BTreeSet<ReplicationId>> {
        let voter = voter.clone();
        let claims = queue::table.filter(queue::id.eq_any(list(claims.iter().map(|claim| claim.0))));
        self.write(StoreOp::ReplicationsRenew, move |conn| {
            let own = claims.filter(is_claimed_by(voter.name.as_str(), voter.incarnation));
            let own: Vec<i64> = own.select(queue::id).load(conn)?;
            let renewed = (queue::set_at.eq(Now.nullable()), queue::free_at.eq((Now + millis(lease)).nullable()));
            update(queue::table.filter(queue::id.eq_any(list(&own)))).set(renewed).execute_cached(conn)?;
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
        self.write(StoreOp::ReplicationEnd, move |conn| end(conn, &voter, &claimed, &result))
    }

    fn replications_count(&self) -> Answer<'_, BTreeMap<NodeId, u64>> {
        let groups = queue::table.group_by((queue::virtual_storage, queue::target));
        let counts = groups.select((queue::virtual_storage, queue::target, dsl::count_star()));
        self.read(StoreOp::ReplicationsCount, move |conn| counts.load(conn).map(by_node))
    }
}
