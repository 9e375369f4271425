//! What a failover or a restart costs. The clock is paused, so only timeouts take time.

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
