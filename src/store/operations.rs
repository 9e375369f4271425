//! Port for planned changes by operators: their record, pauses of automatic failover, and limited drains.

use super::{
    AddedRepository, Answer, ClusterEvent, EventPage, NewRepository, Outcome, StoreError, StoreErrorKind, StoreOp,
};
use crate::rules::{
    ids::{NodeId, SupervisorName, VirtualStorage},
    inspection::{Stall, WriteDemands},
    labels::{ClusterLabels, LabelChange},
    quorum::WriteQuorum,
    time::Age,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    time::Duration,
};

/// What operators do. Operations are kept for a year.
pub trait OperationStore: Send + Sync {
    /// Records an operation before it begins. Returns the recorded one if there is one with this id already, and changes
    /// nothing then.
    fn operation_begin<'a>(&'a self, new: &'a NewOperation) -> Answer<'a, Option<Operation>>;
    /// Stores the result of an operation, once.
    fn operation_end<'a>(&'a self, id: &'a str, result: &'a str) -> Answer<'a, ()>;
    /// Returns the last operations, newest first, at most `limit` (1 to 1,000).
    fn operations(&self, limit: u32) -> Answer<'_, Vec<Operation>>;
    /// Pauses automatic failover from now on, or ends the pause. Until it ends, the commits of
    /// [`ElectionStore`](super::ElectionStore), [`FailoverStore`](super::FailoverStore) and
    /// [`ShardStore`](super::ShardStore) refuse each change whose reason is not one of
    /// [`PLANNED`](crate::rules::election::PLANNED), whatever the proposer knows.
    fn pause_set<'a>(&'a self, pause: Option<&'a FailoverPause>) -> Answer<'a, ()>;
    /// Drains a storage for this time from now on.
    fn drain_for<'a>(&'a self, node: &'a NodeId, lasting: Duration) -> Answer<'a, ()>;
    /// Lets supervisors of the first release start on this database again, until one of this version starts. They ignore
    /// what later versions added.
    fn admit_first_release(&self) -> Answer<'_, ()>;
    /// Removes quorate's rows from `__diesel_schema_migrations`, where releases up to 0.1.5 have put them, so that the application
    /// can revert its own migrations. Those releases cannot start afterwards. Idempotent. Default: there are no such rows.
    fn leave_diesel_table(&self) -> Answer<'_, ()> {
        Box::pin(ready(Ok(())))
    }
    /// Removes everything that quorate added to a Praefect's database, also while Praefects use it. Fails while supervisors
    /// do. Default: not possible.
    fn praefect_restore(&self) -> Answer<'_, ()> {
        let what = "only a PostgreSQL database can have been a Praefect's";
        Box::pin(ready(Err(StoreError::with_source(StoreOp::PraefectRestore, StoreErrorKind::Other, what))))
    }
    /// Returns the pause in force, and the drains that end by themselves.
    fn maintenance(&self) -> Answer<'_, Maintenance>;
    /// Returns operations, newest first. Default: searches the last 1,000.
    fn operations_search<'a>(&'a self, search: &'a OperationSearch) -> Answer<'a, Vec<Operation>> {
        Box::pin(async move { Ok(search.among(self.operations(1_000).await?.into_iter())) })
    }
    /// Returns the name of the cluster and the zones of its nodes. Default: none.
    fn labels(&self) -> Answer<'_, ClusterLabels> {
        Box::pin(ready(Ok(ClusterLabels::default())))
    }
    /// Changes one of them. Default: not possible.
    fn label_set<'a>(&'a self, change: &'a LabelChange) -> Answer<'a, ()> {
        let _ = change;
        let what = "this store has no names of clusters and zones";
        Box::pin(ready(Err(StoreError::with_source(StoreOp::Labels, StoreErrorKind::Other, what))))
    }
    /// Returns the operator's setting of the write quorum, and the demands of routers that were stored within
    /// [`DEMAND_TTL`](crate::rules::inspection::DEMAND_TTL). Default: none.
    fn write_demands(&self) -> Answer<'_, WriteDemands> {
        Box::pin(ready(Ok(WriteDemands::default())))
    }
    /// Replaces and renews the demands of a supervisor's routers; without a supervisor, replaces the setting, which is one quorum.
    /// Removes expired demands. Returns `false` (default) if the store keeps none.
    fn write_demand_set<'a>(
        &'a self,
        by: Option<&'a SupervisorName>,
        quorums: &'a BTreeSet<WriteQuorum>,
    ) -> Answer<'a, bool> {
        let _ = (by, quorums);
        Box::pin(ready(Ok(false)))
    }
    /// Returns the stalls that were stored within [`Stall::TTL`], by supervisor. Default: none.
    #[doc(hidden)]
    fn router_stalls(&self) -> Answer<'_, BTreeMap<String, Vec<Stall>>> {
        Box::pin(ready(Ok(BTreeMap::new())))
    }
    /// Replaces and renews the stalls of a supervisor that has a demand. Default: keeps none.
    #[doc(hidden)]
    fn router_stalls_set<'a>(&'a self, by: &'a SupervisorName, stalls: &'a [Stall]) -> Answer<'a, ()> {
        let _ = (by, stalls);
        Box::pin(ready(Ok(())))
    }
    /// Records the quorum's verdict about a node, unless it is the last recorded one; a node without a record counts as
    /// healthy. Returns whether it was recorded. Default: records nothing.
    fn verdict_record<'a>(&'a self, node: &'a NodeId, is_healthy: bool) -> Answer<'a, bool> {
        let _ = (node, is_healthy);
        Box::pin(ready(Ok(false)))
    }
    /// Returns the next `limit` events after this number; `None`: none, only the current position. Pauses are among them.
    /// `None` (default): the store records none.
    fn events(&self, after: Option<i64>, limit: u32) -> Answer<'_, Option<EventPage>> {
        let _ = (after, limit);
        Box::pin(ready(Ok(None)))
    }
    /// Returns the events of this time, newest first, at most 1,000. Default: none.
    fn recent_events(&self, within: Duration) -> Answer<'_, Vec<ClusterEvent>> {
        let _ = within;
        Box::pin(ready(Ok(Vec::new())))
    }
    /// Creates up to 1,000 repositories of one virtual storage in one transaction, or in several if one would hold up
    /// heartbeats. No path is in the list twice, and ids are given by the store. Returns what became of each.
    /// `None` (default): create each alone.
    fn repositories_add<'a>(
        &'a self,
        virtual_storage: &'a VirtualStorage,
        new: &'a [NewRepository],
    ) -> Answer<'a, Option<Outcome<Vec<AddedRepository>>>> {
        let _ = (virtual_storage, new);
        Box::pin(ready(Ok(None)))
    }
}

/// Which operations to return.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OperationSearch {
    /// Only those that began within this time.
    pub within: Duration,
    /// Whether those on records of repositories are among them. An application may cause thousands.
    pub records: bool,
    /// Maximum number, 1 to 1,000.
    pub limit: u32,
    /// Only those that began at least this long ago.
    pub until: Duration,
    /// Only those that follow the operation with this id in the order of the result: the next page.
    pub before: Option<String>,
    /// Only those whose request contains this text.
    pub containing: Option<String>,
}

/// The begin of a request about records of repositories, as text and as JSON.
pub(super) const ABOUT_RECORDS: [&str; 2] = ["repo ", "{\"operation\":{\"do\":\"repo-"];

impl OperationSearch {
    /// All operations within this time.
    #[must_use]
    pub fn new(within: Duration, limit: u32) -> Self {
        Self { within, records: true, limit, until: Duration::ZERO, before: None, containing: None }
    }

    /// The same without those on records of repositories.
    #[must_use]
    pub fn without_records(self) -> Self {
        Self { records: false, ..self }
    }

    /// The result among these operations, newest first.
    pub(super) fn among(&self, mut all: impl Iterator<Item = Operation>) -> Vec<Operation> {
        if let Some(before) = &self.before {
            all.find(|one| one.id == *before);
        }
        all.filter(|one| self.finds(one)).take(usize::try_from(self.limit).unwrap_or(usize::MAX)).collect()
    }

    fn finds(&self, one: &Operation) -> bool {
        let is_record = ABOUT_RECORDS.iter().any(|begin| one.request.starts_with(begin));
        one.age <= Age::of(self.within)
            && is_before(one.age, self.until)
            && (self.records || !is_record)
            && self.containing.as_ref().is_none_or(|text| one.request.contains(text))
    }
}

/// Whether something happened at least this long ago. Zero excludes nothing, not even what lies ahead of a clock that was set back.
pub(super) fn is_before(age: Age, until: Duration) -> bool {
    until.is_zero() || age >= Age::of(until)
}

/// An operation to record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewOperation {
    /// Chosen by the client.
    pub id: String,
    /// Who asked for it.
    pub actor: String,
    /// The supervisor that carries it out.
    pub supervisor: SupervisorName,
    /// What to do, as JSON.
    pub request: String,
    /// Why, in the operator's words.
    pub reason: String,
}

/// A recorded operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// Chosen by the client.
    pub id: String,
    /// Who asked for it.
    pub actor: String,
    /// The supervisor that began it.
    pub supervisor: String,
    /// What to do, as JSON.
    pub request: String,
    /// Why, in the operator's words.
    pub reason: String,
    /// Time since it began.
    pub age: Age,
    /// Its result, as JSON; `None`: it runs, or its supervisor ended first.
    pub result: Option<String>,
}

/// A pause of automatic failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverPause {
    /// Time until it ends.
    pub left: Duration,
    /// Who began it.
    pub actor: String,
    /// Why.
    pub reason: String,
}

/// What ends by itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Maintenance {
    /// The pause in force.
    pub pause: Option<FailoverPause>,
    /// Draining storages with the time until they stop draining. Those without a limit are left out.
    pub drains: BTreeMap<NodeId, Duration>,
}
