//! Facts and commits of elections.

mod history;
mod shards;

use crate::store::sqlite::{
    SqliteStore,
    error::Failure,
    query::{
        Record, Statement, active_mark, commit_context, committed, document, members, now, optional, snapshot, truth,
        vote,
    },
    repository::set_primary,
};
use crate::{
    rules::{
        election::Incumbent,
        epoch::{Epoch, FactsVersion},
        ids::{RepositoryId, Storage},
    },
    store::{
        Answer, CasOutcome, ElectionSnapshot, ElectionStore, FailoverPause, HistoryPage, HistoryPosition,
        PrimaryChange, Proposal, StoreOp, Target, commit_rules::CommitContext, election::incumbent::IncumbentRow,
        election::raw_epoch, replication::millis, rows,
    },
};
use diesel::{OptionalExtension, RunQueryDsl, SqliteConnection};
use serde::Deserialize;
use std::time::Duration;

/// The facts of one repository, found by id or by path. Every part is an index lookup on the repository or its few
/// storages, so the cost does not depend on the number of nodes; only `supervisors` is read whole.
///
/// CROSS JOIN keeps the replicas outermost: without statistics the planner would read all votes of the virtual storage.
/// The unary plus removes a column's affinity; otherwise the index on an expression, which has none, could not be used.
macro_rules! facts {
    ($found:literal) => {
        concat!(
            "WITH now(ms) AS (SELECT ",
            now!(),
            ") SELECT json_object(",
            snapshot!(),
            ", 'repository', r.repository_id, ",
            "'virtual_storage', r.virtual_storage, 'relative_path', r.relative_path, 'generation', r.generation, ",
            "'primary', r.\"primary\", 'epoch', r.primary_epoch, 'facts_version', r.facts_version, ",
            "'replicas', json((SELECT json_group_array(json_object('storage', s.storage, 'generation', s.generation, ",
            "'marked', ",
            truth!(
                "EXISTS (SELECT 1 FROM replication_queue WHERE ",
                active_mark!(),
                " AND json_extract(job, '$.repository_id') = +s.repository_id",
                " AND json_extract(job, '$.target_node_storage') = +s.storage)"
            ),
            ", 'assigned', ",
            truth!(
                "EXISTS (SELECT 1 FROM repository_assignments AS a ",
                "WHERE a.repository_id = s.repository_id AND a.storage = s.storage)"
            ),
            ", 'attributes', json_object('priority', COALESCE(st.priority, 100), 'draining', ",
            truth!("COALESCE(st.draining AND COALESCE(st.draining_until > now.ms, 1), 0)"),
            ", 'penalised', ",
            truth!("COALESCE(st.penalty_until > now.ms, 0)"),
            ")) ORDER BY s.storage) FROM storage_repositories AS s LEFT JOIN storages AS st ",
            "ON st.virtual_storage = r.virtual_storage AND st.storage = s.storage ",
            "WHERE s.repository_id = r.repository_id)), ",
            "'assignments', json((SELECT json_group_array(a.storage ORDER BY a.storage) ",
            "FROM repository_assignments AS a WHERE a.repository_id = r.repository_id)), ",
            "'votes', json((SELECT json_group_array(",
            vote!(),
            " ORDER BY n.node_name, n.praefect_name) ",
            "FROM storage_repositories AS s CROSS JOIN node_status AS n ",
            "ON n.shard_name = r.virtual_storage AND n.node_name = s.storage ",
            "WHERE s.repository_id = r.repository_id)), ",
            members!("r.virtual_storage"),
            ") ",
            "AS document FROM now, repositories AS r WHERE ",
            $found
        )
    };
}

const BY_ID: &str = facts!("r.repository_id = ?1");
const BY_PATH: &str = facts!("r.virtual_storage = ?1 AND r.relative_path = ?2");

/// What decides whether a recorded primary may stay: single rows found by index.
macro_rules! incumbent {
    ($found:literal) => {
        concat!(
            "WITH now(ms) AS (SELECT ",
            now!(),
            ") SELECT c.cluster_id, r.repository_id, r.virtual_storage, r.relative_path, r.\"primary\", r.primary_epoch, ",
            "r.generation, s.generation AS replica_generation, st.priority, ",
            "st.draining AND COALESCE(st.draining_until > now.ms, 1) AS draining, ",
            "st.penalty_until > now.ms AS penalised, EXISTS (SELECT 1 FROM replication_queue WHERE ",
            active_mark!(),
            " AND json_extract(job, '$.repository_id') = +s.repository_id",
            " AND json_extract(job, '$.target_node_storage') = +s.storage) AS marked, ",
            "(SELECT MAX(a.storage = s.storage) FROM repository_assignments AS a ",
            "WHERE a.repository_id = s.repository_id) AS assigned ",
            "FROM now, repositories AS r CROSS JOIN storage_repositories AS s ",
            "ON s.repository_id = r.repository_id AND s.storage = r.\"primary\" CROSS JOIN settings AS c ",
            "LEFT JOIN storages AS st ON st.virtual_storage = r.virtual_storage AND st.storage = s.storage WHERE ",
            $found
        )
    };
}

const INCUMBENT_BY_ID: &str = incumbent!("r.repository_id = ?1");
const INCUMBENT_BY_PATH: &str = incumbent!("r.virtual_storage = ?1 AND r.relative_path = ?2");

/// What a commit depends on, read under the lock.
const GUARD: &str = concat!(
    "WITH now(ms) AS (SELECT ",
    now!(),
    ") SELECT json_object('primary', r.\"primary\", 'epoch', r.primary_epoch, 'facts_version', r.facts_version, ",
    "'context', ",
    commit_context!("?2"),
    ") AS document FROM now, settings, repositories AS r WHERE r.repository_id = ?1"
);

#[derive(Deserialize)]
struct Guard {
    primary: Option<Storage>,
    #[serde(deserialize_with = "raw_epoch::optional")]
    epoch: Option<Epoch>,
    facts_version: FactsVersion,
    context: CommitContext,
}

fn compare_and_set(connection: &mut SqliteConnection, proposal: &Proposal) -> Result<CasOutcome, Failure> {
    let op = StoreOp::PrimaryCas;
    let Proposal { decision, repository, expected, to, proposer, why, evidence, .. } = proposal;
    let earlier =
        "SELECT CAST(epoch AS TEXT) AS document FROM primary_changes WHERE decision = ?1 AND repository_id = ?2";
    if let Some(won) = committed(connection, op, Statement::new(earlier).text(decision.as_str()).bigint(repository.0))?
    {
        return Ok(won);
    }
    let guard = Statement::new(GUARD).bigint(repository.0).text(proposer.name.as_str());
    let Some(Guard { primary, epoch, facts_version, context }) = optional(connection, op, guard)? else {
        return Ok(CasOutcome::Lost);
    };
    if !expected.is_current(epoch, facts_version) || !context.allows(proposer, why, expected.era, expected.at) {
        return Ok(CasOutcome::Lost);
    }
    let kind = if to.is_some() { "elect" } else { "demote" };
    let record = Record { id: decision, kind, why, by: proposer, evidence };
    let epoch = set_primary(connection, op, *repository, (primary.as_ref(), to.as_ref()), Some(&record))?;
    Ok(CasOutcome::Won { epoch })
}

const HISTORY: &str = concat!(
    "WITH now(ms) AS (SELECT ",
    now!(),
    "), newest AS (SELECT * FROM primary_changes WHERE repository_id = ?1 ",
    "AND (?3 = 0 OR at <= (SELECT ms FROM now) - ?3) ORDER BY epoch DESC LIMIT ?2) ",
    "SELECT json_group_array(json_object('epoch', c.epoch, 'previous', c.previous, 'current', c.current, ",
    "'age', (now.ms - c.at) * 1000, 'why', d.why, 'supervisor', d.supervisor, 'evidence', d.evidence) ",
    "ORDER BY c.epoch DESC) AS document FROM now, newest AS c LEFT JOIN decisions AS d ON d.id = c.decision"
);

impl ElectionStore for SqliteStore {
    fn election_facts<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<ElectionSnapshot>> {
        let op = StoreOp::ElectionFacts;
        let statement = Statement::about(target, BY_ID, BY_PATH);
        self.read(op, move |connection| {
            let read: Option<rows::ElectionDoc> = optional(connection, op, statement)?;
            Ok(read.map(ElectionSnapshot::from))
        })
    }

    fn incumbent<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<Incumbent>> {
        let statement = Statement::about(target, INCUMBENT_BY_ID, INCUMBENT_BY_PATH);
        let read = self.read(StoreOp::ElectionFacts, move |connection| {
            Ok(statement.get_result::<IncumbentRow>(connection).optional()?)
        });
        Box::pin(async move { read.await?.map(IncumbentRow::into_incumbent).transpose() })
    }

    fn primary_cas<'a>(&'a self, proposal: &'a Proposal) -> Answer<'a, CasOutcome> {
        let proposal = proposal.clone();
        self.write(StoreOp::PrimaryCas, move |connection| compare_and_set(connection, &proposal))
    }

    fn failover_pause(&self) -> Answer<'_, Option<FailoverPause>> {
        Box::pin(async move { Ok(self.read_maintenance(StoreOp::FailoverPause).await?.pause) })
    }

    fn primary_history(&self, repository: RepositoryId, limit: u32) -> Answer<'_, Vec<PrimaryChange>> {
        self.primary_history_until(repository, Duration::ZERO, limit)
    }

    fn primary_history_until(
        &self,
        repository: RepositoryId,
        until: Duration,
        limit: u32,
    ) -> Answer<'_, Vec<PrimaryChange>> {
        let op = StoreOp::PrimaryHistory;
        self.read(op, move |connection| {
            let read = Statement::new(HISTORY).bigint(repository.0).bigint(i64::from(limit.clamp(1, 1_000)));
            let read = read.bigint(millis(until));
            let changes: Vec<rows::ChangeDoc> = document(connection, op, read)?;
            Ok(changes.into_iter().map(PrimaryChange::from).collect())
        })
    }

    fn primary_changes<'a>(
        &'a self,
        since: Option<&'a HistoryPosition>,
        limit: u32,
    ) -> Answer<'a, Option<HistoryPage>> {
        let since = since.cloned();
        self.read(StoreOp::PrimaryChanges, move |connection| {
            history::since(connection, since.as_ref(), limit).map(Some)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::sqlite::query::plan;

    /// The cost of a lookup must not grow with the number of nodes.
    #[test]
    fn the_facts_are_found_by_index() {
        for sql in [BY_ID, BY_PATH, INCUMBENT_BY_ID, INCUMBENT_BY_PATH] {
            let details = plan(sql);
            let scans = |table: &&String| table.starts_with("SCAN");
            let small = ["SCAN settings", "SCAN c", "SCAN v", "SCAN now", "SCAN m", "SCAN CONSTANT ROW"];
            for scan in details.iter().filter(scans) {
                assert!(small.iter().any(|known| scan.starts_with(known)), "{scan}: {details:#?}");
            }
            assert!(details.iter().any(|step| step.contains("delete_replica_by_repository_idx")), "{details:#?}");
            let votes = "SEARCH n USING INDEX shard_name_on_node_status_idx (shard_name=? AND node_name=?)";
            let has_votes = [BY_ID, BY_PATH].contains(&sql);
            assert!(!has_votes || details.iter().any(|step| step == votes), "{details:#?}");
        }
    }
}
