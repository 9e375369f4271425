//! The write quorum, learners, and the copies for which writes wait.

use super::{
    replication::{LONG, Queue, paths},
    world::{World, done, node, ok, storage, storages, virtual_storage},
};
use crate::rules::{
    epoch::Generation,
    ids::{RepositoryId, Storage},
    quorum::{ReplicaSet, WriteQuorum},
};
use crate::store::{AppliedWrite, Copies, Outcome, Refused, ReplicationClaim, ReplicationResult, Store, WriteResult};
use std::{collections::BTreeSet, sync::Arc};

const ALL: [&str; 4] = ["g1", "g2", "g3", "g4"];

/// One storage for each bit.
fn subset(bits: u8) -> Vec<&'static str> {
    (0..).zip(ALL).filter(|(bit, _)| bits >> bit & 1 == 1).map(|(_, name)| name).collect()
}

async fn create(world: &World, at: &str, replicas: &[&str], assigned: &[&str]) -> RepositoryId {
    let mut new = world.new_repository(at, replicas, Some("g1"));
    new.assignments = storages(assigned).into_iter().collect();
    done("create a repository", world.store.repository_create(&new).await).repository
}

/// A write that only the primary has applied.
async fn alone(world: &World, id: RepositoryId, configured: &[&str]) -> AppliedWrite {
    let mut write = AppliedWrite::new(id, world.fence(id).await, storages(&["g1"]), Copies::MajorityOf(4));
    write.configured = storages(configured);
    write
}

/// How many copies each write needs.
async fn needed(world: &World, writes: &[AppliedWrite]) -> Vec<u32> {
    let needed = |result| {
        if let Outcome::Done(WriteResult::TooFewCopies { copies: 1, needed }) = result {
            return needed;
        }
        assert!(matches!(result, Outcome::Done(WriteResult::Acknowledged(_))), "{result:?}");
        1
    };
    ok("acknowledge", world.store.writes_acknowledge(writes).await).into_iter().flatten().map(needed).collect()
}

/// For all sets of configured, assigned and recorded storages among four.
pub async fn a_write_needs_what_the_rule_says(store: Arc<dyn Store>) {
    let world = World::new(store).await;
    for (replicas, assigned) in (1..16).step_by(2).flat_map(|replicas| (0..16).map(move |bits| (replicas, bits))) {
        let (replicas, assigned) = (subset(replicas), subset(assigned));
        let id = create(&world, &format!("{}-{}", replicas.concat(), assigned.concat()), &replicas, &assigned).await;
        let mut recorded: BTreeSet<Storage> = storages(&replicas);
        let write = alone(&world, id, &[]).await;
        let with = |bits| AppliedWrite { configured: storages(&subset(bits)), ..write.clone() };
        let writes: Vec<AppliedWrite> = (1..16).map(with).collect();
        loop {
            let rule = |write: &AppliedWrite| {
                ReplicaSet::new(&write.configured, &storages(&assigned), &recorded).needed(WriteQuorum::Majority)
            };
            let expected: Vec<u32> = writes.iter().map(rule).collect();
            assert_eq!(needed(&world, &writes).await, expected, "{recorded:?} of {replicas:?}, assigned {assigned:?}");
            if !recorded.remove(&storage("g2")) {
                break;
            }
            done("mark", world.store.replica_mark(id, &storage("g2")).await);
        }
    }
}

/// An outdated row would make it a member, and writes would need it.
pub async fn a_learner_has_no_row_until_a_copy_is_complete(store: Arc<dyn Store>) {
    let queue = Queue::new(store).await;
    let world = &queue.world;
    let id = create(world, "a", &["g1"], &["g1", "g2"]).await;
    queue.find().await;
    let claimed = queue.take_one().await;
    world.write(id, &["g1"]).await;
    assert!(queue.end(&queue.one, &claimed, &ReplicationResult::Copied).await);
    let fence = world.fence(id).await;
    done("record a copy", world.store.copy_record(id, Some(&fence), &storage("g2"), Generation(0)).await);
    assert_eq!(world.generation_of(id, "g2").await, None);
    assert!(queue.end(&queue.one, &queue.take_one().await, &ReplicationResult::Copied).await);
    assert_eq!(needed(world, &[alone(world, id, &ALL).await]).await, [2]);
}

/// Another router may have written to it.
pub async fn only_a_repository_without_writes_is_discarded(store: Arc<dyn Store>) {
    let world = World::new(store).await;
    let (empty, written) = (world.repository("empty").await, world.repository("written").await);
    world.write(written, &["g1"]).await;
    let discard = async |id| ok("discard", world.store.repository_discard(id).await);
    assert_eq!(discard(written).await, Outcome::Refused(Refused::FactsMoved));
    assert!(matches!(discard(empty).await, Outcome::Done(_)));
    assert_eq!(discard(empty).await, Outcome::NotFound);
}

fn failed(why: &str) -> ReplicationResult {
    ReplicationResult::Failed { why: why.to_owned(), pause: LONG }
}

/// Also after a failure, and after another scan.
pub async fn an_urgent_replica_goes_first_and_beyond_the_limits(store: Arc<dyn Store>) {
    let queue = Queue::new(store).await;
    let urgent = queue.repository("urgent", &["g1", "g2"]).await;
    queue.find().await;
    queue.end(&queue.one, &queue.take_one().await, &failed("no")).await;
    for at in ["running", "later"] {
        queue.repository(at, &["g1", "g2"]).await;
    }
    queue.find().await;
    let full = ReplicationClaim { per_node: 1, ..queue.claim(&queue.one, 1) };
    assert_eq!(queue.claimed(&full).await.len(), 1);
    let prioritize = async |to| ok("prioritize", queue.store().replications_prioritize(urgent, &storages(&[to])).await);
    assert_eq!([prioritize("g2").await, prioritize("g3").await, prioritize("g3").await], [false, true, false]);
    queue.find().await;
    let full = ReplicationClaim { limit: 0, ..full };
    assert_eq!(queue.claimed(&full).await, []);
    let claimed = ok("claim", queue.store().replications_claim_with_reserve(&full, 5).await);
    let (claimed, are_urgent): (Vec<_>, Vec<_>) = claimed.into_iter().unzip();
    assert_eq!((paths(&claimed), are_urgent), (vec!["urgent g3".to_owned()], vec![true]));
}

/// Claims go on.
pub async fn pauses_can_be_ended(store: Arc<dyn Store>) {
    let queue = Queue::new(store).await;
    queue.repository("a", &["g1"]).await;
    queue.find().await;
    let claimed = queue.take().await;
    queue.end(&queue.one, &claimed[0], &failed("no")).await;
    ok("resume", queue.store().replications_resume(&virtual_storage("w")).await);
    assert_eq!(queue.take().await, []);
    ok("resume", queue.store().replications_resume(&virtual_storage("v")).await);
    assert_eq!(queue.take_one().await.target, claimed[0].target);
}

/// Failed copies count, and those that writes have overtaken. Released and postponed claims do not.
pub async fn unfinished_copies_are_listed(store: Arc<dyn Store>) {
    let queue = Queue::new(store).await;
    let id = queue.repository("a", &["g1", "g2"]).await;
    queue.find().await;
    let (error, copied) = (Some("the disk is full".to_owned()), ReplicationResult::Copied);
    for (result, expected) in [
        (ReplicationResult::Released, None),
        (copied.clone(), Some((1, None))),
        (failed("the disk is full"), Some((2, error.clone()))),
        (failed(""), Some((2, error))),
    ] {
        let claimed = queue.take_one().await;
        queue.world.write(id, &["g1", "g2"]).await;
        queue.end(&queue.one, &claimed, &result).await;
        ok("resume", queue.store().replications_resume(&virtual_storage("v")).await);
        let listed = ok("list", queue.store().replications_unfinished(10).await).pop();
        assert!(
            listed.iter().all(|one| one.target == node("g3") && one.relative_path.as_str() == "a" && one.age < LONG)
        );
        assert_eq!(listed.map(|one| (one.attempts, one.error)), expected, "after {result:?}");
    }
    queue.end(&queue.one, &queue.take_one().await, &copied).await;
    assert_eq!(ok("list", queue.store().replications_unfinished(10).await), []);
}
