//! A complete request or response. A large body is a file, so that memory does not grow with the size of a write.

pub(crate) mod checksum;
pub(crate) mod damage;
pub(crate) mod disk;
pub(crate) mod encoding;
mod metadata;
mod purpose;
pub(crate) mod version;

pub(crate) use metadata::Metadata;
pub(crate) use purpose::{Comparison, RESTORE, VERIFY, purpose};
pub(crate) use version::{Installation, ServiceVersion};

use crate::protocol::Entry;
use bytes::Bytes;
use damage::{classify, damaged};
use disk::{Disk, Need};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::HeaderMap;
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody, combinators::UnsyncBoxBody};
use quorate::elsewhere;
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    ops::{Deref, DerefMut},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep},
};
use tower::BoxError;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// Bodies up to this size stay in memory, and are stored inside their log entry.
const INLINE_MAX: usize = 64 * 1_024;
/// The size of the pieces in which files are read.
pub(crate) const CHUNK: usize = 256 * 1_024;
/// How long a body waits for the log to make room, and the pause between its attempts.
const ROOM_TIMEOUT: Duration = Duration::from_secs(2);
const ROOM_PAUSE: Duration = Duration::from_millis(50);

/// The method of a response that stands for an unreadable one in the request table.
const LOST: &str = "<lost>";

/// The body of a request or response.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

/// Clones share the content until one changes it, and events and effects stay small. Has no `Debug`, because metadata holds credentials.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Payload(Arc<Content>);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Content {
    /// Empty in a response, or [`LOST`].
    pub(crate) method: String,
    pub(crate) headers: Metadata,
    pub(crate) trailers: Option<Metadata>,
    pub(crate) length: u64,
    /// `None`: the body is in `file`, which is stored and sent beside the rest.
    pub(crate) inline: Option<Bytes>,
    /// Of the body in `file`. Entries that were logged in format 1 have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) checksum: Option<u64>,
    /// Of a client's write, in its request and in its response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) fingerprint: Option<Fingerprint>,
    /// In a request to compare digests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) comparison: Option<Box<Comparison>>,
    #[serde(skip)]
    pub(crate) file: Option<Arc<SpoolFile>>,
    /// Counts the metadata of a client's write until it is logged or dropped, which can be long after its call has ended.
    #[serde(skip)]
    pub(crate) reservation: Option<Arc<OwnedSemaphorePermit>>,
    /// When the client of a write gives up. It decides only whether the write begins.
    #[serde(skip)]
    pub(crate) deadline: Option<Instant>,
}

/// Stored with a response in the request table.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    pub(crate) caller: u64,
    /// The digest of the request's messages.
    pub(crate) request: u64,
}

/// The request and the response of an entry.
pub(crate) fn payloads(entry: &Entry<Payload>) -> impl Iterator<Item = &Payload> {
    entry.write.iter().flat_map(|write| [&write.request, &write.response])
}

pub(crate) fn payloads_mut(entry: &mut Entry<Payload>) -> impl Iterator<Item = &mut Payload> {
    entry.write.iter_mut().flat_map(|write| [&mut write.request, &mut write.response])
}

impl From<Content> for Payload {
    fn from(content: Content) -> Self {
        Self(Arc::new(content))
    }
}

impl Deref for Payload {
    type Target = Content;
    fn deref(&self) -> &Content {
        &self.0
    }
}

impl DerefMut for Payload {
    fn deref_mut(&mut self) -> &mut Content {
        Arc::make_mut(&mut self.0)
    }
}

impl Payload {
    pub(crate) fn of(body: Bytes) -> Self {
        Content { length: body.len() as u64, inline: Some(body), ..Content::default() }.into()
    }

    pub(crate) fn of_status(status: tonic::Status) -> Self {
        Content { headers: status.into_http::<()>().headers().into(), inline: Some(Bytes::new()), ..Content::default() }
            .into()
    }

    pub(crate) fn with_method(mut self, method: &str) -> Self {
        self.method = method.to_owned();
        self
    }

    pub(crate) fn with_fingerprint(mut self, fingerprint: Option<Fingerprint>) -> Self {
        self.fingerprint = fingerprint;
        self
    }

    pub(crate) fn code(&self) -> Option<tonic::Code> {
        self.end().get("grpc-status").map(tonic::Code::from_bytes)
    }

    pub(crate) fn needs_file(&self) -> bool {
        self.inline.is_none()
    }

    /// The metadata with a response's status.
    pub(crate) fn end(&self) -> &Metadata {
        self.trailers.as_ref().unwrap_or(&self.headers)
    }

    pub(crate) fn size(&self) -> u64 {
        self.length + (self.headers.size() + self.trailers.as_ref().map_or(0, Metadata::size)) as u64
    }

    /// Drops the metadata and the body.
    pub(crate) fn clear_content(&mut self) {
        let Content { method, fingerprint, comparison, .. } = std::mem::take(&mut **self);
        **self = Content { method, fingerprint, comparison, inline: Some(Bytes::new()), ..Content::default() };
    }

    /// Keeps the place of an unreadable response, so that its write is not executed again. A peer of version 1 serves its status.
    pub(crate) fn into_lost(self) -> Self {
        let status = tonic::Status::unknown("the write was executed, and its response is lost");
        Self::of_status(status).with_method(LOST)
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.method == LOST
    }

    /// Reads a large body. A damaged one ends with an error instead of its last chunk.
    pub(crate) fn file_chunks(&self) -> impl futures_util::Stream<Item = io::Result<Bytes>> + use<> {
        let reader = self.needs_file().then(|| {
            Box::new(BodyReader {
                name: self.file.clone(),
                file: None,
                left: self.length,
                hash: Xxh3::new(),
                checksum: self.checksum,
            })
        });
        stream::try_unfold(reader, |reader| async move {
            let Some(mut reader) = reader.filter(|reader| reader.left > 0) else { return Ok(None) };
            elsewhere(move || Ok(Some((reader.next_chunk()?, Some(reader))))).await?
        })
    }

    pub(crate) fn body(&self) -> Body {
        if let (Some(whole), None) = (&self.inline, &self.trailers) {
            // It knows its end, which spares a frame. And gRPC wants a response without messages and trailers to end with its headers.
            return Body::new(Full::new(whole.clone()).map_err(BoxError::from));
        }
        let inline = self.inline.clone().filter(|bytes| !bytes.is_empty()).map(Ok);
        let file = self.file_chunks();
        let trailers = self.trailers.as_ref().map(|trailers| Ok(Frame::trailers(trailers.headers())));
        let data = stream::iter(inline).chain(file).map_ok(Frame::data).map_err(BoxError::from);
        Body::new(StreamBody::new(data.chain(stream::iter(trailers))))
    }
}

struct BodyReader {
    name: Option<Arc<SpoolFile>>,
    file: Option<File>,
    left: u64,
    hash: Xxh3,
    checksum: Option<u64>,
}

impl BodyReader {
    fn next_chunk(&mut self) -> io::Result<Bytes> {
        let file = match (&mut self.file, &self.name) {
            (Some(file), _) => file,
            (closed, Some(name)) => closed.insert(File::open(name.path()).map_err(classify)?),
            (None, None) => return Err(damaged("a body is missing or incomplete")),
        };
        let mut chunk = vec![0; usize::try_from(self.left).unwrap_or(usize::MAX).min(CHUNK)];
        file.read_exact(&mut chunk).map_err(|error| damaged(format!("a body cannot be read: {error}")))?;
        self.left -= chunk.len() as u64;
        self.hash.update(&chunk);
        if self.left == 0 && self.checksum.is_some_and(|checksum| checksum != self.hash.digest()) {
            return Err(damaged("the checksum of a body does not match"));
        }
        Ok(chunk.into())
    }
}

/// A name in the spool directory, which is removed with this value. The log keeps a body by a hard link.
pub(crate) struct SpoolFile(PathBuf);

impl SpoolFile {
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        // Freeing a large file can take longer than a probe may. The next start removes what is left.
        let path = std::mem::take(&mut self.0);
        match Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn(elsewhere(|| fs::remove_file(path)))),
            Err(_) => drop(fs::remove_file(path)),
        }
    }
}

/// Why a body was not received.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Incomplete {
    #[error("the stream broke off: {0}")]
    Broken(BoxError),
    #[error("the body is larger than `write_bytes_max`")]
    TooLarge,
    #[error("the body cannot be spooled: {0}")]
    Disk(io::Error),
}

#[derive(Clone)]
pub(crate) struct Spool {
    directory: PathBuf,
    pub(crate) disk: Arc<Disk>,
}

impl Spool {
    /// Empties the directory.
    pub(crate) fn open(directory: PathBuf) -> io::Result<Self> {
        Self::on(Arc::new(Disk::of(Some(directory.clone()))), directory)
    }

    /// The same on the log's disk.
    pub(crate) fn on(disk: Arc<Disk>, directory: PathBuf) -> io::Result<Self> {
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::DirBuilder::new().mode(0o700).create(&directory)?;
        Ok(Self { directory, disk })
    }

    pub(crate) fn new_name(&self) -> SpoolFile {
        SpoolFile(self.directory.join(uuid::Uuid::new_v4().simple().to_string()))
    }

    /// Reads a request to its end. Returns it with the digest of its bytes.
    pub(crate) async fn receive(
        &self,
        headers: &HeaderMap,
        body: Body,
        limit: u64,
    ) -> Result<(Payload, u64), Incomplete> {
        self.disk.room().check(Need::Write, 0).map_err(Incomplete::Disk)?;
        self.read(Need::Upload, headers, body, limit).await
    }

    /// The same for a response. It may use more of the disk, because its loss would leave the replica in doubt.
    pub(crate) async fn receive_response(
        &self,
        headers: &HeaderMap,
        body: Body,
        limit: u64,
    ) -> Result<(Payload, u64), Incomplete> {
        self.read(Need::Serving, headers, body, limit).await
    }

    async fn read(
        &self,
        need: Need,
        headers: &HeaderMap,
        mut body: Body,
        limit: u64,
    ) -> Result<(Payload, u64), Incomplete> {
        let mut payload = Payload::from(Content { headers: headers.into(), ..Content::default() });
        let first = next_chunk(&mut body, &mut payload, limit).await?;
        if first.len() > INLINE_MAX {
            return Box::pin(self.spill(need, payload, first, body, limit)).await;
        }
        let digest = xxh3_64(&first);
        payload.inline = Some(first);
        Ok((payload, digest))
    }

    /// Writes a large body to a file.
    async fn spill(
        &self,
        need: Need,
        mut payload: Payload,
        mut chunk: Bytes,
        mut rest: Body,
        limit: u64,
    ) -> Result<(Payload, u64), Incomplete> {
        let file = Spooling { need, ..self.create().await.map_err(Incomplete::Disk)? };
        let mut digest = Xxh3::new();
        loop {
            let is_last = chunk.len() <= INLINE_MAX;
            digest.update(&chunk);
            file.write(chunk).await.map_err(Incomplete::Disk)?;
            if is_last {
                break;
            }
            chunk = next_chunk(&mut rest, &mut payload, limit).await?;
        }
        payload.checksum = Some(digest.digest());
        payload.file = Some(file.finish().await.map_err(Incomplete::Disk)?);
        Ok((payload, digest.digest()))
    }

    pub(crate) async fn create(&self) -> io::Result<Spooling> {
        let name = self.new_name();
        let disk = Arc::clone(&self.disk);
        // If this future is dropped, the name must be removed after the file was created.
        elsewhere(|| Ok(Spooling { file: Arc::new(File::create_new(name.path())?), name, disk, need: Need::Upload }))
            .await?
    }
}

/// Reads more than [`INLINE_MAX`] bytes, or to the end. Notes the length and the trailers in the payload.
async fn next_chunk(body: &mut Body, payload: &mut Content, limit: u64) -> Result<Bytes, Incomplete> {
    let mut chunk = Vec::new();
    while chunk.len() <= INLINE_MAX
        && let Some(frame) = body.frame().await
    {
        match frame.map_err(Incomplete::Broken)?.into_data() {
            Ok(data) => {
                payload.length += data.len() as u64;
                chunk.extend_from_slice(&data);
            }
            Err(frame) => payload.trailers = frame.trailers_ref().map(Metadata::from),
        }
        if payload.length > limit {
            return Err(Incomplete::TooLarge);
        }
    }
    Ok(chunk.into())
}

/// A file that is being written.
pub(crate) struct Spooling {
    pub(crate) name: SpoolFile,
    file: Arc<File>,
    disk: Arc<Disk>,
    need: Need,
}

impl Spooling {
    /// Fails before the disk is full.
    pub(crate) async fn write(&self, bytes: Bytes) -> io::Result<()> {
        let began = Instant::now();
        let need = self.need;
        loop {
            let file = Arc::clone(&self.file);
            let disk = Arc::clone(&self.disk);
            let bytes = bytes.clone();
            match elsewhere(move || disk.admit(need, bytes.len() as u64).map(|()| (&*file).write_all(&bytes))).await? {
                Ok(written) => return written,
                Err(full) if began.elapsed() >= ROOM_TIMEOUT => return Err(full),
                Err(_) => sleep(ROOM_PAUSE).await,
            }
        }
    }

    /// Syncs a body at once, so that syncing the log does not have to find it.
    pub(crate) async fn finish(self) -> io::Result<Arc<SpoolFile>> {
        elsewhere(move || self.file.sync_data().map(|()| Arc::new(self.name))).await?
    }
}
