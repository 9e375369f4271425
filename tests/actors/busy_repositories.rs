//! Planned moves of primaries whose repositories are written to all the time.

use crate::{
    bulk_failover::{changes, led_by_g1},
    world::{LIMIT, World, ms, node, path, storage, verdict, vs},
};
use futures_util::future::BoxFuture;
use quorate::{
    Error, Ports, Supervisor,
    config::{ElectionStrategy, Secret},
    rules::{
        election::{Primary, Target},
        epoch::Epoch,
        health::{
            Verdict,
            evidence::{Evidence, Hard},
        },
        ids::RepositoryId,
        settings::Profile,
    },
    store::{ElectionStore, Outcome, RepositoryStore, memory::MemoryStore},
    testing::{probe::ScriptedTransport, wait},
    transport::{DialError, Link, NodeAddress, Transport},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

/// How long a write takes on a node. The supervisors' database is slower, so that several writes are acknowledged between a
/// read and a commit.
const WRITE: Duration = Duration::from_millis(1);
const DATABASE: Duration = Duration::from_millis(3);

/// Acknowledges writes to a repository without a pause, as a client whose nodes have no fence.
fn acknowledge_without_a_pause(store: MemoryStore, repository: RepositoryId) {
    let storages = ["g1", "g2", "g3"].map(storage).into();
    actix::spawn(async move {
        loop {
            let facts = store.election_facts(&Target::Id(repository)).await.unwrap().unwrap().facts;
            let fence = facts.primary.clone().and_then(|primary| facts.led_by(primary, facts.epoch).fence());
            store.generation_increment(repository, fence.as_ref(), &storages).await.unwrap();
            tokio::time::sleep(WRITE).await;
        }
    });
}

async fn led_by(one: &Supervisor<u64>, number: usize) -> String {
    one.repository(&path(&format!("r{number}"))).await.unwrap().facts.primary.unwrap().to_string()
}

#[actix::test]
async fn a_drain_moves_repositories_that_are_written_to_without_a_pause() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    for repository in led_by_g1(&world.store, 8).await {
        acknowledge_without_a_pause(world.store.beside(), repository);
    }
    world.store.delay(DATABASE);
    one.drain(&node("g1")).await.unwrap();
    let result = one.move_primaries(&node("g1"), |_| {}).await.unwrap();
    assert_eq!((result.moved, result.remaining), (8, 0), "{result:?}");
    for number in 0..8 {
        assert_ne!(led_by(&one, number).await, "g1");
    }
    one.switchover(&path("r0"), &storage(if led_by(&one, 0).await == "g2" { "g3" } else { "g2" }), None).await.unwrap();
}

#[actix::test]
async fn primaries_that_others_keep_from_moving_are_counted_and_named() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let ids = led_by_g1(&world.store, 3).await;
    world.store.foreign_nameless_replica(ids[2]);
    // Another supervisor moves primaries of this virtual storage all the time.
    world.store.block_batches(&vs(), true);
    let balanced = one.balance(&vs(), |_| {}).await.unwrap();
    assert_eq!((balanced.moved, balanced.remaining), (0, 2));
    one.drain(&node("g1")).await.unwrap();
    let result = one.move_primaries(&node("g1"), |_| {}).await.unwrap();
    assert_eq!((result.moved, result.remaining), (0, 3), "also the one that cannot be read");
    assert_eq!(result.contended.iter().map(|path| path.as_str()).collect::<Vec<_>>(), ["r0", "r1"]);
    world.store.block_batches(&vs(), false);
    let result = one.move_primaries(&node("g1"), |_| {}).await.unwrap();
    assert_eq!((result.moved, result.remaining, result.contended.len()), (2, 1, 0));
}

/// Nodes with a fence, which holds writes back.
#[derive(Clone)]
struct FencedNodes {
    nodes: ScriptedTransport,
    state: Arc<watch::Sender<FenceState>>,
}

#[derive(Default)]
struct FenceState {
    held: BTreeMap<RepositoryId, Option<Epoch>>,
    /// The latest primary that the old one was told of.
    moved: BTreeMap<RepositoryId, Primary>,
    /// Writes under way.
    writing: BTreeSet<RepositoryId>,
}

impl Transport for FencedNodes {
    type Connection = u64;
    fn open(&self, address: &NodeAddress, token: Option<&Secret>) -> Result<Link<u64>, DialError> {
        self.nodes.open(address, token)
    }
    fn hold<'a>(&'a self, _: &'a u64, primary: &'a Primary, lasting: Duration) -> BoxFuture<'a, bool> {
        let repository = primary.repository.unwrap();
        self.state.send_modify(|state| {
            if lasting.is_zero() {
                state.held.remove(&repository)
            } else {
                state.held.insert(repository, primary.epoch)
            };
        });
        Box::pin(async move {
            self.state.subscribe().wait_for(|state| !state.writing.contains(&repository)).await.unwrap();
            true
        })
    }
    fn announce<'a>(&'a self, _: &'a u64, primary: &'a Primary) -> BoxFuture<'a, ()> {
        let repository = primary.repository.unwrap();
        self.state.send_modify(|state| {
            // Only a later epoch ends a hold.
            if state.held.get(&repository).is_some_and(|epoch| *epoch < primary.epoch) {
                state.held.remove(&repository);
            }
            state.moved.insert(repository, primary.clone());
        });
        Box::pin(std::future::ready(()))
    }
}

impl FencedNodes {
    /// Writes to a repository without a pause, and counts the writes that were applied and then refused.
    fn write_without_a_pause(&self, store: MemoryStore, repository: RepositoryId, refused: Arc<watch::Sender<u32>>) {
        let (nodes, storages) = (self.clone(), ["g1", "g2", "g3"].map(storage).into());
        actix::spawn(async move {
            let facts = store.election_facts(&Target::Id(repository)).await.unwrap().unwrap().facts;
            let mut primary = facts.led_by(facts.primary.clone().unwrap(), facts.epoch);
            loop {
                nodes.state.subscribe().wait_for(|state| !state.held.contains_key(&repository)).await.unwrap();
                if let Some(new) = nodes.state.borrow().moved.get(&repository) {
                    // The old primary refuses the write, and its client repeats it at the new one.
                    primary = new.clone();
                }
                nodes.state.send_modify(|state| state.writing.extend([repository]));
                tokio::time::sleep(WRITE).await;
                nodes.state.send_modify(|state| state.writing.retain(|writing| *writing != repository));
                let fence = primary.fence();
                if !matches!(
                    store.generation_increment(repository, fence.as_ref(), &storages).await.unwrap(),
                    Outcome::Done(_)
                ) {
                    refused.send_modify(|refused| *refused += 1);
                }
            }
        });
    }
}

/// Runs a change of the primary of `r0` while a write runs there that reaches no replica. Checks that later writes are not held.
async fn beside_a_write_that_replicas_miss<T>(change: impl AsyncFnOnce(&Supervisor<u64>) -> T) -> T {
    let world = World::new(Profile::Default);
    let nodes = FencedNodes { nodes: world.transport.clone(), state: Arc::default() };
    let one = Supervisor::assemble(world.config("s1"), Ports::new(world.store.clone(), nodes.clone())).await.unwrap();
    let repository = led_by_g1(&world.store, 1).await[0];
    nodes.state.send_modify(|state| state.writing.extend([repository]));
    let write = async {
        nodes.state.subscribe().wait_for(|state| state.held.contains_key(&repository)).await.unwrap();
        let facts = world.store.election_facts(&Target::Id(repository)).await.unwrap().unwrap().facts;
        let (fence, only_g1) = (facts.led_by(storage("g1"), facts.epoch).fence(), [storage("g1")].into());
        let counted = world.store.generation_increment(repository, fence.as_ref(), &only_g1).await.unwrap();
        assert!(matches!(counted, Outcome::Done(_)), "{counted:?}");
        nodes.state.send_modify(|state| state.writing.clear());
    };
    let (result, ()) = tokio::time::timeout(LIMIT, async { tokio::join!(change(&one), write) }).await.unwrap();
    assert!(nodes.state.borrow().held.is_empty(), "writes wait until the hold expires");
    result
}

#[actix::test]
async fn writes_go_on_at_once_after_a_switchover_whose_target_has_missed_the_last_write() {
    let result = beside_a_write_that_replicas_miss(async |one| one.switchover(&path("r0"), &storage("g2"), None).await);
    assert!(matches!(result.await, Err(Error::SwitchoverRefused { .. })));
}

#[actix::test]
async fn writes_go_on_at_once_if_a_draining_primary_stays_because_replicas_have_missed_the_last_write() {
    let primary = beside_a_write_that_replicas_miss(async |one| {
        one.drain(&node("g1")).await.unwrap();
        one.primary(&path("r0")).await.unwrap()
    });
    assert_eq!(primary.await.storage, storage("g1"));
}

#[actix::test]
async fn nodes_hold_writes_back_while_many_primaries_are_moved() {
    let world = World::new(Profile::Default);
    let nodes = FencedNodes { nodes: world.transport.clone(), state: Arc::default() };
    let ports = Ports::new(world.store.clone(), nodes.clone());
    let one = Supervisor::assemble(world.config("s1"), ports).await.unwrap();
    let (ids, refused) = (led_by_g1(&world.store, 300).await, Arc::default());
    for repository in ids.iter().step_by(25) {
        nodes.write_without_a_pause(world.store.beside(), *repository, Arc::clone(&refused));
    }
    world.store.delay(DATABASE);
    let balanced = one.balance(&vs(), |_| {}).await.unwrap();
    assert_eq!((balanced.moved, balanced.remaining), (200, 0));
    one.drain(&node("g1")).await.unwrap();
    let result = one.move_primaries(&node("g1"), |_| {}).await.unwrap();
    assert_eq!((result.moved, result.remaining), (100, 0));
    assert_eq!(*refused.borrow(), 0, "no write was applied in vain");
    assert!(nodes.state.borrow().held.is_empty(), "all writes go on");
    assert_eq!(changes(&world.store, &ids).await.iter().sum::<usize>(), 300, "each primary moved once");
}

#[actix::test]
async fn a_drain_replaces_the_primary_of_a_whole_virtual_storage_or_says_that_it_stays() {
    let world = World::new(Profile::Default);
    let mut config = world.config("s1");
    config.failover.election_strategy = ElectionStrategy::Sql;
    let one = world.assemble(config).await.unwrap();
    verdict(&one, "g1", Verdict::Healthy).await;
    led_by_g1(&world.store, 3).await;
    assert_eq!(one.shard(&vs()).await.unwrap().names().primary, storage("g1"));
    tokio::time::sleep(ms(60_000)).await;
    for dead in ["g2", "g3"] {
        world.node(dead).answers(Evidence::Hard(Hard::Refused));
        verdict(&one, dead, Verdict::Unhealthy).await;
    }
    one.drain(&node("g1")).await.unwrap();
    let result = one.move_primaries(&node("g1"), |_| {}).await.unwrap();
    assert!(result.leads_virtual_storage && result.remaining > 0, "{result:?}");
    world.node("g2").answers(Evidence::Serving);
    verdict(&one, "g2", Verdict::Healthy).await;
    let result = one.move_primaries(&node("g1"), |_| {}).await.unwrap();
    assert_eq!((result.moved, result.remaining, result.leads_virtual_storage), (3, 0, false), "{result:?}");
    assert_eq!(one.shard(&vs()).await.unwrap().names().primary, storage("g2"));
    wait::until_async("its repositories follow", LIMIT, async || led_by(&one, 2).await == "g2").await;
}
