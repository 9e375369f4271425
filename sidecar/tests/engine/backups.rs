//! Exports for operators, and restores.

use super::*;
use futures_util::StreamExt as _;
use std::io;
use tokio::{sync::mpsc, task::JoinHandle};

fn backup(cluster: &Cluster) -> (JoinHandle<Result<(), Error>>, mpsc::Receiver<Bytes>) {
    let (engine, route, (to, chunks)) = (cluster.engine(0), cluster.route("a"), mpsc::channel(4));
    (tokio::spawn(async move { engine.backup("a", route, to).await }), chunks)
}

async fn restore(cluster: &Cluster, last: io::Result<Bytes>) -> Result<(), Error> {
    cluster.engine(0).restore("a", cluster.route("a"), stream::iter([Ok("old\n".into()), last]).boxed()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_the_acknowledged_writes_and_fails_if_its_export_does() {
    let cluster = cluster().await;
    cluster.append("a", "second").await;
    let (ended, mut chunks) = backup(&cluster);
    ended.await.unwrap().unwrap();
    assert_eq!(chunks.recv().await.unwrap(), "first\nsecond\n");
    *cluster.nodes[0].service.export_breaks_after.lock().unwrap() = Some(6);
    let (ended, _chunks) = backup(&cluster);
    assert!(ended.await.unwrap().unwrap_err().to_string().contains("a disk error"));
    assert_eq!(cluster.append("a", "third").await, "3");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_was_replaced_neither_gives_nor_takes_a_backup() {
    let cluster = cluster().await;
    let (old, (to, _chunks)) = (cluster.route("a"), mpsc::channel(4));
    cluster.kill(0);
    cluster.elect("a", &cluster.nodes[1].name);
    cluster.append("a", "second").await;
    cluster.restart(0).await;
    assert!(matches!(cluster.engine(0).backup("a", old.clone(), to).await, Err(Error::Refused(_))));
    assert!(matches!(cluster.engine(0).restore("a", old, stream::empty().boxed()).await, Err(Error::NoQuorum)));
    cluster.settle("a").await;
    assert_eq!(cluster.read("a").await, "first,second");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_no_replica_confirms_fails() {
    let cluster = cluster().await;
    let service = &cluster.nodes[0].service;
    [1, 2].into_iter().for_each(|node| cluster.kill(node));
    let write = cluster.attempt(7, None, request("Append", "a", text("lost")));
    let taken = async {
        until("it is applied", async || service.list("a").len() == 2).await;
        let (ended, mut chunks) = backup(&cluster);
        assert_eq!(chunks.recv().await.unwrap(), "first\nlost\n");
        cluster.elect("a", &cluster.nodes[1].name);
        cluster.engine(0).command("a", Command::Fence(cluster.route("a").claim)).await.unwrap();
        ended.await.unwrap()
    };
    let (written, taken) = tokio::join!(write, taken);
    assert!(written.is_err() && taken.is_err(), "{written:?} {taken:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_missed_a_restore_replays_it_in_order() {
    let cluster = cluster().await;
    cluster.kill(2);
    cluster.append("a", "before").await;
    restore(&cluster, Ok("older\n".into())).await.unwrap();
    cluster.append("a", "after").await;
    cluster.restart(2).await;
    cluster.settle("a").await;
    assert_eq!(cluster.nodes[2].service.list("a"), ["old", "older", "after"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_breaks_off_reaches_no_service() {
    let cluster = cluster().await;
    let broken = restore(&cluster, Err(io::ErrorKind::UnexpectedEof.into())).await;
    assert!(matches!(broken, Err(Error::Incomplete(_))), "{broken:?}");
    assert_eq!((cluster.read("a").await.as_str(), imports(&cluster)), ("first", [0; 3]));
}
