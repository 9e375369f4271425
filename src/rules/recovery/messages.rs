//! The call by which a recovery reads, fences and releases a sidecar. Its messages are JSON.

use crate::rules::{
    epoch::{Epoch, Era, Generation},
    ids::{ClusterId, EpochLogId, NodeId, Storage},
    sidecar::{Claim, Position},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The only request of a call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryCall {
    /// Any other node refuses.
    pub node: NodeId,
    /// The id in the new database.
    pub cluster: ClusterId,
    /// What the node is to do.
    pub step: RecoveryStep,
}

impl RecoveryCall {
    /// The gRPC method.
    pub const METHOD: &str = "/quorate.node.v1.Sidecar/Recover";
}

/// Each is idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryStep {
    /// List all replicas. Changes nothing.
    Read,
    /// Join the new cluster, and serve nobody. The first attempt closes all connections, and so gets no response.
    Fence(Era),
    /// Serve the new cluster, whose epochs begin with this era.
    Release(Era),
}

/// A response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryReply {
    /// A page, by path.
    Replicas(Vec<(String, ReplicaAccount)>),
    /// Paths at which the service has data, and the sidecar no log.
    Unlogged(Vec<String>),
    /// The last message of each call.
    Done(NodeAccount),
}

/// What a sidecar stores about its last recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// The id in the new database.
    pub cluster: ClusterId,
    /// The ids in all databases before.
    pub former: BTreeSet<ClusterId>,
    /// Epochs of earlier eras are those of a lost database.
    pub era: Era,
    /// Whether it had accepted no epoch, as with a replaced disk.
    pub was_empty: bool,
    /// Whether the new database has its replicas on record.
    pub is_released: bool,
}

/// What a sidecar says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAccount {
    /// The cluster that it belongs to.
    pub cluster: Option<ClusterId>,
    /// `None`: it was never recovered.
    pub seal: Option<Seal>,
    /// The identity of its epoch log.
    pub log: EpochLogId,
    /// The highest epoch in that log.
    pub highest: Option<Epoch>,
    /// Whether it may have had a log of a repository for which it has none.
    pub has_lost_log: bool,
    /// Whether a supervisor that reaches its database watches it.
    pub is_supervised: bool,
    /// All sidecars that it has heard of. Retired ones have no address.
    pub peers: BTreeMap<Storage, Option<String>>,
}

impl NodeAccount {
    /// Its seal, if that is of this cluster.
    #[must_use]
    pub fn seal_of(&self, cluster: &ClusterId) -> Option<&Seal> {
        self.seal.as_ref().filter(|seal| seal.cluster == *cluster)
    }

    /// Whether it takes the calls of this cluster.
    #[must_use]
    pub fn serves(&self, cluster: &ClusterId) -> bool {
        self.cluster.as_ref() == Some(cluster) && self.seal.as_ref().is_none_or(|seal| seal.is_released)
    }

    /// Whether it has come to this cluster without any replica.
    #[must_use]
    pub fn came_empty(&self, cluster: &ClusterId) -> bool {
        self.seal_of(cluster).map_or(self.highest.is_none() || self.serves(cluster), |seal| seal.was_empty)
    }

    /// All clusters that it has belonged to.
    #[must_use]
    pub fn clusters(&self) -> BTreeSet<ClusterId> {
        self.seal.iter().flat_map(|seal| &seal.former).chain(&self.cluster).cloned().collect()
    }
}

/// What a sidecar has stored about a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaAccount {
    /// The latest election or removal.
    pub claim: Claim,
    /// The last generation at which it was told to be in sync.
    pub recorded: Option<(Epoch, Generation)>,
    /// The end of its log of the claim's repository.
    pub position: Option<Position>,
    /// A position that every in-sync replica has had.
    pub confirmed: Option<Position>,
    /// How its data relates to its log.
    pub integrity: Integrity,
    /// Whether the service has data, perhaps of an earlier repository.
    pub has_data: bool,
}

impl ReplicaAccount {
    /// The position of its data, if that is known.
    pub(super) fn exact(&self) -> Option<Position> {
        self.position.filter(|_| self.integrity == Integrity::Certain)
    }
}

/// How a replica's data relates to its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Integrity {
    /// It is what the log says.
    Certain,
    /// It has all that the replica has confirmed, which may be more than the log has.
    Uncertain,
    /// It may lack confirmed writes.
    Damaged,
}
