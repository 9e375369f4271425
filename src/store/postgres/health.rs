//! Settings, supervisors and votes.

use super::{
    PostgresStore,
    dsl::{greatest, in_micros, now, quorate_micros},
    json,
    notifications::write_call,
    schema::storages,
};
use crate::rules::{
    epoch::{Epoch, Era, Given},
    health::{consensus::Opinion, recusal::RecusalReason, voter::Suspicion},
    ids::{NodeId, Voter},
    settings::Settings,
    time::{DatabaseTime, micros},
};
use crate::store::{
    Answer, EpochLogStore, HealthSnapshot, HealthStore, Heartbeat, InspectionStore, OperationStore, Registered,
    Registration, StoreError, StoreOp, StoredSettings, VoteBatch, VotesWritten, rows::HealthDoc, statement::Statement,
};
use diesel::{data_types::PgTimestamp, insert_into, prelude::*, query_dsl::methods, update};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

/// All supervisors, and the votes of those with a changed marker, with ages at the statement's time. A marker combines
/// values that only grow while the rows stay the same, so it never repeats: numbers of rows, incarnations and batches,
/// and the stamp that Praefect sets in each round.
macro_rules! health_facts {
    ($supervisors:literal) => {
        concat!(
            "\
WITH marks AS MATERIALIZED (
    SELECT praefect_name AS name, row(count(*), sum(id), sum(incarnation), sum(vote_number),
                                      max(last_contact_attempt_at))::text AS mark
    FROM node_status GROUP BY praefect_name
), moved AS (SELECT name FROM marks WHERE mark IS DISTINCT FROM $1::json ->> name)
SELECT json_build_object(
    'at', quorate_micros(statement_timestamp()),
    'settings', quorate_settings(),
    'marks', (SELECT coalesce(json_object_agg(name, mark), '{}') FROM marks),
    'votes', (SELECT coalesce(json_agg(json_build_object(
            'supervisor', praefect_name, 'virtual_storage', shard_name, 'storage', node_name,
            'opinion', verdict, 'incarnation', incarnation,
            'contact_age', quorate_age(last_contact_attempt_at),
            'seen_age', quorate_age(last_seen_active_at))), '[]')
        FROM node_status WHERE praefect_name IN (SELECT name FROM moved)),
    'supervisors', (SELECT coalesce(json_agg(json_build_object(
            'name', name, 'incarnation', incarnation,
            'heartbeat_age', quorate_age(heartbeat_at),
            'registered_age', quorate_age(registered_at),
            'recused', recused_since IS NOT NULL) ORDER BY name), '[]') FROM ",
            $supervisors,
            "),
    'penalties', (SELECT coalesce(json_agg(json_build_object(
            'virtual_storage', virtual_storage, 'storage', storage, 'since', quorate_micros(penalised_at),
            'until', quorate_micros(penalty_until))), '[]') FROM storages WHERE isfinite(penalty_until)),
    'crowded', pg_relation_size('supervisors') > 64 * 8192
)::text AS document"
        )
    };
}
/// For a usual table of supervisors, and for a crowded one.
pub(super) const HEALTH_FACTS: [&str; 2] = [health_facts!("supervisors"), health_facts!("quorate_supervisors()")];

pub(super) const VOTE: &str = write_call!("quorate_votes_write($1, $2, $3, $4::json)");

/// Whether a write applied.
#[derive(Deserialize)]
struct WatchedBy {
    #[serde(alias = "removed")]
    mine: bool,
}

#[derive(Serialize)]
struct VoteParameter<'a> {
    #[serde(flatten)]
    node: &'a NodeId,
    opinion: Opinion,
}

/// Sends a notification without a row. A payload may have 8,000 bytes.
const SUSPICION_TELL: &str = "SELECT pg_notify(quorate_scoped('suspicions'), $1)::text AS document";
const PAYLOAD_MAX: usize = 7_900;

/// Encodes as many of the nodes as fit.
fn payload(suspicion: &Suspicion) -> Result<String, StoreError> {
    let mut told = suspicion.clone();
    loop {
        let payload = json(StoreOp::SuspicionTell, &told)?;
        if payload.len() <= PAYLOAD_MAX || told.nodes.pop_last().is_none() {
            return Ok(payload);
        }
    }
}

impl PostgresStore {
    async fn health(&self, known: Option<&HealthSnapshot>) -> Result<HealthSnapshot, StoreError> {
        let op = StoreOp::HealthFacts;
        let marks = json(op, &known.map(|known| &known.marks).unwrap_or(&BTreeMap::new()))?;
        let statement = HEALTH_FACTS[usize::from(self.crowded.load(Ordering::Relaxed))];
        let read: HealthDoc = self.document(op, Statement::new(statement).text(marks)).await?;
        self.crowded.store(read.crowded, Ordering::Relaxed);
        Ok(read.after(known))
    }

    /// Sends a write that answers whether it applied.
    async fn changed(&self, op: StoreOp, write: Statement) -> Result<bool, StoreError> {
        let WatchedBy { mine } = self.written(op, write).await?;
        Ok(mine)
    }
}

impl HealthStore for PostgresStore {
    fn suspicion_tell<'a>(&'a self, suspicion: &'a Suspicion) -> Answer<'a, bool> {
        Box::pin(async move {
            let tell = Statement::new(SUSPICION_TELL).text(payload(suspicion)?);
            self.ask(StoreOp::SuspicionTell, tell).await?;
            Ok(true)
        })
    }

    fn settings_seed<'a>(&'a self, wanted: &'a Settings) -> Answer<'a, StoredSettings> {
        Box::pin(async move {
            let op = StoreOp::SettingsSeed;
            let call = Statement::new("SELECT quorate_settings_seed($1::json)::text AS document");
            self.document(op, call.text(json(op, wanted)?)).await
        })
    }

    fn settings_update<'a>(&'a self, wanted: &'a Settings) -> Answer<'a, StoredSettings> {
        Box::pin(async move {
            let op = StoreOp::SettingsUpdate;
            let call = Statement::new(write_call!("quorate_settings_update($1::json)"));
            self.written(op, call.text(json(op, wanted)?)).await
        })
    }

    fn supervisor_register<'a>(&'a self, registration: &'a Registration) -> Answer<'a, Registered> {
        Box::pin(async move {
            let op = StoreOp::SupervisorRegister;
            let Registration { name, previous, process, attempt, address, version, nodes } = registration;
            let call = Statement::new(write_call!("quorate_supervisor_register($1, $2, $3, $4, $5::json, $6, $7)"))
                .text(name.as_str())
                .optional_bigint(previous.map(|incarnation| incarnation.0))
                .optional_text(address.as_deref())
                .text(version.as_str())
                .text(json(op, nodes)?)
                .text(process.as_str())
                .bigint(*attempt);
            self.written(op, call).await
        })
    }

    fn supervisor_heartbeat<'a>(&'a self, voter: &'a Voter) -> Answer<'a, Heartbeat> {
        let call = Statement::new("SELECT quorate_supervisor_heartbeat($1, $2)::text AS document").voter(voter);
        Box::pin(self.document(StoreOp::SupervisorHeartbeat, call))
    }

    fn supervisor_recuse<'a>(&'a self, voter: &'a Voter, reason: Option<RecusalReason>) -> Answer<'a, bool> {
        let call = Statement::new(write_call!("quorate_supervisor_recuse($1, $2, $3)"))
            .voter(voter)
            .optional_text(reason.map(RecusalReason::as_str));
        Box::pin(self.changed(StoreOp::SupervisorRecuse, call))
    }
    fn penalty_raise<'a>(
        &'a self,
        node: &'a NodeId,
        seen: Option<DatabaseTime>,
        lasting: Duration,
    ) -> Answer<'a, bool> {
        let key = (storages::virtual_storage.eq(&node.virtual_storage), storages::storage.eq(&node.storage));
        let cause = (storages::penalised_at.eq(now().nullable()), storages::penalty_reason.eq("deposed"));
        let until = in_micros(micros(lasting)).nullable();
        let raise = insert_into(storages::table)
            .values((key, cause, storages::penalty_until.eq(until)))
            .on_conflict(storages::table.primary_key())
            .do_update()
            // Never shortens an existing penalty, such as one set by an operator.
            .set((cause, storages::penalty_until.eq(greatest(storages::penalty_until, until))));
        let is_unchanged = quorate_micros(storages::penalty_until).is_not_distinct_from(seen.map(|seen| seen.0));
        self.execute(StoreOp::PenaltyRaise, methods::FilterDsl::filter(raise, is_unchanged))
    }
    fn penalty_lift<'a>(&'a self, node: &'a NodeId) -> Answer<'a, bool> {
        let row = storages::table.find((&node.virtual_storage, &node.storage));
        let lift = update(row.filter(storages::penalty_until.is_not_null())).set((
            storages::penalty_until.eq(None::<PgTimestamp>),
            storages::penalised_at.eq(None::<PgTimestamp>),
            storages::penalty_reason.eq(None::<&str>),
        ));
        self.execute(StoreOp::PenaltyLift, lift)
    }
    fn supervisor_remove<'a>(&'a self, voter: &'a Voter) -> Answer<'a, bool> {
        let call = Statement::new(write_call!("quorate_supervisor_remove($1, $2)")).voter(voter);
        Box::pin(self.changed(StoreOp::SupervisorRemove, call))
    }

    fn nodes_watch<'a>(&'a self, voter: &'a Voter, nodes: &'a [NodeId]) -> Answer<'a, bool> {
        Box::pin(async move {
            let op = StoreOp::NodesWatch;
            let call = Statement::new(write_call!("quorate_nodes_watch($1, $2, $3::json)"));
            let call = call.voter(voter).text(json(op, nodes)?);
            self.changed(op, call).await
        })
    }

    fn votes_write<'a>(&'a self, voter: &'a Voter, batch: &'a VoteBatch) -> Answer<'a, VotesWritten> {
        Box::pin(async move {
            let op = StoreOp::VotesWrite;
            let votes: Vec<VoteParameter<'_>> =
                batch.votes.iter().map(|(node, opinion)| VoteParameter { node, opinion: *opinion }).collect();
            let call = Statement::new(VOTE).voter(voter).bigint(batch.number).text(json(op, &votes)?);
            self.written(op, call).await
        })
    }

    fn epochs_given(&self) -> Answer<'_, Given> {
        Box::pin(self.document(StoreOp::EpochsGiven, Statement::new("SELECT quorate_epochs_given()::text AS document")))
    }
    fn outdated_servers(&self) -> BTreeMap<String, String> {
        self.session.newest.out_of_date()
    }
    fn inspection_store(&self) -> Option<&dyn InspectionStore> {
        Some(self)
    }

    fn operation_store(&self) -> Option<&dyn OperationStore> {
        Some(self)
    }
    fn epoch_log_store(&self) -> Option<&dyn EpochLogStore> {
        Some(self)
    }
    fn era_raise<'a>(&'a self, seen: Era, reported: Option<Epoch>, why: &'a str) -> Answer<'a, Era> {
        let call = Statement::new("SELECT quorate_era_raise($1, $2, $3)::text AS document").bigint(seen.0);
        let call = call.optional_bigint(reported.map(Epoch::to_i64)).text(why);
        Box::pin(self.document(StoreOp::EraRaise, call))
    }

    fn health_facts(&self) -> Answer<'_, HealthSnapshot> {
        Box::pin(self.health(None))
    }
    fn health_facts_since<'a>(&'a self, known: &'a HealthSnapshot) -> Answer<'a, HealthSnapshot> {
        Box::pin(self.health(Some(known)))
    }
}
