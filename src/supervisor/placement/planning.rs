//! Collects the facts for a plan, and stores its moves.

use super::{PlacementError, Supervisor, Survey};
use crate::{
    error::Error,
    rules::{
        election::{Target, assignment},
        ids::{NodeId, RepositoryId, Storage, VirtualStorage},
        placement::{
            Delay, Goal, Move, MoveReason, MovingRepository, PlacementFacts, Plan, Stage, Step, StoredMove, Unplaced,
            next_step, plan,
        },
    },
    supervisor::catalog::at_length,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::timeout;

/// How long a single move waits for its size. Any node can delay that.
const SIZE_WAIT: Duration = Duration::from_secs(1);
/// Number of moves that are stored in one transaction.
const BATCH: usize = 1_000;

/// An owned [`Goal`].
#[derive(Default)]
pub(super) struct Wanted {
    pub(super) rebuild: bool,
    pub(super) rebalance: bool,
    pub(super) factor: Option<(BTreeSet<RepositoryId>, u32)>,
    /// The ids of running moves that count as rolled back.
    pub(super) given_up: BTreeSet<i64>,
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Returns the moves that would empty a node. Changes nothing. Errors: [`PlacementError::Refused`] if a replica would have no place,
    /// [`Error::NodeNotFound`], and those of [`Supervisor::placement_settings_update`].
    pub async fn plan_decommission(&self, node: &NodeId) -> Result<Plan, PlacementError> {
        let mut survey = self.survey().await?;
        self.ensure_known_storage(node).await?;
        let nodes = survey.nodes.get_mut(&node.virtual_storage).ok_or_else(|| Error::NodeNotFound(node.clone()))?;
        nodes.entry(node.storage.clone()).or_default().is_leaving = true;
        let staying = nodes.values().filter(|other| !other.is_leaving).count();
        let (config, is_own) = (self.config(), |from: &Option<Storage>| from.as_ref() == Some(&node.storage));
        let of = config.virtual_storages.iter().filter(|of| of.name == node.virtual_storage);
        let needed = of.map(|of| of.default_replication_factor).fold(1, u32::max);
        if staying < needed as usize {
            return Err(PlacementError::Refused(format!(
                "too few nodes: {staying} would stay, and new repositories need {needed}"
            )));
        }
        let (mut planned, _) = self.plan(&survey, &node.virtual_storage, Wanted::default()).await?;
        self.ensure_placed(&planned).await?;
        planned.moves.retain(|one| is_own(&one.from));
        Ok(planned)
    }

    /// Returns the moves that a rebalancing would make now. Start one with [`PlacementSettings::rebalance_once`]. Changes nothing.
    ///
    /// [`PlacementSettings::rebalance_once`]: crate::rules::placement::PlacementSettings::rebalance_once
    #[doc(hidden)]
    pub async fn plan_rebalance(&self, of: &VirtualStorage) -> Result<Plan, PlacementError> {
        let (mut planned, unmeasured) =
            self.plan(&self.survey().await?, of, Wanted { rebalance: true, ..Wanted::default() }).await?;
        planned.moves.retain(|one| MoveReason::REBALANCING.contains(&one.reason));
        unmeasured.map_or(Ok(planned), |error| Err(error.into()))
    }

    /// Returns the moves that give these repositories so many replicas, for [`Supervisor::start_moves`]. Changes nothing. Errors:
    /// [`PlacementError::Refused`] if a replica would have no place, [`Error::ReplicationFactor`].
    pub async fn plan_replication_factor(
        &self,
        of: &VirtualStorage,
        repositories: BTreeSet<RepositoryId>,
        factor: u32,
    ) -> Result<Plan, PlacementError> {
        let survey = self.survey().await?;
        survey.of(of)?;
        assignment::plan(factor, &self.configured(of), &BTreeSet::new(), None, 0).map_err(Error::from)?;
        let (mut planned, _) =
            self.plan(&survey, of, Wanted { factor: Some((repositories, factor)), ..Wanted::default() }).await?;
        self.ensure_placed(&planned).await?;
        planned.moves.retain(|one| one.reason == MoveReason::Factor);
        let withheld = self.withhold_moves(&survey, of, &mut planned.moves).await?;
        withheld.map_or(Ok(planned), |why| Err(PlacementError::Refused(why)))
    }

    /// Returns the move of one replica, for [`Supervisor::start_moves`]. Changes nothing. Errors: [`PlacementError::Refused`] if it could
    /// not start now, [`Error::Uncompared`], [`Error::RepositoryNotFound`], [`Error::NodeNotFound`].
    pub async fn plan_move(&self, target: &Target, from: &Storage, to: &Storage) -> Result<Move, PlacementError> {
        let (survey, facts) = (self.survey().await?, self.repository(target).await?.facts);
        let (nodes, path) = (survey.of(&facts.virtual_storage)?, &facts.relative_path);
        let id = NodeId::new(facts.virtual_storage.clone(), to.clone());
        let node = nodes.get(to).ok_or_else(|| Error::NodeNotFound(id.clone()))?;
        let assigned: BTreeSet<Storage> = facts.assignments.iter().cloned().collect();
        let hosts = if assigned.is_empty() { self.configured(&facts.virtual_storage) } else { assigned.clone() };
        let names = hosts.iter().map(Storage::as_str).collect::<Vec<_>>().join(", ");
        let refused = |why: String| Err(PlacementError::Refused(why));
        if !hosts.contains(from) {
            return refused(format!("{path} has no replica on {from}: it is on {names}"));
        } else if hosts.contains(to) {
            return refused(format!("{path} has a replica on {to} already: it is on {names}"));
        } else if node.is_leaving {
            return refused(format!("{to} is being decommissioned"));
        } else if let Some(why) = self.inner.sidecars.failure(&id).filter(|_| node.is_up) {
            return refused(Error::Sidecar { storage: id.storage, why }.to_string());
        } else if !facts.up_to_date().iter().any(|source| nodes.get(source).is_some_and(|node| node.is_up)) {
            return refused(Delay::NoSource.to_string());
        }
        self.ensure_compared(&facts).await?;
        let sizes = timeout(SIZE_WAIT, self.sizes(&facts.virtual_storage)).await.ok().and_then(Result::ok);
        let bytes = sizes.and_then(|mut all| all.remove(&facts.repository)).unwrap_or(0);
        let (repository, copies) = (facts.repository, u32::try_from(hosts.len()).unwrap_or(u32::MAX));
        let planned = Move {
            repository,
            from: Some(from.clone()),
            to: Some(to.clone()),
            reason: MoveReason::Operator,
            bytes,
            copies,
        };
        let (relative_path, up_to_date) = (path.clone(), facts.up_to_date());
        let stored = StoredMove {
            id: 0,
            virtual_storage: facts.virtual_storage.clone(),
            planned,
            stage: Stage::Waiting,
            is_cancelled: false,
            has_deletion: false,
            age: Duration::ZERO,
            repository: Some(MovingRepository { relative_path, generation: None, fence: None, up_to_date, assigned }),
        };
        let step = next_step(&stored, nodes, survey.settings.watermark);
        if let Step::Wait(why) = step {
            return refused(why.to_string());
        }
        if step == Step::End { refused(Delay::Down(to.clone()).to_string()) } else { Ok(stored.planned) }
    }

    /// Stores planned moves, instead of the waiting ones with the same repository and reason. Any supervisor with a
    /// [mover](Supervisor::start_mover) makes them.
    pub async fn start_moves(&self, of: &VirtualStorage, moves: &[Move]) -> Result<(), Error> {
        self.ensure_database_current()?;
        let (store, mut rest) = (self.placement_store()?, moves);
        while let Some(last) = rest.get(BATCH.min(rest.len()).wrapping_sub(1)) {
            // The next batch would replace the moves of a repository that is in both.
            let more = rest.iter().skip(BATCH).take_while(|one| one.repository == last.repository).count();
            let batch;
            (batch, rest) = rest.split_at(BATCH.min(rest.len()) + more);
            self.within(store.moves_add(of, batch)).await?;
        }
        self.read_placement().await.map(drop)
    }

    /// Gives up the moves that operators have asked for, and a single rebalancing. Those that still copy are rolled back. Returns their
    /// number. Rebuilds and decommissions go on.
    pub async fn cancel_moves(&self) -> Result<u64, Error> {
        self.placement_settings_update(|settings| settings.rebalance_once = false).await?;
        let reasons = [&MoveReason::REBALANCING[..], &[MoveReason::Operator, MoveReason::Factor]].concat();
        at_length(self.placement_store()?.moves_cancel(&reasons, None, true)).await
    }

    /// If a node that knows sizes does not tell them, nothing is rebalanced, and the error is returned beside the plan. By count, the same
    /// replicas would go elsewhere.
    pub(super) async fn plan(
        &self,
        survey: &Survey,
        of: &VirtualStorage,
        wanted: Wanted,
    ) -> Result<(Plan, Option<Error>), Error> {
        let (nodes, watermark) = (survey.of(of)?.clone(), survey.settings.watermark);
        let (sizes, unmeasured) =
            self.sizes(of).await.map_or_else(|error| (BTreeMap::new(), Some(error)), |sizes| (sizes, None));
        // Before the repositories, so that a move which ends in between is not missing from both.
        let started = self.within(self.placement_store()?.moves_next(None, 0)).await?;
        let outcome = |StoredMove { id, planned, .. }| match planned.to {
            Some(to) if wanted.given_up.contains(&id) => Move { from: Some(to), to: None, ..planned },
            _ => planned,
        };
        let running: Vec<Move> = started.into_iter().filter(|one| !one.is_cancelled).map(outcome).collect();
        let (of, rebalance) = (of.clone(), wanted.rebalance && unmeasured.is_none());
        let planned = self.with_index(move |index| {
            let facts = PlacementFacts { nodes: &nodes, watermark, sizes: &sizes, running: &running };
            let factor = wanted.factor.as_ref().map(|(chosen, factor)| (chosen, *factor));
            plan(facts, Goal { rebuild: wanted.rebuild, rebalance, factor }, index.repositories_of(&of))
        });
        Ok((planned.await?, unmeasured))
    }

    async fn ensure_placed(&self, planned: &Plan) -> Result<(), PlacementError> {
        let Some(Unplaced { repository, from, obstacle }) = planned.named.first() else { return Ok(()) };
        let path = self.repository(&Target::Id(*repository)).await?.facts.relative_path;
        let which = from
            .as_ref()
            .map_or_else(|| format!("a new replica of {path}"), |from| format!("the replica of {path} on {from}"));
        let more =
            if planned.unplaced > 1 { format!(", nor for {} more", planned.unplaced - 1) } else { String::new() };
        Err(PlacementError::Refused(format!("there is no place for {which}{more}: {obstacle}")))
    }
}
