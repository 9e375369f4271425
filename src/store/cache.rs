//! The change feed: keeps caches of primaries and up-to-date replicas current.
//!
//! A change names what may have changed, not the new value: the cache drops its entry and reads again. A duplicate or
//! unnecessary change costs one read; only a missed change would do harm. So both ways to receive changes report when
//! some may have been missed: a [`Listener`] fails, a poll returns [`Scope::Everything`].

use super::{Answer, StoreError, StoreErrorKind, StoreOp};
#[cfg(any(feature = "postgres", feature = "sqlite"))]
use crate::rules::ids::NodeId;
use crate::rules::{
    cache::replicas::Scope,
    health::voter::Suspicion,
    ids::{RelativePath, RepositoryId, Storage, VirtualStorage},
};
use serde::{Deserialize, Deserializer};
#[cfg(feature = "postgres")]
use std::collections::HashSet;
use std::{collections::BTreeSet, sync::Arc};

/// Maximum number of changes that one poll lists. More are reported as [`Scope::Everything`], because reading
/// everything again is cheaper.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(super) const CHANGES_MAX: usize = 1_000;

/// The up-to-date replicas of one repository.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct UpToDate {
    /// The repository.
    pub repository: RepositoryId,
    /// Its virtual storage.
    pub virtual_storage: VirtualStorage,
    /// The path used by clients.
    pub relative_path: RelativePath,
    /// Its path on disk; `None` in rows of early Praefect versions.
    pub replica_path: Option<String>,
    /// Storages with a replica of the repository's generation, configured here or not. May be empty. Shared, because
    /// many repositories have the same set.
    #[serde(deserialize_with = "shared")]
    pub storages: Arc<BTreeSet<Storage>>,
}

fn shared<'de, D: Deserializer<'de>>(storages: D) -> Result<Arc<BTreeSet<Storage>>, D::Error> {
    BTreeSet::deserialize(storages).map(Arc::new)
}

/// The kind of data that changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ChangeKind {
    /// A vote, or the state of a supervisor.
    Votes,
    /// A primary, or whether it may stay primary.
    Primaries,
    /// The set of up-to-date replicas, or the assigned storages.
    Replicas,
}

/// A notice that data may have changed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Change {
    /// The kind of data.
    pub kind: ChangeKind,
    /// The repositories concerned. Always [`Scope::Everything`] for votes.
    pub scope: Scope,
}

impl Change {
    /// The change that says that all data of one kind may have changed.
    #[must_use]
    pub fn everything(kind: ChangeKind) -> Change {
        Change { kind, scope: Scope::Everything }
    }
}

/// A poller's position in the feed. Opaque: only valid for the store that returned it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedPosition(pub(crate) String);

/// Result of a poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Polled {
    /// The position for the next poll.
    pub position: FeedPosition,
    /// All changes since the given position, possibly more; empty if there are none.
    pub changes: Vec<Change>,
}

/// A connection on which the database sends notifications.
pub trait Listener: Send {
    /// Waits, without a time limit, for the next changes. Can be cancelled and called again without losing changes.
    /// After an error the listener has ended, and changes since the last answer may have been missed.
    fn next(&mut self) -> Answer<'_, Vec<Change>>;
    /// Checks over the listener's connection that notifications still arrive. Returns the changes received meanwhile;
    /// after that, everything committed before the check has been reported. The caller sets the deadline.
    fn check(&mut self) -> Answer<'_, Vec<Change>>;
    /// Returns the suspicions (nodes that missed another supervisor's probe) received during the last call of `next` or
    /// `check`. They are not stored, so they reach only current listeners. Default: none.
    fn suspicions(&mut self) -> Vec<Suspicion> {
        Vec::new()
    }
    /// The position from which [`ChangeFeed::changes_since`] continues if this listener ends. Everything before it was
    /// reported. `None` (default): unknown, so everything may have changed.
    fn position(&self) -> Option<FeedPosition> {
        None
    }
}

/// Reads up-to-date replicas, and reports changes.
pub trait ChangeFeed: Send + Sync {
    /// Returns the up-to-date replicas; `None` if the repository does not exist. Takes no locks.
    fn up_to_date<'a>(&'a self, target: &'a super::Target) -> Answer<'a, Option<UpToDate>>;
    /// Starts listening on a separate connection. Every later commit is reported, at the latest by the next check.
    /// `None`: the database cannot send notifications and must be polled.
    fn listen(&self) -> Answer<'_, Option<Box<dyn Listener>>>;
    /// Returns the changes since a position; without a position, only the current one. If the position belongs to
    /// another database or is older than the stored changes (one hour), reports that everything may have changed.
    fn changes_since<'a>(&'a self, since: Option<&'a FeedPosition>) -> Answer<'a, Polled>;
}

/// The key of a notification: `{}` for everything, or a virtual storage, optionally with a path (one repository) or a
/// primary (all repositories that it led).
#[cfg(any(feature = "postgres", feature = "sqlite"))]
#[derive(Deserialize)]
struct Key {
    virtual_storage: Option<VirtualStorage>,
    relative_path: Option<RelativePath>,
    primary: Option<Storage>,
}

/// The id of the row in `changes` that a notification refers to, if any.
#[cfg(feature = "postgres")]
pub(super) fn change_id(key: &str) -> Option<i64> {
    #[derive(Deserialize)]
    struct Told {
        change: i64,
    }
    serde_json::from_str(key).ok().map(|Told { change }| change)
}

/// Decodes a row of `changes` or a notification. An unreadable one counts as a change of everything.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(super) fn decode_notification(kind: &str, key: &str) -> Vec<Change> {
    let scope = || match serde_json::from_str(key) {
        Ok(Key { virtual_storage: Some(virtual_storage), relative_path: Some(relative_path), .. }) => {
            Scope::Repository(virtual_storage, relative_path)
        }
        Ok(Key { virtual_storage: Some(virtual_storage), relative_path: None, primary: Some(primary) }) => {
            Scope::LedBy(NodeId::new(virtual_storage, primary))
        }
        Ok(Key { virtual_storage: Some(virtual_storage), relative_path: None, primary: None }) => {
            Scope::VirtualStorage(virtual_storage)
        }
        Ok(Key { virtual_storage: None, .. }) | Err(_) => Scope::Everything,
    };
    match kind {
        "votes" => vec![Change::everything(ChangeKind::Votes)],
        "primaries" | "elected" => vec![Change { kind: ChangeKind::Primaries, scope: scope() }],
        "replicas" => vec![Change { kind: ChangeKind::Replicas, scope: scope() }],
        _ => [ChangeKind::Primaries, ChangeKind::Replicas].map(Change::everything).into(),
    }
}

/// One element of a Praefect notification.
#[cfg(feature = "postgres")]
#[derive(Deserialize)]
struct PraefectKey {
    virtual_storage: VirtualStorage,
    relative_paths: Vec<RelativePath>,
}

/// Decodes a notification on one of Praefect's channels: replicas were added, removed or moved. (Praefect itself stops
/// caching until it reconnects if it cannot read one.)
#[cfg(feature = "postgres")]
pub(super) fn decode_praefect_notification(payload: &str) -> Vec<Change> {
    let Ok(keys) = serde_json::from_str::<Vec<PraefectKey>>(payload) else {
        return vec![Change::everything(ChangeKind::Replicas)];
    };
    let of = |key: PraefectKey| {
        let PraefectKey { virtual_storage, relative_paths } = key;
        relative_paths.into_iter().map(move |path| Scope::Repository(virtual_storage.clone(), path))
    };
    keys.into_iter().flat_map(of).map(|scope| Change { kind: ChangeKind::Replicas, scope }).collect()
}

/// Poll result: `{"position", "reset", "changes": [{"kind","key","id"}]}`, at most [`CHANGES_MAX`] + 1 changes.
#[cfg(feature = "postgres")]
#[derive(Deserialize)]
pub(super) struct PolledDoc {
    position: String,
    reset: bool,
    changes: Vec<Line>,
}

#[cfg(feature = "postgres")]
#[derive(Deserialize)]
struct Line {
    kind: String,
    key: String,
    id: Option<i64>,
}

/// Avoids reporting an election twice. Elections are written to `changes` and notified after their commit; the first of
/// the two to arrive is reported.
#[cfg(feature = "postgres")]
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Elections {
    /// Rows that were notified before they were read.
    notified: HashSet<i64>,
    /// Rows that the last check read before they were notified.
    read: HashSet<i64>,
}

#[cfg(feature = "postgres")]
impl Elections {
    /// Records a notification; returns whether it is new. Keeps at most `limit` ids; a dropped one is reported twice.
    pub(super) fn on_notification(&mut self, line: i64, limit: usize) -> bool {
        let is_new = !self.read.remove(&line);
        if is_new && self.notified.len() < limit {
            self.notified.insert(line);
        }
        is_new
    }
}

#[cfg(feature = "postgres")]
impl PolledDoc {
    /// Removes already notified rows. If there are more than `limit` rows, everything may have changed.
    pub(super) fn remove_notified(mut self, elections: &mut Elections, limit: usize) -> PolledDoc {
        self.reset |= self.changes.len() > limit;
        if self.reset {
            elections.notified.clear();
        }
        self.changes.retain(|line| !line.id.is_some_and(|id| elections.notified.remove(&id)));
        elections.read = self.changes.iter().filter_map(|line| line.id).collect();
        self
    }
}

/// Decodes the kinds and keys of a poll. After a gap, or with too many rows, everything may have changed.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(super) fn decode_changes(has_gap: bool, rows: impl ExactSizeIterator<Item = (String, String)>) -> Vec<Change> {
    if has_gap || rows.len() > CHANGES_MAX {
        return [ChangeKind::Votes, ChangeKind::Primaries, ChangeKind::Replicas].map(Change::everything).into();
    }
    rows.flat_map(|(kind, key)| decode_notification(&kind, &key)).collect()
}

#[cfg(feature = "postgres")]
impl From<PolledDoc> for Polled {
    fn from(doc: PolledDoc) -> Polled {
        let changes = decode_changes(doc.reset, doc.changes.into_iter().map(|line| (line.kind, line.key)));
        Polled { position: FeedPosition(doc.position), changes }
    }
}

/// The error of a listener that lost its connection.
pub(super) fn listener_lost() -> StoreError {
    StoreError::new(StoreOp::ChangesListen, StoreErrorKind::ConnectionLost)
}

#[cfg(feature = "postgres")]
#[cfg(test)]
mod tests {
    use super::*;

    fn scope(text: &str) -> Scope {
        let (storage, path) = text.split_once('/').unwrap();
        Scope::Repository(storage.parse().unwrap(), path.parse().unwrap())
    }

    #[test]
    fn a_notification_names_one_repository_a_virtual_storage_or_everything() {
        let read = |key: &str| decode_notification("replicas", key).remove(0).scope;
        assert_eq!(read(r#"{"virtual_storage":"v","relative_path":"a","repository":7}"#), scope("v/a"));
        assert_eq!(read(r#"{"virtual_storage":"v"}"#), Scope::VirtualStorage("v".parse().unwrap()));
        let led = Scope::LedBy(NodeId::new("v".parse().unwrap(), "g1".parse().unwrap()));
        assert_eq!(read(r#"{"virtual_storage":"v","primary":"g1"}"#), led);
        assert_eq!(read("{}"), Scope::Everything);
    }

    #[test]
    fn an_unreadable_notification_invalidates_everything() {
        assert_eq!(decode_notification("primaries", "nonsense"), [Change::everything(ChangeKind::Primaries)]);
        assert_eq!(decode_notification("novelty", "{}").len(), 2, "a newer version's notice may mean either");
        for payload in ["", "{}", r#"[{"virtual_storage":"v"}]"#, r#"[{"virtual_storage":"","relative_paths":[]}]"#] {
            assert_eq!(decode_praefect_notification(payload), [Change::everything(ChangeKind::Replicas)], "{payload}");
        }
    }

    #[test]
    fn a_check_reports_missed_elections_and_everything_if_rows_were_cut_off() {
        let polled = |lines: i64| {
            let line = |id| serde_json::json!({"kind": "elected", "key": format!(r#"{{"virtual_storage":"v{id}"}}"#), "id": id});
            let lines: Vec<_> = (1..=lines).map(line).collect();
            serde_json::from_value::<PolledDoc>(serde_json::json!({"position": "p", "reset": false, "changes": lines}))
                .unwrap()
        };
        let mut elections = Elections::default();
        assert!([1, 3, 7].into_iter().all(|line| elections.on_notification(line, 3)));
        let polled_changes: Polled = polled(3).remove_notified(&mut elections, 3).into();
        let missed = Change { kind: ChangeKind::Primaries, scope: Scope::VirtualStorage("v2".parse().unwrap()) };
        assert_eq!(polled_changes.changes, [missed]);
        assert!(!elections.on_notification(2, 3));
        assert_eq!(
            elections.notified,
            HashSet::from([7]),
            "one line was not visible yet, the other was read before it was told"
        );
        let polled_changes: Polled = polled(4).remove_notified(&mut elections, 3).into();
        assert!(polled_changes.changes.contains(&Change::everything(ChangeKind::Primaries)), "{polled_changes:?}");
        assert!(elections.notified.is_empty());
    }

    #[test]
    fn praefects_notifications_name_each_path() {
        let payload =
            r#"[{"virtual_storage":"v","relative_paths":["a","b"]},{"virtual_storage":"w","relative_paths":["a"]}]"#;
        let scopes: Vec<Scope> = decode_praefect_notification(payload).into_iter().map(|change| change.scope).collect();
        assert_eq!(scopes, ["v/a", "v/b", "w/a"].map(scope));
    }
}
