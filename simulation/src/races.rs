//! Faults that must come together to let messages overtake each other. By chance they do that too seldom.

use crate::{client::look_up, faults::World, network::Machine, node::node_id, plan::Event};
use quorate::{rules::election::Target, store::ElectionStore as _};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Maximum delay of a message.
const DELAY: Duration = Duration::from_millis(50);
/// Time in which a supervisor notices that it does not reach a node, and checks its change feed.
const NOTICED_WITHIN: Duration = Duration::from_millis(2_500);

impl World {
    /// Lets elections, acknowledgements, lookups and notifications overtake each other.
    pub(crate) async fn race_elections(&self, repository: usize, node: usize, lasting: Duration) {
        let slow = |by| {
            for supervisor in (1..=self.count.0).map(Machine::Supervisor) {
                self.network.slow(supervisor, Machine::Database, by);
                self.network.slow(Machine::Database, supervisor, by);
            }
        };
        let deaths = async {
            for _ in 0..3 {
                sleep(lasting / 4).await;
                self.kill_node(node, lasting / 12).await;
            }
        };
        let lookups = async {
            loop {
                look_up(&self.supervisors, self.count.0, self.repositories[repository].1).await;
                sleep(DELAY / 2).await;
            }
        };
        slow(DELAY);
        // A whole election fits between a read of this supervisor and its answer.
        self.network.slow(Machine::Database, Machine::Supervisor(self.count.0), DELAY * 8);
        let moves = Event::Move { repository, to: node };
        _ = tokio::join!(self.operate(&moves, lasting), deaths, timeout(lasting + NOTICED_WITHIN, lookups));
        slow(Duration::ZERO);
    }

    /// The node that the database has as primary, or else the first.
    pub(crate) async fn recorded_primary(&self, repository: usize) -> usize {
        let read = self.database.election_facts(&Target::Id(self.repositories[repository].1)).await;
        let recorded = read.ok().flatten().and_then(|read| read.facts.primary);
        (1..=self.count.1).find(|node| Some(node_id(*node).storage) == recorded).unwrap_or(1)
    }

    /// Lets copies and forwarded writes overtake each other.
    pub(crate) async fn race_copies(&self, repository: usize, supervisor: usize) {
        let primary = self.recorded_primary(repository).await;
        let outdated = primary % self.count.1 + 1;
        let slow = |by| {
            for other in (1..=self.count.1).filter(|other| *other != outdated) {
                self.network.slow(Machine::Node(primary), Machine::Node(other), by);
            }
        };
        self.network.cut(Machine::Supervisor(supervisor), Machine::Node(primary), true);
        sleep(NOTICED_WITHIN).await;
        slow(DELAY);
        for _ in 0..5 {
            self.kill_node(outdated, DELAY).await;
            sleep(DELAY * 8).await;
        }
        slow(Duration::ZERO);
        self.network.cut(Machine::Supervisor(supervisor), Machine::Node(primary), false);
    }
}
