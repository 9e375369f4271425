//! The keys of `[feed]`.

use super::{
    key::{
        Key,
        Slot::{Flag, Number, Time},
    },
    table::{Draft, HOUR},
};

type FileKey = Key<Draft>;

pub(super) const KEYS: &[Key<Draft>] = &[
    FileKey::new(
        "feed.ttl",
        Time(|draft| &mut draft.config.feed.ttl, 10, HOUR),
        "Cached lookups are served for at most this long after the last successful check or poll of the change feed.",
    ),
    FileKey::new(
        "feed.check",
        Time(|draft| &mut draft.config.feed.check, 1, HOUR),
        "Interval between liveness checks of the notification connection. Must be less than half of `ttl`.",
    ),
    FileKey::new(
        "feed.poll",
        Time(|draft| &mut draft.config.feed.poll, 1, HOUR),
        "Polling interval while change notifications are unavailable (behind a pooler, or until the notification \
         connection is back). Cached lookups can be stale by up to this long. Must be less than half of `ttl`.",
    ),
    FileKey::new(
        "feed.listen",
        Flag(|draft| &mut draft.config.feed.listen),
        "Whether to use PostgreSQL's LISTEN/NOTIFY. Set it to false behind a pooler in transaction mode without \
         `database.session_pooled`, where no notification arrives; changes are then polled.",
    ),
    FileKey::new(
        "feed.entries",
        Number(|draft| &mut draft.config.feed.entries, 0, 10_000_000),
        "Maximum number of repositories in each of two caches: up-to-date replicas (about 200 bytes each) and primaries \
         (about 325 bytes each). 0: no caches and no change feed. Raise it if more repositories are used within minutes.",
    ),
    FileKey::new(
        "feed.failsafe_ttl",
        Time(|draft| &mut draft.config.feed.failsafe_ttl, 10, HOUR),
        "While the database is down, cached primaries and cached up-to-date replicas are served for this long after the \
         last successful feed check. Primaries served this way are marked `Source::Failsafe`. Must be at least `ttl`.",
    ),
];
