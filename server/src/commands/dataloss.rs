//! `quorate dataloss`

use crate::cli::{Cli, Endangered, Exit, Trouble, Watch, pages};

/// Repositories that are not writable, and those that one more failure would stop
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate dataloss --state unavailable -o tsv")]
pub(super) struct Dataloss {
    /// Which repositories to list
    #[arg(long, value_enum, default_value_t = Endangered::AtRisk)]
    state: Endangered,
    /// Only this virtual storage
    #[arg(long, value_name = "NAME")]
    virtual_storage: Option<String>,
    #[command(flatten)]
    watch: Watch,
}

impl Dataloss {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let path = format!("repositories?{}", self.state.query());
        cli.read(self.watch, async |client, printer| {
            let found = pages::repositories(client, printer, &path, self.virtual_storage.as_ref(), None).await?;
            if found == 0 {
                printer.for_people(match self.state {
                    Endangered::Unavailable => "All repositories can be written.\n",
                    Endangered::ReadableOnly => "No repository is readable only.\n",
                    Endangered::AtRisk => "All repositories can be written, and none is at risk.\n",
                    Endangered::UnderReplicated => "No repository is under-replicated.\n",
                })?;
            }
            Ok(Exit::well_if(found == 0))
        })
    }
}
