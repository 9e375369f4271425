//! A supervisor starts on a database that may have gone back, while some sidecars are down. The sidecars are scripts.

use crate::{
    placement::Disks,
    replication::DEAD,
    world::{LIMIT, World, node, path, storage, verdict, vs, write},
};
use futures_util::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use quorate::{
    Error, Ports, Supervisor,
    config::Secret,
    placement::{MoveState, PlacementError},
    replication::ReplicationOptions,
    rules::{
        election::{ElectionFacts, Primary},
        epoch::{EpochLog, FenceState, Forgotten, Generation, NodeRecords, RecordsQuery, forgotten::WriteRecords},
        health::{Evidence, Verdict, prober::Via},
        placement::Delay,
        settings::Profile,
        sidecar::{FromSidecar, Report, ToSidecar},
    },
    store::{EpochLogStore as _, NewRepository, RepositoryStore as _},
    testing::{probe::ScriptedTransport, wait},
    transport::{DialError, HealthProbe, HealthStream, LatestRecords, Link, NodeAddress, Transport},
};
use std::{
    collections::BTreeMap,
    future::ready,
    sync::{Arc, Mutex},
    time::Duration,
};

/// The records of all nodes, by address.
type Records = Arc<Mutex<BTreeMap<String, WriteRecords>>>;

/// A scripted node whose fence has records.
struct Probe {
    node: Arc<dyn HealthProbe>,
    address: String,
    records: Records,
}

impl HealthProbe for Probe {
    fn check(&self, via: Via, timeout: Duration) -> BoxFuture<'static, Evidence> {
        self.node.check(via, timeout)
    }
    fn reconnect(&self) {}
    fn watch(&self) -> HealthStream {
        self.node.watch()
    }
    fn fence_state(&self, via: Via, timeout: Duration) -> BoxFuture<'static, Option<FenceState>> {
        self.node.fence_state(via, timeout)
    }
    fn latest_records(&self, query: RecordsQuery, _: Duration) -> BoxFuture<'static, LatestRecords> {
        let mut records = self.records.lock().unwrap();
        let writes = records.entry(self.address.clone()).or_default().latest(query.writes_below, query.limit);
        Box::pin(ready(LatestRecords::Known(NodeRecords::new(Vec::new(), writes))))
    }
}

/// Sidecars that carry out every command at once.
#[derive(Clone)]
struct Sidecars {
    nodes: ScriptedTransport,
    records: Records,
}

impl Transport for Sidecars {
    type Connection = u64;

    fn open(&self, address: &NodeAddress, token: Option<&Secret>) -> Result<Link<u64>, DialError> {
        let mut link = self.nodes.open(address, token)?;
        link.probe = Arc::new(Probe { node: link.probe, address: address.to_string(), records: self.records.clone() });
        Ok(link)
    }

    fn record_write<'a>(&'a self, _: &'a u64, _: &'a Primary, _: Generation) -> BoxFuture<'a, bool> {
        Box::pin(ready(true))
    }

    fn control(
        &self,
        _: &u64,
        messages: BoxStream<'static, ToSidecar>,
    ) -> BoxStream<'static, Result<FromSidecar, String>> {
        let mut log = String::new();
        let mut respond = move |message| match message {
            ToSidecar::Hello(hello) => {
                log = format!("sidecar-{}", hello.storage);
                None
            }
            ToSidecar::Heartbeat { .. } => Some(FromSidecar::Report(Report {
                log: log.parse().unwrap(),
                problem: None,
                findings: Vec::new(),
                totals: Default::default(),
                blocked: [].into(),
                usage: Default::default(),
            })),
            ToSidecar::Command(_, number, _) | ToSidecar::Measure(number) => Some(FromSidecar::Done(number, Ok(()))),
            _ => None,
        };
        messages.flat_map(move |message| stream::iter(respond(message))).map(Ok).boxed()
    }
}

struct Cluster {
    world: World,
    sidecars: Sidecars,
    supervisor: Supervisor<u64>,
}

impl Cluster {
    /// Six nodes. The repository `r` is on g1, g2 and g3, with the primary g1.
    async fn new() -> Self {
        let mut world = World::new(Profile::Default);
        world.nodes.extend(["g4", "g5", "g6"]);
        for name in &world.nodes {
            world.node(name).epoch_log(None, EpochLog { id: format!("sidecar-{name}").parse().ok(), highest: None });
        }
        let sidecars = Sidecars { nodes: world.transport.clone(), records: Records::default() };
        let ports = Ports::new(world.store.clone(), sidecars.clone());
        let supervisor = Supervisor::assemble(world.config("s1"), ports).await.unwrap();
        let cluster = Self { world, sidecars, supervisor };
        cluster.create("r", ["g1", "g2", "g3"]).await;
        cluster
    }

    async fn create(&self, at: &str, hosts: [&str; 3]) {
        let mut new = NewRepository::new(vs(), at.parse().unwrap(), hosts.map(storage).to_vec());
        new.primary = Some(storage(hosts[0]));
        new.assignments = new.replicas.clone();
        self.world.store.repository_create(&new).await.unwrap();
    }

    async fn facts(&self, at: &str) -> ElectionFacts {
        self.supervisor.repository(&path(at)).await.unwrap().facts
    }

    /// Gives a node a record under the present epoch, without telling the database.
    async fn record(&self, name: &str, at: &str, generation: i64) {
        let facts = self.facts(at).await;
        let mut records = self.sidecars.records.lock().unwrap();
        let of_node = records.entry(format!("tcp://{name}:1")).or_default();
        of_node.record(facts.repository, Generation(generation), facts.epoch.unwrap());
    }

    async fn kill(&self, names: &[&str]) {
        for name in names {
            self.world.node(name).answers(DEAD);
            verdict(&self.supervisor, name, Verdict::Unhealthy).await;
        }
    }

    async fn restart_without(&mut self, names: &[&str]) {
        self.kill(names).await;
        self.supervisor.stop().await;
        let ports = Ports::new(self.world.store.clone(), self.sidecars.clone());
        self.supervisor = Supervisor::assemble(self.world.config("s1"), ports).await.unwrap();
        self.kill(names).await;
    }

    async fn revive(&self, name: &str) {
        self.world.node(name).answers(Evidence::Serving);
        let is_compared = || self.supervisor.database_comparison().nodes.contains_key(&node(name));
        wait::until("the node is compared", LIMIT, is_compared).await;
        verdict(&self.supervisor, name, Verdict::Healthy).await;
    }

    async fn start_moving(&self) {
        self.supervisor.start_replication(Arc::<Disks>::default(), ReplicationOptions::default()).await.unwrap();
        self.supervisor.start_mover().unwrap();
    }

    async fn until_unassigned(&self, at: &str, name: &str) {
        let has_left = async || !self.facts(at).await.assignments.contains(&storage(name));
        wait::until_async("the replica has moved", LIMIT, has_left).await;
    }

    async fn accept_loss(&self, keep: &str) {
        let facts = self.facts("r").await;
        self.supervisor.authoritative_set(facts.repository, &storage(keep), facts.facts_version).await.unwrap();
    }
}

fn waits<T>(result: Result<T, impl Into<PlacementError>>) -> bool {
    result.is_err_and(|error| error.into().to_string().contains("waits for g1, g2"))
}

#[actix::test]
async fn no_replica_changes_until_a_node_of_every_write_quorum_was_compared() {
    let mut cluster = Cluster::new().await;
    let [from, to] = ["g1", "g4"].map(storage);
    let planned = cluster.supervisor.plan_move(&path("r"), &from, &to).await.unwrap();
    cluster.supervisor.start_moves(&vs(), &[planned]).await.unwrap();
    cluster.restart_without(&["g1", "g2"]).await;
    cluster.start_moving().await;

    let supervisor = &cluster.supervisor;
    let fence = supervisor.primary(&path("r")).await.unwrap().fence();
    let ElectionFacts { repository, facts_version, .. } = cluster.facts("r").await;
    assert!(waits(supervisor.plan_move(&path("r"), &storage("g2"), &storage("g5")).await));
    assert!(waits(supervisor.plan_replication_factor(&vs(), [repository].into(), 4).await));
    assert!(waits(supervisor.replication_factor_set(&path("r"), 1).await));
    assert!(waits(supervisor.assignments_replace(repository, facts_version, &[storage("g3")].into()).await));
    assert!(waits(supervisor.replica_mark(repository, &from).await));
    assert!(waits(supervisor.replica_delete(repository, fence.as_ref(), &from).await));
    let state = supervisor.placement_report().await.unwrap().moves.remove(0).state;
    assert_eq!(state, MoveState::Delayed(Delay::Uncompared(["g1", "g2"].map(storage).into())));

    cluster.revive("g2").await;
    cluster.until_unassigned("r", "g1").await;
}

#[actix::test]
async fn a_rebuild_leaves_out_an_uncompared_repository_until_its_loss_is_accepted() {
    let mut cluster = Cluster::new().await;
    cluster.create("other", ["g3", "g4", "g1"]).await;
    cluster.restart_without(&["g1", "g2"]).await;
    let changed = cluster.supervisor.placement_settings_update(|settings| {
        settings.rebuild_delay = Duration::from_secs(1);
        settings.move_limit = 1;
    });
    changed.await.unwrap();
    cluster.start_moving().await;

    cluster.until_unassigned("other", "g1").await;
    let stalls = cluster.supervisor.placement_report().await.unwrap().stalls.concat();
    assert!(stalls.contains("of r moves: it waits for g1, g2") && stalls.contains("accept-dataloss"), "{stalls}");
    assert_eq!(cluster.facts("r").await.assignments, ["g1", "g2", "g3"].map(storage));

    cluster.accept_loss("g3").await;
    cluster.until_unassigned("r", "g1").await;
    cluster.until_unassigned("r", "g2").await;
}

#[actix::test]
async fn a_comparison_holds_for_dead_nodes_until_a_new_era() {
    let cluster = Cluster::new().await;
    cluster.kill(&["g1", "g2"]).await;
    cluster.supervisor.replication_factor_set(&path("r"), 3).await.unwrap();
    cluster.supervisor.repair("a test").await.unwrap();
    assert!(matches!(cluster.supervisor.replication_factor_set(&path("r"), 3).await, Err(Error::Uncompared(_))));
    cluster.revive("g1").await;
    cluster.supervisor.replication_factor_set(&path("r"), 3).await.unwrap();
}

#[actix::test]
async fn an_empty_disk_does_not_complete_the_write_quorum_of_an_uncompared_repository() {
    let mut cluster = Cluster::new().await;
    cluster.restart_without(&["g2"]).await;
    cluster.supervisor.storage_lost(&node("g3")).await.unwrap();
    cluster.start_moving().await;
    let is_reported = async || {
        let copies = cluster.supervisor.unfinished_copies(10).await.unwrap();
        copies.into_iter().filter_map(|copy| copy.error).any(|error| error.contains("waits for g2"))
    };
    wait::until_async("the catch-up waits", LIMIT, is_reported).await;
    cluster.revive("g2").await;
    wait::until_async("g3 catches up", LIMIT, async || cluster.facts("r").await.up_to_date().len() == 3).await;
}

/// The database has g1 and g3 in sync. It has forgotten that g2 caught up and g3 fell behind, and elects g3.
async fn led_by_a_lagging_replica() -> Cluster {
    let mut cluster = Cluster::new().await;
    write(&cluster.supervisor, &path("r"), &["g1", "g3"]).await.unwrap();
    for (name, generation) in [("g1", 5), ("g2", 5), ("g3", 1)] {
        cluster.record(name, "r", generation).await;
    }
    cluster.restart_without(&["g1", "g2"]).await;
    assert_eq!(cluster.supervisor.primary(&path("r")).await.unwrap().storage, storage("g3"));
    cluster
}

#[actix::test]
async fn a_sidecar_with_forgotten_writes_replaces_a_primary_that_has_acknowledged_nothing() {
    let cluster = led_by_a_lagging_replica().await;
    cluster.revive("g2").await;
    assert_eq!(cluster.facts("r").await.up_to_date(), [storage("g2")].into());
    let is_elected =
        async || cluster.supervisor.primary(&path("r")).await.is_ok_and(|now| now.storage == storage("g2"));
    wait::until_async("g2 is elected", LIMIT, is_elected).await;
    cluster.revive("g1").await;
    assert_eq!(cluster.facts("r").await.up_to_date(), ["g1", "g2"].map(storage).into());
    assert!(cluster.supervisor.database_comparison().lost.is_empty());
}

#[actix::test]
async fn forgotten_writes_do_not_undo_an_accepted_loss() {
    let cluster = led_by_a_lagging_replica().await;
    cluster.accept_loss("g3").await;
    cluster.record("g3", "r", 2).await;
    cluster.revive("g2").await;
    assert_eq!(cluster.facts("r").await.up_to_date(), [storage("g3")].into());
}

#[actix::test]
async fn a_conditional_correction_does_not_undo_a_later_acknowledgement() {
    let cluster = Cluster::new().await;
    write(&cluster.supervisor, &path("r"), &["g1", "g3"]).await.unwrap();
    for (expected, changed) in [(0, 0), (1, 1)] {
        let mut correction = Forgotten::default();
        correction.writes.insert(storage("g2"), Generation(5));
        correction.expected = Some(Generation(expected));
        let corrections = [(cluster.facts("r").await.repository, correction)].into();
        assert_eq!(cluster.world.store.forgotten_record(&corrections).await.unwrap(), changed);
    }
}

#[actix::test]
async fn a_later_write_is_found_behind_records_that_the_database_knows() {
    let mut cluster = Cluster::new().await;
    cluster.record("g1", "r", 1).await;
    cluster.record("g2", "r", 2).await;
    for at in (0..10).map(|number| format!("restored-{number}")) {
        cluster.create(&at, ["g2", "g4", "g5"]).await;
        cluster.record("g2", &at, 0).await;
    }
    cluster.restart_without(&[]).await;
    assert_eq!(cluster.facts("r").await.up_to_date(), [storage("g2")].into());
}
