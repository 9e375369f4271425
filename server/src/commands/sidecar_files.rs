//! The flags of `--files`, which `quorate sidecar` and `quorate dev` share.

use super::sidecar::{command_line, time};
use crate::{
    cli::{Exit, Trouble},
    sidecar::Mode,
};
use humantime::format_duration;
use std::{ffi::OsString, time::Duration};

#[derive(Debug, clap::Args)]
#[group(requires = "files")]
#[command(next_help_heading = "Replicating files")]
pub(super) struct FilesFlags {
    /// Run COMMAND on the primary only, and replicate its files. Its arguments need {dir}, and {listen} or {port}; {port:NAME} is another free port
    #[arg(long, requires = "command", conflicts_with_all = ["SnapshotCommands", "authorization_file"])]
    pub(super) files: bool,
    /// How long a batch of file operations waits for running calls. A method that takes longer is treated as --long, and reported
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = settle_time)]
    settle: Duration,
    /// Long polls and streams, for which no batch waits, as /package.Service/Method. `*` matches any text
    #[arg(long, value_name = "PATTERN", value_parser = pattern)]
    long: Vec<String>,
    /// With `defer` the program's fsync returns at once, and its responses wait for replication. Use `wait` if it acts on other systems
    #[arg(long, value_name = "MODE", default_value = "defer", value_parser = ["defer", "wait"])]
    fsync: String,
    /// Runs after each start of the program, before its first call, with the same placeholders. No shell is involved
    #[arg(long, value_name = "COMMAND", value_parser = command_line)]
    after_start: Option<String>,
    /// How long the program and --after-start may take until calls are served
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = time)]
    pub(super) start_timeout: Duration,
    /// A program that responds to no probe and no call for this time is killed
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = time)]
    hang_timeout: Duration,
    /// How long a planned change of the primary waits for running writes that --long does not list. New ones wait meanwhile
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = pause_time)]
    drain_timeout: Duration,
    /// After that, send the program SIGTERM, wait so long for its end, and replicate what it writes. All calls wait. Default: it is killed
    #[arg(long, value_name = "DURATION", value_parser = pause_time)]
    stop_timeout: Option<Duration>,
    /// The program's user and group, if the sidecar runs as root. Default: those of the sidecar
    #[arg(long, value_name = "UID:GID", value_parser = user)]
    user: Option<(u32, u32)>,
}

impl FilesFlags {
    /// For `quorate sidecar`.
    pub(super) fn arguments(&self) -> Vec<String> {
        let mut arguments = vec![
            "--files".to_owned(),
            format!("--settle={}", format_duration(self.settle)),
            format!("--fsync={}", self.fsync),
            format!("--start-timeout={}", format_duration(self.start_timeout)),
            format!("--hang-timeout={}", format_duration(self.hang_timeout)),
            format!("--drain-timeout={}", format_duration(self.drain_timeout)),
        ];
        arguments.extend(self.stop_timeout.map(|limit| format!("--stop-timeout={}", format_duration(limit))));
        arguments.extend(self.long.iter().map(|pattern| format!("--long={pattern}")));
        arguments.extend(self.after_start.iter().map(|line| format!("--after-start={line}")));
        arguments.extend(self.user.map(|(uid, gid)| format!("--user={uid}:{gid}")));
        arguments
    }

    #[cfg(target_os = "linux")]
    pub(super) fn mode(&self, command: Vec<OsString>, version: Option<String>) -> Result<Mode, Trouble> {
        use quorate_files::{Fsync, Options};
        let options = Options {
            command,
            after_start: super::sidecar::words(self.after_start.clone()),
            settle: self.settle,
            long: self.long.clone(),
            fsync: if self.fsync == "wait" { Fsync::Wait } else { Fsync::Defer },
            start_timeout: self.start_timeout,
            hang_timeout: self.hang_timeout,
            drain_timeout: self.drain_timeout,
            stop_timeout: self.stop_timeout,
            version,
            user: self.user,
        };
        options.check().map_err(|why| Trouble::new(Exit::Usage, why))?;
        Ok(Mode::Files(options))
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn mode(&self, _: Vec<OsString>, _: Option<String>) -> Result<Mode, Trouble> {
        Err(Trouble::new(Exit::Usage, format!("--files needs Linux, and this is {}", std::env::consts::OS)))
    }
}

fn settle_time(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_millis(1)..=Duration::from_secs(60);
    humantime::parse_duration(text).ok().filter(|time| allowed.contains(time)).ok_or("it must be 1ms to 1m")
}

fn pause_time(text: &str) -> Result<Duration, &'static str> {
    humantime::parse_duration(text).ok().filter(|time| *time <= Duration::from_secs(300)).ok_or("it must be 0s to 5m")
}

fn pattern(text: &str) -> Result<String, &'static str> {
    text.starts_with(['/', '*']).then(|| text.to_owned()).ok_or("it must begin with / or *, as /package.Service/Poll*")
}

fn user(text: &str) -> Result<(u32, u32), &'static str> {
    // To the kernel, the highest value means "unchanged".
    let id = |text: &str| text.parse().ok().filter(|id| *id != u32::MAX);
    text.split_once(':').and_then(|(uid, gid)| id(uid).zip(id(gid))).ok_or("it must be two numbers, as 1000:1000")
}
