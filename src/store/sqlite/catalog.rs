//! All repositories, for the index in memory; lists in order of path; and many new repositories at once.
//!
//! SQLite has one writer at a time, so a position is the last row of the change feed, the highest epoch and the highest id.
//! Deletion marks are in none of them: repositories that have one, or had one at the position, count as changed.

use super::{
    SqliteStore,
    error::Failure,
    query::{Statement, active_mark, document, encode, now, truth},
    repositories::create,
};
use crate::{
    rules::{ids::RepositoryId, inspection::RepositoryGroup},
    store::{
        AddedRepository, Answer, ChangedRepositories, Created, FeedPosition, ListedRepository, NewRepository, Outcome,
        RepositoryPage, RepositorySearch, StoreOp,
        catalog::{ChangedDoc, GroupRow, pattern},
        listing::PageDoc,
    },
};
use diesel::SqliteConnection;
use std::collections::BTreeSet;

/// The feed keeps an hour.
const CHANGED: &str = concat!(
    "WITH marked AS MATERIALIZED (SELECT DISTINCT json_extract(job, '$.repository_id') AS id FROM replication_queue WHERE ",
    active_mark!(),
    "), told AS MATERIALIZED (SELECT key FROM changes WHERE id > ?1 ->> 'change' AND kind = 'replicas'), ",
    "now(position) AS (SELECT json_object('change', COALESCE((SELECT seq FROM sqlite_sequence WHERE name = 'changes'), 0), ",
    "'epoch', COALESCE((SELECT MAX(epoch) FROM primary_changes), 0), ",
    "'highest', COALESCE((SELECT MAX(repository_id) FROM repositories), 0), ",
    "'at', ",
    now!(),
    ", 'marked', json((SELECT json_group_array(id) FROM marked)))) ",
    "SELECT json_array(position, json_object('everything', ",
    truth!(
        "?1 ->> 'at' IS NULL OR position ->> 'at' - (?1 ->> 'at') NOT BETWEEN 0 AND 3000000 ",
        "OR position ->> 'change' < (?1 ->> 'change') ",
        "OR EXISTS (SELECT 1 FROM told WHERE key ->> 'repository' IS NULL)"
    ),
    ", 'ids', json((SELECT json_group_array(DISTINCT id) FROM (SELECT key ->> 'repository' AS id FROM told ",
    "UNION ALL SELECT repository_id FROM primary_changes WHERE epoch > ?1 ->> 'epoch' ",
    "UNION ALL SELECT repository_id FROM repositories WHERE repository_id > ?1 ->> 'highest' ",
    "UNION ALL SELECT id FROM marked UNION ALL SELECT value FROM json_each(?1, '$.marked')) WHERE id IS NOT NULL)))) ",
    "AS document FROM now"
);

macro_rules! groups {
    ($chosen:literal) => {
        concat!(
            "WITH marked AS MATERIALIZED (SELECT json_extract(job, '$.repository_id') AS repository_id, ",
            "json_extract(job, '$.target_node_storage') AS storage FROM replication_queue WHERE ",
            active_mark!(),
            "), chosen AS MATERIALIZED (",
            $chosen,
            "), each_one AS (SELECT c.*, (SELECT group_concat(storage, char(31)) FROM (SELECT storage FROM storage_repositories ",
            "WHERE repository_id = c.repository_id AND generation IS c.generation ",
            "AND (repository_id, storage) NOT IN (SELECT repository_id, storage FROM marked) ORDER BY storage)) AS up_to_date, ",
            "(SELECT group_concat(storage, char(31)) FROM (SELECT storage FROM storage_repositories ",
            "WHERE repository_id = c.repository_id AND (generation IS NOT c.generation ",
            "OR (repository_id, storage) IN (SELECT repository_id, storage FROM marked)) ORDER BY storage)) AS others, ",
            "CASE WHEN c.repository_id IN (SELECT repository_id FROM marked) THEN (SELECT group_concat(storage, char(31)) ",
            "FROM marked WHERE repository_id = c.repository_id) END AS marks, ",
            "(SELECT group_concat(storage, char(31)) FROM (SELECT storage FROM repository_assignments ",
            "WHERE repository_id = c.repository_id ORDER BY storage)) AS assigned FROM chosen AS c) ",
            "SELECT json_group_array(json(document)) AS document FROM (SELECT json_array(virtual_storage, \"primary\", up_to_date, ",
            "others, marks, assigned, json(json_group_array(repository_id))) AS document FROM each_one ",
            "GROUP BY virtual_storage, \"primary\", up_to_date, others, marks, assigned)"
        )
    };
}
const GROUPS: &str = groups!(
    "SELECT repository_id, virtual_storage, \"primary\", generation FROM repositories \
     WHERE repository_id IN (SELECT value FROM json_each(?1))"
);
const GROUPS_AFTER: &str = groups!(
    "SELECT repository_id, virtual_storage, \"primary\", generation FROM repositories \
     WHERE repository_id > ?1 ORDER BY repository_id LIMIT ?2"
);

/// Without `?5` all repositories are searched.
const SEARCH: &str = "\
SELECT json_object('repositories', json_group_array(json_array(repository_id, relative_path, generation, \"primary\", \
    primary_epoch, json((SELECT json_group_array(json_array(s.storage, s.generation)) \
        FROM storage_repositories AS s WHERE s.repository_id = page.repository_id))) ORDER BY relative_path)) AS document \
FROM (SELECT * FROM repositories WHERE virtual_storage = ?1 AND relative_path > ?2 AND relative_path GLOB ?4 \
    AND (?5 IS NULL OR repository_id IN (SELECT value FROM json_each(?5))) ORDER BY relative_path LIMIT ?3) AS page";

impl SqliteStore {
    pub(super) fn changed_repositories(&self, since: Option<&FeedPosition>) -> Answer<'_, Option<ChangedRepositories>> {
        let read = Statement::new(CHANGED).text(since.map_or("{}", |position| position.0.as_str()));
        let op = StoreOp::RepositoryStates;
        self.read(op, move |connection| {
            let (position, changed): (String, ChangedDoc) = document(connection, op, read)?;
            Ok(Some(changed.at(position)))
        })
    }

    pub(super) fn groups_of(&self, of: &BTreeSet<RepositoryId>) -> Answer<'_, Vec<RepositoryGroup>> {
        let (op, of) = (StoreOp::RepositoryStates, of.clone());
        self.read(op, move |connection| groups(connection, Statement::new(GROUPS).text(encode(op, &of)?)))
    }

    pub(super) fn groups_after(&self, after: Option<RepositoryId>, limit: u32) -> Answer<'_, Vec<RepositoryGroup>> {
        let read = Statement::new(GROUPS_AFTER).bigint(after.map_or(i64::MIN, |after| after.0)).bigint(limit.into());
        self.read(StoreOp::RepositoryStates, move |connection| groups(connection, read))
    }

    pub(super) fn search(&self, search: &RepositorySearch) -> Answer<'_, Option<Vec<ListedRepository>>> {
        let (op, search) = (StoreOp::RepositoriesSearch, search.clone());
        self.read(op, move |connection| {
            let among = search.among.as_ref().map(|among| encode(op, among)).transpose()?;
            let read = Statement::new(SEARCH)
                .text(search.virtual_storage.as_str())
                .text(search.after.as_ref().map_or("", |after| after.as_str()))
                .bigint(i64::from(search.limit.clamp(1, 1_000)))
                .text(pattern(search.pattern.as_deref().unwrap_or("*"), ["*", "?"], &['[']))
                .optional_text(among);
            let page: PageDoc = document(connection, op, read)?;
            Ok(Some(RepositoryPage::from(page).repositories))
        })
    }

    pub(super) fn add_repositories(&self, new: &[NewRepository]) -> Answer<'_, Option<Outcome<Vec<AddedRepository>>>> {
        let new = new.to_vec();
        self.write(StoreOp::RepositoriesAdd, move |connection| {
            let added = new.iter().map(|one| add(connection, one)).collect::<Result<Vec<_>, Failure>>()?;
            Ok(Some(Outcome::Done(added)))
        })
    }
}

fn groups(connection: &mut SqliteConnection, read: Statement) -> Result<Vec<RepositoryGroup>, Failure> {
    let groups: Vec<GroupRow> = document(connection, StoreOp::RepositoryStates, read)?;
    Ok(groups.into_iter().filter_map(GroupRow::read).collect())
}

/// Creates a repository, or returns the one with its path.
fn add(connection: &mut SqliteConnection, new: &NewRepository) -> Result<AddedRepository, Failure> {
    if let Outcome::Done(Created { repository, epoch }) = create(connection, new)? {
        return Ok(AddedRepository::Created { repository, epoch });
    }
    let read = "SELECT json_array(repository_id, json((SELECT json_group_array(storage) FROM storage_repositories AS s \
                WHERE s.repository_id = r.repository_id))) AS document FROM repositories AS r \
                WHERE virtual_storage = ?1 AND relative_path = ?2";
    let read = Statement::new(read).text(new.virtual_storage.as_str()).text(new.relative_path.as_str());
    let (repository, replicas) = document(connection, StoreOp::RepositoriesAdd, read)?;
    Ok(AddedRepository::Known { repository, replicas })
}
