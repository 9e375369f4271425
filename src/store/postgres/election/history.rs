//! The changes of all repositories' primaries.
//!
//! Epochs are not in order of commit, so a position is a snapshot: every row that it did not see is new. What one
//! snapshot saw and an earlier one did not is read in the order of epochs, in pages. A snapshot stays valid when the
//! server restarts, and loses its meaning when the database is replaced.
//!
//! After a crash the server may issue the last transaction ids again, and a snapshot from before then seems to have seen
//! later rows. Epochs of committed rows are never issued again. So a position also has the highest epoch that its snapshot
//! saw: every row above that is new, whatever its transaction id.

use crate::rules::{epoch::Era, time::DatabaseTime};
use crate::store::{
    HistoryGap, HistoryPage, HistoryPosition, PrimaryChanged, StoreError, StoreOp, election::history::is_expired,
    models::ChangedRow, postgres::PostgresStore, statement::Statement,
};
use serde::{Deserialize, Serialize};

/// Reads changes and the current position. `quorate_server` names the server and its timeline; the table has another
/// id in a database that was created from a dump.
macro_rules! read {
    ($changes:literal) => {
        concat!(
            "SELECT json_build_object(
    'place', json_build_object('server', server_id, 'timeline', line, 'table', 'primary_changes'::regclass::oid::bigint,
        'era', (SELECT coalesce(max(era), 1) FROM eras)),
    'mark', json_build_object('snapshot', pg_current_snapshot()::text, 'at', quorate_micros(statement_timestamp()),
        'highest', (SELECT coalesce(max(epoch), 0) FROM primary_changes)),
    'changes', coalesce((SELECT json_agg(json_build_array(c.repository_id, r.virtual_storage, r.relative_path,
            c.previous, c.current, c.epoch, quorate_micros(statement_timestamp() - c.at)) ORDER BY c.epoch)
        FROM (",
            $changes,
            ") c LEFT JOIN LATERAL (SELECT virtual_storage, relative_path FROM repositories
            WHERE repository_id = c.repository_id OFFSET 0) r ON true), '[]'::json))::text AS document
FROM quorate_server()"
        )
    };
}

const CURRENT: &str = read!("SELECT * FROM primary_changes WHERE false");

/// What the snapshot `$1`, with the highest epoch `$3`, did not see. With both bounds of `epoch` and of `xid` the planner
/// expects few rows and uses the indexes, also without statistics.
const SINCE: &str = read!(
    "SELECT * FROM ((SELECT * FROM primary_changes
            WHERE epoch > $3 AND epoch <= (SELECT max(epoch) FROM primary_changes) ORDER BY epoch LIMIT $2)
            UNION ALL SELECT * FROM primary_changes
            WHERE epoch <= $3 AND xid >= pg_snapshot_xmin($1::pg_snapshot) AND xid < pg_snapshot_xmax(pg_current_snapshot())
              AND NOT pg_visible_in_snapshot(xid, $1::pg_snapshot) OFFSET 0) new ORDER BY epoch LIMIT $2"
);

/// What the snapshot `$1`, with the highest epoch `$3`, did not see and the snapshot `$4`, with the highest epoch `$5`, saw,
/// after the epoch `$6`.
const NEXT: &str = read!(
    "SELECT * FROM primary_changes
            WHERE epoch > $6 AND epoch <= $5 AND pg_visible_in_snapshot(xid, $4::pg_snapshot)
              AND (epoch > $3 OR NOT pg_visible_in_snapshot(xid, $1::pg_snapshot)) ORDER BY epoch LIMIT $2"
);

/// The highest epoch at a time, for positions of the release that did not store it.
const HIGHEST: &str = "SELECT coalesce(max(epoch), 0)::text AS document FROM primary_changes
WHERE at <= timestamptz 'epoch' + $1 * interval '1 microsecond'";

/// The database that snapshots belong to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Place {
    server: String,
    timeline: String,
    table: i64,
    era: Era,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Mark {
    snapshot: String,
    at: DatabaseTime,
    /// The highest epoch that the snapshot saw; 0: none. `None` in positions of an earlier release.
    #[serde(default)]
    highest: Option<i64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Position {
    place: Place,
    /// Everything that this snapshot saw has been read.
    since: Mark,
    /// Of what this snapshot saw, everything up to this epoch has been read, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    until: Option<(Mark, i64)>,
}

#[derive(Deserialize)]
struct Document {
    place: Place,
    mark: Mark,
    changes: Vec<ChangedRow>,
}

impl Position {
    fn text(&self) -> HistoryPosition {
        HistoryPosition::new(serde_json::to_string(self).unwrap_or_default())
    }

    fn statement(&self, limit: u32) -> Statement {
        let sql = if self.until.is_some() { NEXT } else { SINCE };
        let read = Statement::new(sql).text(self.since.snapshot.as_str()).bigint(i64::from(limit));
        let read = read.bigint(self.since.highest.unwrap_or(0));
        match &self.until {
            Some((until, after)) => {
                read.text(until.snapshot.as_str()).bigint(until.highest.unwrap_or(i64::MAX)).bigint(*after)
            }
            None => read,
        }
    }

    /// Why changes between the position and what was read may be missing.
    fn gap(&self, read: &Document) -> Option<HistoryGap> {
        if read.place != self.place {
            Some(HistoryGap::OtherDatabase)
        } else {
            is_expired(self.since.at, read.mark.at).then_some(HistoryGap::Expired)
        }
    }

    fn page(self, limit: u32, read: Document) -> HistoryPage {
        let gap = self.gap(&read);
        let Document { place, mut mark, changes } = read;
        if gap.is_none() {
            // Old changes are deleted, so the highest one may be gone.
            mark.highest = mark.highest.max(self.since.highest);
        }
        let until = self.until.map_or(mark.clone(), |(until, _)| until);
        if gap.is_some() {
            return HistoryPage {
                changes: Vec::new(),
                position: Position { place, since: mark, until: None }.text(),
                gap,
            };
        }
        let is_full = u32::try_from(changes.len()).is_ok_and(|read| read >= limit);
        let last = changes.last().filter(|_| is_full).map(|change| change.epoch);
        let after = |epoch| {
            Position { place: place.clone(), since: self.since.clone(), until: Some((until.clone(), epoch)) }.text()
        };
        let changes = changes.into_iter().filter_map(ChangedRow::read);
        let changes: Vec<(HistoryPosition, PrimaryChanged)> =
            changes.map(|change| (after(change.epoch.to_i64()), change)).collect();
        let end = || Position { place: place.clone(), since: until.clone(), until: None }.text();
        HistoryPage { changes, position: last.map_or_else(end, after), gap: None }
    }
}

impl PostgresStore {
    pub(super) async fn changes_of_primaries(
        &self,
        since: Option<&HistoryPosition>,
        limit: u32,
    ) -> Result<HistoryPage, StoreError> {
        let op = StoreOp::PrimaryChanges;
        let limit = limit.clamp(1, 1_000);
        let known = since.and_then(|since| serde_json::from_str::<Position>(since.as_str()).ok());
        if let Some(mut known) = known {
            for mark in std::iter::once(&mut known.since).chain(known.until.as_mut().map(|(until, _)| until)) {
                if mark.highest.is_none() {
                    let highest = self.document(op, Statement::new(HIGHEST).bigint(mark.at.0)).await?;
                    mark.highest = Some(highest);
                }
            }
            let mut read: Document = self.document(op, known.statement(limit)).await?;
            if read.changes.is_empty()
                && known.gap(&read).is_none()
                && let Some((until, _)) = known.until.take()
            {
                // Nothing is left of what that snapshot saw: go on after it.
                known.since = until;
                read = self.document(op, known.statement(limit)).await?;
            }
            return Ok(known.page(limit, read));
        }
        let Document { place, mark, .. } = self.document(op, Statement::new(CURRENT)).await?;
        let position = Position { place, since: mark, until: None }.text();
        Ok(HistoryPage { changes: Vec::new(), position, gap: since.map(|_| HistoryGap::OtherDatabase) })
    }
}
