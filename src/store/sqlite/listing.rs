//! Many repositories with their replicas, by one statement for each table.
//!
//! Names stay plain text here, so that a foreign writer's invalid name affects only its own repository.

use super::{
    dsl::{IsMark, JobRepository, JobStorage, list},
    schema::{
        replication_queue, repositories, repository_assignments as assignments, storage_repositories as replicas,
    },
};
use crate::rules::{
    epoch::{FactsVersion, Generation},
    ids::{RepositoryId, VirtualStorage},
};
use crate::store::{
    ListedRepository, RepositoryPage,
    models::{ListedRow, page_size},
};
use diesel::prelude::*;
use std::collections::HashMap;

#[derive(HasQuery)]
#[diesel(table_name = repositories)]
pub(super) struct RawRepository {
    pub(super) repository_id: RepositoryId,
    pub(super) virtual_storage: String,
    pub(super) relative_path: String,
    pub(super) generation: Option<Generation>,
    pub(super) primary: Option<String>,
    pub(super) primary_epoch: Option<i64>,
    pub(super) facts_version: FactsVersion,
}

/// The storages of one repository. Replicas and assignments are in order of name.
#[derive(Default)]
pub(super) struct Hosts {
    pub(super) replicas: Vec<(String, Generation)>,
    pub(super) marked: Vec<String>,
    pub(super) assigned: Vec<String>,
}

pub(super) fn with_hosts(
    conn: &mut SqliteConnection,
    rows: Vec<RawRepository>,
) -> QueryResult<Vec<(RawRepository, Hosts)>> {
    let ids = || list(rows.iter().map(|row| row.repository_id));
    let mut hosts = HashMap::<RepositoryId, Hosts>::with_capacity(rows.len());

    let held = replicas::table
        .filter(replicas::repository_id.eq_any(ids()))
        .order((replicas::repository_id, replicas::storage));
    for (id, replica) in held.select((replicas::repository_id, (replicas::storage, replicas::generation))).load(conn)? {
        hosts.entry(id).or_default().replicas.push(replica);
    }
    let marks = replication_queue::table.filter(IsMark.and(JobRepository.eq_any(ids())).and(JobStorage.is_not_null()));
    for (id, storage) in marks.select((JobRepository, JobStorage)).load(conn)? {
        hosts.entry(id).or_default().marked.push(storage);
    }
    let key = (assignments::repository_id, assignments::storage);
    let assigned = assignments::table.filter(assignments::repository_id.eq_any(ids()));
    for (id, storage) in assigned.select(key).order(key).load(conn)? {
        hosts.entry(id).or_default().assigned.push(storage);
    }

    let hosts: Vec<_> = rows.iter().map(|row| hosts.remove(&row.repository_id).unwrap_or_default()).collect();
    Ok(rows.into_iter().zip(hosts).collect())
}

/// The id after which the next page begins, if this one is full.
pub(super) fn next_page(rows: &[RawRepository], limit: i64) -> Option<RepositoryId> {
    rows.last().filter(|_| rows.len().try_into() == Ok(limit)).map(|row| row.repository_id)
}

pub(super) fn listed(conn: &mut SqliteConnection, rows: Vec<RawRepository>) -> QueryResult<Vec<ListedRepository>> {
    let listed = |(row, hosts): (RawRepository, Hosts)| {
        let RawRepository { repository_id, relative_path, generation, primary, primary_epoch, .. } = row;
        let replicas = Some(hosts.replicas);
        ListedRow { repository_id, relative_path, generation, primary, primary_epoch, replicas }.read()
    };
    Ok(with_hosts(conn, rows)?.into_iter().filter_map(listed).collect())
}

pub(super) fn page(
    conn: &mut SqliteConnection,
    virtual_storage: &VirtualStorage,
    after: Option<RepositoryId>,
    limit: u32,
) -> QueryResult<RepositoryPage> {
    let rows = RawRepository::query()
        .filter(repositories::repository_id.gt(after.map_or(i64::MIN, |after| after.0)))
        // With the bare column SQLite would take the index on paths, and sort all repositories for each page.
        .filter(repositories::virtual_storage.concat("").eq(virtual_storage))
        .order(repositories::repository_id)
        .limit(page_size(limit))
        .load(conn)?;
    Ok(RepositoryPage { next: next_page(&rows, page_size(limit)), repositories: listed(conn, rows)? })
}
