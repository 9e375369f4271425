//! `quorate serve`

use crate::cli::{Cli, Exit, Trouble};
use std::path::PathBuf;

/// Run a supervisor until SIGTERM. SIGHUP reloads the configuration
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate serve --config /etc/quorate/quorate.toml")]
pub(super) struct Serve {
    /// Configuration file
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE", default_value = "/etc/quorate/quorate.toml")]
    config: PathBuf,
    /// Exit when the parent process exits
    #[arg(long, hide = true)]
    with_parent: bool,
}

impl Serve {
    pub(super) fn run(self, _: &Cli) -> Result<Exit, Trouble> {
        crate::daemon::run(&self.config, self.with_parent)
    }
}
