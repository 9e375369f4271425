//! `quorate exec`

use crate::cli::{Cli, Exit, Trouble};
use std::{ffi::OsString, path::PathBuf};

/// On the primary's machine: stop a program of --files, run a tool in its directory, and replicate the result
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate exec main --data /var/lib/quorate-sidecar/quorate -- rm {dir}/index.lock")]
pub(super) struct Exec {
    /// Path of the repository
    #[arg(value_name = "REPO")]
    path: String,
    /// The --data of the primary's sidecar. You must be root, or that sidecar's user
    #[arg(long, value_name = "DIRECTORY")]
    data: PathBuf,
    /// The tool. It runs in {dir} as the program's user. Its changes count only if it exits with 0
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Exec {
    #[cfg(target_os = "linux")]
    pub(super) fn run(self, _: &Cli) -> Result<Exit, Trouble> {
        match quorate_files::run_tool(&self.data, self.path, self.command) {
            Ok(()) => Ok(Exit::Well),
            Err(failure) if failure.may_have_changed => Err(Trouble::new(
                Exit::Unknown,
                format!("{}. Some or all of its changes may be replicated", failure.why),
            )),
            Err(failure) => Err(Trouble::new(Exit::Refused, format!("{}. Nothing was changed", failure.why))),
        }
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn run(self, _: &Cli) -> Result<Exit, Trouble> {
        Err(Trouble::new(Exit::Usage, format!("--files needs Linux, and this is {}", std::env::consts::OS)))
    }
}
