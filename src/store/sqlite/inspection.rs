//! What operators ask.

use super::{
    SqliteStore,
    query::{Statement, active_mark, document, encode, execute, now, text, truth},
};
use crate::{
    rules::{
        ids::{NodeId, RepositoryId, Voter},
        inspection::{ChangeSummary, Placement, RepositoryGroup, merge_groups},
    },
    store::{
        Answer, ChangedRepositories, ClusterDetails, FeedPosition, InspectionStore, ListedRepository, RepositorySearch,
        StoreOp,
        inspection::{CHANGES_MAX, ChangesRow, DetailsDoc, PlacementRow, RECENT_GROUPS},
        replication::millis,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const GONE: &str = "DELETE FROM vote_reasons WHERE supervisor = ?1 AND (virtual_storage, storage) NOT IN \
                    (SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]') FROM json_each(?2))";
const WRITTEN: &str = "\
INSERT INTO vote_reasons (supervisor, incarnation, virtual_storage, storage, reason) \
SELECT ?1, ?2, json_extract(value, '$[0]'), json_extract(value, '$[1]'), json_extract(value, '$[2]') \
FROM json_each(?3) WHERE TRUE ON CONFLICT (supervisor, virtual_storage, storage) \
DO UPDATE SET reason = excluded.reason, incarnation = excluded.incarnation";

const DETAILS: &str = concat!(
    "SELECT json_object('supervisors', json((SELECT json_group_array(json_object( ",
    "'name', name, 'incarnation', incarnation, 'version', version, 'address', address, 'recused', recused_reason, ",
    "'reasons', json((SELECT json_group_array(json_array(virtual_storage, storage, reason)) FROM vote_reasons AS v ",
    "WHERE v.supervisor = s.name AND v.incarnation = s.incarnation))) ORDER BY name) FROM supervisors AS s)), ",
    "'storages', json((SELECT json_group_array(json_array(virtual_storage, storage, priority, ",
    truth!("draining AND COALESCE(draining_until > ", now!(), ", 1)"),
    ")) FROM storages))) AS document"
);

const PLACEMENTS: &str = concat!(
    "WITH marked AS MATERIALIZED (SELECT json_extract(job, '$.repository_id') AS repository_id, ",
    "json_extract(job, '$.target_node_storage') AS storage FROM replication_queue WHERE ",
    active_mark!(),
    "), each_one AS (SELECT r.virtual_storage, r.\"primary\", count(s.storage) AS replicas, ",
    "group_concat(CASE WHEN s.generation = r.generation ",
    "AND (s.repository_id, s.storage) NOT IN (SELECT repository_id, storage FROM marked) THEN s.storage END, char(31)) ",
    "AS up_to_date FROM repositories AS r LEFT JOIN storage_repositories AS s ON s.repository_id = r.repository_id ",
    "GROUP BY r.repository_id), counted AS (SELECT virtual_storage, \"primary\", replicas, up_to_date, ",
    "count(*) AS repositories FROM each_one GROUP BY virtual_storage, \"primary\", replicas, up_to_date) ",
    "SELECT json_group_array(json_array(virtual_storage, \"primary\", replicas, up_to_date, repositories)) AS document ",
    "FROM counted"
);

/// Grouped by ten seconds; `merge` joins the groups of one failover.
const CHANGES: &str = concat!(
    "WITH now(ms) AS (SELECT ",
    now!(),
    "), recent AS (SELECT c.* FROM primary_changes AS c, now WHERE c.at > now.ms - ?1 ",
    "AND (?3 = 0 OR c.at <= now.ms - ?3) ORDER BY c.at DESC LIMIT ?2), ",
    "grouped AS (SELECT json_array(r.virtual_storage, c.previous, json(json_group_array(DISTINCT c.current)), d.why, ",
    "json(json_group_array(DISTINCT d.supervisor)), count(*), min(r.relative_path), ",
    "((SELECT ms FROM now) - min(c.at)) * 1000, ((SELECT ms FROM now) - max(c.at)) * 1000, max(c.epoch), ",
    "CASE WHEN count(*) <= 100 THEN json(json_group_array(DISTINCT c.repository_id)) END) AS document ",
    "FROM recent AS c LEFT JOIN repositories AS r ON r.repository_id = c.repository_id ",
    "LEFT JOIN decisions AS d ON d.id = c.decision WHERE c.previous IS NOT NULL ",
    "GROUP BY r.virtual_storage, c.previous, d.why, c.at / 10000 ORDER BY max(c.at) DESC LIMIT ?4) ",
    "SELECT json_group_array(json(document)) AS document FROM grouped"
);

impl SqliteStore {
    fn grouped_changes(&self, within: Duration, until: Duration, groups: i64) -> Answer<'_, Vec<ChangeSummary>> {
        let op = StoreOp::RecentChanges;
        let (within, limit) = (millis(within), i64::try_from(CHANGES_MAX).unwrap_or(i64::MAX));
        Box::pin(self.count(op, move |connection| {
            let read = Statement::new(CHANGES).bigint(within).bigint(limit).bigint(millis(until)).bigint(groups);
            let rows: Vec<ChangesRow> = document(connection, op, read)?;
            Ok(merge_groups(rows.into_iter().filter_map(ChangesRow::read).collect()))
        }))
    }
}

impl InspectionStore for SqliteStore {
    fn vote_reasons_write<'a>(&'a self, voter: &'a Voter, reasons: &'a BTreeMap<NodeId, String>) -> Answer<'a, bool> {
        let op = StoreOp::VoteReasonsWrite;
        let (voter, reasons) = (voter.clone(), reasons.clone());
        self.write(op, move |connection| {
            let mine = "SELECT 'x' AS document FROM supervisors WHERE name = ?1 AND incarnation = ?2";
            if text(connection, Statement::new(mine).voter(&voter))?.is_none() {
                return Ok(false);
            }
            let given: Vec<_> = reasons.iter().map(|(node, why)| (&node.virtual_storage, &node.storage, why)).collect();
            let given = encode(op, &given)?;
            execute(connection, Statement::new(GONE).text(voter.name.as_str()).text(given.as_str()))?;
            execute(connection, Statement::new(WRITTEN).voter(&voter).text(given))?;
            Ok(true)
        })
    }

    fn cluster_details(&self) -> Answer<'_, ClusterDetails> {
        let op = StoreOp::ClusterDetails;
        self.read(op, move |connection| {
            let details: DetailsDoc = document(connection, op, Statement::new(DETAILS))?;
            Ok(details.into())
        })
    }

    fn placements(&self) -> Answer<'_, Vec<Placement>> {
        let op = StoreOp::Placements;
        Box::pin(self.count(op, move |connection| {
            let rows: Vec<PlacementRow> = document(connection, op, Statement::new(PLACEMENTS))?;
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
        self.changed_repositories(since)
    }

    fn repository_groups<'a>(&'a self, of: &'a BTreeSet<RepositoryId>) -> Answer<'a, Vec<RepositoryGroup>> {
        self.groups_of(of)
    }

    fn repository_groups_after(&self, after: Option<RepositoryId>, limit: u32) -> Answer<'_, Vec<RepositoryGroup>> {
        self.groups_after(after, limit)
    }

    fn repositories_search<'a>(&'a self, search: &'a RepositorySearch) -> Answer<'a, Option<Vec<ListedRepository>>> {
        self.search(search)
    }
}
