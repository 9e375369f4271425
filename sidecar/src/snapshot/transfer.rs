//! Transfers a whole repository over a stream of its own: the header, the request table, and the service's export.
//!
//! The rows and the chunks of the export each end with a mark, so that a stream that breaks off is never imported.

use crate::{
    engine::Shared,
    findings::Kind,
    handshake,
    log::intact_or_lost,
    mailbox::Notice,
    payload::CHUNK,
    protocol::{Call, Claim, SnapshotHeader},
    wire::{Framed, Hello, SnapshotHead, Versions, unless_stalled},
};
use futures_util::{TryStreamExt as _, stream};
use quorate::rules::{ids::Storage, sidecar::Condition};
use std::{io, sync::Arc, time::Duration};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout},
};

/// How long writes may pause for the first byte of an export.
pub(super) const FIRST_BYTE_WITHIN: Duration = Duration::from_secs(30);
/// Maximum number of snapshots that a node sends at a time, and that it receives.
pub(crate) const TRANSFERS_MAX: usize = 32;
/// The number of rows that are read from the store at a time.
const ROWS: usize = 64;

/// The primary's side.
pub(crate) async fn serve(
    shared: &Arc<Shared>,
    from: Storage,
    path: &str,
    claim: Claim,
    mut stream: Framed,
) -> io::Result<()> {
    let _turn = timeout(shared.options.write_timeout, shared.exports.acquire()).await?;
    let mut call = shared.repositories.mailbox(shared, path).call(Call::Export(claim, from));
    let Ok(Notice::Export { header, mut responses, pause }) =
        timeout(shared.options.write_timeout, call.next()).await?
    else {
        return Ok(());
    };
    let failed =
        |error: &io::Error| shared.findings.set(path, &shared.name, Condition::Failing(format!("export: {error}")));
    tracing::info!(path, index = header.position.index, "an export begins");
    let mut data = shared.snapshots.export(path).inspect_err(failed);
    let mut next = timeout(FIRST_BYTE_WITHIN, data.try_next()).await.map_err(io::Error::from).inspect_err(failed)??;
    drop(pause);
    stream.write_snapshot_head(&SnapshotHead { header }).await?;
    stream.flush().await?;
    loop {
        let rows;
        (rows, responses) = shared
            .blocking(|_| Ok((responses.by_ref().take(ROWS).collect::<io::Result<Vec<_>>>()?, responses)))
            .await?;
        if rows.is_empty() {
            break;
        }
        for (id, response) in rows {
            let response = intact_or_lost(shared, path, response).await?;
            stream.write(&Some((id, &response))).await?;
            stream.write_body(&response, Some(&shared.snapshot_rate)).await?;
        }
    }
    stream.write(&None::<()>).await?;
    while let Some(data_chunk) = next {
        for chunk in data_chunk.chunks(CHUNK) {
            shared.snapshot_rate.pass(chunk.len()).await;
            stream.write_bytes(chunk).await?;
        }
        stream.flush().await?;
        next = unless_stalled(data.try_next()).await?;
    }
    shared.findings.clear(path, &shared.name, Kind::Failing);
    stream.write_bytes(&[]).await?;
    stream.shutdown().await
}

/// A snapshot whose header has arrived.
pub(crate) struct Fetched {
    stream: Framed,
    _turn: OwnedSemaphorePermit,
}

/// Asks the primary, and reads the header.
pub(crate) async fn fetch(shared: &Shared, path: &str, claim: Claim) -> io::Result<(SnapshotHeader, Fetched)> {
    let _turn = Arc::clone(&shared.imports).acquire_owned().await.map_err(io::Error::other)?;
    let primary = claim.primary.clone().ok_or(io::ErrorKind::NotFound)?;
    let hello = Hello::Export { from: shared.name.clone(), path: path.to_owned(), claim, versions: Versions::OWN };
    let mut stream = handshake::open(shared, &primary, &hello).await?;
    let SnapshotHead { header } =
        timeout(shared.options.write_timeout + FIRST_BYTE_WITHIN, stream.read_snapshot_head()).await??;
    Ok((header, Fetched { stream, _turn }))
}

/// Stores the request table under the number of the next log, and has the service import the rest.
pub(crate) async fn import(shared: &Arc<Shared>, path: &str, log: u64, fetched: Fetched) -> io::Result<()> {
    let (Fetched { mut stream, _turn }, began, limit) = (fetched, Instant::now(), shared.options.import_timeout);
    tracing::info!(path, "an import begins");
    while let Some((id, response)) = stream.read_row(&shared.store.spool).await? {
        let now = shared.now();
        shared.blocking(move |store| store.add_response(log, now, id, &response)).await?;
    }
    let data = stream::try_unfold(stream, move |mut stream| async move {
        if began.elapsed() > limit {
            return Err(io::Error::new(io::ErrorKind::TimedOut, format!("it takes longer than {limit:?}")));
        }
        let chunk = unless_stalled(stream.read_bytes()).await?;
        Ok((!chunk.is_empty()).then(|| (chunk.into(), stream)))
    });
    let (of, name, mut bytes) = (Arc::clone(shared), path.to_owned(), 0);
    let progress = move |chunk: &bytes::Bytes| {
        bytes += chunk.len() as u64;
        of.findings.set(&name, &of.name, Condition::Importing { bytes });
    };
    shared.snapshots.import(path, Box::pin(data.inspect_ok(progress))).await?;
    tracing::info!(path, took = ?began.elapsed(), "an import has succeeded");
    Ok(())
}
