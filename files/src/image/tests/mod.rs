//! One node's images, driven as the engine drives them.

mod archives;
mod cuts;
mod damage;
pub(super) mod disk;
mod model;
mod scrubs;

use super::{Images, Reader, pool::BLOCK_BYTES, state::State, store::Store};
use crate::{
    cut::{Cut, Row},
    tree::{Attributes, Content, Ino, Inode, Operation, ROOT},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_sidecar::{
    Data, Snapshots as _,
    built_in::{BuiltIn as _, Reuse},
    protocol::RequestId,
};
use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};
use tempfile::TempDir;
use tokio::sync::oneshot;
use tonic::{Code, Status};

const PATH: &str = "../a repository/\0";
const BLOCK: usize = BLOCK_BYTES as usize;
const ATTRIBUTES: Attributes = Attributes { mode: 0o640, modified: 1_700_000_000_123_456_789 };
const FILE: Ino = 2;

fn noise(seed: u64, length: usize) -> Bytes {
    let mut bytes = vec![0; length];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes.into()
}

fn create(ino: Ino) -> Vec<Operation> {
    vec![
        Operation::Create { ino, inode: Inode { content: Content::File { size: 0 }, attributes: ATTRIBUTES } },
        Operation::Link { parent: ROOT, name: ino.to_string().into(), target: Some(ino) },
    ]
}

fn write(offset: u64, data: impl Into<Bytes>) -> Vec<Operation> {
    vec![Operation::Write { ino: FILE, offset, data: data.into() }]
}

fn opening(run: u64) -> Cut {
    Cut { run, sequence: 0, elapsed: Duration::ZERO, operations: Vec::new(), rows: Vec::new() }
}

fn data(bytes: &[u8]) -> Data {
    stream::iter([Ok(Bytes::copy_from_slice(bytes))]).boxed()
}

async fn collect(data: Data) -> io::Result<Vec<u8>> {
    Ok(data.try_collect::<Vec<_>>().await?.concat())
}

/// A snapshot whose state is fixed.
struct Export {
    inventory: oneshot::Sender<Vec<u8>>,
    data: Data,
}

struct Node {
    images: Arc<Images>,
    disk: Arc<Mutex<disk::Disk>>,
    root: TempDir,
}

impl Node {
    fn new() -> Self {
        Self::at(TempDir::new().unwrap(), 0)
    }

    fn at(root: TempDir, seed: u64) -> Self {
        let disk = disk::Disk::below(root.path(), seed);
        Self { images: Images::open(&root.path().join("images")).unwrap(), disk, root }
    }

    async fn with_file(content: impl Into<Bytes>) -> Self {
        let node = Self::new();
        node.send(&opening(1)).await.unwrap();
        node.apply([create(FILE), write(0, content)].concat()).await;
        node
    }

    fn restart(&mut self) {
        _ = self.images.replica(PATH).unwrap().with_store(Store::finish_checkpoint);
        self.images = Images::open(&self.images.directory).unwrap();
    }

    fn file(&self, name: &str) -> PathBuf {
        self.images.replica(PATH).unwrap().directory.join(name)
    }

    fn allocated(&self) -> u64 {
        fs::metadata(self.file("blocks")).unwrap().blocks() * 512
    }

    fn store(&self, work: impl FnOnce(&mut Store) -> io::Result<()>) -> io::Result<()> {
        self.images.replica(PATH)?.with_store(work)?
    }

    fn checkpoint(&self) -> io::Result<()> {
        self.store(Store::begin_checkpoint)?;
        self.store(Store::finish_checkpoint)
    }

    fn state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.images.replica(PATH).unwrap().shared().unwrap().unwrap().read(|state| Ok(read(state))).unwrap()
    }

    fn next(&self) -> Cut {
        self.state(|State { metadata, .. }| Cut { sequence: metadata.sequence + 1, ..opening(metadata.run.unwrap()) })
    }

    /// An error of the image is `UNKNOWN`.
    async fn send(&self, cut: &Cut) -> Result<(), Status> {
        let mut request = cut.to_request(PATH).unwrap();
        request.headers_mut().insert("quorate-position", format!("{}-{}", cut.run, cut.sequence).parse().unwrap());
        let response =
            Arc::clone(&self.images).respond(request).await.map_err(|error| Status::unknown(error.to_string()))?;
        Status::from_header_map(response.headers()).map_or(Ok(()), Err)
    }

    async fn apply(&self, operations: Vec<Operation>) {
        self.send(&Cut { operations, ..self.next() }).await.unwrap();
    }

    async fn record(&self, elapsed: Duration, rows: impl IntoIterator<Item = (u128, Row)>) {
        let rows = rows.into_iter().map(|(id, row)| (RequestId(id), row)).collect();
        self.send(&Cut { elapsed, rows, ..self.next() }).await.unwrap();
    }

    fn reader(&self) -> Reader {
        self.images.reader(PATH, self.next().run).unwrap()
    }

    fn read(&self, ino: Ino, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut buffer = vec![1; length];
        self.reader().read(ino, offset, &mut buffer).map(|()| buffer)
    }

    async fn digest(&self) -> Bytes {
        self.images.digest(PATH).await.unwrap()
    }

    async fn backup(&self) -> io::Result<Vec<u8>> {
        collect(self.images.export(PATH)).await
    }

    async fn restore(&self, archive: &[u8]) -> io::Result<()> {
        self.images.import(PATH, data(archive)).await
    }

    async fn export(&self) -> Export {
        let (inventory, awaited) = oneshot::channel();
        let mut rest = self.images.export_delta(PATH, awaited);
        Export { inventory, data: stream::iter(rest.next().await).chain(rest).boxed() }
    }

    /// Returns the size of the snapshot.
    async fn import(&self, export: Export) -> io::Result<usize> {
        let (sizes, counted) = std::sync::mpsc::channel();
        let data = export.data.inspect_ok(move |chunk| sizes.send(chunk.len()).unwrap()).boxed();
        self.images.import_delta(PATH, Reuse::Trusted, export.inventory, data).await?;
        Ok(counted.try_iter().sum())
    }
}
