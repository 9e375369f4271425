//! Up-to-date replicas, and the table of changes.
//!
//! SQLite has one writer at a time, so ids are in order of commit, and a position is the last id read. A replaced file
//! is detected when its ids end before the position.

use super::{
    SqliteStore, bounded,
    dsl::has_path,
    listener,
    schema::{changes, repositories, storage_repositories as replicas},
};
use crate::rules::ids::{RelativePath, RepositoryId, Storage, VirtualStorage};
use crate::store::{
    Answer, Change, ChangeFeed, ChangeKind, FeedPosition, Listener, Polled, StoreOp, Target, UpToDate,
    cache::{CHANGES_MAX, decode_changes},
};
use diesel::{dsl, insert_into, prelude::*};
use serde_json::json;
use std::sync::Arc;

/// Adds a row to the change feed. The key of votes is a supervisor's name, any other a JSON object.
pub(super) fn notify(conn: &mut SqliteConnection, kind: ChangeKind, key: impl ToString) -> QueryResult<()> {
    let kind = match kind {
        ChangeKind::Votes => "votes",
        ChangeKind::Primaries => "primaries",
        ChangeKind::Replicas => "replicas",
    };
    let row = (changes::kind.eq(kind), changes::key.eq(key.to_string()));
    insert_into(changes::table).values(row).execute(conn).map(drop)
}

/// Adds a row about one repository, if it exists.
pub(super) fn notify_repository(conn: &mut SqliteConnection, kind: ChangeKind, id: RepositoryId) -> QueryResult<()> {
    let path = repositories::table.find(id).select((repositories::virtual_storage, repositories::relative_path));
    let Some((virtual_storage, path)) = path.get_result::<(String, String)>(conn).optional()? else { return Ok(()) };
    notify(conn, kind, json!({ "virtual_storage": virtual_storage, "relative_path": path, "repository": id }))
}

/// Reads the next position, and the changes up to it; without a position, only the current one.
pub(super) fn since(conn: &mut SqliteConnection, since: Option<i64>) -> QueryResult<(i64, Vec<Change>)> {
    conn.transaction(|conn| {
        // For `min` and `max` in one statement SQLite would read the whole table.
        let first = changes::table.select(dsl::min(changes::id)).get_result::<Option<i64>>(conn)?.unwrap_or(0);
        let last = changes::table.select(dsl::max(changes::id)).get_result::<Option<i64>>(conn)?.unwrap_or(0);
        let since = since.unwrap_or(last);
        let rows: Vec<(String, String)> = changes::table
            .filter(changes::id.gt(since))
            .order(changes::id)
            .limit(i64::try_from(CHANGES_MAX + 1).unwrap_or(i64::MAX))
            .select((changes::kind, changes::key))
            .load(conn)?;
        // The file was replaced, or changes were deleted unread.
        let has_gap = last < since || first > since.saturating_add(1);
        Ok((last, decode_changes(has_gap, rows.into_iter())))
    })
}

#[derive(Queryable, Selectable)]
#[diesel(table_name = repositories)]
struct Location {
    repository_id: RepositoryId,
    virtual_storage: VirtualStorage,
    relative_path: RelativePath,
    replica_path: Option<String>,
}

fn read_up_to_date(conn: &mut SqliteConnection, target: &Target) -> QueryResult<Option<UpToDate>> {
    let is_current = replicas::generation.nullable().eq(repositories::generation);
    let query = repositories::table
        .left_join(replicas::table.on(replicas::repository_id.eq(repositories::repository_id).and(is_current)))
        .select((Location::as_select(), replicas::storage.nullable()));
    let mut rows: Vec<(Location, Option<Storage>)> = match target {
        Target::Id(id) => query.filter(repositories::repository_id.eq(id)).load(conn)?,
        Target::Path(virtual_storage, path) => query.filter(has_path(virtual_storage, path)).load(conn)?,
    };
    let storages = Arc::new(rows.iter().filter_map(|(_, storage)| storage.clone()).collect());
    let Some((row, _)) = rows.pop() else { return Ok(None) };
    let Location { repository_id: repository, virtual_storage, relative_path, replica_path } = row;
    Ok(Some(UpToDate { repository, virtual_storage, relative_path, replica_path, storages }))
}

/// A position of another kind of store is invalid, so everything may have changed.
fn position(of: &FeedPosition) -> i64 {
    of.0.parse().unwrap_or(i64::MAX)
}

impl ChangeFeed for SqliteStore {
    fn up_to_date<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<UpToDate>> {
        let target = target.clone();
        self.read(StoreOp::UpToDate, move |conn| read_up_to_date(conn, &target))
    }

    fn listen(&self) -> Answer<'_, Option<Box<dyn Listener>>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(bounded(StoreOp::ChangesListen, self.inner.deadline, move || listener::open(&inner).map(Some)))
    }

    fn changes_since<'a>(&'a self, from: Option<&'a FeedPosition>) -> Answer<'a, Polled> {
        let from = from.map(position);
        self.read(StoreOp::ChangesSince, move |conn| {
            let (position, changes) = since(conn, from)?;
            Ok(Polled { position: FeedPosition(position.to_string()), changes })
        })
    }
}
