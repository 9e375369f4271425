//! Stored nodes, moves and deletions.

use super::{
    SqliteStore,
    cache::notify,
    dsl::{ExecuteCached, Now, Waiting, has_path, ifnull, list, node, node_list, sum},
    epoch::next_epoch,
    replication::{dequeue, enqueue},
    repository::{RepositoryRecord, admitted, load, save},
    schema::{deletions, mover, moves, placement_settings, repositories, settings, stored_nodes},
};
use crate::rules::{
    election::Fence,
    epoch::Epoch,
    ids::{NodeId, RelativePath, RepositoryId, Storage, SupervisorName, VirtualStorage},
    placement::{Move, MoveReason, PlacementSettings, Stage, StoredMove},
};
use crate::store::placement::{
    Deletion, MOVER_LEASE, MoveChange, MoveCount, MoveStep, NodeState, PlacementRecords, PlacementStore, STARTED_MAX,
    StoredNode,
    commit_rules::{DATA_KEPT, DELETION_KEPT, DELETION_PAUSE, Effect, MoveRow, NODE_REMOVED, Permission, TOO_FEW},
    documents::{self, BYTES_MAX},
};
use crate::store::{
    Answer, ChangeKind, Deleted, Outcome, StoreOp,
    commit_rules::{Precondition, Repository},
    models::by_node,
    replication::{millis, shortened},
};
use diesel::{
    delete,
    dsl::{case_when, count_star, exists, not, select},
    insert_into,
    prelude::*,
    replace_into, update,
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

#[derive(HasQuery)]
#[diesel(table_name = moves)]
struct MoveRecord {
    id: i64,
    repository_id: RepositoryId,
    virtual_storage: VirtualStorage,
    source: Option<Storage>,
    target: Option<Storage>,
    reason: MoveReason,
    #[diesel(deserialize_as = i64)]
    bytes: u64,
    #[diesel(deserialize_as = i64)]
    copies: u32,
    stage: Stage,
    cancelled: bool,
    #[diesel(select_expression = Now - moves::since)]
    age_ms: i64,
    #[diesel(select_expression = target_has_deletion())]
    has_deletion: bool,
}

#[diesel::dsl::auto_type]
fn target_has_deletion() -> _ {
    let is_on_target = deletions::storage.nullable().eq(moves::target);
    exists(deletions::table.filter(deletions::repository_id.eq(moves::repository_id).and(is_on_target)))
}

impl MoveRecord {
    fn planned(&self) -> Move {
        let Self { repository_id: repository, reason, bytes, copies, .. } = *self;
        Move { repository, from: self.source.clone(), to: self.target.clone(), reason, bytes, copies }
    }

    fn with_repository(self, conn: &mut SqliteConnection) -> QueryResult<StoredMove> {
        let planned = self.planned();
        let repository = load(conn, self.repository_id)?.as_ref().map(Repository::moving);
        let age = Duration::from_millis(u64::try_from(self.age_ms).unwrap_or(0));
        let Self { id, virtual_storage, stage, cancelled: is_cancelled, has_deletion, .. } = self;
        Ok(StoredMove { id, virtual_storage, planned, stage, is_cancelled, has_deletion, age, repository })
    }
}

#[derive(HasQuery)]
#[diesel(table_name = deletions, base_query = deletions::table.filter(deletions::done_at.is_null()))]
struct PendingDeletion {
    id: i64,
    repository_id: RepositoryId,
    #[diesel(select_expression = (deletions::virtual_storage, deletions::storage))]
    node: NodeId,
    relative_path: RelativePath,
    replica_path: Option<String>,
    erases: bool,
    epoch: i64,
    error: Option<String>,
    attempts: i64,
}

impl From<PendingDeletion> for Deletion {
    fn from(row: PendingDeletion) -> Self {
        let PendingDeletion { id, repository_id, node, relative_path, replica_path, erases, epoch, error, .. } = row;
        let attempts = u32::try_from(row.attempts).unwrap_or(u32::MAX);
        let epoch = Epoch::from_i64(epoch).ok();
        Self {
            id,
            repository: repository_id,
            node,
            relative_path,
            replica_path,
            erases,
            epoch,
            primary: None,
            error,
            attempts,
        }
    }
}

/// The holder of the mover's lease. A lease from the future has ended, too: the clock was set back.
fn current_mover(conn: &mut SqliteConnection) -> QueryResult<Option<String>> {
    let is_valid = mover::at.gt(Now - millis(MOVER_LEASE)).and(mover::at.lt(Now + millis(MOVER_LEASE)));
    mover::table.filter(is_valid).select(mover::supervisor).get_result(conn).optional()
}

fn read_placement(conn: &mut SqliteConnection) -> QueryResult<PlacementRecords> {
    let mut counts = Vec::new();
    for has_started in [false, true] {
        let copied = ifnull(sum(case_when(moves::target.is_not_null(), moves::bytes)), 0);
        let groups = moves::table.filter(moves::stage.ne(Waiting).eq(has_started)).group_by(moves::reason);
        for (reason, moves, bytes) in
            groups.select((moves::reason, count_star(), copied)).load::<(_, i64, i64)>(conn)?
        {
            counts.push(MoveCount { reason, has_started, moves: moves.unsigned_abs(), bytes: bytes.unsigned_abs() });
        }
    }
    counts.sort_by_key(|count| (count.reason, count.has_started));

    let columns = (stored_nodes::table.primary_key(), stored_nodes::address, stored_nodes::state);
    let nodes = stored_nodes::table.select(columns).load(conn)?;
    let pending = deletions::table
        .filter(deletions::done_at.is_null())
        .group_by((deletions::virtual_storage, deletions::storage))
        .select((deletions::virtual_storage, deletions::storage, count_star()));
    Ok(PlacementRecords {
        nodes: nodes.into_iter().map(|(node, address, state)| (node, StoredNode { address, state })).collect(),
        settings: documents::settings(&placement_settings::table.load(conn)?.into_iter().collect()),
        mover: current_mover(conn)?,
        moves: counts,
        deletions: by_node(pending.load(conn)?),
    })
}

fn store_node(conn: &mut SqliteConnection, id: &NodeId, stored: StoredNode) -> QueryResult<()> {
    let key = (stored_nodes::virtual_storage.eq(&id.virtual_storage), stored_nodes::storage.eq(&id.storage));
    let row = (key, stored_nodes::address.eq(stored.address), stored_nodes::state.eq(stored.state));
    replace_into(stored_nodes::table).values(row).execute(conn)?;
    if stored.state == NodeState::Removed {
        update(deletions::table.filter(deletions::done_at.is_null()))
            .filter(deletions::virtual_storage.eq(&id.virtual_storage).and(deletions::storage.eq(&id.storage)))
            .set((deletions::done_at.eq(Now.nullable()), deletions::error.eq(NODE_REMOVED)))
            .execute(conn)?;
    }
    Ok(())
}

/// Schedules the deletion of a replica's data in `delay` milliseconds.
fn delete_later(
    conn: &mut SqliteConnection,
    id: RepositoryId,
    storage: &Storage,
    erased_under: Option<Epoch>,
    delay: i64,
) -> QueryResult<usize> {
    let row = RepositoryRecord::query().find(id).get_result(conn)?;
    let replica = (
        deletions::repository_id.eq(id),
        deletions::virtual_storage.eq(&row.virtual_storage),
        deletions::storage.eq(storage),
        deletions::replica_path.eq(&row.replica_path),
    );
    let order = (
        deletions::relative_path.eq(&row.relative_path),
        deletions::erases.eq(erased_under.is_some()),
        erased_under.or(row.primary_epoch).map(|epoch| deletions::epoch.eq(epoch)),
        deletions::due_at.eq(Now + delay),
    );
    insert_into(deletions::table)
        .values((replica, order))
        .on_conflict((deletions::repository_id, deletions::storage))
        .do_update()
        .set((order, deletions::done_at.eq(None::<i64>), deletions::error.eq(None::<&str>)))
        .execute_cached(conn)
}

/// Returns whether the step was made.
fn advance(conn: &mut SqliteConnection, step: &MoveStep) -> QueryResult<bool> {
    let id = step.repository;
    let this = moves::table.find(step.id).filter(moves::repository_id.eq(id));
    if step.change == MoveChange::End {
        return Ok(delete(this).execute(conn)? > 0);
    }
    let Some(stored) = this.select(MoveRecord::as_select()).get_result(conn).optional()? else { return Ok(false) };
    let Some(before) = load(conn, id)? else { return Ok(false) };
    let started = moves::table.filter(moves::repository_id.eq(id).and(moves::stage.ne(Waiting)));
    let is_blocked = stored.has_deletion || select(exists(started)).get_result(conn)?;

    let mut row = MoveRow { planned: stored.planned(), stage: stored.stage, is_cancelled: stored.cancelled };
    let mut after = before.clone();
    let Some(effect) = row.advance(&mut after, step, is_blocked) else { return Ok(false) };
    save(conn, id, &before, &after)?;
    match effect {
        Effect::None => {}
        Effect::CatchUp(storage, copies) => _ = enqueue(conn, id, storage.as_str(), copies.into())?,
        Effect::EndCatchUp(storage) => _ = dequeue(conn, id, &storage)?,
        Effect::Delete(storage, delay) => {
            delete_later(conn, id, &storage, None, delay)?;
            return delete(this).execute(conn).map(|_| true);
        }
    }
    let progress = (moves::stage.eq(row.stage), moves::cancelled.eq(row.is_cancelled), moves::since.eq(Now));
    update(this).set((Plan::from(&row.planned), progress)).execute_cached(conn).map(|_| true)
}

/// The columns of a move that a rollback changes.
#[derive(Insertable, AsChangeset)]
#[diesel(table_name = moves, treat_none_as_null = true, treat_none_as_default_value = false)]
struct Plan<'a> {
    source: Option<&'a Storage>,
    target: Option<&'a Storage>,
    reason: MoveReason,
    copies: i64,
}

impl<'a> From<&'a Move> for Plan<'a> {
    fn from(Move { from, to, reason, copies, .. }: &'a Move) -> Self {
        Self { source: from.as_ref(), target: to.as_ref(), reason: *reason, copies: (*copies).into() }
    }
}

/// Returns whether the deletion is permitted.
fn decide(
    conn: &mut SqliteConnection,
    deletion: &mut Deletion,
    nodes: &BTreeSet<NodeId>,
    lease: Duration,
) -> QueryResult<bool> {
    let mut id = Some(deletion.repository);
    if deletion.erases {
        let successor = repositories::table.filter(has_path(&deletion.node.virtual_storage, &deletion.relative_path));
        id = successor.select(repositories::repository_id).get_result(conn).optional()?;
    }
    let row = id.map(|id| load(conn, id)).transpose()?.flatten();
    let permission = deletion.permit(row.as_ref(), nodes);
    let (error, pause) = match permission {
        Permission::Granted => {
            dequeue(conn, deletion.repository, &deletion.node.storage)?;
            (deletion.error.as_deref(), lease)
        }
        Permission::Postponed => (Some(TOO_FEW), DELETION_PAUSE),
        Permission::Denied => (Some(DATA_KEPT), Duration::ZERO),
    };
    let decided = (
        deletion.epoch.map(|epoch| deletions::epoch.eq(epoch)),
        deletions::relative_path.eq(&deletion.relative_path),
        deletions::error.eq(error),
        deletions::due_at.eq(Now + millis(pause)),
        (permission == Permission::Denied).then_some(deletions::done_at.eq(Now.nullable())),
    );
    update(deletions::table.find(deletion.id)).set(decided).execute_cached(conn)?;
    Ok(permission == Permission::Granted)
}

impl PlacementStore for SqliteStore {
    fn placement(&self) -> Answer<'_, PlacementRecords> {
        self.read_snapshot(StoreOp::Placement, read_placement)
    }

    fn placement_change<'a>(
        &'a self,
        node: Option<(&'a NodeId, &'a StoredNode)>,
        before: &'a PlacementSettings,
        after: &'a PlacementSettings,
    ) -> Answer<'a, ()> {
        let node = node.map(|(id, stored)| (id.clone(), stored.clone()));
        let changed = documents::changed(before, after);
        self.write(StoreOp::PlacementChange, move |conn| {
            for (name, value) in changed {
                let row = (placement_settings::name.eq(name), placement_settings::value.eq(value));
                replace_into(placement_settings::table).values(row).execute(conn)?;
            }
            if let Some((id, stored)) = node {
                store_node(conn, &id, stored)?;
            }
            update(settings::table).set(settings::revision.eq(settings::revision + 1)).execute(conn)?;
            notify(conn, ChangeKind::Votes, "")
        })
    }

    fn mover_lease<'a>(&'a self, name: &'a SupervisorName) -> Answer<'a, bool> {
        let name = name.to_string();
        self.write(StoreOp::Moves, move |conn| {
            if current_mover(conn)?.is_some_and(|holder| holder != name) {
                return Ok(false);
            }
            let lease = (mover::single.eq(1), mover::supervisor.eq(name), mover::at.eq(Now));
            replace_into(mover::table).values(lease).execute(conn).map(|_| true)
        })
    }

    fn moves_add<'a>(&'a self, of: &'a VirtualStorage, moves: &'a [Move]) -> Answer<'a, ()> {
        let (virtual_storage, added) = (of.clone(), moves.to_vec());
        self.write(StoreOp::Moves, move |conn| {
            // All before the first insert: a repository may get several moves for one reason.
            for new in &added {
                let is_replaced = moves::repository_id.eq(new.repository).and(moves::reason.eq(new.reason));
                delete(moves::table.filter(moves::stage.eq(Waiting).and(is_replaced))).execute(conn)?;
            }
            for new in &added {
                let row = (
                    Plan::from(new),
                    moves::virtual_storage.eq(&virtual_storage),
                    moves::repository_id.eq(new.repository),
                    moves::rank.eq(new.reason as i64),
                    moves::bytes.eq(new.bytes.min(BYTES_MAX).cast_signed()),
                    moves::since.eq(Now),
                );
                insert_into(moves::table).values(row).execute(conn)?;
            }
            Ok(())
        })
    }

    fn moves_cancel<'a>(
        &'a self,
        reasons: &'a [MoveReason],
        from: Option<&'a NodeId>,
        also_started: bool,
    ) -> Answer<'a, u64> {
        let (reasons, from) = (reasons.to_vec(), from.cloned());
        self.write(StoreOp::Moves, move |conn| {
            let chosen = |stage: Stage| moves::table.filter(moves::stage.eq(stage).and(moves::reason.eq_any(&reasons)));
            let mut waiting = delete(chosen(Stage::Waiting)).into_boxed();
            let mut started = update(chosen(Stage::Copying)).set(moves::cancelled.eq(true)).into_boxed();
            if let Some(from) = &from {
                let is_source = moves::virtual_storage.eq(&from.virtual_storage).and(moves::source.eq(&from.storage));
                waiting = waiting.filter(is_source);
                started = started.filter(is_source);
            }
            let started = if also_started { started.execute(conn)? } else { 0 };
            Ok((started + waiting.execute(conn)?) as u64)
        })
    }

    fn moves_next<'a>(&'a self, targets: Option<&'a BTreeSet<NodeId>>, waiting: u32) -> Answer<'a, Vec<StoredMove>> {
        let in_order = || MoveRecord::query().order((moves::rank, moves::id));
        let started = in_order().filter(moves::stage.ne(Waiting)).limit(STARTED_MAX.into());
        let mut next = in_order().filter(moves::stage.eq(Waiting)).limit(waiting.into()).into_boxed();
        if let Some(targets) = targets {
            // Only moves that can start: the target is available, and no move of the repository runs or comes first.
            let is_available = node(moves::virtual_storage, moves::target.assume_not_null()).eq_any(node_list(targets));
            let others = diesel::alias!(moves as others);
            let (repository, stage, rank, id) =
                others.fields((moves::repository_id, moves::stage, moves::rank, moves::id));
            let comes_first = rank.lt(moves::rank).or(rank.eq(moves::rank).and(id.lt(moves::id)));
            let blockers = others.filter(repository.eq(moves::repository_id).and(stage.ne(Waiting).or(comes_first)));
            next = next.filter(moves::target.is_null().or(is_available)).filter(not(exists(blockers)));
        }
        self.read_snapshot(StoreOp::Moves, move |conn| {
            started.load(conn)?.into_iter().chain(next.load(conn)?).map(|row| row.with_repository(conn)).collect()
        })
    }

    fn moves_factors<'a>(&'a self, of: &'a BTreeSet<RepositoryId>) -> Answer<'a, Vec<(RepositoryId, i64)>> {
        let factors = moves::table
            .filter(moves::repository_id.eq_any(super::dsl::list(of)))
            .filter(moves::reason.eq(MoveReason::Factor).and(moves::cancelled.eq(false)))
            .order(moves::id)
            .select((moves::repository_id, moves::copies));
        self.read(StoreOp::Moves, move |conn| factors.load(conn))
    }

    fn moves_advance<'a>(&'a self, steps: &'a [MoveStep]) -> Answer<'a, Outcome<u32>> {
        Box::pin(async move {
            let (mut rest, mut made) = (Vec::from(steps).into_iter(), 0);
            while rest.len() > 0 {
                let inner = Arc::clone(&self.inner);
                let part = self.write(StoreOp::MovesAdvance, move |conn| {
                    for step in rest.by_ref() {
                        made += u32::from(advance(conn, &step)?);
                        if inner.turns.is_wanted() {
                            break;
                        }
                    }
                    Ok((rest, made))
                });
                (rest, made) = part.await?;
            }
            Ok(Outcome::Done(made))
        })
    }

    fn repository_erase<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        hosts: &'a BTreeSet<Storage>,
        delay: Duration,
    ) -> Answer<'a, Outcome<Deleted>> {
        let (op, precondition, mut hosts) =
            (StoreOp::RepositoryDelete, Precondition::Fence(fence.cloned()), hosts.clone());
        self.write(op, move |conn| {
            let row = match admitted(conn, repository, &precondition)? {
                Ok(row) => row,
                Err(rejection) => return Ok(rejection),
            };
            let leaving = moves::table
                .filter(moves::repository_id.eq(repository).and(moves::stage.eq(Stage::Unassigned)))
                .select(moves::source.assume_not_null());
            let undeleted = deletions::table
                .filter(deletions::repository_id.eq(repository).and(deletions::done_at.is_null()))
                .select(deletions::storage);
            let elsewhere: Vec<Storage> = leaving.union(undeleted).load(conn)?;
            hosts.extend(row.replicas.into_keys().chain(row.assignments).chain(elsewhere));
            let epoch = next_epoch(conn)?;
            for storage in &hosts {
                delete_later(conn, repository, storage, Some(epoch), millis(delay))?;
            }
            super::repositories::delete(conn, repository, &precondition)
        })
    }

    fn deletions_take<'a>(
        &'a self,
        nodes: &'a BTreeSet<NodeId>,
        limit: u32,
        lease: Duration,
    ) -> Answer<'a, Vec<Deletion>> {
        let (op, nodes) = (StoreOp::Deletions, nodes.clone());
        self.write(op, move |conn| {
            let due = PendingDeletion::query()
                .filter(node(deletions::virtual_storage, deletions::storage).eq_any(node_list(&nodes)))
                .filter(deletions::due_at.le(Now))
                .order(deletions::due_at)
                .limit(limit.into())
                .load(conn)?;
            let mut taken = Vec::new();
            for mut deletion in due.into_iter().map(Deletion::from) {
                if decide(conn, &mut deletion, &nodes, lease)? {
                    taken.push(deletion);
                }
            }
            Ok(taken)
        })
    }

    fn deletions_end<'a>(&'a self, results: &'a [Deletion]) -> Answer<'a, ()> {
        let results = results.to_vec();
        self.write(StoreOp::Deletions, move |conn| {
            for deletion in results {
                let backoff = deletion.backoff();
                let Deletion { id, epoch, error, .. } = deletion;
                let ended = (
                    deletions::error.eq(error.as_deref().map(shortened)),
                    deletions::due_at.eq(Now + millis(backoff)),
                    deletions::attempts.eq(deletions::attempts + 1),
                    error.is_none().then_some(deletions::done_at.eq(Now.nullable())),
                );
                let is_current = deletions::epoch.nullable().eq(epoch).and(deletions::done_at.is_null());
                update(deletions::table.find(id).filter(is_current)).set(ended).execute_cached(conn)?;
            }
            let is_expired = deletions::done_at.lt((Now - millis(DELETION_KEPT)).nullable());
            delete(deletions::table.filter(is_expired)).execute(conn).map(drop)
        })
    }

    fn deletion_cancel<'a>(&'a self, repository: RepositoryId, storage: &'a Storage) -> Answer<'a, bool> {
        let storage = storage.clone();
        self.write(StoreOp::Deletions, move |conn| {
            let is_replica = deletions::repository_id.eq(repository).and(deletions::storage.eq(&storage));
            let row = deletions::table.filter(is_replica.and(not(deletions::erases)));
            // Until a newer epoch fences it off, an order that was sent may still reach the node.
            let epoch = repositories::table.find(repository).select(repositories::primary_epoch).single_value();
            delete(row.filter(deletions::epoch.nullable().lt(epoch))).execute(conn)?;
            Ok(update(row).set(deletions::done_at.eq(ifnull(deletions::done_at, Now).nullable())).execute(conn)? == 0)
        })
    }

    fn deletions<'a>(&'a self, erasing: Option<(&'a VirtualStorage, &'a [RelativePath])>) -> Answer<'a, Vec<Deletion>> {
        let pending = PendingDeletion::query().limit(1_000).into_boxed();
        let query = match erasing {
            Some((virtual_storage, paths)) => pending
                .filter(deletions::erases.and(deletions::virtual_storage.eq(virtual_storage.clone())))
                .filter(deletions::relative_path.eq_any(list(paths))),
            None => pending.order((deletions::erases.desc(), deletions::error.is_null(), deletions::id)),
        };
        self.read(StoreOp::Placement, |conn| Ok(query.load(conn)?.into_iter().map(Deletion::from).collect()))
    }
}
