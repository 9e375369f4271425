//! `quorate repo list`

use crate::cli::{
    Cli, Endangered, Exit, Trouble, Watch,
    client::{encoded, query},
    pages,
};

/// List repositories in order of path
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo list 'group/*' --state unavailable -o tsv")]
pub(crate) struct List {
    /// Only paths that match: * is any text, ? any character
    #[arg(value_name = "PATTERN")]
    pattern: Option<String>,
    /// Only repositories in this state
    #[arg(long, value_enum)]
    state: Option<Endangered>,
    /// Only repositories with this primary
    #[arg(long, value_name = "NODE")]
    primary: Option<String>,
    /// Only repositories with a replica on this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Only this virtual storage
    #[arg(long, value_name = "NAME")]
    virtual_storage: Option<String>,
    /// At most this many
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    #[command(flatten)]
    watch: Watch,
}

impl List {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let filters =
            query([("pattern", self.pattern), ("primary", self.primary.clone()), ("node", self.node.clone())]);
        let path = format!("repositories/by-path?{filters}&{}", self.state.map_or("", Endangered::query));
        cli.read(self.watch, async |client, printer| {
            if pages::repositories(client, printer, &path, self.virtual_storage.as_ref(), self.limit).await? == 0 {
                // A misspelled name finds nothing, either. Removed nodes can still have replicas.
                for name in self.primary.iter().chain(&self.node) {
                    client.get(&format!("nodes/{}", encoded(name))).await?;
                }
                printer.for_people("There is no such repository.\n")?;
            }
            Ok(Exit::Well)
        })
    }
}
