//! The interface for request routers, as a trait that tests can replace.
//!
//! Praefect's `Manager` works on virtual storages. This one also works on single repositories, because by default each
//! has its own primary. Answers are snapshots, but the node handles in them are live.
//!
//! The trait is object safe and its futures are `Send`, so it can be used as `Arc<dyn Manager<C>>`. Generic methods
//! with `impl Future` would not allow that.

mod streams;

pub use streams::{PrimaryChanges, PrimaryEvent, RepositoryList};

use crate::{
    actors::NodeHandle,
    error::Error,
    messages::health::HealthyNodes,
    rules::{
        election::{Primary, Target, shard},
        epoch::{Epoch, Generation},
        ids::{NodeId, Storage, VirtualStorage},
    },
    store::{HistoryPosition, UpToDate},
};
use futures_util::{
    future::{BoxFuture, pending, ready},
    stream::iter,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Deref,
};

/// The return type of asynchronous methods.
pub type Reply<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// Finds primaries, up-to-date replicas and healthy nodes. `C` is the connection for real traffic to a node.
pub trait Manager<C: Clone>: Send + Sync {
    /// The primary and secondaries of a virtual storage. Errors: [`Error::VirtualStorageNotFound`],
    /// [`Error::PrimaryPerRepository`] if each repository has its own primary, and those of [`Manager::primary`].
    fn shard<'a>(&'a self, virtual_storage: &'a VirtualStorage) -> Reply<'a, Shard<C>>;
    /// The primary and other replicas of a repository. Errors: as [`Manager::primary`].
    fn shard_of<'a>(&'a self, target: &'a Target) -> Reply<'a, Shard<C>>;
    /// The primary of a repository. If a change is due, it is made first. Errors: see
    /// [`crate::messages::election::GetPrimary`].
    fn primary<'a>(&'a self, target: &'a Target) -> Reply<'a, Primary>;
    /// A node that can serve a read. Errors: [`Error::NoHealthyNodes`], those of [`ConsistentStorages`] and, if no
    /// replica is up to date, those of [`Manager::primary`].
    fn synced_node<'a>(&'a self, target: &'a Target) -> Reply<'a, NodeHandle<C>>;
    /// The nodes that this supervisor considers up. Each configured virtual storage has an entry, with storages in the
    /// order of the configuration. (The HealthManager omits virtual storages without any. Praefect has both forms.)
    fn healthy_nodes(&self) -> HealthyNodes;
    /// All configured nodes by virtual storage, in the order of the configuration.
    fn nodes(&self) -> BTreeMap<VirtualStorage, Vec<NodeHandle<C>>>;
    /// Like [`Manager::route`], but from the database. Default: the same.
    fn route_latest<'a>(&'a self, target: &'a Target) -> Reply<'a, RoutedPrimary<C>> {
        self.route(target)
    }
    /// The primary of a repository with the handle of its node. Default: from [`Manager::primary`] and
    /// [`Manager::nodes`]. Errors: those of [`Manager::primary`], and [`Error::PrimaryNotConfigured`].
    fn route<'a>(&'a self, target: &'a Target) -> Reply<'a, RoutedPrimary<C>> {
        Box::pin(async move {
            let primary = self.primary(target).await?;
            let nodes = self.nodes().remove(&primary.virtual_storage).unwrap_or_default();
            match nodes.into_iter().find(|node| *node.storage() == primary.storage) {
                Some(node) => Ok(RoutedPrimary::new(primary, node)),
                None => Err(Error::PrimaryNotConfigured(NodeId::new(primary.virtual_storage, primary.storage))),
            }
        })
    }
    /// Acknowledges a write that was made under `primary`, if a majority of the replicas has `applied` it; see
    /// [`Supervisor::acknowledge_quorum`](crate::Supervisor::acknowledge_quorum). Default: [`Error::Unsupported`], because
    /// [`Manager::acknowledge`] promises less.
    fn acknowledge_quorum<'a>(&'a self, primary: &'a Primary, applied: &'a BTreeSet<Storage>) -> Reply<'a, Generation> {
        let _ = (primary, applied);
        Box::pin(ready(Err(Error::Unsupported("this manager does not acknowledge writes by quorum"))))
    }
    /// Acknowledges a write **even if only one replica has it**. Prefer [`Manager::acknowledge_quorum`], and see
    /// [`Supervisor::acknowledge`](crate::Supervisor::acknowledge). Default: [`Error::Unsupported`].
    fn acknowledge<'a>(&'a self, primary: &'a Primary, acknowledged: &'a BTreeSet<Storage>) -> Reply<'a, Generation> {
        let _ = (primary, acknowledged);
        Box::pin(ready(Err(Error::Unsupported("this manager does not acknowledge writes"))))
    }
    /// All changes of primaries; see [`Supervisor::primary_changes`](crate::Supervisor::primary_changes). Default:
    /// [`Error::Unsupported`].
    fn primary_changes<'a>(&'a self, since: Option<&'a HistoryPosition>) -> Reply<'a, PrimaryChanges> {
        let _ = since;
        Box::pin(ready(Err(Error::Unsupported("this manager does not report changes of primaries"))))
    }
    /// All repositories of a virtual storage; see [`Supervisor::repositories`](crate::Supervisor::repositories).
    /// Default: [`Error::Unsupported`].
    fn repositories(&self, virtual_storage: &VirtualStorage) -> RepositoryList {
        let _ = virtual_storage;
        RepositoryList::new(iter([Err(Error::Unsupported("this manager does not list repositories"))]))
    }
    /// Waits until the manager has ended, and returns the reason. Default: never.
    fn until_ended(&self) -> BoxFuture<'static, Error> {
        Box::pin(pending())
    }
}

/// Finds the storages that hold the latest generation of a repository.
///
/// The default is a database query with a cache that change notifications keep fresh. Replace it with
/// [`Supervisor::with_consistent_storages`](crate::Supervisor::with_consistent_storages).
pub trait ConsistentStorages: Send + Sync {
    /// The storages that are up to date. After [`Error::RepositoryNotFound`] a read uses the primary. Other errors,
    /// such as [`Error::StoreUnavailable`], [`Error::Timeout`] and [`Error::Busy`], are returned to the reader.
    fn consistent_storages<'a>(&'a self, target: &'a Target) -> Reply<'a, UpToDate>;
}

/// A primary with its secondaries. A snapshot, but the node handles are live.
#[derive(Debug)]
pub struct Shard<C> {
    /// The node that orders writes.
    pub primary: NodeHandle<C>,
    /// The other nodes in the order of the configuration, up or not.
    pub secondaries: Vec<NodeHandle<C>>,
    /// The fencing token of the primary. `None` if the elector has none; fences of storage nodes refuse that.
    pub epoch: Option<Epoch>,
}

impl<C: Clone> Shard<C> {
    /// The node with this name; `None` if it is not part of the shard.
    #[must_use]
    pub fn node(&self, storage: &Storage) -> Option<&NodeHandle<C>> {
        std::iter::once(&self.primary).chain(&self.secondaries).find(|node| node.storage() == storage)
    }
    /// The same with names instead of node handles.
    #[must_use]
    pub fn names(&self) -> shard::Shard {
        let secondaries = self.secondaries.iter().map(|node| node.storage().clone());
        let of = self.primary.node().virtual_storage.clone();
        shard::Shard::new(of, self.primary.storage().clone(), secondaries, self.epoch)
    }
    /// The secondaries that this supervisor considers up.
    #[must_use]
    pub fn healthy_secondaries(&self) -> Vec<&NodeHandle<C>> {
        self.secondaries.iter().filter(|node| node.is_healthy()).collect()
    }
}

/// A primary with the handle of its node. A snapshot, but the handle is live. Dereferences to the [`Primary`].
#[derive(Debug)]
pub struct RoutedPrimary<C> {
    primary: Primary,
    node: NodeHandle<C>,
}

impl<C: Clone> RoutedPrimary<C> {
    /// Combines a primary with the handle of its node.
    #[must_use]
    pub fn new(primary: Primary, node: NodeHandle<C>) -> Self {
        Self { primary, node }
    }
    /// The connection for real traffic to the primary. Get it again for each call, because it is replaced after a
    /// timeout.
    #[must_use]
    pub fn connection(&self) -> C {
        self.node.connection()
    }
    /// The handle of the primary's node.
    #[must_use]
    pub fn node(&self) -> &NodeHandle<C> {
        &self.node
    }
    /// The primary without its node.
    #[must_use]
    pub fn into_primary(self) -> Primary {
        self.primary
    }
}

impl<C> Deref for RoutedPrimary<C> {
    type Target = Primary;
    fn deref(&self) -> &Primary {
        &self.primary
    }
}

impl<C> Clone for RoutedPrimary<C> {
    fn clone(&self) -> Self {
        Self { primary: self.primary.clone(), node: self.node.clone() }
    }
}

impl<C> Clone for Shard<C> {
    fn clone(&self) -> Self {
        Self { primary: self.primary.clone(), secondaries: self.secondaries.clone(), epoch: self.epoch }
    }
}
