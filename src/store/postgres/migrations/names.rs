//! Keeps the first migration from taking or hiding the names of an application that shares the database.

use super::{ask, execute};
use crate::store::{
    StoreError, StoreErrorKind, StoreOp,
    migration_ledger::DIESEL_TABLE,
    postgres::{
        connection::{address::Schema, connect::Session},
        json,
    },
    statement::Statement,
};

/// The part of Praefect's schema that we use.
pub(super) const PRAEFECT: &str =
    include_str!("../../../../migrations/postgres/tables/2026-11-23-000001_praefect/up.sql");

/// Tables and sequences that later migrations add and Praefect does not have.
pub(super) const OURS: [&str; 26] = [
    "changes",
    "cluster_events",
    "cluster_labels",
    "decisions",
    "deletions",
    "epoch_logs",
    "eras",
    "incarnations",
    "later_migrations",
    "mover",
    "moves",
    "operations",
    "pauses",
    "pending_facts",
    "placement_settings",
    "primary_changes",
    "primary_epochs",
    "replications",
    "repository_changes",
    "settings",
    "shard_changes",
    "storages",
    "stored_nodes",
    "supervisors",
    "vote_reasons",
    "write_demands",
];

/// What to do about a name that is taken.
pub(super) const REMEDY: &str = "rename them, or give a new cluster a schema of its own: database.schema = \"quorate_cluster\". \
    If they are those of an existing cluster, set database.schema to the schema that has them";

/// Which of the names `$1` the search path finds, as a relation of any kind, a type, or the one function of ours without our prefix.
const TAKEN: &str = "
SELECT string_agg(name, ', ' ORDER BY name) AS document FROM json_array_elements_text($1::json) AS name
WHERE to_regclass(name) IS NOT NULL OR to_regtype(name) IS NOT NULL
   OR name = 'notify_on_change' AND to_regprocedure('notify_on_change()') IS NOT NULL";

/// A table that stands behind the schema `$1` in a search path: that of this role, or the default one of the role with the schema's
/// name. `$2`: the names that matter; NULL: all. Those that the schema hides already do not.
const BEHIND: &str = "
SELECT min(format('%I.%I', nspname, relname)) AS document FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND nspname <> $1
  AND ($2 IS NULL OR relname IN (SELECT json_array_elements_text($2::json)))
  AND NOT EXISTS (SELECT FROM pg_class own JOIN pg_namespace o ON o.oid = own.relnamespace WHERE (o.nspname, own.relname) = ($1, c.relname))
  AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))
  AND (array_position(current_schemas(false), nspname) > array_position(current_schemas(false), $1::name)
           AND has_table_privilege(c.oid, 'SELECT')
       OR nspname = 'public' AND $1 <> current_user AND pg_get_userbyid(relowner) = $1)";

/// Our tables and sequences, and every object that the first migration would take over instead of failing.
pub(super) fn all() -> Vec<&'static str> {
    let after = |words| PRAEFECT.split(words).skip(1).filter_map(|rest| rest.split_whitespace().next());
    let adopted =
        ["TABLE IF NOT EXISTS ", "INDEX IF NOT EXISTS ", "REPLACE VIEW ", "CREATE TYPE "].into_iter().flat_map(after);
    adopted.chain(["notify_on_change"]).chain(OURS).collect()
}

/// Fails if the session's search path finds one of these names.
pub(super) async fn check_free(session: &mut Session, names: &[&str]) -> Result<(), StoreError> {
    let Some(taken) = ask(session, Statement::new(TAKEN).text(json(StoreOp::Migrate, names)?)).await? else {
        return Ok(());
    };
    Err(StoreError::new(StoreOp::Migrate, StoreErrorKind::taken(&taken, REMEDY)))
}

/// Creates the schema that the URL names, if it is missing. Fails if it would hide the application's tables.
///
/// The default search path begins with the schema that has the role's name. Once that exists, diesel creates an empty table of
/// migrations there, runs all of the application's again, and its new, empty tables hide the old ones.
pub(super) async fn prepare_schema(session: &mut Session, schema: &Schema) -> Result<(), StoreError> {
    let (Some(name), Some(quoted)) = (&schema.0, schema.quoted()) else { return Ok(()) };
    execute(session, "BEGIN; SET LOCAL search_path TO DEFAULT").await?;
    let exists = Statement::new("SELECT EXISTS (SELECT FROM pg_namespace WHERE nspname = $1)::text AS document");
    let endangered = if ask(session, exists.text(&**name)).await?.as_deref() == Some("true") {
        Some(json(StoreOp::Migrate, &[all(), vec![DIESEL_TABLE]].concat())?)
    } else {
        execute(session, &format!("CREATE SCHEMA {quoted}")).await?;
        None
    };

    let behind = Statement::new(BEHIND).text(&**name).optional_text(endangered.as_deref());
    let Some(table) = ask(session, behind).await? else { return execute(session, "COMMIT").await };
    execute(session, "ROLLBACK").await?;
    let why = format!(
        "database.schema {name:?} is not allowed: it comes before the table {table} in a role's search_path, so tables in it would \
         hide the application's; nothing was changed: choose a name that is no role's and in no search_path, such as \
         \"{name}_cluster\""
    );
    Err(StoreError::new(StoreOp::Migrate, StoreErrorKind::InvalidUrl(why)))
}
