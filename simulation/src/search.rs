//! Plays many histories, each in a process of its own, and shortens those that break a promise.

use crate::{plan::Plan, shrink::shortened};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    env::current_exe,
    io::Read as _,
    process::{Command, Stdio},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    thread::{available_parallelism, scope, sleep},
    time::{Duration, Instant},
};

/// How long one history may take before it counts as one that does not end.
const TIME_MAX: Duration = Duration::from_secs(300);
/// Number of broken histories after which the search ends.
const BROKEN_MAX: usize = 10;
/// Number of histories between two lines that tell the progress.
const PROGRESS: usize = 1_000;

/// How a history ended. Its process prints it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Ended {
    /// The same for the same history.
    pub(crate) digest: u64,
    /// Its length in seconds.
    pub(crate) simulated: f64,
    pub(crate) writes: usize,
    pub(crate) acknowledged: usize,
    /// How often each kind of fault and check occurred.
    pub(crate) exercised: BTreeMap<String, usize>,
    /// Seconds from the end of all faults until each repository accepted writes.
    pub(crate) served_after: f64,
    /// Bytes in use at the end beyond those before the first fault.
    pub(crate) memory: usize,
    /// The first promise that was broken.
    pub(crate) broken: Option<String>,
}

/// Which seeds to play.
pub(crate) struct Search {
    pub(crate) first: u64,
    /// `None`: as many as fit into the time.
    pub(crate) seeds: Option<u64>,
    pub(crate) time: Option<Duration>,
    pub(crate) has_sidecars: bool,
}

/// Plays one history in another process. `keep`: only these steps of its plan.
fn play(seed: u64, has_sidecars: bool, keep: Option<&[usize]>) -> Ended {
    let failed = |what: String| Ended { broken: Some(what), ..Ended::default() };
    let child = current_exe().and_then(|program| {
        let mut command = Command::new(program);
        command.args(["--seed", &seed.to_string()]).args(has_sidecars.then_some("--sidecars"));
        if let Some(keep) = keep {
            command.args(["--keep", &listed(keep)]);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
    });
    let mut child = match child {
        Ok(child) => child,
        Err(error) => return failed(format!("no process could be started: {error}")),
    };
    let (began, mut pause) = (Instant::now(), Duration::from_millis(1));
    while let Ok(None) = child.try_wait() {
        if began.elapsed() > TIME_MAX {
            _ = child.kill();
            _ = child.wait();
            return failed(format!("the history did not end within {TIME_MAX:?}"));
        }
        sleep(pause);
        pause = (pause * 2).min(Duration::from_millis(5));
    }
    let (mut answer, mut errors) = (String::new(), String::new());
    _ = child.stdout.take().map(|mut output| output.read_to_string(&mut answer));
    _ = child.stderr.take().map(|mut output| output.read_to_string(&mut errors));
    serde_json::from_str(answer.trim()).unwrap_or_else(|_| failed(format!("the process failed: {}", errors.trim())))
}

fn listed(numbers: &[usize]) -> String {
    numbers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

impl Search {
    /// Plays the histories on all processors, until so many have broken a promise. Returns them in order of their seeds.
    fn histories(&self, broken_max: usize, is_printed: bool) -> Vec<(u64, Ended)> {
        let (began, next, ended) = (Instant::now(), AtomicU64::new(self.first), Mutex::new(Vec::new()));
        let lock = || ended.lock().unwrap_or_else(PoisonError::into_inner);
        let broken = AtomicUsize::new(0);
        let is_over = |seed: u64| {
            self.seeds.is_some_and(|seeds| seed.wrapping_sub(self.first) >= seeds)
                || self.time.is_some_and(|time| began.elapsed() >= time)
                || broken.load(Ordering::Relaxed) >= broken_max
        };
        let work = || {
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if is_over(seed) {
                    return;
                }
                let ended = play(seed, self.has_sidecars, None);
                if let Some(broken) = ended.broken.as_ref().filter(|_| is_printed) {
                    println!("seed {seed}: {broken}");
                }
                broken.fetch_add(usize::from(ended.broken.is_some()), Ordering::Relaxed);
                let mut all = lock();
                all.push((seed, ended));
                if is_printed && all.len() % PROGRESS == 0 {
                    eprintln!("{} histories after {:.0?}", all.len(), began.elapsed());
                }
            }
        };
        scope(|threads| (0..available_parallelism().map_or(1, usize::from)).for_each(|_| _ = threads.spawn(work)));
        let mut ended = std::mem::take(&mut *lock());
        ended.sort_by_key(|(seed, _)| *seed);
        ended
    }

    /// Returns whether all histories kept all promises.
    pub(crate) fn run(&self) -> bool {
        let began = Instant::now();
        let ended = self.histories(BROKEN_MAX, true);
        let took = began.elapsed();
        let simulated: f64 = ended.iter().map(|(_, ended)| ended.simulated).sum();
        println!(
            "{} histories, {:.1} simulated hours in {took:.0?}, {:.3} in a second; {} of {} writes were acknowledged",
            ended.len(),
            simulated / 3_600.0,
            simulated / 3_600.0 / took.as_secs_f64(),
            ended.iter().map(|(_, ended)| ended.acknowledged).sum::<usize>(),
            ended.iter().map(|(_, ended)| ended.writes).sum::<usize>(),
        );
        let mut exercised = BTreeMap::<&str, usize>::new();
        for (what, count) in ended.iter().flat_map(|(_, ended)| &ended.exercised) {
            *exercised.entry(what).or_default() += count;
        }
        println!("exercised: {}", serde_json::json!(exercised));
        let longest = ended.iter().max_by(|(_, one), (_, other)| one.served_after.total_cmp(&other.served_after));
        let largest = ended.iter().max_by_key(|(_, ended)| ended.memory);
        if let Some(((slow, longest), (large, largest))) = longest.zip(largest) {
            println!(
                "writes were accepted again within {:.1} s after all faults (seed {slow}); at most {} kB stayed in use (seed {large})",
                longest.served_after,
                largest.memory / 1_024
            );
        }
        let Some((seed, broken)) = ended.into_iter().find_map(|(seed, ended)| Some((seed, ended.broken?))) else {
            return true;
        };
        println!("\nshortening seed {seed}");
        let (steps, broken) = shortened(Plan::of(seed, self.has_sidecars).numbers(), broken, |steps| {
            play(seed, self.has_sidecars, Some(steps)).broken
        });
        let kind = if self.has_sidecars { " --sidecars" } else { "" };
        println!("{broken}\n\nRead it with: simulation{kind} --seed {seed} --keep '{}' --log", listed(&steps));
        false
    }

    /// Plays so many histories at most. Prints after how many a promise was broken, and which. Returns whether one was.
    pub(crate) fn find(self, seeds: u64) -> bool {
        let search = Search { seeds: Some(seeds), ..self };
        let found = search.histories(1, false).into_iter().find_map(|(seed, ended)| Some((seed, ended.broken?)));
        match &found {
            Some((seed, broken)) => println!("{} | {broken}", seed + 1 - search.first),
            None => println!("not in {seeds} | "),
        }
        found.is_some()
    }
}
