//! Why a node refuses a call that had no effect.

use crate::{
    fencing::{FenceRefusal, refused},
    rules::ids::Storage,
};
use tonic::{Code, Status};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    /// A client's write reached a node that is not the primary.
    NotPrimary,
    /// A forwarded write reached a replica that misses an earlier one.
    OutdatedReplica,
    /// Fewer nodes than the write needs have the latest data.
    TooFewReplicas,
    /// Writes are held back while the primary is moved or copied from.
    Held,
    /// The caller has gone before the write had its turn.
    Abandoned,
    /// Earlier changes of the repository take too long.
    Busy,
    /// The version of the data could not be removed from the disk.
    DiskFailed,
    /// The replica may have writes of a former primary that never counted.
    NotCaughtUp,
}

impl Refusal {
    /// The status, from which the router knows that the call had no effect at this storage.
    pub(super) fn at(self, me: &Storage) -> Status {
        let (code, reason, why) = match self {
            Refusal::NotPrimary => (Code::FailedPrecondition, "NOT_PRIMARY", "only the primary accepts writes"),
            Refusal::OutdatedReplica => {
                (Code::FailedPrecondition, "OUTDATED_REPLICA", "this replica misses an earlier write")
            }
            Refusal::TooFewReplicas => {
                (Code::Unavailable, "TOO_FEW_REPLICAS", "too few replicas have the latest data to apply the write")
            }
            Refusal::Held => (Code::Unavailable, "HELD", "writes are held back for a moment"),
            Refusal::Abandoned => (Code::Unavailable, "HELD", "the caller has given up"),
            Refusal::Busy => (Code::Unavailable, "HELD", "earlier changes of this repository take too long"),
            Refusal::DiskFailed => (Code::Unavailable, "DISK_FAILED", "the node's disk failed"),
            Refusal::NotCaughtUp => {
                (Code::Unavailable, "NOT_CAUGHT_UP", "this replica has yet to catch up with the new primary")
            }
        };
        refused(code, reason, me, why.to_owned())
    }
}

/// Adds to the refusal of an epoch that the call had no effect at this storage.
pub(super) fn not_applied(status: Status, me: &Storage) -> Status {
    FenceRefusal::from_status(&status).map_or(status, |refusal| refusal.before_service(me))
}
