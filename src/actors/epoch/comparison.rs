//! Compares the database with the nodes' latest records, and restores what the database has forgotten.
//!
//! Each node is compared once it is up: after the start, after each new registration, after an outage of the database and
//! in each new era, because the database may have been replaced then. The rules are in
//! [`forgotten`](crate::rules::epoch::forgotten).

use super::within;
use crate::{
    actors::SharedState,
    rules::{
        backoff::Backoff,
        epoch::{
            Era, Generation, Given,
            forgotten::{Forgotten, NodeRecords, RecordedRepository, RecordsQuery, forgotten},
            reports::Reported,
        },
        health::Verdict,
        ids::{NodeId, RepositoryId},
    },
    store::{EpochLogChange, EpochLogStore, HealthStore, ListedRepository, StoreError, StoreOp},
    telemetry,
    transport::LatestRecords,
};
use futures_util::future::{join_all, ready};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::Arc,
    time::Duration,
};

/// Number of records that are read first, and then at once. Usually the database knows the first ones.
const PAGES: (usize, usize) = (10, 1_000);
/// Number of repositories that are corrected in one transaction.
const BATCH: usize = 200;
/// Pauses after a node or the database did not answer.
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30)).at_once();

/// What the database has forgotten, by repository.
#[derive(Default)]
struct Found {
    forgotten: BTreeMap<RepositoryId, Forgotten>,
    /// The number of the first page, of any node, that shows it.
    pages: BTreeMap<RepositoryId, usize>,
}

impl Found {
    fn add(&mut self, repository: RepositoryId, forgotten: Forgotten, page: usize) {
        self.forgotten.entry(repository).or_default().merge(forgotten);
        let first = self.pages.entry(repository).or_insert(page);
        *first = page.min(*first);
    }
}

/// Remembers which nodes were compared with the present database.
pub(super) struct Comparison {
    pub(super) store: Arc<dyn HealthStore>,
    pub(super) shared: Arc<SharedState>,
    /// Maximum time for one call.
    pub(super) limit: Duration,
    /// Whether elections of repositories are ignored, because their virtual storage has one primary.
    has_common_primaries: bool,
    /// The era in which nodes were compared last; `None`: the database may have been replaced since.
    era: Option<Era>,
    compared: BTreeSet<NodeId>,
    /// The generations that were restored since.
    restored: BTreeMap<RepositoryId, Generation>,
    /// Whether the end of the comparison is still to be recorded. Elections of a new era wait for that.
    is_partial: bool,
    /// The last page on which an incomplete run has found something. Until that one, a known page may just have been restored.
    unfinished_page: usize,
    retry: Backoff,
}

impl Comparison {
    pub(super) fn new(
        store: Arc<dyn HealthStore>,
        shared: Arc<SharedState>,
        limit: Duration,
        has_common_primaries: bool,
    ) -> Self {
        let (compared, restored) = (BTreeSet::new(), BTreeMap::new());
        Self {
            store,
            shared,
            limit,
            has_common_primaries,
            era: None,
            compared,
            restored,
            is_partial: false,
            unfinished_page: 0,
            retry: RETRY,
        }
    }

    /// Makes all nodes due again, because the database may have been replaced.
    pub(super) fn forget(&mut self) {
        (self.era, self.retry) = (None, RETRY);
    }

    /// The pause before the next comparison; `None` while every node that is up was compared. Nodes without records need no
    /// query.
    pub(super) fn due(&self) -> Option<Duration> {
        let local = self.shared.local.borrow();
        let mut new = local.iter().filter(|node| self.era.is_none() || !self.compared.contains(*node));
        let can_end = self.is_partial && !self.misses_node(&BTreeMap::new());
        (can_end || new.any(|node| self.may_have_records(node))).then_some(self.retry.next())
    }

    /// Whether a node with records was not asked, although the quorum does not consider it down.
    fn misses_node(&self, answers: &BTreeMap<NodeId, bool>) -> bool {
        let Some(consensus) = self.shared.consensus.borrow().clone() else { return true };
        let is_asked = |node| self.compared.contains(node) || answers.contains_key(node);
        let mut unasked = consensus.nodes.iter().filter(|(node, _)| !is_asked(*node));
        unasked.any(|(node, known)| known.verdict != Verdict::Unhealthy && self.may_have_records(node))
    }

    /// Makes the next pause longer, because the database did not answer.
    pub(super) fn postpone(&mut self) {
        self.retry.pause();
    }

    fn may_have_records(&self, node: &NodeId) -> bool {
        self.shared.epoch_logs.of(node).is_some() || self.shared.writes.borrow().contains_key(node)
    }

    /// Compares the nodes that are due, and restores what the database has forgotten. Returns a forgotten election of the
    /// present era: it can only be restored in the next one.
    pub(super) async fn run(&mut self, given: Given) -> Option<Reported> {
        if self.era.replace(given.era) != Some(given.era) {
            self.compared.clear();
            self.restored.clear();
        }
        let due: Vec<NodeId> = self.shared.local.borrow().difference(&self.compared).cloned().collect();
        let (mut found, mut of_this_era, mut is_complete) = (Found::default(), None, true);
        let mut answers: BTreeMap<NodeId, bool> = due.iter().map(|node| (node.clone(), false)).collect();
        if let Some(store) = self.store.epoch_log_store() {
            for (node, answer) in due.iter().zip(join_all(due.iter().map(|node| self.search(store, node))).await) {
                let Some((Found { forgotten, pages }, keeps_records)) = answer else {
                    is_complete = false;
                    continue;
                };
                answers.insert(node.clone(), keeps_records);
                for ((repository, mut one), page) in forgotten.into_iter().zip(pages.into_values()) {
                    if let Some((epoch, _)) = one.election.take_if(|(epoch, _)| epoch.era() >= given.era) {
                        of_this_era = Some(Reported { node: node.clone(), epoch });
                    }
                    // The database replaces only an earlier epoch, and it may have issued this one twice.
                    one.election = one.election.map(|(epoch, primary)| (epoch.next().unwrap_or(epoch), primary));
                    found.add(repository, one, page);
                }
            }
            is_complete &= self.restore(store, &found).await && self.restore_logs(store, &due).await;
            let writes = found.forgotten.iter().filter_map(|(id, one)| Some((*id, one.latest_write()?.0)));
            self.restored.extend(writes);
            self.is_partial = true;
            if is_complete && !self.misses_node(&answers) {
                is_complete = self.within(StoreOp::EraCompared, store.era_compared(given.era)).await.is_some();
                self.is_partial = !is_complete;
            }
        }
        if is_complete {
            self.compared.extend(due);
            self.shared.comparison.send_modify(|comparison| {
                comparison.nodes.retain(|node, _| self.compared.contains(node));
                comparison.nodes.extend(answers);
            });
            self.retry = RETRY;
            self.unfinished_page = 0;
        } else {
            self.unfinished_page = found.pages.into_values().fold(self.unfinished_page, usize::max);
            self.retry.pause();
        }
        of_this_era
    }

    /// Records the epoch logs that the database lacks, or the next supervisor would take an empty disk for a node's first one.
    /// Returns whether it answered.
    async fn restore_logs(&self, store: &dyn EpochLogStore, nodes: &[NodeId]) -> bool {
        let known = |node: &NodeId| {
            Some(EpochLogChange { node: node.clone(), seen: None, log: self.shared.epoch_logs.of(node)? })
        };
        let logs: Vec<_> = nodes.iter().filter_map(known).collect();
        logs.is_empty() || self.within(StoreOp::EpochLogsRecord, store.epoch_logs_record(&logs)).await.is_some()
    }

    /// Corrects the database. Returns whether it answered.
    async fn restore(&self, store: &dyn EpochLogStore, found: &Found) -> bool {
        let mut all: Vec<_> =
            found.forgotten.iter().filter(|(_, one)| one.latest_write().is_some() || one.election.is_some()).collect();
        // Oldest first. A walk ends at the first page that the database knows, so that of another process would miss older ones.
        all.sort_by_key(|(repository, _)| Reverse(found.pages.get(repository)));
        let mut restored = 0_u64;
        for batch in all.chunks(BATCH) {
            let batch = batch.iter().map(|(repository, one)| (**repository, (*one).clone())).collect();
            let Some(changed) = self.within(StoreOp::ForgottenRecord, store.forgotten_record(&batch)).await else {
                return false;
            };
            restored = restored.saturating_add(changed);
        }
        // A second node with the same write does not make it a second repository.
        let new = all.iter().filter(|(repository, _)| !self.restored.contains_key(repository)).count();
        let restored = restored.min(u64::try_from(new).unwrap_or(u64::MAX));
        let lost = found.forgotten.iter().filter(|(_, one)| !one.lost.is_empty());
        let lost: BTreeMap<_, _> = lost.map(|(repository, one)| (*repository, one.lost.clone())).collect();
        if restored > 0 {
            telemetry::forgotten_restored(restored);
        }
        if !lost.is_empty() {
            telemetry::writes_lost(&lost);
        }
        self.shared.comparison.send_modify(|comparison| comparison.add(restored, lost));
        true
    }

    /// What one node knows and the database does not, and whether the node's fence keeps records. `None`: the node or the
    /// database did not answer.
    async fn search(&self, store: &dyn EpochLogStore, node: &NodeId) -> Option<(Found, bool)> {
        let mut found = Found::default();
        // Writes that this supervisor acknowledged. They also help with nodes that have no fence.
        let own = |query: RecordsQuery| {
            let writes = self.shared.writes.borrow().get(node).map(|all| all.latest(query.writes_below, query.limit));
            ready(LatestRecords::Known(NodeRecords::new(Vec::new(), writes.unwrap_or_default())))
        };
        self.walk(store, node, &mut found, own).await?;
        let Some(fence) = self.shared.epoch_logs.fence(node) else { return Some((found, false)) };
        let keeps_records = self.walk(store, node, &mut found, |query| fence.latest_records(query, self.limit)).await?;
        Some((found, keeps_records))
    }

    /// Reads records backwards until the database knows a whole page. Returns `false` if there are no records to read.
    async fn walk<F: Future<Output = LatestRecords>>(
        &self,
        store: &dyn EpochLogStore,
        node: &NodeId,
        found: &mut Found,
        read: impl Fn(RecordsQuery) -> F,
    ) -> Option<bool> {
        let mut query = RecordsQuery::latest(PAGES.0);
        let mut page = 0;
        loop {
            let mut records = match read(query).await {
                LatestRecords::Known(records) => records,
                LatestRecords::Unsupported => return Some(false),
                LatestRecords::NoAnswer => return None,
            };
            query = query.before(&records, PAGES.1);
            if self.has_common_primaries {
                records.epochs.clear();
            }
            let repositories = records.repositories();
            if repositories.is_empty() {
                return Some(true);
            }
            let listed = self.within(StoreOp::RepositoriesListed, store.repositories_listed(&repositories)).await?;
            let recorded = listed
                .into_iter()
                .map(|ListedRepository { repository, generation, epoch, primary, replicas, .. }| {
                    (repository, RecordedRepository { generation, epoch, primary, replicas })
                })
                .collect();
            let unknown = forgotten(&node.storage, &records, &recorded, &self.restored);
            if unknown.is_empty() && records.are_conclusive(&recorded) && page >= self.unfinished_page {
                return Some(true);
            }
            for (repository, one) in unknown {
                found.add(repository, one, page);
            }
            page += 1;
        }
    }

    async fn within<T>(&self, op: StoreOp, answer: impl Future<Output = Result<T, StoreError>>) -> Option<T> {
        within(self.limit, op, answer).await
    }
}
