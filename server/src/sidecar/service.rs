//! The process of a service that its sidecar starts.

use super::failed;
use crate::cli::Trouble;
use quorate_sidecar::Sidecar;
use rustix::process::{Pid, Signal, kill_process_group};
use std::{
    ffi::OsString,
    fs::{File, TryLockError},
    io,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    process::{Child, Command},
    time::{Instant, sleep, timeout},
};

/// How long the service may take to end after SIGTERM.
const SERVICE_STOP_MAX: Duration = Duration::from_secs(30);
/// How long the service of a killed sidecar may take to end.
const LOCK_WAIT: Duration = Duration::from_secs(10);
/// How long the service may take to end before a restart, during which the node is down.
const RESTART_STOP_MAX: Duration = Duration::from_secs(5);
const LOCK_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Service {
    process: Child,
    command: Vec<OsString>,
    lock: PathBuf,
}

/// The standard input of the service. Its children inherit the lock, so no sidecar starts beside one that may still finish a write.
async fn locked(path: &Path) -> io::Result<File> {
    let (file, deadline) =
        (File::options().create(true).append(true).read(true).open(path)?, Instant::now() + LOCK_WAIT);
    loop {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => sleep(LOCK_PAUSE).await,
            Err(TryLockError::WouldBlock) => {
                let why = "an earlier service still runs and has it open. Kill that, and use `exec` in wrapper scripts";
                return Err(io::Error::other(why));
            }
            locked => return Ok(locked.map(|()| file)?),
        }
    }
}

impl Service {
    /// In a group of its own, so that Ctrl-C reaches it only after the sidecar has handed its work over.
    pub(super) async fn start(command: Vec<OsString>, lock: PathBuf) -> Result<Self, Trouble> {
        let input = locked(&lock).await.map_err(|error| failed(format!("{}: {error}", lock.display())))?;
        // Unlike the binary's path, the link outlives an upgrade of the package.
        let own = if cfg!(target_os = "linux") {
            "/proc/self/exe".into()
        } else {
            std::env::current_exe().map_err(failed)?
        };
        let mut process = Command::new(own);
        process.args(["with-parent", "--"]).args(&command).env_remove("NOTIFY_SOCKET").process_group(0);
        Ok(Self { process: process.stdin(input).kill_on_drop(true).spawn().map_err(failed)?, command, lock })
    }

    fn send(&self, signal: Signal) {
        if let Some(group) = self.process.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            _ = kill_process_group(group, signal);
        }
    }

    /// Restarts it when the sidecar asks for that, and kills it if it hangs. Returns the cause of its end.
    pub(super) async fn until_ended(&mut self, sidecar: &Sidecar) -> String {
        loop {
            tokio::select! {
                biased;
                exited = self.process.wait() => {
                    return exited.map_or_else(|error| error.to_string(), |status| format!("the service has ended with {status}"));
                }
                why = sidecar.until_overdue() => {
                    self.send(Signal::KILL);
                    return format!("{why}, and is killed");
                }
                () = sidecar.until_restart_is_needed() => {}
            }
            match self.restart().await {
                Ok(()) => sidecar.service_has_ended(),
                Err(why) => return format!("the service cannot be restarted: {why}"),
            }
        }
    }

    async fn restart(&mut self) -> Result<(), Trouble> {
        tracing::warn!("the service has closed a connection during a write, and is restarted so that its handler ends");
        self.send(Signal::TERM);
        if timeout(RESTART_STOP_MAX, self.process.wait()).await.is_err() {
            self.send(Signal::KILL);
            self.stop().await?;
        }
        *self = Self::start(self.command.clone(), self.lock.clone()).await?;
        Ok(())
    }

    pub(super) async fn stop(&mut self) -> Result<(), Trouble> {
        self.send(Signal::TERM);
        let late =
            |_| failed(format!("the service did not end within {SERVICE_STOP_MAX:?} after SIGTERM, and is killed"));
        timeout(SERVICE_STOP_MAX, self.process.wait()).await.map_err(late)?.map(drop).map_err(failed)
    }
}
