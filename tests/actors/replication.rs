//! Replicas that missed writes are brought up to date with the application's transfer.

use crate::world::{LIMIT, World, ms, node, path, storage, verdict, vs, write};
use quorate::{
    Error, Supervisor,
    replication::{
        CancelReason, NoNodeProtocol, Replication, ReplicationEvent, ReplicationHandle, ReplicationOptions,
        TransferError,
    },
    rules::{
        epoch::Generation,
        health::{
            Verdict,
            evidence::{Evidence, Hard},
        },
        ids::{RepositoryId, Storage},
        settings::Profile,
    },
    store::{ChangeFeed, NewRepository, Outcome, RepositoryStore, StoreErrorKind, StoreOp},
    telemetry::{
        Meter, Recorder,
        metrics::{self, Metric},
    },
    testing::wait,
};
use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{sync::broadcast, time::Instant};

pub(crate) const DEAD: Evidence = Evidence::Hard(Hard::Refused);
/// Less than the time after which an abandoned claim expires.
pub(crate) const PROMPTLY: Duration = Duration::from_secs(6);

type Copied = Result<(), TransferError>;

pub(crate) async fn succeeds(_: Replication<u64>) -> Copied {
    Ok(())
}

/// Never ends, like a transfer from a node that hangs. Counts in `running` while it runs.
pub(crate) fn hangs(running: &Arc<AtomicUsize>) -> impl Fn(Replication<u64>) -> HangingTransfer + Send + Sync + use<> {
    let running = Arc::clone(running);
    move |_| {
        running.fetch_add(1, Ordering::SeqCst);
        HangingTransfer(Arc::clone(&running))
    }
}

pub(crate) struct HangingTransfer(Arc<AtomicUsize>);

impl Future for HangingTransfer {
    type Output = Copied;
    fn poll(self: std::pin::Pin<&mut Self>, _: &mut std::task::Context<'_>) -> std::task::Poll<Copied> {
        std::task::Poll::Pending
    }
}

impl Drop for HangingTransfer {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Starts replication with a function as transfer.
pub(crate) async fn replicate<F, R>(on: &Supervisor<u64>, transfer: F) -> ReplicationHandle
where
    F: Fn(Replication<u64>) -> R + Send + Sync + 'static,
    R: Future<Output = Copied> + Send + 'static,
{
    on.start_replication(Arc::new(transfer), ReplicationOptions::default()).await.unwrap()
}

pub(crate) async fn up_to_date(world: &World, at: &str) -> BTreeSet<Storage> {
    world.store.up_to_date(&path(at)).await.unwrap().unwrap().storages.as_ref().clone()
}

pub(crate) async fn heals(world: &World, at: &str, limit: Duration) {
    let all = ["g1", "g2", "g3"].map(storage).into();
    let what = format!("all replicas of {at} are up to date");
    wait::until_async(&what, limit, async || up_to_date(world, at).await == all).await;
}

/// A repository on all nodes with primary `g1`. Its replica on `g3` missed a write.
pub(crate) async fn outdated_on_g3(world: &World, on: &Supervisor<u64>, at: &str) -> RepositoryId {
    let mut new = NewRepository::new(vs(), at.parse().unwrap(), ["g1", "g2", "g3"].map(storage).to_vec());
    new.primary = Some(storage("g1"));
    let Outcome::Done(created) = world.store.repository_create(&new).await.unwrap() else { panic!("not created") };
    assert_eq!(write(on, &path(at), &["g1", "g2"]).await.unwrap(), Generation(1));
    created.repository
}

/// Waits for an event for which `pick` returns a value.
async fn event<T>(
    events: &mut broadcast::Receiver<ReplicationEvent>,
    pick: impl Fn(ReplicationEvent) -> Option<T>,
) -> T {
    wait::within("the event", LIMIT, async {
        loop {
            if let Some(found) = pick(events.recv().await.unwrap()) {
                return found;
            }
        }
    })
    .await
}

pub(crate) async fn cancelled(events: &mut broadcast::Receiver<ReplicationEvent>) -> CancelReason {
    event(events, |event| match event {
        ReplicationEvent::Cancelled { why, .. } => Some(why),
        _ => None,
    })
    .await
}

#[actix::test]
async fn a_replica_that_missed_a_write_is_brought_up_to_date_from_the_primary() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&seen);
    let transfer = move |replication: Replication<u64>| {
        log.lock().unwrap().push(replication);
        async { Ok(()) }
    };
    let replication = replicate(&one, transfer).await;
    let mut events = replication.events();
    let id = outdated_on_g3(&world, &one, "r").await;
    heals(&world, "r", PROMPTLY).await;

    let primary = one.primary(&path("r")).await.unwrap();
    let asked = seen.lock().unwrap().remove(0);
    assert_eq!((asked.repository, asked.relative_path.as_str(), asked.attempt), (id, "r", 1));
    assert_eq!((asked.source.storage(), asked.target.node()), (&storage("g1"), &node("g3")));
    assert_eq!((asked.generation, asked.primary()), (Generation(1), Some(primary)));
    let copied = event(&mut events, |event| match event {
        ReplicationEvent::Copied { replica, .. } => Some(replica.target.clone()),
        _ => None,
    });
    assert_eq!(copied.await, storage("g3"));
    let mut progress = replication.progress();
    let is_done = |now: &quorate::replication::ReplicationProgress| now.copied == 1 && now.queued.is_empty();
    let done = wait::within("the progress shows it", LIMIT, progress.wait_for(is_done)).await.unwrap().clone();
    assert_eq!((done.running, done.failed, done.cancelled, done.last_failures.len()), (0, 0, 0, 0));
    assert!(seen.lock().unwrap().is_empty(), "copied once");
}

/// The source of the first copy to `g3`, and the primary if that must be used instead.
async fn sources_for_g3(on: &Supervisor<u64>) -> (Storage, Option<Storage>) {
    let (sender, mut asked) = broadcast::channel(16);
    let transfer = move |Replication { source, active_primary, target, .. }| {
        if *target.storage() == storage("g3") {
            _ = sender.send((source.storage().clone(), active_primary.map(|node| node.storage().clone())));
        }
        std::future::pending()
    };
    replicate(on, transfer).await;
    wait::within("a copy to g3", LIMIT, asked.recv()).await.unwrap()
}

#[actix::test]
async fn nothing_is_copied_from_a_primary_that_was_voted_down() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    outdated_on_g3(&world, &one, "r").await;
    one.pause_failover(LIMIT, "operator", "g1 shall stay primary").await.unwrap();
    world.node("g1").answers(DEAD);
    verdict(&one, "g1", Verdict::Unhealthy).await;
    assert_eq!(sources_for_g3(&one).await, (storage("g2"), None));
}

#[actix::test]
async fn nothing_is_copied_from_a_primary_that_has_lost_its_data() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    outdated_on_g3(&world, &one, "r").await;
    one.pause_failover(LIMIT, "operator", "g1 shall stay primary").await.unwrap();
    one.storage_lost(&node("g1")).await.unwrap();
    assert_eq!(sources_for_g3(&one).await, (storage("g2"), None));
}

#[actix::test]
async fn a_node_that_returns_gets_what_it_missed() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let replication = replicate(&one, succeeds).await;
    world.node("g3").answers(DEAD);
    verdict(&one, "g3", Verdict::Unhealthy).await;
    for at in ["r1", "r2", "r3"] {
        outdated_on_g3(&world, &one, at).await;
    }
    let mut progress = replication.progress();
    let waits = progress.wait_for(|now| now.queued.get(&node("g3")) == Some(&3));
    assert_eq!(
        wait::within("all are queued", LIMIT, waits).await.unwrap().running,
        0,
        "nothing is sent to a dead node"
    );
    world.node("g3").answers(Evidence::Serving);
    verdict(&one, "g3", Verdict::Healthy).await;
    for at in ["r1", "r2", "r3"] {
        heals(&world, at, ms(5_000)).await;
    }
}

#[actix::test]
async fn a_replica_is_created_on_each_assigned_storage() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    // Without assignments all configured storages host it.
    world.repository("everywhere", &["g1"]).await;
    let mut new = NewRepository::new(vs(), "assigned".parse().unwrap(), vec![storage("g1")]);
    (new.primary, new.assignments) = (Some(storage("g1")), vec![storage("g1")]);
    one.repository_create(&new).await.unwrap();
    replicate(&one, succeeds).await;
    heals(&world, "everywhere", PROMPTLY).await;
    assert_eq!(up_to_date(&world, "assigned").await, [storage("g1")].into());
    let hosts = one.replication_factor_set(&path("assigned"), 2).await.unwrap();
    wait::until_async("it has two replicas", PROMPTLY, async || up_to_date(&world, "assigned").await == hosts).await;
}

#[actix::test]
async fn two_supervisors_share_the_work_and_copy_nothing_twice() {
    let world = World::new(Profile::Default);
    let supervisors = [world.supervisor("s1").await, world.supervisor("s2").await];
    for number in 0..60 {
        outdated_on_g3(&world, &supervisors[0], &format!("r{number}")).await;
    }
    let (copies, running, most) =
        (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let mut replications = Vec::new();
    for supervisor in &supervisors {
        let (copies, running, most) = (copies.clone(), running.clone(), most.clone());
        let transfer = move |replication: Replication<u64>| {
            let (copies, running, most) = (copies.clone(), running.clone(), most.clone());
            async move {
                most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                copies.lock().unwrap().push(replication.repository);
                tokio::time::sleep(ms(20)).await;
                running.fetch_sub(1, Ordering::SeqCst);
                Ok::<_, TransferError>(())
            }
        };
        // One supervisor alone does not reach the limit per node.
        let mut options = ReplicationOptions::default();
        options.transfers = 2;
        replications.push(supervisor.start_replication(Arc::new(transfer), options).await.unwrap());
    }
    for number in 0..60 {
        heals(&world, &format!("r{number}"), LIMIT).await;
    }
    let shares = replications.iter().map(|replication| replication.progress().borrow().copied);
    let shares: Vec<u64> = shares.collect();
    assert!(shares.iter().all(|copied| *copied > 0), "{shares:?}");
    let copies = copies.lock().unwrap();
    assert_eq!((copies.len(), copies.iter().collect::<BTreeSet<_>>().len()), (60, 60));
    let limit = usize::try_from(ReplicationOptions::default().per_node).unwrap();
    assert_eq!(most.load(Ordering::SeqCst), limit, "the limit per node holds for the whole cluster");
}

#[actix::test]
async fn a_failed_transfer_is_repeated_with_growing_pauses() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let attempts = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&attempts);
    let transfer = move |replication: Replication<u64>| {
        log.lock().unwrap().push((replication.attempt, Instant::now()));
        async move { if replication.attempt < 4 { Err("the disk is full".into()) } else { Ok(()) } }
    };
    let replication = replicate(&one, transfer).await;
    let mut progress = replication.progress();
    outdated_on_g3(&world, &one, "r").await;
    let failed = wait::within("it failed", LIMIT, progress.wait_for(|now| now.failed == 1)).await.unwrap().clone();
    assert_eq!(failed.last_failures[0].error.to_string(), "the disk is full");
    heals(&world, "r", LIMIT).await;
    let attempts = attempts.lock().unwrap().clone();
    assert_eq!(attempts.iter().map(|(number, _)| *number).collect::<Vec<_>>(), [1, 2, 3, 4]);
    for (pair, least) in attempts.windows(2).zip([4_500, 9_000, 18_000]) {
        let pause = pair[1].1 - pair[0].1;
        assert!(pause >= ms(least) && pause < ms(least * 4), "{pause:?}, at least {least} ms");
    }
    let healed = |now: &quorate::replication::ReplicationProgress| now.copied == 1 && now.last_failures.is_empty();
    wait::within("the failure is cleared", LIMIT, progress.wait_for(healed)).await.unwrap();
}

#[actix::test]
async fn a_node_without_the_node_protocol_is_left_alone_for_a_while() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    for number in 0..40 {
        outdated_on_g3(&world, &one, &format!("r{number}")).await;
    }
    let asked = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&asked);
    let replication = replicate(&one, move |replication: Replication<u64>| {
        count.fetch_add(1, Ordering::SeqCst);
        async move { Err(NoNodeProtocol { node: replication.target.node().clone() }.into()) }
    });
    let mut events = replication.await.events();
    let failed = |event| matches!(event, ReplicationEvent::Failed(_)).then_some(());
    event(&mut events, failed).await;
    tokio::time::sleep(ms(30_000)).await;
    let first = asked.load(Ordering::SeqCst);
    assert!(first <= 8, "{first} replicas were claimed in vain");
    wait::until("it is asked again", LIMIT, || asked.load(Ordering::SeqCst) > first).await;
}

#[actix::test]
async fn a_repository_that_is_written_to_all_the_time_is_copied_rarely() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let (copies, is_busy) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(true)));
    let (store, counted, writes) = (world.store.clone(), copies.clone(), is_busy.clone());
    let transfer = move |replication: Replication<u64>| {
        counted.fetch_add(1, Ordering::SeqCst);
        let (store, writes) = (store.clone(), writes.load(Ordering::SeqCst));
        async move {
            tokio::time::sleep(ms(2_000)).await;
            if writes {
                let holders = ["g1", "g2"].map(storage).into();
                store.generation_increment(replication.repository, replication.fence.as_ref(), &holders).await?;
            }
            Ok::<_, TransferError>(())
        }
    };
    replicate(&one, transfer).await;
    outdated_on_g3(&world, &one, "r").await;
    tokio::time::sleep(Duration::from_secs(120)).await;
    let copied = copies.load(Ordering::SeqCst);
    assert!((4..=11).contains(&copied), "{copied} copies in two minutes");
    is_busy.store(false, Ordering::SeqCst);
    heals(&world, "r", Duration::from_secs(200)).await;
}

#[actix::test]
async fn a_transfer_that_exceeds_its_deadline_or_panics_is_a_failure() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let running = Arc::new(AtomicUsize::new(0));
    let hang = hangs(&running);
    let transfer = move |replication: Replication<u64>| {
        let hanging = (replication.attempt == 1).then(|| hang(replication.clone()));
        assert!(replication.attempt != 2, "this transfer panics before it returns a future");
        async move {
            assert!(replication.attempt != 3, "this transfer panics later");
            if let Some(hanging) = hanging { hanging.await } else { Ok(()) }
        }
    };
    let mut options = ReplicationOptions::default();
    options.deadline = Duration::from_secs(20);
    let replication = one.start_replication(Arc::new(transfer), options).await.unwrap();
    let mut events = replication.events();
    outdated_on_g3(&world, &one, "r").await;
    for expected in ["did not end within 20s", "panics before it returns", "panics later"] {
        let error = event(&mut events, |event| match event {
            ReplicationEvent::Failed(failure) => Some(failure.error.to_string()),
            _ => None,
        });
        let error = error.await;
        assert!(error.contains(expected), "{error}");
        assert_eq!(running.load(Ordering::SeqCst), 0, "the transfer is dropped");
    }
    heals(&world, "r", LIMIT).await;
    assert_eq!(one.restarts().await["replicator"], 0);
}

/// Panics when it is told for the first time that a replica is queued.
struct PanickingRecorder(AtomicBool);

impl Recorder for PanickingRecorder {
    fn count(&self, _: &'static Metric, _: &[&str], _: u64) {}
    fn set(&self, metric: &'static Metric, _: &[&str], value: f64) {
        let is_queue = metric.name == metrics::REPLICATIONS_QUEUED.name && value > 0.0;
        assert!(!is_queue || self.0.swap(true, Ordering::SeqCst), "this recorder panics once");
    }
    fn forget(&self, _: &'static Metric, _: &[&str]) {}
    fn observe(&self, _: &'static Metric, _: &[&str], _: Duration) {}
}

#[actix::test]
async fn a_rebuilt_actor_continues_with_the_replicas_of_its_predecessor() {
    let mut world = World::new(Profile::Default);
    world.meter = Meter::new(PanickingRecorder(AtomicBool::new(false)));
    let one = world.supervisor("s1").await;
    let running = Arc::new(AtomicUsize::new(0));
    let (hang, is_first) = (hangs(&running), AtomicBool::new(true));
    let transfer = move |replication: Replication<u64>| {
        let hanging = is_first.swap(false, Ordering::SeqCst).then(|| hang(replication));
        async move { if let Some(hanging) = hanging { hanging.await } else { Ok(()) } }
    };
    let replication = replicate(&one, transfer).await;
    outdated_on_g3(&world, &one, "r").await;
    heals(&world, "r", PROMPTLY).await;
    assert_eq!(one.restarts().await["replicator"], 1);
    assert_eq!(running.load(Ordering::SeqCst), 0, "the first transfer is dropped");
    let is_done = |now: &quorate::replication::ReplicationProgress| now.copied == 1 && now.running == 0;
    wait::within("the progress goes on", LIMIT, replication.progress().wait_for(is_done)).await.unwrap();
}

#[actix::test]
async fn a_copy_that_may_read_from_a_dead_primary_starts_again_under_its_successor() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let (running, seen) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Vec::new())));
    let (hang, log) = (hangs(&running), Arc::clone(&seen));
    let transfer = move |replication: Replication<u64>| {
        log.lock().unwrap().push((replication.source.storage().clone(), replication.fence.clone().unwrap().primary));
        hang(replication)
    };
    outdated_on_g3(&world, &one, "r").await;
    world.node("g1").answers(DEAD);
    verdict(&one, "g1", Verdict::Unhealthy).await;
    let _replication = replicate(&one, transfer).await;
    wait::until("a copy runs", LIMIT, || running.load(Ordering::SeqCst) == 1).await;
    one.primary(&path("r")).await.unwrap();
    wait::until("another copy runs", PROMPTLY, || seen.lock().unwrap().len() == 2).await;
    assert_eq!(*seen.lock().unwrap(), [(storage("g2"), storage("g1")), (storage("g2"), storage("g2"))]);
}

#[actix::test]
async fn a_bulk_failover_goes_first() {
    let world = World::new(Profile::Default);
    let mut config = world.config("s1");
    config.failover.settle_batch = 10;
    let one = world.assemble(config).await.unwrap();
    let running = Arc::new(AtomicUsize::new(0));
    // Source and target of this one stay up.
    let mut new = NewRepository::new(vs(), "r".parse().unwrap(), vec![storage("g2"), storage("g3")]);
    (new.primary, new.assignments) = (Some(storage("g2")), vec![storage("g2"), storage("g3")]);
    one.repository_create(&new).await.unwrap();
    write(&one, &path("r"), &["g2"]).await.unwrap();
    outdated_on_g3(&world, &one, "led by g1").await;
    world.store.block_batches(&vs(), true);
    let replication = replicate(&one, hangs(&running)).await;
    let mut events = replication.events();
    wait::until("both run", LIMIT, || running.load(Ordering::SeqCst) == 2).await;
    world.node("g1").answers(DEAD);
    let reasons = BTreeSet::from([cancelled(&mut events).await, cancelled(&mut events).await]);
    assert_eq!(reasons, [CancelReason::NodeDown, CancelReason::BulkFailover].into());
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(running.load(Ordering::SeqCst), 0, "none starts while the bulk failover cannot finish");
    world.store.block_batches(&vs(), false);
    wait::until("they run again", LIMIT, || running.load(Ordering::SeqCst) == 2).await;
}

#[actix::test]
async fn invalid_options_are_refused_by_name() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let mut options = ReplicationOptions::default();
    (options.transfers, options.deadline) = (0, Duration::ZERO);
    let error = one.start_replication(Arc::new(succeeds), options).await.unwrap_err();
    let Error::Config(problems) = error else { panic!("{error}") };
    let keys: Vec<&str> = problems.problems.iter().map(|problem| problem.key.as_str()).collect();
    assert_eq!(keys, ["replication.transfers", "replication.deadline"]);
}

#[actix::test]
async fn a_copy_that_is_cancelled_while_the_database_is_down_does_not_wait_for_its_claim_to_expire() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let running = Arc::new(AtomicUsize::new(0));
    outdated_on_g3(&world, &one, "r").await;
    let _replication = replicate(&one, hangs(&running)).await;
    wait::until("a copy runs", LIMIT, || running.load(Ordering::SeqCst) == 1).await;
    world.store.fail_next(Some(StoreOp::ReplicationEnd), StoreErrorKind::Unreachable, 3);
    world.node("g3").answers(DEAD);
    wait::until("it is cancelled", LIMIT, || running.load(Ordering::SeqCst) == 0).await;
    world.node("g3").answers(Evidence::Serving);
    wait::until("another copy runs", PROMPTLY, || running.load(Ordering::SeqCst) == 1).await;
}
