//! `quorate verify`

use crate::cli::{Cli, Exit, How, Trouble};
use quorate_server::model::Verification;

/// Compare the replicas behind sidecars, and replace those that differ
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate verify tenant-7")]
pub(super) struct Verify {
    /// The repository's path. Default: all repositories
    path: Option<String>,
    /// The virtual storage, if there are several
    #[arg(long, value_name = "NAME")]
    virtual_storage: Option<String>,
    /// Why, for the history
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

impl Verify {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Self { path, virtual_storage, reason } = self;
        let how = How { reason: reason.clone(), expect: None, yes: true, dry_run: false };
        let verification = Verification { path, virtual_storage, reason, dry_run: true };
        how.change("verifications", &verification).failing_if_unfinished().run(cli)
    }
}
