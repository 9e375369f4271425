//! Catch-ups, moves and deletions that keep failing.

use crate::{
    placement::Cluster,
    world::{LIMIT, World, node, path, storage, vs},
};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use quorate::{
    Ports, Supervisor,
    config::Secret,
    replication::ReplicationOptions,
    rules::{
        epoch::log::EpochLog,
        settings::Profile,
        sidecar::{Command, Details, FromSidecar, Report, SidecarMessage, SupervisorMessage, ToSidecar},
    },
    store::{NewRepository, RepositoryStore as _},
    testing::{probe::ScriptedTransport, wait},
    transport::{DialError, Link, NodeAddress, Transport},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// Looks twice a simulated second, for twelve minutes: backoffs are long.
async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let mut ticks = tokio::time::interval(Duration::from_millis(500));
    wait::within(what, Duration::from_secs(720), async {
        while !holds().await {
            ticks.tick().await;
        }
    })
    .await;
}

async fn until_attempts(supervisor: &Supervisor<u64>, copies: usize, attempts: u32) {
    until("the copies have failed", async || {
        let unfinished = supervisor.unfinished_copies(10).await.unwrap();
        unfinished.iter().filter(|copy| copy.attempts >= attempts).count() == copies
    })
    .await;
}

async fn stalls(supervisor: &Supervisor<u64>) -> String {
    supervisor.placement_report().await.unwrap().stalls.concat()
}

#[actix::test]
async fn a_rebuild_takes_another_target_if_its_copy_keeps_failing() {
    let cluster = Cluster::new(1, &["g4", "g5"]).await;
    *cluster.disks.read_only.lock().unwrap() = "g4";
    cluster.kill("g3").await;
    until_attempts(&cluster.one, 1, 3).await;
    until("it is rebuilt", async || cluster.assigned("r0").await == "g1 g2 g5").await;
}

/// The first target is g4, whose copies fail.
async fn raise_factor(cluster: &Cluster, factor: u32) {
    let repository = cluster.one.repository(&path("r0")).await.unwrap().facts.repository;
    let moves = cluster.one.plan_replication_factor(&vs(), [repository].into(), factor).await.unwrap().moves;
    assert_eq!(moves[0].to, Some(storage("g4")));
    *cluster.disks.read_only.lock().unwrap() = "g4";
    cluster.one.start_moves(&vs(), &moves).await.unwrap();
}

#[actix::test]
async fn a_raised_factor_is_reached_on_other_targets_if_a_copy_keeps_failing() {
    let cluster = Cluster::new(1, &["g4", "g5", "g6"]).await;
    raise_factor(&cluster, 5).await;
    until("the moves end", async || cluster.one.placement_report().await.unwrap().counts.is_empty()).await;
    assert_eq!([cluster.assigned("r0").await, cluster.having("r0")], ["g1 g2 g3 g5 g6"; 2]);
}

#[actix::test]
async fn a_factor_that_needs_the_failing_target_takes_it_last_and_keeps_trying() {
    let cluster = Cluster::new(1, &["g4", "g5"]).await;
    raise_factor(&cluster, 5).await;
    until("g5 goes first", async || cluster.having("r0") == "g1 g2 g3 g5").await;
    until_attempts(&cluster.one, 1, 5).await;
    *cluster.disks.read_only.lock().unwrap() = "";
    until("g4 follows", async || cluster.having("r0") == "g1 g2 g3 g4 g5").await;
}

#[actix::test]
async fn a_cancelled_factor_takes_no_other_target() {
    let cluster = Cluster::new(1, &["g4", "g5"]).await;
    raise_factor(&cluster, 4).await;
    until_attempts(&cluster.one, 1, 1).await;
    cluster.one.cancel_moves().await.unwrap();
    until("the moves end", async || cluster.one.placement_report().await.unwrap().counts.is_empty()).await;
    assert_eq!(cluster.assigned("r0").await, "g1 g2 g3");
}

#[actix::test]
async fn an_operators_move_keeps_its_failing_target_and_leaves_its_slot_to_the_next() {
    let cluster = Cluster::new(2, &["g4", "g5"]).await;
    *cluster.disks.read_only.lock().unwrap() = "g4";
    cluster.one.placement_settings_update(|settings| settings.move_limit = 1).await.unwrap();
    for (repository, to) in [("r0", "g4"), ("r1", "g5")] {
        let planned = cluster.one.plan_move(&path(repository), &storage("g3"), &storage(to)).await.unwrap();
        cluster.one.start_moves(&vs(), &[planned]).await.unwrap();
    }
    until("the next has moved", async || cluster.having("r1") == "g1 g2 g5").await;
    until_attempts(&cluster.one, 1, 5).await;
    assert_eq!(cluster.assigned("r0").await, "g1 g2 g3 g4");
}

#[actix::test]
async fn a_move_without_another_target_stays_and_leaves_its_slot_to_the_next() {
    let cluster = Cluster::new(2, &["g4"]).await;
    *cluster.disks.read_only.lock().unwrap() = "g4";
    cluster.one.placement_settings_update(|settings| settings.move_limit = 1).await.unwrap();
    cluster.one.decommission(&node("g3")).await.unwrap();
    until_attempts(&cluster.one, 2, 1).await;
    *cluster.disks.read_only.lock().unwrap() = "";
    until("both have moved", async || ["r0", "r1"].map(|path| cluster.having(path)) == ["g1 g2 g4"; 2]).await;
}

#[actix::test]
async fn a_rebalancing_says_which_target_it_has_given_up_and_tries_it_again_later() {
    let cluster = Cluster::new(4, &["g4"]).await;
    *cluster.disks.read_only.lock().unwrap() = "g4";
    cluster.one.placement_settings_update(|settings| settings.rebalance_once = true).await.unwrap();
    until("the moves are rolled back", async || {
        stalls(&cluster.one).await.ends_with("3 times: read-only")
            && cluster.one.placement_report().await.unwrap().counts.is_empty()
    })
    .await;

    *cluster.disks.read_only.lock().unwrap() = "";
    until("g4 gets a replica", async || cluster.having("r0").ends_with("g4")).await;
    until("the rebalancing ends", async || !cluster.one.placement_settings().rebalance_once).await;
    assert_eq!(stalls(&cluster.one).await, "");
}

#[actix::test]
async fn a_deletion_that_fails_is_counted_and_backs_off_beside_one_that_hangs() {
    let cluster = Cluster::new(1, &[]).await;
    *cluster.disks.read_only.lock().unwrap() = "g2";
    *cluster.disks.hung.lock().unwrap() = "g3";
    cluster.one.repository_erase(&path("r0")).await.unwrap();
    cluster.comes_to("r0", "g2 g3").await;
    let began = Instant::now();
    until("g2 has failed three times", async || {
        cluster.one.placement_report().await.unwrap().deletions.iter().any(|deletion| deletion.attempts == 3)
    })
    .await;
    // The clock is simulated. The pauses are 5 and 10 seconds, and g3 has 30 for its response.
    assert!((19..30).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}

/// Sidecars whose catch-ups always fail.
#[derive(Clone)]
struct Sidecars {
    nodes: ScriptedTransport,
    blames_source: bool,
    lacks_sizes: Arc<AtomicBool>,
}

impl Transport for Sidecars {
    type Connection = u64;

    fn open(&self, address: &NodeAddress, token: Option<&Secret>) -> Result<Link<u64>, DialError> {
        self.nodes.open(address, token)
    }

    fn control_stream(
        &self,
        _: &u64,
        messages: BoxStream<'static, SupervisorMessage>,
    ) -> BoxStream<'static, Result<SidecarMessage, String>> {
        let Self { blames_source, lacks_sizes, .. } = self.clone();
        let done = |number, error: Option<&str>| {
            SidecarMessage::V1(FromSidecar::Done(number, error.map_or(Ok(()), |error| Err(error.to_owned()))))
        };
        let mut log = String::new();
        let mut respond = move |message| match message {
            SupervisorMessage::Hello { hello, .. } => {
                log = format!("sidecar-{}", hello.storage);
                Vec::new()
            }
            SupervisorMessage::Heartbeat { .. } => {
                let report = Report {
                    log: log.parse().unwrap(),
                    problem: None,
                    findings: Vec::new(),
                    totals: Default::default(),
                    blocked: [].into(),
                    usage: Default::default(),
                };
                vec![SidecarMessage::Report { report, details: Box::new(Details::own()) }]
            }
            SupervisorMessage::V1(ToSidecar::Command(_, number, Command::CatchUp(_))) => {
                let blame = blames_source.then_some(SidecarMessage::SourceFailed(number));
                blame.into_iter().chain([done(number, Some("a disk error"))]).collect()
            }
            SupervisorMessage::V1(ToSidecar::Measure(number)) => {
                vec![done(number, lacks_sizes.load(Ordering::Relaxed).then_some("du has failed"))]
            }
            SupervisorMessage::Holdings(number, _) => vec![done(number, None)],
            _ => Vec::new(),
        };
        messages.flat_map(move |message| stream::iter(respond(message))).map(Ok).boxed()
    }
}

impl Sidecars {
    fn new(world: &World) -> Self {
        for name in ["g1", "g2", "g3"] {
            world.node(name).epoch_log(None, EpochLog { id: format!("sidecar-{name}").parse().ok(), highest: None });
        }
        Self { nodes: world.transport.clone(), blames_source: false, lacks_sizes: Arc::default() }
    }

    async fn supervisor(&self, world: &World) -> Supervisor<u64> {
        let supervisor =
            Supervisor::assemble(world.config("s1"), Ports::new(world.store.clone(), self.clone())).await.unwrap();
        supervisor
            .start_replication(Arc::<crate::placement::Disks>::default(), ReplicationOptions::default())
            .await
            .unwrap();
        supervisor.start_mover().unwrap();
        wait::until("all sidecars report", LIMIT, || supervisor.sidecar_details().len() == 3).await;
        supervisor
    }
}

#[actix::test]
async fn a_catch_up_that_its_source_fails_tries_each_other_primary_once() {
    for (blames_source, primary, changes) in [(true, "g2", 1), (false, "g1", 0)] {
        let world = World::new(Profile::Default);
        let supervisor = Sidecars { blames_source, ..Sidecars::new(&world) }.supervisor(&world).await;
        let mut new = NewRepository::new(vs(), "r".parse().unwrap(), ["g1", "g2"].map(storage).to_vec());
        new.primary = Some(storage("g1"));
        world.store.repository_create(&new).await.unwrap();
        until_attempts(&supervisor, 1, 4).await;

        let facts = supervisor.repository(&path("r")).await.unwrap().facts;
        let history = supervisor.primary_history(facts.repository, 10).await.unwrap();
        let handovers = history.iter().filter(|change| change.why.as_deref() == Some("catch_up_failed"));
        assert_eq!((facts.primary, handovers.count()), (Some(storage(primary)), changes));
        supervisor.stop().await;
        tokio::time::resume();
    }
}

#[actix::test]
async fn a_rebalancing_that_lacks_sizes_is_reported_until_it_has_them() {
    let world = World::new(Profile::Default);
    let sidecars = Sidecars::new(&world);
    sidecars.lacks_sizes.store(true, Ordering::Relaxed);
    let supervisor = sidecars.supervisor(&world).await;
    supervisor.placement_settings_update(|settings| settings.rebalance = true).await.unwrap();
    until("it is reported", async || stalls(&supervisor).await.ends_with("du has failed")).await;
    sidecars.lacks_sizes.store(false, Ordering::Relaxed);
    until("the report ends", async || stalls(&supervisor).await.is_empty()).await;
}
