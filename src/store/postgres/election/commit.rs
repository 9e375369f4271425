//! Group commit of elections.

use crate::rules::epoch::Epoch;
use crate::store::{
    CasOutcome, Proposal, StoreError, StoreOp,
    postgres::{PostgresStore, groups::Groups, json},
    statement::Statement,
};
use serde::Deserialize;
use serde_json::Value;

pub(in crate::store::postgres) type ElectionGroups = Groups<Value, CasOutcome, 256, 1>;

pub(in crate::store::postgres) const ELECT: &str = "SELECT quorate_primaries_cas($1::jsonb)::text AS document";

#[derive(Deserialize)]
struct Committed {
    /// Empty if a repository of the group is locked.
    results: Vec<CasOutcome>,
}

impl PostgresStore {
    pub(super) async fn commit_election(&self, proposal: &Proposal) -> Result<CasOutcome, StoreError> {
        let Proposal { decision, repository, virtual_storage: _, from: _, expected, to, proposer, why, evidence } =
            proposal;
        let parameters = serde_json::json!({
            "proposed": decision.as_str(),
            "repository": repository.0,
            "seen_epoch": expected.epoch.map(Epoch::to_i64),
            "seen_era": expected.era.0,
            "seen_facts": expected.facts_version.0,
            "seen_at": expected.at.0,
            "elected": to,
            "proposer": proposer.name,
            "own": proposer.incarnation.0,
            "reason": why,
            "votes_and_candidates": evidence,
        });
        if let Some(outcome) = self.groups.elections.run(parameters, |group| self.commit_elections(group)).await? {
            return Ok(outcome);
        }

        // Waits for the repository's lock, and finds the decision if the group has committed it after all.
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
        self.written(StoreOp::PrimaryCas, call).await
    }

    async fn commit_elections(&self, proposals: Vec<Value>) -> Result<Vec<CasOutcome>, StoreError> {
        let op = StoreOp::PrimaryCas;
        let committed: Committed = self.written(op, Statement::new(ELECT).text(json(op, &proposals)?)).await?;
        Ok(committed.results)
    }
}
