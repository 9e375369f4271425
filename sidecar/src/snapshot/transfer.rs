//! Transfers a whole repository over a stream of its own: the header, the request table, and the service's export.
//!
//! The rows and the chunks of the export each end with a mark, so that a stream that breaks off is never imported.

use super::outvoted;
use crate::{
    engine::Shared,
    findings::Kind,
    handshake,
    log::intact_or_lost,
    mailbox::Notice,
    payload::{CHUNK, Payload},
    protocol::{Call, Claim, Event, Input, SnapshotHeader},
    service::{digests, handlers, succeeds},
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
    let replaces_writes = shared.findings.has(path, &from, Kind::Lost);
    let mut call = shared.repositories.mailbox(shared, path).call(Call::Export(claim, from));
    let Ok(Notice::Export { header, mut responses, pause }) =
        timeout(shared.options.write_timeout, call.next()).await?
    else {
        return Ok(());
    };
    let failed =
        |error: &io::Error| shared.findings.set(path, &shared.name, Condition::Failing(format!("export: {error}")));
    timeout(FIRST_BYTE_WITHIN, handlers::until_ended_unless_verified(shared, path)).await?;
    tracing::info!(path, index = header.position.index, "an export begins");
    let digest = if stream.version > 1 { digest_of_source(shared, path).await } else { None };
    let mut data = shared.snapshots.export(path).inspect_err(failed);
    let mut next = timeout(FIRST_BYTE_WITHIN, data.try_next()).await.map_err(io::Error::from).inspect_err(failed)??;
    drop(pause);
    let digest_varies = shared.digests.has_varied();
    stream.write_snapshot_head(&SnapshotHead { header, digest, digest_varies, replaces_writes }).await?;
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

/// A snapshot without a digest is better than none.
async fn digest_of_source(shared: &Arc<Shared>, path: &str) -> Option<u64> {
    let digest = digests::compute(shared, path, digests::PAUSE_MAX).await;
    match &digest {
        Err(error) if ![io::ErrorKind::Unsupported, io::ErrorKind::NotConnected].contains(&error.kind()) => {
            let why = format!("the import of its last snapshot could not be checked: {error}");
            shared.findings.note(path, &shared.name, Kind::Uncompared, why);
        }
        _ => shared.findings.clear(path, &shared.name, Kind::Uncompared),
    }
    digest.ok()
}

/// A snapshot whose header has arrived.
pub(crate) struct Fetched {
    pub(crate) head: SnapshotHead,
    stream: Framed,
    _turn: OwnedSemaphorePermit,
}

/// Asks the primary, and reads the header.
pub(crate) async fn fetch(shared: &Shared, path: &str, claim: Claim) -> io::Result<(SnapshotHeader, Fetched)> {
    let _turn = Arc::clone(&shared.imports).acquire_owned().await.map_err(io::Error::other)?;
    let primary = claim.primary.clone().ok_or(io::ErrorKind::NotFound)?;
    let hello = Hello::Export { from: shared.name.clone(), path: path.to_owned(), claim, versions: Versions::OWN };
    let mut stream = handshake::open(shared, &primary, &hello).await?;
    let head =
        timeout(shared.options.write_timeout + digests::PAUSE_MAX + FIRST_BYTE_WITHIN, stream.read_snapshot_head())
            .await??;
    Ok((head.header, Fetched { head, stream, _turn }))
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
    shared: &Arc<Shared>,
    path: &str,
    log: u64,
    fetched: Fetched,
    replaced: Replaced,
) -> Event<Payload> {
    let mut differs = false;
    let import = async {
        let Fetched { head, mut stream, _turn } = fetched;
        receive_responses(shared, log, &mut stream).await?;
        match replaced {
            Replaced::Uncertain if has_data_of(shared, path, &head).await => {
                tracing::info!(path, "a replica in doubt has the digest of its primary, and needs no import");
                return Ok(());
            }
            Replaced::Outvoted(log) => outvoted::keep(shared, path, log).await,
            Replaced::Uncertain | Replaced::Other => {}
        }
        receive_data(shared, path, stream).await?;

        let Some(expected) = head.digest else { return Ok(()) };
        match digests::compute(shared, path, shared.options.write_timeout).await {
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
    let has_succeeded = succeeds(shared, path, "import", import).await;
    if differs { Event::ImportDiffers } else { Input::Imported(has_succeeded).into() }
}

async fn has_data_of(shared: &Arc<Shared>, path: &str, snapshot: &SnapshotHead) -> bool {
    snapshot.digest.is_some()
        && digests::compute(shared, path, digests::PAUSE_MAX).await.ok() == snapshot.digest
        && (snapshot.digest_varies || shared.digests.has_varied())
}

async fn receive_responses(shared: &Shared, log: u64, stream: &mut Framed) -> io::Result<()> {
    while let Some((id, response)) = stream.read_row(&shared.store.spool).await? {
        let now = shared.now();
        shared.blocking(move |store| store.add_response(log, now, id, &response)).await?;
    }
    Ok(())
}

async fn receive_data(shared: &Arc<Shared>, path: &str, stream: Framed) -> io::Result<()> {
    tracing::info!(path, "an import begins");
    let began = Instant::now();
    let limit = shared.options.import_timeout;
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
