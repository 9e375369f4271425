//! All repositories: what has changed in them, lists in order of path, and many new ones at once.

use super::FeedPosition;
use crate::rules::{
    epoch::Epoch,
    ids::{RelativePath, RepositoryId, Storage, VirtualStorage},
};
use std::collections::BTreeSet;

/// The repositories whose primary, replicas or assignments may have changed since a position.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangedRepositories {
    /// The position for the next call.
    pub position: FeedPosition,
    /// The repositories, also deleted ones; `None`: any may have changed.
    pub repositories: Option<BTreeSet<RepositoryId>>,
}

impl ChangedRepositories {
    /// Describes a result.
    #[must_use]
    pub fn new(position: FeedPosition, repositories: Option<BTreeSet<RepositoryId>>) -> Self {
        Self { position, repositories }
    }
}

/// Which repositories to list, in order of path.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepositorySearch {
    /// The virtual storage.
    pub virtual_storage: VirtualStorage,
    /// Only paths that match, with `*` for any text and `?` for any character; `None`: all.
    pub pattern: Option<String>,
    /// Only these repositories, at most 20,000; `None`: all.
    pub among: Option<BTreeSet<RepositoryId>>,
    /// Only paths after this one.
    pub after: Option<RelativePath>,
    /// Maximum number, 1 to 1,000.
    pub limit: u32,
}

impl RepositorySearch {
    /// All repositories of a virtual storage, at most `limit`.
    #[must_use]
    pub fn new(virtual_storage: VirtualStorage, limit: u32) -> Self {
        Self { virtual_storage, pattern: None, among: None, after: None, limit }
    }
}

/// What became of a repository that was to be added.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum AddedRepository {
    /// It was created.
    Created {
        /// Its id.
        repository: RepositoryId,
        /// The epoch of its primary, if it has one.
        epoch: Option<Epoch>,
    },
    /// A repository has this path already. Nothing was changed.
    Known {
        /// Its id.
        repository: RepositoryId,
        /// The storages that have a replica.
        replicas: BTreeSet<Storage>,
    },
}

#[cfg(any(feature = "postgres", feature = "sqlite"))]
#[cfg(feature = "postgres")]
pub(super) use documents::AddedDoc;
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(super) use documents::{ChangedDoc, GroupRow, pattern};

#[cfg(any(feature = "postgres", feature = "sqlite"))]
mod documents {
    use super::{ChangedRepositories, FeedPosition};
    use crate::rules::{
        ids::{RepositoryId, Storage},
        inspection::{RepositoryGroup, RepositoryState},
    };
    #[cfg(feature = "postgres")]
    use crate::{
        rules::epoch::Epoch,
        store::{AddedRepository, StoreError, StoreErrorKind, StoreOp},
    };
    use serde::Deserialize;
    use std::collections::BTreeSet;

    /// Separates storages. No name contains it.
    const SEPARATOR: char = '\u{1f}';

    /// Storages, joined by [`SEPARATOR`].
    type Names = Option<String>;

    /// Virtual storage, primary, up-to-date storages, other ones, marked ones, assigned ones, ids. Rows with invalid names are skipped:
    /// no node has such a name.
    #[derive(Deserialize)]
    pub(in crate::store) struct GroupRow(String, Option<String>, Names, Names, Names, Names, Vec<RepositoryId>);

    impl GroupRow {
        pub(in crate::store) fn read(self) -> Option<RepositoryGroup> {
            let GroupRow(virtual_storage, primary, up_to_date, others, marked, assigned, repositories) = self;
            let storages = |names: Names| -> BTreeSet<Storage> {
                names.iter().flat_map(|names| names.split(SEPARATOR)).flat_map(str::parse).collect()
            };
            let primary = primary.and_then(|name| name.parse().ok());
            let state =
                RepositoryState::new(virtual_storage.parse().ok()?, primary, storages(up_to_date), storages(others));
            Some(RepositoryGroup::new(state.with_assignments(storages(assigned), storages(marked)), repositories))
        }
    }

    /// A pattern in the database's own characters for any text and for any character. `special` have a meaning there and are
    /// escaped.
    pub(in crate::store) fn pattern(wanted: &str, [any, one]: [&str; 2], special: &[char]) -> String {
        let mut pattern = String::with_capacity(wanted.len());
        for letter in wanted.chars() {
            match letter {
                '*' => pattern.push_str(any),
                '?' => pattern.push_str(one),
                '[' if special.contains(&'[') => pattern.push_str("[[]"),
                letter => {
                    if special.contains(&letter) {
                        pattern.push('\\');
                    }
                    pattern.push(letter);
                }
            }
        }
        pattern
    }

    /// Id, whether it is new, epoch, and the storages with replicas if it is not. Without an id another program has taken the
    /// next one of the sequence.
    #[cfg(feature = "postgres")]
    #[derive(Deserialize)]
    pub(in crate::store) struct AddedDoc(Option<RepositoryId>, Option<bool>, Option<i64>, Option<BTreeSet<Storage>>);

    #[cfg(feature = "postgres")]
    impl AddedDoc {
        pub(in crate::store) fn read(self, op: StoreOp) -> Result<AddedRepository, StoreError> {
            let AddedDoc(repository, is_new, epoch, replicas) = self;
            let taken = || {
                let what = "another program has taken the next id of the sequence: repeat the call";
                StoreError::with_source(op, StoreErrorKind::Other, what)
            };
            let repository = repository.ok_or_else(taken)?;
            Ok(if is_new == Some(true) {
                AddedRepository::Created { repository, epoch: epoch.and_then(|epoch| Epoch::from_i64(epoch).ok()) }
            } else {
                AddedRepository::Known { repository, replicas: replicas.unwrap_or_default() }
            })
        }
    }

    /// `everything`: any repository may have changed.
    #[derive(Deserialize)]
    pub(in crate::store) struct ChangedDoc {
        everything: bool,
        ids: BTreeSet<RepositoryId>,
    }

    impl ChangedDoc {
        pub(in crate::store) fn at(self, position: String) -> ChangedRepositories {
            let repositories = (!self.everything).then_some(self.ids);
            ChangedRepositories::new(FeedPosition(position), repositories)
        }
    }
}
