//! The engine with real disks, tasks and streams. `tests/schedules` tests the protocol's decisions.

mod assumptions;
mod backups;
mod cluster;
mod commands;
mod copies;
mod damage;
mod failovers;
mod load;
mod metadata;
mod node;
mod recorded;
mod recorded_v2;
mod retries;
mod rollouts;
mod services;
mod upstream;
mod versions;

use bytes::Bytes;
use cluster::{Cluster, LIMIT, Node, request, text, until, upload};
use futures_util::{future::join_all, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use node::{reports, stop};
use quorate::rules::sidecar::{Command, WHOLE_KEY};
use quorate_sidecar::{
    Body, Error,
    protocol::{Refusal, Retry},
};
use std::{sync::Arc, time::Duration};
use tokio::{io::AsyncWriteExt as _, time::timeout};

const RETRY: Option<Retry> = Some(Retry { age: Duration::from_millis(100), crashes: 0 });

/// With the repository `a`, which has one line on all nodes.
async fn cluster_with(change: impl FnOnce(&mut quorate_sidecar::Options)) -> Arc<Cluster> {
    let cluster = Cluster::start(change).await;
    cluster.append("a", "first").await;
    cluster.settle("a").await;
    cluster.nodes.iter().for_each(|node| *node.service.imports.lock().unwrap() = 0);
    cluster
}

async fn cluster() -> Arc<Cluster> {
    cluster_with(|_| {}).await
}

fn imports(cluster: &Cluster) -> [u32; 3] {
    cluster.nodes.each_ref().map(|node| *node.service.imports.lock().unwrap())
}

fn files(cluster: &Cluster, node: usize, directory: &str) -> usize {
    std::fs::read_dir(cluster.nodes[node].directory.path().join(directory)).unwrap().count()
}

async fn until_idle(cluster: &Cluster) {
    until("no repository has a task", async || (0..3).all(|node| cluster.engine(node).active() == 0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_get_a_write_with_the_same_metadata_time_and_seed_and_without_its_deadline() {
    let cluster = cluster().await;
    let mut write = request("Append", "a", text("second"));
    write.headers_mut().insert("authorization", "Bearer x".parse().unwrap());
    write.headers_mut().insert("grpc-timeout", "1m".parse().unwrap());
    write.headers_mut().insert("traceparent", format!("00-{:032x}-{:016x}-01", 7, 9).parse().unwrap());
    assert_eq!(cluster.attempt(1, None, write).await.unwrap(), (0, "2".to_owned()));
    cluster.settle("a").await;
    let mut seen = cluster.nodes.each_ref().map(|node| node.service.last_write.lock().unwrap().clone());
    assert_eq!(
        seen.each_mut().map(|headers| headers.remove("quorate-role").unwrap()),
        ["primary", "replica", "replica"]
    );
    let mut keys: Vec<_> = seen[0].keys().map(|key| key.as_str()).collect();
    keys.sort_unstable();
    assert_eq!(
        keys,
        [
            "authorization",
            "grpc-timeout",
            "quorate-path",
            "quorate-position",
            "quorate-seed",
            "quorate-time",
            "traceparent"
        ]
    );
    assert_eq!(seen[0]["grpc-timeout"], "600000m", "`write_timeout`");
    assert!(seen.iter().all(|headers| *headers == seen[0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writes_to_many_repositories_are_applied_in_one_order() {
    let cluster = cluster().await;
    let paths = ["a", "b", "a/b c"];
    let writes = (0..600).map(|number| (paths[number % 3], number.to_string()));
    join_all(writes.map(async |(path, line)| cluster.append(path, &line).await)).await;
    for path in paths {
        cluster.settle(path).await;
        assert_eq!(cluster.nodes[2].service.list(path).len(), 200 + usize::from(path == "a"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_at_the_next_primary_gets_the_first_response_and_copies_nothing() {
    let cluster = cluster().await;
    let attempts = async |retry| {
        let calls =
            [(1, "Append"), (2, "Refuse"), (3, "Large")].map(|(id, method)| (id, request(method, "a", text("once"))));
        let responses = join_all(calls.map(|(id, call)| cluster.attempt(id, retry, call))).await;
        responses.into_iter().map(Result::unwrap).collect::<Vec<_>>()
    };
    let first = attempts(None).await;
    assert_eq!(
        first.iter().map(|(status, text)| (*status, text.len())).collect::<Vec<_>>(),
        [(0, 1), (9, 0), (0, 300_000)]
    );
    cluster.settle("a").await;
    cluster.kill(0);
    cluster.elect("a", &cluster.nodes[1].name);
    assert!(attempts(RETRY).await == first);
    cluster.restart(0).await;
    cluster.settle("a").await;
    assert_eq!((cluster.read("a").await.as_str(), imports(&cluster)), ("first,once,once", [0; 3]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_died_during_a_write_imports_and_the_retry_is_applied_once() {
    let cluster = cluster().await;
    cluster.nodes[0].service.habits.lock().unwrap().lacks_digest = true;
    cluster.nodes[0].service.holds_responses.send_replace(true);
    tokio::select! {
        ended = cluster.attempt(1, None, request("Append", "a", text("once"))) => panic!("{ended:?}"),
        () = until("the service has applied it", async || cluster.nodes[0].service.list("a").len() == 2) => {}
    }
    cluster.restart(0).await;
    cluster.nodes[0].service.holds_responses.send_replace(false);
    until("another node serves the retry", async || {
        cluster.attempt(1, RETRY, request("Append", "a", text("once"))).await.is_ok()
    })
    .await;
    cluster.settle("a").await;
    assert_eq!((cluster.read("a").await.as_str(), imports(&cluster)), ("first,once", [1, 0, 0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_replica_replays_only_what_it_has_missed() {
    let cluster = cluster().await;
    cluster.kill(2);
    join_all((0..600).map(async |number| cluster.append("a", &number.to_string()).await)).await;
    cluster.attempt(1, None, request("Append", "a", upload(1))).await.unwrap();
    cluster.restart(0).await;
    cluster.restart(2).await;
    cluster.settle("a").await;
    assert_eq!((cluster.nodes[2].service.list("a").len(), imports(&cluster)), (602, [0; 3]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_is_not_reached_for_its_digest_has_not_failed_a_verification() {
    let (cluster, path) = (cluster().await, "without service");
    let ended = cluster.engine(0).command(path, Command::Verify(cluster.route(path))).await;
    assert!(matches!(ended, Err(Error::Refused(Refusal::ServiceUnavailable))), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_that_the_write_quorum_needs_is_not_throttled() {
    let cluster = cluster_with(|options| options.snapshot_bytes_per_second = 100.try_into().unwrap()).await;
    cluster.kill(2);
    cluster.append("a", "second").await;
    cluster.attempt(1, None, request("Append", "a", upload(3))).await.unwrap();
    cluster.restart(2).await;
    cluster.append("a", "third").await;
    cluster.kill(1);
    let caught_up = timeout(LIMIT, cluster.engine(2).command("a", Command::CatchUp(cluster.route("a")))).await;
    caught_up.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_is_throttled() {
    let cluster = cluster_with(|options| options.snapshot_bytes_per_second = 1_000_000.try_into().unwrap()).await;
    cluster.kill(2);
    cluster.append("a", "second").await;
    cluster.attempt(1, None, request("Append", "a", upload(3))).await.unwrap();
    let began = std::time::Instant::now();
    cluster.restart(2).await;
    cluster.settle("a").await;
    // A busy machine only makes it longer.
    assert!(began.elapsed() > Duration::from_secs(2) && imports(&cluster) == [0; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_behind_the_start_of_the_log_imports_the_data_with_the_request_table() {
    let cluster = cluster_with(|options| options.log_bytes_max = 100_000).await;
    cluster.kill(2);
    let first = cluster.attempt(1, None, request("Large", "a", upload(1))).await.unwrap();
    until("only the request table has a file", async || files(&cluster, 0, "bodies") == 1).await;
    cluster.restart(2).await;
    cluster.settle("a").await;
    cluster.elect("a", &cluster.nodes[2].name);
    assert!(cluster.attempt(1, RETRY, request("Large", "a", upload(1))).await.unwrap() == first);
    assert_eq!((cluster.read("a").await.as_str(), imports(&cluster)[2]), ("first,uuuuuuuu/1000000", 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_data_is_copied_from_the_first_primary() {
    let cluster = Cluster::start(|_| {}).await;
    cluster.nodes[0].service.lists.lock().unwrap().insert("a".to_owned(), vec!["old".to_owned(); 200_000]);
    assert_eq!(cluster.append("a", "new").await, "200001");
    cluster.settle("a").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_that_breaks_off_is_not_imported() {
    let cluster = cluster().await;
    *cluster.nodes[0].service.export_breaks_after.lock().unwrap() = Some(2);
    cluster.engine(2).command("a", Command::Resync).await.unwrap();
    until("the import is tried again", async || cluster.read("a").await == "first" && imports(&cluster)[2] >= 2).await;
    assert_eq!(cluster.nodes[2].service.list("a"), ["first"]);
    *cluster.nodes[0].service.export_breaks_after.lock().unwrap() = None;
    cluster.settle("a").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_of_the_log_does_not_end_the_pause_of_an_export() {
    let cluster = cluster().await;
    let Node { service, directory, .. } = &cluster.nodes[0];
    cluster.kill(1);
    cluster.attempt(1, None, request("Append", "a", upload(1))).await.unwrap();
    let exports = *service.exports.lock().unwrap();
    service.holds_exports.send_replace(true);
    cluster.engine(2).command("a", Command::Resync).await.unwrap();
    let (primary, read) = (cluster.engine(0), || request("Get", "a", Body::default()));
    let mut waiting = Box::pin(async { while primary.read("a", cluster.route("a"), read()).await.is_ok() {} });
    tokio::select! {
        () = &mut waiting => panic!("a read has failed"),
        () = until("the export has begun", async || *service.exports.lock().unwrap() > exports) => {}
    }
    // The replica that returns needs the large entry, which cannot be read without the spool.
    let (spool, away) = (directory.path().join("spool"), directory.path().join("away"));
    std::fs::rename(&spool, &away).unwrap();
    cluster.restart(1).await;
    timeout(LIMIT, waiting).await.unwrap();
    std::fs::rename(away, spool).unwrap();
    let write = cluster.attempt(2, None, request("Append", "a", text("later")));
    let early = timeout(Duration::from_secs(2), write).await;
    assert!(!matches!(early, Ok(Ok(_))) && service.list("a").len() == 2, "{early:?}");
    service.holds_exports.send_replace(false);
    cluster.settle("a").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_of_100_mb_is_applied_once_and_leaves_no_file_after_its_time() {
    let cluster = cluster_with(|options| options.log_age_max = Duration::from_secs(1)).await;
    cluster.attempt(1, None, request("Append", "a", upload(100))).await.unwrap();
    cluster.settle("a").await;
    assert_eq!(cluster.nodes[1].service.list("a"), ["first", "uuuuuuuu/100000000"]);
    until("the files are gone", async || {
        (0..3).all(|node| files(&cluster, node, "bodies") + files(&cluster, node, "spool") == 0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_breaks_off_or_is_too_large_has_no_effect() {
    let cluster = cluster_with(|options| options.write_bytes_max = 1_000_000).await;
    let broken = stream::iter([Ok(Frame::data(Bytes::from(vec![b'x'; 200_000]))), Err("reset".into())]);
    let broken = cluster.attempt(1, None, request("Append", "a", Body::new(StreamBody::new(broken)))).await;
    assert!(matches!(broken, Err(Error::Incomplete(_))), "{broken:?}");
    let large = cluster.attempt(2, None, request("Append", "a", upload(2))).await.unwrap_err();
    assert_eq!(large.to_string(), "the request is larger than `write_bytes_max`, 1000000 bytes");
    assert_eq!(cluster.read("a").await, "first");
    until("another thread has removed their files", async || files(&cluster, 0, "spool") == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_waits_in_the_service_delays_no_other_repository_and_ends_without_its_client() {
    let cluster = cluster().await;
    cluster.nodes[0].service.holds_responses.send_replace(true);
    tokio::select! {
        ended = cluster.attempt(1, None, request("Append", "a", text("left"))) => panic!("{ended:?}"),
        () = until("the service has applied it", async || cluster.nodes[0].service.list("a").len() == 2) => {}
    }
    assert_eq!(cluster.attempt(2, None, request("Touch", "b", text(""))).await.unwrap().0, 0);
    cluster.nodes[0].service.holds_responses.send_replace(false);
    cluster.settle("a").await;
    assert_eq!((cluster.read("a").await.as_str(), imports(&cluster)[0]), ("first,left", 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_imports_nothing_beside_a_write_that_is_overdue() {
    let cluster = cluster_with(|options| options.write_timeout = Duration::from_secs(3)).await;
    cluster.nodes[2].service.holds_responses.send_replace(true);
    cluster.append("a", "late").await;
    let why = timeout(LIMIT, cluster.engine(2).until_overdue()).await.unwrap();
    assert_eq!(why, "its service has not ended /t.List/Append within 3s");
    cluster.append("a", "next").await;
    assert_eq!(cluster.engine(2).failure(), Some(why));
    cluster.nodes[2].service.holds_responses.send_replace(false);
    cluster.settle("a").await;
    assert_eq!((cluster.engine(2).failure(), imports(&cluster)), (None, [0, 0, 0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bare_http_error_is_no_crash() {
    let cluster = cluster().await;
    let (code, _) = cluster.attempt(1, None, request("WrongType", "a", text("x"))).await.unwrap();
    assert_eq!((code, imports(&cluster)), (3, [0, 0, 0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_of_the_service_is_told_apart_from_its_errors() {
    let cluster = cluster().await;
    let crashed = cluster.attempt(1, None, request("Crash", "a", text("x"))).await;
    assert!(matches!(crashed, Err(Error::Refused(Refusal::ServiceCrashed))), "{crashed:?}");
    cluster.settle("a").await;
    assert_eq!((cluster.read("a").await.as_str(), imports(&cluster)), ("first", [1, 0, 0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn different_responses_cost_a_snapshot_unless_their_method_is_volatile() {
    for (volatile, expected) in [("/t.List/Other", [0, 1, 1]), ("/t.List/Clock", [0; 3])] {
        let cluster = cluster_with(|options| options.volatile_methods = [volatile.to_owned()].into()).await;
        cluster.attempt(1, None, request("Clock", "a", text("now"))).await.unwrap();
        cluster.settle("a").await;
        assert_eq!(imports(&cluster), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_verification_repairs_the_replica_whose_rows_were_deleted() {
    let cluster = cluster().await;
    cluster.engine(0).command("a", Command::Verify(cluster.route("a"))).await.unwrap();
    cluster.settle("a").await;
    assert_eq!(imports(&cluster), [0; 3]);
    cluster.nodes[2].service.lists.lock().unwrap().clear();
    cluster.engine(0).command("a", Command::Verify(cluster.route("a"))).await.unwrap();
    cluster.settle("a").await;
    assert_eq!((cluster.nodes[2].service.list("a"), imports(&cluster)), (vec!["first".to_owned()], [0, 0, 1]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_whose_rows_were_deleted_is_outvoted() {
    let cluster = cluster().await;
    cluster.nodes[0].service.lists.lock().unwrap().clear();
    let outvoted = cluster.engine(0).command("a", Command::Verify(cluster.route("a"))).await;
    assert!(matches!(outvoted, Err(Error::Refused(Refusal::Interrupted))), "{outvoted:?}");
    cluster.settle("a").await;
    assert_eq!(cluster.nodes[0].service.list("a"), ["first"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_verification_without_a_digest_names_the_missing_method() {
    let cluster = cluster().await;
    let error = cluster
        .engine(0)
        .command("without digest", Command::Verify(cluster.route("without digest")))
        .await
        .unwrap_err();
    assert!(error.to_string().ends_with("the service has no method quorate.snapshot.v1.Snapshots/Digest"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_deletes_the_data_of_a_replica_and_never_that_of_the_primary() {
    let cluster = cluster().await;
    let refused = cluster.engine(0).command("a", Command::Remove(cluster.route("a").claim)).await;
    assert!(matches!(refused, Err(Error::Refused(Refusal::Fenced(_)))), "{refused:?}");
    until_idle(&cluster).await;
    cluster.engine(2).command("a", Command::Remove(cluster.route("a").claim)).await.unwrap();
    assert_eq!(cluster.nodes.each_ref().map(|node| node.service.list("a").len()), [1, 1, 0]);
    cluster.settle("a").await;
    assert_eq!(imports(&cluster), [0, 0, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_deletes_the_writes_in_the_log_too() {
    let cluster = cluster().await;
    cluster.attempt(1, None, request("Append", "a", upload(2))).await.unwrap();
    cluster.settle("a").await;
    until_idle(&cluster).await;
    assert_eq!(files(&cluster, 2, "bodies"), 1);
    cluster.engine(2).command("a", Command::Remove(cluster.route("a").claim)).await.unwrap();
    assert_eq!([1, 2].map(|node| files(&cluster, node, "bodies")), [1, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_erasure_ends_and_leaves_the_next_repository_of_its_path_alone() {
    let cluster = cluster().await;
    let mut erased = cluster.route("a").claim;
    cluster.elect("a", &cluster.nodes[0].name);
    cluster.append("a", "second").await;
    (erased.repository.0, erased.primary) = (erased.repository.0 + 100, None);
    cluster.engine(0).command("a", Command::Remove(erased)).await.unwrap();
    assert_eq!(cluster.read("a").await, "first,second");
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_can_get_a_fixed_credential_instead_of_the_clients() {
    let cluster = cluster_with(|options| options.replica_authorization = "Bearer fixed".parse().ok()).await;
    let mut write = request("Append", "a", text("second"));
    write.headers_mut().insert("authorization", "Bearer expiring".parse().unwrap());
    cluster.attempt(1, None, write).await.unwrap();
    cluster.settle("a").await;
    let seen = cluster.nodes.each_ref().map(|node| node.service.last_write.lock().unwrap()["authorization"].clone());
    assert_eq!(seen, ["Bearer expiring", "Bearer fixed", "Bearer fixed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_says_whether_its_response_has_ended() {
    let cluster = cluster().await;
    for (method, is_whole) in [("Get", true), ("Watch", false)] {
        let response = cluster.engine(0).read("a", cluster.route("a"), request(method, "a", Body::default())).await;
        assert_eq!(response.unwrap().headers().contains_key(WHOLE_KEY), is_whole, "{method}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_stream_ends_with_its_epoch() {
    let cluster = cluster().await;
    let watch = cluster.engine(0).read("a", cluster.route("a"), request("Watch", "a", Body::default())).await;
    let mut watch = watch.unwrap().into_body();
    assert_eq!(watch.frame().await.unwrap().unwrap().into_data().unwrap(), "first");
    cluster.elect("a", &cluster.nodes[1].name);
    cluster.append("a", "second").await;
    let ended = timeout(LIMIT, watch.frame()).await.unwrap().unwrap().unwrap_err();
    assert!(matches!(ended.downcast_ref(), Some(Error::Refused(Refusal::Interrupted))), "{ended}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_repository_has_no_task_and_needs_no_database() {
    let cluster = cluster().await;
    until_idle(&cluster).await;
    *cluster.is_database_down.lock().unwrap() = true;
    assert_eq!(cluster.append("a", "second").await, "2");
    until_idle(&cluster).await;
    cluster.engine(0).before_comparison().await;
    assert_eq!(cluster.append("a", "third").await, "3");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_engine_an_endless_path_and_a_stream_of_garbage_are_refused() {
    let cluster = cluster().await;
    let refused = cluster.open(0).err().unwrap().to_string();
    assert_eq!(refused, format!("{}: another process uses the log", cluster.nodes[0].directory.path().display()));
    let long = cluster.attempt(1, None, request("Append", &"x".repeat(70_000), text(""))).await.unwrap_err();
    assert!(long.to_string().ends_with("the path has 70000 bytes, and 8192 are allowed"), "{long}");
    let (mut here, there) = tokio::io::duplex(64);
    cluster.engine(0).accept(Box::new(there));
    until("the stream is closed", async || here.write_all(b"GET / HTTP/1.1\r\n").await.is_err()).await;
    assert_eq!(cluster.append("a", "second").await, "2");
}

#[tokio::test]
async fn a_service_that_is_not_there_has_no_digest_and_is_named() {
    use quorate_sidecar::{Methods, Snapshots as _, connect};
    let directory = tempfile::tempdir().unwrap();
    let address = format!("unix://{}/gone.sock", directory.path().display());
    let error = Methods::new(connect(address.parse().unwrap()).unwrap()).digest("a").await.unwrap_err();
    assert!(error.kind() == std::io::ErrorKind::NotConnected && error.to_string().contains(&address), "{error}");
}
