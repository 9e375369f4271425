//! The process of a service that its sidecar starts.

use super::failed;
use crate::cli::Trouble;
use quorate_sidecar::{Sidecar, withhold_credentials};
use rustix::process::{Pid, Signal, getpgid, kill_process_group, test_kill_process_group};
use std::{
    ffi::OsString,
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::MetadataExt as _,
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
/// How long its workers may outlast the service after SIGTERM.
const WORKERS_STOP_MAX: Duration = Duration::from_secs(5);
const LOCK_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Service {
    process: Child,
    /// `None` once it has been killed, because its id can be reused.
    group: Option<Pid>,
    command: Vec<OsString>,
    lock: PathBuf,
}

impl Drop for Service {
    fn drop(&mut self) {
        self.kill_group();
    }
}

/// Unlike the binary's path, the link outlives an upgrade of the package.
pub(super) fn own_binary() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { std::env::current_exe() }
}

/// Kills the workers that a killed sidecar has left, which have the lock as their standard input. This process has opened the log, so
/// they belong to no running sidecar.
fn kill_leftovers(lock: &File) -> io::Result<()> {
    // The ids in a `/proc` of another namespace mean other processes.
    if fs::read_link("/proc/self")? != Path::new(&std::process::id().to_string()) {
        return Ok(());
    }
    let lock = lock.metadata()?;
    for entry in fs::read_dir("/proc")?.flatten() {
        if let Some(process) = entry.file_name().to_str().and_then(|id| Pid::from_raw(id.parse().ok()?))
            && let Ok(input) = fs::metadata(entry.path().join("fd/0"))
            && (input.dev(), input.ino()) == (lock.dev(), lock.ino())
            && let Ok(group) = getpgid(Some(process))
            && !group.is_init()
        {
            tracing::warn!(pid = process.as_raw_nonzero().get(), "a process of an earlier service is killed");
            _ = kill_process_group(group, Signal::KILL);
        }
    }
    Ok(())
}

/// The standard input of the service. Its children inherit the lock, so no sidecar starts beside one that may still finish a write.
async fn locked(path: &Path) -> io::Result<File> {
    let (file, deadline) =
        (File::options().create(true).append(true).read(true).open(path)?, Instant::now() + LOCK_WAIT);
    loop {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                _ = kill_leftovers(&file);
                sleep(LOCK_PAUSE).await;
            }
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
        let mut process = Command::new(own_binary().map_err(failed)?);
        withhold_credentials(&mut process);
        process.args(["with-parent", "--"]).args(&command).process_group(0);
        let process = process.stdin(input).kill_on_drop(true).spawn().map_err(failed)?;
        let group = process.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(Self { process, group, command, lock })
    }

    fn kill_group(&mut self) {
        if let Some(group) = self.group.take() {
            _ = kill_process_group(group, Signal::KILL);
        }
    }

    /// Sends SIGTERM to the group, and kills what is left of it. Returns whether the service itself has ended within the limit.
    async fn end_group(&mut self, limit: Duration) -> bool {
        let deadline = Instant::now() + limit;
        if let Some(group) = self.group {
            _ = kill_process_group(group, Signal::TERM);
        }
        let has_ended = timeout(limit, self.process.wait()).await.is_ok();

        let deadline = deadline.min(Instant::now() + WORKERS_STOP_MAX);
        while Instant::now() < deadline && self.group.is_some_and(|group| test_kill_process_group(group).is_ok()) {
            sleep(LOCK_PAUSE).await;
        }
        self.kill_group();
        has_ended
    }

    /// Restarts it when the sidecar asks for that, and kills it if it hangs. Returns the cause of its end.
    pub(super) async fn until_ended(&mut self, sidecar: &Sidecar) -> String {
        loop {
            tokio::select! {
                biased;
                exited = self.process.wait() => {
                    self.kill_group();
                    return exited.map_or_else(|error| error.to_string(), |status| format!("the service has ended with {status}"));
                }
                why = sidecar.until_overdue() => {
                    self.kill_group();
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
        if !self.end_group(RESTART_STOP_MAX).await {
            self.stop().await?;
        }
        *self = Self::start(self.command.clone(), self.lock.clone()).await?;
        Ok(())
    }

    pub(super) async fn stop(&mut self) -> Result<(), Trouble> {
        if self.end_group(SERVICE_STOP_MAX).await {
            return Ok(());
        }
        Err(failed(format!("the service did not end within {SERVICE_STOP_MAX:?} after SIGTERM, and is killed")))
    }
}
