//! Applies another configuration to a running supervisor.
//!
//! Everything that can fail comes first and changes nothing: checks of the configuration, changes that need a restart,
//! and links of new or moved nodes. The second part cannot fail halfway: actors are notified, and one that is being
//! rebuilt uses the new specification. It has its own task, so a caller that stops waiting does not interrupt it.
//!
//! No healthy node loses its votes. A node that stays keeps its actor, probe results and vote, also with a new address,
//! until a probe of the new address says otherwise. Rows of added and removed nodes change under the same incarnation.
//!
//! A removed node loses its repositories only after all supervisors, reloaded one by one, have removed it.

use super::{
    Inner, Supervisor, election,
    health::{
        actors::HealthActors,
        nodes::{self, NodeEntry, OpenedNode},
    },
    heartbeat_problem,
};
use crate::{
    actors::NodeNames,
    config::{Config, ConfigError, NodeConfig, Problem},
    error::Error,
    rules::ids::NodeId,
    store::placement::StoredNode,
    support::blocking,
    telemetry,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::watch;

/// The parts that a reload changes. Locked while it runs.
pub(super) struct Reloadable<C> {
    pub(super) nodes: BTreeMap<NodeId, NodeEntry<C>>,
    /// The nodes known to the elector.
    pub(super) names: watch::Sender<NodeNames>,
    pub(super) health_actors: HealthActors,
    /// The configuration as it was given, and what the database adds to it.
    pub(super) file: Arc<Config>,
    pub(super) stored_nodes: BTreeMap<NodeId, StoredNode>,
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Applies another configuration: nodes may be added, removed, or get another address or token, and intervals,
    /// timeouts and thresholds may change. An added node is probed at once, a removed one loses its votes, and one that
    /// stays keeps its probe results and votes. `docs/reference/configuration.md` lists the keys that can change.
    ///
    /// After [`Error::Config`], which contains all problems, nothing was changed. Other errors: [`Error::Stopped`],
    /// [`Error::Superseded`]. Waits for a reload in progress.
    pub async fn reload(&self, config: Config) -> Result<(), Error> {
        let inner = Arc::clone(&self.inner);
        // All of it goes on if the caller stops waiting.
        let reloading = async move {
            let (config, warnings) = checked(config).await?;
            inner.reload(Some(config), None, warnings).await
        };
        tokio::spawn(reloading).await.map_err(|_| Error::Stopped)?
    }

    /// The configuration of the start or of the last reload, without the nodes that operators have added and removed.
    #[doc(hidden)]
    pub async fn file_config(&self) -> Arc<Config> {
        Arc::clone(&self.inner.reloadable.lock().await.file)
    }

    pub(super) async fn use_stored_nodes(&self, nodes: BTreeMap<NodeId, StoredNode>) -> Result<(), Error> {
        let inner = Arc::clone(&self.inner);
        let reloading = async move { inner.reload(None, Some(nodes), Vec::new()).await };
        self.inner.runtime.spawn(reloading).await.map_err(|_| Error::Stopped)?
    }
}

/// Runs work on another thread that takes long with thousands of nodes. The event loop must go on probing and voting.
pub(super) async fn on_another_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    blocking::elsewhere(work).await.map_err(|_| Error::Stopped)
}

/// Checks a configuration. Returns it with its warnings.
pub(super) async fn checked(config: Config) -> Result<(Config, Vec<Problem>), Error> {
    let check = move || {
        config.validate()?;
        let warnings = config.warnings();
        Ok::<_, ConfigError>((config, warnings))
    };
    Ok(on_another_thread(check).await??)
}

/// The nodes of `new` that `old` does not have, or not with this address and token.
fn changed_nodes(old: &Config, new: &Config) -> Vec<(NodeId, NodeConfig)> {
    let known: BTreeMap<NodeId, &NodeConfig> = old.nodes().collect();
    let is_changed = |(node, config): &(NodeId, &NodeConfig)| known.get(node) != Some(config);
    new.nodes().filter(is_changed).map(|(node, config)| (node, config.clone())).collect()
}

impl<C: Clone + Send + Sync + 'static> Inner<C> {
    /// What is `None` stays.
    async fn reload(
        &self,
        file: Option<Config>,
        stored_nodes: Option<BTreeMap<NodeId, StoredNode>>,
        warnings: Vec<Problem>,
    ) -> Result<(), Error> {
        let mut parts = self.reloadable.lock().await;
        if let Some(end) = *self.shared.ended.borrow() {
            return Err(super::stop::ended_error(end));
        }
        let current = Arc::clone(&self.config.borrow());
        let is_new_file = file.is_some();
        let file = file.map_or_else(|| Arc::clone(&parts.file), Arc::new);
        let stored_nodes = stored_nodes.unwrap_or_else(|| parts.stored_nodes.clone());
        let compare = move || {
            let config = file.with_nodes(&stored_nodes);
            (current.not_live(&config), changed_nodes(&current, &config), config, (file, stored_nodes))
        };
        let (mut problems, changed, config, sources) = on_another_thread(compare).await?;
        if is_new_file {
            problems.extend(sources.0.excessive_factors(&config));
        }
        problems.extend(heartbeat_problem(config.heartbeat, &self.shared.settings.borrow().settings));
        let changed = changed.iter().map(|(node, config)| (node.clone(), config));
        let opened = match nodes::open(self.transport.as_ref(), changed) {
            Ok(opened) => opened,
            Err(error) => {
                problems.extend(error.problems);
                Vec::new()
            }
        };
        if !problems.is_empty() {
            return Err(ConfigError { problems }.into());
        }
        telemetry::config_warnings(warnings);
        (parts.file, parts.stored_nodes) = sources;
        self.apply(&mut parts, config, opened).await
    }

    async fn apply(&self, parts: &mut Reloadable<C>, config: Config, opened: Vec<OpenedNode<C>>) -> Result<(), Error> {
        let order: Vec<NodeId> = config.nodes().map(|(node, _)| node).collect();
        let update =
            parts.health_actors.update_config(&config, &order, opened.iter().map(OpenedNode::source).collect());
        let mut opened: BTreeMap<NodeId, _> = opened.into_iter().map(|one| (one.node.clone(), one)).collect();
        let mut previous = std::mem::take(&mut parts.nodes);
        for node in &order {
            let entry = match (previous.remove(node), opened.remove(node)) {
                (Some(mut entry), moved) => {
                    entry.change(&config, moved);
                    entry
                }
                (None, Some(added)) => NodeEntry::new(added, &config, &self.shared, &parts.health_actors),
                (None, None) => continue,
            };
            parts.nodes.insert(node.clone(), entry);
        }
        let removed: BTreeSet<NodeId> = previous.into_keys().collect();
        parts.names.send_replace(election::nodes_by_virtual_storage(&config));
        self.nodes.send_replace(nodes::list(&order, &parts.nodes));
        self.config.send_replace(Arc::new(config));
        update.send(&self.guardian).await?;
        self.log_remaining_replicas(removed);
        Ok(())
    }

    /// Logs the replicas that are still recorded for removed nodes. The reload does not wait for this.
    fn log_remaining_replicas(&self, removed: BTreeSet<NodeId>) {
        if removed.is_empty() {
            return;
        }
        let store = Arc::clone(&self.store);
        tokio::spawn(async move {
            match store.storages_recorded().await {
                Ok(recorded) => {
                    let remaining = recorded.iter().filter(|recorded| removed.contains(&recorded.node));
                    remaining.for_each(|recorded| telemetry::node_removed(&recorded.node, recorded));
                }
                Err(error) => telemetry::recorded_unknown(&error),
            }
        });
    }
}
