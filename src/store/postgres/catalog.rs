//! All repositories, for the index in memory; lists in order of path; and many new repositories at once.
//!
//! A position is a snapshot, as in the history of primaries: what it did not see is new. Ids and epochs above the highest
//! ones that it saw are new, too, because a server may issue transaction ids again after a crash.

use super::{PostgresStore, json, missing, notifications::write_call};
use crate::rules::{
    epoch::Epoch,
    ids::{RepositoryId, Storage, VirtualStorage},
    inspection::{RepositoryGroup, RepositoryState},
};
use crate::store::{
    AddedRepository, ChangedRepositories, FeedPosition, ListedRepository, NewRepository, Outcome, RepositoryPage,
    RepositorySearch, StoreError, StoreErrorKind, StoreOp,
    catalog::pattern,
    rows::{self, PageDoc},
    statement::Statement,
};
use diesel::{
    QueryableByName,
    sql_types::{Array, BigInt, Nullable, Text},
};
use serde::Deserialize;
use std::collections::BTreeSet;

/// `ORDER BY` and `LIMIT` lead the planner to the indexes, also without statistics. With more changes everything is read again.
const CHANGED: &str = "\
WITH known AS MATERIALIZED (
    SELECT ($1::json ->> 'snapshot')::pg_snapshot AS snapshot, ($1::json ->> 'change')::bigint AS change,
        ($1::json ->> 'epoch')::bigint AS epoch, ($1::json ->> 'at')::bigint AS at, $1::json ->> 'place' AS place
), changed AS MATERIALIZED (
    (SELECT ids FROM repository_changes WHERE id > (SELECT change FROM known) ORDER BY id LIMIT 100001)
    UNION ALL
    (SELECT ids FROM repository_changes
     WHERE xid >= pg_snapshot_xmin((SELECT snapshot FROM known)) AND id <= (SELECT change FROM known)
       AND NOT pg_visible_in_snapshot(xid, (SELECT snapshot FROM known)) ORDER BY xid LIMIT 100001)
), moved AS MATERIALIZED (
    (SELECT repository_id FROM primary_changes WHERE epoch > (SELECT epoch FROM known) ORDER BY epoch LIMIT 100001)
    UNION ALL
    (SELECT repository_id FROM primary_changes
     WHERE xid >= pg_snapshot_xmin((SELECT snapshot FROM known)) AND epoch <= (SELECT epoch FROM known)
       AND NOT pg_visible_in_snapshot(xid, (SELECT snapshot FROM known)) ORDER BY xid LIMIT 100001)
), now AS (
    SELECT concat_ws(' ', server_id, line, 'repository_changes'::regclass::oid) AS place,
        quorate_micros(statement_timestamp()) AS at FROM quorate_server()
), answer AS (
    SELECT now.place IS DISTINCT FROM known.place OR now.at - known.at > 3000000000
        OR (SELECT count(*) > 100000 OR coalesce(sum(cardinality(ids)), 0) > 100000 OR count(*) > count(ids) FROM changed)
        OR (SELECT count(*) > 100000 FROM moved) AS everything,
        json_build_object('place', now.place, 'at', now.at, 'snapshot', pg_current_snapshot()::text,
            'change', greatest(known.change, (SELECT max(id) FROM repository_changes), 0),
            'epoch', greatest(known.epoch, (SELECT max(epoch) FROM primary_changes), 0)) AS position
    FROM now, known
)
SELECT position::text,
    CASE WHEN NOT everything THEN ARRAY(SELECT unnest(ids) FROM changed UNION SELECT repository_id FROM moved) END AS ids
FROM answer";

/// Groups the repositories whose `repository_id` meets a condition. `$replicas` narrows the replicas that are read. Each assignment has
/// a repository; the join is `FULL` only because that rules out a nested loop, which is quadratic without statistics.
macro_rules! groups {
    ($condition:literal, $replicas:literal) => {
        concat!(
            "\
WITH marked AS MATERIALIZED (
    SELECT (job ->> 'repository_id')::bigint AS repository_id, job ->> 'target_node_storage' AS storage
    FROM replication_queue
    WHERE state NOT IN ('completed', 'dead', 'cancelled') AND job ->> 'change' = 'delete_replica'
      AND job ->> 'repository_id' IS NOT NULL AND job ->> 'target_node_storage' IS NOT NULL
), each_one AS (
    SELECT r.repository_id, r.virtual_storage, r.\"primary\",
        string_agg(s.storage, chr(31) ORDER BY s.storage) FILTER (WHERE s.is_current AND NOT s.is_marked) AS up_to_date,
        string_agg(s.storage, chr(31) ORDER BY s.storage) FILTER (WHERE NOT s.is_current OR s.is_marked) AS others,
        string_agg(s.storage, chr(31)) FILTER (WHERE s.is_marked) AS marked
    FROM repositories r LEFT JOIN LATERAL (
        SELECT storage, generation IS NOT DISTINCT FROM r.generation AS is_current,
            (repository_id, storage::text) IN (SELECT repository_id, storage FROM marked) AS is_marked
        FROM storage_repositories WHERE repository_id = r.repository_id",
            $replicas,
            ") s ON true
    WHERE r.repository_id ",
            $condition,
            " GROUP BY r.repository_id
), assignments AS (
    SELECT repository_id, string_agg(storage, chr(31) ORDER BY storage) AS assigned
    FROM repository_assignments r WHERE r.repository_id ",
            $condition,
            " GROUP BY repository_id
)
SELECT coalesce(json_agg(json_build_array(virtual_storage, \"primary\", up_to_date, others, marked, assigned, ids)), '[]')::text
    AS document
FROM (SELECT virtual_storage, \"primary\", up_to_date, others, marked, assigned, json_agg(repository_id) AS ids
      FROM each_one FULL JOIN assignments USING (repository_id)
      GROUP BY virtual_storage, \"primary\", up_to_date, others, marked, assigned) AS grouped"
        )
    };
}

const GROUPS: &str = groups!("= ANY (ARRAY(SELECT json_array_elements_text($1::json)::bigint))", " OFFSET 0");

/// The bounds let the server read the tables in order of id, which takes half as long as one lookup for each repository.
const GROUPS_AFTER: &str = groups!("> $1 AND r.repository_id <= $2", " AND repository_id > $1 AND repository_id <= $2");

/// The id at the end of a page.
const END: &str = "\
SELECT max(repository_id)::text AS document FROM (
    SELECT repository_id FROM repositories WHERE repository_id > $1 ORDER BY repository_id LIMIT $2) AS page";

/// Repositories in the order of their paths. `$page` selects them.
macro_rules! listed {
    ($page:literal) => {
        concat!(
            "\
SELECT json_build_object('repositories', coalesce(json_agg(json_build_array(repository_id, relative_path, generation,
    \"primary\", primary_epoch, (SELECT json_agg(json_build_array(sr.storage, sr.generation))
        FROM storage_repositories sr WHERE sr.repository_id = page.repository_id)) ORDER BY relative_path), '[]'))::text AS document
FROM (",
            $page,
            ") AS page"
        )
    };
}

const BY_PATH: &str = listed!(
    "SELECT * FROM repositories WHERE virtual_storage = $1 AND relative_path > $2 ORDER BY relative_path LIMIT $3"
);

/// Reads all paths for each page: few may match, and then the way along the index would take longer.
const MATCHING: &str = listed!(
    "SELECT * FROM (SELECT * FROM repositories WHERE virtual_storage = $1 AND relative_path > $2 AND relative_path LIKE $4
        OFFSET 0) AS found ORDER BY relative_path LIMIT $3"
);

const AMONG: &str = listed!(
    "SELECT * FROM (SELECT * FROM repositories
        WHERE repository_id = ANY (ARRAY(SELECT json_array_elements_text($5::json)::bigint))
          AND virtual_storage = $1 AND relative_path > $2 AND relative_path LIKE $4
        OFFSET 0) AS found ORDER BY relative_path LIMIT $3"
);

/// Separates storages. No name contains it.
const SEPARATOR: char = '\u{1f}';

/// Storages, joined by [`SEPARATOR`].
type Names = Option<String>;

#[derive(Deserialize)]
struct GroupRow {
    virtual_storage: String,
    primary: Option<String>,
    up_to_date: Names,
    others: Names,
    marked: Names,
    assigned: Names,
    repositories: Vec<RepositoryId>,
}

impl GroupRow {
    fn read(self) -> Option<RepositoryGroup> {
        let GroupRow { virtual_storage, primary, up_to_date, others, marked, assigned, repositories } = self;
        let storages = |names: Names| -> BTreeSet<Storage> {
            names.iter().flat_map(|names| names.split(SEPARATOR)).flat_map(str::parse).collect()
        };
        let primary = primary.and_then(|name| name.parse().ok());
        let state =
            RepositoryState::new(virtual_storage.parse().ok()?, primary, storages(up_to_date), storages(others));
        Some(RepositoryGroup::new(state.with_assignments(storages(assigned), storages(marked)), repositories))
    }
}

#[derive(Deserialize)]
struct AddedDoc {
    repository: Option<RepositoryId>,
    is_new: Option<bool>,
    epoch: Option<i64>,
    replicas: Option<BTreeSet<Storage>>,
}

impl AddedDoc {
    fn read(self, op: StoreOp) -> Result<AddedRepository, StoreError> {
        let AddedDoc { repository, is_new, epoch, replicas } = self;
        let taken = || {
            let what = "another program has taken the next id of the sequence: repeat the call";
            StoreError::with_source(op, StoreErrorKind::Other, what)
        };
        let repository = repository.ok_or_else(taken)?;
        Ok(if is_new == Some(true) {
            AddedRepository::Created { repository, epoch: epoch.and_then(|epoch| Epoch::from_i64(epoch).ok()) }
        } else {
            AddedRepository::Known { repository, replicas: replicas.unwrap_or_default() }
        })
    }
}

#[derive(QueryableByName)]
struct ChangedRow {
    #[diesel(sql_type = Text)]
    position: String,
    /// `None`: any repository may have changed.
    #[diesel(sql_type = Nullable<Array<BigInt>>)]
    ids: Option<Vec<RepositoryId>>,
}

impl PostgresStore {
    pub(super) async fn changed_repositories(
        &self,
        since: Option<&FeedPosition>,
    ) -> Result<ChangedRepositories, StoreError> {
        let since = since.map_or("{}", |position| position.0.as_str());
        let read = Statement::new(CHANGED).text(since);
        let op = StoreOp::RepositoryStates;
        let mut rows = self.load_within(op, Some(self.options.count_timeout), read).await?;
        let ChangedRow { position, ids } = rows.pop().ok_or_else(|| missing(op))?;
        Ok(ChangedRepositories::new(FeedPosition(position), ids.map(BTreeSet::from_iter)))
    }

    pub(super) async fn groups_of(&self, of: &BTreeSet<RepositoryId>) -> Result<Vec<RepositoryGroup>, StoreError> {
        self.groups(Statement::new(GROUPS).text(json(StoreOp::RepositoryStates, of)?)).await
    }

    pub(super) async fn groups_after(
        &self,
        after: Option<RepositoryId>,
        limit: u32,
    ) -> Result<Vec<RepositoryGroup>, StoreError> {
        let after = after.map_or(i64::MIN, |after| after.0);
        let end = Statement::new(END).bigint(after).bigint(i64::from(limit));
        let Some(end) = self.ask(StoreOp::RepositoryStates, end).await? else { return Ok(Vec::new()) };
        let end: RepositoryId = rows::decode(StoreOp::RepositoryStates, &end)?;
        self.groups(Statement::new(GROUPS_AFTER).bigint(after).bigint(end.0)).await
    }

    async fn groups(&self, read: Statement) -> Result<Vec<RepositoryGroup>, StoreError> {
        let op = StoreOp::RepositoryStates;
        let groups: Vec<GroupRow> = rows::decode(op, &self.ask_within(op, self.options.count_timeout, read).await?)?;
        Ok(groups.into_iter().filter_map(GroupRow::read).collect())
    }

    pub(super) async fn search(&self, search: &RepositorySearch) -> Result<Vec<ListedRepository>, StoreError> {
        let op = StoreOp::RepositoriesSearch;
        let RepositorySearch { virtual_storage, pattern: wanted, among, after, limit } = search;
        let like = wanted.as_deref().map(|wanted| pattern(wanted, ["%", "_"], &['\\', '%', '_']));
        let sql = match (among, &like) {
            (Some(_), _) => AMONG,
            (None, Some(_)) => MATCHING,
            (None, None) => BY_PATH,
        };
        let mut read = Statement::new(sql)
            .text(virtual_storage.as_str())
            .text(after.as_ref().map_or("", |after| after.as_str()))
            .bigint(i64::from((*limit).clamp(1, 1_000)));
        if among.is_some() || like.is_some() {
            read = read.text(like.unwrap_or_else(|| "%".to_owned()));
        }
        if let Some(among) = among {
            read = read.text(json(op, among)?);
        }
        let page: PageDoc = rows::decode(op, &self.ask_within(op, self.options.count_timeout, read).await?)?;
        Ok(RepositoryPage::from(page).repositories)
    }

    pub(super) async fn add_repositories(
        &self,
        virtual_storage: &VirtualStorage,
        new: &[NewRepository],
    ) -> Result<Outcome<Vec<AddedRepository>>, StoreError> {
        #[derive(Deserialize)]
        #[serde(tag = "outcome", rename_all = "snake_case")]
        enum Answer {
            EraChanged,
            Done { added: Vec<AddedDoc> },
        }
        let op = StoreOp::RepositoriesAdd;
        let entry = |one: &NewRepository| {
            serde_json::json!([one.relative_path, one.primary, one.replicas, one.assignments, one.replica_path])
        };
        let entries: Vec<serde_json::Value> = new.iter().map(entry).collect();
        let call = Statement::new(write_call!("quorate_repositories_add($1, $2::json)"));
        let call = call.text(virtual_storage.as_str()).text(json(op, &entries)?);
        Ok(match self.written(op, call).await? {
            Answer::EraChanged => Outcome::EraChanged,
            Answer::Done { added } => {
                Outcome::Done(added.into_iter().map(|one| one.read(op)).collect::<Result<_, _>>()?)
            }
        })
    }
}
