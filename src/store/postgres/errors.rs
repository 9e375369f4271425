//! Maps errors of the server and the driver to error kinds, by SQLSTATE and kind of I/O error, never by message text.

use super::connection::{encryption::NoTls, wire::SqlState};
use crate::{
    store::{StoreError, StoreErrorKind, StoreOp},
    support::{causes::Causes, tls},
};
use diesel::result::{DatabaseErrorKind, Error};

/// The kind for a server's error code. See [`StoreError::is_transient`] for kinds that may resolve themselves.
pub(super) fn kind_of(code: SqlState) -> StoreErrorKind {
    match &code {
        b"28P01" | b"28000" => StoreErrorKind::Authentication,
        b"3D000" => StoreErrorKind::DatabaseMissing,
        // `statement_timeout` and `transaction_timeout`.
        b"57014" | b"25P04" => StoreErrorKind::Timeout,
        // Lock timeout, object in use, deadlock, serialization failure.
        b"55P03" | b"55006" | b"40P01" | b"40001" => StoreErrorKind::Locked,
        // A standby returns the second code for operations that are impossible during recovery.
        b"25006" | b"55000" => StoreErrorKind::ReadOnly,
        // The server is starting, or has no connections, memory or disk space left.
        b"57P03" | [b'5', b'3', ..] => StoreErrorKind::Unreachable,
        // The server shut down or crashed, or closed our idle session.
        b"57P01" | b"57P02" | b"57P04" | b"57P05" | b"25P03" | [b'0', b'8', ..] => StoreErrorKind::ConnectionLost,
        // A prepared statement is unknown or already exists: another session answered than the one that prepared it.
        b"26000" | b"42P05" => StoreErrorKind::ConnectionLost,
        _ => StoreErrorKind::Other,
    }
}

/// Converts an error of the stream before the server has answered.
pub(super) fn of_stream(error: std::io::Error) -> StoreError {
    if error.get_ref().is_some_and(|inner| inner.is::<NoTls>()) {
        return StoreError::with_source(StoreOp::Connect, StoreErrorKind::Other, error);
    }
    match tls::cause(&error) {
        Some(cause) => StoreError::with_source(StoreOp::Connect, StoreErrorKind::Other, cause),
        None => StoreError::with_source(StoreOp::Connect, StoreErrorKind::Unreachable, error),
    }
}

/// Whether `pg_hba.conf` rejects the client, whatever the password. Checks the name of the server's function, because
/// the message depends on the server's language.
pub(super) fn is_by_rule(error: &tokio_postgres::Error) -> bool {
    let refused = error
        .as_db_error()
        .filter(|error| *error.code() == tokio_postgres::error::SqlState::INVALID_AUTHORIZATION_SPECIFICATION);
    refused.is_some_and(|error| error.routine() == Some("ClientAuthentication"))
}

/// Converts an error of opening a connection.
pub(super) fn of_connect(error: tokio_postgres::Error, observed: Option<SqlState>, has_password: bool) -> StoreError {
    // With TLS 1.3 a server may check our certificate after the handshake.
    if let Some(cause) = tls::cause(&error) {
        return StoreError::with_source(StoreOp::Connect, StoreErrorKind::Other, cause);
    }
    let code = error.code().and_then(|code| SqlState::try_from(code.code().as_bytes()).ok()).or(observed);
    let kind = match code.map(kind_of) {
        // No statement was sent yet, so nothing can have taken effect. A database may refuse all connections (55000).
        Some(StoreErrorKind::ConnectionLost | StoreErrorKind::ReadOnly) => StoreErrorKind::Unreachable,
        Some(kind) => kind,
        // Without a server error and without an I/O error, the login must have failed.
        None if !has_password && !error.is_closed() && !is_io(&error) => StoreErrorKind::Authentication,
        None => StoreErrorKind::Unreachable,
    };
    StoreError::with_source(StoreOp::Connect, kind, error)
}

fn is_io(error: &tokio_postgres::Error) -> bool {
    std::error::Error::source(error).is_some_and(|source| source.is::<std::io::Error>())
}

/// Converts an error of a statement on a pooled connection.
pub(super) fn of_statement(op: StoreOp, error: tokio_postgres::Error) -> StoreError {
    let code = error.code().and_then(|code| SqlState::try_from(code.code().as_bytes()).ok());
    let kind = match code {
        Some(code) => kind_of(code),
        None if error.is_closed() || is_io(&error) => StoreErrorKind::ConnectionLost,
        None => StoreErrorKind::Other,
    };
    StoreError::with_source(op, kind, error)
}

/// Converts an error of diesel. `observed`: the error code read from the wire; `closed`: the connection has ended.
pub(super) fn of_query(op: StoreOp, error: Error, observed: Option<SqlState>, closed: bool) -> StoreError {
    let kind = match (&error, observed) {
        (_, Some(code)) => kind_of(code),
        (Error::DatabaseError(DatabaseErrorKind::ReadOnlyTransaction, _), None) => StoreErrorKind::ReadOnly,
        (Error::DatabaseError(kind, _), None)
            if closed
                || matches!(kind, DatabaseErrorKind::UnableToSendCommand | DatabaseErrorKind::ClosedConnection) =>
        {
            StoreErrorKind::ConnectionLost
        }
        (Error::DeserializationError(what), None) => StoreErrorKind::BadRow(Causes(what.as_ref()).to_string()),
        (_, None) if closed => StoreErrorKind::ConnectionLost,
        (_, None) => StoreErrorKind::Other,
    };
    StoreError::with_source(op, kind, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_map_to_kinds() {
        for (codes, kind) in [
            ("28P01 28000", StoreErrorKind::Authentication),
            ("3D000", StoreErrorKind::DatabaseMissing),
            ("57014 25P04", StoreErrorKind::Timeout),
            ("55P03 55006 40P01 40001", StoreErrorKind::Locked),
            ("25006 55000", StoreErrorKind::ReadOnly),
            ("57P03 53000 53100 53200 53300 53400", StoreErrorKind::Unreachable),
            ("57P01 57P02 57P04 57P05 25P03 08000 08006 08P01 26000 42P05", StoreErrorKind::ConnectionLost),
            ("42601 42501 XX000 58030", StoreErrorKind::Other),
        ] {
            for code in codes.split(' ') {
                assert_eq!(kind_of(code.as_bytes().try_into().unwrap()), kind, "{code}");
                let transient = !matches!(
                    kind,
                    StoreErrorKind::Authentication | StoreErrorKind::DatabaseMissing | StoreErrorKind::Other
                );
                assert_eq!(StoreError::new(StoreOp::Connect, kind.clone()).is_transient(), transient, "{code}");
            }
        }
    }
}
