//! Rebuilds a lost database from the sidecars, without a running supervisor.
//!
//! 1. Each node is fenced: it takes the cluster id of the new database, which excludes all supervisors and routers of the lost one, and
//!    serves nobody, even after a restart.
//! 2. The nodes are read again, since writes may have gone on until then.
//! 3. The records are written.
//! 4. The nodes are released.
//!
//! So no node serves while the records are incomplete, and an interrupted recovery finds the same data again. A later run adds the nodes
//! that were down, and leaves those alone that serve already.

mod nodes;
mod plan;
mod records;

pub use super::sidecars::UnrecoveredSearch;
pub use plan::{RecoveryNote, RecoveryReport};

use super::{ClusterStatus, Supervisor, open, settings::load_or_seed_settings};
use crate::{
    config::Config,
    error::Error,
    rules::{
        epoch::Era,
        ids::{ClusterId, NodeId},
        quorum::WriteQuorum,
        recovery::{RecoveryStep, list},
        sidecar::ToSidecar,
    },
    store::{Store, StoreError, placement::NodeState},
};
use nodes::{Caller, Survey};
use records::Records;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// The pause between two looks for supervisors that still run.
const POLL: Duration = Duration::from_millis(500);

/// What an operator knows beyond the configuration.
#[derive(Debug, Clone)]
pub struct RecoveryOptions {
    /// Of nodes that are not in the configuration.
    pub addresses: BTreeMap<NodeId, String>,
    /// Nodes whose data is gone for good.
    pub without: BTreeSet<NodeId>,
    /// That of the routers.
    pub quorum: WriteQuorum,
}

/// Why a recovery has not ended.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// It would not be safe.
    #[error("{0}")]
    Refused(String),
    /// A node has failed.
    #[error("{0}: {1}")]
    Node(NodeId, String),
    /// The database has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The configuration or the database cannot be used.
    #[error(transparent)]
    Setup(#[from] Error),
}

/// A recovery that is planned, and has changed no node.
pub struct Recovery<'a> {
    config: &'a Config,
    records: Records<'a>,
    caller: Caller,
    survey: Survey,
    quorum: WriteQuorum,
}

impl<'a> Recovery<'a> {
    /// Reads the nodes. The database only gets its settings, as by a supervisor's first start.
    pub async fn plan(
        config: &'a Config,
        store: &'a dyn Store,
        options: &RecoveryOptions,
    ) -> Result<(Self, RecoveryReport), RecoveryError> {
        let records = Records::of(store)?;
        let stored = load_or_seed_settings(config, store).await?;
        let stored_nodes = Supervisor::<()>::stored_placement(store).await?.nodes;
        let caller = Caller {
            transport: open::transport(config).map_err(Error::from)?,
            config: config.with_nodes(&stored_nodes),
            cluster: stored.cluster,
        };
        let mut given_up = records.given_up().await?;
        given_up.extend(options.without.iter().cloned());
        given_up
            .extend(stored_nodes.into_iter().filter(|(_, node)| node.state == NodeState::Removed).map(|(id, _)| id));

        // A supervisor that was just killed still counts as running.
        let deadline = Instant::now() + stored.settings.voter_ttl.max(ToSidecar::SILENCE_MAX) + POLL;
        let survey = loop {
            let is_last = Instant::now() >= deadline;
            let survey = caller.survey(&options.addresses, &given_up).await;
            check_clusters(&survey, &caller.cluster)?;
            match running_supervisors(&survey, &caller.cluster, store).await? {
                None => break survey,
                Some(why) if is_last => return Err(RecoveryError::Refused(why)),
                Some(_) => sleep(POLL).await,
            }
        };
        if let Some(node) = options.without.iter().find(|node| !survey.addresses.contains_key(*node)) {
            let known = list(survey.addresses.keys());
            return Err(RecoveryError::Refused(format!("{node} cannot be given up: the nodes are {known}")));
        }
        let has_begun = survey.nodes.values().any(|node| node.account.seal_of(&caller.cluster).is_some());
        if !has_begun && !store.repositories_count(&BTreeSet::new()).await?.is_empty() {
            let why = "the database has repositories of its own: recover into an empty one";
            return Err(RecoveryError::Refused(why.to_owned()));
        }

        let recovery = Self { config, records, caller, survey, quorum: options.quorum };
        let report = recovery.decide().await?.report;
        Ok((recovery, report))
    }

    /// Carries it out. After an error nodes may be fenced: plan and run it again.
    pub async fn run(mut self, why: &str) -> Result<RecoveryReport, RecoveryError> {
        let cluster = self.caller.cluster.clone();
        let joining: BTreeSet<NodeId> = self.survey.joining(&cluster).map(|(node, _)| node.clone()).collect();

        // With the nodes on record as sidecars, a supervisor that is started too early creates no repository.
        let era = self.raise_era(why).await?;
        self.records.add_nodes(self.config, &self.survey).await?;
        self.caller.command(&self.survey, &joining, RecoveryStep::Fence(era)).await?;

        let fenced = self.caller.command(&self.survey, &joining, RecoveryStep::Read).await?;
        if let Some((node, _)) = fenced.iter().find(|(_, node)| node.account.seal_of(&cluster).is_none()) {
            return Err(RecoveryError::Node(node.clone(), "another recovery has taken it over".to_owned()));
        }
        self.survey.nodes.extend(fenced);
        let era = self.raise_era(why).await?;

        let plan = self.decide().await?;
        self.records.reserve_ids(&self.survey, &joining).await?;
        self.records.add_repositories(&plan.repositories).await?;
        self.records.add_lagging(self.config, &self.survey, &joining, &plan.repositories).await?;
        self.records.give_up(self.config, &self.survey, era).await?;

        self.caller.command(&self.survey, &joining, RecoveryStep::Release(era)).await?;
        Ok(plan.report)
    }

    async fn decide(&self) -> Result<plan::Plan, RecoveryError> {
        let recorded = self.records.repositories(self.config).await?;
        Ok(plan::plan(self.config, &self.caller.cluster, &self.survey, &recorded, self.quorum))
    }

    /// Returns an era above all epochs of the lost database.
    async fn raise_era(&self, why: &str) -> Result<Era, RecoveryError> {
        let store = self.records.store;
        let epochs = self.survey.joining(&self.caller.cluster).flat_map(|(_, node)| {
            node.replicas.values().map(|replica| replica.claim.epoch).chain(node.account.highest)
        });
        let highest = epochs.max();
        let mut era = store.epochs_given().await?.era;
        // A call changes nothing if another era has begun since `era` was read.
        while highest.is_some_and(|highest| highest.era() >= era) {
            era = store.era_raise(era, highest, why).await?;
        }
        Ok(era)
    }
}

/// The nodes must come from one cluster, which is not the database's own.
fn check_clusters(survey: &Survey, cluster: &ClusterId) -> Result<(), RecoveryError> {
    let accounts = || survey.nodes.values().map(|node| &node.account);
    let foreign: BTreeSet<ClusterId> =
        accounts().filter_map(|account| account.cluster.clone()).filter(|own| own != cluster).collect();
    let mut sealed = accounts().filter(|account| account.seal_of(cluster).is_some()).peekable();
    let has_begun = sealed.peek().is_some();
    let is_one_cluster = match has_begun {
        true => foreign.is_subset(&sealed.flat_map(|account| account.clusters()).collect()),
        false => accounts().any(|account| foreign.is_subset(&account.clusters())),
    };

    let why = if survey.nodes.is_empty() {
        format!("no sidecar responds: {}", list(survey.silent.iter().map(|(node, why)| format!("{node} ({why})"))))
    } else if foreign.is_empty() && !has_begun {
        "no node belongs to another database. After the restore of a backup run `quorate repair`".to_owned()
    } else if !is_one_cluster {
        let nodes =
            survey.nodes.iter().filter_map(|(id, node)| Some(format!("{id} to {}", node.account.cluster.as_ref()?)));
        format!("the nodes belong to different clusters, so check their addresses: {}", list(nodes))
    } else {
        return Ok(());
    };
    Err(RecoveryError::Refused(why))
}

/// Why a supervisor must be stopped first.
async fn running_supervisors(
    survey: &Survey,
    cluster: &ClusterId,
    store: &dyn Store,
) -> Result<Option<String>, RecoveryError> {
    if let Some((node, _)) = survey.joining(cluster).find(|(_, node)| node.account.is_supervised) {
        return Ok(Some(format!(
            "a supervisor with a working database watches {node}: check `database.url`, or stop that supervisor"
        )));
    }
    if survey.nodes.values().any(|node| node.account.seal_of(cluster).is_some_and(|seal| seal.is_released)) {
        return Ok(None);
    }
    // Its router could create repositories at the paths that are about to be recovered.
    let supervisors = ClusterStatus::read(store).await?.into_iter().flat_map(|status| status.supervisors);
    let live = list(supervisors.filter(|supervisor| supervisor.is_live).map(|supervisor| supervisor.name));
    Ok((!live.is_empty()).then(|| format!("stop the supervisors of the new database first: {live}")))
}
