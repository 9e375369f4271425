//! The command line.

mod arguments;
mod change;
mod check;
pub(crate) mod client;
mod events;
mod hook;
mod import;
pub(crate) mod print;
mod read;
#[cfg(test)]
mod released;
mod setup;

use crate::{daemon, dev};
use arguments::{Arguments, Command, ConfigCommand, TokenCommand};
use clap::Parser;
use client::Client;
use print::Printer;
use std::process::ExitCode;

/// What a command ended with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Done, or all is well.
    Well = 0,
    /// Answered, and something is wrong.
    Wrong = 1,
    /// The arguments or the configuration are wrong.
    Usage = 2,
    /// No supervisor could be reached.
    Unreachable = 3,
    /// Refused: nothing was changed.
    Refused = 4,
    /// A change was sent, and its outcome is unknown.
    Unknown = 5,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

/// Why a command failed.
#[derive(Debug)]
pub(crate) struct Trouble {
    pub(crate) exit: Exit,
    pub(crate) text: String,
    /// Whether the same request may succeed later.
    pub(crate) retryable: bool,
}

impl Trouble {
    pub(crate) fn new(exit: Exit, text: impl Into<String>) -> Trouble {
        Trouble { exit, text: text.into(), retryable: exit == Exit::Unreachable }
    }
}

pub(crate) fn run() -> ExitCode {
    let Arguments { command, connection, output } = Arguments::parse();
    let ended = match command {
        Command::Serve { config, with_parent } => return daemon::run(&config, with_parent),
        Command::Dev(options) => return dev::run(options),
        Command::Config { command: ConfigCommand::Check { file } } => setup::check_config(&file),
        Command::Migrate { config, admit_first_release: true, .. } => setup::admit_first_release(&config),
        Command::Migrate { config, restore_praefect: true, .. } => setup::restore_praefect(&config),
        Command::Migrate { config, status, .. } => setup::migrate(&config, status),
        Command::Token { command: TokenCommand::Create { name, role, allow } } => {
            setup::create_token(&name, role, allow.as_deref())
        }
        Command::Completions { shell } => setup::completions(shell),
        Command::Man => setup::man(),
        Command::Check { config, watch } => ask(async {
            let (client, printer) = (Client::new(&connection)?, Printer::new(output));
            read::repeated(watch, &printer, async || check::check(&client, &printer, config.as_deref()).await).await
        }),
        Command::Events { run: Some(program), position: Some(position) } => {
            ask(async { hook::run(&program, &position, &Client::new(&connection)?).await })
        }
        Command::HookWatchdog => ask(hook::watchdog()),
        Command::Events { .. } => {
            ask(async { events::follow(&Client::new(&connection)?, &Printer::new(output)).await })
        }
        Command::Change(change) => {
            ask(async { change::run(change, &Client::new(&connection)?, &Printer::new(output)).await })
        }
        reading => ask(async { read::run(reading, &Client::new(&connection)?, &Printer::new(output)).await }),
    };
    match ended {
        Ok(exit) => exit.into(),
        Err(Trouble { exit, text, .. }) => {
            print::note(&text);
            exit.into()
        }
    }
}

fn ask(question: impl Future<Output = Result<Exit, Trouble>>) -> Result<Exit, Trouble> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Trouble::new(Exit::Unreachable, error.to_string()))?.block_on(question)
}
