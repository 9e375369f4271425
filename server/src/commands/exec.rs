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
        use std::sync::Arc;
        use tokio::signal::unix::{SignalKind, signal};
        crate::cli::block_on(async {
            let failed = |error: std::io::Error| Trouble::new(Exit::Wrong, error.to_string());
            let mut interrupted = signal(SignalKind::interrupt()).map_err(failed)?;
            let mut terminated = signal(SignalKind::terminate()).map_err(failed)?;
            let tool = Arc::new(quorate_files::start_tool(&self.data, self.path, self.command).map_err(trouble)?);
            let cancelled = Arc::clone(&tool);
            tokio::spawn(async move {
                tokio::select! {
                    _ = interrupted.recv() => cancelled.cancel(),
                    _ = terminated.recv() => cancelled.cancel(),
                }
            });
            let ended = tokio::task::spawn_blocking(move || tool.wait()).await;
            ended.map_err(|error| Trouble::new(Exit::Unknown, error.to_string()))?.map_err(trouble)?;
            Ok(Exit::Well)
        })
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn run(self, _: &Cli) -> Result<Exit, Trouble> {
        Err(Trouble::new(Exit::Usage, format!("--files needs Linux, and this is {}", std::env::consts::OS)))
    }
}

#[cfg(target_os = "linux")]
fn trouble(quorate_files::ToolFailure { why, may_have_changed }: quorate_files::ToolFailure) -> Trouble {
    if may_have_changed {
        Trouble::new(Exit::Unknown, format!("{why}. Some or all of its changes may be replicated"))
    } else {
        Trouble::new(Exit::Refused, format!("{why}. Nothing was changed"))
    }
}
