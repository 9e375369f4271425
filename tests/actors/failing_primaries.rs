//! A primary that cannot write is replaced, and a request that fails everywhere does not make primaries circle.

use crate::world::{LIMIT, World, ms, path};
use quorate::{
    Supervisor,
    rules::{
        election::{FailedWrites, WriteFailure},
        health::{
            consensus::Opinion,
            evidence::{Evidence, Hard},
        },
        settings::Profile,
    },
    store::StoreErrorKind,
    testing::wait,
};
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

async fn cluster() -> (World, Supervisor<u64>) {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    world.repository("r", &["g1", "g2", "g3"]).await;
    (world, one)
}

/// Whether the current primary is replaced on this evidence.
async fn is_replaced(on: &Supervisor<u64>, failure: WriteFailure, count: u32, lasting: Duration) -> bool {
    let primary = on.primary(&path("r")).await.unwrap();
    on.replace_failing_primary(&primary, FailedWrites { failure, count, lasting }).await.unwrap().is_some()
}

#[actix::test]
async fn writes_must_have_failed_for_a_second_and_the_history_says_how() {
    let (_world, one) = cluster().await;
    assert!(!is_replaced(&one, WriteFailure::Primary, 100, ms(999)).await);
    assert!(!is_replaced(&one, WriteFailure::Primary, 2, LIMIT).await);
    assert!(is_replaced(&one, WriteFailure::Primary, 3, ms(1_000)).await);
    assert!(is_replaced(&one, WriteFailure::Replication, 1, ms(1_000)).await);
    let id = one.primary(&path("r")).await.unwrap().repository.unwrap();
    let reasons: Vec<_> = one.primary_history(id, 2).await.unwrap().into_iter().filter_map(|one| one.why).collect();
    assert_eq!(reasons, ["replication_failed", "writes_failed"]);
}

#[actix::test]
async fn a_fault_that_follows_the_primary_moves_it_only_a_few_times_in_ten_minutes() {
    for (failure, expected) in [(WriteFailure::Primary, 2), (WriteFailure::Replication, 6)] {
        let (_world, one) = cluster().await;
        let mut moves = 0;
        for _ in 0..100 {
            moves += u32::from(is_replaced(&one, failure, 3, LIMIT).await);
            sleep(ms(5_000)).await;
        }
        assert_eq!(moves, expected, "{failure:?}");
        sleep(ms(120_000)).await;
        assert!(is_replaced(&one, failure, 3, LIMIT).await);
        tokio::time::resume();
    }
}

#[actix::test]
async fn nothing_moves_on_evidence_about_an_earlier_epoch_or_while_failover_is_paused() {
    let (_world, one) = cluster().await;
    let first = one.primary(&path("r")).await.unwrap();
    let failed = FailedWrites { failure: WriteFailure::Primary, count: 3, lasting: LIMIT };
    assert!(one.replace_failing_primary(&first, failed).await.unwrap().is_some());
    assert_eq!(one.replace_failing_primary(&first, failed).await.unwrap(), None, "a second router reports it");
    one.pause_failover(LIMIT, "operator", "maintenance").await.unwrap();
    assert!(!is_replaced(&one, WriteFailure::Primary, 3, LIMIT).await);
}

#[actix::test]
async fn an_unreachable_primary_is_replaced_once_the_supervisors_that_vote_it_up_are_silent() {
    let mut world = World::new(Profile::Default);
    world.settings.expected_supervisors = Some(3);
    let (nodes, settings, meter) = (world.nodes.clone(), world.settings.clone(), world.meter.clone());
    let far = World { store: Arc::new(world.store.beside()), transport: Default::default(), nodes, settings, meter };
    let (one, _two, _three) = (world.supervisor("s1").await, far.supervisor("s2").await, far.supervisor("s3").await);
    world.repository("r", &["g1", "g2", "g3"]).await;
    let primary = one.primary(&path("r")).await.unwrap().storage;
    world.node(primary.as_str()).answers(Evidence::Hard(Hard::Refused));
    wait::until("s1 votes it down", LIMIT, || world.opinion("s1", primary.as_str()) == Some(Opinion::Down)).await;
    assert!(!is_replaced(&one, WriteFailure::Unreachable, 1, LIMIT).await, "two live supervisors reach it");
    far.store.fail(None, StoreErrorKind::Unreachable);
    sleep(world.settings.voter_ttl / 2 + ms(100)).await;
    assert_eq!(one.primary(&path("r")).await.unwrap().storage, primary, "their votes have not expired");
    assert!(is_replaced(&one, WriteFailure::Unreachable, 1, LIMIT).await);
}
