//! Claims of copies, and their group commit.

use super::*;
use futures_util::future::join_all;
use quorate::rules::cache::replicas::Scope;

/// Queues the replica on g2 of so many new repositories.
async fn queue(fixture: &Fixture, count: usize) {
    for number in 0..count {
        let (id, epoch) = fixture.create(&format!("r{number}"), Some("g1")).await;
        let fence = Fence { epoch: epoch.unwrap(), primary: storage("g1") };
        fixture.store.generation_increment(id, Some(&fence), &set(&["g1", "g3"])).await.unwrap();
    }
    let (virtual_storage, configured) = (VirtualStorage::new("v").unwrap(), set(&["g1", "g2", "g3"]));
    let scan = ReplicationScan { virtual_storage, configured, only: None, after: RepositoryId(0), limit: 100 };
    assert_eq!(fixture.store.replications_find(&scan).await.unwrap().queued, count as u64);
}

fn claim(fixture: &Fixture, limit: u32, per_node: u32) -> ReplicationClaim {
    let (nodes, lease) = (["g1", "g2", "g3"].map(node).into(), Duration::from_secs(300));
    ReplicationClaim { voter: fixture.voter.clone(), nodes, limit, per_node, lease }
}

/// A store that outwaits the locks of a test.
pub(crate) async fn patient_store(url: &str) -> PostgresStore {
    let limit = Duration::from_secs(60);
    let options = PostgresOptions { lock_timeout: limit, statement_timeout: limit, ..PostgresOptions::default() };
    PostgresStore::open(url, options).await.unwrap()
}

async fn claimed<const N: usize>() -> (Fixture, [ClaimedReplication; N]) {
    let mut fixture = Fixture::new().await;
    fixture.store = patient_store(&fixture.url).await;
    queue(&fixture, N).await;
    let claimed = fixture.store.replications_claim(&claim(&fixture, 100, 100)).await.unwrap();
    (fixture, claimed.try_into().unwrap())
}

/// Returns whether the copy counts, and whether its replica is then up to date.
async fn end(fixture: &Fixture, copy: &ClaimedReplication) -> (bool, bool) {
    let counts = fixture.store.replication_end(&fixture.voter, copy, &ReplicationResult::Copied).await.unwrap();
    let known = fixture.store.up_to_date(&Target::Id(copy.repository)).await.unwrap().unwrap();
    (counts, known.storages.contains(&copy.target))
}

#[tokio::test]
async fn copies_that_end_together_share_a_commit_and_each_is_announced() {
    let (fixture, copies) = claimed::<4>().await;
    let since = fixture.store.changes_since(None).await.unwrap().position;
    assert_eq!(join_all(copies.iter().map(|copy| end(&fixture, copy))).await, [(true, true); 4]);
    let commits = "SELECT count(DISTINCT xmin::text) FROM storage_repositories WHERE storage = 'g2'";
    assert_eq!(raw(&fixture.url).await.query_one(commits, &[]).await.unwrap().get::<_, i64>(0), 1);
    assert!(fixture.store.replications_count().await.unwrap().is_empty());
    let changes = fixture.store.changes_since(Some(&since)).await.unwrap().changes;
    for copy in copies {
        let scope = Scope::Repository(copy.virtual_storage, copy.relative_path);
        assert!(
            changes.iter().any(|change| change.kind == ChangeKind::Replicas && change.scope == scope),
            "{changes:?}"
        );
    }
}

#[tokio::test]
async fn a_group_makes_only_complete_copies_under_valid_claims_up_to_date() {
    let (fixture, copies) = claimed::<5>().await;
    let [_, written, reelected, expired, taken] = &copies;
    fixture.store.generation_increment(written.repository, written.fence.as_ref(), &set(&["g1", "g3"])).await.unwrap();
    let changes = format!(
        "UPDATE repositories SET primary_epoch = quorate_next_epoch() WHERE repository_id = {};
         UPDATE replications SET free_at = now() WHERE id = {};
         UPDATE replications SET incarnation = incarnation + 1 WHERE id = {}",
        reelected.repository.0, expired.id.0, taken.id.0
    );
    raw(&fixture.url).await.batch_execute(&changes).await.unwrap();
    let ended = join_all(copies.iter().map(|copy| end(&fixture, copy))).await;
    assert_eq!(ended, [(true, true), (true, false), (false, false), (false, false), (false, false)]);
}

#[tokio::test]
async fn a_locked_row_delays_only_its_own_copy() {
    for table in ["replications", "repositories", "storage_repositories"] {
        let (fixture, [locked, free]) = claimed().await;
        let holder = raw(&fixture.url).await;
        let lock = format!("BEGIN; SELECT FROM {table} WHERE repository_id = {} FOR UPDATE", locked.repository.0);
        holder.batch_execute(&lock).await.unwrap();
        let (ended, ()) = tokio::join!(end(&fixture, &locked), async {
            assert_eq!(end(&fixture, &free).await, (true, true), "{table}");
            holder.batch_execute("ROLLBACK").await.unwrap();
        });
        assert_eq!(ended, (true, true), "{table}");
    }
}

#[tokio::test]
async fn a_copy_that_cannot_be_recorded_fails_alone() {
    let (fixture, [colliding, other]) = claimed().await;
    let (owner, _) = fixture.create("foreign", None).await;
    let take_path = format!(
        "DELETE FROM storage_repositories WHERE repository_id = {} AND storage = 'g2';
         UPDATE storage_repositories SET relative_path = '{}' WHERE repository_id = {} AND storage = 'g2'",
        colliding.repository.0, colliding.relative_path, owner.0
    );
    raw(&fixture.url).await.batch_execute(&take_path).await.unwrap();
    let failing = fixture.store.replication_end(&fixture.voter, &colliding, &ReplicationResult::Copied);
    let (failed, ended) = tokio::join!(failing, end(&fixture, &other));
    assert!(failed.is_err());
    assert_eq!(ended, (true, true));
}

#[tokio::test]
async fn a_copy_is_recorded_while_a_move_waits_for_a_lock() {
    let (fixture, [copy]) = claimed().await;
    let (holder, observer) = (raw(&fixture.url).await, raw(&fixture.url).await);
    holder.batch_execute("BEGIN; SELECT quorate_moves_lock()").await.unwrap();
    let (advanced, ()) = tokio::join!(fixture.store.placement_store().unwrap().moves_advance(&[]), async {
        until(&observer, WAITING, 1).await;
        assert_eq!(end(&fixture, &copy).await, (true, true));
        holder.batch_execute("ROLLBACK").await.unwrap();
    });
    assert_eq!(advanced.unwrap(), Outcome::Done(0));
}

#[tokio::test]
async fn racing_stores_claim_no_replica_twice_and_keep_the_limit_of_a_node() {
    let fixture = Fixture::new().await;
    queue(&fixture, 12).await;
    let (mut stores, wanted) = (Vec::new(), claim(&fixture, 2, 5));
    for _ in 0..4 {
        stores.push(patient_store(&fixture.url).await);
    }
    let claimed = join_all(stores.iter().map(|store| store.replications_claim(&wanted))).await;
    let ids: Vec<_> = claimed.into_iter().flat_map(Result::unwrap).map(|copy| copy.id).collect();
    assert_eq!((ids.len(), BTreeSet::from_iter(&ids).len()), (5, 5));
}

#[tokio::test]
async fn a_node_at_its_limit_hides_no_replica_of_another_node() {
    let fixture = Fixture::new().await;
    queue(&fixture, 4).await;
    let last = "UPDATE replications SET target = 'g4' WHERE id = (SELECT min(id) FROM replications)";
    raw(&fixture.url).await.batch_execute(last).await.unwrap();
    let mut wanted = claim(&fixture, 8, 1);
    wanted.nodes.insert(node("g4"));
    let claimed = fixture.store.replications_claim(&wanted).await.unwrap();
    let ends: Vec<_> = claimed.iter().map(|copy| (copy.source.as_str(), copy.target.as_str())).collect();
    assert_eq!(ends, [("g1", "g2"), ("g3", "g4")]);
}
