//! Does a busy API delay a failover? `cargo run -p quorate-benches -- api_load target/debug/quorate [TRIALS]`
//!
//! Starts `quorate dev`, then kills the primary again and again: half of the times at rest, half while 32 clients ask the
//! first supervisor for lists without pause. Both halves alternate, so that a slow hour affects both. A failover ends with
//! the first write that another primary acknowledged.

use quorate_benches::Result;
use quorate_test_rig::{Cluster, http, use_binary};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

const CLIENTS: usize = 32;
const LISTS: [&str; 4] =
    ["repositories?limit=1000", "nodes", "history?path=group/busy.git", "explain?path=group/busy.git"];

pub(crate) fn main() -> Result<()> {
    let mut arguments = crate::arguments();
    let program = arguments.next().ok_or("the path of the program `quorate` is missing")?;
    let trials: usize = arguments.next().map_or(Ok(20), |trials| trials.parse())?;
    use_binary(program);
    let cluster = Cluster::launch(&[], &[]);
    let api = ("127.0.0.1", cluster.port);
    let (busy, asked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    for client in 0..CLIENTS {
        let (busy, asked) = (Arc::clone(&busy), Arc::clone(&asked));
        thread::spawn(move || {
            for list in LISTS.iter().cycle().skip(client) {
                while !busy.load(Ordering::Relaxed) {
                    thread::park_timeout(Duration::from_millis(5));
                }
                if http::get(api, &format!("/api/v1/{list}")).is_ok() {
                    asked.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
    }
    let mut times = [Vec::new(), Vec::new()];
    while times[1].len() < trials {
        let is_busy = times[1].len() < times[0].len();
        busy.store(is_busy, Ordering::Relaxed);
        let primary = cluster.ask(&["primary", "group/busy.git"]).1;
        let Some(primary) = primary.split(' ').next().filter(|name| name.starts_with('g')) else { continue };
        let said = cluster.run(&["dev", "kill", primary]).1;
        let took =
            said.split_once("is primary after ").and_then(|(_, rest)| rest.split(' ').next()?.parse::<u64>().ok());
        busy.store(false, Ordering::Relaxed);
        if !said.contains(" 0 lost") {
            return Err(format!("unexpected: {said}").into());
        }
        times[usize::from(is_busy)].extend(took);
        cluster.run(&["dev", "restart", primary]);
        // Its election penalty keeps it from being chosen for some seconds, which is no part of this.
    }
    let [rest, load] = times.map(|mut times| {
        times.sort_unstable();
        (times[times.len() / 2], times[(times.len() * 99).div_ceil(100).saturating_sub(1)])
    });
    println!("{trials} failovers each, in ms; {} answers to {CLIENTS} clients", asked.load(Ordering::Relaxed));
    println!("| | median | p99 |\n|---|---|---|");
    println!("| at rest | {} | {} |\n| busy API | {} | {} |", rest.0, rest.1, load.0, load.1);
    println!(
        "| ratio | {}.{:02} | {}.{:02} |",
        load.0 / rest.0,
        load.0 * 100 / rest.0 % 100,
        load.1 / rest.1,
        load.1 * 100 / rest.1 % 100
    );
    Ok(())
}
