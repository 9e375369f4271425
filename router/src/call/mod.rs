//! The layer below both protocols. This file has the state of one call; `context` sends it, and waits before its retry.

pub(crate) mod context;
pub(crate) mod create;
pub(crate) mod failing;
pub(crate) mod nodes;
pub(crate) mod progress;
pub(crate) mod record;
pub(crate) mod replay;
pub(crate) mod response;

use crate::{
    decision::{Failure, Wait},
    refusal::{self, REPOSITORY_NOT_FOUND},
    target,
};
use http::{HeaderMap, request::Parts};
use progress::Progress;
use quorate::{
    Error,
    rules::{
        election::{Primary, Target},
        epoch::Epoch,
        ids::RelativePath,
        sidecar::AGE_KEY,
    },
};
use record::Record;
use replay::ReplayBody;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

/// The first pause before a retry. A new primary ends a pause.
const BACKOFF_MIN: Duration = Duration::from_millis(5);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The age from which a router's stop takes a call to a program for a stream or a long poll, and ends it.
const LONG_POLL_AGE: Duration = Duration::from_secs(3);

/// One call of a client.
pub(crate) struct Call {
    pub(crate) head: Parts,
    pub(crate) body: ReplayBody,
    pub(crate) target: Target,
    pub(crate) path: RelativePath,
    /// When its client gives up.
    pub(crate) deadline: Option<Instant>,
    pub(crate) record: Record,
    pub(crate) progress: Progress,
    /// Whether it is a read, or a write that may be applied twice.
    pub(crate) is_idempotent: bool,
    /// Whether its sidecars replicate files. Any such call may be a stream or a long poll.
    pub(crate) is_for_program: bool,
    pub(crate) retries: Retries,
    pub(crate) age: Age,
    pub(crate) effect: Effect,
}

/// What the attempts of a write have done so far, under either protocol.
#[derive(Default)]
pub(crate) struct Effect {
    /// Whether an attempt that has ended may have been applied.
    pub(crate) was_applied: bool,
    /// Whether a sidecar has confirmed the write, or the database has acknowledged it.
    pub(crate) is_acknowledged: bool,
}

/// The time since the client first sent its request.
pub(crate) struct Age {
    pub(crate) arrived: Instant,
    /// The age at the arrival, if the call is the client's own retry.
    pub(crate) given: Option<Duration>,
}

impl Age {
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, Status> {
        let millis = |text: String| {
            let wrong =
                |_| refusal::invalid(format!("`{AGE_KEY}` {text:.40?} is not allowed: it must be milliseconds"));
            text.parse().map(Duration::from_millis).map_err(wrong)
        };
        Ok(Self { arrived: Instant::now(), given: target::value(headers, AGE_KEY)?.map(millis).transpose()? })
    }
}

/// How long a call may still be retried.
pub(crate) struct Retries {
    /// When the router gives up to find a node.
    until: Instant,
    /// When the current attempt was sent.
    sent: Option<Instant>,
    /// The time of the longest attempt. It is not taken from `hold`, or no long call could be retried.
    longest: Duration,
    backoff: Duration,
    /// The latest epoch whose primary has ended a pause. It ends no second one: the next attempt may not go there, or fail there.
    awaited: Option<Epoch>,
}

impl Retries {
    pub(crate) fn new(hold: Duration) -> Self {
        Self { until: Instant::now() + hold, sent: None, longest: Duration::ZERO, backoff: BACKOFF_MIN, awaited: None }
    }

    /// The call has waited so long for its turn at a node, which is no part of the search for one.
    pub(crate) fn extend(&mut self, waited: Duration) {
        self.until += waited;
    }
}

/// A failed attempt.
pub(crate) struct Failed {
    pub(crate) status: Status,
    pub(crate) failure: Failure,
    pub(crate) wait: Wait,
}

impl Failed {
    pub(crate) fn new(failure: Failure, status: Status) -> Self {
        Self { status, failure, wait: Wait::Backoff }
    }

    /// Lets the retry wait for a successor of the primary at which the attempt has failed.
    pub(crate) fn at_primary(self, primary: &Primary) -> Self {
        Self { wait: Wait::after_write(primary.epoch, refusal::known_epoch(&self.status)), ..self }
    }

    /// The supervisor could not name a node.
    pub(crate) fn of(error: &Error, path: &RelativePath) -> Self {
        if error.is_retryable() {
            return Self { status: refusal::of(error), failure: Failure::Refused, wait: Wait::Primary };
        }
        let Error::RepositoryNotFound = error else { return Self::new(Failure::Final, refusal::of(error)) };
        let message = format!(
            "repository {:?} is not recorded: add it with `quorate repo add {} --reason TEXT`, or set `create = true` for the \
             router, so that the first write adds it. If the database was lost, add nothing and run `quorate recover`",
            path.as_str(),
            refusal::quoted(path.as_str())
        );
        Self::new(Failure::Final, refusal::status(Code::NotFound, REPOSITORY_NOT_FOUND, message))
    }
}

/// How far the router's stop is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Runs,
    /// No new calls are accepted.
    Stops,
    /// Reads end with a status.
    EndsReads,
    /// Writes end with a status, too.
    EndsWrites,
    /// The connections are closed.
    Ended,
}

/// Why the router ends a call that still runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interruption {
    Deadline,
    Stop,
}

impl Interruption {
    /// `may_be_applied`: whether the call is a write that may have had an effect.
    pub(crate) fn status(self, may_be_applied: bool) -> Status {
        match (self, may_be_applied) {
            (Interruption::Deadline, _) => refusal::deadline_exceeded(),
            (Interruption::Stop, true) => refusal::outcome_unknown(Status::aborted("the router has stopped")),
            (Interruption::Stop, false) => refusal::stops(),
        }
    }
}

impl Call {
    /// Whether any attempt of this write may have been applied, including the current one.
    pub(crate) fn may_be_applied(&self) -> bool {
        self.effect.was_applied || self.body.is_delivered()
    }

    /// Whether an attempt that has ended, or an earlier call of the client, may have been applied.
    pub(crate) fn may_have_effect(&self) -> bool {
        self.effect.was_applied || self.age.given.is_some()
    }

    /// Whether the client's deadline has passed. Timers of the node and of the connection then end the call with other codes.
    pub(crate) fn is_expired(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= Instant::now())
    }
}
