//! A backup is put back at an awkward time, such as before the nodes have recorded that a replica missed a write.

use crate::restored::{LIMIT, Node, create, g3_is_outdated, path, start, write};
use quorate::{
    Error, Supervisor,
    rules::{election::Primary, epoch::Generation},
    store::{
        StoreErrorKind, StoreOp,
        memory::{Backup, MemoryStore},
    },
    testing::wait,
};
use std::sync::Arc;
use tokio::task::JoinHandle;

type Written = JoinHandle<Result<Generation, Error>>;

/// Acknowledges a write that `g3` missed, up to the database's answer to `held`.
async fn acknowledged_until(held: StoreOp) -> ([Node; 3], Arc<MemoryStore>, Backup, Supervisor, Written) {
    let (nodes, store) = (["g1", "g2", "g3"].map(Node::start), Arc::new(MemoryStore::default()));
    let one = start("s1", &nodes, store.clone()).await;
    create(&one, "r", Some("g1")).await;
    write(&one, &nodes, &["g1", "g2", "g3"]).await;
    let (backup, primary, on) = (store.backup(), one.primary(&path("r")).await.unwrap(), one.clone());
    store.hold_answer(held);
    let applied = ["g1", "g2"].map(|name| name.parse().unwrap()).into();
    let written = actix_rt::spawn(async move { on.acknowledge(&primary, &applied).await });
    wait::until("the answer is held", LIMIT, || store.held(held) == 1).await;
    (nodes, store, backup, one, written)
}

#[actix::test]
async fn a_missed_write_is_recorded_although_the_primary_has_changed_since() {
    for held in [StoreOp::GenerationIncrement, StoreOp::ElectionFacts] {
        let (nodes, store, backup, one, written) = acknowledged_until(held).await;
        let two = start("s2", &nodes, Arc::new(store.beside())).await;
        let moved = two.switchover(&path("r"), &"g2".parse().unwrap(), None).await.unwrap();
        for node in &nodes {
            node.hears(&moved).await;
        }
        store.release(held);
        written.await.unwrap().unwrap();
        tokio::join!(one.stop(), two.stop());

        store.restore(&backup);
        store.replace_database();
        let three = start("s1", &nodes, store).await;
        g3_is_outdated(&three).await;
        three.stop().await;
    }
}

#[actix::test]
async fn a_missed_write_is_recovered_behind_the_records_of_many_repositories_that_the_backup_lacks() {
    let (nodes, store, backup, one, written) = acknowledged_until(StoreOp::GenerationIncrement).await;
    store.release(StoreOp::GenerationIncrement);
    written.await.unwrap().unwrap();
    for at in (0..25).map(|number| format!("new {number}")) {
        create(&one, &at, Some("g1")).await;
        let primary = one.primary(&path(&at)).await.unwrap();
        for node in &nodes {
            node.hears(&primary).await;
        }
        one.acknowledge(&primary, &["g1", "g2"].map(|name| name.parse().unwrap()).into()).await.unwrap();
    }
    one.stop().await;

    store.restore(&backup);
    store.replace_database();
    let two = start("s1", &nodes, store).await;
    g3_is_outdated(&two).await;
    two.stop().await;
}

#[actix::test]
async fn a_missed_write_is_no_success_if_the_database_fails_before_nodes_have_recorded_it() {
    let (_nodes, store, _, one, written) = acknowledged_until(StoreOp::GenerationIncrement).await;
    store.fail(Some(StoreOp::ElectionFacts), StoreErrorKind::ConnectionLost);
    store.release(StoreOp::GenerationIncrement);
    assert!(written.await.unwrap().unwrap_err().is_retryable());
    one.stop().await;
}

#[actix::test]
async fn a_missed_write_is_no_success_if_a_standby_without_it_answers_already() {
    let (_nodes, store, backup, one, written) = acknowledged_until(StoreOp::GenerationIncrement).await;
    store.restore(&backup);
    store.release(StoreOp::GenerationIncrement);
    assert!(written.await.unwrap().unwrap_err().is_retryable());
    one.stop().await;
}

#[actix::test]
async fn an_epoch_that_a_restored_database_has_issued_again_is_replaced_after_the_repair() {
    let (nodes, store) = (["g1", "g2", "g3"].map(Node::start), Arc::new(MemoryStore::default()));
    let one = start("s1", &nodes, store.clone()).await;
    create(&one, "r", Some("g1")).await;
    let recorded = one.primary(&path("r")).await.unwrap();
    create(&one, "later", Some("g1")).await;
    nodes[0].hears(&one.primary(&path("later")).await.unwrap()).await;
    one.stop().await;
    // `g2` was away, and knows the election that first had this epoch.
    let forgotten = Primary { storage: "g2".parse().unwrap(), ..recorded };
    nodes[1].hears(&forgotten).await;

    let two = start("s1", &nodes, store).await;
    let stale = two.stale_database().unwrap().to_string();
    assert_eq!(stale, "node v/g2 has accepted epoch 1.1 in an election that the database does not know");
    two.repair("a backup was put back").await.unwrap();
    let primary = two.primary(&path("r")).await.unwrap();
    assert!(primary.epoch > forgotten.epoch, "{primary:?}");
    for node in &nodes {
        node.hears(&primary).await;
    }
    two.stop().await;
}
