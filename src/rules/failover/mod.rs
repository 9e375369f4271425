//! Bulk failover: the repositories of a dead node get new primaries in batches.
//!
//! Each repository is decided by the same rule as in a lookup ([`super::election::decide`]); facts that a batch has in
//! common are read and evaluated once. [`FailoverSchedule`] schedules the batches of all dead nodes.

mod ahead;
mod batch;
#[cfg(feature = "runtime")]
mod handover;
mod planned;
#[cfg(feature = "runtime")]
mod reprieve;
mod walk;

pub use batch::FailoverChange;
#[cfg(feature = "runtime")]
pub(crate) use handover::{HANDOVER_MAX, handover_delay};
pub use planned::Stranded;
#[cfg(feature = "runtime")]
pub(crate) use planned::hand_over;
#[cfg(feature = "runtime")]
pub(crate) use reprieve::Reprieves;
pub use walk::Progress;
#[doc(hidden)]
pub use {
    ahead::{PrefetchedFacts, Prefetches},
    batch::{Batch, FailoverChanges, decide, decide_preferring},
    planned::{balance, follow_all, reassign, stranded},
    walk::{BatchOutcome, Ended, FailoverSchedule, Next, Pace},
};

use super::{
    election::{ElectionFacts, ReplicaFacts, StorageAttributes},
    epoch::{Epoch, Era, FactsVersion, Generation},
    health::consensus::{MemberRow, SupervisorRow, VoteRow},
    ids::{ClusterId, NodeId, RelativePath, RepositoryId, Storage},
    time::DatabaseTime,
};
use std::collections::BTreeMap;

/// Delay of the bookkeeping after a node's failure, which would compete with the votes and the first elections.
#[cfg(feature = "runtime")]
pub(crate) const BOOKKEEPING_DELAY: std::time::Duration = std::time::Duration::from_millis(50);

/// The facts about some repositories with the same primary, read by one statement as one snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverFacts {
    /// The cluster that the database belongs to.
    pub cluster: ClusterId,
    /// Their recorded primary.
    pub node: NodeId,
    /// The era of the database.
    pub era: Era,
    /// Database time of the read.
    pub at: DatabaseTime,
    /// The attributes of the virtual storage's storages. Missing storages have the defaults.
    pub attributes: BTreeMap<Storage, StorageAttributes>,
    /// The votes about this node and all storages with a replica of these repositories.
    pub votes: Vec<VoteRow>,
    /// All registered supervisors, including the proposer.
    pub supervisors: Vec<SupervisorRow>,
    /// The electorate of the virtual storage; only read under policy `half`.
    pub members: Vec<MemberRow>,
    /// The repositories, sorted by ID.
    pub repositories: Vec<FailoverRepository>,
    /// Repositories with invalid stored values, and the problem of each. The others are not affected.
    pub unreadable: BTreeMap<RepositoryId, String>,
    /// The last repository that was scanned, whatever its primary, if there may be more; `None` at the end.
    pub until: Option<RepositoryId>,
}

/// The facts that belong to one repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverRepository {
    /// The repository.
    pub repository: RepositoryId,
    /// Its path.
    pub relative_path: RelativePath,
    /// The current generation. `None`: no replica counts as up to date.
    pub generation: Option<Generation>,
    /// The epoch of its primary.
    pub epoch: Option<Epoch>,
    /// Raised by each change of its replicas, generations, deletion marks or assignments.
    pub facts_version: FactsVersion,
    /// Its replicas with the generation of their data, sorted by storage.
    pub replicas: Vec<(Storage, Generation)>,
    /// The storages with a replica that is marked for deletion.
    pub marked: Vec<Storage>,
    /// The storages that should host it, sorted by name.
    pub assignments: Vec<Storage>,
}

impl FailoverFacts {
    /// Returns the number of repositories read, including unreadable ones.
    #[must_use]
    pub fn read(&self) -> usize {
        self.repositories.len().saturating_add(self.unreadable.len())
    }

    /// Returns the facts about one repository, equal to those of a separate read.
    #[must_use]
    pub fn election(&self, led: &FailoverRepository) -> ElectionFacts {
        let mut facts = self.common_facts(led.relative_path.clone());
        self.fill(&mut facts, led);
        let held = |vote: &VoteRow| led.replicas.iter().any(|(storage, _)| *storage == vote.node.storage);
        facts.votes = self.votes.iter().filter(|vote| held(vote)).cloned().collect();
        facts
    }

    /// Returns the facts that all repositories share; those of a single one are still empty.
    fn common_facts(&self, relative_path: RelativePath) -> ElectionFacts {
        ElectionFacts {
            cluster: self.cluster.clone(),
            repository: RepositoryId(0),
            virtual_storage: self.node.virtual_storage.clone(),
            relative_path,
            generation: None,
            primary: Some(self.node.storage.clone()),
            epoch: None,
            era: self.era,
            facts_version: FactsVersion(0),
            at: self.at,
            replicas: Vec::new(),
            assignments: Vec::new(),
            votes: self.votes.clone(),
            supervisors: self.supervisors.clone(),
            members: self.members.clone(),
        }
    }

    /// Sets the facts of one repository.
    fn fill(&self, facts: &mut ElectionFacts, led: &FailoverRepository) {
        facts.repository = led.repository;
        facts.relative_path.clone_from(&led.relative_path);
        facts.generation = led.generation;
        facts.epoch = led.epoch;
        facts.facts_version = led.facts_version;
        facts.assignments.clone_from(&led.assignments);
        facts.replicas.clear();
        facts.replicas.extend(led.replicas.iter().map(|(storage, generation)| ReplicaFacts {
            storage: storage.clone(),
            generation: *generation,
            marked: led.marked.contains(storage),
            assigned: led.assignments.contains(storage),
            attributes: self.attributes.get(storage).copied().unwrap_or_default(),
        }));
    }
}
