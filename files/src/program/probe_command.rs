//! The command of `--ready`. It runs with the program's privileges, but outside its mount, where killing it could drop a file operation.

use super::{Addresses, keeper};
use crate::{options::Options, placeholders::expand};
use quorate_sidecar::ProcessGroup;
use std::{
    ffi::OsString,
    io,
    process::{ExitStatus, Stdio},
};
use tokio::process::Command;

pub(crate) struct ProbeCommand {
    /// Those of the keeper's stage `tool`.
    arguments: Vec<OsString>,
}

impl ProbeCommand {
    pub(crate) fn new(options: &Options, addresses: &Addresses) -> Self {
        let (uid, gid) = options.ids();
        let mut arguments = vec![uid.to_string().into(), gid.to_string().into()];
        arguments.extend(expand(options.ready_command(), |name| addresses.value(name).unwrap_or_default().into()));
        Self { arguments }
    }

    /// Cancelling it kills the command with its children. The output is discarded, because it may hold secrets.
    pub(crate) async fn run(&self) -> io::Result<ExitStatus> {
        let mut command = Command::from(keeper::command("tool"));
        quorate_sidecar::withhold_credentials(&mut command);
        command.args(&self.arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        ProcessGroup::spawn(&mut command)?.leader.wait().await
    }
}
