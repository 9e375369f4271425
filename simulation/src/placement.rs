//! An operator who adds and decommissions nodes and moves replicas while other things go wrong, and what placement must then achieve.

use crate::{
    faults::World,
    network::Machine,
    node::{node_id, virtual_storage},
};
use futures_util::FutureExt as _;
use quorate::{
    Supervisor,
    rules::{
        election::Target,
        ids::{RepositoryId, Storage},
    },
    store::{
        ElectionStore as _,
        placement::{NodeState, PlacementStore as _},
    },
};
use std::{collections::BTreeSet, error::Error, panic::AssertUnwindSafe, time::Duration};
use tokio::time::{sleep, timeout};

/// The least number of replicas of each repository in a history with moves.
pub(crate) const FACTOR: usize = 3;
/// Shorter than many outages, so that their nodes count as dead and return.
pub(crate) const REBUILD_DELAY: Duration = Duration::from_secs(1);
/// Time after the last fault within which an operator's command must succeed.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(60);

/// Nodes are counted from 1, repositories from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    AddNodes,
    /// Perhaps cancelled when the step is over.
    Decommission {
        node: usize,
        is_cancelled: bool,
    },
    Rebalance {
        for_good: bool,
    },
    /// A replica moves, and when the step is over it moves back, or the move is cancelled.
    Move {
        repository: usize,
        turn: usize,
        is_cancelled: bool,
    },
    Factor(u32),
}

impl Change {
    pub(crate) fn of(random: &mut fastrand::Rng, nodes: usize, repositories: usize) -> Self {
        match random.u8(..10) {
            0 => Change::AddNodes,
            1..4 => Change::Decommission { node: random.usize(1..=nodes), is_cancelled: random.u8(..3) == 0 },
            4 => Change::Rebalance { for_good: random.bool() },
            5 => Change::Factor(random.u32(3..=5)),
            _ => Change::Move {
                repository: random.usize(..repositories),
                turn: random.usize(..12),
                is_cancelled: random.u8(..3) == 0,
            },
        }
    }
}

impl World {
    pub(crate) async fn change_placement(&self, change: Change, lasting: Duration) {
        // A panic that was meant for an actor may hit the operator's call.
        let result = AssertUnwindSafe(self.try_change(change, lasting)).catch_unwind().await;
        self.say(format!("{change:?}: {:?}", result.ok().map(|result| result.map_err(|error| error.to_string()))));
    }

    async fn try_change(&self, change: Change, lasting: Duration) -> Result<(), Box<dyn Error>> {
        let (at, of) = (|| self.operator().ok_or("no supervisor runs"), virtual_storage());
        self.add_nodes(&at()?).await?;
        // Until they are healthy.
        sleep(Duration::from_millis(300)).await;
        match change {
            Change::AddNodes => {}
            Change::Decommission { node, is_cancelled } => {
                at()?.decommission(&node_id(node)).await?;
                if is_cancelled {
                    sleep(lasting).await;
                    at()?.cancel_decommission(&node_id(node)).await?;
                }
            }
            Change::Rebalance { for_good } => {
                at()?
                    .placement_settings_update(|settings| {
                        (settings.rebalance, settings.rebalance_once) = (for_good, true)
                    })
                    .await?;
            }
            Change::Factor(factor) => {
                for factor in [factor, FACTOR as u32] {
                    let all = self.repositories.iter().map(|(_, id)| *id).collect();
                    at()?.start_moves(&of, &at()?.plan_replication_factor(&of, all, factor).await?.moves).await?;
                    sleep(lasting).await;
                }
            }
            Change::Move { repository, turn, is_cancelled } => {
                let id = self.repositories[repository].1;
                let (target, hosts) = (Target::Id(id), self.hosts(id).await);
                let (ours, others): (Vec<_>, Vec<_>) =
                    (1..=self.count.1).map(|node| node_id(node).storage).partition(|one| hosts.contains(one));
                let (from, to) =
                    (&ours[turn % ours.len()], others.get(turn % others.len().max(1)).ok_or("it is on all nodes")?);
                at()?.start_moves(&of, &[at()?.plan_move(&target, from, to).await?]).await?;
                sleep(lasting).await;
                if is_cancelled {
                    at()?.cancel_moves().await?;
                } else {
                    at()?.start_moves(&of, &[at()?.plan_move(&target, to, from).await?]).await?;
                }
            }
        }
        Ok(())
    }

    async fn add_nodes(&self, at: &Supervisor) -> Result<(), Box<dyn Error>> {
        for number in (1..=self.count.1).filter(|number| at.node(&node_id(*number)).is_none()) {
            at.add_node(&node_id(number), &format!("tcp://{}", Machine::Node(number).address()), None).await?;
        }
        Ok(())
    }

    /// Returns when the cluster has all nodes, and at most one leaves. Two operators at once can ask for more than is possible.
    pub(crate) async fn settle_nodes(&self) {
        let attempt = async || -> Result<(), Box<dyn Error>> {
            let at = self.operator().ok_or("no supervisor runs")?;
            self.add_nodes(&at).await?;
            for storage in self.leaving().await.into_iter().skip(1) {
                at.cancel_decommission(&quorate::rules::ids::NodeId::new(virtual_storage(), storage)).await?;
            }
            Ok(())
        };
        let settled = async {
            while self.has_moves && !AssertUnwindSafe(attempt()).catch_unwind().await.is_ok_and(|done| done.is_ok()) {
                sleep(Duration::from_millis(100)).await;
            }
        };
        if timeout(ACCEPTED_WITHIN, settled).await.is_err() {
            self.records.broken(format_args!("no supervisor adds nodes within {ACCEPTED_WITHIN:?}"));
        }
    }

    async fn leaving(&self) -> Vec<Storage> {
        let nodes = self.database.placement().await.unwrap_or_default().nodes;
        nodes
            .into_iter()
            .filter(|(_, stored)| stored.state == NodeState::Leaving)
            .map(|(node, _)| node.storage)
            .collect()
    }

    /// The nodes that should have a replica.
    pub(crate) async fn hosts(&self, repository: RepositoryId) -> BTreeSet<Storage> {
        let read = self.database.election_facts(&Target::Id(repository)).await.ok().flatten();
        let assigned: BTreeSet<Storage> = read.into_iter().flat_map(|read| read.facts.assignments).collect();
        if assigned.is_empty() { (1..=self.count.1).map(|number| node_id(number).storage).collect() } else { assigned }
    }

    /// Why placement has not converged. Data may still wait for its deletion unless it `is_final`.
    pub(crate) async fn not_placed(&self, is_final: bool) -> Option<String> {
        let (records, leaving) = (self.database.placement().await.ok()?, self.leaving().await);
        if !records.moves.is_empty() || records.settings.rebalance_once {
            return Some(format!("replicas still move: {:?}", self.database.moves_next(None, 3).await));
        }
        for (path, repository) in self.repositories.iter() {
            let hosts = self.hosts(*repository).await;
            // A repository that is on all nodes has no place to go.
            let must_leave = hosts.len() < self.count.1 && leaving.iter().any(|node| hosts.contains(node));
            if hosts.len() < FACTOR || must_leave {
                return Some(format!("{path} is on {hosts:?}, while {leaving:?} leave"));
            }
        }
        let is_deleting = is_final && !records.deletions.is_empty();
        is_deleting.then_some(format!("data is still to be deleted: {:?}", self.database.deletions(None).await))
    }
}
