//! `quorate completions`

use crate::cli::{Cli, Exit, Trouble, print::write};

/// Print completions for a shell
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate completions bash > /etc/bash_completion.d/quorate")]
pub(super) struct Completions {
    /// The shell
    shell: clap_complete::Shell,
}

impl Completions {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let mut text = Vec::new();
        clap_complete::generate(self.shell, &mut (cli.definition)(), "quorate", &mut text);
        write(&String::from_utf8_lossy(&text)).map(|_| Exit::Well)
    }
}
