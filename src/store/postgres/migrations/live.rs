//! Migrates a database that others use: Praefects, and supervisors of the earlier version.
//!
//! All missing migrations run in one transaction, so other sessions see none or all of them. It first locks every table
//! and view that a migration may change. After that it waits for nothing, so it takes part in no deadlock.

use super::names::OURS;
use crate::store::migration_ledger::HIDDEN_TABLE;

/// Praefect's tables and views that migrations change.
const PRAEFECTS: [&str; 11] = [
    "repositories",
    "storage_repositories",
    "repository_assignments",
    "replication_queue_lock",
    "replication_queue",
    "replication_queue_job_lock",
    "node_status",
    "shard_primaries",
    "healthy_storages",
    "repository_generations",
    "valid_primaries",
];

/// Maximum time for one attempt to lock. It ends before the server looks for a deadlock and aborts a statement of Praefect's.
const PATIENCE: &str = "least(interval '250 ms', current_setting('deadlock_timeout')::interval / 2)";
/// The time at which the next attempt begins, in both sessions.
const NEXT_SECOND: &str = "date_trunc('second', clock_timestamp()) + interval '1 s'";

/// Locks the tables and views named by `TABLES`.
///
/// No single order works beside a busy Praefect. Its increment locks `storage_repositories` and then `repositories`; its lookups,
/// creations and replication do the reverse. While this session waits for one table, a statement of the other order takes the
/// other table and queues behind it. So the attempts differ:
///
/// 1. Writers of `storage_repositories` are stopped first. That suits increments, and lookups, which only read that table.
/// 2. `repositories` is locked first, which suits everything except increments.
/// 3. Once a second the first attempt is repeated, at the same moment as [`GATE`], which suits any mix.
///
/// Autovacuum would outlast the attempts; the first loop ends it, with a lock that no read or write conflicts with.
const LOCK: &str = "
DO $$
DECLARE
    tables CONSTANT text[] := ARRAY(
        SELECT wanted FROM unnest('{TABLES}'::text[]) WITH ORDINALITY AS list (wanted, place)
        JOIN pg_class ON oid = to_regclass(wanted) AND relkind IN ('r', 'v') ORDER BY place);
    patience CONSTANT interval := PATIENCE;
    wait CONSTANT interval := least(nullif(current_setting('quorate.migration_wait', true), '')::interval, interval '45 s');
    deadline CONSTANT timestamptz := clock_timestamp() + wait;
    here CONSTANT oid := (SELECT oid FROM pg_database WHERE datname = current_database());
    attempts int := 0;
    attempt_ends timestamptz;
    one text;
    halfway text[];
    holder text;
BEGIN
    FOREACH one IN ARRAY tables LOOP
        EXECUTE format('LOCK TABLE %I IN SHARE UPDATE EXCLUSIVE MODE', one);
    END LOOP;
    LOOP
        attempts := attempts + 1;
        BEGIN
            attempt_ends := clock_timestamp() + patience;
            one := 'storage_repositories';
            IF attempts <> 2 AND one = ANY (tables) THEN
                PERFORM set_config('lock_timeout', ceil(extract(epoch FROM patience) * 1000)::text, true);
                LOCK TABLE storage_repositories IN SHARE MODE;
            END IF;
            FOREACH one IN ARRAY tables LOOP
                -- A holder that waits for this session never lets go.
                IF EXISTS (SELECT FROM pg_locks WHERE database = here AND relation = to_regclass(one) AND granted
                           AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) THEN
                    RAISE lock_not_available;
                END IF;
                PERFORM set_config('lock_timeout', greatest(
                    extract(epoch FROM attempt_ends - clock_timestamp()) * 1000, 1)::bigint::text, true);
                EXECUTE format('LOCK TABLE %I', one);
            END LOOP;
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            EXIT WHEN clock_timestamp() > deadline;
        END;
        PERFORM pg_sleep_until(CASE WHEN attempts = 1 THEN clock_timestamp() + interval '50 ms' ELSE NEXT_SECOND END);
        -- A transaction is long if it holds a lock from here to the end.
        IF halfway IS NULL AND clock_timestamp() > deadline - wait / 2 THEN
            halfway := ARRAY(SELECT virtualtransaction FROM pg_locks WHERE database = here AND granted);
        END IF;
    END LOOP;
    SELECT format('table %s is in use by a long transaction (%s): end it and start again', relation::regclass,
                  CASE WHEN pid IS NULL THEN 'a prepared one' ELSE rtrim(format('process %s %s', pid, application_name)) END)
    INTO holder FROM pg_locks LEFT JOIN pg_stat_activity USING (pid)
    WHERE database = here AND relation = ANY (tables::regclass[]) AND granted AND pid IS DISTINCT FROM pg_backend_pid()
      AND virtualtransaction = ANY (halfway)
    ORDER BY xact_start LIMIT 1;
    RAISE lock_not_available USING MESSAGE = coalesce(holder, format(
        'the tables were never free at the same time in %s attempts, last %s: other sessions use them without a pause, or for '
        'more than %s ms at a time; start again under less load, or stop the Praefects for a moment',
        attempts, one, round(extract(epoch FROM patience) * 1000)));
END $$";

/// Runs in a second session while [`LOCK`] waits, because a session can wait for only one lock at a time.
///
/// It queues for `repositories` at the moment at which the migration queues for `storage_repositories`, so new statements of either
/// order wait before their first lock. The gate never gets the table: the migration holds a weak lock on it, and the server
/// therefore puts the migration's request ahead of the gate's.
const GATE: &str = "
DO $$
DECLARE
    moment CONSTANT timestamptz := NEXT_SECOND;
BEGIN
    PERFORM set_config('lock_timeout', ceil(extract(epoch FROM PATIENCE) * 400)::text, true);
    PERFORM pg_sleep_until(moment - interval '50 ms');
    -- The migration may have got its locks meanwhile.
    IF (SELECT bool_or(mode = 'ShareUpdateExclusiveLock') AND NOT bool_or(mode = 'AccessExclusiveLock')
        FROM pg_locks JOIN pg_database ON pg_database.oid = database AND datname = current_database()
        WHERE relation = to_regclass('repositories') AND granted) THEN
        PERFORM pg_sleep_until(moment);
        LOCK TABLE repositories;
    END IF;
    PERFORM pg_sleep_until(moment);
EXCEPTION WHEN lock_not_available THEN
    RETURN;
END $$";

/// Lets the owner of Praefect's tables use ours, because the triggers on its tables run with the writer's rights.
const GRANT: &str = "
DO $$
DECLARE
    praefect CONSTANT name := (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = to_regclass('repositories'));
    ours CONSTANT text := (
        SELECT string_agg(format('%I', wanted), ', ') FROM unnest('{TABLES}'::text[]) AS wanted
        JOIN pg_class ON oid = to_regclass(wanted) AND pg_get_userbyid(relowner) <> praefect AND pg_has_role(relowner, 'USAGE'));
BEGIN
    IF ours IS NOT NULL THEN
        EXECUTE format('GRANT ALL ON %s TO %I', ours, praefect);
    END IF;
END $$";

/// Lets every role that may read the cluster's settings read the ledger, and their owner write it, whichever role has created it.
pub(super) const GRANT_LEDGER: &str = "
DO $$
DECLARE
    reader text;
BEGIN
    FOR reader IN SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        WHERE oid = to_regclass('settings') AND privilege_type = 'SELECT' AND to_regclass('quorate_migrations') IS NOT NULL
    LOOP
        EXECUTE format('GRANT SELECT ON quorate_migrations TO %s', reader);
    END LOOP;
    FOR reader IN SELECT relowner::regrole::text FROM pg_class
        WHERE oid = to_regclass('settings') AND to_regclass('quorate_migrations') IS NOT NULL
    LOOP
        EXECUTE format('GRANT ALL ON quorate_migrations TO %s', reader);
    END LOOP;
END $$";

/// Refuses to revert the migrations of a database that supervisors use, or that no Praefect has used.
pub(super) const CHECK_REVERT: &str = "
DO $$
DECLARE
    live CONSTANT text := (SELECT string_agg(name, ', ' ORDER BY name) FROM supervisors
                           WHERE heartbeat_at > clock_timestamp() - interval '1 minute');
BEGIN
    IF live IS NOT NULL THEN
        RAISE 'supervisors use this database, or did a minute ago: %; stop them first', live;
    ELSIF NOT EXISTS (SELECT FROM schema_migrations) THEN
        RAISE 'no Praefect has used this database, so nothing would be left in it';
    END IF;
END $$";

/// Statements that run before all migrations, in the same transaction.
pub(super) fn before() -> String {
    let mut all = [&PRAEFECTS[..], &OURS].concat();
    // The transaction that holds the lock for migrations has read it.
    all.retain(|table| *table != HIDDEN_TABLE);
    timed(&LOCK.replace("TABLES", &all.join(",")))
}

/// The statement that a second session repeats until [`before`] has ended.
pub(super) fn gate() -> String {
    timed(GATE)
}

fn timed(statement: &str) -> String {
    statement.replace("PATIENCE", PATIENCE).replace("NEXT_SECOND", NEXT_SECOND)
}

/// Statements that run after all migrations, in the same transaction.
pub(super) fn after() -> String {
    format!("{}; {GRANT_LEDGER}", GRANT.replace("TABLES", &OURS.join(",")))
}
