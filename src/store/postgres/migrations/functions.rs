//! The functions and triggers of the database. Their present text stands in `migrations/postgres/functions`, by topic, and is
//! applied after the migrations if the database has an earlier one.
//!
//! Supervisors of different versions share a database, so a number says which text is newer: a supervisor that starts never
//! replaces a later text by its own. Running supervisors of the release before call these functions too, so each keeps its
//! name, parameters and result.

/// Raised with every change of the text, as a test of this module demands.
pub(super) const VERSION: i64 = 17;

macro_rules! files {
    ($($name:literal),+) => {
        [$((concat!($name, ".sql"), include_str!(concat!("../../../../migrations/postgres/functions/", $name, ".sql")))),+]
    };
}
/// In any order, because the server does not check bodies while they are created.
const FILES: [(&str, &str); 19] = files![
    "changes",
    "deletions",
    "elections",
    "eras",
    "events",
    "facts",
    "generations",
    "import",
    "lost_data",
    "moves",
    "praefect",
    "primaries",
    "removed",
    "replications",
    "repositories",
    "settings",
    "tables",
    "values",
    "votes"
];

/// Removes all of them, and restores Praefect's own notifications.
pub(super) const REMOVE: &str = include_str!("../../../../migrations/postgres/remove_functions.sql");

/// Whether the database records which text it has.
pub(super) const KNOWN: &str = "SELECT to_regprocedure('quorate_functions_version()')::text AS document";
pub(super) const APPLIED: &str = "SELECT quorate_functions_version()::text AS document";

/// The name under which a missing text is listed, beside the missing migrations.
pub(super) fn name() -> String {
    format!("functions_{VERSION}")
}

/// The statements that create or replace all functions and triggers.
pub(super) fn all() -> String {
    let texts: String = FILES.iter().map(|(_, text)| *text).collect();
    format!(
        "SET LOCAL check_function_bodies = off;\n{texts}
CREATE OR REPLACE FUNCTION quorate_functions_version() RETURNS bigint LANGUAGE sql IMMUTABLE AS 'SELECT {VERSION}::bigint';
COMMENT ON FUNCTION quorate_functions_version IS 'Number of the text of all functions and triggers.'"
    )
}

#[cfg(test)]
#[path = "functions_tests.rs"]
mod tests;
