//! Decodes the results of PostgreSQL's functions that change repositories.

use super::{
    Acknowledged, Created, Current, Deleted, Outcome, Refused, StoreError, StoreErrorKind, StoreOp, WriteResult,
    election::raw_epoch, rows::decode,
};
use crate::rules::{
    epoch::{Epoch, Generation},
    ids::{RepositoryId, Storage},
};
use serde::Deserialize;

/// Result of an operation on a repository: `{"outcome":"done",..}` with the returned values.
#[derive(Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
enum OutcomeDoc {
    Done(Done),
    NotFound,
    Stale {
        #[serde(default, deserialize_with = "raw_epoch::optional")]
        epoch: Option<Epoch>,
        primary: Option<Storage>,
    },
    EraChanged,
    Refused {
        why: Refused,
    },
}

/// Values that a successful operation returns.
#[derive(Deserialize)]
pub(super) struct Done {
    repository: Option<RepositoryId>,
    #[serde(default, deserialize_with = "raw_epoch::optional")]
    epoch: Option<Epoch>,
    generation: Option<Generation>,
    outdated: Option<Generation>,
    copies: Option<u32>,
    needed: Option<u32>,
    replica_path: Option<String>,
    storages: Option<Vec<Storage>>,
    #[serde(default)]
    locked: bool,
}

impl OutcomeDoc {
    /// `take` selects the returned value; `None` if it is missing.
    fn outcome<T>(self, op: StoreOp, take: impl FnOnce(Done) -> Option<T>) -> Result<Outcome<T>, StoreError> {
        Ok(match self {
            OutcomeDoc::Done(done) => {
                let missing = || StoreError::new(op, StoreErrorKind::BadRow("the answer lacks a value".to_owned()));
                Outcome::Done(take(done).ok_or_else(missing)?)
            }
            OutcomeDoc::NotFound => Outcome::NotFound,
            OutcomeDoc::Stale { epoch, primary } => Outcome::Stale(Current { epoch, primary }),
            OutcomeDoc::EraChanged => Outcome::EraChanged,
            OutcomeDoc::Refused { why } => Outcome::Refused(why),
        })
    }
}

/// Decodes the result of one operation.
pub(super) fn outcome<T>(
    op: StoreOp,
    json: &str,
    take: impl FnOnce(Done) -> Option<T>,
) -> Result<Outcome<T>, StoreError> {
    decode::<OutcomeDoc>(op, json)?.outcome(op, take)
}

/// Decodes the results of several operations.
pub(super) fn outcomes<T>(op: StoreOp, json: &str, take: fn(Done) -> Option<T>) -> Result<Vec<Outcome<T>>, StoreError> {
    #[derive(Deserialize)]
    struct Results {
        results: Vec<OutcomeDoc>,
    }
    decode::<Results>(op, json)?.results.into_iter().map(|doc| doc.outcome(op, take)).collect()
}

impl Done {
    pub(super) fn created(self) -> Option<Created> {
        Some(Created { repository: self.repository?, epoch: self.epoch })
    }
    pub(super) fn deleted(self) -> Option<Deleted> {
        Some(Deleted { replica_path: self.replica_path, storages: self.storages? })
    }
    pub(super) fn acknowledged(self) -> Option<Acknowledged> {
        Some(Acknowledged::new(self.generation?, self.outdated))
    }
    pub(super) fn epoch(self) -> Option<Epoch> {
        self.epoch
    }
    pub(super) fn counted(self) -> Option<u32> {
        self.copies
    }
    pub(super) fn nothing(self) -> Option<()> {
        Some(())
    }
    /// Whether a write counts.
    pub(super) fn written(self) -> Option<WriteResult> {
        match (self.copies, self.needed) {
            _ if self.locked => Some(WriteResult::Locked),
            (Some(copies), Some(needed)) => Some(WriteResult::TooFewCopies { copies, needed }),
            _ => self.acknowledged().map(WriteResult::Acknowledged),
        }
    }
}
