//! Services and callers that break the rules, and doubts that must end cheaply.

use crate::{
    RETRY,
    cluster::{Cluster, Habits, request, text, until},
    imports,
    node::reports,
};
use quorate::rules::sidecar::{Claim, Command, Condition};
use quorate_sidecar::{Error, ServiceLife, protocol::Refusal};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

const AMBIGUOUS: [u32; 7] = [1, 2, 4, 8, 13, 14, 15];
const INTERNAL: u32 = 13;

pub fn change(cluster: &Cluster, nodes: impl IntoIterator<Item = usize>, change: impl Fn(&mut Habits)) {
    for node in nodes {
        change(&mut cluster.nodes[node].service.habits.lock().unwrap());
    }
}

/// With the line `first`, and no import counted.
pub async fn cluster_of(habits: impl Fn(&mut Habits)) -> Arc<Cluster> {
    let cluster = Cluster::start(|options| options.boot = Some("first".to_owned())).await;
    change(&cluster, 0..3, habits);
    cluster.settle("a").await;
    write(&cluster, "Push", "first").await;
    rest(&cluster).await;
    for node in &cluster.nodes {
        *node.service.imports.lock().unwrap() = 0;
    }
    cluster
}

pub async fn rest(cluster: &Cluster) {
    cluster.settle("a").await;
    crate::until_idle(cluster).await;
}

/// Retries as a router does. Returns the status.
pub async fn write(cluster: &Cluster, method: &str, line: &str) -> u32 {
    let id = fastrand::u128(..);
    let mut retry = None;
    loop {
        match cluster.attempt(id, retry, request(method, "a", text(line))).await {
            Err(Error::Refused(Refusal::Interrupted | Refusal::Fenced(_))) => retry = RETRY,
            ended => return ended.unwrap().0,
        }
    }
}

fn digests(cluster: &Cluster) -> u32 {
    *cluster.nodes[0].service.digests.lock().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_write_that_the_primary_has_committed_before_an_ambiguous_status_is_on_no_replica() {
    for code in AMBIGUOUS {
        let cluster = cluster_of(|_| {}).await;
        change(&cluster, 0..3, |habits| habits.fails_after = Some(code));
        assert_eq!(write(&cluster, "Push", "x").await, code);
        assert_eq!(cluster.read("a").await, "first");
        cluster.settle("a").await;
        assert_eq!(imports(&cluster), [1, 0, 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_digest_that_is_missing_or_constant_does_not_hide_such_a_write() {
    let services: [fn(&mut Habits); 3] = [
        |habits| habits.lacks_digest = true,
        |habits| habits.has_constant_digest = true,
        |habits| (habits.tells_position, habits.forgets_position) = (true, true),
    ];
    for habits in services {
        let cluster = cluster_of(habits).await;
        change(&cluster, 0..3, |habits| habits.fails_after = Some(INTERNAL));
        assert_eq!(write(&cluster, "Push", "x").await, INTERNAL);
        cluster.settle("a").await;
        assert_eq!(cluster.nodes[0].service.list("a"), ["first"]);
    }
}

#[tokio::test(start_paused = true)]
async fn with_a_position_such_a_write_is_on_all_replicas_and_costs_no_snapshot() {
    let cluster = cluster_of(|habits| (habits.tells_position, habits.lacks_digest) = (true, true)).await;
    change(&cluster, 0..2, |habits| habits.fails_after = Some(INTERNAL));
    assert_eq!(write(&cluster, "Push", "applied").await, INTERNAL);
    change(&cluster, [0], |habits| habits.fails_before = Some(INTERNAL));
    assert_eq!(write(&cluster, "Push", "not").await, INTERNAL);
    cluster.settle("a").await;
    assert_eq!((cluster.read("a").await.as_str(), imports(&cluster)), ("first,applied", [0; 3]));
}

#[tokio::test(start_paused = true)]
async fn an_ambiguous_status_without_an_effect_costs_a_digest_and_other_errors_nothing() {
    let cluster = cluster_of(|_| {}).await;
    for code in 1..=16 {
        let before = digests(&cluster);
        change(&cluster, [0], |habits| habits.fails_before = Some(code));
        assert_eq!(write(&cluster, "Push", "x").await, code);
        assert_eq!(digests(&cluster) - before, u32::from(AMBIGUOUS.contains(&code)), "{code}");
    }
    assert_eq!(imports(&cluster), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_replica_does_not_retry_a_write_that_it_has_committed_before_an_ambiguous_status() {
    for lacks_digest in [false, true] {
        let cluster = cluster_of(|habits| habits.lacks_digest = lacks_digest).await;
        change(&cluster, [1], |habits| habits.fails_after = Some(14));
        assert_eq!(write(&cluster, "Push", "x").await, 0);
        rest(&cluster).await;
        assert_eq!(cluster.nodes[1].service.list("a"), ["first", "x"]);
        assert_eq!(imports(&cluster), [0, u32::from(lacks_digest), 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_who_causes_many_ambiguous_statuses_is_throttled_and_no_other() {
    let cluster = cluster_of(|_| {}).await;
    change(&cluster, [0], |habits| habits.fails_before = Some(INTERNAL));
    let began = Instant::now();
    for _ in 0..40 {
        write(&cluster, "Push", "x").await;
    }
    assert!(began.elapsed() > Duration::from_secs(3) && reports(&cluster, 0, "/t.List/Push is throttled"));

    let mut of_other = request("Push", "a", text("y"));
    of_other.headers_mut().insert("authorization", 1.into());
    let began = Instant::now();
    cluster.attempt(1, None, of_other).await.unwrap();
    assert!(began.elapsed() < Duration::from_millis(100));
}

/// Kills `g1` when its service has the line `x`, which its log lacks. The others go on with `y`.
async fn kill_during_a_write(cluster: &Arc<Cluster>) {
    let service = &cluster.nodes[1].service;
    service.holds_responses.send_replace(true);
    write(cluster, "Push", "x").await;
    until("the replica has the write", async || service.list("a").contains(&"x".to_owned())).await;
    cluster.kill(1);
    write(cluster, "Push", "y").await;
    service.holds_responses.send_replace(false);
    cluster.restart(1).await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_with_a_position_replays_after_a_crash_during_a_write() {
    for tells_position in [true, false] {
        let cluster = cluster_of(|habits| habits.tells_position = tells_position).await;
        kill_during_a_write(&cluster).await;
        cluster.settle("a").await;
        assert_eq!(cluster.nodes[1].service.list("a"), ["first", "x", "y"]);
        assert_eq!(imports(&cluster), [0, u32::from(!tells_position), 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_that_outlives_its_sidecar_gets_time_to_end_its_write_before_the_import() {
    let cluster = cluster_of(|_| {}).await;
    cluster.options.lock().unwrap().service_life = ServiceLife::Independent;
    kill_during_a_write(&cluster).await;
    let began = Instant::now();
    cluster.settle("a").await;
    assert!(began.elapsed() >= Duration::from_secs(10) && imports(&cluster)[1] == 1);
}

#[tokio::test(start_paused = true)]
async fn a_method_that_does_not_store_its_position_is_named_and_its_write_is_not_repeated() {
    let cluster = cluster_of(|habits| habits.tells_position = true).await;
    change(&cluster, 0..3, |habits| habits.forgets_position = true);
    write(&cluster, "Append", "x").await;
    assert!(reports(&cluster, 0, "/t.List/Append does not store `quorate-position`"));
    change(&cluster, [1], |habits| habits.fails_after = Some(INTERNAL));
    write(&cluster, "Append", "y").await;
    rest(&cluster).await;
    assert_eq!((cluster.nodes[1].service.list("a").len(), imports(&cluster)), (3, [0; 3]));
}

#[tokio::test(start_paused = true)]
async fn two_replicas_serve_after_a_power_cut_of_all_three() {
    let cluster = cluster_of(|_| {}).await;
    write(&cluster, "Push", "last").await;
    (0..3).for_each(|node| cluster.kill(node));
    cluster.options.lock().unwrap().boot = Some("second".to_owned());
    cluster.restart(0).await;
    cluster.restart(1).await;
    assert_eq!(cluster.read("a").await, "first,last");
}

#[tokio::test(start_paused = true)]
async fn replicas_whose_service_does_not_see_an_import_neither_count_nor_vote() {
    let cluster = Cluster::start(|_| {}).await;
    cluster.nodes[0].service.lists.lock().unwrap().insert("a".to_owned(), vec!["old".to_owned()]);
    change(&cluster, 1..3, |habits| habits.ignores_imports = true);
    let is_reported = async || (1..3).all(|node| reports(&cluster, node, "the digest differs from the primary's"));
    tokio::select! {
        _ = write(&cluster, "Append", "new") => panic!("a write is confirmed by replicas without the data"),
        () = until("both say so", is_reported) => {}
    }
    change(&cluster, 1..3, |habits| habits.ignores_imports = false);
    cluster.settle("a").await;
    assert_eq!(cluster.read("a").await, "old,new");
}

#[tokio::test(start_paused = true)]
async fn a_method_that_stores_a_clock_without_returning_it_is_named_and_its_replicas_are_repaired() {
    let cluster = cluster_of(|_| {}).await;
    write(&cluster, "Stamp", "at").await;
    let named = Condition::Diverged { method: Some("/t.List/Stamp".to_owned()) };
    until("it is named", async || cluster.engine(1).findings().0.iter().any(|found| found.condition == named)).await;
    cluster.settle("a").await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_digest_is_not_sampled_again_not_even_after_a_restart() {
    let cluster = cluster_of(|_| {}).await;
    change(&cluster, 0..3, |habits| habits.digest_takes = Duration::from_secs(20));
    let (before, began) = (digests(&cluster), Instant::now());
    for _ in 0..5 {
        write(&cluster, "Append", "x").await;
    }
    assert!(began.elapsed() < Duration::from_secs(1));
    rest(&cluster).await;
    cluster.restart(0).await;
    write(&cluster, "Append", "x").await;
    rest(&cluster).await;
    assert_eq!(digests(&cluster), before + 1);
}

#[tokio::test(start_paused = true)]
async fn a_request_id_fetches_no_response_of_another_request_or_caller_on_any_primary() {
    let cluster = Cluster::start(|options| options.caller_keys = ["x-user".to_owned()].into()).await;
    let attempt = async |line, key: &'static str, value: u32| {
        let mut request = request("Append", "a", text(line));
        request.headers_mut().insert("authorization", 1.into());
        request.headers_mut().insert(key, value.into());
        cluster.attempt(7, None, request).await
    };
    let first = attempt("mine", "traceparent", 1).await.unwrap();
    for node in &cluster.nodes {
        cluster.settle("a").await;
        cluster.elect("a", &node.name);
        assert_eq!(attempt("mine", "traceparent", 2).await.unwrap(), first);
        for (line, key) in
            [("other", "traceparent"), ("mine", "authorization"), ("mine", "x-api-key"), ("mine", "x-user")]
        {
            assert!(matches!(attempt(line, key, 2).await, Err(Error::RequestIdReused)), "{line} {key}");
        }
    }
    assert_eq!(cluster.read("a").await, "mine");
}

#[tokio::test(start_paused = true)]
async fn an_export_that_shows_a_later_write_does_not_count() {
    let cluster = cluster_of(|_| {}).await;
    change(&cluster, [0], |habits| habits.exports_late = true);
    cluster.engine(1).command("a", Command::Resync).await.unwrap();
    cluster.read("a").await;
    until("it is reported", async || reports(&cluster, 1, "the digest differs from the primary's")).await;
    assert!(!cluster.row("a").in_sync.contains(&cluster.nodes[1].name));
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_commits_before_an_error_of_its_own_is_found_by_the_next_sample() {
    let cluster = cluster_of(|_| {}).await;
    change(&cluster, [0], |habits| habits.fails_after = Some(9));
    assert_eq!(write(&cluster, "Push", "failed").await, 9);
    change(&cluster, [0], |habits| habits.fails_after = None);
    write(&cluster, "Push", "next").await;
    rest(&cluster).await;
    assert_eq!(cluster.nodes[0].service.list("a"), ["first", "next"]);
    assert!(cluster.engine(0).findings().0.iter().any(|found| matches!(found.condition, Condition::Outvoted { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_replica_with_a_slow_digest_does_not_vote_for_a_primary_that_has_lost_its_data() {
    let cluster = cluster_of(|_| {}).await;
    change(&cluster, [2], |habits| habits.digest_takes = Duration::from_millis(700));
    cluster.nodes[0].service.lists.lock().unwrap().clear();
    write(&cluster, "Push", "next").await;
    until("a replica differs", async || cluster.engine(1).findings().1.diverged > 0).await;
    assert_eq!(cluster.read("a").await, "first,next");
}

#[tokio::test(start_paused = true)]
async fn without_digests_a_cancelled_handler_that_commits_late_leaves_no_difference() {
    for tells_position in [true, false] {
        let cluster = cluster_of(|habits| (habits.tells_position, habits.lacks_digest) = (tells_position, true)).await;
        cluster.options.lock().unwrap().service_life = ServiceLife::Independent;
        cluster.kill(2);
        cluster.restart(0).await;
        cluster.read("a").await;
        change(&cluster, [0], |habits| habits.commits_after = Some(Duration::from_secs(5)));
        assert_eq!(write(&cluster, "Push", "late").await, 4);
        until("the handler commits", async || cluster.nodes[0].service.list("a").len() == 2).await;
        assert_eq!(cluster.nodes[1].service.list("a"), ["first", "late"]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_export_that_waits_in_vain_for_a_handler_is_reported_until_one_succeeds() {
    const FINDING: &str = "the handler of a call that broke off may still run after 30s";
    let cluster = cluster_of(|habits| (habits.tells_position, habits.lacks_digest) = (true, true)).await;
    cluster.options.lock().unwrap().service_life = ServiceLife::Independent;
    cluster.restart(0).await;
    cluster.settle("a").await;
    change(&cluster, [0], |habits| habits.fails_after = Some(4));
    assert_eq!(write(&cluster, "Push", "late").await, 4);

    change(&cluster, [0], |habits| habits.refuses_connections = true);
    cluster.engine(2).command("a", Command::Resync).await.unwrap();
    let error = cluster.engine(2).command("a", Command::CatchUp(cluster.route("a"))).await.unwrap_err();
    assert!(error.to_string().contains(FINDING), "{error}");
    assert!(reports(&cluster, 0, FINDING));

    change(&cluster, [0], |habits| habits.refuses_connections = false);
    // The backoff after the failed export, on the paused clock.
    tokio::time::sleep(Duration::from_secs(150)).await;
    cluster.settle("a").await;
    assert!(!reports(&cluster, 0, FINDING));
}

#[tokio::test(start_paused = true)]
async fn a_service_that_starts_with_older_data_is_found_by_its_position_before_it_serves() {
    let cluster = cluster_of(|habits| (habits.tells_position, habits.lacks_digest) = (true, true)).await;
    let service = &cluster.nodes[0].service;
    let older = (service.lists.lock().unwrap().clone(), service.positions.lock().unwrap().clone());
    write(&cluster, "Push", "second").await;
    rest(&cluster).await;
    (*service.lists.lock().unwrap(), *service.positions.lock().unwrap()) = older;
    cluster.restart(0).await;
    assert_eq!(cluster.read("a").await, "first,second");
    cluster.settle("a").await;
    assert!(reports(&cluster, 0, "position is before a write"));
}

#[tokio::test(start_paused = true)]
async fn positions_that_a_method_does_not_store_are_still_ignored_after_a_crash() {
    let cluster = cluster_of(|habits| (habits.tells_position, habits.lacks_digest) = (true, true)).await;
    write(&cluster, "Touch", "").await;
    write(&cluster, "Push", "second").await;
    rest(&cluster).await;
    change(&cluster, 0..3, |habits| habits.forgets_position = true);
    kill_during_a_write(&cluster).await;
    until("it is still reported", async || reports(&cluster, 1, "positions-ignored")).await;
    cluster.settle("a").await;
    assert_eq!(cluster.nodes[1].service.list("a"), ["first", "second", "x", "y"]);
}

#[tokio::test(start_paused = true)]
async fn a_verification_is_reported_while_it_keeps_calls_waiting() {
    let cluster = cluster_of(|_| {}).await;
    change(&cluster, [0], |habits| habits.digest_takes = Duration::from_secs(30));
    let is_reported = async || reports(&cluster, 0, "wait for the service's digest");
    let primary = cluster.engine(0);
    let (verified, ()) =
        tokio::join!(primary.command("a", Command::Verify(cluster.route("a"))), until("it is reported", is_reported));
    assert!(verified.is_ok() && !is_reported().await);
}

#[tokio::test(start_paused = true)]
async fn samples_that_fail_on_both_replicas_stop_no_write() {
    let cluster = cluster_of(|_| {}).await;
    change(&cluster, 1..3, |habits| habits.lacks_digest = true);
    for line in ["x", "y"] {
        write(&cluster, "Push", line).await;
        rest(&cluster).await;
    }
    assert_eq!(imports(&cluster), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn an_erased_repository_that_a_restored_database_elects_again_is_not_served_empty() {
    let cluster = cluster_of(|_| {}).await;
    let mut route = cluster.route("a");
    let removal = Claim { primary: None, ..route.claim.clone() };
    for node in 0..3 {
        cluster.engine(node).command("a", Command::Remove(removal.clone())).await.unwrap();
    }
    route.claim.epoch = "2.1".parse().unwrap();
    let again = Claim { epoch: route.claim.epoch, ..removal.clone() };
    let read = cluster.engine(0).read("a", route, request("Get", "a", text(""))).await;
    assert!(matches!(read, Err(Error::Refused(Refusal::Fenced(by))) if by == removal));
    cluster.engine(0).command("a", Command::Remove(again)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_service_that_starts_without_its_data_and_its_position_is_repaired_before_it_serves() {
    let cluster = cluster_of(|habits| habits.tells_position = true).await;
    cluster.kill(0);
    cluster.nodes[0].service.lists.lock().unwrap().clear();
    cluster.nodes[0].service.positions.lock().unwrap().clear();
    cluster.restart(0).await;
    assert_eq!(cluster.read("a").await, "first");
}
