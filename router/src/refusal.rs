//! Errors of the router itself: a standard status with a stable reason, as `google.rpc.ErrorInfo` of the domain `quorate`.

use quorate::{
    Error,
    error::GrpcCode,
    fencing::{ERROR_DOMAIN, FenceRefusal},
    rules::{
        epoch::Epoch,
        ids::Storage,
        load::{PUSHBACK_KEY, PUSHBACK_MILLIS},
    },
};
use std::{collections::HashMap, error::Error as _, iter::successors};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

/// The call does not say which repository it is for.
pub(super) const PATH_MISSING: &str = "PATH_MISSING";
/// The path, or another part of the call that the router reads, is not valid.
pub(super) const INVALID_CALL: &str = "INVALID_CALL";
/// The repository is not recorded.
pub(super) const REPOSITORY_NOT_FOUND: &str = "REPOSITORY_NOT_FOUND";
/// Too many calls wait already.
pub(super) const TOO_MANY_WAIT: &str = "TOO_MANY_WAIT";
/// The write may have been applied, or not.
pub(super) const OUTCOME_UNKNOWN: &str = "OUTCOME_UNKNOWN";
/// The node did not say which storages applied the write.
pub(super) const APPLIED_MISSING: &str = "APPLIED_MISSING";
/// No node could answer in time. The call had no effect.
pub(super) const NO_NODE: &str = "NO_NODE";
/// The replica that served a stream has missed a write, or is no longer the primary.
pub(super) const REPLICA_OUTDATED: &str = "REPLICA_OUTDATED";

const MAY_BE_APPLIED: &str = "the write may have been applied, but is not acknowledged: ";

pub(super) fn status(code: Code, reason: &str, message: impl Into<String>) -> Status {
    let details = ErrorDetails::with_error_info(reason, ERROR_DOMAIN, HashMap::new());
    Status::with_error_details(code, message, details)
}

pub(super) fn invalid(message: impl Into<String>) -> Status {
    status(Code::InvalidArgument, INVALID_CALL, message)
}

/// A write whose effect is not known. Only its sender can say whether it may be repeated.
pub(super) fn outcome_unknown(why: Status) -> Status {
    // The router has already said why it does not count.
    let is_own =
        why.get_details_error_info().is_some_and(|info| [OUTCOME_UNKNOWN, APPLIED_MISSING].contains(&&*info.reason));
    if is_own {
        return why;
    }
    let why = format!("{MAY_BE_APPLIED}{}", why.message());
    status(Code::Aborted, OUTCOME_UNKNOWN, why)
}

/// What the client of a program's stream gets in place of [`outcome_unknown`]: stock clients reconnect only after UNAVAILABLE. The reason
/// stays. `None`: it is another error.
pub(super) fn stream_cut_off(unknown: &Status) -> Option<Status> {
    let why = unknown.message().strip_prefix(MAY_BE_APPLIED).unwrap_or(unknown.message());
    let why = format!("the stream was cut off, and its requests may have been applied: {why}");
    (unknown.get_details_error_info()?.reason == OUTCOME_UNKNOWN)
        .then(|| status(Code::Unavailable, OUTCOME_UNKNOWN, why))
}

/// Without details, like the status of a client's own timer. So it never says whether a write was applied.
pub(super) fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("the deadline has passed")
}

pub(super) fn node_overloaded() -> Status {
    Status::unavailable("the node has more calls than it can serve in time")
}

/// Asks the client to wait before its retry. `may_be_applied`: whether an earlier attempt of the write may have been.
pub(super) fn overloaded(why: Status, may_be_applied: bool) -> Status {
    let mut status = match may_be_applied {
        true => outcome_unknown(why),
        false => status(Code::Unavailable, TOO_MANY_WAIT, format!("this attempt was not executed: {}", why.message())),
    };
    status.metadata_mut().insert(PUSHBACK_KEY, PUSHBACK_MILLIS.into());
    status
}

pub(super) fn stops() -> Status {
    status(Code::Unavailable, NO_NODE, "the router stops: use another one")
}

pub(super) fn unknown_method(path: &str) -> Status {
    status(Code::Unimplemented, INVALID_CALL, format!("{path:?} is no method that clients can call"))
}

pub(super) fn too_much_read_ahead(limit: usize) -> Status {
    let what = format!("first messages of {} MiB wait already to be searched for their paths", limit >> 20);
    status(Code::Unavailable, TOO_MANY_WAIT, what)
}

/// Whether the node has reset this one stream, as after a panic of its service, or for metadata beyond its limit.
pub(super) fn is_reset(status: &Status) -> bool {
    h2_errors(status)
        .any(|error| error.is_reset() && error.is_remote() && error.reason() != Some(h2::Reason::REFUSED_STREAM))
}

/// Whether the node has closed the connection because of what it got.
pub(super) fn is_protest(status: &Status) -> bool {
    h2_errors(status)
        .any(|error| error.is_go_away() && error.is_remote() && error.reason() != Some(h2::Reason::NO_ERROR))
}

fn h2_errors(status: &Status) -> impl Iterator<Item = &h2::Error> {
    successors(status.source(), |&error| error.source()).filter_map(|error| error.downcast_ref())
}

pub(super) fn metadata_refused(node: &Storage, size: usize) -> Status {
    status(
        Code::ResourceExhausted,
        INVALID_CALL,
        format!("{node} does not accept a call with {size} bytes of metadata"),
    )
}

/// What a client would see directly when a response breaks off: UNAVAILABLE, unless the node has reset the stream.
pub(super) fn broken(status: Status) -> Status {
    if status.source().is_none() || is_reset(&status) {
        Status::with_details(status.code(), status.message(), status.details().to_vec().into())
    } else {
        Status::unavailable(format!("the connection to the node broke: {}", status.message()))
    }
}

/// An error of the supervisor. Its reason is the error's code.
pub(super) fn of(error: &Error) -> Status {
    let code = match error.grpc_code() {
        GrpcCode::InvalidArgument => Code::InvalidArgument,
        GrpcCode::DeadlineExceeded => Code::DeadlineExceeded,
        GrpcCode::NotFound => Code::NotFound,
        GrpcCode::ResourceExhausted => Code::ResourceExhausted,
        GrpcCode::FailedPrecondition => Code::FailedPrecondition,
        GrpcCode::Aborted => Code::Aborted,
        GrpcCode::Internal => Code::Internal,
        GrpcCode::Unavailable => Code::Unavailable,
    };
    status(code, &error.code().to_uppercase(), error.to_string())
}

/// No node has answered in time. `last`: why the last one did not.
pub(super) fn no_node(last: &Status) -> Status {
    status(Code::Unavailable, NO_NODE, format!("no node could answer in time: {}", last.message()))
}

/// The epoch of the later primary for which a fence refused a call.
pub(super) fn known_epoch(status: &Status) -> Option<Epoch> {
    match FenceRefusal::from_status(status)? {
        FenceRefusal::StaleEpoch { current, .. } => Some(current),
        _ => None,
    }
}

/// A name in a shell command: quoted if it contains anything but letters, digits and `@%+=:,./-_`.
#[must_use]
pub fn quoted(name: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "@%+=:,./-_".contains(letter);
    if !name.is_empty() && !name.starts_with('-') && name.chars().all(is_plain) {
        return name.to_owned();
    }
    let dashed = if name.starts_with('-') { "./" } else { "" };
    format!("{dashed}'{}'", name.replace('\'', r"'\''"))
}
