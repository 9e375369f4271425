//! Moves whole repositories between nodes.
//!
//! | file | job |
//! |---|---|
//! | `transfer` | sends and receives a snapshot |
//! | `attempts` | counts failures, and backs off |
//! | `kept` | keeps exports of data that is replaced or deleted |

pub(crate) mod attempts;
pub(crate) mod kept;
mod transfer;

pub(crate) use transfer::{Fetched, Replaced, fetch, has_data_of, import, next_chunk, serve};

use crate::{
    log::{Logs, Responses},
    options::Options,
    peers::{Peers, throttle::Throttle},
    protocol::{SnapshotHeader, Survivor},
    reports::findings::Findings,
    service::Service,
};
use attempts::Attempts;
use quorate::rules::ids::Storage;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::sync::{Notify, Semaphore, oneshot};

/// Maximum number of snapshots that a node sends at a time, and that it receives.
const TRANSFERS_MAX: usize = 32;

/// The snapshots that this node sends and receives.
pub(crate) struct Transfers {
    pub(crate) exports: Semaphore,
    imports: Arc<Semaphore>,
    pub(crate) attempts: Attempts,
    pub(crate) snapshot_rate: Throttle,
    /// The directory for the exports of replaced data.
    outvoted: PathBuf,
    /// Told when an export that operators must see was added.
    has_kept: Notify,
    service: Arc<Service>,
    logs: Arc<Logs>,
    peers: Arc<Peers>,
    name: Storage,
    options: Arc<Options>,
    findings: Arc<Findings>,
}

impl Transfers {
    pub(crate) fn new(directory: &Path, service: Arc<Service>, logs: Arc<Logs>, peers: Arc<Peers>) -> Self {
        Self {
            exports: Semaphore::new(TRANSFERS_MAX),
            imports: Arc::new(Semaphore::new(TRANSFERS_MAX)),
            attempts: Attempts::default(),
            snapshot_rate: Throttle::new(service.options.snapshot_bytes_per_second),
            has_kept: Notify::new(),
            outvoted: directory.join("outvoted"),
            name: service.name.clone(),
            options: Arc::clone(&service.options),
            findings: Arc::clone(&service.findings),
            service,
            logs,
            peers,
        }
    }
}

/// A repository whose writes pause for an export.
pub(crate) struct Export {
    pub(crate) header: SnapshotHeader,
    pub(crate) survivor: Option<Survivor>,
    pub(crate) responses: Responses,
    /// Writes go on when this is dropped.
    pub(crate) pause: oneshot::Sender<()>,
}
