//! What a failover or a restart costs, and what it logs. The clock is paused, so only timeouts take time.

use super::*;
use tokio::time::Instant;

/// The time of the first write after `g0` has lost its power.
async fn first_write_without_the_primary(is_announced: bool) -> Duration {
    let cluster = cluster().await;
    *cluster.nodes[0].unread.lock().unwrap() = Some(Vec::new());
    cluster.kill(0);
    until("the streams are closed", async || (1..3).all(|node| cluster.engine(node).active() == 0)).await;
    cluster.elect("a", &cluster.nodes[1].name);
    if is_announced {
        cluster.engine(1).mark_silent(cluster.nodes[0].name.clone());
    }
    let began = Instant::now();
    assert_eq!(cluster.append("a", "second").await, "2");
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_new_primary_does_not_wait_for_a_node_that_supervisors_report_as_silent() {
    assert!(first_write_without_the_primary(false).await >= Duration::from_millis(250));
    assert!(first_write_without_the_primary(true).await < Duration::from_millis(50));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_is_refused_leaves_its_primary_certain() {
    let cluster = cluster().await;
    let (before, too_old) = (cluster.route("a").claim, Some(Retry { age: Duration::from_secs(3_600), crashes: 0 }));
    let refused = join_all([1, 2].map(|id| cluster.attempt(id, too_old, request("Append", "a", text("late"))))).await;
    assert!(refused.iter().all(|one| matches!(one, Err(Error::Refused(Refusal::OutcomeUnknown)))), "{refused:?}");
    until_idle(&cluster).await;
    cluster.restart(0).await;
    cluster.settle("a").await;
    assert_eq!((cluster.route("a").claim, imports(&cluster)), (before, [0; 3]));
}

/// What the engines on this thread log at the default level meanwhile.
async fn log_during(work: impl Future<Output = ()>) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    // With a single dispatcher, a thread that has none can disable a line for all.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(file.reopen().unwrap()).finish();
    let _default = tracing::subscriber::set_default(subscriber);
    work.await;
    std::fs::read_to_string(file.path()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_default_log_tells_a_failover_and_the_return_of_the_old_primary() {
    let cluster = cluster().await;
    let log = log_during(async {
        until_idle(&cluster).await;
        cluster.kill(0);
        cluster.elect("a", &cluster.nodes[1].name);
        cluster.append("a", "second").await;
        cluster.restart(0).await;
        cluster.settle("a").await;
        cluster.append("a", "third").await;
    })
    .await;

    let at = format!("path=\"a\" epoch={}", cluster.route("a").claim.epoch);
    let expected = [
        format!("taken over as primary {at}"),
        format!("without a replica {at} replica=g0 is_connected=false"),
        format!("stepped down as primary {at} successor=g1"),
        format!("caught up {at} replica=g0"),
    ];
    let lines = Vec::from_iter(log.lines().filter(|line| line.contains("transitions")));
    assert!(lines.len() == 4 && lines.iter().zip(&expected).all(|(line, text)| line.contains(text)), "{log}");
}

#[tokio::test(start_paused = true)]
async fn many_takeovers_at_once_are_counted_instead_of_logged() {
    let cluster = cluster().await;
    let log = log_during(async {
        join_all((0..120).map(async |number| cluster.append(&format!("r{number}"), "x").await)).await;
        until_idle(&cluster).await;
    })
    .await;
    assert!((1..=100).contains(&log.matches("taken over").count()) && log.contains("omitted="), "{log}");
}
