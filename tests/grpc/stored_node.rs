//! Checks that a `StorageNode` of this version opens the files of every release whole: epochs, identity, records of writes and
//! versions of the data, from `tests/stored/RELEASE/rust`.

use quorate::{
    fencing::{Claim, FileEpochStore},
    node::{RemoveReply, RemoveRequest, ReplicaChannel, ReplicaData, StorageNode, StoredRepository},
    rules::ids::RepositoryId,
    testing::wait,
};
use quorate_test_support::{STORED, runtime};
use std::{convert::Infallible, fmt::Write, fs, future::ready, path::Path, sync::Arc, time::Duration};
use tonic::{Request, Status, body::Body, client::Grpc};
use tonic_prost::ProstCodec;
use tower::{Layer, ServiceExt, service_fn};

/// Each repository with its epoch and primary.
const REPOSITORIES: [(i64, &str, &str); 4] = [(1, "1.7", "g2"), (2, "2.3", "g3"), (3, "2.4", "g2"), (4, "2.5", "g2")];
const FILES: [&str; 5] = ["epochs", "epochs.end", "epochs.id", "epochs.versions", "epochs.writes"];
const EXPECTED: &str = "expected.txt";

// The messages are declared here, with the fields that the test reads, as a client of the released protocol has them.
#[derive(prost::Message)]
struct Announced {
    #[prost(string, tag = "1")]
    epoch: String,
    #[prost(bool, tag = "2")]
    adoption_due: bool,
}

#[derive(prost::Message)]
struct Report {
    #[prost(string, tag = "1")]
    cluster: String,
    #[prost(string, tag = "2")]
    highest_epoch: String,
    #[prost(string, tag = "3")]
    log: String,
}

#[derive(prost::Message)]
struct Limit {
    #[prost(uint32, tag = "3")]
    limit: u32,
}

#[derive(prost::Message)]
struct Latest {
    #[prost(message, repeated, tag = "1")]
    epochs: Vec<Accepted>,
    #[prost(message, repeated, tag = "2")]
    writes: Vec<Recorded>,
}

#[derive(prost::Message)]
struct Accepted {
    #[prost(int64, tag = "1")]
    repository: i64,
    #[prost(string, tag = "2")]
    epoch: String,
    #[prost(string, tag = "3")]
    primary: String,
}

#[derive(prost::Message)]
struct Recorded {
    #[prost(int64, tag = "2")]
    repository: i64,
    #[prost(int64, tag = "3")]
    generation: i64,
    #[prost(string, tag = "4")]
    epoch: String,
}

struct NoData;

#[tonic::async_trait]
impl ReplicaData for NoData {
    async fn catch_up(&self, _: &StoredRepository, _: ReplicaChannel) -> Result<(), Status> {
        Err(Status::unimplemented("nothing must be copied"))
    }

    async fn remove(&self, _: &StoredRepository) -> Result<(), Status> {
        Ok(())
    }
}

fn fenced<M>(id: i64, message: M) -> Request<M> {
    let (_, epoch, primary) = REPOSITORIES.into_iter().find(|(known, ..)| *known == id).unwrap();
    let (cluster, repository) = ("stored".parse().unwrap(), RepositoryId(id));
    let mut request = Request::new(message);
    Claim { cluster, repository, epoch: epoch.parse().unwrap(), primary: primary.parse().unwrap() }
        .attach(request.metadata_mut());
    request
}

/// Calls a method of the node's own services.
async fn call<M, R>(node: &StorageNode, method: &str, request: Request<M>) -> R
where
    M: prost::Message + 'static,
    R: prost::Message + Default + 'static,
{
    let mut client = Grpc::new(node.layer().layer(node.services()));
    client.ready().await.unwrap();
    let path = format!("/quorate.{method}").parse().unwrap();
    client.unary(request, path, ProstCodec::default()).await.unwrap().into_inner()
}

async fn version(node: &StorageNode, id: i64) -> String {
    call(node, "node.v1.Node/Version", fenced(id, ())).await
}

/// Applies a write as the primary forwards it. Unlike random versions, those of this test begin with zeros.
async fn write(node: &StorageNode, id: i64, number: u32) {
    let mut headers = fenced(id, ()).into_parts().0.into_headers();
    headers.insert("quorate-after", version(node, id).await.parse().unwrap());
    headers.insert("quorate-version", format!("{number:032x}").parse().unwrap());
    let mut request = http::Request::post("/stored.Data/Put").body(Body::empty()).unwrap();
    *request.headers_mut() = headers;
    let own = node.clone();
    let put = service_fn(move |request: http::Request<Body>| {
        let (node, request) = (own.clone(), Request::from_http(request.map(drop)));
        async move {
            node.write(request, |_, ()| ready(Ok(())), |_, ()| ready(Ok(()))).await.unwrap();
            Ok::<_, Infallible>(http::Response::new(Body::empty()))
        }
    });
    let response = node.layer().layer(put).oneshot(request).await.unwrap();
    assert_eq!(response.headers().get("grpc-status"), None, "{response:?}");
}

/// Opens the node, and returns when it has closed its files again.
async fn with_node<T>(folder: &Path, work: impl AsyncFnOnce(&StorageNode) -> T) -> T {
    let epochs = folder.join(FILES[0]);
    let node = StorageNode::open("g1".parse().unwrap(), &epochs, Arc::new(NoData)).unwrap();
    let result = work(&node).await;
    drop(node);
    wait::until("the node is closed", Duration::from_secs(30), || FileEpochStore::open(&epochs).is_ok()).await;
    result
}

/// Leaves a version, a replaced version, an epoch that is not adopted yet, and a removed version.
async fn live(folder: &Path) {
    with_node(folder, async |node| {
        for (id, number) in [(1, 1), (2, 2), (4, 4)] {
            write(node, id, number).await;
        }
    })
    .await;
    with_node(folder, async |node| {
        write(node, 2, 5).await;
        let _: Announced = call(node, "fence.v1.Fence/Announce", fenced(3, ())).await;
        for (id, generation) in [(1, 11_i64), (2, 12), (1, 13)] {
            let () = call(node, "fence.v1.Fence/RecordWrite", fenced(id, generation)).await;
        }
        let _: RemoveReply = call(node, "node.v1.Node/Remove", fenced(4, RemoveRequest::default())).await;
    })
    .await;
}

/// Reads a copy of the files, and continues to write to it. Returns what it read.
async fn found(stored: &Path) -> String {
    let folder = tempfile::tempdir().unwrap();
    // Earlier releases have fewer files.
    for name in FILES.into_iter().filter(|name| stored.join(name).exists()) {
        fs::copy(stored.join(name), folder.path().join(name)).unwrap();
    }
    let text = with_node(folder.path(), async |node| {
        // Before any fenced call, which would add the epochs again.
        let report: Report = call(node, "fence.v1.Fence/Report", Request::new(())).await;
        let latest: Latest = call(node, "fence.v1.Fence/ReportLatest", Request::new(Limit { limit: 100 })).await;
        let mut text = format!("{report:?}\n");
        latest.epochs.iter().for_each(|epoch| writeln!(text, "{epoch:?}").unwrap());
        latest.writes.iter().for_each(|write| writeln!(text, "{write:?}").unwrap());
        for (id, ..) in REPOSITORIES {
            let announced: Announced = call(node, "fence.v1.Fence/Announce", fenced(id, ())).await;
            let stored = Some(version(node, id).await).filter(|version| version.starts_with(&"0".repeat(16)));
            writeln!(text, "{id} {announced:?} version {stored:?}").unwrap();
        }
        write(node, 1, 6).await;
        text
    })
    .await;
    assert_eq!(with_node(folder.path(), async |node| version(node, 1).await).await, format!("{:032x}", 6));
    text
}

#[test]
fn a_node_opens_the_files_of_every_release_whole() {
    runtime().block_on(async {
        // The first two releases had no node library.
        let all = fs::read_dir(STORED).unwrap().map(|release| release.unwrap().path().join("rust"));
        let releases: Vec<_> = all.filter(|folder| folder.exists()).collect();
        assert!(!releases.is_empty());
        for release in releases {
            let expected = fs::read_to_string(release.join(EXPECTED)).unwrap();
            assert_eq!(found(&release).await, expected, "{}", release.display());
        }
    });
}

#[test]
fn the_files_of_a_node_can_be_saved_for_later_versions() {
    runtime().block_on(async {
        let scratch = tempfile::tempdir().unwrap();
        let release = std::env::var_os("STORE_RELEASE");
        let folder = release.map_or(scratch.path().to_owned(), |release| Path::new(STORED).join(release).join("rust"));
        fs::create_dir_all(&folder).unwrap();
        live(&folder).await;
        fs::remove_file(folder.join("epochs.lock")).unwrap();
        let mut names: Vec<_> = fs::read_dir(&folder).unwrap().map(|file| file.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, FILES, "each file of a node is stored");
        let reported = found(&folder).await;
        assert_eq!((reported.matches("version Some").count(), reported.matches("Recorded").count()), (2, 2));
        fs::write(folder.join(EXPECTED), reported).unwrap();
    });
}
