//! What can be configured.

use crate::placeholders::{check_probe, named_ports};
use rustix::process::{getegid, geteuid};
use std::{collections::BTreeSet, ffi::OsString, time::Duration};

/// How a sidecar runs its program. Without `Debug`, because arguments may be secrets.
#[derive(Clone)]
pub struct Options {
    /// The program with its arguments, which may contain `{dir}`, `{listen}`, `{port}` and `{port:NAME}`.
    pub command: Vec<OsString>,
    /// Runs between the program's start and its first call, with the same placeholders. Empty: nothing does.
    pub after_start: Vec<OsString>,
    /// Whether `{port}` takes TCP connections instead of gRPC calls.
    pub is_tcp: bool,
    /// The `NAME` of each `{port:NAME}` that takes TCP connections.
    pub exposed: BTreeSet<String>,
    /// How the program is probed. `None`: by a gRPC health check, and with `is_tcp` not at all.
    pub ready: Option<Ready>,
    /// How long a cut waits for a running call.
    pub settle: Duration,
    /// Patterns of the methods for which no cut waits.
    pub long: Vec<String>,
    /// What the program's `fsync` does.
    pub fsync: Fsync,
    /// How long the program and `after_start` may take together until it serves.
    pub start_timeout: Duration,
    /// A program that responds to no probe for this time is killed.
    pub hang_timeout: Duration,
    /// How long a planned change of the primary waits for running writes.
    pub drain_timeout: Duration,
    /// How long the program may then take to end after SIGTERM. `None`: it is killed.
    pub stop_timeout: Option<Duration>,
    /// Any text that changes with the program, and so with its fingerprint.
    pub version: Option<String>,
    /// The ids of the program's user and group. `None`: those of the sidecar.
    pub user: Option<(u32, u32)>,
}

impl Options {
    /// Fails if a placeholder is unknown or missing.
    pub fn check(&self) -> Result<(), String> {
        let ports = named_ports(&self.command, &self.after_start)?;
        if let Some(name) = self.exposed.iter().find(|name| !ports.contains(&format!("port:{name}"))) {
            return Err(format!("--expose {name} is not allowed: the program's command has no {{port:{name}}}"));
        }
        check_probe(self.ready_command(), &ports)
    }

    /// The user and group of the program.
    pub(crate) fn ids(&self) -> (u32, u32) {
        self.user.unwrap_or((geteuid().as_raw(), getegid().as_raw()))
    }

    /// Empty unless a command probes the program.
    pub(crate) fn ready_command(&self) -> &[OsString] {
        if let Some(Ready::Command(command)) = &self.ready { command } else { &[] }
    }
}

/// A probe of the program.
#[derive(Clone)]
pub enum Ready {
    /// A GET request for this path on `{port}`.
    Http(String),
    /// A program with its arguments, which may name ports. It exits with 0 if the program serves.
    Command(Vec<OsString>),
}

/// What the program's `fsync` does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fsync {
    /// It returns at once. Responses wait instead.
    Defer,
    /// It waits until all earlier file operations are confirmed.
    Wait,
}
