//! The repositories of a virtual storage, in pages.

use crate::rules::{
    epoch::{Epoch, Generation},
    ids::{RelativePath, RepositoryId, Storage, VirtualStorage},
    inspection::Placement,
};
use std::collections::BTreeMap;

/// One repository of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedRepository {
    /// Its id.
    pub repository: RepositoryId,
    /// The path used by clients.
    pub relative_path: RelativePath,
    /// Its generation; `None`: no replica counts as up to date.
    pub generation: Option<Generation>,
    /// The recorded primary; `None` before the first election.
    pub primary: Option<Storage>,
    /// The epoch of the primary.
    pub epoch: Option<Epoch>,
    /// The replicas with their generations. One below that of the repository is outdated, a negative one lost.
    pub replicas: BTreeMap<Storage, Generation>,
}

impl ListedRepository {
    /// This repository as a group of its own, for [`availability`](crate::rules::inspection::availability).
    #[must_use]
    pub fn placement(&self, virtual_storage: &VirtualStorage) -> Placement {
        let is_current = |(_, generation): &(&Storage, &Generation)| Some(**generation) == self.generation;
        Placement {
            virtual_storage: virtual_storage.clone(),
            primary: self.primary.clone(),
            replicas: u32::try_from(self.replicas.len()).unwrap_or(u32::MAX),
            up_to_date: self.replicas.iter().filter(is_current).map(|(storage, _)| storage.clone()).collect(),
            repositories: 1,
        }
    }
}

/// A part of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepositoryPage {
    /// The repositories, in order of id. May be empty although there are more.
    pub repositories: Vec<ListedRepository>,
    /// The id after which the next page begins; `None`: there are no more.
    pub next: Option<RepositoryId>,
}
