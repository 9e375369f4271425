//! Ends the processes of a run when `events --run` ends, however it ends.
//!
//! Each run is a process group. A second process of this binary is told the current group on its standard input, and ends that group
//! when its input ends. Until then it holds a file lock, for which the next `events --run` waits. So runs never overlap, also after
//! SIGKILL.

use crate::cli::{Exit, Trouble, print::note};
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use std::{
    fs::{File, TryLockError},
    io::{self, Write},
    os::unix::process::CommandExt,
    process::{Child, Command, Stdio},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// Time between SIGTERM and SIGKILL, and the maximum wait after SIGKILL.
const GRACE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(1));
/// Interval at which a process group or the lock is checked.
const POLL: Duration = Duration::from_millis(20);

/// Ends all processes of a group. `reap` collects its leader, which counts as a member until then.
pub(super) async fn end_group(group: Pid, mut reap: impl FnMut()) {
    for (signal, grace) in [(Signal::TERM, GRACE.0), (Signal::KILL, GRACE.1)] {
        let (_, deadline) = (kill_process_group(group, signal), Instant::now() + grace);
        while Instant::now() < deadline {
            reap();
            if test_kill_process_group(group).is_err() {
                return;
            }
            sleep(POLL).await;
        }
    }
}

/// The second process. It ends when this value is dropped.
pub(super) struct Watchdog(Child);

impl Watchdog {
    /// Waits until the watchdog of an earlier command has ended, and starts one that holds this lock.
    pub(super) async fn start(lock: File) -> io::Result<Watchdog> {
        let mut note_at = Some(Instant::now() + GRACE.1);
        while let Err(error) = lock.try_lock() {
            if let TryLockError::Error(error) = error {
                return Err(error);
            }
            if note_at.take_if(|at| *at < Instant::now()).is_some() {
                note("waiting until the program of an earlier `quorate events --run` has been ended");
            }
            sleep(POLL).await;
        }
        let mut command = Command::new(std::env::current_exe()?);
        // In a group of its own, so that Ctrl-C does not reach it.
        command.arg("hook-watchdog").process_group(0).stdin(Stdio::piped()).stdout(lock).stderr(Stdio::null());
        command.spawn().map(Watchdog)
    }

    /// Sets the group to end; `None`: no program runs.
    pub(super) fn watch(&mut self, group: Option<Pid>) -> io::Result<()> {
        let line = format!("{}\n", Pid::as_raw(group));
        self.0.stdin.as_mut().map_or(Ok(()), |input| input.write_all(line.as_bytes()))
    }
}

/// The work of the second process.
pub(super) async fn watchdog() -> Result<Exit, Trouble> {
    let last = io::stdin().lines().map_while(Result::ok).last();
    // For `kill` group 1 would mean all processes.
    let group = last.and_then(|line| line.parse().ok()).filter(|group| *group > 1).and_then(Pid::from_raw);
    if let Some(group) = group {
        end_group(group, || ()).await;
    }
    Ok(Exit::Well)
}
