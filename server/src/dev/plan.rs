//! The options of a cluster.

use serde::{Deserialize, Serialize};
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

/// The repository of a cluster with `--files`.
pub(super) const DEFAULT_PATH: &str = "main";

/// What to start.
pub(crate) struct Plan {
    pub(crate) supervisors: u16,
    /// The number of idle repositories beside the one that the built-in client writes to.
    pub(crate) repositories: usize,
    /// `None`: a temporary SQLite file.
    pub(crate) database: Option<String>,
    /// The port of the first page. `None`: any free ports.
    pub(crate) port: Option<u16>,
    pub(crate) nodes: Nodes,
    /// The user's own service, and the router's settings for it.
    pub(crate) command: Vec<String>,
    pub(crate) idempotent: Vec<String>,
    pub(crate) path_key: String,
    pub(crate) reads: Vec<String>,
    pub(crate) listeners: Vec<Listener>,
}

/// A TCP listener that each router has.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Listener {
    /// Where clients connect.
    pub(crate) port: u16,
    /// The `NAME` of the program's `{port:NAME}`. `None`: its `{port}`.
    pub(crate) name: Option<String>,
}

impl Listener {
    /// Its table in the configuration of a router on this address.
    pub(crate) fn table(&self, host: IpAddr) -> String {
        let port = self.name.as_ref().map(|name| format!("port = {name:?}\n")).unwrap_or_default();
        format!("\n[[router.tcp]]\nlisten = \"{}\"\n{port}", SocketAddr::new(host, self.port))
    }
}

/// What replicates the service.
pub(crate) enum Nodes {
    /// With these flags.
    Sidecars(Vec<String>),
    /// Sidecars with these flags, `--files` among them.
    Files {
        flags: Vec<String>,
        start_timeout: Duration,
    },
    Library,
}
