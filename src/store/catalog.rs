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

/// A pattern in the database's own characters for any text and for any character. `special` have a meaning there and are
/// escaped.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(super) fn pattern(wanted: &str, [any, one]: [&str; 2], special: &[char]) -> String {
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
