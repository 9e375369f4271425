//! `quorate config check`

use crate::cli::{
    Cli, Exit, Trouble,
    print::{plain, write},
};
use crate::daemon::load_checked;
use std::{io::Write, path::PathBuf};

/// Report all problems of a file at once
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate config check quorate.toml")]
pub(super) struct Check {
    /// The file
    file: PathBuf,
}

impl Check {
    pub(super) fn run(self, _: &Cli) -> Result<Exit, Trouble> {
        let file = &self.file;
        match load_checked(file) {
            Ok((config, _)) => {
                config
                    .warnings()
                    .iter()
                    .for_each(|warning| problem(&format!("warning: {}: {}", warning.key, warning.what)));
                write(&format!(
                    "{}: no problem; {} nodes\n",
                    plain(&file.display().to_string()),
                    config.nodes().count()
                ))?;
                Ok(Exit::Well)
            }
            Err(trouble) => {
                // One line for each problem, with its key.
                trouble.text.lines().for_each(problem);
                Ok(trouble.exit)
            }
        }
    }
}

/// Writes a problem to standard error, beginning with its key, which programs read.
fn problem(line: &str) {
    let _ = writeln!(std::io::stderr(), "{}", plain(line));
}
