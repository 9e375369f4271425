use super::*;
use crate::{
    actors::operation::scripted::Calls,
    messages::{
        consensus::ConsensusChanged,
        election::GetPrimary,
        placement::{DeleteNow, MoveNow, ReadNodes},
    },
    rules::{health::Verdict, placement::Survey},
    store::placement::{PlacementRecords, PlacementStore as _},
    testing::actors::{TestBed, node},
};
use actix::Actor as _;
use std::{sync::Arc, time::Duration};

async fn start() -> (TestBed, Arc<Placement>) {
    tokio::time::pause();
    let bed = TestBed::start(&["g1", "g2"]).await;
    let placement =
        Placement::new(bed.shared.clone(), bed.store.clone(), Duration::from_secs(1), PlacementRecords::default());
    (bed, placement)
}

#[actix::test]
async fn the_mover_runs_one_round_at_a_time_and_none_without_its_database() {
    let (bed, placement) = start().await;
    let ((survey, mut surveys), (plan, mut plans)) = (Calls::new(), Calls::new());
    placement.records.send_modify(|records| records.settings.rebalance = true);
    bed.shared.complaint.send_replace(Some("unreachable".to_owned()));
    let config = MoverConfig { name: "s1".parse().unwrap(), placement, survey, plan, advance: Calls::new().0 };
    let mover = Mover::new(config).start();
    mover.send(MoveNow).await.unwrap();
    assert!(surveys.next().await.is_none());

    bed.shared.complaint.send_replace(None);
    mover.send(MoveNow).await.unwrap();
    let ((), result) = surveys.next().await.unwrap();
    mover.send(MoveNow).await.unwrap();
    assert!(surveys.next().await.is_none());
    result.send(Survey { is_paused: true, ..Survey::default() }).unwrap();
    assert!(plans.next().await.unwrap().0.survey.is_paused);
}

#[actix::test]
async fn the_deleter_ends_a_deletion_that_succeeds_and_stores_the_error_of_another() {
    let (bed, placement) = start().await;
    let (delete, mut calls) = Calls::new();
    let deleter = Deleter::new(DeleterConfig { placement: placement.clone(), delete }).start();
    assert!(calls.next().await.is_none());
    let primary = bed.elector().send(GetPrimary::of(bed.repository("r", "g1").await)).await.unwrap().unwrap();
    bed.store
        .repository_erase(primary.repository.unwrap(), primary.fence().as_ref(), &[].into(), Duration::ZERO)
        .await
        .unwrap();
    placement.records.send_replace(bed.store.placement().await.unwrap());

    deleter.send(DeleteNow).await.unwrap();
    while let Some((deletion, result)) = calls.next().await {
        result.send((deletion.node == node("g2")).then(|| "read-only".to_owned())).unwrap();
    }
    let left = bed.store.deletions(None).await.unwrap().into_iter().map(|deletion| (deletion.node, deletion.error));
    assert_eq!(Vec::from_iter(left), [(node("g2"), Some("read-only".to_owned()))]);
}

#[actix::test]
async fn changes_during_a_read_of_the_stored_nodes_cause_one_more_read() {
    let (_bed, placement) = start().await;
    let (read, mut reads) = Calls::new();
    let actor = StoredNodes::new(placement, read).start();
    for _ in 0..3 {
        actor.send(ReadNodes).await.unwrap();
    }
    for _ in 0..2 {
        reads.next().await.unwrap().1.send(()).unwrap();
    }
    assert!(reads.next().await.is_none());
}

#[actix::test]
async fn the_rebuild_delay_of_a_node_begins_again_only_after_its_return() {
    let (bed, placement) = start().await;
    let actor = StoredNodes::new(placement.clone(), Calls::new().0).start();
    let down_since_after = async |verdict| {
        tokio::time::advance(Duration::from_millis(10)).await;
        let ConsensusChanged(mut consensus) = bed.changes.last().unwrap();
        Arc::make_mut(&mut consensus).nodes.get_mut(&node("g1")).unwrap().verdict = verdict;
        actor.send(ConsensusChanged(consensus)).await.unwrap();
        placement.down_since.borrow().get(&node("g1")).copied()
    };
    assert_eq!(down_since_after(Verdict::Healthy).await, None);
    let first = down_since_after(Verdict::Unhealthy).await.unwrap();
    assert_eq!(down_since_after(Verdict::Unhealthy).await, Some(first));
    assert_eq!(down_since_after(Verdict::Healthy).await, None);
    assert!(down_since_after(Verdict::Unhealthy).await > Some(first));
}
