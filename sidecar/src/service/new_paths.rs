//! Asks the service whether it accepts the path of a repository that a router has just created. If it rejects the export, the repository
//! could never get a second replica or a backup. Its calls are then refused without an effect, and the router discards it.

use super::Service;
use crate::log::Logs;
use futures_util::TryStreamExt as _;
use std::{future::ready, io, time::Duration};
use tokio::{sync::Mutex, time::timeout};
use xxhash_rust::xxh3::xxh3_64;

/// A service that takes longer has not rejected the path, and may be exporting existing data.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(2);
const STRIPES: usize = 32;

/// The last accepted path of each stripe, so that concurrent first writes share one export.
#[derive(Default)]
pub(crate) struct NewPaths([Mutex<String>; STRIPES]);

/// Fails with the service's reason.
pub(crate) async fn check(service: &Service, logs: &Logs, path: &str) -> io::Result<()> {
    let key = path.to_owned();
    let is_unknown = logs.blocking(move |store| Ok(store.load(&key)?.1.durable.fence.is_none()));
    if !is_unknown.await.unwrap_or(false) {
        return Ok(());
    }

    let mut accepted = service.new_paths.0[xxh3_64(path.as_bytes()) as usize % STRIPES].lock().await;
    if *accepted == path {
        return Ok(());
    }
    match timeout(EXPORT_TIMEOUT, service.snapshots.export(path).try_for_each(|_| ready(Ok(())))).await {
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => return Err(error),
        // The service may be restarting.
        Ok(Err(_)) => {}
        Ok(Ok(())) | Err(_) => path.clone_into(&mut accepted),
    }
    Ok(())
}
