//! Supervisors that lost the network or were suspended do no harm. The contrasts are among the guards.

use crate::{
    bulk_failover::led_by_g1,
    world::{LIMIT, World, ms, node, path, storage, verdict},
};
use quorate::{
    Error, Supervisor,
    rules::{
        election::WaitReason,
        health::{
            Verdict,
            consensus::Opinion,
            evidence::{Evidence, Hard},
            recusal::RecusalReason,
            stream::HealthStreamEvent,
        },
        settings::Profile,
    },
    store::HealthStore,
    testing::{
        probe::{ScriptedNode, ScriptedTransport},
        wait,
    },
};

const DEAD: Evidence = Evidence::Hard(Hard::Refused);
const HUNG_UP: HealthStreamEvent = HealthStreamEvent::Ended(Evidence::Hard(Hard::Reset));

/// A supervisor with its own network.
struct Eye {
    supervisor: Supervisor<u64>,
    nodes: Vec<ScriptedNode>,
}

impl Eye {
    fn silence(&self) {
        self.nodes.iter().for_each(|node| node.takes(LIMIT));
    }
    fn hear(&self) {
        self.nodes.iter().for_each(|node| node.takes(ms(0)));
    }
    async fn recused(&self, wanted: Option<RecusalReason>) {
        wait::until(&format!("recused: {wanted:?}"), LIMIT, || self.supervisor.recused() == wanted).await;
    }
    fn verdict(&self, about: &str) -> Verdict {
        self.supervisor.health_consensus().map_or(Verdict::Undecided, |known| known.verdict(&node(about)))
    }
}

async fn eye(world: &mut World, name: &str, change: impl FnOnce(&mut quorate::Config)) -> Eye {
    world.transport = ScriptedTransport::default();
    let mut config = world.config(name);
    change(&mut config);
    let supervisor = world.assemble(config).await.unwrap();
    let nodes = world.nodes.iter().map(|name| world.node(name)).collect();
    Eye { supervisor, nodes }
}

/// Number of supervisors that abstain, as all of them read it.
async fn abstaining(world: &World) -> usize {
    world.store.health_facts().await.unwrap().facts.supervisors.iter().filter(|row| row.recused).count()
}

/// Everything else happens once an hour.
fn hourly(config: &mut quorate::Config) {
    config.settings.voter_ttl = ms(3_600_000);
    config.settings.vote_ttl = ms(3_600_000);
    config.heartbeat = ms(1_000_000);
    config.health.interval = ms(3_599_000);
}

#[actix::test]
async fn d08_votes_of_an_isolated_supervisor_do_not_count() {
    let mut world = World::new(Profile::Default);
    let mut eyes = Vec::new();
    for name in ["s1", "s2", "s3"] {
        eyes.push(eye(&mut world, name, |_| {}).await);
    }
    let [one, two, three] = &eyes[..] else { unreachable!() };
    for name in ["g1", "g2", "g3"] {
        verdict(&one.supervisor, name, Verdict::Healthy).await;
    }
    world.repository("r", &["g1", "g2", "g3"]).await;
    let before = one.supervisor.primary(&path("r")).await.unwrap().storage;
    let others = || world.nodes.iter().filter(|name| **name != before.as_str());
    two.silence();
    three.silence();
    two.recused(Some(RecusalReason::Blind)).await;
    three.recused(Some(RecusalReason::Blind)).await;
    // A new registration would wait for the others to return.
    tokio::time::sleep(ms(5_000)).await;
    let place = world.nodes.iter().position(|name| *name == before.as_str()).unwrap();
    one.nodes[place].answers(DEAD);
    verdict(&one.supervisor, before.as_str(), Verdict::Unhealthy).await;
    assert_ne!(one.supervisor.primary(&path("r")).await.unwrap().storage, before, "the vote of s1 counts");
    // The others still see nothing.
    for _ in 0..50 {
        tokio::time::sleep(ms(200)).await;
        for name in others() {
            assert_eq!(one.verdict(name), Verdict::Healthy, "{name} serves, and s1 detects it");
            for voter in ["s2", "s3"] {
                assert_ne!(world.opinion(voter, name), Some(Opinion::Down), "{voter} about {name}");
            }
        }
    }
    assert_eq!(abstaining(&world).await, 2);
    two.hear();
    three.hear();
    two.recused(None).await;
    three.recused(None).await;
    wait::until_async("all take part", LIMIT, async || abstaining(&world).await == 0).await;
    for name in others() {
        verdict(&one.supervisor, name, Verdict::Healthy).await;
    }
}

#[actix::test]
async fn d24_if_all_nodes_time_out_every_supervisor_abstains() {
    let mut world = World::new(Profile::Default);
    let (one, two) = (eye(&mut world, "s1", |_| {}).await, eye(&mut world, "s2", |_| {}).await);
    for name in ["g1", "g2", "g3"] {
        verdict(&one.supervisor, name, Verdict::Healthy).await;
    }
    world.repository("r", &["g1", "g2", "g3"]).await;
    let before = one.supervisor.primary(&path("r")).await.unwrap();
    one.silence();
    two.silence();
    one.recused(Some(RecusalReason::Blind)).await;
    two.recused(Some(RecusalReason::Blind)).await;
    for _ in 0..50 {
        tokio::time::sleep(ms(200)).await;
        for name in &world.nodes {
            assert_ne!(one.verdict(name), Verdict::Unhealthy, "{name}");
        }
    }
    let after = one.supervisor.primary(&path("r")).await.unwrap();
    assert_eq!((after.storage, after.epoch), (before.storage, before.epoch));
    one.hear();
    two.hear();
    one.recused(None).await;
    two.recused(None).await;
    for name in ["g1", "g2", "g3"] {
        verdict(&one.supervisor, name, Verdict::Healthy).await;
    }
}

#[actix::test]
async fn d24_three_silent_nodes_of_a_hundred_are_voted_down() {
    let mut world = World::new(Profile::Default);
    world.nodes = (0..100).map(|number| &*Box::leak(format!("n{number}").into_boxed_str())).collect();
    let one = eye(&mut world, "s1", |_| {}).await;
    verdict(&one.supervisor, "n99", Verdict::Healthy).await;
    one.nodes[..3].iter().for_each(|node| node.takes(LIMIT));
    let began = tokio::time::Instant::now();
    for name in ["n0", "n1", "n2"] {
        verdict(&one.supervisor, name, Verdict::Unhealthy).await;
    }
    assert!(began.elapsed() < ms(1_900), "an interval and three timeouts: {:?}", began.elapsed());
    assert_eq!((one.supervisor.recused(), one.verdict("n3")), (None, Verdict::Healthy));
}

#[actix::test]
async fn d24_the_first_silent_node_is_voted_down_only_after_other_nodes_answered() {
    let mut world = World::new(Profile::Default);
    let one = eye(&mut world, "s1", hourly).await;
    for name in ["g1", "g2", "g3"] {
        verdict(&one.supervisor, name, Verdict::Healthy).await;
    }
    one.silence();
    let asked = one.supervisor.node(&node("g1")).unwrap();
    while one.supervisor.recused().is_none() {
        let _ = asked.check_health().await;
        tokio::time::sleep(ms(50)).await;
        assert_eq!(world.opinion("s1", "g1"), Some(Opinion::Up), "the only node that was probed");
    }
    assert_eq!(one.supervisor.recused(), Some(RecusalReason::Blind), "the others were probed and are silent");
    assert_eq!(world.opinion("s1", "g1"), Some(Opinion::Up));
}

#[actix::test]
async fn a_supervisor_that_was_suspended_abstains_for_a_round() {
    let mut world = World::new(Profile::Default);
    let one = eye(&mut world, "s1", |_| {}).await;
    verdict(&one.supervisor, "g1", Verdict::Healthy).await;
    tokio::time::sleep(ms(1_000)).await;
    assert_eq!(one.supervisor.recused(), None, "contrast: no suspension");
    tokio::time::advance(ms(1_000)).await;
    one.recused(Some(RecusalReason::Stalled)).await;
    let began = tokio::time::Instant::now();
    wait::until_async("its row says so", LIMIT, async || abstaining(&world).await == 1).await;
    one.recused(None).await;
    assert!(began.elapsed() >= ms(1_600), "{:?}", began.elapsed());
    wait::until_async("its row says so", LIMIT, async || abstaining(&world).await == 0).await;
    verdict(&one.supervisor, "g1", Verdict::Healthy).await;
}

/// The only supervisor, just after a stall. `g1` is primary of three repositories.
async fn stalled(world: &mut World) -> Eye {
    let one = eye(world, "s1", |_| {}).await;
    led_by_g1(&world.store, 3).await;
    tokio::time::sleep(ms(1_000)).await;
    tokio::time::advance(ms(1_000)).await;
    wait::until_async("its row says so", LIMIT, async || abstaining(world).await == 1).await;
    one
}

#[actix::test]
async fn a_switchover_outlasts_a_stall_of_its_supervisor() {
    let one = stalled(&mut World::new(Profile::Default)).await;
    let primary = one.supervisor.switchover(&path("r0"), &storage("g2"), None).await.unwrap();
    assert_eq!((primary.storage, one.supervisor.recused()), (storage("g2"), None));
}

#[actix::test]
async fn a_drain_outlasts_a_stall_of_its_supervisor() {
    let one = stalled(&mut World::new(Profile::Default)).await;
    one.supervisor.drain(&node("g1")).await.unwrap();
    let result = one.supervisor.move_primaries(&node("g1"), |_| {}).await.unwrap();
    assert_eq!((result.moved, result.remaining, one.supervisor.recused()), (3, 0, None));
}

#[actix::test]
async fn planned_changes_of_a_supervisor_that_stays_recused_end_within_the_request_timeout() {
    let one = stalled(&mut World::new(Profile::Default)).await;
    one.silence();
    one.supervisor.drain(&node("g1")).await.unwrap();
    let limit = one.supervisor.config().request_timeout;
    let switched =
        wait::within("switchover", limit, one.supervisor.switchover(&path("r0"), &storage("g2"), None)).await;
    assert!(matches!(switched, Err(Error::SwitchoverRefused { .. })), "{switched:?}");
    let drained = wait::within("drain", limit, one.supervisor.move_primaries(&node("g1"), |_| {})).await;
    assert!(matches!(drained, Err(Error::ElectionPending(WaitReason::Recused))), "{drained:?}");
}

#[actix::test]
async fn a_majoritys_verdict_applies_at_once_and_triggers_a_probe() {
    let mut world = World::new(Profile::Default);
    let mut eyes = Vec::new();
    for name in ["s1", "s2", "s3"] {
        eyes.push(eye(&mut world, name, hourly).await);
    }
    for eye in &eyes {
        wait::until("the feed listens", LIMIT, || eye.nodes[0].listeners() == 1).await;
    }
    wait::until("all have voted", LIMIT, || {
        ["s1", "s2", "s3"].iter().all(|voter| world.opinion(voter, "g1") == Some(Opinion::Up))
    })
    .await;
    let began = tokio::time::Instant::now();
    // Only s1 is notified. The others would probe g1 in an hour.
    eyes[0].nodes[0].answers(DEAD);
    eyes[1].nodes[0].answers(DEAD);
    eyes[0].nodes[0].says(HUNG_UP);
    for eye in &eyes {
        verdict(&eye.supervisor, "g1", Verdict::Unhealthy).await;
    }
    assert!(began.elapsed() < ms(500), "{:?}", began.elapsed());
    assert_eq!(world.opinion("s3", "g1"), Some(Opinion::Up), "it probed, too, and saw the node serve");
    assert_eq!(eyes[2].nodes[0].probes().len(), 2);
}
