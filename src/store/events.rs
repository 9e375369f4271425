//! What happened to nodes, and pauses of automatic failover: a history that readers continue where they stopped.

use crate::rules::{
    ids::NodeId,
    time::{Age, DatabaseTime},
};

/// A recorded event.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterEvent {
    /// Its number. Later events have higher ones.
    pub id: i64,
    /// Time since it was recorded.
    pub age: Age,
    /// What happened.
    pub what: EventKind,
}

impl ClusterEvent {
    /// Describes an event.
    #[must_use]
    pub fn new(id: i64, age: Age, what: EventKind) -> Self {
        Self { id, age, what }
    }
}

/// What an event is about.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// The quorum has another verdict about a node.
    Node {
        /// The node.
        node: NodeId,
        /// Whether it is healthy now.
        is_healthy: bool,
    },
    /// Automatic failover was paused, or the pause was changed.
    Paused {
        /// When it ends by itself.
        until: DatabaseTime,
        /// Who did it.
        actor: String,
        /// Why.
        reason: String,
    },
    /// An operator has ended the pause.
    PauseEnded,
}

/// A part of the events, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct EventPage {
    /// The events.
    pub events: Vec<ClusterEvent>,
    /// The number after which the next page begins. Lower than the one asked for: the database was replaced, and events are
    /// missing.
    pub next: i64,
}

impl EventPage {
    /// Describes a page.
    #[must_use]
    pub fn new(events: Vec<ClusterEvent>, next: i64) -> Self {
        Self { events, next }
    }
}
