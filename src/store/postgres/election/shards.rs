//! One primary for a whole virtual storage: facts and commits.

use crate::rules::{epoch::Epoch, ids::VirtualStorage};
use crate::store::postgres::{
    PostgresStore,
    dsl::age,
    notifications::write_call,
    schema::{decisions, shard_changes},
};
use crate::store::{
    Answer, CasOutcome, PrimaryChange, ShardProposal, ShardSnapshot, ShardStore, StoreOp,
    models::{HistoryRow, page_size},
    rows::ShardDoc,
    statement::Statement,
};
use diesel::prelude::*;
use std::sync::atomic::Ordering;

/// One statement, hence one snapshot. Sums over the replicas without joining each to its repository; repositories
/// without a generation are few, so excluding them is cheap.
macro_rules! shard_facts {
    ($supervisors:literal) => {
        concat!(
            "\
SELECT json_build_object(
    'at', quorate_micros(statement_timestamp()),
    'settings', quorate_settings(),
    'era', (SELECT max(era) FROM eras),
    'virtual_storage', $1::text,
    'recorded', (SELECT json_build_object('storage', node_name, 'demoted', demoted, 'epoch', epoch,
            'elected_age', quorate_age(elected_at)) FROM shard_primaries WHERE shard_name = $1),
    'attributes', (SELECT coalesce(json_agg(json_build_object(
            'storage', storage, 'priority', priority,
            'draining', draining AND coalesce(draining_until > statement_timestamp(), true),
            'penalised', coalesce(penalty_until > statement_timestamp(), false))), '[]')
        FROM storages WHERE virtual_storage = $1),
    'lags', CASE WHEN $2 THEN json_build_object(
        'expected', (SELECT sum(generation + 1) FROM repositories WHERE virtual_storage = $1),
        'held', (SELECT coalesce(json_agg(json_build_object('storage', storage, 'held', held)), '[]') FROM (
            SELECT storage, sum(generation + 1) AS held FROM storage_repositories
            WHERE virtual_storage = $1 AND repository_id NOT IN (
                SELECT repository_id FROM repositories WHERE virtual_storage = $1 AND generation IS NULL)
            GROUP BY storage) sums)) END,
    'votes', (SELECT coalesce(json_agg(json_build_object(
            'supervisor', praefect_name, 'virtual_storage', shard_name, 'storage', node_name,
            'opinion', verdict, 'incarnation', incarnation,
            'contact_age', quorate_age(last_contact_attempt_at),
            'seen_age', quorate_age(last_seen_active_at))), '[]') FROM node_status WHERE shard_name = $1),
    'supervisors', (SELECT coalesce(json_agg(json_build_object(
            'name', name, 'incarnation', incarnation,
            'heartbeat_age', quorate_age(heartbeat_at),
            'registered_age', quorate_age(registered_at),
            'recused', recused_since IS NOT NULL) ORDER BY name), '[]') FROM ",
            $supervisors,
            ")
)::text AS document"
        )
    };
}
/// For a usual table of supervisors, and for a crowded one.
const SHARD_FACTS: [&str; 2] = [shard_facts!("supervisors"), shard_facts!("quorate_supervisors()")];

impl ShardStore for PostgresStore {
    fn shard_facts<'a>(&'a self, virtual_storage: &'a VirtualStorage, lags: bool) -> Answer<'a, ShardSnapshot> {
        let statement = SHARD_FACTS[usize::from(self.crowded.load(Ordering::Relaxed))];
        let read = Statement::new(statement).text(virtual_storage.as_str()).optional_bool(Some(lags));
        Box::pin(async move {
            let facts: ShardDoc = self.document(StoreOp::ShardFacts, read).await?;
            Ok(facts.into())
        })
    }

    fn shard_cas<'a>(&'a self, proposal: &'a ShardProposal) -> Answer<'a, CasOutcome> {
        let ShardProposal { decision, virtual_storage, expected, to, proposer, why, evidence, .. } = proposal;
        let call = Statement::new(write_call!("quorate_shard_cas($1, $2, $3, $4, $5, $6, $7, $8, $9, $10)"))
            .text(decision.as_str())
            .text(virtual_storage.as_str())
            .optional_bigint(expected.epoch.map(Epoch::to_i64))
            .bigint(expected.era.0)
            .bigint(expected.at.0)
            .optional_text(to.as_ref().map(|storage| storage.as_str()))
            .voter(proposer)
            .text(why.as_str())
            .text(evidence.as_str());
        Box::pin(self.written(StoreOp::ShardCas, call))
    }

    fn shard_history<'a>(&'a self, virtual_storage: &'a VirtualStorage, limit: u32) -> Answer<'a, Vec<PrimaryChange>> {
        let changes = shard_changes::table
            .left_join(decisions::table)
            .filter(shard_changes::virtual_storage.eq(virtual_storage))
            .order(shard_changes::epoch.desc())
            .limit(page_size(limit))
            .select((
                shard_changes::epoch,
                shard_changes::previous,
                shard_changes::current,
                age(shard_changes::at),
                decisions::why.nullable(),
                decisions::supervisor.nullable(),
                decisions::evidence.nullable(),
            ));
        self.load_into::<HistoryRow, _>(StoreOp::ShardHistory, changes)
    }
}
