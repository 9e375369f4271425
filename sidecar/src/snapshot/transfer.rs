//! Transfers a whole repository over a stream of its own: the header, the request table, and the service's export.
//!
//! The rows and the chunks of the export each end with a mark, so that a stream that breaks off is never imported.
//!
//! For a [built-in service](crate::built_in) the receiver responds to the table with an inventory, and gets only what it lacks.

use super::{Export, Transfers, kept};
use crate::{
    payload::{CHUNK, Payload, ServiceVersion},
    peers::{
        handshake,
        wire::{ExportFailed, Framed, Hello, Signal, SnapshotHead, Versions},
    },
    protocol::{Claim, Event, Input, blame::Failure},
    reports::{attempt::Attempt, findings::Kind},
    service::{
        digests, handlers,
        snapshots::{Data, built_in::Reuse},
        succeeds,
    },
};
use bytes::Bytes;
use futures_util::{TryFutureExt as _, TryStreamExt as _, stream};
use quorate::rules::{ids::Storage, sidecar::Condition};
use std::{io, sync::Arc, time::Duration};
use tokio::{
    sync::{OwnedSemaphorePermit, oneshot},
    time::{Instant, timeout},
};

/// How long writes may pause for a handler that has outlived its call, beyond `handler_timeout`: the service may have to restart.
const RESTART_WITHIN: Duration = Duration::from_secs(20);
/// How long a primary of version 1 may take for a snapshot's head, beyond the write that it waits for.
const VERSION_1_HEAD_WITHIN: Duration = Duration::from_secs(60);
/// The number of rows that are read from the store at a time.
const ROWS: usize = 64;
/// Maximum size of an inventory.
const INVENTORY_BYTES_MAX: usize = 1 << 30;
/// The step of a transfer whose service takes no more data, or has taken all.
const IMPORT: &str = "the service's import";

/// The primary's side.
pub(crate) async fn serve(
    transfers: &Arc<Transfers>,
    from: &Storage,
    path: &str,
    pause_writes: impl Future<Output = Option<Export>>,
    mut stream: Framed,
) -> io::Result<()> {
    let limit = transfers.options.write_timeout;
    let replaces_writes = transfers.findings.has(path, from, Kind::Lost);
    let paused = async {
        let turn = transfers.exports.acquire().await;
        (turn, pause_writes.await)
    };
    let (_turn, export) = stream.keep_alive(timeout(limit, paused)).await??;
    let Some(Export { header, survivor, mut responses, pause }) = export else { return Ok(()) };

    let has_digest = stream.version > 1;
    let built_in = transfers.service.snapshots.built_in();
    let (inventory, awaited_inventory) = oneshot::channel();
    let begin = async {
        let limit = transfers.options.handler_timeout + RESTART_WITHIN;
        timeout(limit, handlers::until_ended_unless_verified(&transfers.service, path)).await.map_err(|_| {
            io::Error::other(format!("the handler of a call that broke off may still run after {limit:?}"))
        })?;
        tracing::info!(path, index = header.position.index, "an export begins");
        let digest = if has_digest { digest_of_source(transfers, path).await } else { None };
        let mut data = match built_in {
            Some(service) => service.export_delta(path, awaited_inventory),
            None => transfers.service.snapshots.export(path),
        };
        Ok((digest, next_chunk(transfers, &mut data).await?, data))
    };
    let (digest, mut next, mut data) = wait_for_service(transfers, path, &mut stream, begin).await?;
    drop(pause);

    let digest_varies = transfers.service.digests.has_varied();
    let is_delta = built_in.is_some();
    let service_version = ServiceVersion::own(&transfers.options);
    let head = SnapshotHead { header, digest, digest_varies, replaces_writes, is_delta, survivor, service_version };
    stream.write_snapshot_head(&head).await?;
    stream.flush().await?;
    // The writes of a built-in service are never retried, so no replica needs their rows.
    let page = if is_delta { 0 } else { ROWS };
    loop {
        let rows;
        (rows, responses) = transfers
            .logs
            .blocking(move |_| Ok((responses.by_ref().take(page).collect::<io::Result<Vec<_>>>()?, responses)))
            .await?;
        if rows.is_empty() {
            break;
        }
        for (id, response) in rows {
            let response = transfers.logs.intact_or_lost(path, response).await?;
            stream.write(&Some((id, &response))).await?;
            stream.write_body(&response, Some(&transfers.snapshot_rate)).await?;
        }
    }
    stream.write(&None::<()>).await?;
    if is_delta {
        stream.flush().await?;
        _ = inventory.send(read_inventory(&mut stream).await?);
    }
    while let Some(data_chunk) = next {
        for chunk in data_chunk.chunks(CHUNK) {
            stream.keep_alive(transfers.snapshot_rate.pass(chunk.len())).await?;
            stream.write_bytes(chunk).await?;
        }
        stream.flush().await?;
        next = wait_for_service(transfers, path, &mut stream, next_chunk(transfers, &mut data)).await?;
    }
    transfers.findings.clear(path, &transfers.name, Kind::Failing);
    stream.signal(Signal::Complete).await?;
    stream.shutdown().await
}

async fn read_inventory(stream: &mut Framed) -> io::Result<Vec<u8>> {
    let mut inventory = Vec::new();
    while let Some(chunk) = stream.read_snapshot_frame().await? {
        inventory.extend(chunk);
        if inventory.len() > INVENTORY_BYTES_MAX {
            return Err(io::Error::other(format!("an inventory has more than {INVENTORY_BYTES_MAX} bytes")));
        }
    }
    Ok(inventory)
}

async fn write_inventory(stream: &mut Framed, inventory: oneshot::Receiver<Vec<u8>>) -> io::Result<()> {
    let inventory = stream.keep_alive(inventory).await?.map_err(io::Error::other)?;
    for chunk in inventory.chunks(CHUNK) {
        stream.write_bytes(chunk).await?;
    }
    stream.signal(Signal::Complete).await
}

/// The next part of an export, for which the service has `export_timeout`.
pub(crate) async fn next_chunk(transfers: &Transfers, data: &mut Data) -> io::Result<Option<Bytes>> {
    let limit = transfers.options.export_timeout;
    timeout(limit, data.try_next()).await.map_err(|_| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("the service has sent no data within {limit:?}; see --export-timeout"),
        )
    })?
}

/// Tells the receiver and operators if this part of an export fails.
async fn wait_for_service<T>(
    transfers: &Transfers,
    path: &str,
    stream: &mut Framed,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let result = stream.keep_alive(work).await?;
    if let Err(error) = &result {
        tracing::warn!(%error, path, "the export has failed");
        transfers.findings.set(path, &transfers.name, Condition::Failing(format!("export: {error}")));
        stream.signal(Signal::Failed(format!("the export on {} has failed: {error}", transfers.name))).await?;
        stream.shutdown().await?;
    }
    result
}

/// A snapshot without a digest is better than none.
async fn digest_of_source(transfers: &Arc<Transfers>, path: &str) -> Option<u64> {
    let digest = digests::compute(&transfers.service, path, digests::PAUSE_MAX).await;
    match &digest {
        Err(error) if ![io::ErrorKind::Unsupported, io::ErrorKind::NotConnected].contains(&error.kind()) => {
            let why = format!("the import of its last snapshot could not be checked: {error}");
            transfers.findings.note(path, &transfers.name, Kind::Uncompared, why);
        }
        _ => transfers.findings.clear(path, &transfers.name, Kind::Uncompared),
    }
    digest.ok()
}

/// A snapshot whose header has arrived.
pub(crate) struct Fetched {
    pub(crate) head: SnapshotHead,
    stream: Framed,
    _turn: OwnedSemaphorePermit,
    pub(crate) attempt: Attempt,
}

/// Asks the primary, and reads the header. Counts a failure.
pub(crate) async fn fetch(transfers: &Transfers, path: &str, claim: Claim, attempt: Attempt) -> Option<Fetched> {
    match read_head(transfers, path, claim, attempt.clone()).await {
        Ok(fetched) => Some(fetched),
        Err(error) => {
            transfers.attempts.add_failure(path, &attempt, source_failure(&error));
            None
        }
    }
}

fn is_of_export(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<ExportFailed>())
}

/// For an error of the stream from the primary.
fn source_failure(error: &io::Error) -> Failure {
    Failure::Source(if is_of_export(error) {
        error.to_string()
    } else {
        format!("the primary's snapshot has broken off: {error}")
    })
}

async fn read_head(transfers: &Transfers, path: &str, claim: Claim, attempt: Attempt) -> io::Result<Fetched> {
    let _turn = Arc::clone(&transfers.imports).acquire_owned().await.map_err(io::Error::other)?;
    let primary = claim.primary.clone().ok_or(io::ErrorKind::NotFound)?;
    let hello = Hello::Export { from: transfers.name.clone(), path: path.to_owned(), claim, versions: Versions::OWN };
    attempt.advance("a connection to the primary");
    let mut stream = handshake::open(&transfers.peers, &primary, &hello).await?;

    // A primary of a later version has timeouts of its own, and says that it is still at work.
    let limit =
        if stream.version == 1 { transfers.options.write_timeout + VERSION_1_HEAD_WITHIN } else { Duration::MAX };
    attempt.advance("the first byte of the primary's export");
    let asked = Instant::now();
    let head = timeout(limit, stream.read_snapshot_head()).await?;
    // After a broken stream the wait may have been the network's.
    if head.as_ref().err().is_none_or(is_of_export) {
        attempt.set_paused(asked.elapsed());
    }
    attempt.advance("the service to end its earlier work");
    Ok(Fetched { head: head?, stream, _turn, attempt })
}

/// What is known of the data that an import replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replaced {
    /// It may be that of the snapshot already.
    Uncertain,
    /// Other replicas have other data, and may be wrong. Its log has this number.
    Outvoted(u64),
    Other,
}

/// Returns the result for the protocol. `log` is the number of the next log.
pub(crate) async fn import(
    transfers: &Arc<Transfers>,
    path: &str,
    log: u64,
    fetched: Fetched,
    replaced: Replaced,
) -> Event<Payload> {
    let mut differs = false;
    let attempt = fetched.attempt.clone();
    let import = async {
        let Fetched { head, mut stream, _turn, attempt } = fetched;
        if head.is_delta != transfers.service.snapshots.built_in().is_some() {
            return Err(io::Error::other("only one of this node and its primary runs with --files"));
        }
        attempt.advance("the primary's request table");
        receive_responses(transfers, log, &mut stream).await?;
        attempt.advance("the service's digest or export of the data that it replaces");
        match replaced {
            Replaced::Uncertain if has_data_of(transfers, path, &head).await => {
                tracing::info!(path, "a replica in doubt has the digest of its primary, and needs no import");
                return Ok(());
            }
            Replaced::Outvoted(log) => kept::keep_outvoted(transfers, path, log).await,
            Replaced::Uncertain | Replaced::Other => {}
        }
        receive_data(transfers, path, stream, attempt.clone(), replaced).await?;

        let Some(expected) = head.digest else { return Ok(()) };
        attempt.advance("the service's digest");
        match digests::compute(&transfers.service, path, transfers.options.write_timeout).await {
            Ok(digest) if digest != expected => {
                differs = true;
                Err(io::Error::other(
                    "afterwards the digest differs from the primary's. Does the running service see the new data?",
                ))
            }
            Err(error) if error.kind() != io::ErrorKind::Unsupported => Err(error),
            _ => Ok(()),
        }
    };
    let import = import.inspect_err(|error| {
        let of_source = error.get_ref().and_then(|inner| inner.downcast_ref::<Failure>()).cloned();
        let failure = of_source.unwrap_or_else(|| Failure::Target(format!("import: {error}")));
        transfers.attempts.add_failure(path, &attempt, failure);
    });
    let has_succeeded = succeeds(&transfers.service, path, "import", import).await;
    if differs { Event::ImportDiffers } else { Input::Imported(has_succeeded).into() }
}

pub(crate) async fn has_data_of(transfers: &Arc<Transfers>, path: &str, snapshot: &SnapshotHead) -> bool {
    snapshot.digest.is_some()
        && digests::compute(&transfers.service, path, digests::PAUSE_MAX).await.ok() == snapshot.digest
        && (snapshot.digest_varies || transfers.service.digests.has_varied())
}

async fn receive_responses(transfers: &Transfers, log: u64, stream: &mut Framed) -> io::Result<()> {
    while let Some((id, response)) = stream.read_row(&transfers.logs.store.spool).await? {
        let now = transfers.logs.clock.now();
        transfers.logs.blocking(move |store| store.add_response(log, now, id, &response)).await?;
    }
    Ok(())
}

async fn receive_data(
    transfers: &Arc<Transfers>,
    path: &str,
    mut stream: Framed,
    attempt: Attempt,
    replaced: Replaced,
) -> io::Result<()> {
    tracing::info!(path, "an import begins");
    let began = Instant::now();
    let limit = transfers.options.import_timeout;
    attempt.advance(IMPORT);
    let read_chunk = move |(mut stream, attempt): (Framed, Attempt)| async move {
        if began.elapsed() > limit {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("it takes longer than {limit:?}; see --import-timeout"),
            ));
        }
        attempt.advance("more data of the primary's export");
        let chunk = stream.read_snapshot_frame().await.map_err(|error| io::Error::other(source_failure(&error)))?;
        attempt.advance(IMPORT);
        Ok(chunk.map(|chunk| (chunk.into(), (stream, attempt))))
    };
    let (of, name, mut bytes) = (Arc::clone(transfers), path.to_owned(), 0);
    let progress = move |chunk: &Bytes| {
        bytes += chunk.len() as u64;
        of.findings.set(&name, &of.name, Condition::Importing { bytes });
    };
    let data = move |stream| stream::try_unfold((stream, attempt), read_chunk).inspect_ok(progress);
    if let Some(service) = transfers.service.snapshots.built_in() {
        let (inventory, awaited_inventory) = oneshot::channel();
        let data = async move { write_inventory(&mut stream, awaited_inventory).await.map(|()| data(stream)) };
        let reuse = if replaced == Replaced::Uncertain { Reuse::Trusted } else { Reuse::Scrubbed };
        service.import_delta(path, reuse, inventory, Box::pin(data.try_flatten_stream())).await?;
    } else {
        transfers.service.snapshots.import(path, Box::pin(data(stream))).await?;
    }
    tracing::info!(path, took = ?began.elapsed(), "an import has succeeded");
    Ok(())
}
