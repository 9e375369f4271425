//! What the engine costs: three of them in one process, joined by pipes, around a service that does nothing.
//!
//! `cargo bench -p quorate-sidecar -- REPOSITORIES`. The logs are in `TMPDIR`.

#[path = "../tests/engine/cluster.rs"]
#[allow(dead_code, reason = "the tests use the rest")]
mod cluster;

use cluster::{Cluster, request, text, until, upload};
use futures_util::{StreamExt as _, stream};
use std::{
    alloc::{GlobalAlloc, Layout, System},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Instant,
};

struct Counted;

static IN_USE: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);
#[global_allocator]
static ALLOCATOR: Counted = Counted;

// SAFETY: the system's allocator does the work.
unsafe impl GlobalAlloc for Counted {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        PEAK.fetch_max(IN_USE.fetch_add(layout.size(), Relaxed) + layout.size(), Relaxed);
        unsafe { System.alloc(layout) }
    }
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        IN_USE.fetch_sub(layout.size(), Relaxed);
        unsafe { System.dealloc(block, layout) }
    }
}

async fn write(cluster: &Cluster, path: &str) {
    cluster.attempt(fastrand::u128(..), None, request("Touch", path, text("x"))).await.unwrap();
}

/// Writes a second, by so many callers over so many repositories.
async fn rate(cluster: &Cluster, callers: usize, repositories: usize) -> f64 {
    let run = |writes| {
        let path = move |number| format!("busy-{}", number % repositories);
        stream::iter(0..writes)
            .for_each_concurrent(callers, move |number| async move { write(cluster, &path(number)).await })
    };
    run(500).await;
    let began = Instant::now();
    run(10_000).await;
    10_000.0 / began.elapsed().as_secs_f64()
}

#[tokio::main]
async fn main() {
    let repositories: usize = std::env::args().find_map(|word| word.parse().ok()).unwrap_or(20_000);
    let cluster = Cluster::start(|_| {}).await;

    write(&cluster, "large").await;
    cluster.settle("large").await;
    let before = IN_USE.load(Relaxed);
    PEAK.store(before, Relaxed);
    cluster.attempt(1, None, request("Append", "large", upload(100))).await.unwrap();
    cluster.settle("large").await;
    println!(
        "an upload of 100 MB: {:.1} MB more heap at its peak, in all three engines",
        (PEAK.load(Relaxed) - before) as f64 / 1e6
    );

    let serial = rate(&cluster, 1, 1).await;
    println!("1 caller: {serial:.0} writes/s");
    for (callers, repositories) in [(64, 1), (64, 64)] {
        println!(
            "{callers} callers, {repositories} repositories: {:.1} times as many",
            rate(&cluster, callers, repositories).await / serial
        );
    }

    let cluster = &*cluster;
    let paths = (0..repositories).map(|number| format!("tenants/{number:024}"));
    stream::iter(paths).for_each_concurrent(64, |path| async move { write(cluster, &path).await }).await;
    until("all are idle", async || (0..3).all(|node| cluster.engine(node).active() == 0)).await;
    let before = IN_USE.load(Relaxed);
    cluster.engine(0).forget_idle();
    println!(
        "{repositories} idle primaries with paths of 32 bytes: {} bytes each",
        (before - IN_USE.load(Relaxed)) / repositories
    );
}
