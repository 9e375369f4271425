//! Each built-in store checks the steps of moves, and permits deletions, by the same rules.

use super::optional::on_each_store;
use quorate::{
    rules::{
        election::{Fence, Target},
        epoch::Generation,
        ids::{Incarnation, NodeId, RepositoryId, Storage, VirtualStorage, Voter},
        placement::{Move, MoveReason, MovingRepository, PlacementSettings, Stage, StoredMove},
    },
    store::{
        NewRepository, Outcome, Store,
        placement::{Deletion, MoveChange, MoveStep, NodeState, PlacementStore, StoredNode},
    },
};
use serde_json::json;
use std::{collections::BTreeSet, time::Duration};

const HOUR: Duration = Duration::from_secs(3_600);
const START: MoveChange = MoveChange::Start { hosts: BTreeSet::new() };
const FORGET: MoveChange = MoveChange::Forget { delay: 0 };

fn vs() -> VirtualStorage {
    "v".parse().unwrap()
}

fn storages(names: &str) -> BTreeSet<Storage> {
    names.split(' ').map(|name| name.parse().unwrap()).collect()
}

fn nodes(names: &str) -> BTreeSet<NodeId> {
    storages(names).into_iter().map(|storage| NodeId::new(vs(), storage)).collect()
}

/// The repository `r` on g1, g2 and g3, with the primary g1.
struct Scene<'a> {
    store: &'a dyn Store,
    placement: &'a dyn PlacementStore,
    id: RepositoryId,
}

impl<'a> Scene<'a> {
    async fn new(store: &'a dyn Store) -> Self {
        let mut new = NewRepository::new(vs(), "r".parse().unwrap(), storages("g1 g2 g3").into_iter().collect());
        (new.primary, new.assignments) = ("g1".parse().ok(), new.replicas.clone());
        let Outcome::Done(created) = store.repository_create(&new).await.unwrap() else { panic!("not created") };
        Self { store, placement: store.placement_store().unwrap(), id: created.repository }
    }

    fn planned(&self, from: &str, to: Option<&str>, reason: &str, copies: u32) -> Move {
        let fields =
            json!({ "repository": self.id, "from": from, "to": to, "reason": reason, "bytes": 7, "copies": copies });
        serde_json::from_value(fields).unwrap()
    }

    async fn add(&self, from: &str, to: Option<&str>, copies: u32) {
        self.placement.moves_add(&vs(), &[self.planned(from, to, "operator", copies)]).await.unwrap();
    }

    async fn moves(&self) -> Vec<StoredMove> {
        self.placement.moves_next(None, 10).await.unwrap()
    }

    async fn state(&self) -> MovingRepository {
        self.moves().await.remove(0).repository.unwrap()
    }

    async fn fence(&self) -> Fence {
        let facts = self.store.election_facts(&Target::Id(self.id)).await.unwrap().unwrap().facts;
        facts.led_by(facts.primary.clone().unwrap(), facts.epoch).fence().unwrap()
    }

    /// Returns whether the step of the last move was allowed.
    async fn step_under(&self, epoch: i64, change: MoveChange) -> bool {
        let step =
            MoveStep { id: self.moves().await.pop().unwrap().id, repository: self.id, epoch: Some(epoch), change };
        self.placement.moves_advance(&[step]).await.unwrap() == Outcome::Done(1)
    }

    async fn step(&self, change: MoveChange) -> bool {
        self.step_under(self.fence().await.epoch.to_i64(), change).await
    }

    async fn catch_up(&self, storage: &str, generation: i64) {
        let (fence, storage) = (self.fence().await, storage.parse().unwrap());
        let recorded = self.store.copy_record(self.id, Some(&fence), &storage, Generation(generation)).await;
        assert_eq!(recorded.unwrap(), Outcome::Done(()));
    }

    async fn write(&self, on: &str) {
        let written = self.store.generation_increment(self.id, Some(&self.fence().await), &storages(on)).await;
        assert!(matches!(written, Ok(Outcome::Done(_))));
    }

    async fn move_from_g3_to_g4(&self) {
        self.add("g3", Some("g4"), 3).await;
        assert!(self.step(START).await);
        self.catch_up("g4", 0).await;
        assert!(self.step(MoveChange::Unassign).await && self.step(FORGET).await);
    }

    async fn take(&self, healthy: &str, lease: Duration) -> Vec<Deletion> {
        self.placement.deletions_take(&nodes(healthy), 10, lease).await.unwrap()
    }

    async fn unfinished(&self) -> Vec<(String, Option<String>)> {
        let all = self.placement.deletions(None).await.unwrap();
        all.into_iter().map(|one| (one.node.storage.to_string(), one.error)).collect()
    }
}

#[test]
fn a_move_that_starts_queues_its_catch_up() {
    on_each_store(async |store| {
        let scene = Scene::new(store).await;
        scene.add("g3", Some("g4"), 3).await;
        assert!(scene.step(START).await);
        let queued = store.replication_store().unwrap().replications_count().await.unwrap();
        assert_eq!(queued, nodes("g4").into_iter().map(|node| (node, 1)).collect());
    });
}

#[test]
fn the_old_replica_goes_only_after_the_new_one_is_up_to_date() {
    on_each_store(async |store| {
        let scene = Scene::new(store).await;
        scene.add("g3", Some("g4"), 3).await;
        assert!(!scene.step(MoveChange::Unassign).await && !scene.step(FORGET).await);
        assert!(!scene.step_under(scene.fence().await.epoch.to_i64() - 1, START).await);
        assert!(scene.step(START).await && !scene.step(START).await);
        assert_eq!(scene.state().await.assigned, storages("g1 g2 g3 g4"));
        assert!(!scene.step(MoveChange::Unassign).await, "g4 has nothing");
        scene.catch_up("g4", 0).await;
        scene.write("g1 g2 g3").await;
        assert!(!scene.step(MoveChange::Unassign).await, "g4 has missed a write");
        scene.catch_up("g4", 1).await;
        assert!(scene.step(MoveChange::Unassign).await);
        let state = scene.state().await;
        assert_eq!((state.assigned, state.up_to_date), (storages("g1 g2 g4"), storages("g1 g2 g4")));
        assert_eq!(scene.take("g1 g2 g3 g4", HOUR).await, []);
        assert!(scene.step(FORGET).await);
        assert_eq!(scene.moves().await, []);
        let taken = scene.take("g1 g2 g3 g4", HOUR).await;
        let told: Vec<_> = taken.iter().map(|one| (one.node.storage.as_str(), one.epoch, one.erases)).collect();
        assert_eq!(told, [("g3", Some(scene.fence().await.epoch), false)]);
        assert_eq!(scene.take("g1 g2 g3 g4", HOUR).await, [], "another supervisor has it");
        scene.placement.deletions_end(&taken).await.unwrap();
        assert_eq!(scene.unfinished().await, []);
    });
}

#[test]
fn a_primary_is_never_unassigned() {
    on_each_store(async |store| {
        let scene = Scene::new(store).await;
        scene.add("g1", None, 2).await;
        assert!(scene.step(START).await && !scene.step(MoveChange::Unassign).await);
    });
}

#[test]
fn a_replica_without_a_successor_stays_until_the_others_are_up_to_date() {
    on_each_store(async |store| {
        let scene = Scene::new(store).await;
        scene.write("g1 g3").await;
        scene.add("g3", None, 2).await;
        assert!(scene.step(START).await && !scene.step(MoveChange::Unassign).await);
        scene.catch_up("g2", 1).await;
        assert!(scene.step(MoveChange::Unassign).await);
    });
}

#[test]
fn a_repository_has_one_move_at_a_time() {
    on_each_store(async |store| {
        let scene = Scene::new(store).await;
        scene.add("g2", Some("g5"), 3).await;
        scene.add("g3", Some("g4"), 3).await;
        assert!(scene.step(START).await);
        scene.placement.moves_add(&vs(), &[scene.planned("g2", Some("g5"), "rebuild", 3)]).await.unwrap();
        assert!(!scene.step(START).await);
        let stages: Vec<_> = scene.moves().await.into_iter().map(|one| (one.planned.reason, one.stage)).collect();
        assert_eq!(stages, [(MoveReason::Operator, Stage::Copying), (MoveReason::Rebuild, Stage::Waiting)]);
        assert_eq!(scene.placement.moves_next(Some(&nodes("g4 g5")), 10).await.unwrap().len(), 1);
        let counts = scene.placement.placement().await.unwrap().moves;
        assert_eq!(counts.iter().map(|count| count.bytes).sum::<u64>(), 14);
    });
}

#[test]
fn factors_are_read_for_chosen_repositories_without_cancelled_moves() {
    on_each_store(async |store| {
        let scene = Scene::new(store).await;
        let moves = [("factor", 3), ("factor", 5), ("balance", 4)]
            .map(|(reason, copies)| scene.planned("g3", Some("g4"), reason, copies));
        scene.placement.moves_add(&vs(), &moves).await.unwrap();
        let id = moves[0].repository;
        assert!(scene.step(START).await);
        assert_eq!(scene.placement.moves_factors(&[id].into()).await.unwrap(), [(id, 3), (id, 5)]);
        assert_eq!(scene.placement.moves_factors(&[].into()).await.unwrap(), []);
        scene.placement.moves_cancel(&[MoveReason::Factor], None, true).await.unwrap();
        assert_eq!(scene.placement.moves_factors(&[id].into()).await.unwrap(), []);
    });
}

#[test]
fn a_cancelled_move_removes_its_new_replica() {
    on_each_store(async |store| {
        let scene = Scene::new(store).await;
        scene.add("g3", Some("g4"), 3).await;
        assert!(scene.step(START).await);
        let cancel = async |from: &str, also_started| {
            scene.placement.moves_cancel(&[MoveReason::Operator], nodes(from).first(), also_started).await.unwrap()
        };
        assert_eq!([cancel("g3", false).await, cancel("g2", true).await, cancel("g3", true).await], [0, 0, 1]);
        assert!(scene.moves().await[0].is_cancelled);
        assert!(scene.step(MoveChange::RollBack { copies: 3 }).await && scene.step(MoveChange::Unassign).await);
        assert_eq!(scene.state().await.assigned, storages("g1 g2 g3"));
        assert!(scene.step(FORGET).await);
        assert_eq!(scene.unfinished().await, [("g4".to_owned(), None)]);
    });
}

#[test]
fn data_stays_without_an_up_to_date_majority_on_healthy_nodes() {
    for (written, healthy) in [("g1 g2 g4", "g1 g3"), ("g1", "g1 g2 g3 g4")] {
        on_each_store(async |store| {
            let scene = Scene::new(store).await;
            scene.move_from_g3_to_g4().await;
            scene.write(written).await;
            assert_eq!(scene.take(healthy, HOUR).await, []);
            let why = "too few other replicas are up to date".to_owned();
            assert_eq!(scene.unfinished().await, [("g3".to_owned(), Some(why))]);
        });
    }
}

#[test]
fn the_data_of_a_replica_that_is_on_record_again_is_kept() {
    on_each_store(async |store| {
        let scene = Scene::new(store).await;
        scene.move_from_g3_to_g4().await;
        let seen = store.election_facts(&Target::Id(scene.id)).await.unwrap().unwrap().facts.facts_version;
        store.assignments_replace(scene.id, seen, &storages("g1 g2 g3 g4")).await.unwrap();
        assert_eq!(scene.take("g1 g2 g3 g4", HOUR).await, []);
        assert_eq!(scene.unfinished().await, []);
    });
}

#[test]
fn a_replica_moves_back_only_under_a_later_epoch_than_its_deletion() {
    on_each_store(async |store| {
        let (scene, g3) = (Scene::new(store).await, "g3".parse().unwrap());
        scene.move_from_g3_to_g4().await;
        assert_eq!(scene.take("g1 g2 g3 g4", Duration::ZERO).await.len(), 1);
        scene.add("g4", Some("g3"), 3).await;
        assert!(scene.moves().await[0].has_deletion && !scene.step(START).await);
        assert!(!scene.placement.deletion_cancel(scene.id, &g3).await.unwrap() && !scene.step(START).await);
        assert_eq!(scene.take("g1 g2 g3 g4", HOUR).await, []);
        let seen = store.election_facts(&Target::Id(scene.id)).await.unwrap().unwrap().facts.facts_version;
        let operator = Voter { name: "s1".parse().unwrap(), incarnation: Incarnation(1) };
        store.authoritative_set(scene.id, &"g2".parse().unwrap(), seen, &operator).await.unwrap();
        assert!(scene.placement.deletion_cancel(scene.id, &g3).await.unwrap() && scene.step(START).await);
    });
}

#[test]
fn an_erased_repository_is_deleted_wherever_it_has_been() {
    on_each_store(async |store| {
        let scene = Scene::new(store).await;
        scene.move_from_g3_to_g4().await;
        let (fence, hosts) = (scene.fence().await, storages("g5"));
        let erased = scene.placement.repository_erase(scene.id, Some(&fence), &hosts, Duration::ZERO).await;
        assert!(matches!(erased, Ok(Outcome::Done(_))));
        let mut taken = scene.take("g1 g2 g3 g4", HOUR).await;
        assert!(taken.len() == 4 && taken.iter().all(|one| one.erases && one.epoch > Some(fence.epoch)), "{taken:?}");
        taken.sort_by_key(|one| one.node.clone());
        taken[1].error = Some("the disk is read-only".to_owned());
        scene.placement.deletions_end(&taken).await.unwrap();
        assert_eq!(scene.unfinished().await, [("g2".to_owned(), taken[1].error.clone()), ("g5".to_owned(), None)]);
        let attempts = scene.placement.deletions(None).await.unwrap().into_iter().map(|deletion| deletion.attempts);
        assert_eq!(Vec::from_iter(attempts), [1, 0]);
        let at =
            async |path: &str| scene.placement.deletions(Some((&vs(), &[path.parse().unwrap()]))).await.unwrap().len();
        assert_eq!((at("r").await, at("a").await), (2, 0));
        // A supervisor of an earlier version does not know that the path is taken.
        let again = Scene::new(store).await;
        assert_eq!(again.take("g5", HOUR).await, []);
    });
}

#[test]
fn nodes_are_stored_and_two_changes_of_settings_both_count() {
    on_each_store(async |store| {
        let scene = Scene::new(store).await;
        scene.move_from_g3_to_g4().await;
        let (before, g3) = (PlacementSettings::default(), nodes("g3").pop_first().unwrap());
        assert_eq!(scene.placement.placement().await.unwrap().settings, before, "a new database rebuilds");
        let [mut one, mut other] = [before.clone(), before.clone()];
        (one.rebuild_delay, other.watermark) = (HOUR, 70);
        let removed = StoredNode { address: Some("tcp://g3:1".to_owned()), state: NodeState::Removed };
        scene.placement.placement_change(None, &before, &one).await.unwrap();
        scene.placement.placement_change(Some((&g3, &removed)), &before, &other).await.unwrap();
        let records = scene.placement.placement().await.unwrap();
        assert_eq!((records.settings.rebuild_delay, records.settings.watermark), (HOUR, 70));
        assert_eq!((records.nodes, records.deletions), ([(g3, removed)].into(), [].into()));
    });
}

#[test]
fn one_supervisor_has_the_lease() {
    on_each_store(async |store| {
        let lease =
            async |name: &str| store.placement_store().unwrap().mover_lease(&name.parse().unwrap()).await.unwrap();
        assert_eq!([lease("s1").await, lease("s2").await, lease("s1").await], [true, false, true]);
    });
}
