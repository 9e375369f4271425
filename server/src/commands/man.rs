//! `quorate man`

use crate::cli::{Cli, Exit, Trouble, print::write};
use std::io::Write;

/// Print the manual page
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate man | man -l -")]
pub(super) struct Man {}

impl Man {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let failed = |error: std::io::Error| Trouble::new(Exit::Wrong, error.to_string());
        let command = (cli.definition)();
        let mut text = Vec::new();
        clap_mangen::Man::new(command.clone()).render(&mut text).map_err(failed)?;
        for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
            let page = clap_mangen::Man::new(subcommand.clone().disable_version_flag(true));
            writeln!(text, ".SH \"QUORATE {}\"", subcommand.get_name().to_uppercase()).map_err(failed)?;
            page.render_description_section(&mut text).map_err(failed)?;
            page.render_options_section(&mut text).map_err(failed)?;
        }
        write(&String::from_utf8_lossy(&text)).map(|_| Exit::Well)
    }
}
