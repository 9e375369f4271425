//! `quorate repo add`

use crate::cli::{Cli, Exit, How, Trouble};
use quorate_server::operations::Operation;

/// Record a new repository, or with --replica one whose data exists
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo add group/project.git --reason 'new project'")]
pub(crate) struct Add {
    /// Its path
    path: String,
    /// Its virtual storage, if there are several
    #[arg(long, value_name = "NAME")]
    virtual_storage: Option<String>,
    /// A node that has its latest data; repeat it for several. Other nodes catch up. Without it the repository must be empty
    #[arg(long = "replica", value_name = "NODE")]
    replicas: Vec<String>,
    #[command(flatten)]
    how: How,
}

impl Add {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Self { path, virtual_storage, replicas, .. } = self;
        self.how.operation(Operation::RepoAdd { path, virtual_storage, replicas }).run(cli)
    }
}
