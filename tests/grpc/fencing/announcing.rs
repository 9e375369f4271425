//! Announcements of a new primary to its replicas, and their limits.

use super::{
    epoch,
    node::{Commit, connect, start},
    primary, storage,
};
use quorate::{
    fencing::{AnnounceOptions, EpochStore, FenceRefusal, announce},
    rules::{election::Primary, ids::RepositoryId},
};
use quorate_test_support::{clock, ports};
use std::time::Duration;

#[tokio::test]
async fn replicas_learn_the_epoch_and_report_whether_adoption_is_due() {
    let node = start(Commit::Checks, false, |layer| layer).await;
    let replicas = [(storage("g1"), node.channel.clone())];
    let announced = announce(&primary("g2", 6), replicas.clone(), AnnounceOptions::default()).await.unwrap();
    let reached = announced.reached[&storage("g1")];
    assert_eq!((reached.epoch, reached.adoption_due), (epoch(6), true));
    assert!(announced.refused.is_empty() && announced.missed.is_empty());
    assert_eq!(node.store.record(RepositoryId(7)).unwrap().epoch, epoch(6));

    let late = announce(&primary("g3", 5), replicas.clone(), AnnounceOptions::default()).await.unwrap();
    assert!(matches!(late.refused[&storage("g1")], FenceRefusal::StaleEpoch { .. }));
    let none = Primary { epoch: None, ..primary("g2", 6) };
    assert!(announce(&none, replicas, AnnounceOptions::default()).await.is_err());
}

#[tokio::test]
async fn a_replica_that_hangs_is_reported_as_missed_at_the_deadline() {
    // Accepts connections and never answers.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = silent.local_addr().map(|address| (silent, address)).unwrap();
    let free = ports::address();
    let node = start(Commit::Checks, false, |layer| layer).await;
    let replicas = [
        (storage("gone"), connect(free)),
        (storage("silent"), connect(silent.1)),
        (storage("g1"), node.channel.clone()),
    ];
    for max_in_flight in [16, 2, 0] {
        let deadline = Duration::from_millis(300);
        let options = AnnounceOptions { max_in_flight, deadline };
        let announced =
            clock::within(deadline * 2, announce(&primary("g2", 6), replicas.clone(), options)).await.unwrap();
        assert!(announced.missed.contains(&storage("silent")) && announced.missed.contains(&storage("gone")));
        // With one call at a time the replica that does not answer uses up all the time, because announcements are best
        // effort.
        assert_eq!(announced.reached.contains_key(&storage("g1")), max_in_flight > 1, "{announced:?}");
    }
    assert_eq!(node.store.record(RepositoryId(7)).unwrap().primary, storage("g2"));
}
