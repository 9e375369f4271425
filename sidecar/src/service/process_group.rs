//! A command that leaves no process behind when it is cancelled.

use rustix::process::{Pid, Signal, kill_process_group};
use std::io;
use tokio::process::{Child, Command};

/// A command with its children, which are killed if it is dropped before it has exited.
#[derive(Debug)]
pub struct ProcessGroup {
    /// The command's own process.
    pub leader: Child,
}

impl ProcessGroup {
    /// Starts the command in a new group.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        command.process_group(0).spawn().map(|leader| Self { leader })
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(group) = self.leader.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            _ = kill_process_group(group, Signal::KILL);
        }
    }
}
