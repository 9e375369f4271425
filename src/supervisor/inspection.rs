//! What operators ask of a supervisor.

use super::{Supervisor, catalog::at_length};
use crate::{
    error::Error,
    rules::{
        election::StorageAttributes,
        health::consensus::{Opinion, recorded_opinion},
        ids::{NodeId, SupervisorName},
        inspection::{ChangeSummary, Placement, WriteDemands},
    },
    store::{InspectionStore, Maintenance, Store, StoreError, SupervisorDetails, VacuumBlocker},
};
use std::{collections::BTreeMap, time::Duration};

const UNSUPPORTED: Error = Error::Unsupported("this store has no `inspection_store`");

/// All supervisors with their votes, and the storages' settings.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The supervisors, in order of name. Includes running Praefects.
    pub supervisors: Vec<SupervisorStatus>,
    /// The storages with settings of their own; the others have the defaults.
    pub storages: BTreeMap<NodeId, StorageAttributes>,
    /// The pause of automatic failover, and the drains that end by themselves.
    pub maintenance: Maintenance,
    /// The write quorums that reports assume.
    pub demands: WriteDemands,
}

/// One supervisor, as recorded in the database.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SupervisorStatus {
    /// Its name.
    pub name: SupervisorName,
    /// Its version; `None` for a Praefect.
    pub version: Option<String>,
    /// Whether its votes count.
    pub is_live: bool,
    /// Why it withholds its votes, as one word; `None` while it votes.
    pub recused: Option<String>,
    /// Time since its last heartbeat; `None` for a Praefect.
    pub heartbeat_age: Option<Duration>,
    /// Its votes about the nodes that it monitors.
    pub votes: BTreeMap<NodeId, NodeVote>,
}

/// One vote.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeVote {
    /// The opinion.
    pub opinion: Opinion,
    /// Why it is not `up`, as one word; `None`: not known.
    pub reason: Option<String>,
}

impl ClusterStatus {
    /// Reads the status from a database, without a supervisor. `None`: the store has no `inspection_store`.
    pub async fn read(store: &dyn Store) -> Result<Option<ClusterStatus>, StoreError> {
        let Some(inspection) = store.inspection_store() else { return Ok(None) };
        let (health, details) = (store.health_facts().await?, inspection.cluster_details().await?);
        let settings = &health.settings.settings;
        let mut supervisors = BTreeMap::new();
        for row in &health.facts.supervisors {
            let known = details.supervisors.iter().find(|known| known.name == row.name);
            let status = SupervisorStatus {
                name: row.name.clone(),
                version: known.and_then(|known| known.version.clone()),
                is_live: row.is_live(settings),
                recused: known.and_then(|known| known.recused.clone()),
                heartbeat_age: Some(Duration::from_micros(u64::try_from(row.heartbeat_age.0).unwrap_or(0))),
                votes: BTreeMap::new(),
            };
            supervisors.insert(row.name.clone(), status);
        }
        for vote in &health.facts.votes {
            let writer = health.facts.supervisors.iter().find(|row| row.name == vote.supervisor);
            let opinion = recorded_opinion(vote, writer);
            let status = supervisors.entry(vote.supervisor.clone()).or_insert_with(|| SupervisorStatus {
                name: vote.supervisor.clone(),
                version: None,
                is_live: false,
                recused: None,
                heartbeat_age: None,
                votes: BTreeMap::new(),
            });
            // A Praefect has no heartbeat. Its stamps say whether it runs.
            status.is_live |= writer.is_none() && opinion != Opinion::None;
            let known = details.supervisors.iter().find(|known| known.name == vote.supervisor);
            let reason = known.and_then(|known: &SupervisorDetails| known.reasons.get(&vote.node).cloned());
            let reason = reason.filter(|_| matches!(opinion, Opinion::Down | Opinion::Misconfigured));
            status.votes.insert(vote.node.clone(), NodeVote { opinion, reason });
        }
        let supervisors = supervisors.into_values().collect();
        let (maintenance, demands) = match store.operation_store() {
            Some(operations) => (operations.maintenance().await?, operations.write_demands().await?),
            None => Default::default(),
        };
        Ok(Some(ClusterStatus { supervisors, storages: details.storages, maintenance, demands }))
    }
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Returns all supervisors with their votes and reasons. Reads the database.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, Error> {
        let mut status = self.within(ClusterStatus::read(self.inner.store.as_ref())).await?.ok_or(UNSUPPORTED)?;
        self.add_own_demands(&mut status.demands);
        self.inner.meter.failover_pause(status.maintenance.pause.as_ref().map(|pause| pause.left));
        Ok(status)
    }

    /// Groups all repositories by primary and up-to-date replicas, for [`availability`] and [`forecast`]. The first call reads
    /// every repository, which takes some seconds for a million; later ones read only those that have changed. With a store of
    /// your own that cannot tell them, each call reads all, and [`Error::Busy`] says that another count runs. Other errors:
    /// those of the database.
    ///
    /// [`availability`]: crate::rules::inspection::availability
    /// [`forecast`]: crate::rules::inspection::forecast
    #[doc(hidden)]
    pub async fn placements(&self) -> Result<Vec<Placement>, Error> {
        let inspection = self.inspection()?;
        if let Some(placements) = self.indexed_placements().await? {
            return Ok(placements);
        }
        let Ok(_permit) = self.inner.counting.try_acquire() else { return Err(Error::Busy) };
        at_length(inspection.placements()).await
    }

    /// Returns the changes of primaries within this time, newest first. A failover of many repositories is one entry.
    #[doc(hidden)]
    pub async fn recent_changes(&self, within: Duration) -> Result<Vec<ChangeSummary>, Error> {
        let read = self.inspection()?.recent_changes(within);
        at_length(read).await
    }

    /// Like [`Supervisor::recent_changes`], for changes at least `until` ago, however many entries that are.
    #[doc(hidden)]
    pub async fn changes_between(&self, within: Duration, until: Duration) -> Result<Vec<ChangeSummary>, Error> {
        let read = self.inspection()?.changes_between(within, until);
        at_length(read).await
    }

    /// Returns the last error of the database; `None` while it answers. Reads memory.
    #[doc(hidden)]
    #[must_use]
    pub fn database_error(&self) -> Option<String> {
        self.inner.shared.complaint.borrow().clone()
    }

    /// Returns the database servers that accept writes although they are out of date, such as a former primary that came
    /// back after a promotion: the reason by address. They are not used. Reads memory.
    #[doc(hidden)]
    #[must_use]
    pub fn outdated_database_servers(&self) -> BTreeMap<String, String> {
        self.inner.store.outdated_servers()
    }

    /// Returns the oldest transaction that keeps the database from removing old versions of rows, if it has been open for at
    /// least `open_for`; some minutes are normal. Until it ends, reads of the database take longer and longer. `None` also
    /// for SQLite.
    #[doc(hidden)]
    pub async fn vacuum_blocker(&self, open_for: Duration) -> Result<Option<VacuumBlocker>, Error> {
        self.within(self.inspection()?.vacuum_blocker(open_for)).await
    }

    pub(super) fn inspection(&self) -> Result<&dyn InspectionStore, Error> {
        self.inner.store.inspection_store().ok_or(UNSUPPORTED)
    }
}
