//! What replicas send each other. Any of it may be lost, delayed, reordered or duplicated.
//!
//! It implements no rule. Invariant: each message names its election, so that rule 1 can fence it.

use super::{Claim, Position, RequestId, Route, State};
use quorate::rules::epoch::Generation;
use serde::{Deserialize, Serialize};

/// One step of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry<B> {
    /// The only position at which it can be applied.
    pub previous: Position,
    /// The position afterwards.
    pub position: Position,
    /// `None`: it only takes up a position.
    pub write: Option<Logged<B>>,
}

/// A write to which the primary's service has responded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logged<B> {
    /// Its key in the request table.
    pub id: RequestId,
    /// The request.
    pub request: B,
    /// The primary's response, which retries get.
    pub response: B,
    /// The digest of that response. `None`: the write failed, so replicas do not execute it.
    pub digest: Option<u64>,
}

/// Lets a primary tell which of its messages a replica had received when it responded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// Random, so that no response to an earlier process counts.
    pub run: u64,
    /// Never falls within a run.
    pub number: u64,
}

/// A message between two replicas. `E` stands for entries: their indexes when it is sent, and themselves when it arrives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message<E> {
    /// The latest election that the sender knows.
    pub claim: Claim,
    /// The content.
    pub kind: Kind<E>,
}

/// The content of a [`Message`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind<E> {
    /// From a primary that takes over. The response is [`Kind::Tail`] or [`Kind::Status`].
    Recover {
        /// Echoed in the status.
        round: Round,
        /// What the primary has.
        state: State,
    },
    /// From the primary. The response is [`Kind::Status`], after each entry. Unless an idle replica begins to execute one in a known round, it
    /// also responds at once.
    Append {
        /// Echoed in the status.
        round: Round,
        /// The index of the last entry sent before.
        after: u64,
        /// The next entries, or none.
        entries: E,
        /// A generation that the replica has and must store.
        record: Option<Generation>,
    },
    /// From the primary: the replica is a member, and up to date once it has this position.
    Joined {
        /// That of [`Kind::Join`].
        ticket: u64,
        /// The primary's position when the replica joined.
        position: Position,
    },
    /// From the primary: it had this response, too, and its log goes on from there.
    Upheld(Dissent),
    /// To the primary.
    Status(Status),
    /// To a primary that takes over: entries that extend its log.
    Tail(E),
    /// To the primary: a copier waits for this replica.
    Join {
        /// Random, for each order of a copier.
        ticket: u64,
        /// From that order.
        route: Route,
    },
    /// To a sender whose claim is outdated.
    Superseded,
}

impl<E> Message<E> {
    /// Replaces the entries, as a driver does to read them from the log.
    pub fn map<F>(self, read: impl FnOnce(E) -> F) -> Message<F> {
        let kind = match self.kind {
            Kind::Append { round, after, entries, record } => {
                Kind::Append { round, after, entries: read(entries), record }
            }
            Kind::Tail(entries) => Kind::Tail(read(entries)),
            Kind::Recover { round, state } => Kind::Recover { round, state },
            Kind::Joined { ticket, position } => Kind::Joined { ticket, position },
            Kind::Upheld(dissent) => Kind::Upheld(dissent),
            Kind::Status(status) => Kind::Status(status),
            Kind::Join { ticket, route } => Kind::Join { ticket, route },
            Kind::Superseded => Kind::Superseded,
        };
        Message { claim: self.claim, kind }
    }
}

/// A replica's report to its primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The latest that it has received.
    pub round: Round,
    /// What its service has applied.
    pub state: State,
    /// The index of the last entry that it has received.
    pub received: u64,
    /// Whether entries before the last message did not arrive.
    pub has_gap: bool,
    /// Whether its data is about to be replaced. It confirms nothing then.
    pub is_importing: bool,
    /// Whether its service could not be reached for the next entry.
    pub lacks_service: bool,
    /// The generation that it has stored under this epoch.
    pub recorded: Option<Generation>,
    /// Its response, if that differed from the primary's.
    pub dissent: Option<Dissent>,
}

/// A replica's own response to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dissent {
    /// The write's entry.
    pub position: Position,
    /// The digest of the response.
    pub digest: u64,
}

impl Dissent {
    /// Where the replicas with this response are, instead of the entry's position.
    pub(super) fn own(self) -> Position {
        Position { run: self.position.run ^ self.digest.max(1), ..self.position }
    }
}
