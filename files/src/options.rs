//! What can be configured.

use crate::placeholders::named_ports;
use std::{ffi::OsString, time::Duration};

/// How a sidecar runs its program. Without `Debug`, because arguments may be secrets.
#[derive(Clone)]
pub struct Options {
    /// The program with its arguments, which may contain `{dir}`, `{listen}`, `{port}` and `{port:NAME}`.
    pub command: Vec<OsString>,
    /// Runs between the program's start and its first call, with the same placeholders. Empty: nothing does.
    pub after_start: Vec<OsString>,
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
        named_ports(&self.command, &self.after_start).map(drop)
    }
}

/// What the program's `fsync` does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fsync {
    /// It returns at once. Responses wait instead.
    Defer,
    /// It waits until all earlier file operations are confirmed.
    Wait,
}
