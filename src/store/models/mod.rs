//! The rows that both SQL stores read, and their conversion to the types of the port.
//!
//! Other programs write some of the tables. Where one invalid name must not hide all other rows, a row holds plain text,
//! and its conversion skips it. Rows with `Deserialize` are also parts of PostgreSQL's JSON documents.

mod columns;
pub(super) mod inspection;
pub(super) mod operations;

use super::{FailoverBatch, HealthSnapshot, ListedRepository, PrimaryChange, PrimaryChanged, UnfinishedCopy};
use crate::rules::{
    epoch::{Epoch, Generation, log::EpochLog},
    failover::FailoverChange,
    health::consensus::VoteRow,
    ids::{EpochLogId, NodeId, RepositoryId, Storage, SupervisorName},
    time::Age,
};
use diesel::Queryable;
use serde::Deserialize;
use serde_json::{Value, json};
use std::{collections::BTreeMap, time::Duration};

/// `None`: a name is invalid, so no node has it.
pub(super) fn parse_node(virtual_storage: &str, storage: &str) -> Option<NodeId> {
    Some(NodeId::new(virtual_storage.parse().ok()?, storage.parse().ok()?))
}

/// A negative time, after the clock was set back, counts as zero.
pub(super) fn duration(micros: i64) -> Duration {
    Duration::from_micros(u64::try_from(micros).unwrap_or(0))
}

/// The `LIMIT` for a page of the requested size.
pub(super) fn page_size(limit: u32) -> i64 {
    limit.clamp(1, 1_000).into()
}

/// The changes of a batch as one JSON parameter.
pub(super) fn failover_changes(batch: &FailoverBatch) -> String {
    let row = |FailoverChange { repository, epoch, facts_version, to }: &FailoverChange| {
        let epoch = epoch.map(Epoch::to_i64);
        json!({ "id": repository, "epoch": epoch, "facts": facts_version, "elected": to })
    };
    batch.repositories.iter().map(row).collect::<Value>().to_string()
}

impl HealthSnapshot {
    /// Adds the votes from `known` that were not read again, because their supervisor's mark is unchanged.
    pub(super) fn completed_from(mut self, known: Option<&HealthSnapshot>) -> Self {
        let Some(known) = known else { return self };
        let is_unchanged = |vote: &&VoteRow| {
            let name = vote.supervisor.as_str();
            self.marks.get(name).is_some_and(|mark| known.marks.get(name) == Some(mark))
        };
        let passed = self.at.0.saturating_sub(known.at.0);
        self.facts.votes.extend(known.facts.votes.iter().filter(is_unchanged).map(|vote| vote.aged(passed)));
        self
    }
}

/// A count that is grouped by node.
#[derive(Queryable, Deserialize)]
pub(super) struct NodeCount {
    virtual_storage: String,
    storage: String,
    #[diesel(deserialize_as = i64)]
    count: u64,
}

pub(super) fn by_node(rows: Vec<NodeCount>) -> BTreeMap<NodeId, u64> {
    rows.iter().filter_map(|row| Some((parse_node(&row.virtual_storage, &row.storage)?, row.count))).collect()
}

/// A change of a primary, with its decision.
#[derive(Queryable)]
pub(super) struct HistoryRow {
    epoch: Epoch,
    previous: Option<Storage>,
    current: Option<Storage>,
    age: Age,
    why: Option<String>,
    supervisor: Option<SupervisorName>,
    evidence: Option<String>,
}

impl From<HistoryRow> for PrimaryChange {
    fn from(HistoryRow { epoch, previous, current, age, why, supervisor, evidence }: HistoryRow) -> Self {
        Self { epoch, previous, current, age, why, supervisor, evidence }
    }
}

/// A change of a primary, with the path of its repository unless that was deleted.
#[derive(Queryable, Deserialize)]
pub(super) struct ChangedRow {
    repository: RepositoryId,
    virtual_storage: Option<String>,
    relative_path: Option<String>,
    previous: Option<String>,
    current: Option<String>,
    pub(super) epoch: i64,
    age: Age,
}

impl ChangedRow {
    /// Invalid names count as none. `None`: the epoch is invalid.
    pub(super) fn read(self) -> Option<PrimaryChanged> {
        let virtual_storage = self.virtual_storage.and_then(|name| name.parse().ok());
        Some(PrimaryChanged {
            repository: self.repository,
            path: virtual_storage.zip(self.relative_path.and_then(|path| path.parse().ok())),
            previous: self.previous.and_then(|name| name.parse().ok()),
            current: self.current.and_then(|name| name.parse().ok()),
            epoch: Epoch::from_i64(self.epoch).ok()?,
            age: self.age,
        })
    }
}

#[derive(Deserialize)]
pub(super) struct ListedRow {
    pub(super) repository_id: RepositoryId,
    pub(super) relative_path: String,
    pub(super) generation: Option<Generation>,
    pub(super) primary: Option<String>,
    pub(super) primary_epoch: Option<i64>,
    pub(super) replicas: Option<Vec<(String, Generation)>>,
}

impl ListedRow {
    pub(super) fn read(self) -> Option<ListedRepository> {
        let replicas = self.replicas.into_iter().flatten();
        Some(ListedRepository {
            repository: self.repository_id,
            relative_path: self.relative_path.parse().ok()?,
            generation: self.generation,
            primary: self.primary.and_then(|name| name.parse().ok()),
            epoch: self.primary_epoch.and_then(|epoch| Epoch::from_i64(epoch).ok()),
            replicas: replicas.filter_map(|(name, generation)| Some((name.parse().ok()?, generation))).collect(),
        })
    }
}

#[derive(Queryable, Deserialize)]
pub(super) struct EpochLogRow {
    #[serde(flatten)]
    node: NodeId,
    log: Option<EpochLogId>,
    #[serde(deserialize_with = "super::election::raw_epoch::optional")]
    highest: Option<Epoch>,
}

pub(super) fn logs_by_node(rows: Vec<EpochLogRow>) -> BTreeMap<NodeId, EpochLog> {
    rows.into_iter().map(|row| (row.node, EpochLog { id: row.log, highest: row.highest })).collect()
}

#[derive(Queryable)]
pub(super) struct UnfinishedRow {
    repository: RepositoryId,
    relative_path: String,
    virtual_storage: String,
    target: String,
    #[diesel(deserialize_as = i32)]
    attempts: u32,
    age: Age,
    error: Option<String>,
}

impl UnfinishedRow {
    pub(super) fn read(self) -> Option<UnfinishedCopy> {
        let Self { repository, attempts, age, error, .. } = self;
        let relative_path = self.relative_path.parse().ok()?;
        let target = parse_node(&self.virtual_storage, &self.target)?;
        Some(UnfinishedCopy { repository, relative_path, target, attempts, age: duration(age.0), error })
    }
}
