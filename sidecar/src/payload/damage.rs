//! Tells damage on disk from other failures.

use std::io;

/// The disk returns something else than was written. A full disk, a lock, missing permissions or a later format is not damage.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Damage(String);

pub(crate) fn damaged(why: impl ToString) -> io::Error {
    io::Error::other(Damage(why.to_string()))
}

pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Damage>())
}

/// For the error of a file that should be complete. `EIO` is no damage: a detached volume returns it, too.
pub(crate) fn classify(error: io::Error) -> io::Error {
    use io::ErrorKind::{AlreadyExists, InvalidData, InvalidInput, NotFound, UnexpectedEof};
    match error.kind() {
        AlreadyExists | InvalidData | InvalidInput | NotFound | UnexpectedEof => damaged(error),
        _ => error,
    }
}
