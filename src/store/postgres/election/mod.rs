//! Facts and commits of elections.

pub(super) mod commit;
pub(super) mod facts;
mod history;
mod incumbent;
pub(super) mod shards;

use super::{
    PostgresStore,
    dsl::{age, ago},
    schema::{decisions, primary_changes},
};
use crate::rules::{
    election::Incumbent,
    ids::{RepositoryId, Voter},
};
use crate::store::{
    Answer, CasOutcome, ElectionSnapshot, ElectionStore, FailoverPause, HistoryPage, HistoryPosition, PrimaryChange,
    Proposal, StoreOp, Target,
    models::{HistoryRow, page_size},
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
            let read = |members| {
                let groups = if members { &self.groups.facts_with_members } else { &self.groups.facts };
                self.read_about::<FactsRow>(op, groups, facts::all(members, crowded), target)
            };
            let Some(mut row) = read(asked).await? else {
                return Ok(None);
            };
            let needed = row.needs_members();
            if needed != asked {
                self.counts_members.store(needed, Ordering::Relaxed);
            }
            if needed && !asked {
                // The policy has just become `half`, or this is the first read: read again, so that all facts come from
                // one snapshot.
                let Some(whole) = read(true).await? else { return Ok(None) };
                row = whole;
            }
            row.into_snapshot().map(Some)
        })
    }

    fn replica_facts<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<ElectionSnapshot>> {
        Box::pin(async move {
            let groups = &self.groups.facts_without_votes;
            let row = self.read_about(StoreOp::ElectionFacts, groups, facts::WITHOUT_VOTES, target).await?;
            row.map(FactsRow::into_snapshot).transpose()
        })
    }

    fn incumbent<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<Incumbent>> {
        Box::pin(async move {
            let row =
                self.read_about(StoreOp::ElectionFacts, &self.groups.incumbents, facts::INCUMBENT, target).await?;
            row.map(IncumbentRow::into_incumbent).transpose()
        })
    }

    fn primary_cas<'a>(&'a self, proposal: &'a Proposal) -> Answer<'a, CasOutcome> {
        Box::pin(self.commit_election(proposal))
    }

    fn warm_up<'a>(&'a self, voter: &'a Voter) -> Answer<'a, ()> {
        Box::pin(self.warm_up_connections(voter))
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
