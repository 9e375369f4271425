//! What operators ask.

use super::{
    SqliteStore, catalog,
    dsl::{list, now},
    health::is_registered,
    listing::RawRepository,
    schema::{repositories, supervisors, vote_reasons},
    snapshot::StorageRecord,
};
use crate::{
    rules::{
        election::StorageAttributes,
        ids::{Incarnation, NodeId, RepositoryId, Voter},
        inspection::{ChangeSummary, Placement, RepositoryGroup, merge_groups},
    },
    store::{
        Answer, ChangedRepositories, ClusterDetails, FeedPosition, InspectionStore, ListedRepository, RepositorySearch,
        StoreOp, SupervisorDetails,
        inspection::{CHANGES_MAX, RECENT_GROUPS},
        models::{
            inspection::{ChangesRow, PlacementRow},
            parse_node,
        },
        replication::millis,
        statement::Statement,
    },
};
use diesel::{delete, insert_into, prelude::*};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const PLACEMENTS: &str = r#"
WITH marked AS MATERIALIZED (
    SELECT json_extract(job, '$.repository_id') AS repository_id, json_extract(job, '$.target_node_storage') AS storage
    FROM replication_queue
    WHERE state NOT IN ('completed', 'dead', 'cancelled') AND json_extract(job, '$.change') = 'delete_replica'
), each_one AS (
    SELECT r.virtual_storage, r."primary", count(s.storage) AS replicas,
        group_concat(s.storage, char(31)) FILTER (
            WHERE s.generation = r.generation AND (s.repository_id, s.storage) NOT IN marked) AS up_to_date
    FROM repositories AS r LEFT JOIN storage_repositories AS s ON s.repository_id = r.repository_id
    GROUP BY r.repository_id
)
SELECT virtual_storage, "primary", replicas, up_to_date, count(*) AS repositories
FROM each_one
GROUP BY virtual_storage, "primary", replicas, up_to_date"#;

/// Grouped by ten seconds; `merge_groups` joins the groups of one failover. Parameters are bound in order of appearance.
const CHANGES: &str = "
WITH recent AS (
    SELECT *, (:now - at) * 1000 AS age FROM primary_changes
    WHERE at > :now - :within AND at <= CASE :until WHEN 0 THEN 9223372036854775807 ELSE :now - :until END
    ORDER BY at DESC LIMIT :changes
)
SELECT r.virtual_storage, c.previous, d.why, count(*) AS repositories, min(r.relative_path) AS relative_path,
    max(c.age) AS first_age, min(c.age) AS last_age, max(c.epoch) AS epoch,
    json_group_array(DISTINCT c.current) AS elected, json_group_array(DISTINCT d.supervisor) AS supervisors,
    CASE WHEN count(*) <= 100 THEN json_group_array(DISTINCT c.repository_id) END AS ids
FROM recent AS c
LEFT JOIN repositories AS r ON r.repository_id = c.repository_id
LEFT JOIN decisions AS d ON d.id = c.decision
WHERE c.previous IS NOT NULL
GROUP BY r.virtual_storage, c.previous, d.why, c.at / 10000
ORDER BY last_age LIMIT :groups";

#[derive(HasQuery)]
struct Supervisor {
    name: String,
    incarnation: Incarnation,
    version: Option<String>,
    address: Option<String>,
    recused_reason: Option<String>,
}

fn details(conn: &mut SqliteConnection) -> QueryResult<ClusterDetails> {
    let mut details = ClusterDetails::default();
    for row in Supervisor::query().order(supervisors::name).load(conn)? {
        let Supervisor { name, incarnation, version, address, recused_reason: recused } = row;
        let reasons: Vec<((String, String), String)> = vote_reasons::table
            .filter(vote_reasons::supervisor.eq(&name).and(vote_reasons::incarnation.eq(incarnation)))
            .select(((vote_reasons::virtual_storage, vote_reasons::storage), vote_reasons::reason))
            .load(conn)?;
        let reasons = reasons.into_iter().filter_map(|((of, at), why)| Some((parse_node(&of, &at)?, why))).collect();
        let Ok(name) = name.parse() else { continue };
        details.supervisors.push(SupervisorDetails { name, incarnation, version, address, recused, reasons });
    }
    let now = now(conn)?;
    for row in StorageRecord::query().load(conn)? {
        let Some(node) = parse_node(&row.virtual_storage, &row.storage) else { continue };
        details.storages.insert(node, StorageAttributes { penalised: false, ..row.attributes(now) });
    }
    Ok(details)
}

impl SqliteStore {
    fn grouped_changes(&self, within: Duration, until: Duration, groups: i64) -> Answer<'_, Vec<ChangeSummary>> {
        let op = StoreOp::RecentChanges;
        let (within, limit) = (millis(within), i64::try_from(CHANGES_MAX).unwrap_or(i64::MAX));
        Box::pin(self.count(op, move |conn| {
            let read = Statement::new(CHANGES).bigint(now(conn)?).bigint(within).bigint(millis(until));
            let rows: Vec<ChangesRow> = read.bigint(limit).bigint(groups).load(conn)?;
            Ok(merge_groups(rows.into_iter().filter_map(ChangesRow::read).collect()))
        }))
    }
}

impl InspectionStore for SqliteStore {
    fn vote_reasons_write<'a>(&'a self, voter: &'a Voter, reasons: &'a BTreeMap<NodeId, String>) -> Answer<'a, bool> {
        let op = StoreOp::VoteReasonsWrite;
        let (voter, reasons) = (voter.clone(), reasons.clone());
        self.write(op, move |conn| {
            if !is_registered(conn, &voter)? {
                return Ok(false);
            }
            delete(vote_reasons::table.filter(vote_reasons::supervisor.eq(&voter.name))).execute(conn)?;
            for (node, reason) in &reasons {
                let row = (
                    vote_reasons::supervisor.eq(&voter.name),
                    vote_reasons::incarnation.eq(voter.incarnation),
                    vote_reasons::virtual_storage.eq(&node.virtual_storage),
                    vote_reasons::storage.eq(&node.storage),
                    vote_reasons::reason.eq(reason),
                );
                insert_into(vote_reasons::table).values(row).execute(conn)?;
            }
            Ok(true)
        })
    }

    fn cluster_details(&self) -> Answer<'_, ClusterDetails> {
        self.read_snapshot(StoreOp::ClusterDetails, details)
    }

    fn placements(&self) -> Answer<'_, Vec<Placement>> {
        let op = StoreOp::Placements;
        Box::pin(self.count(op, move |conn| {
            let rows: Vec<PlacementRow> = Statement::new(PLACEMENTS).load(conn)?;
            Ok(rows.into_iter().filter_map(PlacementRow::read).collect())
        }))
    }

    fn recent_changes(&self, within: Duration) -> Answer<'_, Vec<ChangeSummary>> {
        self.grouped_changes(within, Duration::ZERO, RECENT_GROUPS)
    }

    fn changes_between(&self, within: Duration, until: Duration) -> Answer<'_, Vec<ChangeSummary>> {
        self.grouped_changes(within, until, i64::MAX)
    }

    fn repositories_changed<'a>(&'a self, since: Option<&'a FeedPosition>) -> Answer<'a, Option<ChangedRepositories>> {
        let since = since.and_then(|position| serde_json::from_str(&position.0).ok());
        self.read_snapshot(StoreOp::RepositoryStates, move |conn| catalog::changed(conn, since).map(Some))
    }

    fn repository_groups<'a>(&'a self, of: &'a BTreeSet<RepositoryId>) -> Answer<'a, Vec<RepositoryGroup>> {
        let rows = RawRepository::query().filter(repositories::repository_id.eq_any(list(of)));
        self.read_snapshot(StoreOp::RepositoryStates, move |conn| {
            rows.load(conn).and_then(|rows| catalog::groups(conn, rows))
        })
    }

    fn repository_groups_after(&self, after: Option<RepositoryId>, limit: u32) -> Answer<'_, Vec<RepositoryGroup>> {
        let rows = RawRepository::query()
            .filter(repositories::repository_id.gt(after.map_or(i64::MIN, |after| after.0)))
            .order(repositories::repository_id)
            .limit(limit.into());
        self.read_snapshot(StoreOp::RepositoryStates, move |conn| {
            rows.load(conn).and_then(|rows| catalog::groups(conn, rows))
        })
    }

    fn repositories_search<'a>(&'a self, search: &'a RepositorySearch) -> Answer<'a, Option<Vec<ListedRepository>>> {
        let search = search.clone();
        self.read_snapshot(StoreOp::RepositoriesSearch, move |conn| catalog::search(conn, &search).map(Some))
    }
}
