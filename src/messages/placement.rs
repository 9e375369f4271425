//! Stored nodes, moves of replicas, and the deletion of their data.

use actix::Message;

/// To the actor of the stored nodes: read them now. If a read is running, another one follows it.
#[derive(Clone, Copy, Message)]
#[rtype(result = "()")]
pub(crate) struct ReadNodes;

/// To the mover: begin a round, unless one is running.
#[derive(Clone, Copy, Message)]
#[rtype(result = "()")]
pub(crate) struct MoveNow;

/// To the deleter: take the deletions that are due, unless some are running.
#[derive(Clone, Copy, Message)]
#[rtype(result = "()")]
pub(crate) struct DeleteNow;
