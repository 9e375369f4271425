//! Backups. To the protocol an export is a read, and a restore is a write whose execution is an import.

use super::Engine;
use crate::{
    driver::{error::Error, mailbox::Notice, parts::Parts},
    payload::{Body, CHUNK, RESTORE},
    peers::wire::unless_stalled,
    protocol::{Call, Position, Refusal, RequestId, Route},
    service::{restore::data_of, snapshots::Data},
    snapshot::{Export, next_chunk},
};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http_body::Frame;
use http_body_util::StreamBody;
use quorate::rules::sidecar::{Command, ExportCondition, ExportHead, ExportStart};
use std::{io, time::Duration};
use tokio::{sync::mpsc, time::timeout};
use xxhash_rust::xxh3::xxh3_128;

/// How long a restore waits for the write quorum before it has any effect.
const QUORUM_WITHIN: Duration = Duration::from_secs(30);

impl Engine {
    /// Sends the service's export. It has every write that was acknowledged before, and is valid only if this returns without an error.
    pub async fn backup(&self, path: &str, route: Route, to: mpsc::Sender<Bytes>) -> Result<(), Error> {
        self.backup_unless(path, route, None, to).await
    }

    /// With a condition the first message is an [`ExportHead`].
    pub(crate) async fn backup_unless(
        &self,
        path: &str,
        route: Route,
        condition: Option<ExportCondition>,
        to: mpsc::Sender<Bytes>,
    ) -> Result<(), Error> {
        let (parts, failed) = (&self.parts, |error: io::Error| Error::Service(error.into()));
        let (limit, export) = (parts.options.write_timeout, Call::Export(route.claim.clone(), parts.name.clone()));
        let _turn =
            timeout(limit, parts.transfers.exports.acquire()).await.map_err(|_| Error::Refused(Refusal::Busy))?;
        let mut read = parts.call(path, Call::Read(route));
        let paused = async {
            read.next().await?;
            parts.call(path, export).next().await
        };
        let Notice::Export(export) = timeout(limit, paused).await.map_err(|_| Error::Unconfirmed)?? else {
            return Err(Error::Refused(Refusal::Interrupted));
        };

        let Export { pause, header, .. } = *export;
        let condition = condition.as_ref();
        let version = data_version(parts, path, header.position).await;
        if version.is_some() && condition.is_some_and(|condition| condition.known == version) {
            drop(pause);
            // A primary that was replaced does not know of later writes.
            timeout(limit, read.confirm()).await.map_err(|_| Error::Unconfirmed)??;
            return announce(condition, ExportStart::Unchanged, &to).await.map_err(failed);
        }

        let sent = async {
            let mut data = parts.service.snapshots.export(path);
            let first = next_chunk(&parts.transfers, &mut data).await;
            drop(pause);
            match &first {
                Ok(_) => announce(condition, ExportStart::Data { version }, &to).await?,
                Err(error) if [io::ErrorKind::NotConnected, io::ErrorKind::TimedOut].contains(&error.kind()) => {}
                Err(error) => announce(condition, ExportStart::Rejected(error.to_string()), &to).await?,
            }
            let mut next = first?;
            while let Some(mut rest) = next {
                while !rest.is_empty() {
                    let chunk = rest.split_to(rest.len().min(CHUNK));
                    parts.transfers.snapshot_rate.pass(chunk.len()).await;
                    unless_stalled(async { to.send(chunk).await.map_err(io::Error::other) }).await?;
                }
                next = next_chunk(&parts.transfers, &mut data).await?;
            }
            Ok(())
        };
        tokio::select! {
            sent = sent => sent.map_err(failed)?,
            // A former primary may replace or delete the data.
            Err(refused) = read.next() => return Err(refused),
        }
        timeout(limit, read.confirm()).await.map_err(|_| Error::Unconfirmed)?
    }

    /// Replaces the data on all replicas by an export, if that is complete. Has the errors of a write, and no limit of its size.
    pub async fn restore(&self, path: &str, route: Route, data: Data) -> Result<(), Error> {
        let body = Body::new(StreamBody::new(data.map_ok(Frame::data).err_into()));
        let received = self.parts.logs.store.spool.receive(&http::HeaderMap::new(), body, u64::MAX).await;
        let request = received.map_err(|why| Error::Incomplete(why.into()))?.0.with_method(RESTORE);
        if let Some(service) = self.parts.service.snapshots.built_in() {
            service.check_restore(data_of(&request)).await.map_err(Error::Unrestorable)?;
        }
        // Otherwise it would take effect whenever the replicas return.
        let Ok(Ok(())) = timeout(QUORUM_WITHIN, self.command(path, Command::Confirm(route.clone()))).await else {
            return Err(Error::NoQuorum);
        };
        self.parts.logged(path, route, RequestId(uuid::Uuid::new_v4().as_u128()), None, request).await.map(drop)
    }
}

async fn announce(condition: Option<&ExportCondition>, start: ExportStart, to: &mpsc::Sender<Bytes>) -> io::Result<()> {
    let Some(condition) = condition else { return Ok(()) };
    let head = serde_json::to_vec(&ExportHead { nonce: condition.nonce, start })?;
    to.send(head.into()).await.map_err(io::Error::other)
}

/// Names the data of this replica while writes pause at a position. Equal positions would not do: an export may be of a replica that had
/// diverged unnoticed. So the version changes with the node, and with each import, which begins another log.
async fn data_version(parts: &Parts, path: &str, paused_at: Position) -> Option<String> {
    let path = path.to_owned();
    let head = parts.logs.blocking(move |store| store.head(&path)).await.ok()?;
    let Position { epoch, index, run } = head.unchanged_since.unwrap_or(paused_at);
    let version = xxh3_128(format!("{} {} {epoch} {index} {run}", parts.name, head.log).as_bytes());
    (head.data_position() == Some(paused_at)).then(|| format!("{version:032x}"))
}
