//! Holds changes of replicas back while the database may be an older one, by the rule of `rules::placement::uncompared`.

use super::Supervisor;
use crate::{
    error::Error,
    rules::{
        election::ElectionFacts,
        ids::{NodeId, RepositoryId, Storage, VirtualStorage},
        placement::{Delay, Move, Survey, uncompared::Uncompared},
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, timeout_at};

/// How long a change waits for the comparison of a node that is up. It usually takes milliseconds.
const COMPARISON_WAIT: Duration = Duration::from_secs(2);

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// `None`, without a query, if all nodes of this virtual storage were compared.
    pub(super) async fn uncompared(&self, of: &VirtualStorage) -> Result<Option<Uncompared>, Error> {
        let mut storages = self.configured(of);
        storages.retain(|storage| !self.inner.shared.is_compared(&NodeId::new(of.clone(), storage.clone())));
        if storages.is_empty() {
            return Ok(None);
        }
        let demands = self.write_demands().await?;
        let has_demands = !demands.routers.is_empty() || demands.setting.is_some();
        Ok(Some(Uncompared { storages, quorums: if has_demands { demands.in_force() } else { BTreeSet::new() } }))
    }

    /// Fails with [`Error::Uncompared`] unless the replicas of this repository may change.
    pub(in crate::supervisor) async fn ensure_compared(&self, facts: &ElectionFacts) -> Result<(), Error> {
        let shared = &self.inner.shared;
        if self.has_fences() && *shared.era.borrow() != Some(facts.era) {
            self.epochs_given().await?;
        }
        let replicas = self.replica_set(facts);
        let members = replicas.hosts().filter(|host| !replicas.learners().contains(*host)).cloned().collect();

        let deadline = Instant::now() + COMPARISON_WAIT;
        let mut comparisons = shared.compared_in.subscribe();
        let is_up = |storage: &Storage| {
            shared.local.borrow().contains(&NodeId::new(facts.virtual_storage.clone(), storage.clone()))
        };
        while let Some(uncompared) = self.uncompared(&facts.virtual_storage).await?
            && let Some(awaited) = uncompared.awaited(&members, &facts.up_to_date(), &intact(facts))
        {
            if !awaited.iter().any(is_up) || timeout_at(deadline, comparisons.changed()).await.is_err() {
                return Err(Error::Uncompared(awaited));
            }
            // The comparison may have found the database stale, or corrected what the caller has decided on.
            self.ensure_database_current()?;
            if self.replica_facts(facts.repository).await?.facts.up_to_date() != facts.up_to_date() {
                return Err(Error::Contended);
            }
        }
        Ok(())
    }

    /// The same by id. Reads nothing in a cluster without fences.
    pub(in crate::supervisor) async fn ensure_compared_by_id(&self, repository: RepositoryId) -> Result<(), Error> {
        if !self.has_fences() {
            return Ok(());
        }
        self.ensure_compared(&self.replica_facts(repository).await?.facts).await
    }

    /// The same for a catch-up. A learner or an empty disk could complete the write quorum of a lagging primary, and an uncompared replica
    /// may be the one that has the forgotten writes.
    pub(in crate::supervisor) async fn ensure_may_catch_up(
        &self,
        facts: &ElectionFacts,
        target: &NodeId,
    ) -> Result<(), Error> {
        if intact(facts).contains(&target.storage) && self.inner.shared.is_compared(target) {
            return Ok(());
        }
        self.ensure_compared(facts).await
    }

    /// Whether every node was compared with the database as it is now.
    pub(super) async fn are_all_compared(&self) -> Result<bool, Error> {
        if self.has_fences() {
            self.epochs_given().await?;
        }
        Ok(self.nodes().iter().all(|node| self.inner.shared.is_compared(node.node())))
    }

    /// Takes the moves that would wait out of a plan, because they would keep later ones from starting. Returns why, if there are any.
    pub(super) async fn withhold_moves(
        &self,
        survey: &Survey,
        of: &VirtualStorage,
        moves: &mut Vec<Move>,
    ) -> Result<Option<String>, Error> {
        if moves.is_empty() || !survey.uncompared.contains_key(of) {
            return Ok(None);
        }
        let moving: BTreeSet<RepositoryId> = moves.iter().map(|planned| planned.repository).collect();
        let survey = survey.clone();
        let of = of.clone();
        let waiting = self.with_index(move |index| {
            let states = index.repositories_of(&of).filter(|(id, _)| moving.contains(id));
            states
                .filter_map(|(id, state)| Some((id, survey.awaited(&of, state.assigned(), &state.up_to_date)?)))
                .collect()
        });
        let mut waiting: BTreeMap<RepositoryId, Vec<Storage>> = waiting.await?;
        moves.retain(|planned| !waiting.contains_key(&planned.repository));

        let Some((first, awaited)) = waiting.pop_first() else { return Ok(None) };
        let path = self.replica_facts(first).await?.facts.relative_path;
        let more = if waiting.is_empty() { String::new() } else { format!(", nor of {} more", waiting.len()) };
        Ok(Some(format!("No replica of {path} moves{more}: {}", Delay::Uncompared(awaited))))
    }

    fn has_fences(&self) -> bool {
        !self.inner.shared.epoch_logs.recorded.borrow().is_empty()
    }
}

/// The replicas that are not recorded as lost.
fn intact(facts: &ElectionFacts) -> BTreeSet<Storage> {
    facts.replicas.iter().filter(|replica| replica.generation.0 >= 0).map(|replica| replica.storage.clone()).collect()
}
