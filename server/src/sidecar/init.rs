//! Process 1 of a container inherits all orphans. It runs the sidecar as its child, because reaping in the sidecar's own process would take
//! the exit statuses of the service and of snapshot commands away from those who wait for them.

use super::service::own_binary;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use std::{io, process::Command};
use tokio::signal::unix::{SignalKind, signal};

/// Passes signals on, and reaps until the sidecar ends. Returns its exit code, as a shell would.
#[tokio::main(flavor = "current_thread")]
pub(super) async fn run() -> io::Result<i32> {
    let mut exited = signal(SignalKind::child())?;
    let mut terminated = signal(SignalKind::terminate())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let sidecar = Pid::from_child(&Command::new(own_binary()?).args(std::env::args_os().skip(1)).spawn()?);
    loop {
        while let Some((process, status)) = wait(WaitOptions::NOHANG)? {
            if process == sidecar {
                return Ok(status
                    .exit_status()
                    .or(status.terminating_signal().map(|signal| 128 + signal))
                    .unwrap_or(1));
            }
        }
        let received = tokio::select! {
            _ = exited.recv() => continue,
            _ = terminated.recv() => Signal::TERM,
            _ = interrupted.recv() => Signal::INT,
            _ = hangup.recv() => Signal::HUP,
        };
        kill_process(sidecar, received)?;
    }
}
