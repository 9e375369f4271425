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
            forgotten::{Forgotten, NodeRecords, RecordedRepository, RecordsQuery, WriteRecord, forgotten},
            overtaken::Overtaken,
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
/// Maximum number of pages in which a record is looked up. It may not exist, and the elections of a new era wait meanwhile.
const LOOKUP_PAGES: usize = 32;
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
    /// The records of one sidecar that an election has overtaken, each with its page.
    overtaken: Vec<(Overtaken, usize)>,
    /// Whether a replica is down that could decide about an overtaken record.
    is_undecided: bool,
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
    /// The nodes with overtaken records that are compared again together with the next node.
    undecided: BTreeSet<NodeId>,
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
            undecided: BTreeSet::new(),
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

    /// Whether another part of the supervisor has read a different era since the last comparison.
    pub(super) fn is_of_another_era(&self, era: Option<Era>) -> bool {
        self.era.is_some() && self.era != era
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
        self.compared = &self.compared - &std::mem::take(&mut self.undecided);
        let due: Vec<NodeId> = self.shared.local.borrow().difference(&self.compared).cloned().collect();
        let (mut found, mut of_this_era, mut is_complete) = (Found::default(), None, true);
        let mut answers: BTreeMap<NodeId, bool> = due.iter().map(|node| (node.clone(), false)).collect();
        // One node that does not respond must not hold up the moves of all repositories.
        let mut settled: BTreeSet<NodeId> = due.iter().cloned().collect();
        if let Some(store) = self.store.epoch_log_store() {
            let searched = self.search_all(store, &due).await;
            for (node, answer) in due.iter().zip(searched) {
                let Some((Found { forgotten, pages, is_undecided, .. }, keeps_records)) = answer else {
                    is_complete = false;
                    settled.remove(node);
                    continue;
                };
                self.undecided.extend(is_undecided.then(|| node.clone()));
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
            let is_stored = self.restore(store, &found).await && self.restore_logs(store, &due).await;
            // The database may have refused a conditional correction. The next run shows that.
            if !is_stored || found.forgotten.values().any(|one| one.expected.is_some()) {
                is_complete = false;
                settled.clear();
            }
            let writes = found.forgotten.iter().filter_map(|(id, one)| Some((*id, one.latest_write()?.0)));
            self.restored.extend(writes);
            self.is_partial = true;
            if is_complete && !self.misses_node(&answers) {
                is_complete = self.within(StoreOp::EraCompared, store.era_compared(given.era)).await.is_some();
                self.is_partial = !is_complete;
            }
        }
        self.shared.compared_in.send_modify(|all| all.extend(settled.into_iter().map(|node| (node, given.era))));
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

    /// The result of `search` for each of these nodes, completed by what the others know.
    async fn search_all(&self, store: &dyn EpochLogStore, nodes: &[NodeId]) -> Vec<Option<(Found, bool)>> {
        let searched = join_all(nodes.iter().map(|node| self.search(store, node))).await;
        let mut corrected = BTreeMap::new();
        for (found, _) in searched.iter().flatten() {
            let pages = found.forgotten.iter().zip(found.pages.values());
            corrected.extend(pages.filter(|((_, one), _)| !one.writes.is_empty()).map(|((id, _), page)| (*id, *page)));
        }
        let complete = async |(node, searched): (&NodeId, Option<(Found, bool)>)| {
            let (mut found, keeps_records) = searched?;
            self.search_beyond(store, node, &corrected, &mut found).await?;
            self.resolve_overtaken(node, &mut found).await?;
            Some((found, keeps_records))
        };
        join_all(nodes.iter().zip(searched).map(complete)).await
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
            if records.repositories().is_empty() {
                return Some(true);
            }
            if self.compare_page(store, node, &records, page, found).await? && page >= self.unfinished_page {
                return Some(true);
            }
            page += 1;
        }
    }

    /// Adds what the database lacks of these records. Returns whether they show that it knows all earlier ones.
    async fn compare_page(
        &self,
        store: &dyn EpochLogStore,
        node: &NodeId,
        records: &NodeRecords,
        page: usize,
        found: &mut Found,
    ) -> Option<bool> {
        let repositories = records.repositories();
        let listed = self.within(StoreOp::RepositoriesListed, store.repositories_listed(&repositories)).await?;
        let recorded = listed
            .into_iter()
            .map(|ListedRepository { repository, generation, epoch, primary, replicas, .. }| {
                (repository, RecordedRepository { generation, epoch, primary, replicas })
            })
            .collect();
        let mut unknown = forgotten(&node.storage, records, &recorded, &self.restored);
        let is_known = unknown.is_empty() && records.are_conclusive(&recorded);

        if self.shared.epoch_logs.is_of_sidecar(node) {
            // A primary takes missing writes from its replicas, so only the sidecars' positions show a loss.
            for one in unknown.values_mut() {
                one.lost.clear();
            }
            for record in &records.writes {
                let overtaken = Overtaken::of(&node.storage, record, &recorded, &self.restored);
                found.overtaken.extend(overtaken.map(|overtaken| (overtaken, page)));
            }
        }
        for (repository, one) in unknown {
            found.add(repository, one, page);
        }
        Some(is_known)
    }

    /// Compares this node's records of the repositories that other nodes correct. After an interrupted restore its walk ends at a page
    /// that was restored, and a later write of such a repository can lie beyond that.
    async fn search_beyond(
        &self,
        store: &dyn EpochLogStore,
        node: &NodeId,
        corrected: &BTreeMap<RepositoryId, usize>,
        found: &mut Found,
    ) -> Option<()> {
        let wanted = corrected.keys().filter(|id| !found.forgotten.contains_key(*id)).copied().collect();
        // The deepest page, so that the order of the restore stays that of the other nodes.
        let page = corrected.values().copied().max().unwrap_or(0);
        for writes in find_writes(&self.shared, node, wanted, self.limit).await?.chunks(PAGES.1) {
            self.compare_page(store, node, &NodeRecords::new(Vec::new(), writes.to_vec()), page, found).await?;
        }
        Some(())
    }

    /// Asks the in-sync replicas whether this node's overtaken writes can still be restored, and adds those that can.
    async fn resolve_overtaken(&self, node: &NodeId, found: &mut Found) -> Option<()> {
        let mut wanted = BTreeMap::<NodeId, BTreeSet<RepositoryId>>::new();
        for (overtaken, _) in &found.overtaken {
            for storage in overtaken.known.up_to_date() {
                let replica = NodeId::new(node.virtual_storage.clone(), storage.clone());
                wanted.entry(replica).or_default().insert(overtaken.repository);
            }
        }

        let mut records = BTreeMap::<RepositoryId, BTreeMap<_, _>>::new();
        for (replica, repositories) in wanted {
            if !self.shared.local.borrow().contains(&replica) {
                found.is_undecided = true;
                continue;
            }
            for record in find_writes(&self.shared, &replica, repositories, self.limit).await? {
                records.entry(record.repository).or_default().insert(replica.storage.clone(), record);
            }
        }

        for (overtaken, page) in std::mem::take(&mut found.overtaken) {
            let repository = overtaken.repository;
            if let Some(correction) = records.get(&repository).and_then(|in_sync| overtaken.correction(in_sync)) {
                found.add(repository, correction, page);
            }
        }
        Some(())
    }

    async fn within<T>(&self, op: StoreOp, answer: impl Future<Output = Result<T, StoreError>>) -> Option<T> {
        within(self.limit, op, answer).await
    }
}

/// Looks up the records of chosen repositories on a node, whose fence only lists them from the latest one backwards.
/// `limit` is the timeout of one call. `None`: the node has not responded.
async fn find_writes(
    shared: &SharedState,
    node: &NodeId,
    mut wanted: BTreeSet<RepositoryId>,
    limit: Duration,
) -> Option<Vec<WriteRecord>> {
    let mut found = Vec::new();
    let Some(fence) = shared.epoch_logs.fence(node).filter(|_| !wanted.is_empty()) else { return Some(found) };
    let mut query = RecordsQuery::latest(PAGES.1);
    for _ in 0..LOOKUP_PAGES {
        let records = match fence.latest_records(query, limit).await {
            LatestRecords::Known(records) => records,
            LatestRecords::Unsupported => break,
            LatestRecords::NoAnswer => return None,
        };
        found.extend(records.writes.iter().filter(|record| wanted.remove(&record.repository)).copied());
        if wanted.is_empty() || records.writes.is_empty() {
            break;
        }
        query = query.before(&records, PAGES.1);
    }
    Some(found)
}
