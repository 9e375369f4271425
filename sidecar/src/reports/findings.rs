//! What operators are told about replicas. It is kept in memory, and the protocol never reads it.

use crate::protocol::Position;
use quorate::rules::{
    ids::{RepositoryId, Storage},
    sidecar::{Condition, Finding, Totals},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

/// Maximum number of repositories with findings. Beyond it only lag is left out, up to twice as many.
const KEPT_MAX: usize = 10_000;
/// Maximum number of findings in a report.
const LISTED_MAX: usize = 100;
/// Maximum number of characters of a cause.
const TEXT_MAX: usize = 400;
/// Every failover blocks a repository for a moment.
const BLOCKED_MIN: Duration = Duration::from_secs(2);

/// A position, as operators read it.
pub(crate) fn describe(position: Position) -> String {
    format!("{} of epoch {}", position.index, position.epoch)
}

/// A replica has one finding of each kind at most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Blocked,
    /// The node keeps exports that only an operator may delete.
    Unproven,
    /// The node's disk is nearly full.
    Disk,
    /// For a digest.
    Paused,
    Failing,
    /// It may have acknowledged writes that the primary lacks.
    Lost,
    Damaged,
    /// The service does not store positions as it should.
    Position,
    /// Where the export of an outvoted primary is.
    Kept,
    /// A snapshot has no digest, although the service offers them.
    Uncompared,
    /// The service's sizes are not understood.
    Sizes,
    Diverged,
    Importing,
    Lagging,
}

impl Kind {
    fn of(condition: &Condition) -> Self {
        match condition {
            Condition::Blocked(_) => Kind::Blocked,
            Condition::Failing(_) => Kind::Failing,
            Condition::Outvoted { .. } | Condition::Diverged { .. } => Kind::Diverged,
            Condition::Importing { .. } => Kind::Importing,
            Condition::Lagging { .. } => Kind::Lagging,
        }
    }

    /// How long it is shown without an update. What fails is tried again within seconds.
    fn lasts(self) -> Duration {
        Duration::from_secs(if self <= Kind::Failing { 15 } else { 3_600 })
    }
}

struct Found {
    condition: Condition,
    since: Instant,
    updated: Instant,
    /// Of lag: the index that the replica has.
    index: Option<u64>,
    /// Of a repository that is blocked.
    repository: Option<RepositoryId>,
}

impl Found {
    fn is_shown(&self) -> bool {
        self.repository.is_none() || self.updated - self.since >= BLOCKED_MIN
    }
}

type Table = BTreeMap<String, BTreeMap<(Storage, Kind), Found>>;

/// By path. The empty path stands for the whole node.
#[derive(Default)]
pub(crate) struct Findings(Mutex<Table>);

fn insert<'a>(
    table: &'a mut Table,
    path: &str,
    storage: Storage,
    kind: Kind,
    mut condition: Condition,
) -> Option<&'a mut Found> {
    let now = Instant::now();
    if table.len() >= KEPT_MAX * if kind == Kind::Lagging { 1 } else { 2 } && !table.contains_key(path) {
        return None;
    }
    if let Condition::Failing(why) = &mut condition {
        *why = why.chars().take(TEXT_MAX).collect();
    }
    let of_path = table.entry(path.to_owned()).or_default();
    let earlier = of_path.get(&(storage.clone(), kind)).filter(|_| kind != Kind::Diverged);
    let since = earlier.map_or(now, |earlier| earlier.since);
    let found = Found { condition, since, updated: now, index: None, repository: None };
    Some(of_path.entry((storage, kind)).insert_entry(found).into_mut())
}

impl Findings {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set(&self, path: &str, storage: &Storage, condition: Condition) {
        insert(&mut self.table(), path, storage.clone(), Kind::of(&condition), condition);
    }

    /// The disk has returned something else than was written. That is still shown when the replicas have healed.
    pub(crate) fn set_damaged(&self, path: &str, storage: &Storage, why: &str) {
        self.note(path, storage, Kind::Damaged, format!("damage on disk: {why}"));
    }

    /// Shown for an hour. It is sent as [`Condition::Failing`], which supervisors of every version know.
    pub(crate) fn note(&self, path: &str, storage: &Storage, kind: Kind, text: String) {
        insert(&mut self.table(), path, storage.clone(), kind, Condition::Failing(text));
    }

    /// A repository serves no call. That is shown if it is said again after a while.
    pub(crate) fn block(&self, path: &str, storage: &Storage, repository: RepositoryId, why: &str) {
        if let Some(found) =
            insert(&mut self.table(), path, storage.clone(), Kind::Blocked, Condition::Blocked(why.to_owned()))
        {
            found.repository = Some(repository);
        }
    }

    pub(crate) fn blocked(&self) -> BTreeSet<RepositoryId> {
        let table = self.table();
        table
            .values()
            .flat_map(BTreeMap::values)
            .filter(|found| found.is_shown())
            .filter_map(|of| of.repository)
            .collect()
    }

    pub(crate) fn has(&self, path: &str, storage: &Storage, kind: Kind) -> bool {
        self.table().get(path).is_some_and(|of_path| of_path.contains_key(&(storage.clone(), kind)))
    }

    pub(crate) fn clear(&self, path: &str, storage: &Storage, kind: Kind) {
        self.table().get_mut(path).map(|of_path| of_path.remove(&(storage.clone(), kind)));
    }

    /// The index at which a replica was last known to lag.
    pub(crate) fn lags_at(&self, path: &str, storage: &Storage) -> Option<u64> {
        self.table().get(path)?.get(&(storage.clone(), Kind::Lagging))?.index
    }

    /// Replaces the lag of all replicas.
    pub(crate) fn set_lags(&self, path: &str, lags: Vec<(Storage, u64, Condition)>) {
        let mut table = self.table();
        if let Some(of_path) = table.get_mut(path) {
            of_path.retain(|(storage, kind), _| *kind != Kind::Lagging || lags.iter().any(|(of, ..)| of == storage));
        }
        for (storage, index, lag) in lags {
            insert(&mut table, path, storage, Kind::Lagging, lag)
                .into_iter()
                .for_each(|found| found.index = Some(index));
        }
    }

    /// Also drops what has expired.
    pub(crate) fn listed(&self) -> (Vec<Finding>, Totals) {
        let (mut table, mut totals) = (self.table(), Totals::default());
        table.retain(|_, of_path| {
            of_path.retain(|(_, kind), found| found.updated.elapsed() < kind.lasts());
            !of_path.is_empty()
        });
        let all = table.iter().flat_map(|(path, of_path)| of_path.iter().map(move |(key, found)| (path, key, found)));
        let mut all: Vec<_> = all.filter(|(.., found)| found.is_shown()).collect();
        for (.., found) in &all {
            match found.condition {
                Condition::Blocked(_) | Condition::Failing(_) => {}
                Condition::Outvoted { .. } | Condition::Diverged { .. } => totals.diverged += 1,
                Condition::Importing { bytes } => {
                    (totals.imports, totals.import_bytes) = (totals.imports + 1, totals.import_bytes + bytes)
                }
                Condition::Lagging { writes, bytes } => {
                    (totals.lag_writes, totals.lag_bytes) = (totals.lag_writes + writes, totals.lag_bytes + bytes)
                }
            }
        }
        all.sort_by_key(|(_, (_, kind), found)| (*kind, found.since));
        let listed = all.into_iter().take(LISTED_MAX).map(|(path, (storage, _), found)| Finding {
            path: path.clone(),
            storage: storage.clone(),
            condition: found.condition.clone(),
            age: found.since.elapsed(),
        });
        (listed.collect(), totals)
    }
}
