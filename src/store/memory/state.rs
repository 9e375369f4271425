//! The tables of the in-memory database, and functions that all transactions share.

use super::{Activity, cache::Feed, placement::Placement, replication::Queued};
use crate::rules::{
    election::{ElectionFacts, ReplicaFacts, StorageAttributes},
    epoch::{Epoch, Era, FactsVersion, Generation, Given, Revision, log::EpochLog},
    health::{
        QuorumPolicy,
        consensus::{MemberRow, Opinion, SupervisorRow, VoteRow},
        recusal::RecusalReason,
    },
    ids::{
        ClusterId, DecisionId, Incarnation, NodeId, ProcessToken, RepositoryId, Storage, SupervisorName,
        VirtualStorage, Voter,
    },
    inspection::Stall,
    labels::ClusterLabels,
    quorum::WriteQuorum,
    settings::{Profile, Settings},
    sidecar::Inventory,
    time::{Age, DatabaseTime},
};
use crate::store::{
    self, COMPARISON_LIMIT, ElectionSnapshot, Outcome, Refused, ReplicationId, StoreOp, StoredSettings,
    commit_rules::{CommitContext, Precondition, Repository},
};
use std::collections::{BTreeMap, BTreeSet};

/// All data. Stamps are microseconds of the store's clock.
#[derive(Clone)]
pub(super) struct State {
    /// Time of the current transaction.
    pub(super) now: i64,
    /// Number of rows changed by the current transaction.
    pub(super) rows: u64,
    pub(super) activity: BTreeMap<StoreOp, Activity>,
    cluster: ClusterId,
    /// `None`: not stored yet; the default settings apply.
    pub(super) settings: Option<(Revision, Settings)>,
    era: i64,
    /// The highest era that this or a replaced database began.
    pub(super) last_era: i64,
    /// Whether the server was replaced since the era was recorded.
    pub(super) replaced: bool,
    /// Since when the era waits until nodes were asked what the database has forgotten; `None`: it does not wait.
    pub(super) uncompared_since: Option<i64>,
    epochs: i64,
    incarnations: i64,
    pub(super) repository_ids: i64,
    pub(super) last_facts_version: FactsVersion,
    pub(super) supervisors: BTreeMap<SupervisorName, Supervisor>,
    pub(super) votes: BTreeMap<(SupervisorName, NodeId), Vote>,
    pub(super) storages: BTreeMap<NodeId, StorageRow>,
    pub(super) epoch_logs: BTreeMap<NodeId, EpochLog>,
    pub(super) inventories: BTreeMap<NodeId, Inventory>,
    /// Each with the time of its expiry.
    pub(super) router_stalls: BTreeMap<SupervisorName, (i64, Vec<Stall>)>,
    pub(super) repositories: BTreeMap<RepositoryId, Repository>,
    pub(super) replications: BTreeMap<ReplicationId, Queued>,
    /// The last number given to a queued replica.
    pub(super) replication_ids: i64,
    pub(super) changes: Vec<(RepositoryId, Change)>,
    pub(super) shards: BTreeMap<VirtualStorage, Shard>,
    pub(super) shard_changes: Vec<(VirtualStorage, Change)>,
    pub(super) feed: Feed,
    pub(super) placement: Placement,
    pub(super) operations: Vec<store::Operation>,
    pub(super) labels: ClusterLabels,
    /// The write quorums of each supervisor's routers, and when they expire.
    pub(super) router_demands: BTreeMap<SupervisorName, (i64, BTreeSet<WriteQuorum>)>,
    pub(super) write_quorum: Option<WriteQuorum>,
    /// Each with the time at which it was recorded.
    pub(super) events: Vec<(i64, store::EventKind)>,
    /// The last pause of automatic failover, and when it ends.
    pub(super) pause: Option<(i64, store::FailoverPause)>,
    /// Repositories that the current transaction may have changed.
    pub(super) touched_repositories: BTreeSet<RepositoryId>,
    /// Whether the current transaction changed a vote or a supervisor.
    pub(super) votes_changed: bool,
    /// Virtual storages for which another supervisor is committing a batch (simulated).
    pub(super) busy_virtual_storages: BTreeSet<VirtualStorage>,
    /// Maximum number of repositories that one call of `settle_facts` scans (simulated).
    pub(super) scan_limit: usize,
    /// Repositories with a value that cannot be read (simulated).
    pub(super) unreadable: BTreeSet<RepositoryId>,
}

#[derive(Clone)]
pub(super) struct Supervisor {
    pub(super) incarnation: Incarnation,
    pub(super) registered_at: i64,
    pub(super) superseded_live_at: Option<i64>,
    pub(super) heartbeat_at: i64,
    pub(super) recused: Option<RecusalReason>,
    pub(super) process: ProcessToken,
    pub(super) attempt: i64,
    pub(super) version: String,
    pub(super) address: Option<String>,
    pub(super) reasons: BTreeMap<NodeId, String>,
}

#[derive(Clone, Default)]
pub(super) struct Vote {
    /// `None`: written by Praefect.
    pub(super) opinion: Option<Opinion>,
    pub(super) incarnation: Option<Incarnation>,
    pub(super) number: i64,
    pub(super) contact_at: Option<i64>,
    pub(super) seen_at: Option<i64>,
}

#[derive(Clone, Default)]
pub(super) struct StorageRow {
    /// Without `penalised`, which depends on the time.
    pub(super) attributes: StorageAttributes,
    /// When it stops draining; `None`: when an operator ends that.
    pub(super) draining_until: Option<i64>,
    pub(super) penalty_until: Option<i64>,
    pub(super) penalised_at: Option<i64>,
}

impl Repository {
    pub(super) fn listed(&self, id: RepositoryId) -> store::ListedRepository {
        store::ListedRepository {
            repository: id,
            relative_path: self.relative_path.clone(),
            generation: self.generation,
            primary: self.primary.clone(),
            epoch: self.epoch,
            replicas: self.replicas.clone(),
        }
    }
    /// Raises the facts version after a change of a replica, generation, mark or assignment: older decisions then fail.
    pub(super) fn raise_facts_version(&mut self) {
        self.facts_version = FactsVersion(self.facts_version.0.saturating_add(1));
    }
    /// Whether a replica is up to date, not marked for deletion, and assigned if any is.
    pub(super) fn may_lead(&self, storage: &Storage) -> bool {
        self.generation.is_some_and(|generation| self.replicas.get(storage) == Some(&generation))
            && !self.marked.contains(storage)
            && (self.assignments.is_empty() || self.assignments.contains(storage))
    }
    /// How many database rows differ between this repository and `other`.
    fn rows_changed(&self, other: &Repository) -> usize {
        let replicas = |row: &Repository| -> BTreeSet<_> { row.replicas.clone().into_iter().collect() };
        let (replicas, others) = (replicas(self), replicas(other));
        if self.relative_path != other.relative_path {
            // Each row contains the path.
            return replicas.len().saturating_add(self.assignments.len()).saturating_add(1);
        }
        let changed: BTreeSet<_> = replicas.symmetric_difference(&others).map(|(storage, _)| storage).collect();
        let assignments = self.assignments.symmetric_difference(&other.assignments).count();
        changed.len().saturating_add(assignments).saturating_add(1)
    }
}

/// The row of a virtual storage with one primary for all repositories.
#[derive(Clone)]
pub(super) struct Shard {
    pub(super) storage: Storage,
    pub(super) demoted: bool,
    pub(super) epoch: Epoch,
    pub(super) elected_at: i64,
}

/// A change of a primary, with its decision.
#[derive(Clone)]
pub(super) struct Change {
    pub(super) epoch: Epoch,
    pub(super) previous: Option<Storage>,
    pub(super) current: Option<Storage>,
    pub(super) at: i64,
    /// `None`: a change by a foreign writer, or the repository's creation.
    pub(super) decision: Option<DecisionRecord>,
}

#[derive(Clone)]
pub(super) struct DecisionRecord {
    /// `None`: an operator's decision, which is not retried by id.
    pub(super) id: Option<DecisionId>,
    pub(super) supervisor: SupervisorName,
    pub(super) why: String,
    pub(super) evidence: String,
}

impl DecisionRecord {
    pub(super) fn new(id: &DecisionId, proposer: &Voter, why: &str, evidence: &str) -> Self {
        Self {
            id: Some(id.clone()),
            supervisor: proposer.name.clone(),
            why: why.to_owned(),
            evidence: evidence.to_owned(),
        }
    }
}

impl Change {
    /// Whether it was committed under this decision id.
    pub(super) fn is_by(&self, decision: &DecisionId) -> bool {
        self.decision.as_ref().and_then(|record| record.id.as_ref()) == Some(decision)
    }
}

impl State {
    pub(super) fn new() -> Self {
        let cluster = match ClusterId::new(uuid::Uuid::new_v4().to_string()) {
            Ok(cluster) => cluster,
            Err(error) => unreachable!("a uuid is a name: {error}"),
        };
        Self {
            now: 0,
            rows: 0,
            activity: BTreeMap::new(),
            cluster,
            settings: None,
            era: 1,
            last_era: 1,
            replaced: false,
            uncompared_since: None,
            epochs: 0,
            incarnations: 0,
            repository_ids: 0,
            last_facts_version: FactsVersion(0),
            supervisors: BTreeMap::new(),
            votes: BTreeMap::new(),
            storages: BTreeMap::new(),
            epoch_logs: BTreeMap::new(),
            inventories: BTreeMap::new(),
            router_stalls: BTreeMap::new(),
            repositories: BTreeMap::new(),
            replications: BTreeMap::new(),
            replication_ids: 0,
            changes: Vec::new(),
            shards: BTreeMap::new(),
            shard_changes: Vec::new(),
            feed: Feed::default(),
            placement: Placement::default(),
            operations: Vec::new(),
            labels: ClusterLabels::default(),
            router_demands: BTreeMap::new(),
            write_quorum: None,
            events: Vec::new(),
            pause: None,
            touched_repositories: BTreeSet::new(),
            votes_changed: false,
            busy_virtual_storages: BTreeSet::new(),
            scan_limit: usize::MAX,
            unreadable: BTreeSet::new(),
        }
    }

    pub(super) fn count_rows(&mut self, rows: usize) {
        self.rows = self.rows.saturating_add(u64::try_from(rows).unwrap_or(u64::MAX));
    }
    pub(super) fn age(&self, stamp: i64) -> Age {
        Age(self.now.saturating_sub(stamp))
    }
    pub(super) fn at(&self) -> DatabaseTime {
        DatabaseTime(self.now)
    }
    pub(super) fn era(&self) -> Era {
        Era(self.era)
    }
    pub(super) fn next_incarnation(&mut self) -> Incarnation {
        self.incarnations = self.incarnations.saturating_add(1);
        Incarnation(self.incarnations)
    }
    pub(super) fn settings(&self) -> StoredSettings {
        let (revision, settings) =
            self.settings.clone().unwrap_or_else(|| (Revision(0), Settings::of(Profile::Default)));
        StoredSettings { cluster: self.cluster.clone(), revision, settings }
    }

    pub(super) fn next_epoch(&mut self) -> Epoch {
        self.epochs = self.epochs.saturating_add(1);
        match Epoch::new(Era(self.era), self.epochs) {
            Ok(epoch) => epoch,
            Err(error) => unreachable!("both counters start at 1 and grow by one: {error}"),
        }
    }

    pub(super) fn given(&self) -> Given {
        Given { era: self.era(), number: self.epochs }
    }

    /// Sets era and last epoch number to those of an older backup.
    pub(super) fn restore_epochs(&mut self, to: Given) {
        (self.era, self.epochs) = (to.era.0, to.number);
    }

    /// Starts a new era, one above the known ones, if the current one is still `seen`. Uses no calendar clock.
    pub(super) fn raise_era(&mut self, seen: Era, reported: Option<Epoch>) -> Era {
        if self.era() == seen {
            let known = reported.map_or(seen, |reported| reported.era().max(seen));
            self.era = known.0.max(self.last_era).saturating_add(1);
            self.last_era = self.era;
            self.feed.add(store::Change::everything(store::ChangeKind::Primaries));
            self.count_rows(1);
        }
        self.era()
    }

    /// Whether the database was replaced since the last call; if so, raises the era as the SQL stores do. A new era waits
    /// for the comparison with the nodes.
    pub(super) fn detect_replacement(&mut self) -> bool {
        let was_replaced = std::mem::take(&mut self.replaced);
        if was_replaced {
            self.era = self.era.max(self.last_era).saturating_add(1);
            self.last_era = self.era;
            // Every supervisor reads changed settings at once, and then compares.
            if let Some((revision, _)) = &mut self.settings {
                *revision = revision.next();
            }
            self.votes_changed = true;
            self.uncompared_since = (!self.epoch_logs.is_empty()).then_some(self.now);
            self.count_rows(1);
        }
        was_replaced || self.uncompared_since.is_some_and(|since| self.age(since).is_within(COMPARISON_LIMIT))
    }

    /// Changes a repository's primary: assigns a new epoch and adds a row of history.
    pub(super) fn primary_set(
        &mut self,
        id: RepositoryId,
        to: Option<Storage>,
        decision: Option<DecisionRecord>,
    ) -> Option<Epoch> {
        let epoch = self.next_epoch();
        let at = self.now;
        self.touched_repositories.insert(id);
        let repository = self.repositories.get_mut(&id)?;
        let previous = std::mem::replace(&mut repository.primary, to.clone());
        repository.epoch = Some(epoch);
        let change = Change { epoch, previous, current: to, at, decision };
        self.changes.push((id, change));
        self.count_rows(2);
        Some(epoch)
    }

    /// Why a repository may not be changed; `None` if it may.
    pub(super) fn rejection<T>(&mut self, id: RepositoryId, precondition: &Precondition) -> Option<Outcome<T>> {
        if !self.repositories.contains_key(&id) {
            return Some(Outcome::NotFound);
        }
        if matches!(precondition, Precondition::Fence(_)) && self.detect_replacement() {
            return Some(Outcome::EraChanged);
        }
        let unfenced = self.settings().settings.profile == Profile::Praefect;
        self.repositories.get(&id).and_then(|row| precondition.rejection(row, unfenced))
    }

    /// Applies a rule to one repository if the precondition holds.
    pub(super) fn edit<T>(
        &mut self,
        id: RepositoryId,
        precondition: &Precondition,
        rule: impl FnOnce(&mut Repository) -> Result<T, Refused>,
    ) -> Outcome<T> {
        if let Some(rejection) = self.rejection(id, precondition) {
            return rejection;
        }
        let Some(stored) = self.repositories.get_mut(&id) else { return Outcome::NotFound };
        let mut row = stored.clone();
        match rule(&mut row) {
            Ok(answer) => {
                if row != *stored {
                    row.raise_facts_version();
                    let rows = stored.rows_changed(&row);
                    *stored = row;
                    self.touched_repositories.insert(id);
                    self.count_rows(rows);
                }
                Outcome::Done(answer)
            }
            Err(why) => Outcome::Refused(why),
        }
    }

    /// What a commit by this supervisor depends on.
    pub(super) fn commit_context(&self, proposer: &Voter) -> CommitContext {
        CommitContext {
            at: self.at(),
            era: self.era(),
            settings: self.settings(),
            proposer: self.supervisor_rows().into_iter().find(|row| row.name == proposer.name),
            paused: self.pause().is_some(),
        }
    }

    pub(super) fn vote_row(&self, (supervisor, node): &(SupervisorName, NodeId), vote: &Vote) -> VoteRow {
        VoteRow {
            supervisor: supervisor.clone(),
            node: node.clone(),
            opinion: vote.opinion,
            incarnation: vote.incarnation,
            contact_age: vote.contact_at.map(|stamp| self.age(stamp)),
            seen_age: vote.seen_at.map(|stamp| self.age(stamp)),
        }
    }

    pub(super) fn vote_rows(&self, concerns: impl Fn(&NodeId) -> bool) -> Vec<VoteRow> {
        self.votes.iter().filter(|((_, node), _)| concerns(node)).map(|(key, vote)| self.vote_row(key, vote)).collect()
    }

    pub(super) fn supervisor_rows(&self) -> Vec<SupervisorRow> {
        let row = |(name, supervisor): (&SupervisorName, &Supervisor)| SupervisorRow {
            name: name.clone(),
            incarnation: supervisor.incarnation,
            heartbeat_age: self.age(supervisor.heartbeat_at),
            registered_age: self.age(supervisor.registered_at),
            recused: supervisor.recused.is_some(),
        };
        self.supervisors.iter().map(row).collect()
    }

    /// The supervisors that vote in a virtual storage; empty unless the policy in force is `half`, which counts them.
    pub(super) fn members(&self, virtual_storage: &VirtualStorage) -> Vec<MemberRow> {
        match self.settings().settings.policy {
            QuorumPolicy::Majority => Vec::new(),
            QuorumPolicy::Half => {
                self.health().members().into_iter().filter(|m| m.virtual_storage == *virtual_storage).collect()
            }
        }
    }

    pub(super) fn attributes(&self, node: &NodeId) -> StorageAttributes {
        self.storages.get(node).map_or_else(StorageAttributes::default, |row| StorageAttributes {
            penalised: row.penalty_until.is_some_and(|until| until > self.now),
            draining: row.attributes.draining && row.draining_until.is_none_or(|until| until > self.now),
            ..row.attributes
        })
    }

    pub(super) fn election(&self, id: RepositoryId) -> Option<ElectionSnapshot> {
        let repository = self.repositories.get(&id)?;
        let stored = self.settings();
        let virtual_storage = &repository.virtual_storage;
        let replica = |(storage, generation): (&Storage, &Generation)| ReplicaFacts {
            storage: storage.clone(),
            generation: *generation,
            marked: repository.marked.contains(storage),
            assigned: repository.assignments.contains(storage),
            attributes: self.attributes(&NodeId::new(virtual_storage.clone(), storage.clone())),
        };
        let votes = self.vote_rows(|node| {
            node.virtual_storage == *virtual_storage && repository.replicas.contains_key(&node.storage)
        });
        let facts = ElectionFacts {
            cluster: stored.cluster.clone(),
            repository: id,
            virtual_storage: virtual_storage.clone(),
            relative_path: repository.relative_path.clone(),
            generation: repository.generation,
            primary: repository.primary.clone(),
            epoch: repository.epoch,
            era: self.era(),
            facts_version: repository.facts_version,
            at: self.at(),
            replicas: repository.replicas.iter().map(replica).collect(),
            assignments: repository.assignments.iter().cloned().collect(),
            votes,
            supervisors: self.supervisor_rows(),
            members: self.members(virtual_storage),
        };
        Some(ElectionSnapshot { facts, settings: stored })
    }
}
