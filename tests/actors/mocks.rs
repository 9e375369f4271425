//! The test doubles for routers.

use crate::world::{node, path, storage, vs};
use futures_util::{FutureExt, TryStreamExt, stream};
use quorate::{
    Error, Manager, PrimaryChanges, PrimaryEvent, Shard,
    rules::{
        epoch::Generation,
        health::{
            consensus::Opinion,
            evidence::{Evidence, Hard},
        },
        ids::RepositoryId,
    },
    store::{HistoryGap, HistoryPosition, ListedRepository},
    testing::{
        MockManager, MockNode,
        manager::{Call, RecordedCall},
    },
};
use std::collections::{BTreeMap, BTreeSet};

#[actix::test]
async fn all_handles_of_a_mock_node_share_its_state() {
    let mock = MockNode::start(node("g1"), "first");
    let (one, other) = (mock.handle(), mock.handle());
    assert!(one.is_healthy() && other.is_healthy(), "up by default");
    mock.set_healthy(false);
    mock.set_connection("second");
    assert!(!one.is_healthy() && !other.is_healthy());
    assert_eq!(one.connection(), "second");
    assert_eq!(one.health().await.unwrap().opinion, Opinion::Down);
    assert_eq!(
        one.check_health().await.unwrap(),
        Evidence::Hard(Hard::Refused),
        "a probe returns the configured state"
    );
    assert_eq!((mock.checks(), one.is_healthy()), (1, false), "it is counted and changes nothing");
    let elsewhere = MockNode::start_at(node("g2"), "unix:/run/g2.sock".parse().unwrap(), ());
    assert_eq!(elsewhere.handle().address().to_string(), "unix:/run/g2.sock");
}

#[actix::test]
async fn a_mock_manager_gives_the_prepared_answers_and_records_calls() {
    let nodes = ["g1", "g2", "g3"].map(|name| MockNode::start(node(name), ()));
    let shard =
        Shard { primary: nodes[0].handle(), secondaries: vec![nodes[1].handle(), nodes[2].handle()], epoch: None };
    let read = nodes[2].handle();
    let manager = MockManager::new(nodes)
        .on_shard(move |_| Ok(shard.clone()))
        .on_shard_of(|_| Err(Error::NoPrimary))
        .on_primary(|_| Err(Error::RepositoryNotFound))
        .on_synced_node(move |_| Ok(read.clone()));
    manager.mocks()[1].set_healthy(false);
    let asked: &dyn Manager<()> = &manager;
    let shard = asked.shard(&vs()).await.unwrap();
    assert_eq!(shard.node(&storage("g2")).unwrap().storage(), &storage("g2"));
    assert_eq!(shard.healthy_secondaries().len(), 1);
    assert!(matches!(asked.shard_of(&path("r")).await, Err(Error::NoPrimary)));
    assert!(matches!(asked.primary(&path("r")).await, Err(Error::RepositoryNotFound)));
    assert_eq!(asked.synced_node(&path("r")).await.unwrap().storage(), &storage("g3"));
    assert_eq!(asked.healthy_nodes().0[&vs()], [storage("g1"), storage("g3")]);
    assert_eq!(asked.nodes()[&vs()].len(), 3);
    let calls = [
        Call::Shard(vs()),
        Call::ShardOf(path("r")),
        Call::Primary(path("r")),
        Call::SyncedNode(path("r")),
        Call::HealthyNodes,
        Call::Nodes,
    ];
    assert_eq!(manager.calls(), calls);
}

#[actix::test]
#[should_panic = "the mock manager has no answer to Primary"]
async fn a_mock_manager_without_an_answer_names_the_call() {
    let manager = MockManager::<()>::new([]);
    drop(manager.primary(&path("r")));
}

#[actix::test]
async fn a_mock_manager_answers_routes_writes_and_streams() {
    let primary = quorate::rules::election::Primary {
        cluster: "c".parse().unwrap(),
        repository: None,
        virtual_storage: vs(),
        relative_path: "r".parse().unwrap(),
        storage: storage("g2"),
        epoch: None,
    };
    let recorded = primary.clone();
    let position = HistoryPosition::new("7");
    let listed = ListedRepository {
        repository: RepositoryId(1),
        relative_path: "r".parse().unwrap(),
        generation: None,
        primary: None,
        epoch: None,
        replicas: BTreeMap::new(),
    };
    let expected = listed.clone();
    let manager = MockManager::new([MockNode::start(node("g1"), 1), MockNode::start(node("g2"), 2)])
        .on_primary(move |_| Ok(recorded.clone()))
        .on_acknowledge(|_, applied| Ok(Generation(applied.len().try_into().unwrap())))
        .on_acknowledge_quorum(|_, _| Ok(Generation(7)))
        .on_primary_changes(|since| {
            let event = (HistoryPosition::new("8"), PrimaryEvent::Missed(HistoryGap::Expired));
            Ok(PrimaryChanges::new(since.unwrap().clone(), stream::iter([Ok(event)])))
        })
        .on_repositories(move |_| Ok(vec![listed.clone()]));
    let asked: &dyn Manager<i32> = &manager;
    let routed = asked.route(&path("r")).await.unwrap();
    assert_eq!(routed.connection(), 2, "from the answer of `primary`");
    let applied = BTreeSet::from([storage("g2")]);
    assert_eq!(asked.acknowledge(&routed, &applied).await.unwrap(), Generation(1));
    assert_eq!(asked.acknowledge_quorum(&routed, &applied).await.unwrap(), Generation(7));
    let mut changes = asked.primary_changes(Some(&position)).await.unwrap();
    assert_eq!(changes.position(), &position);
    assert_eq!(changes.next().await.unwrap().unwrap(), PrimaryEvent::Missed(HistoryGap::Expired));
    assert_eq!(changes.position().as_str(), "8");
    let all: Vec<_> = asked.repositories(&vs()).try_collect().await.unwrap();
    assert_eq!(all, [expected]);
    let mut ended = asked.until_ended();
    assert!((&mut ended).now_or_never().is_none());
    manager.end(|| Error::Busy);
    assert!(matches!(ended.await, Error::Busy));
    let calls = [
        RecordedCall::Route(path("r")),
        RecordedCall::Acknowledge(primary.clone(), applied.clone()),
        RecordedCall::AcknowledgeQuorum(primary, applied),
        RecordedCall::PrimaryChanges(Some(position)),
        RecordedCall::Repositories(vs()),
        RecordedCall::UntilEnded,
    ];
    assert_eq!((manager.all_calls(), manager.calls()), (calls.into(), Vec::new()));
}
