//! What clients notice when nodes fail.

use super::{Client, LIMIT, Next, World, reason, refusal};
use futures_util::future::join_all;
use quorate::{
    rules::{election::Target, epoch::Generation, health::Verdict, ids::NodeId},
    store::StoreOp,
    testing::wait,
};
use std::{sync::atomic::Ordering, time::Duration};
use tonic::{Code, codegen::Bytes};

#[actix::test]
async fn writes_wait_while_a_killed_primary_is_replaced() {
    // Writes that must not be applied twice wait, too, if the node refuses the connection.
    // Half of the time a probe meets that refusal before the router does, so this case is repeated.
    for (method, had_connection) in std::iter::repeat_n(("Put", false), 8).chain([("RepeatPut", true)]) {
        let world = World::new(|_| {}).await;
        if had_connection {
            world.client.put(method, "a", "before").await.unwrap();
        }
        // The node stays primary until the first attempts have failed.
        world.store.hold(StoreOp::VotesWrite);
        world.nodes[0].node.kill();
        let client = world.client.clone();
        let writes = actix::spawn(async move { join_all((0..20).map(|_| client.put(method, "a", "after"))).await });
        wait::until("writes wait", LIMIT, || world.router.status().waiting > 0 || writes.is_finished()).await;
        world.store.release(StoreOp::VotesWrite);
        let writes = writes.await.unwrap();
        assert!(writes.iter().all(Result::is_ok), "{writes:?}");
        assert!(world.nodes[1..].iter().any(|node| node.blobs("a").len() >= 20));
        world.end().await;
    }
}

#[actix::test]
async fn a_write_is_repeated_only_if_it_may_be() {
    for (method, expected) in
        [("RepeatPut", Ok("one".to_owned())), ("Put", Err(reason(Code::Aborted, "OUTCOME_UNKNOWN")))]
    {
        let world = World::new(|_| {}).await;
        world.nodes[0].next(Next::Hangs);
        let client = world.client.clone();
        let written = actix::spawn(async move { client.put(method, "a", "one").await });
        wait::until("the primary has the write", LIMIT, || !world.nodes[0].blobs("a").is_empty()).await;
        world.nodes[0].node.kill();
        let answer = written.await.unwrap();
        assert_eq!(answer.map_err(|status| refusal::<()>(Err(status))), expected);
        let seen: Vec<_> = world.nodes.iter().flat_map(|node| node.seen(method)).collect();
        let id = |seen: &http::HeaderMap| seen["quorate-request-id"].clone();
        assert!(seen.iter().all(|call| id(call) == id(&seen[0])), "one id for all attempts");
        assert_eq!(seen.len(), if method == "Put" { 1 } else { 2 });
        world.end().await;
    }
}

#[actix::test]
async fn calls_to_a_frozen_node_go_on_elsewhere() {
    let world = World::new(|_| {}).await;
    world.client.put("Put", "a", "one").await.unwrap();
    world.nodes[0].node.freeze();
    let reads = join_all((0..6).map(|_| world.client.get("a")));
    let (written, reads) = futures_util::future::join(world.client.put("RepeatPut", "a", "two"), reads).await;
    assert_eq!(written.unwrap(), "two");
    for read in reads {
        assert_eq!(read.unwrap()[0], "one");
    }
    world.nodes[0].node.thaw();
    world.end().await;
}

#[actix::test]
async fn a_primary_that_was_moved_refuses_a_write_which_goes_on_at_the_next_one() {
    let world = World::new(|_| {}).await;
    let target = Target::Path("v".parse().unwrap(), "a".parse().unwrap());
    let mut generation = Some(Generation(0));
    for to in ["g2", "g3", "g1"] {
        world.supervisor.switchover(&target, &to.parse().unwrap(), None).await.unwrap();
        let writes = join_all((0..5).map(|_| world.client.put("Put", "a", "one"))).await;
        assert!(writes.iter().all(Result::is_ok), "{writes:?}");
        let before = std::mem::replace(&mut generation, world.generation("a").await);
        assert!(generation > before, "the writes count");
    }
    world.end().await;
}

#[actix::test]
async fn reads_see_earlier_writes_whatever_a_replica_missed() {
    let world = World::new(|options| options.copies = Some(1)).await;
    // What this supervisor knows of its own writes must be enough: a notification may come later than the next read.
    world.store.silence_listeners(true);
    for number in 1..=10 {
        world.nodes[0].next(if number % 2 == 0 { Next::Alone } else { Next::Applies });
        world.client.put("Put", "a", "one").await.unwrap();
        // Each read goes to a random node. With only a few reads, all could reach the primary by chance.
        for _ in 0..20 {
            assert_eq!(world.client.get("a").await.unwrap().len(), number);
        }
    }
    world.end().await;
}

#[actix::test]
async fn a_recorded_primary_that_lacks_writes_answers_no_read_while_the_other_nodes_are_down() {
    let world = World::new(|options| options.hold = Duration::from_millis(300)).await;
    world.nodes[1..].iter().for_each(|node| node.node.kill());
    let healthy = || {
        world.supervisor.health_consensus().unwrap().nodes.values().filter(|of| of.verdict == Verdict::Healthy).count()
    };
    wait::until("only g1 is healthy", LIMIT, || healthy() == 1).await;
    world.supervisor.storage_lost(&NodeId::new("v".parse().unwrap(), "g1".parse().unwrap())).await.unwrap();
    let target = Target::Path("v".parse().unwrap(), "a".parse().unwrap());
    let is_known = async {
        while world.supervisor.primary(&target).await.is_ok()
            || !world.supervisor.synced_nodes(&target).await.unwrap().is_empty()
        {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(LIMIT, is_known).await.unwrap();
    assert_eq!(refusal(world.client.get("a").await), reason(Code::FailedPrecondition, "PRIMARY_OUTDATED"));
    world.end().await;
}

#[actix::test]
async fn a_call_waits_no_longer_than_it_may() {
    let world = World::new(|options| options.hold = Duration::from_millis(300)).await;
    for node in &world.nodes {
        node.node.kill();
    }
    let client = world.client.clone();
    let waiting = actix::spawn(async move { client.put("Put", "a", "one").await });
    wait::until("the call is counted", LIMIT, || world.router.status().waiting == 1).await;
    assert_eq!(world.router.status().repositories, ["a"]);
    assert_eq!(refusal(waiting.await.unwrap()), reason(Code::Unavailable, "NO_NODE"));
    assert_eq!(refusal(world.client.get("a").await), reason(Code::Unavailable, "NO_NODE"));
    let mut request = Client::request("a", Bytes::new());
    request.set_timeout(Duration::from_millis(20));
    let hurried = world.client.unary("Put", request).await.unwrap_err();
    assert!([Code::Cancelled, Code::DeadlineExceeded, Code::Unavailable].contains(&hurried.code()), "{hurried:?}");
    wait::until("nothing waits", LIMIT, || world.router.status().waiting == 0).await;
    world.end().await;
}

#[actix::test]
async fn after_a_panic_during_an_acknowledgement_the_next_writes_count() {
    let world = World::new(|_| {}).await;
    world.panics.0.store(true, Ordering::Relaxed);
    let unknown = refusal(world.client.put("Put", "a", "one").await);
    assert_eq!(unknown, reason(Code::Aborted, "OUTCOME_UNKNOWN"));
    world.client.put("Put", "a", "two").await.unwrap();
    world.end().await;
}
