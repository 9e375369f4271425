//! A storage node's part in replication, around its fence. `nodes/README.md` has the rules.

use super::{
    copies::Copies,
    generated::node_server::NodeServer,
    metadata,
    peers::{Peers, ReplicaChannel},
    reads::ReadLayer,
    refusal::Refusal,
    replica::{Data, Replica},
    versions::Versions,
};
use crate::{
    config::Secret,
    fencing::{EpochGuard, EpochStore, EpochStoreError, FenceLayer, FileEpochStore, TokenCheck, TokenRefusal},
    rules::ids::{RepositoryId, Storage},
    support::blocking,
    transport::{
        DialOptions,
        grpc::{
            GrpcTransport,
            auth::{AuthError, Signer, Verifier, system_clock},
        },
    },
};
use std::{
    collections::{HashMap, HashSet},
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};
use tokio::{task::JoinError, time::sleep};
use tonic::{Request, Status, service::Routes};
use tower::layer::util::Stack;

/// Maximum difference between the time of a signature and this node's clock.
const TOKEN_WINDOW: Duration = Duration::from_secs(300);
/// Maximum pause before the next attempt to connect to a replica.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// How long a repository must be quiet before its version is stored.
const QUIET: Duration = Duration::from_secs(1);
/// Maximum number of versions that are stored at once.
const STORED_AT_ONCE: usize = 1_000;

/// A repository as a storage service sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredRepository {
    /// Its number, which never changes. Use it to find the data.
    pub id: RepositoryId,
    /// The path that clients use. Empty if the caller did not name it.
    pub path: String,
}

/// The data of a storage service, as far as the library needs it.
#[tonic::async_trait]
pub trait ReplicaData: Send + Sync + 'static {
    /// Makes this node's data of the repository equal to the source's. Creates it if it is missing, and removes what the source does
    /// not have. Returns when the data is on disk.
    ///
    /// Read from the source with methods that count as reads, as `List` or `Get`. Replace the old data at once, because the process may
    /// end at any time. If calls to the source fail, return soon: a new primary may be waiting for the data.
    async fn catch_up(&self, repository: &StoredRepository, source: ReplicaChannel) -> Result<(), Status>;

    /// Removes the data of the repository. Succeeds if there is none.
    async fn remove(&self, repository: &StoredRepository) -> Result<(), Status>;
}

/// Keeps the replicas of a storage service equal: refuses outdated primaries, forwards writes, and copies what a replica missed.
///
/// Clones share the node. When the last one is dropped, the versions of the data are stored, so drop it before the process ends.
#[derive(Clone)]
pub struct StorageNode {
    pub(super) inner: Arc<Inner>,
    fence: FenceLayer,
}

pub(super) struct Inner {
    pub(super) me: Storage,
    pub(super) service: Arc<dyn ReplicaData>,
    pub(super) peers: Arc<Peers>,
    versions: Arc<Versions>,
    replicas: Mutex<HashMap<RepositoryId, Replica>>,
    /// Repositories whose versions are not on disk.
    unstored: Mutex<HashSet<RepositoryId>>,
}

impl fmt::Debug for StorageNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StorageNode").field("me", &self.inner.me).finish_non_exhaustive()
    }
}

impl StorageNode {
    /// Opens the node. Its epochs are in the file `epochs` and others beside it, which belong to the service's data: who loses one must
    /// lose the other. Must be called within a tokio runtime.
    pub fn open(me: Storage, epochs: impl Into<PathBuf>, data: Arc<dyn ReplicaData>) -> Result<Self, EpochStoreError> {
        Self::opened(me, epochs.into(), data, DialOptions::default(), false)
    }

    /// Like [`open`](StorageNode::open), for nodes that expect TLS from each other.
    pub fn open_with_tls(
        me: Storage,
        epochs: impl Into<PathBuf>,
        data: Arc<dyn ReplicaData>,
        options: DialOptions,
    ) -> Result<Self, EpochStoreError> {
        Self::opened(me, epochs.into(), data, options, true)
    }

    fn opened(
        me: Storage,
        epochs: PathBuf,
        service: Arc<dyn ReplicaData>,
        options: DialOptions,
        tls: bool,
    ) -> Result<Self, EpochStoreError> {
        // A replica that has just returned must not miss the next write.
        let options = DialOptions { reconnect_pause_max: options.reconnect_pause_max.min(RECONNECT_PAUSE), ..options };
        let transport = GrpcTransport::new(options)
            .map_err(|error| failed("used with these certificates", &epochs, io::Error::other(error)))?;
        let store = Arc::new(FileEpochStore::open(&epochs)?);
        let mut versions = epochs.into_os_string();
        versions.push(".versions");
        Self::with(me, store, versions.into(), service, transport, tls)
    }

    /// Like [`open`](StorageNode::open), with parts of your own: a store for epochs, a file for the versions of the data beside it, and
    /// the transport to other nodes. After a failure it should connect again within 100 ms.
    pub fn assemble(
        me: Storage,
        epochs: Arc<dyn EpochStore>,
        versions: impl Into<PathBuf>,
        data: Arc<dyn ReplicaData>,
        transport: GrpcTransport,
    ) -> Result<Self, EpochStoreError> {
        Self::with(me, epochs, versions.into(), data, transport, false)
    }

    fn with(
        me: Storage,
        epochs: Arc<dyn EpochStore>,
        versions: PathBuf,
        service: Arc<dyn ReplicaData>,
        transport: GrpcTransport,
        tls: bool,
    ) -> Result<Self, EpochStoreError> {
        let fence = FenceLayer::new(me.clone(), epochs);
        let opened = Versions::open(versions.clone());
        let versions = Arc::new(opened.map_err(|error| failed("opened", &versions, error))?);
        let (peers, replicas, unstored) = (Arc::new(Peers::new(transport, tls)), Mutex::default(), Mutex::default());
        let inner = Arc::new(Inner { me, service, peers, versions, replicas, unstored });
        tokio::spawn(store_versions(Arc::downgrade(&inner)));
        Ok(Self { inner, fence })
    }

    /// Refuses calls that are not signed with this token, and signs this node's calls to the others. Supervisors have it as the `token`
    /// of each node. Call it once, before [`layer`](StorageNode::layer) and [`services`](StorageNode::services). An empty token is none.
    #[must_use]
    pub fn with_token(self, token: &Secret) -> Self {
        let Some(signer) = Signer::new(token, system_clock()) else { return self };
        self.inner.peers.signer.get_or_init(|| Arc::new(signer));
        Self { fence: require_token(self.fence, token), inner: self.inner }
    }

    /// The layer in front of all services of the server: the fence, and a check that lets only up-to-date replicas answer reads.
    #[must_use]
    pub fn layer(&self) -> Stack<ReadLayer, FenceLayer> {
        Stack::new(ReadLayer::new(self.clone()), self.fence.clone())
    }

    /// The services that supervisors and other nodes call. Add them to the same server.
    #[must_use]
    pub fn services(&self) -> Routes {
        Routes::new(self.fence.server()).add_service(NodeServer::new(Copies(self.clone())))
    }

    /// The repository of a call.
    pub fn repository<M>(request: &Request<M>) -> Result<StoredRepository, Status> {
        let path = metadata::path(request.metadata().as_ref());
        Ok(StoredRepository { id: EpochGuard::of(request)?.repository(), path })
    }
}

/// A fence that refuses calls which are not signed with this token.
#[doc(hidden)]
#[must_use]
pub fn require_token(fence: FenceLayer, token: &Secret) -> FenceLayer {
    let verifier = Verifier::new(token);
    let check: TokenCheck = Arc::new(move |signature| match verifier.verify_signature(signature, TOKEN_WINDOW) {
        Ok(()) => Ok(()),
        Err(AuthError::TooOld | AuthError::TooNew) => Err(TokenRefusal::ClockSkew),
        Err(why) => Err(TokenRefusal::Invalid(why.to_string())),
    });
    fence.token(check)
}

fn failed(operation: &'static str, path: &Path, error: io::Error) -> EpochStoreError {
    EpochStoreError::Io { path: path.to_owned(), operation, source: Arc::new(error) }
}

/// The result of a task. A panic of the service's function ends only its call.
pub(super) fn ended<T>(task: Result<Result<T, Status>, JoinError>) -> Result<T, Status> {
    task.unwrap_or_else(|error| Err(Status::internal(format!("the call ended early: {error}"))))
}

impl Inner {
    pub(super) fn replica(&self, repository: RepositoryId) -> Replica {
        let mut replicas = lock(&self.replicas);
        replicas.entry(repository).or_insert_with(|| Replica::new(self.versions.get(repository))).clone()
    }

    /// Removes the version from the disk before the data changes. Otherwise it would be taken for that of the new data after a crash.
    pub(super) async fn forget_version(&self, repository: RepositoryId, data: &mut Data) -> Result<(), Status> {
        if data.is_stored {
            let versions = Arc::clone(&self.versions);
            let stored = blocking::elsewhere(move || versions.set(&[(repository, None)])).await;
            stored.map_err(io::Error::other).flatten().map_err(|error| {
                tracing::error!(%error, "the version of the data could not be removed");
                Refusal::DiskFailed.at(&self.me)
            })?;
            data.is_stored = false;
        }
        lock(&self.unstored).insert(repository);
        Ok(())
    }

    /// Stores the versions of repositories that have been quiet for this long. Nothing changes their data meanwhile.
    fn store_quiet(&self, quiet: Duration) -> io::Result<()> {
        let unstored: Vec<RepositoryId> = lock(&self.unstored).iter().copied().collect();
        for some in unstored.chunks(STORED_AT_ONCE) {
            let (mut held, mut changes) = (Vec::new(), Vec::new());
            for id in some {
                let Ok(data) = self.replica(*id).data.try_lock_owned() else { continue };
                let Some(version) = &data.version else { continue };
                if data.changed.elapsed() >= quiet {
                    changes.push((*id, Some(version.clone())));
                    held.push(data);
                }
            }
            if changes.is_empty() {
                continue;
            }
            // After a failure they may be on disk, too.
            held.iter_mut().for_each(|data| data.is_stored = true);
            self.versions.set(&changes)?;
            let mut unstored = lock(&self.unstored);
            changes.iter().for_each(|(id, _)| _ = unstored.remove(id));
        }
        Ok(())
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // Without them everything that was written lately is copied after the start.
        if let Err(error) = self.store_quiet(Duration::ZERO) {
            tracing::warn!(%error, "the versions of the data could not be stored");
        }
    }
}

async fn store_versions(node: Weak<Inner>) {
    loop {
        sleep(QUIET).await;
        let Some(node) = node.upgrade() else { return };
        match blocking::elsewhere(move || node.store_quiet(QUIET)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the versions of the data could not be stored"),
            Err(_) => return,
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct NoData;

    #[tonic::async_trait]
    impl ReplicaData for NoData {
        async fn catch_up(&self, _: &StoredRepository, _: ReplicaChannel) -> Result<(), Status> {
            Ok(())
        }
        async fn remove(&self, _: &StoredRepository) -> Result<(), Status> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn a_version_that_reached_the_disk_despite_an_error_is_removed_before_the_data_changes() {
        let (folder, id) = (tempfile::tempdir().unwrap(), RepositoryId(1));
        let node = StorageNode::open("g1".parse().unwrap(), folder.path().join("epochs"), Arc::new(NoData)).unwrap();
        let change = async || {
            let mut data = node.inner.replica(id).data.lock_owned().await;
            node.inner.forget_version(id, &mut data).await.unwrap();
            data.version = Some("a".to_owned());
        };
        change().await;
        let obstacle = folder.path().join("epochs.versions.new");
        std::fs::create_dir(&obstacle).unwrap();
        node.inner.versions.grow();
        node.inner.store_quiet(Duration::ZERO).unwrap_err();
        std::fs::remove_dir(&obstacle).unwrap();
        change().await;
        assert_eq!(Versions::open(folder.path().join("epochs.versions")).unwrap().get(id), None, "as after a crash");
    }
}
