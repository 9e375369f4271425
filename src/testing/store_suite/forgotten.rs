//! Writes and elections that the database has forgotten and its nodes still know.

use super::world::{World, done, named_target, ok, rows, storage, storages};
use crate::rules::{
    epoch::{Epoch, Era, Generation, forgotten::Forgotten},
    ids::RepositoryId,
};
use crate::store::Store;
use std::{collections::BTreeMap, sync::Arc};

/// What nodes know: generations of replicas, and the last election by its number.
fn known(writes: &[(&str, i64)], election: Option<(Epoch, &str)>) -> Forgotten {
    Forgotten {
        writes: writes.iter().map(|(name, generation)| (storage(name), Generation(*generation))).collect(),
        election: election.map(|(epoch, name)| (epoch, storage(name))),
        ..Forgotten::default()
    }
}

/// Whether the store implements these methods, which have defaults.
async fn can_restore(world: &World, id: RepositoryId) -> bool {
    let Some(logs) = world.store.epoch_log_store() else { return false };
    !ok("list a repository", logs.repositories_listed(&[id].into()).await).is_empty()
}

async fn record(world: &World, id: RepositoryId, forgotten: Forgotten) -> u64 {
    let Some(logs) = world.store.epoch_log_store() else { panic!("the store keeps no records of epoch logs") };
    ok("record what was forgotten", logs.forgotten_record(&BTreeMap::from([(id, forgotten)])).await)
}

/// The answer to a write says how current the outdated replicas are.
pub async fn the_latest_outdated_replica_is_told(store: Arc<dyn Store>) {
    let world = World::new(store).await;
    let id = world.repository("a").await;
    let fence = world.fence(id).await;
    let write = async |names: &[&str]| {
        let write = world.store.write_acknowledge(id, Some(&fence), &storages(names)).await;
        let write = done("acknowledge a write", write);
        (write.generation.0, write.outdated.map(|generation| generation.0))
    };
    assert_eq!(write(&["g1", "g2", "g3"]).await, (1, None));
    let missed = write(&["g1", "g2"]).await;
    if missed == (2, None) {
        // A store need not tell.
        return;
    }
    assert_eq!(missed, (2, Some(1)));
    assert_eq!(write(&["g1"]).await, (3, Some(2)));
    assert_eq!(write(&["g1", "g2", "g3"]).await, (4, Some(2)));
}

/// After a forgotten write, a replica without it is neither elected nor read from.
pub async fn only_replicas_with_a_forgotten_write_are_up_to_date(store: Arc<dyn Store>) {
    let world = World::new(store).await;
    let id = world.repository("a").await;
    if !can_restore(&world, id).await {
        return;
    }
    world.write(id, &["g1", "g2", "g3"]).await;
    let before = world.facts(id).await;
    assert_eq!(record(&world, id, known(&[("g1", 4), ("g2", 4), ("g3", 2)], None)).await, 1);
    let facts = world.facts(id).await;
    assert_eq!((facts.generation, facts.primary, facts.epoch), (Some(Generation(4)), before.primary, before.epoch));
    assert!(facts.facts_version > before.facts_version, "an election that saw the replicas must not commit");
    // A store that does not record the earlier write risks only a false report of a lost one.
    assert!(matches!(world.generation_of(id, "g3").await, Some(Generation(1 | 2))));
    let current = ok("read who is up to date", world.store.up_to_date(&named_target("a")).await);
    assert_eq!(current.map(|current| current.storages), Some(Arc::new(storages(&["g1", "g2"]))));
    assert_eq!(world.write(id, &["g1", "g2"]).await, Generation(5));
}

/// The nodes refuse the recorded epoch, so the repository gets a new one. Its primary is the last one if that is up to
/// date; else the next lookup elects.
pub async fn a_forgotten_election_gets_a_new_epoch(store: Arc<dyn Store>) {
    let world = World::new(store).await;
    let (kept, demoted) = (world.repository("kept").await, world.repository("demoted").await);
    if !can_restore(&world, kept).await {
        return;
    }
    let fence = world.fence(demoted).await;
    done("lower g2", world.store.generation_set(demoted, Some(&fence), &storage("g2"), Generation(-1)).await);
    let Ok(later) = Epoch::new(Era(1), world.fence(demoted).await.epoch.number() + 1) else { panic!("a later epoch") };
    for (id, primary) in [(kept, Some(storage("g2"))), (demoted, None)] {
        let before = world.facts(id).await;
        assert_eq!(record(&world, id, known(&[], Some((later, "g2")))).await, 1);
        let facts = world.facts(id).await;
        assert_eq!(facts.primary, primary);
        assert!(facts.epoch > before.epoch, "{:?} after {:?}", facts.epoch, before.epoch);
        let history = ok("read the history", world.store.primary_history(id, 1).await);
        assert_eq!(history.first().map(|change| (Some(change.epoch), &change.current)), Some((facts.epoch, &primary)));
    }
}

/// Two supervisors compare at the same time, and the second one finds everything done.
pub async fn what_the_database_knows_changes_nothing(store: Arc<dyn Store>) {
    let world = World::new(store).await;
    let id = world.repository("a").await;
    if !can_restore(&world, id).await {
        return;
    }
    world.write(id, &["g1", "g2", "g3"]).await;
    let before = rows(&world.facts(id).await);
    let known = known(&[("g1", 1)], before.epoch.map(|epoch| (epoch, "g1")));
    assert_eq!(record(&world, id, known.clone()).await, 0);
    assert_eq!(record(&world, RepositoryId(99), known).await, 0, "a deleted repository");
    assert_eq!(rows(&world.facts(id).await), before);
}
