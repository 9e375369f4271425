//! Runs migrations, with any number of supervisors starting at once. Migrations change tables; functions and triggers follow them
//! in the same transaction.
//!
//! diesel takes no lock for migrations, so processes that start together would run them at the same time. An advisory
//! lock lets one run them; the others wait, with a limit, and find them done. A transaction of another session holds
//! the lock, because a transaction pooler would keep a session lock for ever. Migrations are synchronous and run on a
//! blocking thread: diesel-async's harness uses `block_in_place`, which panics in an actix system. All checks run
//! before the first write; with `migrate: false` nothing is written.

pub(super) mod adopt;
mod functions;
mod live;
mod names;
pub(super) mod views;

use super::{
    PostgresOptions,
    connection::{Connection, address::Address, connect::Session},
    errors, rights,
    rights::Refused,
};
use crate::store::{
    StoreError, StoreErrorKind, StoreOp,
    migration_ledger::{Ledger, OWN_TABLE, in_order},
    rows,
    statement::Document,
    statement::Statement,
};
use diesel::{Connection as _, connection::SimpleConnection, pg::Pg};
use diesel_async::{
    AsyncPgConnection, RunQueryDsl, SimpleAsyncConnection as _, async_connection_wrapper::AsyncConnectionWrapper,
};
use diesel_migrations::{EmbeddedMigrations, embed_migrations};
use std::time::Duration;
use tokio::sync::oneshot;

const MIGRATIONS: EmbeddedMigrations = embed_migrations!("migrations/postgres/tables");
/// How long a statement waits for a lock.
const LOCK_LIMIT: Duration = Duration::from_secs(60);
/// Timeout for reading the ledger, and for waiting for another supervisor's migration.
const WAIT_LIMIT: Duration = Duration::from_secs(180);
/// Timeout for the migrations themselves. They are one transaction that grows with the repositories, and a retry starts from nothing.
const RUN_LIMIT: Duration = Duration::from_secs(30 * 60);
/// How long a migration waits for its locks before a second session helps. Most get them at once.
const GATE_DELAY: Duration = Duration::from_millis(500);

/// Whether to read our ledger, diesel's and the hidden rows, and whether our tables exist. diesel's may belong to a role of the
/// application. We insist on it only if it has the only record of our tables.
const PRESENT: &str = "
SELECT json_build_array(own IS NOT NULL,
    diesel IS NOT NULL AND (has_table_privilege(diesel, 'SELECT') OR own IS NULL AND epochs IS NOT NULL),
    coalesce(has_table_privilege(to_regclass('later_migrations'), 'SELECT'), false), epochs IS NOT NULL)::text AS document
FROM to_regclass('quorate_migrations') AS own, to_regclass('__diesel_schema_migrations') AS diesel,
    to_regclass('primary_epochs') AS epochs";

macro_rules! versions_in {
    ($table:literal) => {
        concat!("SELECT coalesce(json_agg(version), '[]')::text AS document FROM ", $table)
    };
}

/// What a database has, and what it lacks.
struct SchemaStatus {
    ledger: Ledger,
    /// The names of the missing migrations, and of the functions' text if that is outdated.
    outstanding: Vec<String>,
}

/// Takes the lock that lets one supervisor migrate; it ends with this transaction.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = 0";
/// Tries instead of waiting: a waiting transaction could occupy the pooler's connection that the migrations need.
const LOCK: &str = "SELECT pg_try_advisory_xact_lock(8175111497113)::text AS document";
/// Interval between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// Checks the schema, and runs missing migrations if allowed.
pub(super) async fn check_and_migrate(address: &Address, options: &PostgresOptions) -> Result<(), StoreError> {
    let mut connection = Connection::new(address.connect(options).await?, &address.losses, None).await;
    // Holding the lock clears this field.
    let is_pooled = connection.pooled;
    let Some(ledger) = within(WAIT_LIMIT, lock_if_outdated(&mut connection, options)).await? else { return Ok(()) };
    match within(RUN_LIMIT, migrate(address, options, ledger)).await {
        Err(error) if is_pooled && *error.kind() == StoreErrorKind::ConnectionLost => Err(session_required(&error)),
        Err(error) => Err(rights::explain(error, Refused::Migration, &mut connection, options).await),
        Ok(()) => Ok(()),
    }
}

/// Returns the ledger once the connection holds the lock for migrations; `None`: nothing is missing.
async fn lock_if_outdated(
    connection: &mut Connection,
    options: &PostgresOptions,
) -> Result<Option<Ledger>, StoreError> {
    let mut is_held = false;
    loop {
        // Read each time, because the supervisor that holds the lock may run them all.
        let SchemaStatus { ledger, outstanding } = match read_status(connection, options).await {
            Ok(status) => status,
            Err(error) => return Err(rights::explain(error, Refused::Data, connection, options).await),
        };
        if outstanding.is_empty() {
            return Ok(None);
        }
        if !options.migrate {
            return Err(StoreError::new(StoreOp::Migrate, StoreErrorKind::NotMigrated(outstanding)));
        }
        if is_held {
            return Ok(Some(ledger));
        }

        is_held = connection.hold(StoreOp::Migrate, BEGIN, &Statement::new(LOCK), options).await?;
        if !is_held {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Runs the missing migrations, and brings functions and triggers up to date.
async fn migrate(address: &Address, options: &PostgresOptions, ledger: Ledger) -> Result<(), StoreError> {
    let mut session = address.establish(&long_limits(options)).await?;
    if ledger.is_empty() {
        names::prepare_schema(&mut session, &address.schema).await?;
        adopt::check(&mut session, &address.schema).await?;
    }
    run(session, address, options, ledger, |within, ledger| {
        ledger.migrate(within, &in_order(&MIGRATIONS)?)?;
        SimpleConnection::batch_execute(within, &functions::all())?;
        SimpleConnection::batch_execute(within, &live::after())?;
        Ok(())
    })
    .await
}

/// Reverts all migrations except the first, whose tables belong to Praefect.
pub(super) async fn revert(address: &Address, options: &PostgresOptions) -> Result<(), StoreError> {
    let ledger = read_ledger(address, options).await?;
    let session = address.establish(&long_limits(options)).await?;
    run(session, address, options, ledger, |within, ledger| {
        SimpleConnection::batch_execute(within, live::CHECK_REVERT)?;
        SimpleConnection::batch_execute(within, &ledger.sql_to_leave_diesel_table())?;
        SimpleConnection::batch_execute(within, functions::REMOVE)?;
        for migration in in_order::<Pg>(&MIGRATIONS)?.iter().skip(1).rev() {
            migration.revert(within)?;
        }
        SimpleConnection::batch_execute(within, &format!("DROP TABLE {OWN_TABLE}"))?;
        Ok(())
    })
    .await
}

/// Changes where the migrations are recorded, in one transaction that locks no table of the cluster.
pub(super) async fn rewrite_ledger(
    address: &Address,
    options: &PostgresOptions,
    statements: fn(&Ledger) -> Result<String, String>,
) -> Result<(), StoreError> {
    let statements = statements(&read_ledger(address, options).await?).map_err(failed)?;
    let search_path = address.schema.search_path("SET LOCAL");
    let transaction = format!("BEGIN; {search_path}; {statements}; {}; COMMIT", live::GRANT_LEDGER);
    within(WAIT_LIMIT, execute(&mut address.establish(options).await?, &transaction)).await
}

fn long_limits(options: &PostgresOptions) -> PostgresOptions {
    PostgresOptions { statement_timeout: RUN_LIMIT, lock_timeout: LOCK_LIMIT, ..options.clone() }
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, StoreError>>) -> Result<T, StoreError> {
    let late = |elapsed| StoreError::with_source(StoreOp::Migrate, StoreErrorKind::Timeout, elapsed);
    tokio::time::timeout(limit, work).await.map_err(late)?
}

fn failed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> StoreError {
    StoreError::with_source(StoreOp::Migrate, StoreErrorKind::Other, cause)
}

/// The error if the statements of the migrations reached different sessions.
fn session_required(error: &StoreError) -> StoreError {
    let what = "migrations need a session, but a transaction pooler is in between: set database.session_pooled to a direct \
                address";
    let cause = std::error::Error::source(error).map(ToString::to_string).unwrap_or_default();
    StoreError::with_source(StoreOp::Migrate, StoreErrorKind::Other, format!("{what} ({cause})"))
}

/// A connection as synchronous migrations need it.
type Wrapped = AsyncConnectionWrapper<AsyncPgConnection>;

/// Helps a migration to get its locks beside busy writers. Without this session the migration goes on trying alone, so errors
/// only end the help.
async fn gate(address: &Address, options: &PostgresOptions) {
    tokio::time::sleep(GATE_DELAY).await;
    let Ok(mut session) = address.establish(&long_limits(options)).await else { return };
    let statement = format!("{}; {}", address.schema.search_path("SET LOCAL"), live::gate());
    while session.connection.batch_execute(&statement).await.is_ok() {}
}

/// Changes the schema in one transaction, which starts with the locks.
async fn run(
    session: Session,
    address: &Address,
    options: &PostgresOptions,
    ledger: Ledger,
    change: fn(&mut Wrapped, &Ledger) -> diesel::migration::Result<()>,
) -> Result<(), StoreError> {
    let Session { connection, observed, driver: _driver } = session;
    let settings = address.schema.search_path("SET LOCAL");
    let (locking, locked) = oneshot::channel::<()>();
    let ran = tokio::task::spawn_blocking(move || {
        Wrapped::from(connection).transaction(|within| {
            SimpleConnection::batch_execute(within, &format!("{settings}; {}", live::before()))?;
            drop(locking);
            change(within, &ledger)
        })
    });
    tokio::select! {
        _ = locked => {}
        () = gate(address, options) => {}
    }
    match ran.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(match observed.take() {
            // A relation or a type exists already. The transaction was rolled back.
            Some(code) if matches!(&code, b"42P07" | b"42710") => {
                StoreError::new(StoreOp::Migrate, StoreErrorKind::taken(&error.to_string(), names::REMEDY))
            }
            code => {
                StoreError::with_source(StoreOp::Migrate, code.map_or(StoreErrorKind::Other, errors::kind_of), error)
            }
        }),
        Err(panicked) => Err(failed(panicked)),
    }
}

async fn read_ledger(address: &Address, options: &PostgresOptions) -> Result<Ledger, StoreError> {
    let mut connection = Connection::new(address.connect(options).await?, &address.losses, None).await;
    Ok(within(WAIT_LIMIT, read_status(&mut connection, options)).await?.ledger)
}

/// Fails for a database of a newer version.
async fn read_status(connection: &mut Connection, options: &PostgresOptions) -> Result<SchemaStatus, StoreError> {
    let op = StoreOp::Migrate;
    let mut ask =
        async |sql| connection.document(op, &Statement::new(sql), options).await.map(Option::unwrap_or_default);
    let [has_own, has_diesel, has_hidden, has_tables]: [bool; 4] = rows::decode(op, &ask(PRESENT).await?)?;

    let mut ledger = Ledger::new::<Pg>(&in_order(&MIGRATIONS).map_err(failed)?);
    ledger.lacks_tables = !has_tables;
    if has_own {
        ledger.own = rows::decode(op, &ask(versions_in!("quorate_migrations")).await?)?;
    }
    if has_diesel {
        ledger.diesel = rows::decode(op, &ask(versions_in!("__diesel_schema_migrations")).await?)?;
    }
    if has_hidden && !ledger.is_empty() {
        ledger.hidden = rows::decode(op, &ask(versions_in!("later_migrations")).await?)?;
    }

    let mut outstanding = ledger.outstanding().map_err(|kind| StoreError::new(op, kind))?;
    let has_functions = !ask(functions::KNOWN).await?.is_empty();
    if !has_functions || rows::decode::<i64>(op, &ask(functions::APPLIED).await?)? < functions::VERSION {
        outstanding.push(functions::name());
    }
    Ok(SchemaStatus { ledger, outstanding })
}

async fn execute(session: &mut Session, statements: &str) -> Result<(), StoreError> {
    let done = session.connection.batch_execute(statements).await;
    done.map_err(|error| errors::of_query(StoreOp::Migrate, error, session.observed.take(), session.is_closed()))
}

pub(super) async fn ask(session: &mut Session, statement: Statement) -> Result<Option<String>, StoreError> {
    let answer: Result<Document, _> = statement.get_result(&mut session.connection).await;
    match answer {
        Ok(row) => Ok(row.document),
        Err(error) => {
            let (observed, closed) = (session.observed.take(), session.is_closed());
            Err(errors::of_query(StoreOp::Migrate, error, observed, closed))
        }
    }
}
