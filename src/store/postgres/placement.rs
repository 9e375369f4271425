//! Stored nodes, moves and deletions.

use super::{PostgresStore, json, notifications::write_call};
use crate::rules::{
    election::Fence,
    epoch::{Epoch, Generation},
    ids::{NodeId, RelativePath, RepositoryId, Storage, SupervisorName, VirtualStorage},
    placement::{Move, MoveReason, MovingRepository, PlacementSettings, Stage, StoredMove},
};
use crate::store::{
    Answer, Deleted, Outcome, StoreOp,
    outcome::{Done, outcome},
    placement::{
        Deletion, MOVER_LEASE, MoveStep, PlacementRecords, PlacementStore, STARTED_MAX, StoredNode,
        documents::{DeletionRow, PlacementDoc, changed, move_rows, node_row, node_rows},
    },
    replication::millis,
    rows,
    statement::Statement,
};
use serde::Deserialize;
use std::{collections::BTreeSet, time::Duration};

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

const LEASE: &str = "\
WITH taken AS (
    INSERT INTO mover AS m (supervisor, at) VALUES ($1, clock_timestamp())
    ON CONFLICT (single) DO UPDATE SET supervisor = excluded.supervisor, at = excluded.at
    WHERE m.supervisor = $1 OR abs(quorate_age(m.at)) >= $2 * 1000 RETURNING single)
SELECT (count(*) > 0)::text AS document FROM taken";

macro_rules! deletions {
    ($condition:literal) => {
        concat!(
            "SELECT coalesce(json_agg(one), '[]')::text AS document FROM (SELECT quorate_deletion_row(d, NULL) AS one \
             FROM (SELECT * FROM deletions WHERE done_at IS NULL",
            $condition,
            " ORDER BY NOT erases, error IS NULL, id LIMIT 1000) AS d) AS listed"
        )
    };
}
const DELETIONS: &str = deletions!("");
const ERASURES: &str =
    deletions!(" AND erases AND virtual_storage = $1 AND relative_path IN (SELECT json_array_elements_text($2::json))");

/// Path, generation, primary, epoch, up-to-date and assigned storages.
type RepositoryRow =
    (RelativePath, Option<Generation>, Option<Storage>, Option<i64>, BTreeSet<Storage>, BTreeSet<Storage>);

/// Id, virtual storage, the move, its stage, whether it is cancelled, its age, whether its target has a deletion, and its repository.
#[derive(Deserialize)]
struct MoveRow(i64, VirtualStorage, Move, Stage, bool, i64, bool, Option<RepositoryRow>);

impl From<MoveRow> for StoredMove {
    fn from(
        MoveRow(id, virtual_storage, planned, stage, is_cancelled, age, has_deletion, repository): MoveRow,
    ) -> Self {
        let repository = repository.map(|(relative_path, generation, primary, epoch, up_to_date, assigned)| {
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
        Box::pin(self.document(StoreOp::Moves, Statement::new(LEASE).text(name.as_str()).bigint(millis(MOVER_LEASE))))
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
            self.document(StoreOp::Moves, call).await
        })
    }

    fn moves_next<'a>(&'a self, targets: Option<&'a BTreeSet<NodeId>>, waiting: u32) -> Answer<'a, Vec<StoredMove>> {
        let read = Statement::new("SELECT quorate_moves_next($1::json, $2, $3)::text AS document");
        let read = read.optional_text(targets.map(node_rows)).bigint(STARTED_MAX.into()).bigint(waiting.into());
        Box::pin(async {
            Ok(self.document::<Vec<MoveRow>>(StoreOp::Moves, read).await?.into_iter().map(Into::into).collect())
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
        Box::pin(async move {
            let op = StoreOp::Placement;
            let read = match erasing {
                Some((of, paths)) => Statement::new(ERASURES).text(of.as_str()).text(json(op, paths)?),
                None => Statement::new(DELETIONS),
            };
            Ok(self.document::<Vec<DeletionRow>>(op, read).await?.into_iter().map(Into::into).collect())
        })
    }
}
