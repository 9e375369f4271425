//! The queue of replicas that need data, beside a Praefect that works on its own queue.

use super::{
    praefect::{Incremented, Praefect},
    *,
};

/// Adds a job, as Praefect does after a write that a replica missed.
const ENQUEUE: &str = "
WITH named AS (
    SELECT r.*, concat_ws('|', r.virtual_storage, $2::text, r.relative_path) AS key FROM repositories r WHERE repository_id = $1
), known AS (
    INSERT INTO replication_queue_lock (id) SELECT key FROM named ON CONFLICT (id) DO UPDATE SET id = excluded.id RETURNING id
)
INSERT INTO replication_queue (lock_id, job, meta)
SELECT known.id, jsonb_build_object('change', 'update', 'virtual_storage', virtual_storage, 'relative_path', relative_path,
    'replica_path', replica_path, 'repository_id', repository_id, 'source_node_storage', 'g1',
    'target_node_storage', $2::text, 'params', NULL), '{\"correlation_id\": \"x\"}'
FROM named, known";

/// Takes the oldest job of each free lock of a storage.
const DEQUEUE: &str = "
WITH free AS (
    SELECT id FROM replication_queue_lock WHERE starts_with(id, 'v|' || $1::text || '|') AND acquired = false
    FOR UPDATE SKIP LOCKED
), oldest AS (
    SELECT DISTINCT ON (q.lock_id, q.job ->> 'change') q.id FROM replication_queue q JOIN free ON free.id = q.lock_id
    WHERE q.state = ANY ('{ready,failed}')
      AND q.lock_id NOT IN (SELECT lock_id FROM replication_queue_job_lock)
    ORDER BY q.lock_id, q.job ->> 'change', q.created_at
), begun AS (
    UPDATE replication_queue SET state = 'in_progress', attempt = attempt - 1, updated_at = now() AT TIME ZONE 'UTC'
    WHERE id IN (SELECT id FROM oldest) RETURNING id, lock_id
), stamped AS (
    INSERT INTO replication_queue_job_lock (job_id, lock_id) SELECT id, lock_id FROM begun
), locked AS (
    UPDATE replication_queue_lock SET acquired = true WHERE id IN (SELECT lock_id FROM begun)
)
SELECT id FROM begun ORDER BY id";

/// Ends a job successfully.
const ACKNOWLEDGE: &str = "
WITH ended AS (
    SELECT id, lock_id FROM replication_queue WHERE id = $1 AND state = 'in_progress' FOR UPDATE
), unlocked AS (
    DELETE FROM replication_queue_job_lock WHERE job_id IN (SELECT id FROM ended)
), gone AS (
    DELETE FROM replication_queue WHERE id IN (SELECT id FROM ended)
)
UPDATE replication_queue_lock SET acquired = false WHERE id IN (SELECT lock_id FROM ended)";

/// Gives up the jobs of processes that ended, those without a sign of life for a minute.
const GIVE_UP: &str = "
WITH stale AS (
    DELETE FROM replication_queue_job_lock WHERE triggered_at < now() AT TIME ZONE 'UTC' - interval '60 seconds'
    RETURNING job_id, lock_id
), failed AS (
    UPDATE replication_queue SET state = 'failed' WHERE id IN (SELECT job_id FROM stale) AND attempt > 0
), gone AS (
    DELETE FROM replication_queue WHERE id IN (SELECT job_id FROM stale) AND attempt = 0
)
UPDATE replication_queue_lock SET acquired = false WHERE id IN (SELECT lock_id FROM stale)";

const LONG: Duration = Duration::from_secs(300);

struct Beside {
    fixture: Fixture,
    praefect: Praefect,
}

impl Beside {
    async fn new() -> Beside {
        let mut settings = Settings::of(Profile::Praefect);
        settings.voter_ttl = Duration::from_secs(120);
        let fixture = Fixture::with(&settings).await;
        let praefect = Praefect::new(&fixture.url, "praefect").await;
        Beside { fixture, praefect }
    }
    fn queue(&self) -> &dyn ReplicationStore {
        self.fixture.store.replication_store().unwrap()
    }
    /// Creates a repository on three storages, whose replica on `g3` is outdated.
    async fn outdated(&self, path: &str) -> i64 {
        let id = self.praefect.create("v", path, Some("g1"), &["g1", "g2", "g3"]).await;
        self.praefect.increment(id, &["g1", "g2"]).await;
        id
    }
    async fn find(&self) -> u64 {
        let scan = ReplicationScan {
            virtual_storage: VirtualStorage::new("v").unwrap(),
            configured: set(&["g1", "g2", "g3"]),
            only: None,
            after: RepositoryId(0),
            limit: 1_000,
        };
        self.queue().replications_find(&scan).await.unwrap().queued
    }
    async fn claim(&self, lease: Duration) -> Vec<ClaimedReplication> {
        let nodes = ["g1", "g2", "g3"].into_iter().map(node).collect();
        let claim = ReplicationClaim { voter: self.fixture.voter.clone(), nodes, limit: 10, per_node: 10, lease };
        self.queue().replications_claim(&claim).await.unwrap()
    }
    async fn end(&self, claimed: &ClaimedReplication, result: ReplicationResult) -> bool {
        self.queue().replication_end(&self.fixture.voter, claimed, &result).await.unwrap()
    }
    async fn enqueue(&self, id: i64) {
        self.praefect.client.execute(ENQUEUE, &[&id, &"g3"]).await.unwrap();
    }
    async fn dequeue(&self) -> Vec<i64> {
        self.praefect.client.query(DEQUEUE, &[&"g3"]).await.unwrap().iter().map(|row| row.get(0)).collect()
    }
    async fn acknowledge(&self, job: i64) {
        self.praefect.client.execute(ACKNOWLEDGE, &[&job]).await.unwrap();
    }
    /// State, attempts and path of each job, and the numbers of held locks.
    async fn jobs(&self) -> (Vec<String>, i64, i64) {
        let jobs = "SELECT concat_ws(' ', state, attempt, job ->> 'relative_path') FROM replication_queue ORDER BY id";
        let locks = "SELECT (SELECT count(*) FROM replication_queue_lock WHERE acquired),
                            (SELECT count(*) FROM replication_queue_job_lock)";
        let jobs = self.praefect.client.query(jobs, &[]).await.unwrap();
        let locks = self.praefect.client.query_one(locks, &[]).await.unwrap();
        (jobs.iter().map(|row| row.get(0)).collect(), locks.get(0), locks.get(1))
    }
}

fn jobs(jobs: &[&str], locks: i64) -> (Vec<String>, i64, i64) {
    (jobs.iter().map(|job| (*job).to_owned()).collect(), locks, locks)
}

#[tokio::test]
async fn a_praefect_takes_what_quorate_queued_and_nothing_twice() {
    let beside = Beside::new().await;
    beside.outdated("a").await;
    assert_eq!((beside.find().await, beside.find().await), (1, 0));
    assert_eq!(beside.jobs().await, jobs(&["ready 3 a"], 0));
    let taken = beside.dequeue().await;
    assert_eq!(taken.len(), 1);
    assert_eq!(beside.claim(LONG).await, [], "the Praefect is working on it");
    beside.acknowledge(taken[0]).await;
    // It copied nothing, so there is still work.
    let claimed = beside.claim(LONG).await;
    assert_eq!(claimed.len(), 1);
    assert_eq!(beside.jobs().await, jobs(&["in_progress 3 a"], 1));
    assert_eq!(beside.dequeue().await, [0; 0], "quorate is working on it");
    assert!(beside.end(&claimed[0], ReplicationResult::Copied).await);
    assert_eq!(beside.jobs().await, jobs(&[], 0));
}

#[tokio::test]
async fn quorate_takes_what_a_praefect_queued() {
    let beside = Beside::new().await;
    let id = beside.outdated("a").await;
    beside.enqueue(id).await;
    beside.enqueue(id).await;
    assert_eq!(beside.find().await, 1);
    assert_eq!(beside.jobs().await, jobs(&["ready 3 a", "ready 3 a"], 0), "a queued job is not queued again");
    let claimed = beside.claim(LONG).await;
    assert_eq!(beside.jobs().await, jobs(&["in_progress 3 a", "ready 3 a"], 1));
    assert_eq!(beside.dequeue().await, [0; 0], "the other job is for the same replica");
    assert!(beside.end(&claimed[0], ReplicationResult::Copied).await);
    assert_eq!(beside.jobs().await, jobs(&[], 0), "one copy serves both");
    assert_eq!(beside.fixture.store.replication_store().unwrap().replications_count().await.unwrap().len(), 0);
}

#[tokio::test]
async fn other_jobs_are_left_to_praefect() {
    let beside = Beside::new().await;
    let id = beside.outdated("a").await;
    beside.praefect.delete_replica_later(id, "g3").await;
    assert_eq!((beside.find().await, beside.claim(LONG).await), (0, Vec::new()));
    assert_eq!(beside.jobs().await, jobs(&["ready 3 a"], 0));
}

#[tokio::test]
async fn failed_and_released_jobs_can_be_taken_by_a_praefect() {
    let beside = Beside::new().await;
    beside.outdated("a").await;
    beside.find().await;
    let claimed = beside.claim(LONG).await;
    assert!(beside.end(&claimed[0], ReplicationResult::Released).await);
    assert_eq!(beside.jobs().await, jobs(&["ready 3 a"], 0));
    let failed = || ReplicationResult::Failed { why: "disk full".to_owned(), pause: Duration::ZERO };
    for left in ["failed 2 a", "failed 1 a"] {
        let claimed = beside.claim(LONG).await;
        assert!(beside.end(&claimed[0], failed()).await);
        assert_eq!(beside.jobs().await, jobs(&[left], 0));
    }
    let claimed = beside.claim(LONG).await;
    assert!(beside.end(&claimed[0], failed()).await);
    assert_eq!(beside.jobs().await, jobs(&[], 0), "its attempts are used up");
    assert_eq!(beside.claim(LONG).await[0].attempt, 4, "quorate tries again");
    assert_eq!(beside.jobs().await, jobs(&["in_progress 3 a"], 1));
}

#[tokio::test]
async fn claims_and_job_locks_end_at_the_same_time() {
    let beside = Beside::new().await;
    beside.outdated("a").await;
    beside.find().await;
    let claimed = beside.claim(LONG).await;
    beside.praefect.client.execute(GIVE_UP, &[]).await.unwrap();
    assert_eq!(beside.jobs().await, jobs(&["in_progress 3 a"], 1), "the claim lasts longer than a minute");
    let ids = BTreeSet::from([claimed[0].id]);
    let lease = Duration::from_millis(50);
    assert_eq!(beside.queue().replications_renew(&beside.fixture.voter, &ids, lease).await.unwrap(), ids);
    let over = "SELECT count(*) FROM replications WHERE free_at < now() - interval '1 millisecond'";
    until(&beside.praefect.client, over, 1).await;
    beside.praefect.client.execute(GIVE_UP, &[]).await.unwrap();
    let taken = beside.dequeue().await;
    assert_eq!(taken.len(), 1);
    assert!(!beside.end(&claimed[0], ReplicationResult::Copied).await);
    assert_eq!(beside.claim(LONG).await, [], "the job belongs to the Praefect now");
    assert_eq!(beside.jobs().await, jobs(&["in_progress 2 a"], 1));
}

#[tokio::test]
async fn claims_and_pauses_end_when_the_clock_is_set_back() {
    let fixture = Fixture::with(&Settings::of(Profile::Default)).await;
    let beside = Beside { praefect: Praefect::new(&fixture.url, "praefect").await, fixture };
    beside.outdated("a").await;
    beside.find().await;
    let run = async |sql| beside.praefect.client.batch_execute(sql).await.unwrap();
    let claim_after_step = async || {
        assert_eq!(beside.claim(LONG).await, []);
        run("UPDATE replications SET free_at = free_at + interval '1 hour', set_at = set_at + interval '1 hour'").await;
        beside.claim(LONG).await.pop().expect("a claim")
    };
    let forget_stamp = "UPDATE replications SET set_at = NULL";
    beside.claim(LONG).await;
    let claimed = claim_after_step().await;
    run(forget_stamp).await;
    beside.queue().replications_renew(&beside.fixture.voter, &[claimed.id].into(), LONG).await.unwrap();
    let claimed = claim_after_step().await;
    run(forget_stamp).await;
    assert!(beside.end(&claimed, ReplicationResult::Failed { why: "disk full".to_owned(), pause: LONG }).await);
    claim_after_step().await;
}

#[tokio::test]
async fn jobs_of_a_dead_praefect_are_taken_over() {
    let beside = Beside::new().await;
    let id = beside.outdated("a").await;
    beside.enqueue(id).await;
    beside.find().await;
    assert_eq!(beside.dequeue().await.len(), 1);
    assert_eq!(beside.claim(LONG).await, []);
    let dead = "UPDATE replication_queue_job_lock SET triggered_at = triggered_at - interval '2 minutes'";
    beside.praefect.client.execute(dead, &[]).await.unwrap();
    assert_eq!(beside.claim(LONG).await.len(), 1);
    assert_eq!(beside.jobs().await, jobs(&["in_progress 2 a"], 1));
}

/// The claim reads the repository, its deletion marks, and its replicas. A write is acknowledged in between, after which no
/// replica has the generation that the claim read.
#[tokio::test]
async fn a_replica_is_claimed_although_a_write_is_acknowledged_meanwhile() {
    let beside = Beside::new().await;
    let id = beside.outdated("a").await;
    beside.find().await;
    let limit = Duration::from_secs(60);
    let patient = PostgresOptions { lock_timeout: limit, statement_timeout: limit, ..PostgresOptions::default() };
    let beside = Beside {
        fixture: Fixture {
            store: PostgresStore::connect(&beside.fixture.url, patient).await.unwrap(),
            ..beside.fixture
        },
        ..beside
    };
    let (mut holder, other) = (raw(&beside.fixture.url).await, raw(&beside.fixture.url).await);
    let marks = holder.transaction().await.unwrap();
    marks.batch_execute("LOCK TABLE replication_queue").await.unwrap();
    let (claimed, ()) = tokio::join!(beside.claim(LONG), async {
        until(&other, WAITING, 1).await;
        assert_eq!(beside.praefect.increment(id, &["g1", "g2"]).await, Incremented::To(2));
        marks.rollback().await.unwrap();
    });
    assert_eq!(claimed.iter().map(|one| &one.source).collect::<Vec<_>>(), [&storage("g1")]);
}

/// Both work on the queue until it is empty. No replica is ever copied by both at one time.
#[tokio::test]
async fn a_praefect_and_quorate_share_the_work() {
    let beside = Beside::new().await;
    let mut ids = Vec::new();
    for number in 0..30 {
        ids.push(beside.outdated(&format!("r{number}")).await);
    }
    assert_eq!(beside.find().await, 30);
    let (mut by_praefect, mut by_quorate) = (0, 0);
    let clash = "SELECT count(*) FROM replication_queue_job_lock GROUP BY lock_id HAVING count(*) > 1";
    while by_praefect + by_quorate < 30 {
        let limited = async {
            let claim = ReplicationClaim {
                voter: beside.fixture.voter.clone(),
                nodes: ["g1", "g2", "g3"].into_iter().map(node).collect(),
                limit: 3,
                per_node: 3,
                lease: LONG,
            };
            beside.queue().replications_claim(&claim).await.unwrap()
        };
        let (claimed, taken) = tokio::join!(limited, beside.dequeue());
        assert!(beside.praefect.client.query(clash, &[]).await.unwrap().is_empty());
        for one in &claimed {
            assert!(beside.end(one, ReplicationResult::Copied).await);
            by_quorate += 1;
        }
        for job in taken {
            let row = "SELECT (job ->> 'repository_id')::bigint, job ->> 'relative_path' FROM replication_queue WHERE id = $1";
            let row = beside.praefect.client.query_one(row, &[&job]).await.unwrap();
            beside.praefect.set_generation(row.get(0), "g3", row.get(1), 1).await;
            beside.acknowledge(job).await;
            by_praefect += 1;
        }
    }
    assert_eq!(beside.jobs().await, jobs(&[], 0));
    assert_eq!((beside.claim(LONG).await, beside.find().await), (Vec::new(), 0));
    for id in ids {
        let facts = beside.fixture.facts(RepositoryId(id)).await.facts;
        assert!(facts.replicas.iter().all(|replica| Some(replica.generation) == facts.generation), "{facts:?}");
    }
}
