//! Very many nodes: if all are probed at once, most answers arrive too late.

use crate::world::{World, ms, storage, vs};
use futures_util::future::{BoxFuture, poll_immediate};
use quorate::{
    Error, HealthClients,
    rules::{
        health::{
            consensus::Opinion,
            evidence::{Evidence, Soft},
            prober::Via,
        },
        ids::NodeId,
        settings::Profile,
    },
    store::HealthStore,
    testing::wait,
    transport::{HealthProbe, HealthStream},
};
use quorate_test_support::sized;
use std::{
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    time::Duration,
};
use tokio::{
    runtime::Builder,
    task::{spawn_blocking, yield_now},
    time::{Instant, sleep_until, timeout},
};

/// Processes the answers of all nodes one after the other, like a single CPU.
struct Processor {
    each: Duration,
    free: Mutex<Instant>,
    asked: AtomicU64,
    late: AtomicU64,
}

impl Processor {
    fn done(&self) -> Instant {
        self.asked.fetch_add(1, Ordering::Relaxed);
        let mut free = self.free.lock().unwrap();
        *free = (*free).max(Instant::now()) + self.each;
        *free
    }
}

struct Busy(Arc<Processor>);

impl HealthProbe for Busy {
    fn check(&self, _: Via, limit: Duration) -> BoxFuture<'static, Evidence> {
        let processor = Arc::clone(&self.0);
        Box::pin(async move {
            // The work is done even if the probe has timed out.
            match timeout(limit, sleep_until(processor.done())).await {
                Ok(()) => Evidence::Serving,
                Err(_) => {
                    processor.late.fetch_add(1, Ordering::Relaxed);
                    Evidence::Soft(Soft::Timeout)
                }
            }
        })
    }
    fn reconnect(&self) {}
    fn watch(&self) -> HealthStream {
        HealthStream::unsupported()
    }
}

fn crowd(nodes: usize, each: Duration) -> (HealthClients, Arc<Processor>) {
    let processor =
        Processor { each, free: Mutex::new(Instant::now()), asked: AtomicU64::new(0), late: AtomicU64::new(0) };
    let processor = Arc::new(processor);
    let one = |number: usize| -> (NodeId, Arc<dyn HealthProbe>) {
        (NodeId::new(vs(), storage(&format!("g{number}"))), Arc::new(Busy(Arc::clone(&processor))))
    };
    ((0..nodes).map(one).collect(), processor)
}

/// All answers together take longer than the probe timeout.
#[actix::test]
async fn a_start_with_thousands_of_nodes_votes_none_down() {
    let world = World::new(Profile::Default);
    let nodes = sized(800, 3_000);
    let (clients, processor) = crowd(nodes, Duration::from_micros(500));
    let watch = clients.start(&world.config("alone"), world.store.clone()).await.unwrap();
    let up = || watch.healthy_nodes().0.get(&vs()).map_or(0, Vec::len);
    wait::until("all are up", ms(10_000), || up() == nodes).await;
    wait::until_async("and said to be", ms(10_000), async || {
        let votes = world.store.health_facts().await.unwrap().facts.votes;
        votes.iter().all(|vote| vote.opinion == Some(Opinion::Up)) && votes.len() == nodes
    })
    .await;
    tokio::time::sleep(ms(5_000)).await;
    assert_eq!((processor.late.load(Ordering::Relaxed), up()), (0, nodes), "some probes timed out");
}

/// If there are more nodes than can be probed within the interval, each is probed less often.
#[actix::test]
async fn thousands_of_nodes_are_probed_at_a_limited_rate() {
    let world = World::new(Profile::Default);
    let nodes = sized(800, 3_000);
    let (clients, processor) = crowd(nodes, Duration::from_micros(10));
    let mut config = world.config("alone");
    config.health.interval = ms(100);
    let watch = clients.start(&config, world.store.clone()).await.unwrap();
    let up = || watch.healthy_nodes().0.get(&vs()).map_or(0, Vec::len);
    wait::until("all are up", ms(10_000), || up() == nodes).await;
    let before = processor.asked.load(Ordering::Relaxed);
    tokio::time::sleep(ms(7_500)).await;
    let asked = processor.asked.load(Ordering::Relaxed) - before;
    assert!((24_000..=36_000).contains(&asked), "{asked} in 7.5 s: 4,000 per second, not 10 for each node");
}

/// With thousands of nodes the event loop would neither probe nor vote meanwhile, and its supervisor would recuse itself.
#[test]
fn a_configuration_is_checked_on_another_thread() {
    let runtime = || Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap();
    actix::System::with_tokio_rt(runtime).block_on(async {
        let world = World::new(Profile::Default);
        let supervisor = world.supervisor("s1").await;
        let mut invalid = world.config("s1");
        invalid.health.thresholds.fall = 0;

        // While the only other thread is occupied, a refusal could come only from this one.
        let (release, released) = mpsc::channel::<()>();
        spawn_blocking(move || released.recv());
        let mut reload = pin!(supervisor.reload(invalid.clone()));
        let mut start = pin!(world.assemble(invalid));
        for _ in 0..100 {
            assert!(poll_immediate(&mut reload).await.is_none(), "a reload checks on the event loop");
            assert!(poll_immediate(&mut start).await.is_none(), "a start checks on the event loop");
            yield_now().await;
        }

        drop(release);
        let refused = (reload.await, start.await.map(drop));
        assert!(matches!(refused, (Err(Error::Config(_)), Err(Error::Config(_)))), "{refused:?}");
    });
}
