//! `MeteredStore`: measures every call of a store, so that the stores themselves record no metrics.

use super::Meter;
use crate::{
    rules::{
        election::{Fence, Incumbent, Reason},
        epoch::{Epoch, Era, FactsVersion, Generation, Given},
        health::{recusal::RecusalReason, voter::Suspicion},
        ids::{NodeId, RelativePath, RepositoryId, Storage, VirtualStorage, Voter},
        settings::Settings,
        time::DatabaseTime,
    },
    store::{
        Acknowledged, Answer, AppliedWrite, CasOutcome, CensusStore, ChangeFeed, Created, Deleted, ElectionSnapshot,
        ElectionStore, EpochLogStore, FailoverBatch, FailoverOutcome, FailoverPause, FailoverSnapshot, FailoverStore,
        FeedPosition, HealthSnapshot, HealthStore, Heartbeat, HistoryPage, HistoryPosition, InspectionStore, Listener,
        NewRepository, OperationStore, Outcome, Polled, PrimaryChange, Proposal, RecordedStorage, Registered,
        Registration, ReplicationStore, RepositoriesCount, RepositoryPage, RepositoryStore, ShardProposal,
        ShardSnapshot, ShardStore, StorageChange, Store, StoreOp, StoredSettings, Target, UpToDate, VoteBatch,
        VotesWritten, WriteResult, placement::PlacementStore,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

pub(crate) struct MeteredStore {
    inner: Arc<dyn Store>,
    meter: Meter,
}

impl MeteredStore {
    /// Wraps `inner`, or returns it unchanged if no metrics are recorded.
    pub(crate) fn around(inner: Arc<dyn Store>, meter: &Meter) -> Arc<dyn Store> {
        if !meter.is_on() {
            return inner;
        }
        Arc::new(Self { inner, meter: meter.clone() })
    }

    /// Records duration and error kind of a call under the name of its operation.
    fn timed<'a, T: Send + 'a>(&'a self, op: StoreOp, answer: Answer<'a, T>) -> Answer<'a, T> {
        Box::pin(async move {
            let began = Instant::now();
            let answer = answer.await;
            self.meter.store_answered(op, began.elapsed(), answer.as_ref().err().map(|error| error.kind()));
            answer
        })
    }

    /// Counts an election by its outcome. All electors commit through the store, so no election is missed here.
    fn counted<'a>(
        &'a self,
        virtual_storage: &'a VirtualStorage,
        (from, to): (Option<&'a Storage>, Option<&'a Storage>),
        why: &'a str,
        answer: Answer<'a, CasOutcome>,
    ) -> Answer<'a, CasOutcome> {
        Box::pin(async move {
            let answer = answer.await;
            let outcome = match &answer {
                Ok(CasOutcome::Won { .. }) if to.is_some() => "elected",
                Ok(CasOutcome::Won { .. }) => "demoted",
                Ok(CasOutcome::Lost) => "lost",
                Ok(CasOutcome::EraChanged) => "era_changed",
                Err(_) => "failed",
            };
            self.meter.election(virtual_storage, outcome, why);
            if outcome == "elected" && why == Reason::Unhealthy.as_str() {
                let from = from.map(|from| NodeId::new(virtual_storage.clone(), from.clone()));
                from.iter().for_each(|from| self.meter.failed_over(from));
            }
            answer
        })
    }
}

/// Implements methods of a port: each calls the wrapped store and is measured under the operation named first.
macro_rules! timed {
    ($($op:ident: $method:ident($($argument:ident: $type:ty),*) -> $answer:ty;)+) => {$(
        fn $method<'a>(&'a self, $($argument: $type),*) -> Answer<'a, $answer> {
            self.timed(StoreOp::$op, self.inner.$method($($argument),*))
        }
    )+};
}

impl HealthStore for MeteredStore {
    timed! {
        SettingsSeed: settings_seed(wanted: &'a Settings) -> StoredSettings;
        SettingsUpdate: settings_update(wanted: &'a Settings) -> StoredSettings;
        SupervisorRegister: supervisor_register(registration: &'a Registration) -> Registered;
        SupervisorHeartbeat: supervisor_heartbeat(voter: &'a Voter) -> Heartbeat;
        SupervisorRecuse: supervisor_recuse(voter: &'a Voter, reason: Option<RecusalReason>) -> bool;
        SupervisorRemove: supervisor_remove(voter: &'a Voter) -> bool;
        NodesWatch: nodes_watch(voter: &'a Voter, nodes: &'a [NodeId]) -> bool;
        PenaltyRaise: penalty_raise(node: &'a NodeId, seen: Option<DatabaseTime>, lasting: Duration) -> bool;
        PenaltyLift: penalty_lift(node: &'a NodeId) -> bool;
        VotesWrite: votes_write(voter: &'a Voter, batch: &'a VoteBatch) -> VotesWritten;
        EpochsGiven: epochs_given() -> Given;
        EraRaise: era_raise(seen: Era, reported: Option<Epoch>, why: &'a str) -> Era;
        SuspicionTell: suspicion_tell(suspicion: &'a Suspicion) -> bool;
        HealthFacts: health_facts() -> HealthSnapshot;
        HealthFacts: health_facts_since(known: &'a HealthSnapshot) -> HealthSnapshot;
    }
    fn outdated_servers(&self) -> BTreeMap<String, String> {
        self.inner.outdated_servers()
    }
    fn close(&self) -> Answer<'_, ()> {
        self.inner.close()
    }
    fn inspection_store(&self) -> Option<&dyn InspectionStore> {
        self.inner.inspection_store()
    }
    fn operation_store(&self) -> Option<&dyn OperationStore> {
        self.inner.operation_store()
    }
    fn epoch_log_store(&self) -> Option<&dyn EpochLogStore> {
        self.inner.epoch_log_store()
    }
}

impl ChangeFeed for MeteredStore {
    // `listen` is measured until the listener is open.
    timed! {
        UpToDate: up_to_date(target: &'a Target) -> Option<UpToDate>;
        ChangesListen: listen() -> Option<Box<dyn Listener>>;
        ChangesSince: changes_since(since: Option<&'a FeedPosition>) -> Polled;
    }
}

impl ElectionStore for MeteredStore {
    timed! {
        ElectionFacts: election_facts(target: &'a Target) -> Option<ElectionSnapshot>;
        ElectionFacts: replica_facts(target: &'a Target) -> Option<ElectionSnapshot>;
        ElectionFacts: incumbent(target: &'a Target) -> Option<Incumbent>;
        PrimaryHistory: primary_history(repository: RepositoryId, limit: u32) -> Vec<PrimaryChange>;
        PrimaryHistory: primary_history_until(repository: RepositoryId, until: Duration, limit: u32) -> Vec<PrimaryChange>;
        FailoverPause: failover_pause() -> Option<FailoverPause>;
        PrimaryChanges: primary_changes(since: Option<&'a HistoryPosition>, limit: u32) -> Option<HistoryPage>;
    }
    fn warm_up<'a>(&'a self, voter: &'a Voter) -> Answer<'a, ()> {
        self.inner.warm_up(voter)
    }
    fn primary_cas<'a>(&'a self, proposal: &'a Proposal) -> Answer<'a, CasOutcome> {
        let answer = self.timed(StoreOp::PrimaryCas, self.inner.primary_cas(proposal));
        let change = (proposal.from.as_ref(), proposal.to.as_ref());
        self.counted(&proposal.virtual_storage, change, &proposal.why, answer)
    }
}

impl ShardStore for MeteredStore {
    timed! {
        ShardFacts: shard_facts(virtual_storage: &'a VirtualStorage, lags: bool) -> ShardSnapshot;
        ShardHistory: shard_history(virtual_storage: &'a VirtualStorage, limit: u32) -> Vec<PrimaryChange>;
    }
    fn shard_cas<'a>(&'a self, proposal: &'a ShardProposal) -> Answer<'a, CasOutcome> {
        let answer = self.timed(StoreOp::ShardCas, self.inner.shard_cas(proposal));
        let change = (proposal.from.as_ref(), proposal.to.as_ref());
        self.counted(&proposal.virtual_storage, change, &proposal.why, answer)
    }
}

impl CensusStore for MeteredStore {
    timed! { RepositoriesCount: repositories_count(healthy: &'a BTreeSet<NodeId>) -> Vec<RepositoriesCount>; }
}

impl RepositoryStore for MeteredStore {
    timed! {
        RepositoryCreate: repository_create(new: &'a NewRepository) -> Outcome<Created>;
        RepositoryDelete: repository_delete(id: RepositoryId, fence: Option<&'a Fence>) -> Outcome<Deleted>;
        RepositoryDelete: repository_discard(id: RepositoryId) -> Outcome<Deleted>;
        RepositoryRename: repository_rename(id: RepositoryId, fence: Option<&'a Fence>, to: &'a RelativePath) -> Outcome<()>;
        GenerationIncrement: generation_increment(
            id: RepositoryId, fence: Option<&'a Fence>, acknowledged: &'a BTreeSet<Storage>
        ) -> Outcome<Generation>;
        GenerationIncrement: write_acknowledge(
            id: RepositoryId, fence: Option<&'a Fence>, acknowledged: &'a BTreeSet<Storage>
        ) -> Outcome<Acknowledged>;
        WritesAcknowledge: writes_acknowledge(writes: &'a [AppliedWrite]) -> Option<Vec<Outcome<WriteResult>>>;
        GenerationSet: generation_set(
            id: RepositoryId, fence: Option<&'a Fence>, storage: &'a Storage, generation: Generation
        ) -> Outcome<()>;
        CopyRecord: copy_record(
            id: RepositoryId, fence: Option<&'a Fence>, storage: &'a Storage, generation: Generation
        ) -> Outcome<()>;
        ReplicaMark: replica_mark(id: RepositoryId, storage: &'a Storage) -> Outcome<()>;
        ReplicaDelete: replica_delete(id: RepositoryId, fence: Option<&'a Fence>, storage: &'a Storage) -> Outcome<()>;
        AuthoritativeSet: authoritative_set(
            id: RepositoryId, storage: &'a Storage, expected: FactsVersion, operator: &'a Voter
        ) -> Outcome<Epoch>;
        AssignmentsReplace: assignments_replace(
            id: RepositoryId, expected: FactsVersion, assignments: &'a BTreeSet<Storage>
        ) -> Outcome<()>;
        StorageUpdate: storage_update(node: &'a NodeId, change: StorageChange) -> ();
        RepositoriesPage: repositories_page(
            virtual_storage: &'a VirtualStorage, after: Option<RepositoryId>, limit: u32
        ) -> Option<RepositoryPage>;
    }
    fn placement_store(&self) -> Option<&dyn PlacementStore> {
        self.inner.placement_store()
    }
    fn replication_store(&self) -> Option<&dyn ReplicationStore> {
        self.inner.replication_store()
    }
}

impl FailoverStore for MeteredStore {
    timed! {
        SettleFacts: settle_facts(node: &'a NodeId, after: RepositoryId, limit: u32) -> FailoverSnapshot;
        StoragesRecorded: storages_recorded() -> Vec<RecordedStorage>;
    }
    fn settle_cas<'a>(&'a self, batch: &'a FailoverBatch) -> Answer<'a, FailoverOutcome> {
        let answer = self.timed(StoreOp::SettleCas, self.inner.settle_cas(batch));
        Box::pin(async move {
            let answer = answer.await;
            self.count_batch(batch, answer.as_ref().ok());
            answer
        })
    }
    fn primaries_move<'a>(&'a self, batch: &'a FailoverBatch) -> Answer<'a, Option<FailoverOutcome>> {
        let answer = self.timed(StoreOp::PrimariesMove, self.inner.primaries_move(batch));
        Box::pin(async move {
            let answer = answer.await;
            if !matches!(answer, Ok(None)) {
                self.count_batch(batch, answer.as_ref().ok().and_then(Option::as_ref));
            }
            answer
        })
    }
}

impl MeteredStore {
    /// Counts each repository of a batch as one election. `None`: the store failed. A batch that another supervisor's batch
    /// kept out counts as none.
    fn count_batch(&self, batch: &FailoverBatch, outcome: Option<&FailoverOutcome>) {
        let (node, proposed) = (&batch.node, batch.repositories.len());
        let demotes = batch.repositories.first().is_some_and(|one| one.to.is_none());
        let (outcome, won, otherwise) = match outcome {
            Some(FailoverOutcome::Done(won)) => (if demotes { "demoted" } else { "elected" }, won.len(), "lost"),
            Some(FailoverOutcome::Busy) => return,
            Some(FailoverOutcome::EraChanged) => ("elected", 0, "era_changed"),
            None => ("elected", 0, "failed"),
        };
        for (outcome, by) in [(outcome, won), (otherwise, proposed.saturating_sub(won))] {
            self.meter.elections(&node.virtual_storage, outcome, &batch.why, by);
        }
        if won > 0 {
            self.meter.bulk_failed_over(&node.virtual_storage, won);
            if !demotes && batch.why == Reason::Unhealthy.as_str() {
                self.meter.failed_over(node);
            }
        }
    }
}
