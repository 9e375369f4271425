//! Up-to-date replicas, and the table of changes that pollers read.
//!
//! Ids in `changes` are not in order of commit, so a position is a snapshot: every row that it did not see is new. The
//! position also names the server and its timeline, because a promoted standby has other transaction numbers. And it has the
//! highest id, above which every row is new: after a crash the server may issue the last transaction numbers again.

pub(super) mod listener;

use super::{
    PostgresStore,
    reads::{Read, read},
};
use crate::store::{
    Answer, ChangeFeed, FeedPosition, Listener, Polled, StoreError, StoreErrorKind, StoreOp, Target, UpToDate,
    cache::{CHANGES_MAX, PolledDoc},
    rows,
    statement::{Document, Statement},
};
use serde::{Deserialize, Serialize};

macro_rules! up_to_date {
    ($found:literal) => {
        concat!(
            "SELECT json_build_object('repository', r.repository_id, 'virtual_storage', r.virtual_storage, \
             'relative_path', r.relative_path, 'replica_path', r.replica_path, 'storages', coalesce((\
             SELECT json_agg(s.storage) FROM storage_repositories s \
             WHERE s.repository_id = r.repository_id AND s.generation = r.generation), '[]'::json))::text AS document \
             FROM repositories r WHERE ",
            $found,
            " LIMIT 1"
        )
    };
}

pub(super) const UP_TO_DATE: Read = read!(up_to_date);

/// A snapshot on one run of one server.
#[derive(Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) snapshot: String,
    pub(super) server: String,
    pub(super) line: String,
    /// The highest id that the snapshot saw; 0: none.
    pub(super) highest: i64,
}

impl FeedPosition {
    pub(super) fn read(&self) -> Result<Position, StoreError> {
        rows::decode(StoreOp::ChangesSince, &self.0)
    }
}

/// Identifies the server's run: its identity, timeline, start time, and the file of the table. They change when a
/// backup is restored, after which some changes may be missing.
macro_rules! here {
    () => {
        "(SELECT server_id, concat_ws(' ', line, extract(epoch FROM pg_postmaster_start_time()), \
         pg_relation_filenode('changes')) AS line \
         FROM quorate_server()) here"
    };
}

/// The current position. Functions of the migrations run in the same snapshot as the statement.
pub(super) const BEGIN: &str = concat!(
    "SELECT json_build_object('reset', false, 'changes', '[]'::json, 'position', json_build_object(
    'snapshot', pg_current_snapshot()::text, 'server', here.server_id, 'line', here.line,
    'highest', (SELECT coalesce(max(id), 0) FROM changes))::text)::text AS document
FROM ",
    here!()
);

/// Rows that the snapshot `$1`, with the highest id `$6`, did not see: all of them, or with `$5` only those notified after
/// their commit. The snapshot has seen everything before its xmin. Rows are kept for one hour, so one of a transaction that
/// was still running is deleted unread only if the poller was away for that long. With both bounds of `id` and of `xid` the
/// planner uses the indexes.
pub(super) const SINCE: &str = concat!(
    "SELECT json_build_object('reset', here.server_id <> $2 OR here.line <> $3, 'position', json_build_object(
    'snapshot', pg_current_snapshot()::text, 'server', here.server_id, 'line', here.line,
    'highest', greatest($6, (SELECT max(id) FROM changes)))::text,
    'changes', coalesce((SELECT json_agg(json_build_object('kind', c.kind, 'key', c.key, 'id', c.id)) FROM (
        SELECT kind, key, id FROM changes
        WHERE id > $6 AND id <= (SELECT max(id) FROM changes) AND (notified_after_commit OR NOT $5)
        UNION ALL SELECT kind, key, id FROM changes
        WHERE id <= $6 AND xid >= pg_snapshot_xmin($1::pg_snapshot) AND xid < pg_snapshot_xmax(pg_current_snapshot())
          AND NOT pg_visible_in_snapshot(xid, $1::pg_snapshot) AND (notified_after_commit OR NOT $5)
        LIMIT $4) c), '[]'::json))::text AS document
FROM ",
    here!()
);

impl ChangeFeed for PostgresStore {
    fn up_to_date<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<UpToDate>> {
        Box::pin(async move {
            let op = StoreOp::UpToDate;
            let row: Option<Document> = self.read_about(op, &self.groups.up_to_date, UP_TO_DATE, target).await?;
            row.and_then(|row| row.document).map(|json| rows::decode(op, &json)).transpose()
        })
    }

    fn listen(&self) -> Answer<'_, Option<Box<dyn Listener>>> {
        Box::pin(async move {
            let options = &self.options;
            if !options.listen {
                return Ok(None);
            }
            if options.pool_size > 1 {
                self.ceded.to_listener.get_or_init(|| self.pool.cede(1)).await;
            }
            listener::open(self).await.map(Some)
        })
    }

    fn changes_since<'a>(&'a self, since: Option<&'a FeedPosition>) -> Answer<'a, Polled> {
        let op = StoreOp::ChangesSince;
        let since = since.map(FeedPosition::read).transpose();
        Box::pin(async move {
            let read = match since? {
                None => Statement::new(BEGIN),
                Some(since) => {
                    let limit = i64::try_from(CHANGES_MAX.saturating_add(1)).unwrap_or(i64::MAX);
                    Statement::new(SINCE)
                        .text(since.snapshot)
                        .text(since.server)
                        .text(since.line)
                        .bigint(limit)
                        .optional_bool(Some(false))
                        .bigint(since.highest)
                }
            };
            let polled: PolledDoc = self.document(op, read).await?;
            Ok(polled.into())
        })
    }
}

/// The error of a connection on which notifications do not arrive.
pub(super) fn notifications_lost() -> StoreError {
    let what = "a notification of another session did not arrive, as behind a pooler in transaction mode: set \
                `database.session_pooled` to an address that leads past it, or `feed.listen = false`";
    StoreError::with_source(StoreOp::ChangesListen, StoreErrorKind::Other, what)
}
