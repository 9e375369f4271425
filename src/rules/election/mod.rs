//! Elects the primary of a repository.
//!
//! `decide` takes the facts from one database read and returns what to do. The caller commits that by
//! compare-and-set, only if the facts have not changed (docs/concepts/coordination.md#elections). Praefect decides within one SQL
//! statement, which is atomic too, but cannot be tested without a database or explain its result.
//!
//! Order of candidates: assigned ones first, then those that are not draining, those without a penalty, and higher
//! priorities. Among equals one in the preferred zone wins, and then the given random seed decides. Under policy `half`
//! only Praefect's criteria apply: assigned first, ties broken at random.

#[doc(hidden)]
pub mod assignment;
mod facts;
mod failing;
mod local;
#[doc(hidden)]
pub mod penalty;
#[doc(hidden)]
pub mod shard;
mod virtual_storage;

pub use assignment::InvalidReplicationFactor;
pub use facts::{
    ElectionFacts, Fence, PLANNED, Primary, Reason, Refusal, ReplicaFacts, StorageAttributes, SwitchoverRefusal,
    Target, WaitReason,
};
pub use failing::{FailedWrites, WriteFailure};
pub use penalty::{Penalties, Penalty};
pub use shard::Shard;
pub use virtual_storage::{Lags, RecordedShard, ShardFacts};
#[doc(hidden)]
pub use {
    facts::NoCandidate,
    failing::{LeftPrimary, is_kept_by_silent_voters, successor_of_failing},
    local::choose_local,
    virtual_storage::{ShardDecision, ShardElection, decide_shard, follow, shard_refusals},
};

use super::{
    epoch::{Epoch, Generation},
    health::{
        QuorumPolicy, Verdict,
        consensus::{NodeConsensus, SupervisorRow, consensus_about},
    },
    ids::{NodeId, Storage, Voter},
    settings::{Settings, WithoutCandidate},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The decision about the primary of one repository.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub enum Decision {
    /// The recorded primary stays, and nothing is written.
    Keep {
        /// The recorded primary.
        storage: Storage,
        /// Its epoch. `None` if Praefect recorded it before quorate used this database.
        epoch: Option<Epoch>,
    },
    /// Another storage becomes primary, under a new epoch.
    Elect(Election),
    /// The recorded primary is set to NULL, once, under a new epoch.
    Demote {
        /// The previous primary.
        from: Storage,
        /// Why it is not eligible.
        why: Reason,
    },
    /// There is no candidate, and the row stays as it is.
    NoCandidate(NoCandidate),
    /// A change is due, but this supervisor may not make it now.
    Wait(WaitReason),
}

impl Decision {
    /// Elects a preferred storage instead if one is among the candidates of equal rank. Not under policy `half`, which knows
    /// only Praefect's criteria.
    #[must_use]
    pub fn preferring(self, preferred: &BTreeSet<Storage>, settings: &Settings, seed: u64) -> Decision {
        let Decision::Elect(election) = self else { return self };
        let near: Vec<Storage> = election.equals.iter().filter(|one| preferred.contains(*one)).cloned().collect();
        let to = pick(&near, seed).filter(|_| settings.policy == QuorumPolicy::Majority).cloned();
        Decision::Elect(Election { to: to.unwrap_or(election.to), ..election })
    }
}

/// The candidate that the seed chooses.
fn pick(candidates: &[Storage], seed: u64) -> Option<&Storage> {
    let place = u64::try_from(candidates.len()).ok().and_then(|len| seed.checked_rem(len))?;
    candidates.get(usize::try_from(place).ok()?)
}

/// An election to be committed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct Election {
    /// The new primary.
    pub to: Storage,
    /// All candidates of equal rank, sorted by name. The seed chose among them.
    pub equals: Vec<Storage>,
    /// The previous primary.
    pub from: Option<Storage>,
    /// Why the previous primary is replaced.
    pub why: Reason,
}

/// The rank of a candidate; the lowest is elected. The parts follow the order in the module's documentation.
type Rank = (bool, bool, bool, Reverse<i32>);

/// Decides about one repository. `proposer` is the supervisor that will commit the decision; `seed` breaks ties.
#[must_use]
#[doc(hidden)]
pub fn decide(facts: &ElectionFacts, settings: &Settings, proposer: &Voter, seed: u64) -> Decision {
    decide_with_consensus(facts, settings, &consensus(facts, settings), proposer, seed)
}

/// Like [`decide`], with a known consensus, which is the same for all repositories of a batch.
pub(in crate::rules) fn decide_with_consensus(
    facts: &ElectionFacts,
    settings: &Settings,
    consensus: &BTreeMap<Storage, NodeConsensus>,
    proposer: &Voter,
    seed: u64,
) -> Decision {
    let candidates = candidates(facts, settings, consensus);
    let why = match &facts.primary {
        None => Reason::NoneRecorded,
        Some(primary) => match reason_to_replace(facts, settings, consensus, &candidates, primary) {
            None => return Decision::Keep { storage: primary.clone(), epoch: facts.epoch },
            Some(why) => why,
        },
    };
    let Some(best) = candidates.iter().map(|(_, rank)| *rank).min() else {
        return without_candidate(facts, settings, proposer, why);
    };
    if let Some(wait) = reason_to_wait(&facts.supervisors, settings, proposer) {
        return Decision::Wait(wait);
    }
    let equals: Vec<Storage> =
        candidates.into_iter().filter(|(_, rank)| *rank == best).map(|(replica, _)| replica.storage.clone()).collect();
    match pick(&equals, seed).cloned() {
        Some(to) => Decision::Elect(Election { to, equals, from: facts.primary.clone(), why }),
        None => without_candidate(facts, settings, proposer, why),
    }
}

/// Returns the state while elections are disabled: the recorded primary if it is eligible, otherwise why not. A primary
/// that would only be replaced by a better candidate counts as eligible. Never returns a change.
#[must_use]
#[doc(hidden)]
pub fn decide_without_electing(facts: &ElectionFacts, settings: &Settings) -> Decision {
    let Some(storage) = facts.primary.clone() else { return Decision::NoCandidate(NoCandidate::NeverElected) };
    match reason_to_replace(facts, settings, &consensus(facts, settings), &[], &storage) {
        None => Decision::Keep { storage, epoch: facts.epoch },
        Some(why) => Decision::NoCandidate(no_candidate(storage, facts.epoch, why)),
    }
}

/// Checks whether `to` may become primary. `proposer` is the supervisor that will commit the change.
#[doc(hidden)]
pub fn check_switchover(
    facts: &ElectionFacts,
    settings: &Settings,
    proposer: &Voter,
    to: &Storage,
) -> Result<(), SwitchoverRefusal> {
    let replica = facts.replicas.iter().find(|replica| replica.storage == *to).ok_or(SwitchoverRefusal::NoReplica)?;
    let verdict = consensus_of(facts, settings, to).verdict;
    if let Some(why) = refusal(replica, facts, settings, Some(verdict)) {
        return Err(SwitchoverRefusal::NotCandidate(why));
    }
    if replica.attributes.draining {
        return Err(SwitchoverRefusal::Draining);
    }
    if !replica.assigned && facts.replicas.iter().any(|other| other.assigned) {
        return Err(SwitchoverRefusal::Unassigned);
    }
    reason_to_wait(&facts.supervisors, settings, proposer).map_or(Ok(()), |why| Err(SwitchoverRefusal::Waits(why)))
}

/// Whether the result of a lookup may be cached: the primary is eligible, not unhealthy, and no recovery of another
/// node could replace it. Caches are notified when a primary becomes invalid, but not when a better candidate recovers.
#[must_use]
#[doc(hidden)]
pub fn is_cacheable(facts: &ElectionFacts, settings: &Settings, primary: &Storage) -> bool {
    facts.replicas.iter().find(|replica| replica.storage == *primary).is_some_and(|replica| {
        is_eligible_ignoring_health(facts.generation, replica, !facts.assignments.is_empty())
            && consensus_of(facts, settings, primary).verdict != Verdict::Unhealthy
    })
}

/// Whether a primary is eligible if its node is healthy, and would not be replaced by a better candidate.
fn is_eligible_ignoring_health(generation: Option<Generation>, replica: &ReplicaFacts, any_assigned: bool) -> bool {
    generation == Some(replica.generation)
        && !replica.marked
        && (replica.assigned || !any_assigned)
        && replica.attributes.priority > 0
        && !replica.attributes.draining
}

/// The recorded primary of one repository, without the other storages, read as one snapshot.
///
/// Usually the recorded primary stays, and then other storages do not affect the result ([`is_cacheable`]). So a lookup reads
/// these facts first, which costs half as much as the facts of an election, and reads those only if needed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incumbent {
    /// The result of a lookup if the primary stays.
    pub primary: Primary,
    /// The repository's current generation. `None`: no replica counts as up to date.
    pub generation: Option<Generation>,
    /// The primary's replica.
    pub replica: ReplicaFacts,
    /// Whether any storage is assigned to the repository.
    pub any_assigned: bool,
}

impl Incumbent {
    /// Selects these facts from those of an election; `None` without a recorded primary or without its replica.
    #[must_use]
    pub fn of(facts: &ElectionFacts) -> Option<Incumbent> {
        let storage = facts.primary.as_ref()?;
        let replica = facts.replicas.iter().find(|replica| replica.storage == *storage)?;
        Some(Incumbent {
            primary: facts.led_by(storage.clone(), facts.epoch),
            generation: facts.generation,
            replica: replica.clone(),
            any_assigned: !facts.assignments.is_empty(),
        })
    }

    /// Whether the primary stays whatever happens to other storages, as long as the quorum does not mark it unhealthy.
    #[must_use]
    pub fn is_fit(&self) -> bool {
        is_eligible_ignoring_health(self.generation, &self.replica, self.any_assigned)
    }
}

/// Returns why each ineligible replica is not a candidate. Stored with a decision.
#[must_use]
#[doc(hidden)]
pub fn refusals(facts: &ElectionFacts, settings: &Settings) -> BTreeMap<Storage, Refusal> {
    let refused = |replica: &ReplicaFacts| {
        let verdict = consensus_of(facts, settings, &replica.storage).verdict;
        refusal(replica, facts, settings, Some(verdict)).map(|why| (replica.storage.clone(), why))
    };
    facts.replicas.iter().filter_map(refused).collect()
}

/// Returns all storages that may become primary: the eligible ones, without unassigned ones if any is assigned. Under
/// policy `half` this equals Praefect's view `valid_primaries`.
#[must_use]
#[doc(hidden)]
pub fn candidates_of(facts: &ElectionFacts, settings: &Settings) -> BTreeSet<Storage> {
    let fit = candidates(facts, settings, &consensus(facts, settings));
    let any_assigned = fit.iter().any(|(replica, _)| replica.assigned);
    let eligible = fit.into_iter().filter(|(replica, _)| replica.assigned || !any_assigned);
    eligible.map(|(replica, _)| replica.storage.clone()).collect()
}

/// Returns the quorum's verdict about each storage with a replica.
#[must_use]
#[doc(hidden)]
pub fn verdicts(facts: &ElectionFacts, settings: &Settings) -> BTreeMap<Storage, Verdict> {
    consensus(facts, settings).into_iter().map(|(storage, known)| (storage, known.verdict)).collect()
}

fn consensus(facts: &ElectionFacts, settings: &Settings) -> BTreeMap<Storage, NodeConsensus> {
    let of = |replica: &ReplicaFacts| (replica.storage.clone(), consensus_of(facts, settings, &replica.storage));
    facts.replicas.iter().map(of).collect()
}

fn consensus_of(facts: &ElectionFacts, settings: &Settings, storage: &Storage) -> NodeConsensus {
    let node = NodeId::new(facts.virtual_storage.clone(), storage.clone());
    let about = facts.votes.iter().filter(|vote| vote.node == node);
    consensus_about(&node, about, &facts.supervisors, &facts.members, settings)
}

fn candidates<'a>(
    facts: &'a ElectionFacts,
    settings: &Settings,
    consensus: &BTreeMap<Storage, NodeConsensus>,
) -> Vec<(&'a ReplicaFacts, Rank)> {
    let verdict = |replica: &ReplicaFacts| consensus.get(&replica.storage).map(|known| known.verdict);
    let eligible =
        facts.replicas.iter().filter(|replica| refusal(replica, facts, settings, verdict(replica)).is_none());
    let rank = |ReplicaFacts { assigned, attributes, .. }: &ReplicaFacts| match settings.policy {
        QuorumPolicy::Half => (!assigned, false, false, Reverse(0)),
        QuorumPolicy::Majority => (!assigned, attributes.draining, attributes.penalised, Reverse(attributes.priority)),
    };
    let mut ranked: Vec<_> = eligible.map(|replica| (replica, rank(replica))).collect();
    ranked.sort_by(|a, b| a.0.storage.cmp(&b.0.storage));
    ranked
}

/// Returns why a replica cannot become primary. `verdict` is that about its node.
pub(in crate::rules) fn refusal(
    replica: &ReplicaFacts,
    facts: &ElectionFacts,
    settings: &Settings,
    verdict: Option<Verdict>,
) -> Option<Refusal> {
    match verdict {
        Some(Verdict::Healthy) => {}
        Some(Verdict::Undecided) => return Some(Refusal::Undecided),
        Some(Verdict::Unhealthy) | None => return Some(Refusal::Unhealthy),
    }
    if facts.generation != Some(replica.generation) {
        Some(Refusal::Outdated)
    } else if replica.marked {
        Some(Refusal::Marked)
    } else if settings.policy == QuorumPolicy::Majority && replica.attributes.priority <= 0 {
        Some(Refusal::NeverPrimary)
    } else {
        None
    }
}

/// Returns why the recorded primary must be replaced; `None` if it may stay.
fn reason_to_replace(
    facts: &ElectionFacts,
    settings: &Settings,
    consensus: &BTreeMap<Storage, NodeConsensus>,
    candidates: &[(&ReplicaFacts, Rank)],
    primary: &Storage,
) -> Option<Reason> {
    let Some(replica) = facts.replicas.iter().find(|replica| replica.storage == *primary) else {
        return Some(Reason::ReplicaGone);
    };
    if let Some(known) = consensus.get(primary).filter(|known| known.verdict == Verdict::Unhealthy) {
        // Without votes against it, no supervisor monitors the node.
        let is_voted_down = known.tally.verdict(settings.policy) == Verdict::Unhealthy;
        return Some(if is_voted_down { Reason::Unhealthy } else { Reason::NotConfigured });
    }
    if facts.generation != Some(replica.generation) {
        return Some(Reason::Outdated);
    }
    if replica.marked {
        return Some(Reason::Marked);
    }
    // From here on the primary is eligible; only a better candidate replaces it.
    let other =
        |better: &dyn Fn(&ReplicaFacts) -> bool| candidates.iter().any(|(c, _)| c.storage != *primary && better(c));
    if !replica.assigned && other(&|candidate| candidate.assigned) {
        return Some(Reason::Unassigned);
    }
    if settings.policy == QuorumPolicy::Half {
        return None;
    }
    if replica.attributes.priority <= 0 && other(&|_| true) {
        return Some(Reason::NeverPrimary);
    }
    // A draining primary that is assigned is not replaced by an unassigned storage.
    let is_allowed = |candidate: &ReplicaFacts| candidate.assigned || !replica.assigned;
    (replica.attributes.draining && other(&|c| !c.attributes.draining && is_allowed(c))).then_some(Reason::Draining)
}

fn without_candidate(facts: &ElectionFacts, settings: &Settings, proposer: &Voter, why: Reason) -> Decision {
    let Some(storage) = facts.primary.clone() else { return Decision::NoCandidate(NoCandidate::NeverElected) };
    match (settings.without_candidate, settings.policy) {
        (WithoutCandidate::Demote, _) => match reason_to_wait(&facts.supervisors, settings, proposer) {
            Some(wait) => Decision::Wait(wait),
            None => Decision::Demote { from: storage, why },
        },
        // Praefect since 14.7 returns the recorded primary and leaves the rest to local health.
        (WithoutCandidate::Keep, QuorumPolicy::Half) => Decision::Keep { storage, epoch: facts.epoch },
        (WithoutCandidate::Keep, QuorumPolicy::Majority) => {
            Decision::NoCandidate(no_candidate(storage, facts.epoch, why))
        }
    }
}

/// Describes a recorded primary that is not eligible but stays because there is no other candidate.
fn no_candidate(storage: Storage, epoch: Option<Epoch>, why: Reason) -> NoCandidate {
    match why {
        Reason::Outdated | Reason::ReplicaGone => NoCandidate::PrimaryOutdated { storage, epoch },
        Reason::Marked => NoCandidate::PrimaryMarked { storage, epoch },
        Reason::NoneRecorded
        | Reason::Unhealthy
        | Reason::NeverPrimary
        | Reason::Unassigned
        | Reason::Draining
        | Reason::NotConfigured
        | Reason::VirtualStorage => NoCandidate::PrimaryNotHealthy { storage, epoch },
    }
}

/// Returns why this proposer may not commit a change now. Policy `half` has no such rule, like Praefect.
pub(crate) fn reason_to_wait(
    supervisors: &[SupervisorRow],
    settings: &Settings,
    proposer: &Voter,
) -> Option<WaitReason> {
    if settings.policy == QuorumPolicy::Half {
        return None;
    }
    let Some(mine) = supervisors.iter().find(|row| row.name == proposer.name) else {
        return Some(WaitReason::NotRegistered);
    };
    if mine.incarnation != proposer.incarnation {
        return Some(WaitReason::Superseded);
    }
    if mine.recused {
        return Some(WaitReason::Recused);
    }
    if !mine.is_live(settings) {
        return Some(WaitReason::Lapsed);
    }
    let live = supervisors.iter().filter(|row| row.is_live(settings)).count();
    let any_is_new = supervisors.iter().any(|row| row.registered_age.is_within(settings.voter_ttl));
    let minority = live.saturating_mul(2) <= supervisors.len();
    (minority && any_is_new).then_some(WaitReason::OthersMayReturn)
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
