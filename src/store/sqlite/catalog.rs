//! All repositories, for the index in memory; and lists in order of path.
//!
//! SQLite has one writer at a time, so a position is the last row of the change feed, the highest epoch and the highest id.
//! Deletion marks are in none of them: repositories that have one, or had one at the position, count as changed.

use super::{
    dsl::{IsMark, JobRepository, glob, ifnull, list, now},
    listing::{RawRepository, listed, with_hosts},
    schema::{changes, primary_changes, replication_queue, repositories, sqlite_sequence},
};
use crate::rules::{
    ids::{RepositoryId, Storage},
    inspection::{RepositoryGroup, RepositoryState},
};
use crate::store::{
    ChangedRepositories, FeedPosition, ListedRepository, RepositorySearch, catalog::pattern, models::page_size,
};
use diesel::{dsl, prelude::*};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Milliseconds for which a position is valid. The change feed keeps an hour.
const POSITION_TTL: i64 = 50 * 60_000;
/// With more rows of the change feed everything is read again, in pages, because one read of them could outlast any deadline.
const CHANGES_MAX: i64 = 100_000;

#[derive(Serialize, Deserialize)]
pub(super) struct Position {
    at: i64,
    change: i64,
    epoch: i64,
    highest: RepositoryId,
    marked: Vec<RepositoryId>,
}

pub(super) fn changed(conn: &mut SqliteConnection, since: Option<Position>) -> QueryResult<ChangedRepositories> {
    let last_change = sqlite_sequence::table.find("changes").select(sqlite_sequence::seq);
    let marks = replication_queue::table.filter(IsMark.and(JobRepository.is_not_null()));
    let current = Position {
        at: now(conn)?,
        change: last_change.get_result(conn).optional()?.unwrap_or(0),
        epoch: primary_changes::table.select(ifnull(dsl::max(primary_changes::epoch), 0)).get_result(conn)?,
        highest: repositories::table.select(ifnull(dsl::max(repositories::repository_id), 0)).get_result(conn)?,
        marked: marks.select(JobRepository).distinct().load(conn)?,
    };
    let position = FeedPosition(json!(current).to_string());
    let since = since.filter(|since| (0..=POSITION_TTL).contains(&current.at.saturating_sub(since.at)));
    let Some(since) = since.filter(|since| (0..=CHANGES_MAX).contains(&current.change.saturating_sub(since.change)))
    else {
        return Ok(ChangedRepositories::new(position, None));
    };

    // A notice without a repository is about all of them.
    let repository = |key: &String| serde_json::from_str::<Value>(key).ok()?.get("repository")?.as_i64();
    let notices = changes::table.filter(changes::id.gt(since.change).and(changes::kind.eq("replicas")));
    let keys: Vec<String> = notices.select(changes::key).load(conn)?;
    let mut ids: Option<BTreeSet<_>> = keys.iter().map(|key| repository(key).map(RepositoryId)).collect();
    if let Some(ids) = &mut ids {
        let elected = primary_changes::table.filter(primary_changes::epoch.gt(since.epoch));
        ids.extend(elected.select(primary_changes::repository_id).load::<RepositoryId>(conn)?);
        let created = repositories::table.filter(repositories::repository_id.gt(since.highest));
        ids.extend(created.select(repositories::repository_id).load::<RepositoryId>(conn)?);
        ids.extend(since.marked.into_iter().chain(current.marked));
    }
    Ok(ChangedRepositories::new(position, ids))
}

/// Groups repositories by their state. Skips invalid names: no node has them.
pub(super) fn groups(conn: &mut SqliteConnection, rows: Vec<RawRepository>) -> QueryResult<Vec<RepositoryGroup>> {
    let mut groups = BTreeMap::<_, Vec<RepositoryId>>::new();
    for (row, hosts) in with_hosts(conn, rows)? {
        let (mut up_to_date, mut others) = (Vec::new(), Vec::new());
        for (storage, generation) in hosts.replicas {
            let is_current = Some(generation) == row.generation && !hosts.marked.contains(&storage);
            if is_current { up_to_date.push(storage) } else { others.push(storage) }
        }
        let state = (row.virtual_storage, row.primary, [up_to_date, others, hosts.marked, hosts.assigned]);
        groups.entry(state).or_default().push(row.repository_id);
    }
    let parse = |names: Vec<String>| names.into_iter().flat_map(Storage::new).collect::<BTreeSet<_>>();
    let groups = groups.into_iter().filter_map(|((virtual_storage, primary, storages), ids)| {
        let [up_to_date, others, marked, assigned] = storages.map(parse);
        let primary = primary.and_then(|name| name.parse().ok());
        let state = RepositoryState::new(virtual_storage.parse().ok()?, primary, up_to_date, others);
        Some(RepositoryGroup::new(state.with_assignments(assigned, marked), ids))
    });
    Ok(groups.collect())
}

pub(super) fn search(conn: &mut SqliteConnection, search: &RepositorySearch) -> QueryResult<Vec<ListedRepository>> {
    let mut query = RawRepository::query()
        .filter(repositories::virtual_storage.eq(&search.virtual_storage))
        .filter(repositories::relative_path.gt(search.after.as_ref().map_or("", |after| after.as_str())))
        .into_boxed();
    if let Some(wanted) = &search.pattern {
        query = query.filter(glob(pattern(wanted, ["*", "?"], &['[']), repositories::relative_path));
    }
    if let Some(among) = &search.among {
        query = query.filter(repositories::repository_id.eq_any(list(among)));
    }
    let rows = query.order(repositories::relative_path).limit(page_size(search.limit)).load(conn)?;
    listed(conn, rows)
}
