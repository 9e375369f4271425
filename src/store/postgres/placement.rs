//! Stored nodes, moves and deletions.

use super::{
    PostgresStore,
    dsl::{abs, age, now},
    json,
    notifications::write_call,
    schema::{deletions, mover},
};
use crate::rules::{
    election::Fence,
    epoch::{Epoch, Generation},
    ids::{NodeId, RelativePath, RepositoryId, Storage, SupervisorName, VirtualStorage},
    placement::{Move, MoveReason, MovingRepository, PlacementSettings, Stage, StoredMove},
};
use crate::store::{
    Answer, Deleted, Outcome, StoreOp,
    models::{NodeCount, by_node},
    outcome::{Done, outcome},
    placement::{
        Deletion, MOVER_LEASE, MoveCount, MoveStep, NodeState, PlacementRecords, PlacementStore, STARTED_MAX,
        StoredNode,
        documents::{self, BYTES_MAX, changed},
    },
    replication::millis,
    rows,
    statement::Statement,
};
use diesel::{
    insert_into,
    prelude::*,
    query_dsl::methods,
    sql_types::{Nullable, Text},
};
use serde::Deserialize;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A lease from the future has ended, too: the clock was set back.
const PLACEMENT: &str = "\
SELECT json_build_object(
    'nodes', (SELECT coalesce(json_agg(json_build_array(virtual_storage, storage, address, state)), '[]') FROM stored_nodes),
    'settings', (SELECT coalesce(json_object_agg(name, value), '{}') FROM placement_settings),
    'mover', (SELECT supervisor FROM mover WHERE abs(quorate_age(at)) < $1 * 1000),
    'moves', (SELECT coalesce(json_agg(counted), '[]') FROM (
        SELECT reason, stage <> 'waiting' AS has_started, count(*) AS moves,
               coalesce(sum(bytes) FILTER (WHERE target IS NOT NULL), 0) AS bytes FROM moves GROUP BY 1, 2) counted),
    'deletions', (SELECT coalesce(json_agg(counted), '[]') FROM (
        SELECT json_build_array(virtual_storage, storage, count(*)) FROM deletions WHERE done_at IS NULL
        GROUP BY virtual_storage, storage) AS each_node (counted))
)::text AS document";

const FACTORS: &str = "\
SELECT coalesce(json_agg(json_build_array(repository_id, copies) ORDER BY id), '[]')::text AS document FROM moves
WHERE repository_id = ANY (ARRAY(SELECT json_array_elements_text($1::json)::bigint)) AND reason = $2 AND NOT cancelled";

/// Virtual storage, storage, address, state.
fn node_row((node, stored): (&NodeId, &StoredNode)) -> String {
    serde_json::json!([node.virtual_storage, node.storage, stored.address, stored.state]).to_string()
}

fn node_rows(nodes: &BTreeSet<NodeId>) -> String {
    nodes.iter().map(|node| serde_json::json!([node.virtual_storage, node.storage])).collect::<Value>().to_string()
}

/// Repository, source, target, reason, rank, bytes, copies.
fn move_rows(moves: &[Move]) -> String {
    let row = |Move { repository, from, to, reason, bytes, copies }: &Move| {
        serde_json::json!([repository, from, to, reason, *reason as u8, (*bytes).min(BYTES_MAX), copies])
    };
    moves.iter().map(row).collect::<Value>().to_string()
}

#[derive(Deserialize)]
struct PlacementDoc {
    nodes: Vec<NodeRow>,
    settings: BTreeMap<String, String>,
    mover: Option<String>,
    moves: Vec<MoveCount>,
    deletions: Vec<NodeCount>,
}

#[derive(Deserialize)]
struct NodeRow {
    virtual_storage: VirtualStorage,
    storage: Storage,
    address: Option<String>,
    state: NodeState,
}

impl From<PlacementDoc> for PlacementRecords {
    fn from(PlacementDoc { nodes, settings, mover, mut moves, deletions }: PlacementDoc) -> Self {
        let node = |NodeRow { virtual_storage, storage, address, state }| {
            (NodeId::new(virtual_storage, storage), StoredNode { address, state })
        };
        let deletions = by_node(deletions);
        moves.sort_by_key(|count| (count.reason, count.has_started));
        Self {
            nodes: nodes.into_iter().map(node).collect(),
            settings: documents::settings(&settings),
            mover,
            moves,
            deletions,
        }
    }
}

#[derive(Queryable, Deserialize)]
struct DeletionRow {
    id: i64,
    repository: RepositoryId,
    virtual_storage: VirtualStorage,
    storage: Storage,
    relative_path: RelativePath,
    replica_path: Option<String>,
    erases: bool,
    epoch: Option<i64>,
    primary: Option<Storage>,
    error: Option<String>,
    /// Not in `quorate_deletion_row`, whose length earlier releases check.
    #[serde(default)]
    attempts: i32,
}

impl From<DeletionRow> for Deletion {
    fn from(row: DeletionRow) -> Self {
        let DeletionRow { id, repository, relative_path, replica_path, erases, primary, error, .. } = row;
        let node = NodeId::new(row.virtual_storage, row.storage);
        let epoch = row.epoch.and_then(|raw| Epoch::from_i64(raw).ok());
        Self {
            id,
            repository,
            node,
            relative_path,
            replica_path,
            erases,
            epoch,
            primary,
            error,
            attempts: row.attempts.unsigned_abs(),
        }
    }
}

impl Deletion {
    /// Id, epoch and error of each.
    fn results(all: &[Deletion]) -> String {
        let error = |one: &Deletion| one.error.as_deref().map(crate::store::replication::shortened);
        all.iter()
            .map(|one| serde_json::json!([one.id, one.epoch.map(Epoch::to_i64), error(one)]))
            .collect::<Value>()
            .to_string()
    }
}

#[derive(Deserialize)]
struct RepositoryRow {
    relative_path: RelativePath,
    generation: Option<Generation>,
    primary: Option<Storage>,
    epoch: Option<i64>,
    up_to_date: BTreeSet<Storage>,
    assigned: BTreeSet<Storage>,
}

#[derive(Deserialize)]
struct MoveRow {
    id: i64,
    virtual_storage: VirtualStorage,
    planned: Move,
    stage: Stage,
    is_cancelled: bool,
    age: i64,
    has_deletion: bool,
    repository: Option<RepositoryRow>,
}

impl From<MoveRow> for StoredMove {
    fn from(
        MoveRow { id, virtual_storage, planned, stage, is_cancelled, age, has_deletion, repository }: MoveRow,
    ) -> Self {
        let repository = repository.map(|row| {
            let RepositoryRow { relative_path, generation, primary, epoch, up_to_date, assigned } = row;
            let epoch = epoch.and_then(|raw| Epoch::from_i64(raw).ok());
            let fence = epoch.zip(primary).map(|(epoch, primary)| Fence { epoch, primary });
            MovingRepository { relative_path, generation, fence, up_to_date, assigned }
        });
        let age = Duration::from_micros(u64::try_from(age).unwrap_or(0));
        Self { id, virtual_storage, planned, stage, is_cancelled, has_deletion, age, repository }
    }
}

impl PlacementStore for PostgresStore {
    fn placement(&self) -> Answer<'_, PlacementRecords> {
        let read = Statement::new(PLACEMENT).bigint(millis(MOVER_LEASE));
        Box::pin(async { Ok(self.document::<PlacementDoc>(StoreOp::Placement, read).await?.into()) })
    }

    fn placement_change<'a>(
        &'a self,
        node: Option<(&'a NodeId, &'a StoredNode)>,
        before: &'a PlacementSettings,
        after: &'a PlacementSettings,
    ) -> Answer<'a, ()> {
        Box::pin(async move {
            let op = StoreOp::PlacementChange;
            let call = Statement::new(write_call!("quorate_placement_change($1::json, $2::json)"));
            let call = call.optional_text(node.map(node_row)).text(json(op, &changed(before, after))?);
            self.write(op, call).await.map(drop)
        })
    }

    fn mover_lease<'a>(&'a self, name: &'a SupervisorName) -> Answer<'a, bool> {
        let lease = (mover::supervisor.eq(name), mover::at.eq(now()));
        let take = insert_into(mover::table).values(lease).on_conflict(mover::single).do_update().set(lease);
        let is_free = mover::supervisor.eq(name).or(abs(age(mover::at)).ge(millis(MOVER_LEASE) * 1_000));
        self.execute(StoreOp::Moves, methods::FilterDsl::filter(take, is_free))
    }

    fn moves_add<'a>(&'a self, of: &'a VirtualStorage, moves: &'a [Move]) -> Answer<'a, ()> {
        let call = Statement::new("SELECT quorate_moves_add($1, $2::json)::text AS document");
        Box::pin(async move { self.ask(StoreOp::Moves, call.text(of.as_str()).text(move_rows(moves))).await.map(drop) })
    }

    fn moves_cancel<'a>(
        &'a self,
        reasons: &'a [MoveReason],
        from: Option<&'a NodeId>,
        also_started: bool,
    ) -> Answer<'a, u64> {
        Box::pin(async move {
            let call = Statement::new("SELECT quorate_moves_cancel($1::json, $2, $3, $4)::text AS document")
                .text(json(StoreOp::Moves, reasons)?)
                .optional_text(from.map(|node| node.virtual_storage.as_str()))
                .optional_text(from.map(|node| node.storage.as_str()))
                .optional_bool(Some(also_started));
            // A replication factor may have queued a move for every repository.
            rows::decode(StoreOp::Moves, &self.ask_within(StoreOp::Moves, self.options.count_timeout, call).await?)
        })
    }

    fn moves_next<'a>(&'a self, targets: Option<&'a BTreeSet<NodeId>>, waiting: u32) -> Answer<'a, Vec<StoredMove>> {
        let read = Statement::new("SELECT quorate_moves_next($1::json, $2, $3)::text AS document");
        let read = read.optional_text(targets.map(node_rows)).bigint(STARTED_MAX.into()).bigint(waiting.into());
        Box::pin(async {
            Ok(self.document::<Vec<MoveRow>>(StoreOp::Moves, read).await?.into_iter().map(Into::into).collect())
        })
    }

    fn moves_factors<'a>(&'a self, of: &'a BTreeSet<RepositoryId>) -> Answer<'a, Vec<(RepositoryId, i64)>> {
        let op = StoreOp::Moves;
        Box::pin(async move {
            self.document(op, Statement::new(FACTORS).text(json(op, of)?).text(MoveReason::Factor.as_str())).await
        })
    }

    fn moves_advance<'a>(&'a self, steps: &'a [MoveStep]) -> Answer<'a, Outcome<u32>> {
        Box::pin(async move {
            let op = StoreOp::MovesAdvance;
            let call = Statement::new(write_call!("quorate_moves_advance($1::json)")).text(json(op, steps)?);
            outcome(op, &self.write(op, call).await?, Done::counted)
        })
    }

    fn repository_erase<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        hosts: &'a BTreeSet<Storage>,
        delay: Duration,
    ) -> Answer<'a, Outcome<Deleted>> {
        Box::pin(async move {
            let op = StoreOp::RepositoryDelete;
            let call = Statement::new(write_call!("quorate_repository_erase($1, $2, $3, $4::json, $5)"));
            let call = call.fenced(repository, fence).text(json(op, hosts)?).bigint(millis(delay));
            outcome(op, &self.write(op, call).await?, Done::deleted)
        })
    }

    fn deletions_take<'a>(
        &'a self,
        nodes: &'a BTreeSet<NodeId>,
        limit: u32,
        lease: Duration,
    ) -> Answer<'a, Vec<Deletion>> {
        #[derive(Deserialize)]
        struct Taken {
            taken: Vec<DeletionRow>,
        }
        let (op, call) = (StoreOp::Deletions, Statement::new(write_call!("quorate_deletions_take($1::json, $2, $3)")));
        let call = call.text(node_rows(nodes)).bigint(limit.into()).bigint(millis(lease));
        Box::pin(async move {
            let Taken { taken } = rows::decode(op, &self.write(op, call).await?)?;
            Ok(taken.into_iter().map(Into::into).collect())
        })
    }

    fn deletions_end<'a>(&'a self, results: &'a [Deletion]) -> Answer<'a, ()> {
        let call = Statement::new("SELECT quorate_deletions_end($1::json)::text AS document");
        Box::pin(async { self.ask(StoreOp::Deletions, call.text(Deletion::results(results))).await.map(drop) })
    }

    fn deletion_cancel<'a>(&'a self, repository: RepositoryId, storage: &'a Storage) -> Answer<'a, bool> {
        let call = Statement::new("SELECT quorate_deletion_cancel($1, $2)::text AS document");
        Box::pin(self.document(StoreOp::Deletions, call.bigint(repository.0).text(storage.as_str())))
    }

    fn deletions<'a>(&'a self, erasing: Option<(&'a VirtualStorage, &'a [RelativePath])>) -> Answer<'a, Vec<Deletion>> {
        let no_primary = None::<&str>.into_sql::<Nullable<Text>>();
        let mut pending = deletions::table
            .filter(deletions::done_at.is_null())
            .order((deletions::erases.desc(), deletions::error.is_null(), deletions::id))
            .limit(1_000)
            .select((
                deletions::id,
                deletions::repository_id,
                deletions::virtual_storage,
                deletions::storage,
                deletions::relative_path,
                deletions::replica_path,
                deletions::erases,
                deletions::epoch.nullable(),
                no_primary,
                deletions::error,
                deletions::attempts,
            ))
            .into_boxed();
        if let Some((virtual_storage, paths)) = erasing {
            let has_path = deletions::virtual_storage.eq(virtual_storage).and(deletions::relative_path.eq_any(paths));
            pending = pending.filter(deletions::erases.and(has_path));
        }
        self.load_into::<DeletionRow, _>(StoreOp::Placement, pending)
    }
}
