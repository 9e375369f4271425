//! The queue of replicas that need data.

use super::support::{Database, create, lan, node, repository, set, v};
use quorate::{
    rules::ids::RepositoryId,
    store::{ReplicationClaim, ReplicationResult, ReplicationScan, ReplicationStore},
};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(300);

#[tokio::test]
async fn claims_and_pauses_end_when_the_clock_is_set_back() {
    let database = Database::new();
    let (store, voter) = database.started(&lan()).await;
    create(&store, &repository("a")).await;
    let run = |sql| database.hand().run(sql);
    run("DELETE FROM storage_repositories WHERE storage = 'g3'");
    let configured = set(&["g1", "g2", "g3"]);
    let scan = ReplicationScan { virtual_storage: v(), configured, only: None, after: RepositoryId(0), limit: 10 };
    store.replications_find(&scan).await.unwrap();
    let nodes = ["g1", "g2", "g3"].map(node).into();
    let claim = ReplicationClaim { voter: voter.clone(), nodes, limit: 10, per_node: 10, lease: LONG };
    let claim_after_step = async || {
        assert_eq!(store.replications_claim(&claim).await.unwrap(), []);
        run("UPDATE replications SET free_at = free_at + 3600000, set_at = set_at + 3600000");
        store.replications_claim(&claim).await.unwrap().pop().expect("a claim")
    };
    let forget_stamp = "UPDATE replications SET set_at = NULL";
    store.replications_claim(&claim).await.unwrap();
    let claimed = claim_after_step().await;
    run(forget_stamp);
    store.replications_renew(&voter, &[claimed.id].into(), LONG).await.unwrap();
    let claimed = claim_after_step().await;
    run(forget_stamp);
    let failed = ReplicationResult::Failed { why: "disk full".to_owned(), pause: LONG };
    assert!(store.replication_end(&voter, &claimed, &failed).await.unwrap());
    claim_after_step().await;
}
