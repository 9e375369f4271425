//! Searches the history of the cluster. Each source is read until it has enough entries that pass all filters, so that later entries
//! which do not pass hide no earlier ones.

use super::{LISTED_MAX, Wanted, at, described};
use crate::{
    facts::DAY,
    history::{History, record},
    model::{Change, FullChange, HistoryKind, Verdict},
    overview::{changes_of_operations, changes_of_primaries},
    refusal::Refusal,
    words::{age_ms, duration, number, quoted},
};
use quorate::{
    Error, Supervisor,
    store::{ClusterEvent, EventKind, OperationSearch},
};
use std::time::Duration;

/// Number of operations or events that are read at once.
const PAGE: u32 = 1_000;
/// Maximum number of pages of operations for one request, which must be answered within seconds.
const PAGES_MAX: u32 = 50;

impl Wanted {
    fn within(&self) -> Duration {
        self.since_ms.map_or(DAY, Duration::from_millis)
    }

    pub(super) fn until(&self) -> Duration {
        Duration::from_millis(self.until_ms.unwrap_or(0))
    }

    fn has_kind(&self, kind: HistoryKind) -> bool {
        // An application may create thousands of repositories.
        self.kind.map_or(kind != HistoryKind::Repository, |wanted| wanted == kind)
    }

    fn has_time(&self, age_ms: u64) -> bool {
        (self.until()..=self.within()).contains(&Duration::from_millis(age_ms))
    }

    fn has_node(&self, is_concerned: impl FnOnce(&String) -> bool) -> bool {
        self.node.as_ref().is_none_or(is_concerned)
    }
}

pub(super) fn kind_of(command: &str) -> HistoryKind {
    if command.starts_with("repo ") { HistoryKind::Repository } else { HistoryKind::Operation }
}

pub(super) async fn of_cluster<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    wanted: &Wanted,
) -> Result<Vec<FullChange>, Refusal> {
    let mut all = Vec::new();
    if wanted.has_kind(HistoryKind::Failover) {
        let changes = at.changes_between(wanted.within(), wanted.until()).await?;
        let is_concerned = |change: &Change| {
            wanted.has_node(|node| change.from.as_ref() == Some(node) || change.targets.contains(node))
        };
        all.extend(changes_of_primaries(&changes, Duration::ZERO).filter(is_concerned).take(LISTED_MAX).map(described));
    }
    if wanted.has_kind(HistoryKind::Operation) || wanted.has_kind(HistoryKind::Repository) {
        all.extend(changes_of_operations(operations(at, wanted).await?, Duration::ZERO).map(described));
    }
    if wanted.has_kind(HistoryKind::Node) {
        all.extend(verdicts(at, wanted).await?);
    }
    all.sort_by_key(|one| one.change.age_ms);
    all.truncate(LISTED_MAX);
    Ok(all)
}

async fn operations<C: Clone + Send + Sync + 'static>(at: &Supervisor<C>, wanted: &Wanted) -> Result<History, Refusal> {
    let mut search = OperationSearch::new(wanted.within(), PAGE);
    search.records = wanted.has_kind(HistoryKind::Repository);
    search.until = wanted.until();
    // Other names are escaped in stored requests.
    search.containing = wanted.node.clone().filter(|node| quoted(node) == *node);
    let (mut history, mut reached_ms) = (History::default(), 0);
    for _ in 0..PAGES_MAX {
        let page = at.operations_search(&search).await?;
        for (operation, record) in page.iter().filter_map(|operation| Some((operation, record(operation)?))) {
            let is_named = |node: &String| format!("{} ", record.command).contains(&format!(" {} ", quoted(node)));
            let is_early_enough = Duration::from_millis(age_ms(operation.age)) >= wanted.until();
            if wanted.has_kind(kind_of(&record.command)) && wanted.has_node(is_named) && is_early_enough {
                history.add(operation, record);
            }
        }
        // A store of an application may not know `before`, and return the same page.
        let last = page.get(PAGE as usize - 1).filter(|last| Some(&last.id) != search.before.as_ref());
        let Some(last) = last.filter(|_| history.entries.len() < LISTED_MAX) else { return Ok(history) };
        (search.before, reached_ms) = (Some(last.id.clone()), age_ms(last.age));
    }
    Err(Refusal::invalid(format!(
        "this time has more than {} operations, which are too many to search: the last ones go back to {} ago, so choose a \
         shorter time with --since and --until (since_ms, until_ms)",
        number(u64::from(PAGE * PAGES_MAX)),
        duration(reached_ms)
    )))
}

async fn verdicts<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    wanted: &Wanted,
) -> Result<Vec<FullChange>, Error> {
    let found = |events: Vec<ClusterEvent>| {
        let is_wanted = |one: &FullChange| wanted.has_node(|node| one.node.as_ref() == Some(node));
        events.into_iter().filter(|event| wanted.has_time(age_ms(event.age))).filter_map(verdict).filter(is_wanted)
    };
    let recent = at.recent_events(wanted.within()).await?;
    if recent.len() < PAGE as usize {
        return Ok(found(recent).collect());
    }
    // Events are kept for 30 days, and numbered from the oldest one on.
    let (mut all, mut after) = (Vec::new(), 0);
    loop {
        let page = at.events(Some(after), PAGE).await?.unwrap_or_default();
        if page.next <= after {
            return Ok(all);
        }
        after = page.next;
        all.extend(found(page.events));
    }
}

/// A verdict about a node. Pauses are among the operations.
fn verdict(event: ClusterEvent) -> Option<FullChange> {
    let EventKind::Node { node, is_healthy } = event.what else { return None };
    let change =
        Change { age_ms: age_ms(event.age), virtual_storage: node.virtual_storage.to_string(), ..Change::default() };
    let verdict = if is_healthy { Verdict::Healthy } else { Verdict::Unhealthy };
    let at = at(change.age_ms);
    Some(FullChange::new(change, at, HistoryKind::Node).of_node(node.storage.to_string(), verdict))
}
