//! Writers do not deadlock, also on a database that Praefect uses: the row of a repository is locked before its
//! replicas, assignments and marks, and a writer with another order does not wait.

use super::{
    bulk_failover::{batch, won},
    praefect::Praefect,
    *,
};

/// Foreign changes of a replica, an assignment or a mark while another transaction holds the repository's row.
const CHANGES: [&str; 4] = [
    "UPDATE storage_repositories SET generation = 1 WHERE storage = 'g3'",
    "DELETE FROM storage_repositories WHERE storage = 'g2'",
    "DELETE FROM repository_assignments WHERE storage = 'g2'",
    "INSERT INTO replication_queue (job) SELECT jsonb_build_object('change', 'delete_replica', 'virtual_storage',
         virtual_storage, 'relative_path', relative_path, 'repository_id', repository_id, 'target_node_storage', 'g2')
     FROM repositories",
];

/// The row is held by an increment that has not reached the replicas yet. A decision based on older facts is lost,
/// alone or in a batch; the next one is committed.
#[tokio::test]
async fn a_foreign_change_does_not_wait_for_the_repository_and_raises_its_facts_version() {
    for change in CHANGES {
        let fixture = Fixture::new().await;
        let (id, _) = fixture.create("r", Some("g1")).await;
        let (other_id, _) = fixture.create("s", Some("g1")).await;
        let (mut holder, other) = (raw(&fixture.url).await, raw(&fixture.url).await);
        let (before, batch_before) = (fixture.facts(id).await, batch(&fixture).await);
        let increment = holder.transaction().await.unwrap();
        increment.batch_execute("SELECT FROM repositories FOR UPDATE").await.unwrap();
        let reported = "SELECT count(*) FROM changes WHERE kind = 'primaries'";
        let announced: i64 = other.query_one(reported, &[]).await.unwrap().get(0);
        let changed = tokio::time::timeout(Duration::from_secs(10), other.batch_execute(change)).await;
        changed.unwrap_or_else(|_| panic!("it waits for the repository: {change}")).unwrap();
        let now: i64 = other.query_one(reported, &[]).await.unwrap().get(0);
        assert_eq!(now, announced + 2, "the holder may be an election: {change}");
        increment.batch_execute("UPDATE storage_repositories SET verified_at = now()").await.unwrap();
        increment.rollback().await.unwrap();

        let lost = fixture.store.primary_cas(&fixture.proposal(&before, "late", Some("g1"))).await.unwrap();
        assert_eq!(lost, CasOutcome::Lost, "{change}");
        assert_eq!(won(&fixture, &batch_before).await, [], "{change}");
        assert_eq!(won(&fixture, &batch(&fixture).await).await, [id, other_id], "{change}");
        let left: i64 = other.query_one("SELECT count(*) FROM pending_facts", &[]).await.unwrap().get(0);
        assert_eq!(left, 0, "the pending facts were applied");
    }
}

#[tokio::test]
async fn writes_do_not_wait_for_the_locked_repository_of_another_one() {
    let fixture = Fixture::new().await;
    let (mut writes, mut ids) = (Vec::new(), Vec::new());
    for path in ["held", "free"] {
        let (id, epoch) = fixture.create(path, Some("g1")).await;
        let fence = Fence { epoch: epoch.unwrap(), primary: storage("g1") };
        writes.push(AppliedWrite::new(id, fence, set(&["g1", "g2", "g3"]), Copies::AtLeast(1)));
        ids.push(id.0);
    }
    let mut holder = raw(&fixture.url).await;
    let held = holder.transaction().await.unwrap();
    held.execute("SELECT FROM repositories WHERE repository_id = $1 FOR UPDATE", &[&ids[0]]).await.unwrap();
    let results = fixture.store.writes_acknowledge(&writes).await.unwrap().unwrap();
    assert_eq!(results[0], Outcome::Done(WriteResult::Locked));
    assert!(matches!(results[1], Outcome::Done(WriteResult::Acknowledged(done)) if done.generation == Generation(1)));
    held.rollback().await.unwrap();
    let results = fixture.store.writes_acknowledge(&writes).await.unwrap().unwrap();
    assert!(matches!(results[0], Outcome::Done(WriteResult::Acknowledged(done)) if done.generation == Generation(1)));
}

/// A Praefect's mark does not lock the repository either while another writer holds it, and there is one for each path.
#[tokio::test]
async fn a_mark_that_a_praefect_sets_at_the_same_time_is_no_error() {
    let fixture = Fixture::new().await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let (mut holder, mut praefect, other) = (raw(&fixture.url).await, raw(&fixture.url).await, raw(&fixture.url).await);
    let held = holder.transaction().await.unwrap();
    held.batch_execute("SELECT FROM repositories FOR UPDATE").await.unwrap();
    let marking = praefect.transaction().await.unwrap();
    marking.batch_execute(CHANGES[3]).await.unwrap();
    held.rollback().await.unwrap();
    let g2 = storage("g2");
    let (marked, ()) = tokio::join!(fixture.store.replica_mark(id, &g2), async {
        until(&other, WAITING, 1).await;
        marking.commit().await.unwrap();
    });
    assert_eq!(marked.unwrap(), Outcome::Done(()));

    let earlier = "UPDATE replication_queue SET job = jsonb_set(job, '{repository_id}', '99')";
    other.batch_execute(earlier).await.unwrap();
    let refused = fixture.store.replica_mark(id, &g2).await.unwrap();
    assert_eq!(refused, Outcome::Refused(Refused::DeletionPending), "of an earlier repository of the same path");
}

const OURS: &str = "quorate_generation_increment";

fn path(id: i64) -> &'static str {
    if id == 1 { "led" } else { "never elected" }
}

/// Praefect's increments lock the repository first; its replication and cleanup lock the replica first.
#[tokio::test]
async fn writers_of_praefect_and_quorate_do_not_deadlock() {
    let url = super::adoption::left_by_a_praefect().await;
    connect(&url).await.settings_seed(&Settings::of(Profile::Praefect)).await.unwrap();
    let writers = (0..12).map(|writer| {
        let url = url.clone();
        tokio::spawn(async move {
            let praefect = Praefect::new(&url, "p1").await;
            for turn in 0..40 {
                let id = 1 + (writer + turn) % 2;
                match writer % 4 {
                    0 | 1 => {
                        praefect.increment(id, &["g1", "g2", "g3"]).await;
                    }
                    2 => praefect.set_generation(id, "g3", path(id), 2 + turn).await,
                    // Uses a session without our time limits, because the machine may be busy.
                    _ => praefect
                        .client
                        .batch_execute(&format!("SELECT {OURS}({id}, NULL, NULL, '[\"g2\"]')"))
                        .await
                        .unwrap(),
                }
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("no statement fails");
    }
}

/// An increment that raises all replicas updates each row once, as before adoption, and reports no change.
#[tokio::test]
async fn praefects_increment_writes_no_more_rows_than_before() {
    let fixture = Fixture::new().await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let praefect = Praefect::new(&fixture.url, "p1").await;
    let before = fixture.facts(id).await.facts.facts_version.0;
    let reported = "SELECT count(*) FROM changes";
    let announced: i64 = praefect.client.query_one(reported, &[]).await.unwrap().get(0);
    for _ in 0..5 {
        praefect.increment(id.0, &["g1", "g2", "g3"]).await;
    }
    assert_eq!(fixture.facts(id).await.facts.facts_version.0, before + 5, "each increment wrote the row once");
    assert_eq!(praefect.client.query_one(reported, &[]).await.unwrap().get::<_, i64>(0), announced);
    praefect.increment(id.0, &["g1", "g2"]).await;
    assert!(praefect.client.query_one(reported, &[]).await.unwrap().get::<_, i64>(0) > announced, "g3 is outdated");
}
