//! Runs a command against a supervisor, once or every second.

use super::{
    arguments::Watch,
    client::{Client, Connection},
    exit::{Exit, Trouble},
    print::{Output, Printer, note},
};
use futures_util::future::LocalBoxFuture;
use std::time::Duration;
use tokio::time::sleep;

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The global arguments.
pub(crate) struct Cli {
    pub(crate) connection: Connection,
    pub(crate) output: Output,
    /// All commands, for those that describe them.
    pub(crate) definition: fn() -> clap::Command,
}

impl Cli {
    pub(crate) fn ask(
        &self,
        command: impl AsyncFnOnce(&Client, &Printer) -> Result<Exit, Trouble>,
    ) -> Result<Exit, Trouble> {
        block_on(command(&Client::new(&self.connection)?, &Printer::new(self.output)))
    }

    /// Reads and prints once, or with `--watch` until the output is closed. An error then does not end the command.
    pub(crate) fn read(
        &self,
        Watch { watch }: Watch,
        read: impl AsyncFn(&Client, &Printer) -> Result<Exit, Trouble>,
    ) -> Result<Exit, Trouble> {
        self.ask(async |client, printer| {
            loop {
                printer.is_outdated.set(false);
                printer.clears.set(watch && printer.is_interactive() && printer.output == Output::Table);
                let exit = match read(client, printer).await {
                    // The answer is old, so report a problem.
                    Ok(_) if printer.is_outdated.get() => Exit::Wrong,
                    Ok(exit) => exit,
                    Err(trouble) if !watch => return Err(trouble),
                    Err(trouble) => {
                        note(&trouble.text);
                        trouble.exit
                    }
                };
                if !watch || !printer.is_read.get() {
                    return Ok(exit);
                }
                sleep(WATCH_INTERVAL).await;
            }
        })
    }
}

/// Runs on the calling thread: the kernel kills child processes when the thread that started them ends.
pub(crate) fn block_on(command: impl Future<Output = Result<Exit, Trouble>>) -> Result<Exit, Trouble> {
    block_on_boxed(Box::pin(command))
}

/// Not generic, so that the runtime's loop is compiled once for all commands.
fn block_on_boxed(command: LocalBoxFuture<'_, Result<Exit, Trouble>>) -> Result<Exit, Trouble> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Trouble::new(Exit::Unreachable, error.to_string()))?.block_on(command)
}
