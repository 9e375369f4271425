//! Port for the recorded epoch logs of nodes, and for replicas lost with a node's data.

use super::{Answer, ListedRepository};
use crate::rules::{
    epoch::{Era, forgotten::Forgotten, log::EpochLog},
    ids::{NodeId, RepositoryId},
    sidecar::Inventory,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    time::Duration,
};

/// Maximum number of replicas that one call of [`EpochLogStore::replicas_lose`] marks as lost. Small, so that other
/// writers do not wait long for these rows.
pub const LOST_AT_ONCE: u32 = 1_000;

/// A record to create or replace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EpochLogChange {
    /// The node.
    pub node: NodeId,
    /// The record as last read; `None`: there was none.
    pub seen: Option<EpochLog>,
    /// The new record.
    pub log: EpochLog,
}

/// Result of one batch of lost replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
pub struct LostReplicas {
    /// Number of replicas that were marked as lost.
    pub replicas: u64,
    /// The last repository of this batch, after which the next batch starts; `None`: no replicas are left.
    pub next: Option<RepositoryId>,
}

/// Records of the nodes' epoch logs. An idle cluster neither reads nor writes them.
pub trait EpochLogStore: Send + Sync {
    /// Returns all records.
    fn epoch_logs(&self) -> Answer<'_, BTreeMap<NodeId, EpochLog>>;
    /// Creates or replaces records, each only if the stored one still equals `seen`. Returns the records then stored.
    fn epoch_logs_record<'a>(&'a self, changes: &'a [EpochLogChange]) -> Answer<'a, BTreeMap<NodeId, EpochLog>>;
    /// Marks the next replicas of a storage as lost, in order of repository id after `after`, at most [`LOST_AT_ONCE`].
    /// Generation g becomes -1 - g. No repository has a negative generation, so a lost replica is neither elected nor
    /// read from until its generation is set again, and the old value is kept. Skips replicas that are already lost.
    ///
    /// With `log`, replicas are marked only while this is the node's recorded log, so that a late supervisor does not
    /// undo a repair. `None`: the record has changed.
    ///
    /// Also ends the claims of replicas that were to receive data there: what they brought may be lost, too.
    fn replicas_lose<'a>(
        &'a self,
        node: &'a NodeId,
        after: RepositoryId,
        log: Option<&'a EpochLog>,
    ) -> Answer<'a, Option<LostReplicas>>;
    /// Returns these repositories, at most 2,000, as far as they exist. Takes no locks. Default: none.
    fn repositories_listed<'a>(
        &'a self,
        repositories: &'a BTreeSet<RepositoryId>,
    ) -> Answer<'a, Vec<ListedRepository>> {
        let _ = repositories;
        Box::pin(ready(Ok(Vec::new())))
    }
    /// Records what nodes know and the database has forgotten, each part only if the database still does not know it.
    /// After a forgotten write only the replicas that have it are up to date. After a forgotten election the last primary
    /// leads under a new epoch, if its replica is up to date; else none does. Returns the number of changed repositories.
    /// Needs no fence, and is not held up by [`era_compared`](EpochLogStore::era_compared). Default: changes nothing.
    fn forgotten_record<'a>(&'a self, forgotten: &'a BTreeMap<RepositoryId, Forgotten>) -> Answer<'a, u64> {
        let _ = forgotten;
        Box::pin(ready(Ok(0)))
    }
    /// Returns the inventory of a sidecar. Default: none.
    #[doc(hidden)]
    fn inventory<'a>(&'a self, node: &'a NodeId) -> Answer<'a, Option<Inventory>> {
        let _ = node;
        Box::pin(ready(Ok(None)))
    }
    /// Stores it beside the node's epoch log, if that is on record. Later repositories get ids above `highest`, because the node has
    /// records under the others. Default: changes nothing.
    #[doc(hidden)]
    fn inventory_record<'a>(
        &'a self,
        node: &'a NodeId,
        inventory: &'a Inventory,
        highest: RepositoryId,
    ) -> Answer<'a, ()> {
        let _ = (node, inventory, highest);
        Box::pin(ready(Ok(())))
    }
    /// Records that nodes were asked what this database has forgotten. An era that began because the server was replaced
    /// waits for that, for [`COMPARISON_LIMIT`] at most, if nodes have epoch logs: until then writes and elections answer
    /// that the era has changed. Default: changes nothing.
    fn era_compared(&self, era: Era) -> Answer<'_, ()> {
        let _ = era;
        Box::pin(ready(Ok(())))
    }
}

/// Maximum time that a new era waits for [`EpochLogStore::era_compared`]: 10 s. Supervisors of earlier versions never call
/// it.
pub const COMPARISON_LIMIT: Duration = Duration::from_secs(10);
