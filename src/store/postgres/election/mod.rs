//! Facts and commits of elections.

pub(super) mod facts;
mod history;
mod incumbent;
pub(super) mod shards;

use super::{
    PostgresStore,
    dsl::{age, ago},
    schema::{decisions, primary_changes},
};
use crate::rules::{election::Incumbent, epoch::Epoch, ids::RepositoryId};
use crate::store::{
    Answer, CasOutcome, ElectionSnapshot, ElectionStore, FailoverPause, HistoryPage, HistoryPosition, PrimaryChange,
    Proposal, StoreOp, Target,
    models::{HistoryRow, page_size},
    statement::Statement,
};
use diesel::prelude::*;
use facts::FactsRow;
use incumbent::IncumbentRow;
use std::{sync::atomic::Ordering, time::Duration};

impl ElectionStore for PostgresStore {
    fn election_facts<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<ElectionSnapshot>> {
        Box::pin(async move {
            let op = StoreOp::ElectionFacts;
            let (asked, crowded) = (self.counts_members.load(Ordering::Relaxed), self.crowded.load(Ordering::Relaxed));
            let Some(mut row): Option<FactsRow> = self.first(op, facts::read(target, asked, crowded)).await? else {
                return Ok(None);
            };
            let needed = row.needs_members();
            if needed != asked {
                self.counts_members.store(needed, Ordering::Relaxed);
            }
            if needed && !asked {
                // The policy has just become `half`, or this is the first read: read again, so that all facts come from
                // one snapshot.
                let Some(whole) = self.first(op, facts::read(target, true, crowded)).await? else { return Ok(None) };
                row = whole;
            }
            row.into_snapshot().map(Some)
        })
    }

    fn incumbent<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<Incumbent>> {
        Box::pin(async move {
            let row: Option<IncumbentRow> = self.first(StoreOp::ElectionFacts, facts::read_incumbent(target)).await?;
            row.map(IncumbentRow::into_incumbent).transpose()
        })
    }

    fn primary_cas<'a>(&'a self, proposal: &'a Proposal) -> Answer<'a, CasOutcome> {
        let Proposal { decision, repository, virtual_storage: _, from: _, expected, to, proposer, why, evidence } =
            proposal;
        let call = Statement::new(
            "SELECT quorate_primary_cas($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)::text AS document",
        )
        .text(decision.as_str())
        .bigint(repository.0)
        .optional_bigint(expected.epoch.map(Epoch::to_i64))
        .bigint(expected.era.0)
        .bigint(expected.facts_version.0)
        .bigint(expected.at.0)
        .optional_text(to.as_ref().map(|storage| storage.as_str()))
        .voter(proposer)
        .text(why.as_str())
        .text(evidence.as_str());
        Box::pin(self.written(StoreOp::PrimaryCas, call))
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
        let mut changes = primary_changes::table
            .left_join(decisions::table)
            .filter(primary_changes::repository_id.eq(repository))
            .order(primary_changes::epoch.desc())
            .limit(page_size(limit))
            .select((
                primary_changes::epoch,
                primary_changes::previous,
                primary_changes::current,
                age(primary_changes::at),
                decisions::why.nullable(),
                decisions::supervisor.nullable(),
                decisions::evidence.nullable(),
            ))
            .into_boxed();
        if !until.is_zero() {
            changes = changes.filter(primary_changes::at.le(ago(until)));
        }
        self.load_into::<HistoryRow, _>(StoreOp::PrimaryHistory, changes)
    }

    fn primary_changes<'a>(
        &'a self,
        since: Option<&'a HistoryPosition>,
        limit: u32,
    ) -> Answer<'a, Option<HistoryPage>> {
        Box::pin(async move { self.changes_of_primaries(since, limit).await.map(Some) })
    }
}
