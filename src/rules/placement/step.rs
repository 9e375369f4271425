//! What happens next in one move. The mover and its reports both ask here; the store checks each step again when it commits it.
//!
//! ```text
//! Waiting ─Start→ Copying ─HandOver, Unassign→ Unassigned ─Forget→ (a deletion of the data)
//! ```

use super::{Move, NodeCondition, NodeConditions, count};
use crate::rules::{
    election::Fence,
    epoch::Generation,
    ids::{RelativePath, Storage, VirtualStorage},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

/// How far a move is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Nothing was changed yet.
    Waiting,
    /// The new replica is assigned. It is a learner until its first catch-up has ended.
    Copying,
    /// The old replica is no longer assigned, and is on record as outdated.
    Unassigned,
}

/// A row of the database, with its repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredMove {
    /// Its number.
    pub id: i64,
    /// That of its repository.
    pub virtual_storage: VirtualStorage,
    /// What it does.
    pub planned: Move,
    /// How far it is.
    pub stage: Stage,
    /// Whether an operator wants it rolled back.
    pub is_cancelled: bool,
    /// Whether a deletion of this repository on the target is on record.
    pub has_deletion: bool,
    /// The time in its stage.
    pub age: Duration,
    /// `None`: the repository was removed.
    pub repository: Option<MovingRepository>,
}

/// What a move depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovingRepository {
    /// Its path.
    pub relative_path: RelativePath,
    /// Its generation.
    pub generation: Option<Generation>,
    /// Its primary.
    pub fence: Option<Fence>,
    /// The replicas that have all writes, and are not marked for deletion.
    pub up_to_date: BTreeSet<Storage>,
    /// Empty: all configured storages.
    pub assigned: BTreeSet<Storage>,
}

/// What the mover does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Assign the target. A repository without assignments gets these first.
    Start(BTreeSet<Storage>),
    /// End the deletion on the target, so that no late call can remove the new replica.
    Reclaim,
    /// Look the primary up, which holds an election that is due.
    Elect,
    /// Make this storage the primary.
    HandOver(Storage),
    /// End the assignment of the source, and raise the generation of all other up-to-date replicas.
    Unassign,
    /// Have these nodes store the generation, for a database that forgets it. Then replace the source's record by a deletion.
    Forget(BTreeSet<Storage>),
    /// Turn it into the removal of its target, after which so many storages are assigned.
    RollBack(u32),
    /// Delete the row, and change nothing else.
    End,
    /// Nothing.
    Wait(Delay),
}

/// What a move waits for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Delay {
    /// The usual one.
    #[error("{0} catches up")]
    CatchUp(Storage),
    /// A node that it needs is down.
    #[error("{0} is down")]
    Down(Storage),
    /// The target is drained.
    #[error("{0} is draining")]
    Draining(Storage),
    /// The target would be filled beyond the watermark.
    #[error("{0} has no room below the watermark")]
    Full(Storage),
    /// There is nothing to copy from.
    #[error("no healthy node has an up-to-date replica")]
    NoSource,
    /// The source is the primary, and stays so.
    #[error("no other replica can become the primary: all are draining, or have priority 0")]
    NoSuccessor,
    /// These nodes were not compared with the database since it may have gone back, and too few others were.
    #[error(
        "it waits for {}, which may have writes that the database has forgotten; `quorate accept-dataloss` gives those up",
        .0.iter().map(Storage::as_str).collect::<Vec<_>>().join(", ")
    )]
    Uncompared(Vec<Storage>),
}

impl Delay {
    /// Whether it ends only when something else changes. Such a move does not count for the throttle.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        !matches!(self, Delay::CatchUp(_))
    }
}

/// One move, and all that decides about it.
struct Situation<'a> {
    planned: &'a Move,
    repository: &'a MovingRepository,
    nodes: &'a NodeConditions,
    hosts: BTreeSet<Storage>,
    /// The hosts after the move.
    remaining: BTreeSet<Storage>,
    /// The up-to-date replicas on healthy nodes.
    ready: BTreeSet<Storage>,
}

/// `watermark` is in percent.
#[must_use]
pub fn next_step(stored: &StoredMove, nodes: &NodeConditions, watermark: u8) -> Step {
    let (planned, Some(repository)) = (&stored.planned, &stored.repository) else { return Step::End };
    let mut hosts = repository.assigned.clone();
    if hosts.is_empty() {
        hosts.extend(nodes.iter().filter(|(_, node)| node.is_configured).map(|(storage, _)| storage.clone()));
    }
    let remaining =
        hosts.iter().chain(&planned.to).filter(|host| planned.from.as_ref() != Some(host)).cloned().collect();
    let is_up = |storage: &&Storage| nodes.get(*storage).is_some_and(|node| node.is_up);
    let ready = repository.up_to_date.iter().filter(is_up).cloned().collect();
    let situation = Situation { planned, repository, nodes, hosts, remaining, ready };
    match stored.stage {
        Stage::Waiting => situation.start(stored.has_deletion, watermark),
        Stage::Copying => situation.copy(stored.is_cancelled),
        Stage::Unassigned => situation.forget(),
    }
}

impl Situation<'_> {
    fn is(&self, storage: &Storage, so: impl Fn(&NodeCondition) -> bool) -> bool {
        self.nodes.get(storage).is_some_and(so)
    }

    /// Whether no move should wait for this node.
    fn is_given_up(&self, storage: &Storage) -> bool {
        !self.is(storage, |node| node.is_configured && !node.is_dead && (node.is_up || !node.is_leaving))
    }

    fn start(self, has_deletion: bool, watermark: u8) -> Step {
        let Move { from, to, reason, bytes, copies, .. } = self.planned;
        if count(&self.remaining) < *copies {
            return Step::End;
        }
        if let Some(to) = to {
            let is_wanted = from.as_ref().map_or(count(&self.hosts) < *copies, |from| self.hosts.contains(from));
            if !is_wanted || self.hosts.contains(to) || self.is_given_up(to) || self.is(to, |node| node.is_leaving) {
                return Step::End;
            } else if !self.is(to, |node| node.is_up) {
                return Step::Wait(Delay::Down(to.clone()));
            } else if self.is(to, |node| node.is_draining) {
                return Step::Wait(Delay::Draining(to.clone()));
            } else if !self.is(to, |node| node.has_room_for(*reason, *bytes, watermark)) {
                return Step::Wait(Delay::Full(to.clone()));
            }
        }
        if self.repository.fence.is_none() {
            Step::Elect
        } else if has_deletion {
            Step::Reclaim
        } else {
            Step::Start(self.hosts)
        }
    }

    fn copy(self, is_cancelled: bool) -> Step {
        let Move { from, to, copies, .. } = self.planned;
        match to {
            Some(to) if !self.hosts.contains(to) => return Step::End,
            Some(to) if is_cancelled || self.is_given_up(to) || self.is(to, |node| node.is_leaving) => {
                return Step::RollBack(count(&self.hosts).saturating_sub(1).max(1));
            }
            None if is_cancelled => return Step::End,
            _ if count(&self.remaining) < *copies => return Step::End,
            _ if self.ready.is_empty() => return Step::Wait(Delay::NoSource),
            Some(to) if !self.ready.contains(to) => return self.wait_for(to),
            Some(_) | None => {}
        }
        let Some(from) = from else { return Step::End };
        // Without a new replica the others stand in for it.
        let lacks = |having: &BTreeSet<Storage>| {
            let needed = if to.is_none() && having.contains(from) { *copies } else { 1 };
            count(self.remaining.intersection(having)) < needed
        };
        if lacks(&self.ready) || lacks(&self.repository.up_to_date) {
            let mut lagging = self.remaining.difference(&self.ready);
            // A later move of this repository may be the one that replaces the node.
            let is_hopeless = lagging.clone().any(|host| self.is_given_up(host));
            return lagging.next().filter(|_| !is_hopeless).map_or(Step::End, |host| self.wait_for(host));
        }
        match &self.repository.fence {
            Some(fence) if fence.primary != *from => Step::Unassign,
            Some(_) if self.ready.contains(from) => {
                let fits = |host: &&Storage| self.is(host, |node| node.priority > 0 && !node.is_draining);
                let successor = to.iter().chain(self.remaining.intersection(&self.ready)).find(fits);
                successor.map_or(Step::Wait(Delay::NoSuccessor), |to| Step::HandOver(to.clone()))
            }
            Some(_) | None => Step::Elect,
        }
    }

    fn wait_for(&self, storage: &Storage) -> Step {
        Step::Wait(if self.is(storage, |node| node.is_up) { Delay::CatchUp } else { Delay::Down }(storage.clone()))
    }

    fn forget(self) -> Step {
        let MovingRepository { up_to_date, fence, .. } = self.repository;
        match (&self.planned.from, fence) {
            (Some(from), _) if self.hosts.contains(from) || up_to_date.contains(from) => Step::End,
            _ if self.ready.is_empty() => Step::Wait(Delay::NoSource),
            (from, Some(fence)) if from.as_ref() != Some(&fence.primary) => Step::Forget(self.ready),
            _ => Step::Elect,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Delay::*, Stage::*, Step::*, *};
    use crate::rules::{ids::RepositoryId, placement::MoveReason};

    fn g(digit: char) -> Storage {
        format!("g{digit}").parse().unwrap()
    }

    fn set(digits: &str) -> BTreeSet<Storage> {
        digits.chars().map(g).collect()
    }

    /// A move of g1 with three copies afterwards. g5 is down, g6 dead, g7 leaving, and g8 has priority 0.
    fn step(stage: Stage, to: &str, assigned: &str, up_to_date: &str, primary: char) -> Step {
        let node = |digit| NodeCondition {
            is_configured: true,
            is_up: !"56".contains(digit),
            is_dead: digit == '6',
            is_leaving: digit == '7',
            priority: u32::from(digit != '8'),
            ..NodeCondition::default()
        };
        let (repository, reason) = (RepositoryId(1), MoveReason::Operator);
        let planned =
            Move { repository, from: Some(g('1')), to: to.chars().map(g).next(), reason, bytes: 0, copies: 3 };
        let repository = Some(MovingRepository {
            relative_path: "a".parse().unwrap(),
            generation: None,
            fence: Some(Fence { epoch: "1.1".parse().unwrap(), primary: g(primary) }),
            up_to_date: set(up_to_date),
            assigned: set(assigned),
        });
        let (virtual_storage, age) = ("v".parse().unwrap(), Duration::ZERO);
        let stored = StoredMove {
            id: 1,
            virtual_storage,
            planned,
            stage,
            is_cancelled: false,
            has_deletion: false,
            age,
            repository,
        };
        next_step(&stored, &"12345678".chars().map(|digit| (g(digit), node(digit))).collect(), 85)
    }

    #[test]
    fn the_old_replica_stays_until_others_stand_in_for_it() {
        for (what, stage, to, assigned, up_to_date, primary, expected) in [
            ("the start", Waiting, "4", "123", "123", '1', Start(set("123"))),
            ("a target that is down", Waiting, "5", "123", "123", '1', Wait(Down(g('5')))),
            ("a target that leaves", Waiting, "7", "123", "123", '1', End),
            ("a source that has moved already", Waiting, "4", "238", "238", '2', End),
            ("a removal that another has made needless", Waiting, "", "123", "123", '2', End),
            ("a learner", Copying, "4", "1234", "123", '2', Wait(CatchUp(g('4')))),
            ("an up-to-date target that is down", Copying, "5", "1235", "1235", '2', Wait(Down(g('5')))),
            ("a dead target", Copying, "6", "1236", "123", '2', RollBack(3)),
            ("no source", Copying, "4", "1245", "5", '5', Wait(NoSource)),
            ("the primary", Copying, "4", "1234", "1234", '1', HandOver(g('4'))),
            ("a target that may not lead", Copying, "8", "1238", "1238", '1', HandOver(g('2'))),
            ("no successor", Copying, "8", "1238", "18", '1', Wait(NoSuccessor)),
            ("a replica", Copying, "4", "1234", "1234", '2', Unassign),
            ("a removal beside a lagging replica", Copying, "", "1234", "123", '2', Wait(CatchUp(g('4')))),
            ("a removal beside a dead one", Copying, "", "1236", "1236", '2', End),
            ("the removal of a learner", Copying, "", "1235", "2", '2', Unassign),
            ("the end", Unassigned, "4", "245", "245", '2', Forget(set("24"))),
            ("a source that was assigned again", Unassigned, "4", "1234", "234", '2', End),
        ] {
            assert_eq!(step(stage, to, assigned, up_to_date, primary), expected, "{what}");
        }
    }
}
