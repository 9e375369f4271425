//! Backups. To the protocol an export is a read, and a restore is a write whose execution is an import.

use super::{Data, transfer::next_chunk};
use crate::{
    engine::{Engine, Error, Shared},
    mailbox::Notice,
    payload::{Body, CHUNK, Payload},
    protocol::{Call, Executed, Position, Refusal, RequestId, Route},
    service,
    wire::unless_stalled,
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use quorate::rules::sidecar::{Command, ExportCondition, ExportHead, ExportStart};
use std::{io, time::Duration};
use tokio::{sync::mpsc, time::timeout};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// The method of an entry whose request is an export. No URI has such a path.
pub(crate) const RESTORE: &str = "<restore>";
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
        let (shared, failed) = (&self.shared, |error: io::Error| Error::Service(error.into()));
        let (limit, export) = (shared.options.write_timeout, Call::Export(route.claim.clone(), shared.name.clone()));
        let _turn = timeout(limit, shared.exports.acquire()).await.map_err(|_| Error::Refused(Refusal::Busy))?;
        let mut read = shared.call(path, Call::Read(route));
        let paused = async {
            read.next().await?;
            shared.call(path, export).next().await
        };
        let Notice::Export { pause, header, .. } = timeout(limit, paused).await.map_err(|_| Error::Unconfirmed)??
        else {
            return Err(Error::Refused(Refusal::Interrupted));
        };

        let condition = condition.as_ref();
        let version = data_version(shared, path, header.position).await;
        if version.is_some() && condition.is_some_and(|condition| condition.known == version) {
            drop(pause);
            // A primary that was replaced does not know of later writes.
            timeout(limit, read.confirm()).await.map_err(|_| Error::Unconfirmed)??;
            return announce(condition, ExportStart::Unchanged, &to).await.map_err(failed);
        }

        let sent = async {
            let mut data = shared.snapshots.export(path);
            let first = next_chunk(shared, &mut data).await;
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
                    shared.snapshot_rate.pass(chunk.len()).await;
                    unless_stalled(async { to.send(chunk).await.map_err(io::Error::other) }).await?;
                }
                next = next_chunk(shared, &mut data).await?;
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
        let received = self.shared.store.spool.receive(&http::HeaderMap::new(), body, u64::MAX).await;
        let request = received.map_err(|why| Error::Incomplete(why.into()))?.0.with_method(RESTORE);
        if let Some(service) = self.shared.snapshots.built_in() {
            service.check_restore(data_of(&request)).await.map_err(Error::Unrestorable)?;
        }
        // Otherwise it would take effect whenever the replicas return.
        let Ok(Ok(())) = timeout(QUORUM_WITHIN, self.command(path, Command::Confirm(route.clone()))).await else {
            return Err(Error::NoQuorum);
        };
        self.shared.logged(path, route, RequestId(uuid::Uuid::new_v4().as_u128()), None, request).await.map(drop)
    }
}

async fn announce(condition: Option<&ExportCondition>, start: ExportStart, to: &mpsc::Sender<Bytes>) -> io::Result<()> {
    let Some(condition) = condition else { return Ok(()) };
    let head = serde_json::to_vec(&ExportHead { nonce: condition.nonce, start })?;
    to.send(head.into()).await.map_err(io::Error::other)
}

/// Names the data of this replica while writes pause at a position. Equal positions would not do: an export may be of a replica that had
/// diverged unnoticed. So the version changes with the node, and with each import, which begins another log.
async fn data_version(shared: &Shared, path: &str, paused_at: Position) -> Option<String> {
    let path = path.to_owned();
    let head = shared.blocking(move |store| store.head(&path)).await.ok()?;
    let Position { epoch, index, run } = head.unchanged_since.unwrap_or(paused_at);
    let version = xxh3_128(format!("{} {} {epoch} {index} {run}", shared.name, head.log).as_bytes());
    (head.data_position() == Some(paused_at)).then(|| format!("{version:032x}"))
}

/// An import that has failed may have replaced the data.
pub(crate) async fn execute(shared: &Shared, path: &str, restore: &Payload) -> Executed<Payload> {
    if service::ready(shared).await.is_none() {
        return Executed::NotSent;
    }
    let mut digest = 0;
    let import = async {
        shared.snapshots.import(path, data_of(restore)).await?;
        // A built-in service keeps its request table, unless that is damaged. Such a replica must show as diverged.
        if let Some(service) = shared.snapshots.built_in() {
            digest = xxh3_64(&service.digest(path).await?);
        }
        Ok(())
    };
    match service::succeeds(shared, path, "restore", import).await {
        true => Executed::Applied { response: Payload::of(Bytes::new()), digest },
        false => Executed::Crashed,
    }
}

fn data_of(restore: &Payload) -> Data {
    restore.body().into_data_stream().map_err(io::Error::other).boxed()
}
