//! Which node of which cluster this sidecar is, as supervisors say and its files confirm; and the epoch log by which they know it.

use super::{
    health::{Cause, Health},
    identity::{FENCED, Identity},
};
use crate::{driver::parts::Epochs, payload::disk, protocol::Claim};
use futures_util::future::BoxFuture;
use quorate::{
    elsewhere,
    fencing::{self, EpochRecord, EpochStore, FenceReport, FileEpochStore, Observed, StoreAnswer},
    rules::{
        epoch::{Epoch, Generation, NodeRecords, RecordsQuery},
        ids::{ClusterId, EpochLogId, RepositoryId, Storage},
        recovery::{NodeAccount, RecoveryCall, RecoveryStep, Seal},
        sidecar::{FILES_LOG_PREFIX, Hello, LOG_PREFIX, Roster},
    },
    transport::NodeAddress,
};
use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::sync::{Mutex, watch};

pub(super) const NO_SUPERVISOR: &str = "no supervisor has connected to the sidecar yet";

pub(super) struct Membership {
    name: Storage,
    replicates_files: bool,
    pub(super) identity: Arc<Identity>,
    epochs: Arc<EpochLog>,
    /// The file with the name of the virtual storage. Two would share the service's paths.
    virtual_storage: Mutex<PathBuf>,
    /// The first one that was accepted, with the latest address of each node that any has named.
    hello: watch::Sender<Option<Hello>>,
    health: Arc<Health>,
}

/// Fails for a directory that was used in the other mode: its log would describe data that this sidecar does not have.
fn bind_mode(directory: &Path, replicates_files: bool) -> io::Result<()> {
    let marker = directory.join("replicates-files");
    let used = match (marker.try_exists()?, replicates_files) {
        (true, true) | (false, false) => return Ok(()),
        (true, false) => "with",
        (false, true) if directory.join("epochs").try_exists()? => "without",
        (false, true) => {
            return fs::File::create(marker)?.sync_all().and_then(|()| fs::File::open(directory)?.sync_all());
        }
    };
    Err(io::Error::other(format!(
        "it was used {used} --files: start the sidecar {used} that flag, or with an empty directory"
    )))
}

/// Stores the name of the virtual storage, unless the file has another.
fn bind(file: &Path, wanted: &str) -> Result<(), String> {
    let unusable = |error| format!("{}: {error}", file.display());
    match fs::read_to_string(file) {
        Ok(own) if own == wanted => Ok(()),
        Ok(own) if !own.is_empty() => {
            Err(format!("it serves virtual storage {own:?}, by {}, and cannot serve {wanted:?}", file.display()))
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(unusable(error)),
        _ => fs::write(file, wanted).map_err(unusable),
    }
}

impl Membership {
    pub(super) fn open(
        name: Storage,
        directory: &Path,
        replicates_files: bool,
        store: Option<Arc<dyn EpochStore>>,
        health: Arc<Health>,
    ) -> io::Result<Self> {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
        created
            .and_then(|()| bind_mode(directory, replicates_files))
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", directory.display())))?;
        let store = match store {
            Some(store) => store,
            None => Arc::new(FileEpochStore::open(directory.join("epochs")).map_err(io::Error::other)?),
        };
        let id = store.log_id().ok_or_else(|| io::Error::other("the epoch log is that of an old node library"))?;
        let prefix = if replicates_files { FILES_LOG_PREFIX } else { LOG_PREFIX };
        let id = EpochLogId::new(format!("{prefix}{id}")).map_err(io::Error::other)?;
        let identity =
            Arc::new(Identity::open(name.clone(), directory, id, store.report().highest, Arc::clone(&health))?);
        let epochs = Arc::new(EpochLog { store, identity: Arc::clone(&identity) });
        let virtual_storage = directory.join("virtual-storage").into();
        Ok(Self { name, replicates_files, identity, epochs, virtual_storage, hello: watch::Sender::new(None), health })
    }

    pub(super) fn name(&self) -> &Storage {
        &self.name
    }

    pub(super) fn store(&self) -> Arc<dyn EpochStore> {
        self.epochs.clone()
    }

    pub(super) fn log(&self) -> EpochLogId {
        self.identity.log()
    }

    /// The node is down while no supervisor takes it for what it is.
    pub(super) async fn join(&self, hello: &Hello, roster: &Roster) -> Result<(), String> {
        let file = self.virtual_storage.lock().await;
        let mut checked = self.check(hello, &file).await;
        if checked.is_ok() {
            checked = self.identity.greet(&hello.cluster, roster).await.map_err(|error| error.to_string());
        }
        if checked.is_ok() {
            self.learn(hello);
        }
        // A supervisor of a lost database must not keep the node from those of the new one.
        if self.identity.seal().is_none_or(|seal| seal.is_released && seal.cluster == hello.cluster) {
            self.health.set(Cause::Membership, checked.clone().err().filter(|_| self.hello.borrow().is_none()));
        }
        checked
    }

    /// Takes the addresses of a supervisor that was accepted. Others stay: it may not have heard yet that a node was added.
    pub(super) fn learn(&self, hello: &Hello) {
        self.identity.note_addresses(&hello.addresses);
        self.hello
            .send_modify(|known| known.get_or_insert_with(|| hello.clone()).addresses.extend(hello.addresses.clone()));
    }

    async fn check(&self, hello: &Hello, file: &Path) -> Result<(), String> {
        if hello.storage != self.name {
            return Err(format!("its name is {}, and supervisors expect {} at its address", self.name, hello.storage));
        }
        if self.identity.is_fenced() {
            return Err(FENCED.to_owned());
        }
        if let Some(own) = self.cluster().filter(|own| *own != hello.cluster) {
            return Err(format!("it belongs to cluster {own}, and the supervisor to {}", hello.cluster));
        }
        let (file, wanted) = (file.to_owned(), hello.virtual_storage.to_string());
        elsewhere(move || bind(&file, &wanted)).await.map_err(|error| error.to_string())?
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.epochs.report().cluster.or_else(|| self.hello.borrow().as_ref().map(|known| known.cluster.clone()))
    }

    /// Without what only the engine knows.
    pub(super) async fn account(&self) -> NodeAccount {
        NodeAccount {
            peers: self.identity.peers().await,
            cluster: self.cluster(),
            seal: self.identity.seal(),
            log: self.log(),
            highest: self.epochs.report().highest,
            has_lost_log: false,
            is_supervised: self.identity.is_watched(),
        }
    }

    /// Checks that a recovery means this node, and fences or releases it.
    pub(super) async fn recover(&self, RecoveryCall { node, cluster, step }: &RecoveryCall) -> io::Result<()> {
        // No supervisor joins meanwhile.
        let locked = self.virtual_storage.lock().await;
        let file = locked.clone();
        let bound =
            elsewhere(move || if file.exists() { fs::read_to_string(file) } else { Ok(String::new()) }).await??;
        if node.storage != self.name || !["", node.virtual_storage.as_str()].contains(&bound.as_str()) {
            return Err(io::Error::other(format!("the sidecar at its address is {} of {bound:?}", self.name)));
        }

        let account = self.account().await;
        match *step {
            RecoveryStep::Read => Ok(()),
            _ if account.serves(cluster) => Ok(()),
            RecoveryStep::Fence(_) if account.is_supervised && !self.identity.is_fenced() => {
                Err(io::Error::other("a supervisor with a working database watches it"))
            }
            RecoveryStep::Fence(era) => {
                let was_empty = account.highest.is_none();
                let seal =
                    Seal { cluster: cluster.clone(), former: account.clusters(), era, was_empty, is_released: false };
                self.identity.store_seal(seal).await?;
                if !self.epochs.store.change_cluster(cluster.clone()).await.map_err(io::Error::other)? {
                    return Err(io::Error::other("its epoch store cannot change its cluster"));
                }
                self.hello.send_modify(|known| {
                    if let Some(hello) = known {
                        hello.cluster = cluster.clone();
                    }
                });
                Ok(())
            }
            RecoveryStep::Release(era) => {
                let seal = account.seal_of(cluster).filter(|_| account.cluster.as_ref() == Some(cluster));
                let seal = seal.ok_or_else(|| io::Error::other("it is not fenced for this database"))?;
                self.identity.store_seal(Seal { era, is_released: true, ..seal.clone() }).await
            }
        }
    }

    fn joined<T>(&self, read: impl FnOnce(&Hello) -> Result<T, String>) -> Result<T, String> {
        read(self.hello.borrow().as_ref().ok_or(NO_SUPERVISOR)?)
    }

    pub(super) fn serves(&self, virtual_storage: &str) -> Result<(), String> {
        self.identity.holder()?;
        self.joined(|Hello { virtual_storage: own, .. }| match own.as_str() == virtual_storage {
            true => Ok(()),
            false => Err(format!("the sidecar {} serves only virtual storage {:?}", self.name, own.as_str())),
        })
    }

    /// Includes the mode, so that no stream connects sidecars of both.
    fn full_name(&self, hello: &Hello, storage: &Storage) -> String {
        let mode = if self.replicates_files { ", with --files" } else { "" };
        format!("{:?} of {:?} in cluster {}{mode}", storage.as_str(), hello.virtual_storage.as_str(), hello.cluster)
    }

    /// Another sidecar's address, and its full name.
    pub(super) fn peer(&self, storage: &Storage) -> Result<(NodeAddress, String), String> {
        self.joined(|hello| {
            let address = hello.addresses.get(storage).ok_or("no supervisor has named the node's address")?;
            Ok((NodeAddress::new(address.clone()).map_err(|error| error.to_string())?, self.full_name(hello, storage)))
        })
    }

    /// Whether this full name is the sidecar's own.
    pub(super) fn is(&self, meant: &[u8]) -> Result<(), String> {
        let own = self.joined(|hello| Ok(self.full_name(hello, &self.name)))?;
        if own.as_bytes() == meant { Ok(()) } else { Err(format!("the sidecar at that address is {own}")) }
    }
}

impl Epochs for Membership {
    fn continuity(&self) -> Option<u64> {
        self.identity.continuity()
    }

    fn repositories(&self) -> BTreeSet<RepositoryId> {
        let mut all = RecordsQuery::default();
        all.limit = usize::MAX;
        self.epochs
            .latest_records(&all)
            .iter()
            .flat_map(|records| &records.epochs)
            .map(|accepted| accepted.repository)
            .collect()
    }

    fn store(&self, claim: &Claim, recorded: Option<(Epoch, Generation)>) -> BoxFuture<'static, io::Result<()>> {
        let (cluster, Claim { repository, epoch, primary }) = (self.joined(|of| Ok(of.cluster.clone())), claim.clone());
        let (epochs, health) = (Arc::clone(&self.epochs), Arc::clone(&self.health));
        Box::pin(async move {
            // Only the expiry of the log comes before the first supervisor, and it changes no claim.
            let cluster = cluster.map_err(io::Error::other)?;
            let stored = async {
                if let Some(primary) = primary {
                    // It may know a later epoch already, from an announcement.
                    epochs.observe(&fencing::Claim { cluster, repository, epoch, primary }).await?;
                }
                let Some((epoch, generation)) = recorded else { return Ok(()) };
                epochs.record_write(repository, generation, epoch).await.map(drop)
            };
            let failed = |error: &fencing::EpochStoreError| match error {
                // The epoch log goes on when there is room, and the sweep reports the disk until then.
                fencing::EpochStoreError::Io { source, .. } if disk::is_full(source) => {}
                _ => health.set(Cause::Epochs, Some(error.to_string())),
            };
            stored.await.inspect_err(failed).map_err(io::Error::other)
        })
    }
}

/// An epoch log whose identity says that the node is a sidecar.
struct EpochLog {
    store: Arc<dyn EpochStore>,
    identity: Arc<Identity>,
}

impl EpochStore for EpochLog {
    fn observe<'a>(&'a self, claim: &'a fencing::Claim) -> StoreAnswer<'a, Observed> {
        self.store.observe(claim)
    }
    fn adopted(&self, repository: RepositoryId, epoch: Epoch) -> StoreAnswer<'_, ()> {
        self.store.adopted(repository, epoch)
    }
    fn record(&self, repository: RepositoryId) -> Option<EpochRecord> {
        self.store.record(repository)
    }
    fn report(&self) -> FenceReport {
        self.store.report()
    }
    fn log_id(&self) -> Option<EpochLogId> {
        Some(self.identity.log())
    }
    fn record_write(&self, repository: RepositoryId, generation: Generation, epoch: Epoch) -> StoreAnswer<'_, bool> {
        self.store.record_write(repository, generation, epoch)
    }
    fn latest_records(&self, query: &RecordsQuery) -> Option<NodeRecords> {
        self.store.latest_records(query)
    }
}
