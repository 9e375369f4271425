//! Replicas of a repository that is written to without a pause catch up, and miss no acknowledged write.

use crate::world::{LIMIT, World, ms, path, storage, vs};
use futures_util::future::BoxFuture;
use quorate::{
    Ports, Supervisor,
    config::Secret,
    replication::{Replication, ReplicationEvent, ReplicationOptions, TransferError},
    rules::{
        election::{Primary, Target},
        ids::{RepositoryId, Storage},
        settings::Profile,
    },
    store::{ChangeFeed, ElectionStore, NewRepository, Outcome, RepositoryStore, memory::MemoryStore},
    testing::{probe::ScriptedTransport, wait},
    transport::{DialError, Link, NodeAddress, Transport},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};

/// A write takes this long on each node. A copy takes longer than the time between two writes.
const WRITE: Duration = Duration::from_millis(2);
const COPY: Duration = Duration::from_millis(30);

#[derive(Default)]
struct State {
    /// The writes that each node has.
    data: BTreeMap<Storage, BTreeSet<u64>>,
    acknowledged: BTreeSet<u64>,
    /// The node whose replica is being replaced. It takes no writes.
    copying: Option<Storage>,
    held_until: Option<Instant>,
    holds: u32,
}

/// Three nodes with one repository.
#[derive(Clone)]
struct Nodes {
    health: ScriptedTransport,
    state: Arc<watch::Sender<State>>,
    holds_writes: bool,
}

impl Transport for Nodes {
    type Connection = u64;
    fn open(&self, address: &NodeAddress, token: Option<&Secret>) -> Result<Link<u64>, DialError> {
        self.health.open(address, token)
    }
    /// Does not wait for the write under way, which is then acknowledged during the last copy.
    fn hold_writes<'a>(&'a self, _: &'a u64, primary: &'a Primary, lasting: Duration) -> BoxFuture<'a, bool> {
        assert_eq!(primary.storage, storage("g1"));
        if self.holds_writes {
            self.state.send_modify(|state| {
                state.held_until = Some(Instant::now() + lasting).filter(|_| !lasting.is_zero());
                state.holds += u32::from(!lasting.is_zero());
            });
        }
        Box::pin(std::future::ready(self.holds_writes))
    }
}

impl Nodes {
    async fn until_released(&self) {
        let mut state = self.state.subscribe();
        while let Some(until) = { state.borrow_and_update().held_until.filter(|until| *until > Instant::now()) } {
            let _ = timeout_at(until, state.changed()).await;
        }
    }

    /// Writes on the primary `g1`, then on the others, and then makes the write count.
    async fn write(&self, store: &MemoryStore, repository: RepositoryId, number: u64) {
        self.until_released().await;
        let mut applied = BTreeSet::new();
        for name in ["g1", "g2", "g3"].map(storage) {
            sleep(WRITE).await;
            self.state.send_modify(|state| {
                if state.copying.as_ref() != Some(&name) {
                    state.data.entry(name.clone()).or_default().insert(number);
                    applied.insert(name);
                }
            });
        }
        let facts = store.election_facts(&Target::Id(repository)).await.unwrap().unwrap().facts;
        let fence = facts.led_by(storage("g1"), facts.epoch).fence();
        let done = store.generation_increment(repository, fence.as_ref(), &applied).await.unwrap();
        assert!(matches!(done, Outcome::Done(_)), "{done:?}");
        self.state.send_modify(|state| state.acknowledged.extend([number]));
    }

    fn write_without_a_pause(&self, store: MemoryStore, repository: RepositoryId) {
        let nodes = self.clone();
        actix::spawn(async move {
            for number in 1_000.. {
                nodes.write(&store, repository, number).await;
            }
        });
    }

    /// Copies what the source has at the beginning.
    async fn copy(self, replication: Replication<u64>) -> Result<(), TransferError> {
        let (source, target) = (replication.source.storage().clone(), replication.target.storage().clone());
        let mut copied = BTreeSet::new();
        self.state.send_modify(|state| {
            state.copying = Some(target.clone());
            copied.clone_from(&state.data[&source]);
        });
        sleep(COPY).await;
        self.state.send_modify(|state| {
            state.data.insert(target, copied);
            state.copying = None;
        });
        Ok(())
    }
}

/// A repository whose replica on `g3` has missed a write, and that is written to from now on.
async fn busy_repository(world: &World, nodes: &Nodes) -> Supervisor<u64> {
    let ports = Ports::new(world.store.clone(), nodes.clone());
    let one = Supervisor::assemble(world.config("s1"), ports).await.unwrap();
    let mut new = NewRepository::new(vs(), "busy".parse().unwrap(), ["g1", "g2", "g3"].map(storage).to_vec());
    new.primary = Some(storage("g1"));
    let Outcome::Done(created) = world.store.repository_create(&new).await.unwrap() else { panic!("not created") };
    nodes.state.send_modify(|state| {
        state.data = ["g1", "g2", "g3"].map(|name| (storage(name), BTreeSet::new())).into();
        state.copying = Some(storage("g3"));
    });
    nodes.write(&world.store, created.repository, 1).await;
    nodes.state.send_modify(|state| state.copying = None);
    nodes.write_without_a_pause(world.store.beside(), created.repository);
    one
}

fn nodes(world: &World, holds_writes: bool) -> Nodes {
    Nodes { health: world.transport.clone(), state: Arc::default(), holds_writes }
}

async fn up_to_date(world: &World) -> BTreeSet<Storage> {
    world.store.up_to_date(&path("busy")).await.unwrap().unwrap().storages.as_ref().clone()
}

#[actix::test]
async fn a_repository_that_is_written_to_all_the_time_is_finished_and_lacks_no_acknowledged_write() {
    let world = World::new(Profile::Default);
    let nodes = nodes(&world, true);
    let one = busy_repository(&world, &nodes).await;
    let copier = nodes.clone();
    let transfer = move |replication| copier.clone().copy(replication);
    one.start_replication(Arc::new(transfer), ReplicationOptions::default()).await.unwrap();
    let missing = || {
        let state = nodes.state.borrow();
        let missing = |name: &Storage| state.acknowledged.difference(&state.data[name]).copied().collect::<Vec<u64>>();
        ["g1", "g2", "g3"].map(storage).map(|name| (missing(&name), name))
    };
    for _ in 0..30 {
        wait::until_async("g3 is up to date", ms(30_000), async || {
            let missing = missing();
            let current = up_to_date(&world).await;
            for (writes, name) in missing.iter().filter(|(_, name)| current.contains(name)) {
                assert!(writes.is_empty(), "{name} counts as up to date without {writes:?}");
            }
            current.contains(&storage("g3"))
        })
        .await;
        // It misses one write.
        nodes.state.send_modify(|state| state.copying = Some(storage("g3")));
        wait::until_async("g3 is outdated", LIMIT, async || !up_to_date(&world).await.contains(&storage("g3"))).await;
        nodes.state.send_modify(|state| state.copying = None);
    }
    let state = nodes.state.borrow();
    assert!(state.holds > 0, "writes were held back");
}

#[actix::test]
async fn writes_go_on_if_the_rest_takes_too_long_and_the_next_attempt_waits_longer() {
    let world = World::new(Profile::Default);
    let nodes = nodes(&world, true);
    let one = busy_repository(&world, &nodes).await;
    let copier = nodes.clone();
    let transfer = move |replication| {
        let nodes = copier.clone();
        async move {
            if nodes.state.borrow().held_until.is_some() {
                std::future::pending::<()>().await;
            }
            nodes.copy(replication).await
        }
    };
    let replication = one.start_replication(Arc::new(transfer), ReplicationOptions::default()).await.unwrap();
    let mut events = replication.events();
    let mut pauses = Vec::new();
    wait::within("three failures", LIMIT, async {
        while pauses.len() < 3 {
            if let ReplicationEvent::Failed(failure) = events.recv().await.unwrap() {
                assert!(failure.error.to_string().contains("written to all the time"), "{}", failure.error);
                pauses.push(failure.pause);
                let written = nodes.state.borrow().acknowledged.len();
                let mut state = nodes.state.subscribe();
                state.wait_for(|state| state.acknowledged.len() > written + 10).await.unwrap();
            }
        }
    })
    .await;
    assert!(pauses.is_sorted() && pauses[2] > pauses[0] * 2, "{pauses:?}");
    assert!(!up_to_date(&world).await.contains(&storage("g3")));
}

#[actix::test]
async fn nodes_that_hold_no_writes_back_are_copied_to_as_before() {
    let world = World::new(Profile::Default);
    let nodes = nodes(&world, false);
    let one = busy_repository(&world, &nodes).await;
    let copier = nodes.clone();
    let transfer = move |replication| copier.clone().copy(replication);
    let replication = one.start_replication(Arc::new(transfer), ReplicationOptions::default()).await.unwrap();
    let copied = |now: &quorate::replication::ReplicationProgress| now.copied >= 5;
    assert_eq!(replication.progress().wait_for(copied).await.unwrap().failed, 0);
    assert!(!up_to_date(&world).await.contains(&storage("g3")), "it counts as what it is");
}

#[actix::test]
async fn writes_are_held_for_as_long_as_the_setting_allows() {
    // A node repeats a copy whose source changes, so one takes longer while writes go on.
    // These nodes do not drain, so the rest is copied twice.
    for (with_writes, without, limit) in [(3_000, 800, 2_000), (9_000, 5_000, 12_000)] {
        let world = World::new(Profile::Default);
        let nodes = nodes(&world, true);
        let one = busy_repository(&world, &nodes).await;
        let transfer = move |replication| {
            let nodes = nodes.clone();
            async move {
                let is_held = nodes.state.borrow().held_until.is_some();
                sleep(ms(if is_held { without } else { with_writes })).await;
                nodes.copy(replication).await
            }
        };
        let mut options = ReplicationOptions::default();
        options.write_hold = ms(limit);
        one.start_replication(Arc::new(transfer), options).await.unwrap();
        wait::until_async("g3 is up to date", LIMIT, async || up_to_date(&world).await.contains(&storage("g3"))).await;
        one.stop().await;
        tokio::time::resume();
    }
}
