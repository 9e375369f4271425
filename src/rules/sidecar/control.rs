//! The control stream, which each supervisor keeps open to each sidecar. Its messages are JSON. Any of them may be lost.
//! These are the messages of version 1, whose shape is fixed.

use super::{Claim, Report, Route, State};
use crate::rules::{
    epoch::Generation,
    ids::{ClusterId, EpochLogId, RepositoryId, Storage, VirtualStorage},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A supervisor's message. A `String` in the first place is a repository's path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToSidecar {
    /// First, and after each reload.
    Hello(Hello),
    /// Every [`ToSidecar::HEARTBEAT`]. The response is [`FromSidecar::Report`].
    Heartbeat {
        /// Whether this supervisor expects to carry out the sidecar's requests.
        is_deciding: bool,
    },
    /// This node has just been voted down, and its probes time out. Has no response.
    Silent(Storage),
    /// Has no response.
    Order(String, Order),
    /// The response is [`FromSidecar::Done`] with this number.
    Command(String, u64, Command),
    /// Asks for the sizes of all repositories. The responses are [`FromSidecar::Sizes`] and [`FromSidecar::Done`] with this number.
    Measure(u64),
    /// Nobody waits for the command with this number any more.
    Cancel(u64),
}

impl ToSidecar {
    /// The gRPC method of the stream.
    pub const METHOD: &str = "/quorate.node.v1.Sidecar/Control";
    /// The interval of heartbeats.
    pub const HEARTBEAT: Duration = Duration::from_millis(500);
    /// The silence after which either side closes the stream.
    pub const SILENCE_MAX: Duration = Duration::from_secs(2);
}

/// Who the supervisor takes the sidecar for, and where the other nodes are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The supervisor's cluster.
    pub cluster: ClusterId,
    /// The node's virtual storage.
    pub virtual_storage: VirtualStorage,
    /// Its name there.
    pub storage: Storage,
    /// The addresses of all nodes of the virtual storage.
    pub addresses: BTreeMap<Storage, String>,
}

/// A sidecar's message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromSidecar {
    /// After each heartbeat.
    Report(Report),
    /// About the repository with this path.
    Request(String, Request),
    /// A part of the measurement with this number, in bytes. A service that knows no sizes has none.
    Sizes(u64, Vec<(RepositoryId, u64)>),
    /// The end of the command with this number.
    Done(u64, Result<(), String>),
}

/// What a supervisor tells a sidecar about one repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// An election.
    Fence(Claim),
    /// The reply to the request with this id.
    Reply(u64, Reply),
    /// Import a snapshot from this claim's primary, unless the replica has left this state.
    Import(Claim, State),
}

/// What a supervisor has a sidecar do with one repository, and waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Done when the database may record this replica as up to date.
    CatchUp(Route),
    /// Delete the data, on which the database no longer counts.
    Remove(Claim),
    /// Store that the repository was removed.
    Fence(Claim),
    /// To the primary: compare the digests of all replicas.
    Verify(Route),
    /// To the primary: hear from all replicas, as for a read.
    Confirm(Route),
    /// Distrust this replica's data.
    Resync,
}

/// What a primary asks of any supervisor. The supervisor does nothing unless the database has this claim, and the primary in sync.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The primary's election.
    pub claim: Claim,
    /// Echoed in [`Order::Reply`].
    pub id: u64,
    /// The content.
    pub kind: RequestKind,
}

/// The content of a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestKind {
    /// Acknowledge a write for these replicas, which drops the others from the in-sync set. With [`Route::demanded`].
    Acknowledge(BTreeSet<Storage>, Option<u32>),
    /// Read the in-sync set.
    InSync,
    /// Elect this replica if it is in sync. It may be the primary itself, which then gets a new epoch. No reply.
    HandOver(Storage),
    /// Calls have waited for a second, and too few replicas respond. Try another primary. No reply.
    Isolated,
    /// Send the replica [`Order::Import`]. No reply.
    Import {
        /// The replica that cannot replay.
        replica: Storage,
        /// What it has.
        replaces: State,
    },
    /// Record that the primary's replica is lost. No reply.
    Lost,
    /// The present route, with [`Route::demanded`].
    Route(Option<u32>),
}

/// A supervisor's response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// To [`RequestKind::Route`].
    Route(Route),
    /// The database has committed [`RequestKind::Acknowledge`].
    Acknowledged {
        /// The new generation.
        generation: Generation,
        /// The replicas that have it.
        in_sync: BTreeSet<Storage>,
        /// The write quorum.
        copies: usize,
    },
    /// The repository's generation, which is 0 until its first acknowledgement, and the replicas that can be elected.
    InSync(Generation, BTreeSet<Storage>),
    /// The database has refused the request, or did not respond.
    Failed,
}

/// The first message of a call beside the control stream, by which a primary sends or takes an export. Its chunks end with an empty
/// message. A restore has one response: empty if it is confirmed, or why it had no effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupCall {
    /// The primary's recorded epoch log, so that neither another node nor an empty disk responds.
    pub log: EpochLogId,
    /// The repository's path.
    pub path: String,
    /// As in a router's call.
    pub route: Route,
    /// Whether an export follows.
    pub restores: bool,
}

impl BackupCall {
    /// The gRPC method.
    pub const METHOD: &str = "/quorate.node.v1.Sidecar/Backup";
}
