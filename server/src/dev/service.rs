//! The blob service as it would be on one machine, with the snapshot methods that a sidecar needs. Each repository is a file to which
//! blobs are appended.

use super::wait::Failure;
use aws_lc_rs::digest::{SHA256, digest};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use prost::Message as _;
use quorate_blobs::proto::{
    Blob, GetRequest, ListRequest, PutReply,
    blobs_server::{Blobs, BlobsServer},
};
use quorate_sidecar::proto::{
    snapshots_server::{Snapshots, SnapshotsServer},
    *,
};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    net::SocketAddr,
    path::{Path, PathBuf},
};
use tonic::{
    Request, Response, Status, Streaming,
    metadata::{Ascii, MetadataValue},
    transport::Server,
};

/// Metadata of a write's response: the node that executed it first.
pub(super) const NODE_KEY: &str = "blobs-node";
/// The size of the messages of an export.
const CHUNK: usize = 1 << 20;

type Replied<T> = Result<Response<T>, Status>;
type Replies<T> = BoxStream<'static, Result<T, Status>>;

#[derive(Clone)]
struct Service {
    name: MetadataValue<Ascii>,
    directory: PathBuf,
}

pub(crate) async fn serve(name: &str, listen: SocketAddr, directory: &Path) -> Result<(), Failure> {
    let service = Service { name: name.parse()?, directory: directory.to_owned() };
    let server = Server::builder().add_service(BlobsServer::new(service.clone()));
    Ok(server.add_service(SnapshotsServer::new(service)).serve(listen).await?)
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await.map_err(io::Error::from).flatten();
    done.map_err(|error| Status::internal(error.to_string()))
}

impl Service {
    fn file(&self, path: &[u8]) -> PathBuf {
        self.directory.join(digest(&SHA256, path).as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<String>())
    }

    fn file_of<T>(&self, request: &Request<T>) -> Result<PathBuf, Status> {
        let path =
            request.metadata().get("quorate-path").ok_or_else(|| Status::invalid_argument("there is no path"))?;
        Ok(self.file(&percent_encoding::percent_decode(path.as_bytes()).collect::<Vec<_>>()))
    }
}

async fn read(file: PathBuf) -> Result<Vec<u8>, Status> {
    on_disk(|| if file.exists() { fs::read(file) } else { Ok(Vec::new()) }).await
}

/// A blob that is still being appended is left out.
async fn blobs(file: PathBuf) -> Result<BTreeMap<String, Blob>, Status> {
    let mut bytes = &read(file).await?[..];
    Ok(std::iter::from_fn(|| Blob::decode_length_delimited(&mut bytes).ok())
        .map(|blob| (blob.key.clone(), blob))
        .collect())
}

fn sync(file: &File, beside: &Path) -> io::Result<()> {
    file.sync_data()?;
    beside.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}

#[tonic::async_trait]
impl Blobs for Service {
    async fn put(&self, request: Request<Blob>) -> Replied<PutReply> {
        if request.get_ref().key.is_empty() {
            return Err(Status::invalid_argument("`key` is empty"));
        }
        let (name, bytes) = (self.file_of(&request)?, request.get_ref().encode_length_delimited_to_vec());
        on_disk(move || {
            let mut file = File::options().append(true).create(true).open(&name)?;
            let before = file.metadata()?.len();
            // A write that fails must change nothing.
            file.write_all(&bytes).and_then(|()| sync(&file, &name)).inspect_err(|_| _ = file.set_len(before))
        })
        .await?;
        let mut response = Response::new(PutReply {});
        response.metadata_mut().insert(NODE_KEY, self.name.clone());
        Ok(response)
    }

    async fn get(&self, request: Request<GetRequest>) -> Replied<Blob> {
        let key = &request.get_ref().key;
        let found = blobs(self.file_of(&request)?).await?.remove(key);
        found.map(Response::new).ok_or_else(|| Status::not_found(format!("there is no blob {key:?}")))
    }

    type ListStream = Replies<Blob>;
    async fn list(&self, request: Request<ListRequest>) -> Replied<Self::ListStream> {
        Ok(stream::iter(blobs(self.file_of(&request)?).await?.into_values().map(Ok)).boxed().into())
    }
}

#[tonic::async_trait]
impl Snapshots for Service {
    type ExportStream = Replies<ExportReply>;
    async fn export(&self, request: Request<ExportRequest>) -> Replied<Self::ExportStream> {
        let bytes = read(self.file(request.get_ref().path.as_bytes())).await?;
        let replies: Vec<_> = bytes.chunks(CHUNK).map(|data| Ok(ExportReply { data: data.to_vec() })).collect();
        Ok(stream::iter(replies).boxed().into())
    }

    async fn import(&self, request: Request<Streaming<ImportRequest>>) -> Replied<ImportReply> {
        let (mut messages, mut bytes) = (request.into_inner(), Vec::new());
        while let Some(ImportRequest { path, data, is_last }) = messages.message().await? {
            bytes.extend(data);
            if is_last {
                let name = self.file(path.as_bytes());
                let replace = move || {
                    let mut file = File::create(name.with_extension("new"))?;
                    file.write_all(&bytes).and_then(|()| file.sync_data())?;
                    fs::rename(name.with_extension("new"), &name).and_then(|()| sync(&file, &name))
                };
                return on_disk(replace).await.map(|()| ImportReply {}.into());
            }
        }
        Err(Status::cancelled("the snapshot is incomplete"))
    }

    async fn remove(&self, request: Request<RemoveRequest>) -> Replied<RemoveReply> {
        let file = self.file(request.get_ref().path.as_bytes());
        on_disk(move || if file.exists() { fs::remove_file(file) } else { Ok(()) }).await?;
        Ok(RemoveReply {}.into())
    }

    async fn digest(&self, request: Request<DigestRequest>) -> Replied<DigestReply> {
        let bytes = read(self.file(request.get_ref().path.as_bytes())).await?;
        Ok(DigestReply { digest: digest(&SHA256, &bytes).as_ref().to_vec() }.into())
    }
}
