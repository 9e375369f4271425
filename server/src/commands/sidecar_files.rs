//! The flags of `--files`, which `quorate sidecar` and `quorate dev` share.

use super::sidecar::{command_line, time};
use crate::{
    cli::{Exit, Trouble},
    sidecar::Mode,
};
use humantime::format_duration;
use quorate::rules::sidecar::check_port_name;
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
    /// Probes the program in place of a gRPC health check, at its start and for --hang-timeout: an HTTP path such as /healthz, or a command with {port} that exits with 0. No shell is involved
    #[arg(long, value_name = "PATH|COMMAND", value_parser = command_line)]
    ready: Option<String>,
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

/// The ports of the program that take TCP connections.
#[derive(Debug, clap::Args)]
#[group(requires = "files")]
#[command(next_help_heading = "Replicating files")]
pub(super) struct PortFlags {
    /// The program does not speak gRPC on {port}, which takes the connections of a router's TCP listener instead
    #[arg(long)]
    pub(super) tcp: bool,
    /// Lets TCP listeners reach {port:NAME}, also beside gRPC. Other ports stay closed
    #[arg(long, value_name = "NAME", value_parser = port_name)]
    pub(super) expose: Vec<String>,
}

impl PortFlags {
    /// For `quorate sidecar`.
    pub(super) fn arguments(&self) -> Vec<String> {
        let exposed = self.expose.iter().map(|name| format!("--expose={name}"));
        self.tcp.then(|| "--tcp".to_owned()).into_iter().chain(exposed).collect()
    }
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
        arguments.extend(self.ready.iter().map(|probe| format!("--ready={probe}")));
        arguments.extend(self.user.map(|(uid, gid)| format!("--user={uid}:{gid}")));
        arguments
    }

    #[cfg(target_os = "linux")]
    pub(super) fn mode(
        &self,
        ports: &PortFlags,
        command: Vec<OsString>,
        version: Option<String>,
    ) -> Result<Mode, Trouble> {
        use quorate_files::{Fsync, Options, Ready};
        // A command needs a port as its argument, so a single word is no command.
        let ready = self.ready.as_deref().map(str::trim).map(|probe| {
            match probe.starts_with('/') && !probe.contains(char::is_whitespace) {
                true => Ready::Http(probe.to_owned()),
                false => Ready::Command(super::sidecar::words(Some(probe.to_owned()))),
            }
        });
        let options = Options {
            command,
            after_start: super::sidecar::words(self.after_start.clone()),
            is_tcp: ports.tcp,
            exposed: ports.expose.iter().cloned().collect(),
            ready,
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
    pub(super) fn mode(&self, _: &PortFlags, _: Vec<OsString>, _: Option<String>) -> Result<Mode, Trouble> {
        Err(Trouble::new(Exit::Usage, format!("--files needs Linux, and this is {}", std::env::consts::OS)))
    }
}

pub(super) fn port_name(text: &str) -> Result<String, &'static str> {
    check_port_name(text).map(|()| text.to_owned())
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
