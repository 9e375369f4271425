//! Reads only what decides whether a recorded primary may stay: single rows found by index, as plain columns.
//!
//! Cost on a PostgreSQL server: 82 µs, against 152 µs for all facts and 44 µs for a bare SELECT of the primary.

use crate::rules::{
    election::{Incumbent, Primary, ReplicaFacts, StorageAttributes},
    epoch::{Epoch, Generation},
    ids::{ClusterId, InvalidName, RelativePath, RepositoryId, Storage, VirtualStorage},
};
use crate::store::{StoreError, StoreErrorKind, StoreOp};
use diesel::{
    QueryableByName,
    sql_types::{BigInt, Bool, Integer, Nullable, Text},
};

/// The error for an invalid value, with the name of its column.
pub(super) fn bad(column: &'static str, why: impl std::fmt::Display) -> StoreError {
    StoreError::new(StoreOp::ElectionFacts, StoreErrorKind::BadRow(format!("{column}: {why}")))
}

/// Returns the parsed name, or an error that names the column.
pub(super) fn name<T>(column: &'static str, made: Result<T, InvalidName>) -> Result<T, StoreError> {
    made.map_err(|error| bad(column, error))
}

/// A storage's attributes, with defaults for missing values.
pub(super) fn attributes(priority: Option<i32>, draining: Option<bool>, penalised: Option<bool>) -> StorageAttributes {
    let default = StorageAttributes::default();
    StorageAttributes {
        priority: priority.unwrap_or(default.priority),
        draining: draining.unwrap_or(default.draining),
        penalised: penalised.unwrap_or(default.penalised),
    }
}

#[derive(QueryableByName)]
pub(super) struct IncumbentRow {
    #[diesel(sql_type = Text)]
    cluster_id: String,
    #[diesel(sql_type = BigInt)]
    repository_id: i64,
    #[diesel(sql_type = Text)]
    virtual_storage: String,
    #[diesel(sql_type = Text)]
    relative_path: String,
    #[diesel(sql_type = Text)]
    primary: String,
    #[diesel(sql_type = Nullable<BigInt>)]
    primary_epoch: Option<i64>,
    #[diesel(sql_type = Nullable<BigInt>)]
    generation: Option<i64>,
    #[diesel(sql_type = BigInt)]
    replica_generation: i64,
    #[diesel(sql_type = Nullable<Integer>)]
    priority: Option<i32>,
    #[diesel(sql_type = Nullable<Bool>)]
    draining: Option<bool>,
    #[diesel(sql_type = Nullable<Bool>)]
    penalised: Option<bool>,
    #[diesel(sql_type = Bool)]
    marked: bool,
    /// NULL: no storage is assigned.
    #[diesel(sql_type = Nullable<Bool>)]
    assigned: Option<bool>,
}

impl IncumbentRow {
    /// Converts the row, or returns an error that names the invalid column.
    pub(super) fn into_incumbent(self) -> Result<Incumbent, StoreError> {
        let storage = name("primary", Storage::new(self.primary))?;
        let epoch = self.primary_epoch.map(Epoch::from_i64).transpose();
        Ok(Incumbent {
            replica: ReplicaFacts {
                storage: storage.clone(),
                generation: Generation(self.replica_generation),
                marked: self.marked,
                assigned: self.assigned.unwrap_or(false),
                attributes: attributes(self.priority, self.draining, self.penalised),
            },
            primary: Primary {
                cluster: name("cluster_id", ClusterId::new(self.cluster_id))?,
                repository: Some(RepositoryId(self.repository_id)),
                virtual_storage: name("virtual_storage", VirtualStorage::new(self.virtual_storage))?,
                relative_path: name("relative_path", RelativePath::new(self.relative_path))?,
                storage,
                epoch: epoch.map_err(|error| bad("primary_epoch", error))?,
            },
            generation: self.generation.map(Generation),
            any_assigned: self.assigned.is_some(),
        })
    }
}
