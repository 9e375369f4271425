//! Finds the moves that make no progress, for the mover and for operators.

use super::{Supervisor, planning::Wanted};
use crate::{
    error::Error,
    rules::{
        ids::NodeId,
        inspection::{SlowWork, Stall},
        placement::{
            MoveReason, Stage, Step, StoredMove, Survey,
            failures::{FailedCopies, FailedCopy},
        },
        sidecar::{Condition, Finding},
    },
    store::{UnfinishedCopy, placement::PlacementRecords},
    telemetry,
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

    /// Only its moves record a raised replication factor, so one is rolled back only after its successor is stored. Takes the rollbacks that
    /// must wait out of `steps`, and returns their ids.
    pub(super) async fn retarget_factor_moves(&self, steps: &mut Vec<(StoredMove, Step)>) -> Vec<i64> {
        let needs_successor = |(stored, step): &&(StoredMove, Step)| {
            stored.planned.reason == MoveReason::Factor && !stored.is_cancelled && matches!(step, Step::RollBack(_))
        };
        let mut pending: BTreeSet<i64> = steps.iter().filter(needs_successor).map(|(stored, _)| stored.id).collect();
        if !pending.is_empty()
            && let Err(error) = self.store_successors(&mut pending).await
        {
            telemetry::placement_failed(&error);
            for id in &pending {
                self.inner.placement.failures().record_step(*id, Some(&error));
            }
        }
        steps.retain(|(stored, _)| !pending.contains(&stored.id));
        pending.into_iter().collect()
    }

    /// Removes the moves from `pending` that may be rolled back now. It is idempotent.
    async fn store_successors(&self, pending: &mut BTreeSet<i64>) -> Result<(), Error> {
        let survey = self.survey().await?;
        let mut moves = self.within(self.placement_store()?.moves_next(None, 0)).await?;
        moves.retain(|stored| stored.planned.reason == MoveReason::Factor && !stored.is_cancelled);
        let repositories = moves.iter().map(|stored| stored.planned.repository).collect();
        let mut factors = BTreeMap::new();
        // The last move of a repository leads to the factor that was asked for last.
        for (repository, factor) in self.within(self.placement_store()?.moves_factors(&repositories)).await? {
            factors.insert(repository, u32::try_from(factor).unwrap_or(u32::MAX));
        }

        let mut groups = BTreeMap::<_, BTreeMap<_, _>>::new();
        for stored in moves.iter().filter(|stored| pending.contains(&stored.id) && survey.has_other_target(stored)) {
            let repository = stored.planned.repository;
            if let Some(factor) = factors.get(&repository).filter(|factor| **factor >= stored.planned.copies) {
                groups.entry((&stored.virtual_storage, *factor)).or_default().insert(repository, stored.id);
            }
        }
        *pending = groups.values().flat_map(BTreeMap::values).copied().collect();

        for ((of, factor), ids) in groups {
            let wanted = Wanted {
                factor: Some((ids.keys().copied().collect(), factor)),
                given_up: ids.values().copied().collect(),
                ..Wanted::default()
            };
            let mut successors = self.plan(&survey, of, wanted).await?.0.moves;
            successors.retain(|planned| planned.reason == MoveReason::Factor);
            self.start_moves(of, &successors).await?;
            for id in successors.iter().filter_map(|planned| ids.get(&planned.repository)) {
                pending.remove(id);
            }
        }
        Ok(())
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

    /// The step that `stalled_steps` has found due for some seconds, whatever holds it up.
    pub(super) fn slow_step(&self, stored: &StoredMove) -> Option<SlowWork> {
        let (step, since) = self.inner.placement.failures().due_steps.get(&stored.id).cloned()?;
        let awaited = match step {
            Step::Start(_) => "its start",
            Step::Reclaim => "the end of a deletion on its target",
            Step::Elect => "an election",
            Step::HandOver(_) => "the change of its primary",
            Step::Forget(_) => "the remaining replicas to store their generation",
            Step::Unassign | Step::RollBack(_) | Step::End => "the database to record its next step",
            Step::Wait(_) => return None,
        };
        let path = stored.repository.as_ref()?.relative_path.to_string();
        let age = since.elapsed();
        (age >= Stall::AFTER).then(|| SlowWork { path, work: "move".to_owned(), awaited: awaited.to_owned(), age })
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
        if is_planning {
            stalled.extend_from_slice(&failures.withheld);
        }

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
