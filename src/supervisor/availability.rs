//! Whether repositories can be written or read, as all reports say it, and the write quorum that they assume.

use super::Supervisor;
use crate::{
    error::Error,
    rules::{
        election::Target,
        health::Verdict,
        ids::NodeId,
        inspection::{AccessCounts, Assessment, Conditions, Elections, Impact, WriteDemands},
        quorum::WriteQuorum,
    },
};
use std::collections::{BTreeMap, BTreeSet};

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Announces that a router of this supervisor acknowledges writes only with this quorum. The reports of all supervisors then
    /// assume it, instead of [the setting](Supervisor::write_quorum_set). It is stored in the background, and counts until
    /// [15 minutes](crate::rules::inspection::DEMAND_TTL) after this supervisor has stopped. Of several demands the strictest counts.
    #[doc(hidden)]
    pub fn demand_write_quorum(&self, quorum: WriteQuorum) {
        self.inner.shared.demands.send_if_modified(|demands| demands.insert(quorum));
    }

    /// Sets the write quorum that reports assume while no router runs; the default is one copy. Set it to what your writers demand: it
    /// changes no write. Errors: [`Error::StoreUnavailable`], [`Error::Unsupported`] by a store of your own.
    pub async fn write_quorum_set(&self, quorum: WriteQuorum) -> Result<(), Error> {
        let is_stored = self.within(self.operation_store()?.write_demand_set(None, &[quorum].into())).await?;
        if is_stored { Ok(()) } else { Err(Error::Unsupported("this store keeps no write quorum")) }
    }

    /// Returns the write quorums of the cluster's routers, and the setting. Reads the database.
    #[doc(hidden)]
    pub async fn write_demands(&self) -> Result<WriteDemands, Error> {
        let mut demands = match self.inner.store.operation_store() {
            Some(store) => self.within(store.write_demands()).await?,
            None => WriteDemands::default(),
        };
        self.add_own_demands(&mut demands);
        Ok(demands)
    }

    /// This supervisor's demands may not be stored yet.
    pub(super) fn add_own_demands(&self, demands: &mut WriteDemands) {
        let own = self.inner.shared.demands.borrow();
        if !own.is_empty() {
            demands.routers.insert(self.inner.name.clone(), own.clone());
        }
    }

    /// Returns everything beside its own records that decides what clients can do with a repository. Reads the database.
    #[doc(hidden)]
    pub async fn conditions(&self) -> Result<Conditions, Error> {
        let store = &self.inner.store;
        let storages = match store.inspection_store() {
            Some(store) => self.within(store.cluster_details()).await?.storages,
            None => BTreeMap::new(),
        };
        let is_paused = store.operation_store().is_some() && self.maintenance().await?.pause.is_some();
        let demands = self.write_demands().await?;
        let (config, consensus) = (self.config(), self.health_consensus());
        let verdict = |node: &NodeId| consensus.as_ref().map_or(Verdict::Undecided, |known| known.verdict(node));
        let nodes = config.nodes().map(|(node, _)| (node.clone(), verdict(&node)));
        let mut conditions = Conditions::new(nodes, &storages, &self.settings());
        conditions.demands = demands;
        conditions.elections = Elections::of(config.failover.enabled, is_paused);
        conditions.is_database_unusable = self.stale_database().is_some();
        Ok(conditions)
    }

    /// Returns whether a repository can be written or read, and whether it is under-replicated. Elects no primary. Errors:
    /// [`Error::RepositoryNotFound`], and those of the database.
    pub async fn repository_access(&self, target: &Target) -> Result<Assessment, Error> {
        let state = self.repository_state(&self.repository(target).await?.facts).await;
        Ok(self.conditions().await?.assess(&state))
    }

    /// Counts all repositories by whether they can be written or read. Costs as much as [`Supervisor::repositories_count`].
    pub async fn access_counts(&self) -> Result<AccessCounts, Error> {
        let states = self.repository_states().await?;
        Ok(self.conditions().await?.counts(&states))
    }

    /// Predicts what changes if all of these nodes fail at once. Costs as much as [`Supervisor::repositories_count`].
    pub async fn what_if(&self, failing: &BTreeSet<NodeId>) -> Result<Impact, Error> {
        let states = self.repository_states().await?;
        Ok(self.conditions().await?.impact(failing, &states))
    }

    /// Updates the metrics of repositories by access, or removes them if `is_counted` is false or the count fails.
    pub(super) async fn measure_access(&self, is_counted: bool) {
        let read = async { Some((self.repository_states().await.ok()?, self.conditions().await.ok()?)) };
        let read = if is_counted { read.await } else { None };
        for cluster in &self.config().virtual_storages {
            let counts = read.as_ref().map(|(states, conditions)| {
                conditions.counts(states.iter().filter(|(state, _)| state.virtual_storage == cluster.name))
            });
            self.inner.meter.access(&cluster.name, counts.as_ref());
        }
    }
}
