//! `quorate storage`

use crate::cli::{Cli, Exit, Trouble, block_on};
use quorate::rules::ids;
use std::{net::SocketAddr, path::PathBuf};

/// Started by `quorate dev`: the blob service
#[derive(Debug, clap::Args)]
#[command(hide = true)]
pub(super) struct Storage {
    #[arg(long)]
    name: ids::Storage,
    #[arg(long)]
    listen: SocketAddr,
    #[arg(long)]
    data: PathBuf,
    /// Without the node library
    #[arg(long)]
    plain: bool,
}

impl Storage {
    pub(super) fn run(self, _: &Cli) -> Result<Exit, Trouble> {
        let Self { name, listen, data, plain } = self;
        block_on(async {
            let served = match plain {
                true => crate::dev::serve_plain(name.as_str(), listen, &data).await,
                false => quorate_blobs::serve(name, listen, &data).await,
            };
            served.map(|()| Exit::Well).map_err(|error| Trouble::new(Exit::Wrong, error.to_string()))
        })
    }
}
