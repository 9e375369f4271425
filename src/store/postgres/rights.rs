//! Finds the rights that the database's role lacks. Runs only after the server has refused an operation.

use super::{MARGIN, PostgresOptions, connection::Connection};
use crate::store::{StoreError, StoreErrorKind, rows, statement::Statement};
use tokio_postgres::error::SqlState;

/// The statements that grant the missing rights: to read and write, to create, and to change objects of other roles.
const MISSING: &str = "\
WITH known (name, rights) AS (VALUES
    ('settings', 'SELECT,INSERT,UPDATE'), ('supervisors', 'SELECT,INSERT,UPDATE,DELETE'),
    ('storages', 'SELECT,INSERT,UPDATE'), ('decisions', 'SELECT,INSERT,UPDATE,DELETE'),
    ('primary_changes', 'SELECT,INSERT,UPDATE,DELETE'), ('eras', 'SELECT,INSERT'), ('epoch_logs', 'SELECT,INSERT,UPDATE'),
    ('changes', 'SELECT,INSERT,UPDATE,DELETE'), ('shard_changes', 'SELECT,INSERT,UPDATE,DELETE'),
    ('pending_facts', 'SELECT,INSERT,UPDATE,DELETE'), ('primary_epochs', 'SELECT,USAGE'), ('incarnations', 'SELECT,USAGE'),
    ('schema_migrations', 'SELECT'), ('quorate_migrations', 'SELECT'), ('__diesel_schema_migrations', 'SELECT'),
    ('node_status', 'SELECT,INSERT,UPDATE,DELETE'), ('shard_primaries', 'SELECT,INSERT,UPDATE'),
    ('repositories', 'SELECT,INSERT,UPDATE,DELETE'), ('storage_repositories', 'SELECT,INSERT,UPDATE,DELETE'),
    ('repository_assignments', 'SELECT,INSERT,UPDATE,DELETE'), ('replication_queue', 'SELECT,INSERT,UPDATE,DELETE'),
    ('replication_queue_lock', 'SELECT,INSERT,UPDATE'), ('replication_queue_job_lock', 'SELECT,INSERT,UPDATE,DELETE'),
    ('replications', 'SELECT,INSERT,UPDATE,DELETE'), ('vote_reasons', 'SELECT,INSERT,UPDATE,DELETE'),
    ('cluster_events', 'SELECT,INSERT,UPDATE,DELETE'), ('cluster_labels', 'SELECT,INSERT,UPDATE,DELETE'),
    ('repository_changes', 'SELECT,INSERT,UPDATE,DELETE'), ('write_demands', 'SELECT,INSERT,UPDATE,DELETE'),
    ('stored_nodes', 'SELECT,INSERT,UPDATE'), ('placement_settings', 'SELECT,INSERT,UPDATE'), ('mover', 'SELECT,INSERT,UPDATE'),
    ('moves', 'SELECT,INSERT,UPDATE,DELETE'), ('deletions', 'SELECT,INSERT,UPDATE,DELETE'),
    ('operations', 'SELECT,INSERT,UPDATE,DELETE'), ('pauses', 'SELECT,INSERT,UPDATE,DELETE'), ('later_migrations', 'SELECT,INSERT,DELETE'), ('node_status_id_seq', 'SELECT,USAGE'),
    ('shard_primaries_id_seq', 'SELECT,USAGE'), ('repositories_repository_id_seq', 'SELECT,USAGE'),
    ('replication_queue_id_seq', 'SELECT,USAGE')
), found AS (
    SELECT c.oid, c.relkind = 'S' AS counts, c.relowner AS owner, known.*
    FROM pg_class c JOIN known ON known.name = c.relname
    WHERE c.relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = current_schema())
      -- diesel's table is the application's, unless it has the only record of our migrations.
      AND (name <> '__diesel_schema_migrations'
           OR to_regclass('quorate_migrations') IS NULL AND to_regclass('primary_epochs') IS NOT NULL)
), missing AS (
    SELECT counts, name, string_agg(one, ', ' ORDER BY n) AS rights
    FROM found, unnest(string_to_array(rights, ',')) WITH ORDINALITY AS each_one (one, n)
    WHERE NOT CASE WHEN counts THEN has_sequence_privilege(oid, one) ELSE has_table_privilege(oid, one) END
    GROUP BY counts, name
)
SELECT json_build_array(
    (SELECT coalesce(json_agg(say ORDER BY say), '[]') FROM (
        SELECT format('GRANT %s ON %s%s TO %I', rights, CASE WHEN counts THEN 'SEQUENCE ' ELSE '' END,
            string_agg(format('%I.%I', current_schema(), name), ', ' ORDER BY name), current_user) AS say
        FROM missing GROUP BY counts, rights) statements),
    array_to_json(array_remove(ARRAY[
        CASE WHEN current_schema() IS NULL AND EXISTS (SELECT FROM pg_namespace WHERE nspname = coalesce($1, 'public'))
            THEN format('GRANT USAGE, CREATE ON SCHEMA %I TO %I', coalesce($1, 'public'), current_user)
            WHEN current_schema() IS NULL THEN format('GRANT CREATE ON DATABASE %I TO %I', current_database(), current_user)
            WHEN NOT has_schema_privilege(current_schema(), 'CREATE')
            THEN format('GRANT CREATE ON SCHEMA %I TO %I', current_schema(), current_user) END,
        -- Tables that are there already are compared with those of a schema that is made for it and taken back.
        CASE WHEN NOT EXISTS (SELECT FROM found WHERE name = 'settings')
                AND EXISTS (SELECT FROM pg_tables WHERE schemaname = current_schema())
                AND NOT has_database_privilege(current_database(), 'CREATE')
            THEN format('GRANT CREATE ON DATABASE %I TO %I', current_database(), current_user) END], NULL)),
    array_to_json(ARRAY(SELECT DISTINCT format('GRANT %I TO %I', pg_get_userbyid(owner), current_user)
                        FROM found WHERE NOT pg_has_role(owner, 'USAGE')))
)::text AS document";

/// What was refused: access to data, or a migration.
#[derive(Clone, Copy)]
pub(super) enum Refused {
    Data,
    Migration,
}

/// Adds the missing rights to an error about rights. Returns any other error unchanged.
pub(super) async fn explain(
    error: StoreError,
    refused: Refused,
    connection: &mut Connection,
    options: &PostgresOptions,
) -> StoreError {
    let denied = match refused {
        Refused::Data => error
            .cause()
            .and_then(|cause| cause.downcast_ref::<tokio_postgres::Error>())
            .is_some_and(|cause| cause.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE)),
        // diesel drops the error code.
        Refused::Migration => *error.kind() == StoreErrorKind::Other,
    };
    if !denied {
        return error;
    }
    let missing = Statement::new(MISSING).optional_text(connection.schema.0.as_deref());
    let asked = connection.document(error.op(), &missing, options);
    let Ok(Ok(Some(document))) = tokio::time::timeout(options.statement_timeout.saturating_add(MARGIN), asked).await
    else {
        return error;
    };
    let Ok([data, create, own]) = rows::decode::<[Vec<String>; 3]>(error.op(), &document) else { return error };
    let statements = match refused {
        Refused::Migration => [create, own].concat(),
        // Creating a repository with a chosen id advances the sequence of ids, which only its owner may do.
        Refused::Data if data.is_empty() => own,
        Refused::Data => data,
    };
    if statements.is_empty() {
        return error;
    }
    let what =
        format!("{}; the database's role lacks rights, grant them: {}", error.cause_text(), statements.join("; "));
    StoreError::with_source(error.op(), StoreErrorKind::Other, what)
}
