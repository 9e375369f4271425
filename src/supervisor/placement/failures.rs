//! Finds the moves that make no progress, for the mover and for operators.

use super::Supervisor;
use crate::{
    error::Error,
    rules::{
        ids::NodeId,
        placement::{
            Stage, Step, StoredMove, Survey,
            failures::{FailedCopies, FailedCopy},
        },
        sidecar::{Condition, Finding},
    },
    store::{UnfinishedCopy, placement::PlacementRecords},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;

/// An import that has run for so long is not one that fails at once. Its move waits for it.
const IMPORT_BEGUN: Duration = Duration::from_secs(2);
/// Failed attempts of a step or a plan after which it is reported. Fewer are usual while a node restarts.
const ATTEMPTS: u32 = 3;
/// How long a step may be due. It is above the pause of a handover that has given way to a long write.
const STEP_WITHIN: Duration = Duration::from_secs(45);
/// How long a step may fail before it is reported. Its first retries follow within milliseconds.
const FAILING_MAX: Duration = Duration::from_secs(3);

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// The copies of running moves that are worth no more waiting. Reads nothing while no move runs.
    pub(super) async fn failing_copies(&self, records: &PlacementRecords) -> Result<FailedCopies, Error> {
        let mut unfinished = Vec::new();
        if records.moves.iter().any(|count| count.has_started) {
            unfinished = self.unfinished_copies(u32::MAX).await?;
            unfinished.retain(|copy| copy.error.is_some());
        }

        let mut copies = FailedCopies::new();
        if !unfinished.is_empty() {
            let started = self.within(self.placement_store()?.moves_next(None, 0)).await?;
            let targets: BTreeSet<_> = started.iter().filter_map(StoredMove::target).collect();
            let reports = self.inner.sidecars.reports();
            for UnfinishedCopy { repository, relative_path, target, attempts, error, .. } in unfinished {
                let is_import = |found: &Finding| {
                    matches!(found.condition, Condition::Importing { .. })
                        && found.age >= IMPORT_BEGUN
                        && found.path == relative_path.as_str()
                };
                let is_importing =
                    matches!(reports.get(&target), Some(Ok(report)) if report.findings.iter().any(is_import));
                let key = (target, repository);
                if targets.contains(&key) && !is_importing {
                    copies.insert(key, FailedCopy { attempts, error: error.unwrap_or_default() });
                }
            }
        }
        let placement = &self.inner.placement;
        Ok(placement.failures().targets.observe(placement.now(), copies))
    }

    /// Why moves do not make the step that is due, by their ids. Only the supervisor with the lease knows the errors.
    pub(super) fn stalled_steps(
        &self,
        survey: &Survey,
        moves: &[StoredMove],
        mover: Option<&str>,
    ) -> BTreeMap<i64, String> {
        let mut failures = self.inner.placement.failures();
        let mut earlier = std::mem::take(&mut failures.due_steps);
        let mut stalled = BTreeMap::new();
        for stored in moves {
            let step = survey.step_of(stored);
            let failed = failures.steps.get(&stored.id).cloned();
            let is_queued = stored.stage == Stage::Waiting && mover.is_some() && failed.is_none();
            if is_queued || matches!(step, Step::Wait(_)) {
                continue;
            }
            let known = earlier.remove(&stored.id).filter(|(known, _)| *known == step);
            let since = known.map_or_else(Instant::now, |(_, since)| since);
            failures.due_steps.insert(stored.id, (step, since));

            let why = match (failed, mover) {
                (Some(failed), _) if failed.attempts >= ATTEMPTS && failed.first.elapsed() >= FAILING_MAX => {
                    format!("its next step has failed {} times: {}", failed.attempts, failed.error)
                }
                _ if since.elapsed() < STEP_WITHIN => continue,
                (_, Some(mover)) => format!("the supervisor {mover} has not made its next step for {STEP_WITHIN:?}"),
                (_, None) => "no supervisor makes moves".to_owned(),
            };
            stalled.insert(stored.id, why);
        }
        stalled
    }

    /// Why moves that are wanted are not planned.
    pub(super) fn stalled_plans(&self, survey: &Survey) -> Vec<String> {
        let placement = &self.inner.placement;
        let is_planning = placement.outlook().needs_plans() && !survey.is_leased_elsewhere;
        let failures = placement.failures();
        let of_plan = failures.plan.iter().filter(|failed| is_planning && failed.attempts >= ATTEMPTS);
        let mut stalled: Vec<_> = of_plan
            .map(|failed| format!("Planning moves has failed {} times: {}", failed.attempts, failed.error))
            .collect();

        let avoided = |(node, _): (NodeId, _)| {
            let (_, FailedCopy { attempts, error }) = failures.targets.of(&node).next()?;
            Some(format!(
                "The rebalancing retries {} later, where a copy has failed {attempts} times: {error}",
                node.storage
            ))
        };
        if survey.settings.rebalance || survey.settings.rebalance_once {
            stalled.extend(survey.each().filter(|(_, node)| node.takes_replicas()).filter_map(avoided));
        }
        stalled
    }
}
