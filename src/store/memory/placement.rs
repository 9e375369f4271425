//! Stored nodes, moves and deletions.

use super::{MemoryStore, state::State};
use crate::rules::{
    election::Fence,
    epoch::Epoch,
    ids::{NodeId, RelativePath, RepositoryId, Storage, SupervisorName, VirtualStorage},
    placement::{Move, MoveReason, PlacementSettings, Stage, StoredMove},
    time::micros,
};
use crate::store::{
    Answer, Deleted, Outcome, Refused, StoreOp,
    commit_rules::{Precondition, Repository},
    placement::{
        Deletion, MOVER_LEASE, MoveChange, MoveCount, MoveStep, NodeState, PlacementRecords, PlacementStore,
        STARTED_MAX, StoredNode,
        commit_rules::{DATA_KEPT, DELETION_KEPT, DELETION_PAUSE, Effect, MoveRow, NODE_REMOVED, Permission, TOO_FEW},
        documents::{changed, settings},
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The tables of placement.
#[derive(Clone, Default)]
pub(super) struct Placement {
    nodes: BTreeMap<NodeId, StoredNode>,
    settings: BTreeMap<String, String>,
    /// With the time of its last renewal.
    mover: Option<(SupervisorName, i64)>,
    /// By repository and id, each with the time at which its stage began.
    moves: BTreeMap<(RepositoryId, i64), (VirtualStorage, MoveRow, i64)>,
    deletions: BTreeMap<(RepositoryId, Storage), StoredDeletion>,
    last_id: i64,
}

#[derive(Clone)]
struct StoredDeletion {
    deletion: Deletion,
    due_at: i64,
    done_at: Option<i64>,
}

impl Placement {
    fn next_id(&mut self) -> i64 {
        self.last_id = self.last_id.saturating_add(1);
        self.last_id
    }

    fn mover(&self, now: i64) -> Option<&SupervisorName> {
        self.mover
            .as_ref()
            .filter(|(_, at)| now.saturating_sub(*at).saturating_abs() < micros(MOVER_LEASE))
            .map(|(name, _)| name)
    }

    fn moves_of(&self, repository: RepositoryId) -> impl Iterator<Item = (i64, &MoveRow)> {
        self.moves.range((repository, i64::MIN)..=(repository, i64::MAX)).map(|((_, id), (_, row, _))| (*id, row))
    }

    fn has_deletion(&self, of: &Move) -> bool {
        of.to.as_ref().is_some_and(|to| self.deletions.contains_key(&(of.repository, to.clone())))
    }

    fn unfinished(&self) -> impl Iterator<Item = &Deletion> {
        self.deletions.values().filter(|one| one.done_at.is_none()).map(|one| &one.deletion)
    }

    fn delete_later(
        &mut self,
        (repository, row): (RepositoryId, &Repository),
        storage: Storage,
        erased: Option<Epoch>,
        due_at: i64,
    ) {
        let deletion = Deletion {
            id: self.next_id(),
            repository,
            node: NodeId::new(row.virtual_storage.clone(), storage.clone()),
            relative_path: row.relative_path.clone(),
            replica_path: row.replica_path.clone(),
            erases: erased.is_some(),
            epoch: erased.or(row.epoch),
            primary: None,
            error: None,
            attempts: 0,
        };
        self.deletions.insert((repository, storage), StoredDeletion { deletion, due_at, done_at: None });
    }
}

/// Started moves first.
fn order(id: i64, row: &MoveRow) -> (bool, MoveReason, i64) {
    (row.stage == Stage::Waiting, row.planned.reason, id)
}

impl State {
    fn advance(&mut self, step: &MoveStep) -> Option<()> {
        let (id, key, now) = (step.repository, (step.repository, step.id), self.now);
        if step.change == MoveChange::End {
            return self.placement.moves.remove(&key).map(drop);
        }
        let (of, mut row, _) = self.placement.moves.get(&key)?.clone();
        let is_blocked = self.placement.has_deletion(&row.planned)
            || self.placement.moves_of(id).any(|(_, other)| other.stage != Stage::Waiting);
        let rule = |repository: &mut Repository| row.advance(repository, step, is_blocked).ok_or(Refused::FactsMoved);
        let Outcome::Done(effect) = self.edit(id, &Precondition::Nothing, rule) else { return None };
        self.placement.moves.insert(key, (of, row, now));
        match effect {
            Effect::None => {}
            Effect::CatchUp(storage, copies) => {
                if !self.replications.values().any(|queued| queued.is_of(id, &storage)) {
                    self.enqueue(id, NodeId::new(self.repositories.get(&id)?.virtual_storage.clone(), storage), copies);
                }
            }
            Effect::EndCatchUp(storage) => self.replications.retain(|_, queued| !queued.is_of(id, &storage)),
            Effect::Delete(storage, delay) => {
                self.placement.moves.remove(&key);
                let due_at = now.saturating_add(delay.saturating_mul(1_000));
                self.placement.delete_later((id, self.repositories.get(&id)?), storage, None, due_at);
            }
        }
        Some(())
    }

    fn take_deletions(&mut self, nodes: &BTreeSet<NodeId>, limit: u32, lease: Duration) -> Vec<Deletion> {
        let (now, mut taken) = (self.now, Vec::new());
        let is_due = |one: &&mut StoredDeletion| {
            one.done_at.is_none() && one.due_at <= now && nodes.contains(&one.deletion.node)
        };
        let mut due: Vec<_> = self.placement.deletions.values_mut().filter(is_due).collect();
        due.sort_by_key(|one| one.due_at);
        for StoredDeletion { deletion, due_at, done_at } in due.into_iter().take(limit as usize) {
            let is_at_path = |row: &&Repository| {
                (&row.virtual_storage, &row.relative_path) == (&deletion.node.virtual_storage, &deletion.relative_path)
            };
            let row = match deletion.erases {
                true => self.repositories.values().find(is_at_path),
                false => self.repositories.get(&deletion.repository),
            };
            match deletion.permit(row, nodes) {
                Permission::Granted => {
                    self.replications.retain(|_, queued| !queued.is_of(deletion.repository, &deletion.node.storage));
                    *due_at = now.saturating_add(micros(lease));
                    taken.push(deletion.clone());
                    deletion.primary = None;
                }
                Permission::Postponed => {
                    (*due_at, deletion.error) = (now.saturating_add(micros(DELETION_PAUSE)), Some(TOO_FEW.to_owned()));
                }
                Permission::Denied => (*done_at, deletion.error) = (Some(now), Some(DATA_KEPT.to_owned())),
            }
        }
        taken
    }
}

impl PlacementStore for MemoryStore {
    fn placement(&self) -> Answer<'_, PlacementRecords> {
        self.call(StoreOp::Placement, |State { placement, now, .. }| {
            let (mut moves, mut deletions) = (BTreeMap::new(), BTreeMap::<_, u64>::new());
            for (_, MoveRow { planned, stage, .. }, _) in placement.moves.values() {
                let (reason, has_started) = (planned.reason, *stage != Stage::Waiting);
                let count =
                    moves.entry((reason, has_started)).or_insert(MoveCount { reason, has_started, moves: 0, bytes: 0 });
                count.moves += 1;
                count.bytes += planned.to.as_ref().map_or(0, |_| planned.bytes);
            }
            placement.unfinished().for_each(|one| *deletions.entry(one.node.clone()).or_default() += 1);
            PlacementRecords {
                nodes: placement.nodes.clone(),
                settings: settings(&placement.settings),
                mover: placement.mover(*now).map(ToString::to_string),
                moves: moves.into_values().collect(),
                deletions,
            }
        })
    }

    fn placement_change<'a>(
        &'a self,
        node: Option<(&'a NodeId, &'a StoredNode)>,
        before: &'a PlacementSettings,
        after: &'a PlacementSettings,
    ) -> Answer<'a, ()> {
        self.call(StoreOp::PlacementChange, move |state| {
            state.placement.settings.extend(changed(before, after));
            state.placement.nodes.extend(node.map(|(node, stored)| (node.clone(), stored.clone())));
            let removed = node.filter(|(_, stored)| stored.state == NodeState::Removed).map(|(node, _)| node);
            for one in state.placement.deletions.values_mut() {
                if one.done_at.is_none() && Some(&one.deletion.node) == removed {
                    (one.done_at, one.deletion.error) = (Some(state.now), Some(NODE_REMOVED.to_owned()));
                }
            }
            state.settings.iter_mut().for_each(|(revision, _)| *revision = revision.next());
            state.votes_changed = true;
            state.count_rows(2);
        })
    }

    fn mover_lease<'a>(&'a self, name: &'a SupervisorName) -> Answer<'a, bool> {
        self.call(StoreOp::Moves, move |state| {
            let is_free = state.placement.mover(state.now).is_none_or(|holder| holder == name);
            if is_free {
                state.placement.mover = Some((name.clone(), state.now));
                state.count_rows(1);
            }
            is_free
        })
    }

    fn moves_add<'a>(&'a self, of: &'a VirtualStorage, moves: &'a [Move]) -> Answer<'a, ()> {
        self.call(StoreOp::Moves, move |state| {
            let (placement, new) = (&mut state.placement, moves.iter().map(|one| (one.repository, one.reason)));
            let new: BTreeSet<_> = new.collect();
            placement.moves.retain(|(id, _), (_, row, _)| {
                row.stage != Stage::Waiting || !new.contains(&(*id, row.planned.reason))
            });
            for planned in moves {
                let (id, row) = (
                    placement.next_id(),
                    MoveRow { planned: planned.clone(), stage: Stage::Waiting, is_cancelled: false },
                );
                placement.moves.insert((planned.repository, id), (of.clone(), row, state.now));
            }
            state.count_rows(moves.len());
        })
    }

    fn moves_cancel<'a>(
        &'a self,
        reasons: &'a [MoveReason],
        from: Option<&'a NodeId>,
        also_started: bool,
    ) -> Answer<'a, u64> {
        self.call(StoreOp::Moves, move |state| {
            let mut cancelled = 0;
            state.placement.moves.retain(|_, (of, MoveRow { planned, stage, is_cancelled }, _)| {
                let is_chosen = reasons.contains(&planned.reason)
                    && from
                        .is_none_or(|node| node.virtual_storage == *of && planned.from.as_ref() == Some(&node.storage))
                    && (*stage == Stage::Waiting || (also_started && *stage == Stage::Copying));
                cancelled += u64::from(is_chosen);
                *is_cancelled |= is_chosen;
                !is_chosen || *stage != Stage::Waiting
            });
            cancelled
        })
    }

    fn moves_next<'a>(&'a self, targets: Option<&'a BTreeSet<NodeId>>, waiting: u32) -> Answer<'a, Vec<StoredMove>> {
        self.call(StoreOp::Moves, move |State { placement, repositories, now, .. }| {
            let mut rows: Vec<_> =
                placement.moves.iter().map(|((_, id), (of, row, since))| (*id, of, row, *since)).collect();
            rows.sort_by_key(|(id, _, row, _)| order(*id, row));
            let (waits, started): (Vec<_>, Vec<_>) =
                rows.into_iter().partition(|(_, _, row, _)| row.stage == Stage::Waiting);
            let next = waits.into_iter().filter(|(id, of, row, _)| {
                targets.is_none_or(|targets| {
                    row.planned.to.as_ref().is_none_or(|to| targets.contains(&NodeId::new((*of).clone(), to.clone())))
                        && placement
                            .moves_of(row.planned.repository)
                            .all(|other| order(other.0, other.1) >= order(*id, row))
                })
            });
            let stored = |(id, of, row, since): (i64, &VirtualStorage, &MoveRow, i64)| StoredMove {
                id,
                virtual_storage: of.clone(),
                planned: row.planned.clone(),
                stage: row.stage,
                is_cancelled: row.is_cancelled,
                has_deletion: placement.has_deletion(&row.planned),
                age: Duration::from_micros(u64::try_from(now.saturating_sub(since)).unwrap_or(0)),
                repository: repositories.get(&row.planned.repository).map(Repository::moving),
            };
            started.into_iter().take(STARTED_MAX as usize).chain(next.take(waiting as usize)).map(stored).collect()
        })
    }

    fn moves_advance<'a>(&'a self, steps: &'a [MoveStep]) -> Answer<'a, Outcome<u32>> {
        self.call(StoreOp::MovesAdvance, move |state| match state.detect_replacement() {
            true => Outcome::EraChanged,
            false => Outcome::Done(steps.iter().map(|step| u32::from(state.advance(step).is_some())).sum()),
        })
    }

    fn repository_erase<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        hosts: &'a BTreeSet<Storage>,
        delay: Duration,
    ) -> Answer<'a, Outcome<Deleted>> {
        self.call(StoreOp::RepositoryDelete, move |state| {
            let row = state.repositories.get(&repository).cloned();
            let deleted = state.delete(repository, &Precondition::Fence(fence.cloned()));
            if let (Outcome::Done(_), Some(row)) = (&deleted, row) {
                let (epoch, due_at, placement) =
                    (state.next_epoch(), state.now.saturating_add(micros(delay)), &mut state.placement);
                let left = placement.moves_of(repository).filter(|(_, one)| one.stage == Stage::Unassigned);
                let unfinished =
                    placement.unfinished().filter(|one| one.repository == repository).map(|one| &one.node.storage);
                let recorded = row.replicas.keys().chain(&row.assignments).chain(unfinished);
                let all: BTreeSet<_> =
                    recorded.chain(left.flat_map(|(_, one)| &one.planned.from)).chain(hosts).cloned().collect();
                all.into_iter()
                    .for_each(|storage| placement.delete_later((repository, &row), storage, Some(epoch), due_at));
            }
            deleted
        })
    }

    fn deletions_take<'a>(
        &'a self,
        nodes: &'a BTreeSet<NodeId>,
        limit: u32,
        lease: Duration,
    ) -> Answer<'a, Vec<Deletion>> {
        self.call(StoreOp::Deletions, move |state| match state.detect_replacement() {
            true => Vec::new(),
            false => state.take_deletions(nodes, limit, lease),
        })
    }

    fn deletions_end<'a>(&'a self, results: &'a [Deletion]) -> Answer<'a, ()> {
        self.call(StoreOp::Deletions, move |State { placement, now, .. }| {
            for Deletion { id, repository, node, epoch, error, .. } in results {
                let known = placement.deletions.get_mut(&(*repository, node.storage.clone()));
                if let Some(one) =
                    known.filter(|one| (one.deletion.id, one.deletion.epoch, one.done_at) == (*id, *epoch, None))
                {
                    (one.done_at, one.due_at) =
                        (error.is_none().then_some(*now), now.saturating_add(micros(one.deletion.backoff())));
                    one.deletion.attempts += 1;
                    one.deletion.error.clone_from(error);
                }
            }
            placement
                .deletions
                .retain(|_, one| one.done_at.is_none_or(|at| now.saturating_sub(at) <= micros(DELETION_KEPT)));
        })
    }

    fn deletion_cancel<'a>(&'a self, repository: RepositoryId, storage: &'a Storage) -> Answer<'a, bool> {
        self.call(StoreOp::Deletions, move |State { placement, repositories, now, .. }| {
            let (key, current) =
                ((repository, storage.clone()), repositories.get(&repository).and_then(|row| row.epoch));
            let Some(one) = placement.deletions.get_mut(&key).filter(|one| !one.deletion.erases) else { return true };
            one.done_at.get_or_insert(*now);
            one.deletion.epoch < current && placement.deletions.remove(&key).is_some()
        })
    }

    fn deletions<'a>(&'a self, erasing: Option<(&'a VirtualStorage, &'a [RelativePath])>) -> Answer<'a, Vec<Deletion>> {
        self.call(StoreOp::Placement, move |state| {
            let is_chosen = |one: &&Deletion| {
                erasing.is_none_or(|(of, paths)| {
                    one.erases && one.node.virtual_storage == *of && paths.contains(&one.relative_path)
                })
            };
            let mut all: Vec<_> = state.placement.unfinished().filter(is_chosen).collect();
            all.sort_by_key(|one| (!one.erases, one.error.is_none(), one.id));
            all.into_iter().take(1_000).cloned().collect()
        })
    }
}
