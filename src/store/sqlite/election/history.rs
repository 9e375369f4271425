//! The changes of all repositories' primaries. One writer at a time: epochs are in order of commit.

use crate::store::sqlite::{
    dsl::Now,
    epoch::given,
    schema::{primary_changes, repositories},
    snapshot::{Snapshot, time},
};
use crate::store::{
    HistoryPage, HistoryPosition,
    election::history::EpochPosition,
    models::{ChangedRow, page_size},
};
use diesel::prelude::*;

pub(super) fn since(
    conn: &mut SqliteConnection,
    since: Option<&HistoryPosition>,
    limit: u32,
) -> QueryResult<HistoryPage> {
    let Snapshot { now, stored } = Snapshot::begin(conn)?;
    let changes: Vec<ChangedRow> = primary_changes::table
        .left_join(repositories::table)
        .filter(primary_changes::epoch.gt(EpochPosition::epoch_of(since)))
        .order(primary_changes::epoch)
        .limit(page_size(limit))
        .select((
            primary_changes::repository_id,
            repositories::virtual_storage.nullable(),
            repositories::relative_path.nullable(),
            primary_changes::previous,
            primary_changes::current,
            primary_changes::epoch,
            (Now - primary_changes::at) * 1_000,
        ))
        .load(conn)?;
    let is_full = changes.len().try_into() == Ok(page_size(limit));
    let until = changes.last().filter(|_| is_full).map(|change| change.epoch);
    let changes = changes.into_iter().filter_map(ChangedRow::read).collect();
    Ok(EpochPosition::current(stored.cluster, given(conn)?, time(now)).page(since, until, changes))
}
