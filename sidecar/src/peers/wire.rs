//! The format of streams between engines: frames, most of them CBOR. A large body follows the frame that names it.
//!
//! | version | a frame | a large body | [`MessageHead`], [`SnapshotHead`] |
//! |---|---|---|---|
//! | 1 | length, bytes | its bytes | `(path, message)`; `header` alone |
//! | 2 | length, its complement, bytes, checksum | frames | all fields by name |
//! | 3 | the same | the same | messages and their entries are [`packed`] |
//! | 4 | the same | the same | the sender's testimony follows the head of a message |
//!
//! The checksum covers the frame's number, so that no frame is lost or repeated unnoticed. [`handshake`](crate::peers::handshake) chooses the version.
//!
//! In a snapshot an empty frame is the end in version 1, and precedes a [`Signal`] from version 2 on.

use super::{link::Stream, packed, throttle::Throttle};
use crate::{
    payload::{
        CHUNK, Payload, ServiceVersion, Spool, checksum,
        encoding::{decode, encode, invalid},
        payloads, payloads_mut,
    },
    protocol::{Claim, Entry, Message, RequestId, SnapshotHeader, Standing, Survivor, WINDOW, quarantine::CrashNotice},
};
use futures_util::{TryStreamExt as _, future::OptionFuture};
use quorate::rules::ids::{RepositoryId, Storage};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{fmt, io, pin::pin, time::Duration};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufStream};
use xxhash_rust::xxh3::Xxh3;

/// Far above an entry with two inline bodies and a megabyte of metadata each.
const FRAME_MAX: u32 = 16 << 20;
/// The messages of many repositories share one message of the transport.
const BUFFER_BYTES: usize = 32 << 10;
/// How long a transfer may make no progress. No transport notices a frozen process.
const STALLED_AFTER: Duration = Duration::from_secs(60);
/// The interval of [`Signal::Waiting`].
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn unless_stalled<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(STALLED_AFTER, step).await?
}

/// The versions that an engine speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Versions {
    pub(crate) min: u32,
    pub(crate) max: u32,
}

impl Versions {
    pub(crate) const OWN: Self = Self { min: 1, max: 4 };

    pub(crate) fn highest_common(self, other: Self) -> Option<u32> {
        Some(self.max.min(other.max)).filter(|version| *version >= self.min.max(other.min))
    }
}

/// Version 1 announces no range.
impl Default for Versions {
    fn default() -> Self {
        Self { min: 1, max: 1 }
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.min, self.max)
    }
}

/// How the engine that has opened a stream begins it.
#[derive(Serialize, Deserialize)]
pub(crate) enum Hello {
    /// The response is the peer's [`Versions`]. One of the other variants follows, in the highest common version.
    Offer {
        from: Storage,
        versions: Versions,
        #[serde(default, skip_serializing_if = "ServiceVersion::is_undeclared")]
        service: ServiceVersion,
    },
    /// Messages follow. Nothing is sent back.
    Messages {
        from: Storage,
        #[serde(default)]
        versions: Versions,
    },
    /// Version 2. The peer closes the stream when it has taken note.
    Crashes(CrashNotice),
    /// Version 4. The response is an optional [`Survivor`].
    Survivor { path: String, repository: RepositoryId },
    /// The response is a snapshot.
    Export {
        from: Storage,
        path: String,
        claim: Claim,
        #[serde(default)]
        versions: Versions,
    },
}

/// Precedes the entries of a message. A new field needs a new version.
#[derive(Serialize, Deserialize)]
pub(crate) struct MessageHead {
    pub(crate) path: std::sync::Arc<str>,
    /// With the number of its entries.
    pub(crate) message: Message<u64>,
    #[serde(default)]
    pub(crate) standing: Option<Standing>,
}

/// Begins a snapshot. A new field needs `#[serde(default)]`; peers of version 1 neither get nor send it.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SnapshotHead {
    pub(crate) header: SnapshotHeader,
    /// Of the data.
    #[serde(default)]
    pub(crate) digest: Option<u64>,
    /// The source's [`Digests::has_varied`](crate::service::digests::Digests::has_varied).
    #[serde(default)]
    pub(crate) digest_varies: bool,
    /// Whether the receiver has acknowledged writes that the snapshot lacks.
    #[serde(default)]
    pub(crate) replaces_writes: bool,
    /// Whether the source waits for the receiver's inventory after the request table. Only a built-in service does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_delta: bool,
    /// What the source says of its data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) survivor: Option<Survivor>,
    #[serde(default, skip_serializing_if = "ServiceVersion::is_undeclared")]
    pub(crate) service_version: ServiceVersion,
}

/// In place of a snapshot's head, or of a chunk.
#[derive(Serialize, Deserialize)]
pub(crate) enum Signal {
    /// The service is still at work.
    Waiting,
    Failed(String),
    Complete,
}

/// The error that the source of a snapshot has sent.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ExportFailed(String);

/// A stream to another engine.
pub(crate) struct Framed {
    stream: BufStream<Box<dyn Stream>>,
    pub(crate) version: u32,
    /// The numbers of frames with a checksum so far.
    sent: u64,
    received: u64,
}

impl Framed {
    /// Every stream begins in version 1.
    pub(crate) fn new(stream: Box<dyn Stream>) -> Self {
        Self { stream: BufStream::with_capacity(BUFFER_BYTES, BUFFER_BYTES, stream), version: 1, sent: 0, received: 0 }
    }

    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        unless_stalled(self.stream.flush()).await
    }

    pub(crate) async fn shutdown(&mut self) -> io::Result<()> {
        unless_stalled(self.stream.shutdown()).await
    }

    /// Waits for a byte or for the end. Cancel safe.
    pub(crate) async fn has_ended(&mut self) -> io::Result<bool> {
        Ok(self.stream.fill_buf().await?.is_empty())
    }

    pub(crate) async fn write_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).map_err(invalid)?;
        unless_stalled(async {
            self.stream.write_u32(length).await?;
            if self.version == 1 {
                return self.stream.write_all(bytes).await;
            }
            self.sent += 1;
            self.stream.write_u32(!length).await?;
            self.stream.write_all(bytes).await?;
            self.stream.write_u64(checksum::of(bytes, self.sent)).await
        })
        .await
    }

    pub(crate) async fn read_bytes(&mut self) -> io::Result<Vec<u8>> {
        let length = self.stream.read_u32().await?;
        unless_stalled(async {
            // Checked first, or the reader would wait for bytes that never come.
            if self.version > 1 && self.stream.read_u32().await? != !length {
                return Err(invalid("the length of a frame is damaged"));
            }
            if length > FRAME_MAX {
                return Err(invalid(format!("a frame has {length} bytes, and {FRAME_MAX} are allowed")));
            }
            let mut bytes = vec![0; length as usize];
            self.stream.read_exact(&mut bytes).await?;
            if self.version > 1 {
                self.received += 1;
                if self.stream.read_u64().await? != checksum::of(&bytes, self.received) {
                    return Err(invalid("the checksum of a frame does not match"));
                }
            }
            Ok(bytes)
        })
        .await
    }

    pub(crate) async fn write(&mut self, value: &impl Serialize) -> io::Result<()> {
        self.write_bytes(&encode(value)?).await
    }

    pub(crate) async fn read<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        decode(&self.read_bytes().await?)
    }

    pub(crate) async fn write_message_head(&mut self, head: &MessageHead) -> io::Result<()> {
        let frame = match self.version {
            1 => encode(&(&head.path, &head.message)),
            2 => encode(head),
            3 => packed::encode(head, head.path.len()),
            _ => packed::encode(&(head, head.standing.and_then(|standing| standing.testimony)), head.path.len()),
        };
        self.write_bytes(&frame?).await
    }

    pub(crate) async fn write_entry(&mut self, entry: Entry<Payload>, rate: Option<&Throttle>) -> io::Result<()> {
        let frame = if self.version < 3 { encode(&entry) } else { packed::encode_entry(&entry) }?;
        OptionFuture::from(rate.map(|rate| rate.pass(frame.len()))).await;
        self.write_bytes(&frame).await?;
        for payload in payloads(&entry).filter(|payload| payload.needs_file()) {
            self.write_body(payload, rate).await?;
        }
        Ok(())
    }

    pub(crate) async fn read_message(&mut self, spool: &Spool) -> io::Result<(MessageHead, Vec<Entry<Payload>>)> {
        let frame = self.read_bytes().await?;
        let head = match self.version {
            1 => decode(&frame).map(|(path, message)| MessageHead { path, message, standing: None })?,
            2 => decode(&frame)?,
            3 => packed::decode(&frame)?,
            _ => {
                let (head, testimony): (MessageHead, _) = packed::decode(&frame)?;
                MessageHead { standing: head.standing.map(|standing| standing.with(testimony)), ..head }
            }
        };
        let mut count = 0;
        head.message.clone().map(|of_message| count = of_message);
        if count > WINDOW {
            return Err(invalid(format!("a message has {count} entries, and {WINDOW} are allowed")));
        }

        let mut entries = Vec::with_capacity(count as usize);
        for _ in 0..count {
            let frame = self.read_bytes().await?;
            let mut entry = if self.version < 3 { decode(&frame) } else { packed::decode_entry(&frame.into()) }?;
            for payload in payloads_mut(&mut entry) {
                self.read_body(spool, payload).await?;
            }
            entries.push(entry);
        }
        Ok((head, entries))
    }

    pub(crate) async fn write_snapshot_head(&mut self, head: &SnapshotHead) -> io::Result<()> {
        if self.version == 1 { self.write(&head.header).await } else { self.write(head).await }
    }

    pub(crate) async fn read_snapshot_head(&mut self) -> io::Result<SnapshotHead> {
        if self.version == 1 {
            self.read().await.map(|header| SnapshotHead {
                header,
                digest: None,
                digest_varies: false,
                replaces_writes: false,
                is_delta: false,
                survivor: None,
                service_version: ServiceVersion::default(),
            })
        } else {
            decode(&self.read_snapshot_frame().await?.ok_or_else(|| invalid("a snapshot has no head"))?)
        }
    }

    /// `None`: the snapshot is complete.
    pub(crate) async fn read_snapshot_frame(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            let frame = unless_stalled(self.read_bytes()).await?;
            if !frame.is_empty() {
                return Ok(Some(frame));
            }
            let signal = if self.version == 1 { Signal::Complete } else { unless_stalled(self.read()).await? };
            match signal {
                Signal::Waiting => {}
                Signal::Failed(why) => return Err(io::Error::other(ExportFailed(why))),
                Signal::Complete => return Ok(None),
            }
        }
    }

    /// A peer of version 1 learns only of the end.
    pub(crate) async fn signal(&mut self, signal: Signal) -> io::Result<()> {
        if self.version > 1 {
            self.write_bytes(&[]).await?;
            self.write(&signal).await?;
        } else if matches!(signal, Signal::Complete) {
            self.write_bytes(&[]).await?;
        }
        self.flush().await
    }

    /// Keeps the receiver of a snapshot waiting during this work. Gives the work up if the receiver is gone.
    pub(crate) async fn keep_alive<T>(&mut self, work: impl Future<Output = T>) -> io::Result<T> {
        let mut work = pin!(work);
        loop {
            match tokio::time::timeout(KEEPALIVE_INTERVAL, &mut work).await {
                Ok(done) => return Ok(done),
                Err(_) => self.signal(Signal::Waiting).await?,
            }
        }
    }

    /// The next row of a snapshot's request table. `None` ends the table.
    pub(crate) async fn read_row(&mut self, spool: &Spool) -> io::Result<Option<(RequestId, Payload)>> {
        let mut row: Option<(RequestId, Payload)> = unless_stalled(self.read()).await?;
        if let Some((_, response)) = &mut row {
            self.read_body(spool, response).await?;
        }
        Ok(row)
    }

    /// A damaged body is never sent to its end, so not even a peer of version 1 takes it.
    pub(crate) async fn write_body(&mut self, payload: &Payload, rate: Option<&Throttle>) -> io::Result<()> {
        let mut chunks = pin!(payload.file_chunks());
        while let Some(chunk) = chunks.try_next().await? {
            OptionFuture::from(rate.map(|rate| rate.pass(chunk.len()))).await;
            match self.version {
                1 => unless_stalled(self.stream.write_all(&chunk)).await?,
                _ => self.write_bytes(&chunk).await?,
            }
        }
        Ok(())
    }

    async fn read_body(&mut self, spool: &Spool, payload: &mut Payload) -> io::Result<()> {
        let wrong_length = || invalid("a body has another length than its frame says");
        if let Some(inline) = &payload.inline {
            return if inline.len() as u64 == payload.length { Ok(()) } else { Err(wrong_length()) };
        }

        let file = spool.create().await?;
        let mut left = payload.length;
        let mut hash = Box::new(Xxh3::new());
        while left > 0 {
            let chunk = if self.version == 1 {
                let mut chunk = vec![0; usize::try_from(left).unwrap_or(usize::MAX).min(CHUNK)];
                unless_stalled(self.stream.read_exact(&mut chunk)).await?;
                chunk
            } else {
                unless_stalled(self.read_bytes()).await?
            };
            left = left.checked_sub(chunk.len() as u64).filter(|_| !chunk.is_empty()).ok_or_else(wrong_length)?;
            hash.update(&chunk);
            file.write(chunk.into()).await?;
        }
        if *payload.checksum.get_or_insert(hash.digest()) != hash.digest() {
            return Err(invalid("the checksum of a body does not match"));
        }
        payload.file = Some(file.finish().await?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn a_receiver_waits_ten_minutes_for_an_export_but_not_for_a_frozen_source() {
        let streams = <[_; 2]>::from(tokio::io::duplex(1_024));
        let [mut source, mut receiver] = streams.map(|stream| Framed { version: 2, ..Framed::new(Box::new(stream)) });
        let export = async {
            source.keep_alive(sleep(Duration::from_secs(600))).await?;
            source.write_bytes(b"data").await?;
            source.flush().await
        };
        let ((), frame) = tokio::try_join!(export, receiver.read_snapshot_frame()).unwrap();
        assert_eq!(frame.unwrap(), b"data");
        assert_eq!(receiver.read_snapshot_frame().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
