//! `quorate storage`

use crate::cli::{Cli, Exit, Trouble, block_on};
use quorate::rules::ids;
use rustix::process::{Signal, set_parent_process_death_signal};
use std::{net::SocketAddr, os::unix::process::CommandExt as _, path::PathBuf, process::Command};

/// Started by `quorate dev`: a node of the blob service, or of COMMAND, that dies with its parent
#[derive(Debug, clap::Args)]
#[command(hide = true)]
pub(super) struct Storage {
    #[arg(long)]
    name: ids::Storage,
    #[arg(long)]
    listen: SocketAddr,
    #[arg(long)]
    data: PathBuf,
    #[arg(last = true)]
    command: Vec<String>,
}

impl Storage {
    pub(super) fn run(self, _: &Cli) -> Result<Exit, Trouble> {
        let Self { name, listen, data, command } = self;
        let failed = |text: String| Trouble::new(Exit::Wrong, text);
        // Also kills a frozen process, and survives `exec`.
        set_parent_process_death_signal(Some(Signal::KILL)).map_err(|error| failed(error.to_string()))?;
        if let [program, arguments @ ..] = command.as_slice() {
            let mut command = Command::new(program);
            command
                .args(arguments)
                .args(["--name", name.as_str(), "--listen", &listen.to_string(), "--data"])
                .arg(data);
            return Err(failed(format!("{program:?} cannot be started: {}", command.exec())));
        }
        let served =
            async { quorate_blobs::serve(name, listen, &data).await.map_err(|error| failed(error.to_string())) };
        block_on(async { served.await.map(|()| Exit::Well) })
    }
}
