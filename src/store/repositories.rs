//! Port for repositories and their replicas.

use super::{Answer, AppliedWrite, ReplicationStore, RepositoryPage, WriteResult};
use crate::rules::{
    election::Fence,
    epoch::{Epoch, FactsVersion, Generation},
    ids::{NodeId, RelativePath, RepositoryId, Storage, VirtualStorage, Voter},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

/// Repositories and their replicas. `fence: None` is allowed only in profile `praefect`; otherwise the answer is
/// [`Refused::FenceRequired`].
pub trait RepositoryStore: Send + Sync {
    /// Creates a repository at generation 0. May return `Refused(PathTaken)` or `Refused(IdTaken)`.
    fn repository_create<'a>(&'a self, new: &'a NewRepository) -> Answer<'a, Outcome<Created>>;
    /// Deletes a repository with its replicas, assignments and marks.
    fn repository_delete<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
    ) -> Answer<'a, Outcome<Deleted>>;
    /// Deletes a repository whose generation is still 0; else `Refused(FactsMoved)`, which is also the default.
    fn repository_discard(&self, repository: RepositoryId) -> Answer<'_, Outcome<Deleted>> {
        let _ = repository;
        Box::pin(std::future::ready(Ok(Outcome::Refused(Refused::FactsMoved))))
    }
    /// Changes the path of a repository, its replicas and its assignments.
    fn repository_rename<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        to: &'a RelativePath,
    ) -> Answer<'a, Outcome<()>>;
    /// Acknowledges one write. Raises the repository's generation by one, and that of each replica in `acknowledged`
    /// that was up to date. Returns the new generation. With a fence the primary must be in `acknowledged` and up to
    /// date. `Refused(OutdatedNodes)` if no replica (with a fence: not the primary) was up to date.
    fn generation_increment<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        acknowledged: &'a BTreeSet<Storage>,
    ) -> Answer<'a, Outcome<Generation>>;
    /// Like [`generation_increment`](RepositoryStore::generation_increment), and also returns which generation the latest
    /// outdated replica has. Default: not known.
    fn write_acknowledge<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        acknowledged: &'a BTreeSet<Storage>,
    ) -> Answer<'a, Outcome<Acknowledged>> {
        let done = self.generation_increment(repository, fence, acknowledged);
        Box::pin(async move { Ok(done.await?.map(|generation| Acknowledged::new(generation, None))) })
    }
    /// Acknowledges several writes in one transaction, each as [`write_acknowledge`](RepositoryStore::write_acknowledge) does,
    /// if at least [`AppliedWrite::copies`] replicas become up to date with it. Writes of one repository are acknowledged in
    /// their order. Returns a result for each. `None` (default): the store cannot count copies.
    fn writes_acknowledge<'a>(&'a self, writes: &'a [AppliedWrite]) -> Answer<'a, Option<Vec<Outcome<WriteResult>>>> {
        let _ = writes;
        Box::pin(std::future::ready(Ok(None)))
    }
    /// Sets one replica's generation, which may lower it, and creates the row if it is missing. Raises the repository's
    /// generation if it is lower.
    fn generation_set<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        storage: &'a Storage,
        generation: Generation,
    ) -> Answer<'a, Outcome<()>>;
    /// Raises one replica's generation after a copy, like [`generation_set`](RepositoryStore::generation_set), but keeps a
    /// higher one, and creates no row for an outdated copy. Default: `generation_set`, which could lower a generation that another copy
    /// raised at the same moment.
    fn copy_record<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        storage: &'a Storage,
        generation: Generation,
    ) -> Answer<'a, Outcome<()>> {
        self.generation_set(repository, fence, storage, generation)
    }
    /// Marks a replica for deletion, so that it cannot be elected. Refused for the recorded primary and while another
    /// replica of the repository is marked. Marking a marked replica again changes nothing.
    fn replica_mark<'a>(&'a self, repository: RepositoryId, storage: &'a Storage) -> Answer<'a, Outcome<()>>;
    /// Removes one replica's row and completes its mark. The repository and its assignments stay. Refused for the
    /// recorded primary.
    fn replica_delete<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        storage: &'a Storage,
    ) -> Answer<'a, Outcome<()>>;
    /// Declares one replica authoritative, on an operator's request. The repository's generation rises by one, the
    /// replica is set to it (created if missing), and its storage becomes primary. Returns the new epoch.
    fn authoritative_set<'a>(
        &'a self,
        repository: RepositoryId,
        storage: &'a Storage,
        expected: FactsVersion,
        operator: &'a Voter,
    ) -> Answer<'a, Outcome<Epoch>>;
    /// Replaces a repository's assignments if its facts version is still `expected`; else `Refused(FactsMoved)`.
    fn assignments_replace<'a>(
        &'a self,
        repository: RepositoryId,
        expected: FactsVersion,
        assignments: &'a BTreeSet<Storage>,
    ) -> Answer<'a, Outcome<()>>;
    /// Sets a storage's priority or draining flag; `None` keeps the value.
    fn storage_update<'a>(&'a self, node: &'a NodeId, change: StorageChange) -> Answer<'a, ()>;
    /// Returns repositories of a virtual storage in order of id, at most `limit` (1 to 1,000), from the first one after
    /// `after` on. Takes no locks. `None` (default): the store has no such read.
    fn repositories_page<'a>(
        &'a self,
        virtual_storage: &'a VirtualStorage,
        after: Option<RepositoryId>,
        limit: u32,
    ) -> Answer<'a, Option<RepositoryPage>> {
        let _ = (virtual_storage, after, limit);
        Box::pin(std::future::ready(Ok(None)))
    }
    /// Returns the queue of replicas that need data. `None` (default): there is none, and replicas are not repaired.
    fn replication_store(&self) -> Option<&dyn ReplicationStore> {
        None
    }
    /// `None` (default): nodes come only from the configuration, and replicas do not move.
    #[doc(hidden)]
    fn placement_store(&self) -> Option<&dyn super::placement::PlacementStore> {
        None
    }
}

/// Time limit for counting all repositories: 30 s. One million took about 12 s on two busy processors.
pub const COUNT_LIMIT: Duration = Duration::from_secs(30);

/// Counts over all repositories. Reads every repository, so use it for metrics, not for lookups.
pub trait CensusStore: Send + Sync {
    /// Counts repositories by virtual storage and recorded primary, in that order. `healthy` lists the nodes that the
    /// quorum considers healthy. Ends with a timeout after [`COUNT_LIMIT`].
    fn repositories_count<'a>(&'a self, healthy: &'a BTreeSet<NodeId>) -> Answer<'a, Vec<RepositoriesCount>>;
}

/// A repository to be created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewRepository {
    /// Its virtual storage.
    pub virtual_storage: VirtualStorage,
    /// The path used by clients.
    pub relative_path: RelativePath,
    /// Its path on disk; `None`: the relative path.
    pub replica_path: Option<String>,
    /// The id to use; `None`: the next one of the sequence.
    pub id: Option<RepositoryId>,
    /// The storages that hold a replica initially.
    pub replicas: Vec<Storage>,
    /// The primary to record, under a new epoch; `None`: elected by the first lookup.
    pub primary: Option<Storage>,
    /// The storages to assign; empty: no rows are written, and all configured storages count as assigned.
    pub assignments: Vec<Storage>,
}

impl NewRepository {
    /// Creates a description with this path and these replicas, without assignments and without a primary.
    #[must_use]
    pub fn new(virtual_storage: VirtualStorage, relative_path: RelativePath, replicas: Vec<Storage>) -> Self {
        NewRepository {
            virtual_storage,
            relative_path,
            replica_path: None,
            id: None,
            replicas,
            primary: None,
            assignments: Vec::new(),
        }
    }
}

/// A repository that was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Created {
    /// Its id; ids are never reused.
    pub repository: RepositoryId,
    /// The epoch of its primary, if one was recorded.
    pub epoch: Option<Epoch>,
}

/// A write that was acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Acknowledged {
    /// The repository's new generation.
    pub generation: Generation,
    /// The highest generation of a replica that is outdated now; `None`: no replica is, or the store does not tell.
    pub outdated: Option<Generation>,
}

impl Acknowledged {
    /// Creates a result.
    #[must_use]
    pub fn new(generation: Generation, outdated: Option<Generation>) -> Self {
        Self { generation, outdated }
    }
}

/// A repository that was deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deleted {
    /// Its path on disk.
    pub replica_path: Option<String>,
    /// The storages that held replicas, in order of name.
    pub storages: Vec<Storage>,
}

/// The number of repositories of one virtual storage with one recorded primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoriesCount {
    /// The virtual storage.
    pub virtual_storage: VirtualStorage,
    /// The recorded primary; `None`: repositories without one.
    pub primary: Option<Storage>,
    /// Number of repositories.
    pub repositories: u64,
    /// Number of repositories without a candidate: no replica is up to date, unmarked and on a healthy storage.
    pub unavailable: u64,
}

/// Result of an operation on a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome<T> {
    /// The operation succeeded.
    Done(T),
    /// The repository does not exist. Nothing was changed.
    NotFound,
    /// The fence does not match the repository's epoch and primary. Nothing was changed.
    Stale(Current),
    /// The database is not the one that the era was recorded for. Nothing was changed: try again.
    EraChanged,
    /// The operation is not allowed. Nothing was changed.
    Refused(Refused),
}

impl<T> Outcome<T> {
    /// Maps the value of `Done`.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Outcome<U> {
        match self {
            Outcome::Done(done) => Outcome::Done(change(done)),
            Outcome::NotFound => Outcome::NotFound,
            Outcome::Stale(current) => Outcome::Stale(current),
            Outcome::EraChanged => Outcome::EraChanged,
            Outcome::Refused(why) => Outcome::Refused(why),
        }
    }
}

/// A repository's current epoch and primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Current {
    /// Its epoch.
    pub epoch: Option<Epoch>,
    /// Its primary.
    pub primary: Option<Storage>,
}

impl Current {
    /// Whether the fence matches.
    #[must_use]
    pub fn admits(&self, fence: &Fence) -> bool {
        self.epoch == Some(fence.epoch) && self.primary.as_ref() == Some(&fence.primary)
    }
}

/// Why an operation was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refused {
    /// None of the acknowledging replicas (with a fence: not the primary) was up to date.
    #[error("write to outdated nodes")]
    OutdatedNodes,
    /// The primary did not acknowledge the write.
    #[error("the primary is not among those that acknowledged")]
    PrimaryNotAcknowledged,
    /// The replica does not exist.
    #[error("there is no such replica")]
    ReplicaNotFound,
    /// The storage is the recorded primary.
    #[error("the storage is the recorded primary")]
    IsPrimary,
    /// Another replica of the repository is marked for deletion.
    #[error("another replica is marked for deletion")]
    DeletionPending,
    /// Another repository has this path.
    #[error("the path belongs to another repository")]
    PathTaken,
    /// Another repository has this id.
    #[error("the id belongs to another repository")]
    IdTaken,
    /// The repository changed since its facts were read.
    #[error("the repository changed since it was read")]
    FactsMoved,
    /// Operations without a fence are allowed only in profile `praefect`.
    #[error("an epoch and its primary are required")]
    FenceRequired,
}

/// A change of a storage's settings by an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StorageChange {
    /// Higher values are preferred; 0 excludes the storage from elections.
    pub priority: Option<i32>,
    /// Whether its primaries are being moved to other storages.
    pub draining: Option<bool>,
}

/// The replicas and primaries recorded for one storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedStorage {
    /// The storage.
    pub node: NodeId,
    /// Number of replicas recorded on it.
    pub replicas: u64,
    /// Number of repositories with this recorded primary.
    pub primaries: u64,
}
