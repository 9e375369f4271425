//! Failure drills without processes, sockets or SQL, each with a contrast.

use crate::world::{LIMIT, World, ms, name, node, path, storage, verdict, write};
use quorate::{
    Error,
    rules::{
        cache::lookup::Freshness,
        election::WaitReason,
        health::{
            Verdict,
            consensus::Opinion,
            evidence::{Evidence, Hard},
        },
        settings::Profile,
    },
    store::{HealthStore, StoreErrorKind, StoreOp},
    testing::wait,
};

const DEAD: Evidence = Evidence::Hard(Hard::Refused);

/// An elector is frozen between reading the facts and committing, and the old primary recovers meanwhile. Returns the
/// primary at the end and the one before.
async fn frozen_between_facts_and_commit(decision_ttl: u64) -> (String, String) {
    let mut world = World::new(Profile::Default);
    world.settings.voter_ttl = ms(60_000);
    world.settings.decision_ttl = ms(decision_ttl);
    let one = world.supervisor("s1").await;
    world.repository("r", &["g1", "g2"]).await;
    let before = one.primary(&path("r")).await.unwrap().storage;
    world.node(before.as_str()).answers(DEAD);
    verdict(&one, before.as_str(), Verdict::Unhealthy).await;
    world.store.hold(StoreOp::PrimaryCas);
    let asking = actix::spawn({
        let one = one.clone();
        async move { one.primary(&path("r")).await }
    });
    let store = world.store.clone();
    wait::until("the commit was sent", LIMIT, || store.held(StoreOp::PrimaryCas) == 1).await;
    world.node(before.as_str()).answers(Evidence::Serving);
    verdict(&one, before.as_str(), Verdict::Healthy).await;
    world.store.release(StoreOp::PrimaryCas);
    let after = asking.await.unwrap().unwrap().storage;
    (before.to_string(), after.to_string())
}

#[actix::test]
async fn d04_a_decision_delayed_by_a_freeze_is_refused() {
    let (before, after) = frozen_between_facts_and_commit(1_000).await;
    assert_eq!(before, after);
}

#[actix::test]
async fn d04_contrast_without_the_age_check_it_is_committed() {
    let (before, after) = frozen_between_facts_and_commit(50_000).await;
    assert_ne!(before, after);
}

#[actix::test]
async fn d05_after_a_power_loss_no_vote_from_before_counts() {
    let world = World::new(Profile::Default);
    let before = {
        let three = (world.supervisor("s1").await, world.supervisor("s2").await, world.supervisor("s3").await);
        wait::until("all have voted", LIMIT, || {
            ["s1", "s2", "s3"]
                .iter()
                .all(|voter| ["g1", "g2"].iter().all(|of| world.opinion(voter, of) == Some(Opinion::Up)))
        })
        .await;
        verdict(&three.0, "g1", Verdict::Healthy).await;
        verdict(&three.0, "g2", Verdict::Healthy).await;
        world.repository("r", &["g1", "g2"]).await;
        three.0.primary(&path("r")).await.unwrap().storage
    };
    let dead = before.as_str();
    // A power loss: the registrations stay. The primary stays dead, and its host does not answer.
    world.node(dead).takes(LIMIT);
    tokio::time::sleep(ms(6_000)).await;
    let naive =
        world.store.stored_votes().iter().filter(|v| v.node == node(dead) && v.opinion == Some(Opinion::Up)).count();
    assert_eq!(naive, 3, "contrast: without incarnations and heartbeats these votes would count");
    let facts = world.store.health_facts().await.unwrap();
    let verdicts = facts.facts.evaluate(&facts.settings.settings);
    assert_eq!(verdicts[&node(dead)].verdict, Verdict::Undecided, "before the first probe");
    let one = world.supervisor("s1").await;
    let _two = world.supervisor("s2").await;
    verdict(&one, dead, Verdict::Unhealthy).await;
    wait::until_async("it is deposed", LIMIT, async || {
        one.primary(&path("r")).await.is_ok_and(|primary| primary.storage != before)
    })
    .await;
}

#[actix::test]
async fn d06_votes_from_before_a_freeze_of_a_minute_do_not_count() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    {
        let _two = world.supervisor("s2").await;
        let _three = world.supervisor("s3").await;
        verdict(&one, "g1", Verdict::Healthy).await;
        wait::until("all have voted", LIMIT, || {
            ["s2", "s3"].iter().all(|voter| world.opinion(voter, "g1") == Some(Opinion::Up))
        })
        .await;
    }
    // By Praefect's rules all nodes are unhealthy from ten seconds after two of three voters died until these are
    // ignored.
    for _ in 0..600 {
        tokio::time::sleep(ms(100)).await;
        let known = one.health_consensus().unwrap();
        assert!(["g1", "g2", "g3"].iter().all(|name| known.verdict(&node(name)) == Verdict::Healthy), "{known:?}");
    }
    world.node("g1").answers(DEAD);
    verdict(&one, "g1", Verdict::Unhealthy).await;
    assert_eq!(world.opinion("s2", "g1"), Some(Opinion::Up), "contrast: two of three stored votes still say up");
    assert_eq!(world.opinion("s3", "g1"), Some(Opinion::Up));
}

#[actix::test]
async fn d07_votes_of_a_dead_node_actor_expire() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    assert_eq!(world.opinion("s1", "g1"), Some(Opinion::Up));
    world.node("g1").panics(true);
    wait::until_async("it died", LIMIT, async || one.restarts().await["node v/g1"] >= 1).await;
    assert_eq!(world.opinion("s1", "g1"), Some(Opinion::Up), "contrast: without retraction this vote would stay");
    let died = tokio::time::Instant::now();
    wait::until("retracted", LIMIT, || world.opinion("s1", "g1") == Some(Opinion::None)).await;
    assert!(died.elapsed() <= ms(6_100), "vote_ttl and a heartbeat: {:?}", died.elapsed());
    assert_eq!(world.opinion("s1", "g2"), Some(Opinion::Up));
}

/// One of `supervisors` votes against a healthy node. Returns the verdict of the others.
async fn one_accuser_of(supervisors: usize) -> Verdict {
    use quorate::testing::probe::ScriptedTransport;
    let mut world = World::new(Profile::Default);
    let mut honest = Vec::new();
    for number in 1..supervisors {
        honest.push(world.supervisor(&format!("s{number}")).await);
    }
    world.transport = ScriptedTransport::default();
    world.node("g1").answers(DEAD);
    let accuser = world.supervisor("accuser").await;
    wait::until("accused", LIMIT, || world.opinion("accuser", "g1") == Some(Opinion::Down)).await;
    tokio::time::sleep(ms(3_000)).await;
    accuser.health_consensus().unwrap().verdict(&node("g1"))
}

#[actix::test]
async fn d09_one_down_vote_of_two_supervisors_is_no_majority() {
    assert_eq!(one_accuser_of(2).await, Verdict::Undecided);
}

#[actix::test]
async fn d09_one_down_vote_of_three_supervisors_is_no_majority() {
    assert_eq!(one_accuser_of(3).await, Verdict::Healthy);
}

#[actix::test]
async fn d09_contrast_a_single_supervisor_is_a_majority() {
    assert_eq!(one_accuser_of(1).await, Verdict::Unhealthy);
}

#[actix::test]
async fn d10_the_first_supervisor_after_an_outage_is_no_majority() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let two = world.supervisor("s2").await;
    let three = world.supervisor("s3").await;
    for supervisor in [&one, &two, &three] {
        verdict(supervisor, "g1", Verdict::Healthy).await;
    }
    world.repository("r", &["g1", "g2"]).await;
    let before = one.primary(&path("r")).await.unwrap();
    drop((two, three));
    world.store.fail(None, StoreErrorKind::Unreachable);
    world.node(before.storage.as_str()).answers(DEAD);
    tokio::time::sleep(ms(10_000)).await;
    world.store.heal();
    verdict(&one, before.storage.as_str(), Verdict::Unhealthy).await;
    let answer = one.primary(&path("r")).await;
    assert!(matches!(answer, Err(Error::ElectionPending(WaitReason::OthersMayReturn))), "{answer:?}");
    // Contrast: once all registrations are old enough, it does not wait for the others.
    tokio::time::sleep(ms(5_000)).await;
    assert_ne!(one.primary(&path("r")).await.unwrap().storage, before.storage);
}

#[actix::test]
async fn d18_an_elector_with_a_full_mailbox_uses_the_latest_consensus() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    world.repository("r", &["g1", "g2"]).await;
    let before = one.primary(&path("r")).await.unwrap().storage;
    world.store.hold(StoreOp::ElectionFacts);
    let asking: Vec<_> = (0..3_000)
        .map(|_| {
            let one = one.clone();
            // For cached answers see `lookups.rs`.
            actix::spawn(async move { one.lookup(&path("r"), Freshness::Latest).await })
        })
        .collect();
    let store = world.store.clone();
    wait::until("full", LIMIT, || store.held(StoreOp::ElectionFacts) == 1_024).await;
    world.node(before.as_str()).answers(DEAD);
    verdict(&one, before.as_str(), Verdict::Unhealthy).await;
    world.store.release(StoreOp::ElectionFacts);
    let (mut moved, mut busy) = (0, 0);
    for answer in asking {
        match answer.await.unwrap() {
            Ok(primary) if primary.storage != before => moved += 1,
            // Contrast: an elector that used its state from the time of the message would have returned this.
            Ok(primary) => panic!("answered {} from before the failover", primary.storage),
            Err(Error::Busy) => busy += 1,
            // All lookups try the same commit, so three lost attempts are a valid result, too.
            Err(Error::Contended) => {}
            Err(other) => panic!("{other:?}"),
        }
    }
    assert!(moved >= 1 && busy >= 1, "{moved} moved, {busy} refused");
    assert_ne!(one.primary(&path("r")).await.unwrap().storage, before);
}

#[actix::test]
async fn d21_the_newer_process_of_a_name_votes_and_the_older_ends() {
    let world = World::new(Profile::Default);
    let older = world.supervisor("s1").await;
    let newer = world.supervisor("s1").await;
    wait::until_async("the older ends", LIMIT, async || {
        matches!(older.primary(&path("r")).await, Err(Error::Superseded { .. }))
    })
    .await;
    older.stop().await;
    assert_eq!(world.opinion("s1", "g1"), Some(Opinion::Up), "its stop does not remove the newer registration");
    world.repository("r", &["g1"]).await;
    newer.primary(&path("r")).await.unwrap();
    // Both processes restart automatically: the third would replace one that has just registered.
    let third = world.start("s1").await;
    assert!(matches!(third, Err(Error::NameInUse { .. })), "{third:?}");
    // Contrast: a minute later this is an ordinary restart.
    tokio::time::sleep(ms(60_000)).await;
    world.supervisor("s1").await;
}

#[actix::test]
async fn d21_a_restart_within_a_second_after_a_crash_is_not_delayed() {
    let world = World::new(Profile::Default);
    drop(world.supervisor("s1").await);
    let began = tokio::time::Instant::now();
    let again = world.supervisor("s1").await;
    assert!(began.elapsed() < ms(1_000), "{:?}", began.elapsed());
    verdict(&again, "g1", Verdict::Healthy).await;
}

#[actix::test]
async fn d21_a_health_manager_that_was_rebuilt_takes_over_its_own_registration() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let first = one.voter().unwrap();
    // The registration is removed twice within a minute. Registering again under the same name is not a takeover.
    for _ in 0..3 {
        let voter = one.voter().unwrap();
        assert!(world.store.supervisor_remove(&voter).await.unwrap());
        wait::until("registered again", LIMIT, || one.voter().is_some_and(|now| now.incarnation > voter.incarnation))
            .await;
        verdict(&one, "g1", Verdict::Healthy).await;
    }
    assert_eq!(one.voter().unwrap().name, first.name);
}

#[actix::test]
async fn d23_a_retry_after_a_lost_reply_finds_its_own_decision() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let id = world.repository("r", &["g1", "g2"]).await;
    world.store.lose_answer(Some(StoreOp::PrimaryCas));
    let primary = one.primary(&path("r")).await.unwrap();
    let history = one.primary_history(id, 10).await.unwrap();
    assert_eq!(history.len(), 1, "decided only once");
    assert_eq!(world.store.activity()[&StoreOp::PrimaryCas].calls, 2, "the commit was retried");
    assert_eq!((Some(history[0].epoch), history[0].current.clone()), (primary.epoch, Some(primary.storage)));
}

#[actix::test]
async fn d25_after_a_power_failure_the_first_up_to_date_node_is_elected() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    world.repository("r", &["g1", "g2", "g3"]).await;
    let before = one.primary(&path("r")).await.unwrap().storage;
    write(&one, &path("r"), &["g1", "g2", "g3"]).await.unwrap();
    for node in ["g1", "g2", "g3"] {
        world.node(node).answers(DEAD);
        verdict(&one, node, Verdict::Unhealthy).await;
    }
    assert!(matches!(one.primary(&path("r")).await, Err(Error::PrimaryNotHealthy { .. })), "contrast: no node is up");
    for back in ["g1", "g2", "g3"].into_iter().filter(|name| storage(name) != before) {
        world.node(back).answers(Evidence::Serving);
        verdict(&one, back, Verdict::Healthy).await;
    }
    assert_ne!(one.primary(&path("r")).await.unwrap().storage, before);
    assert_eq!(one.voter().unwrap().name, name("s1"));
}
