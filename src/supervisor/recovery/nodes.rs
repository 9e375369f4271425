//! Finds and calls the sidecars.

use super::RecoveryError;
use crate::{
    config::Config,
    rules::{
        backoff::Backoff,
        ids::{ClusterId, NodeId},
        recovery::{NodeAccount, RecoveryCall, RecoveryReply, RecoveryStep, ReplicaAccount},
    },
    transport::{NodeAddress, Transport as _, grpc::GrpcTransport},
};
use futures_util::{StreamExt as _, future::join_all};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// Maximum time for each message of a sidecar.
const SILENCE_MAX: Duration = Duration::from_secs(20);
const ATTEMPTS: u32 = 4;
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// All that one sidecar has reported.
pub(super) struct NodeData {
    pub(super) account: NodeAccount,
    pub(super) replicas: BTreeMap<String, ReplicaAccount>,
    pub(super) unlogged: Vec<String>,
}

#[derive(Default)]
pub(super) struct Survey {
    /// Every node that the configuration, the operator or a sidecar knows.
    pub(super) addresses: BTreeMap<NodeId, Option<String>>,
    /// Those that have responded.
    pub(super) nodes: BTreeMap<NodeId, NodeData>,
    /// The others, each with the reason.
    pub(super) silent: BTreeMap<NodeId, String>,
    pub(super) given_up: BTreeSet<NodeId>,
}

impl Survey {
    /// The responding nodes that do not serve this cluster yet.
    pub(super) fn joining(&self, cluster: &ClusterId) -> impl Iterator<Item = (&NodeId, &NodeData)> {
        self.nodes.iter().filter(|(_, node)| !node.account.serves(cluster))
    }

    /// The silent nodes that may return.
    pub(super) fn missing(&self) -> impl Iterator<Item = (&NodeId, &String)> {
        self.silent.iter().filter(|(node, _)| !self.given_up.contains(*node))
    }

    pub(super) fn address(&self, node: &NodeId) -> Option<&str> {
        self.addresses.get(node)?.as_deref()
    }
}

pub(super) struct Caller {
    pub(super) transport: GrpcTransport,
    /// With the nodes that are stored in the database.
    pub(super) config: Config,
    pub(super) cluster: ClusterId,
}

impl Caller {
    /// Reads the configured nodes, those with these addresses, and all that any of them knows.
    pub(super) async fn survey(&self, addresses: &BTreeMap<NodeId, String>, given_up: &BTreeSet<NodeId>) -> Survey {
        let configured = self.config.nodes().map(|(node, config)| (node, config.address.clone()));
        let mut survey = Survey {
            addresses: configured.chain(addresses.clone()).map(|(node, address)| (node, Some(address))).collect(),
            given_up: given_up.clone(),
            ..Survey::default()
        };
        loop {
            let is_due = |node: &&NodeId| !survey.nodes.contains_key(*node) && !survey.silent.contains_key(*node);
            let due: Vec<NodeId> = survey.addresses.keys().filter(is_due).cloned().collect();
            if due.is_empty() {
                return survey;
            }
            let results = join_all(due.iter().map(|node| self.call(&survey, node, RecoveryStep::Read))).await;
            for (node, result) in due.into_iter().zip(results) {
                match result {
                    Ok(data) => drop(survey.nodes.insert(node, data)),
                    Err(why) => drop(survey.silent.insert(node, why)),
                }
            }

            for (node, data) in &survey.nodes {
                for (storage, address) in &data.account.peers {
                    let peer = NodeId::new(node.virtual_storage.clone(), storage.clone());
                    let known = survey.addresses.entry(peer.clone()).or_default();
                    if known.is_none() && address.is_some() && !given_up.contains(&peer) {
                        known.clone_from(address);
                        survey.silent.remove(&peer);
                    }
                }
            }
        }
    }

    /// Fails unless all these nodes make the step, with the disks that they had in the survey.
    pub(super) async fn command(
        &self,
        survey: &Survey,
        nodes: &BTreeSet<NodeId>,
        step: RecoveryStep,
    ) -> Result<BTreeMap<NodeId, NodeData>, RecoveryError> {
        let command = async |node: &NodeId| {
            let mut retry = RETRY;
            let mut result = self.call(survey, node, step).await;
            for _ in 1..ATTEMPTS {
                if result.is_err() {
                    sleep(retry.pause()).await;
                    result = self.call(survey, node, step).await;
                }
            }
            let data = result.map_err(|why| RecoveryError::Node(node.clone(), why))?;
            if survey.nodes.get(node).is_some_and(|planned| planned.account.log != data.account.log) {
                return Err(RecoveryError::Node(node.clone(), "it has another disk than in the plan".to_owned()));
            }
            Ok((node.clone(), data))
        };
        join_all(nodes.iter().map(command)).await.into_iter().collect()
    }

    async fn call(&self, survey: &Survey, node: &NodeId, step: RecoveryStep) -> Result<NodeData, String> {
        let address = survey.address(node).ok_or("its address is unknown; it may have been retired")?;
        let address = address.parse::<NodeAddress>().map_err(|error| error.to_string())?;
        // An added node has the token of the first one.
        let beside = || self.config.nodes().filter(|(other, _)| other.virtual_storage == node.virtual_storage);
        let configured = beside().find(|(other, _)| other == node).or_else(|| beside().next());
        let token = configured.and_then(|(_, config)| config.token.as_ref());
        let link = self.transport.open(&address, token).map_err(|error| error.to_string())?;

        let call = RecoveryCall { node: node.clone(), cluster: self.cluster.clone(), step };
        let mut replies = GrpcTransport::recover(&link.connection.borrow(), &call);
        let mut replicas = BTreeMap::new();
        let mut unlogged = Vec::new();
        loop {
            let reply = timeout(SILENCE_MAX, replies.next()).await;
            let reply = reply.map_err(|_| format!("no response within {SILENCE_MAX:?}"))?;
            match reply.ok_or("its response is incomplete")?? {
                RecoveryReply::Replicas(page) => replicas.extend(page),
                RecoveryReply::Unlogged(paths) => unlogged.extend(paths),
                RecoveryReply::Done(account) => return Ok(NodeData { account, replicas, unlogged }),
            }
        }
    }
}
