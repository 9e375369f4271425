//! Runs migrations, with any number of supervisors starting at once. Migrations change tables; functions and triggers follow them
//! in the same transaction.
//!
//! diesel takes no lock for migrations, so processes that start together would run them at the same time. An advisory
//! lock lets one run them; the others wait, with a limit, and find them done. A transaction of another session holds
//! the lock, because a transaction pooler would keep a session lock for ever. The harness is synchronous and runs on a
//! blocking thread: diesel-async's own one uses `block_in_place`, which panics in an actix system. All checks run
//! before the first write; with `migrate: false` nothing is written.

pub(super) mod adopt;
mod functions;
mod live;
pub(super) mod views;

use super::{
    PostgresOptions,
    connection::{
        Connection,
        address::{Address, Schema},
        connect::Session,
    },
    errors, rights,
    rights::Refused,
};
use crate::store::{StoreError, StoreErrorKind, StoreOp, statement::Document, statement::Statement};
use diesel::migration::{Migration, MigrationSource};
use diesel::{Connection as _, connection::SimpleConnection, pg::Pg};
use diesel_async::{
    AsyncPgConnection, RunQueryDsl, SimpleAsyncConnection as _, async_connection_wrapper::AsyncConnectionWrapper,
};
use diesel_migrations::{EmbeddedMigrations, MigrationHarness, embed_migrations};
use std::{collections::BTreeSet, time::Duration};
use tokio::sync::oneshot;

const MIGRATIONS: EmbeddedMigrations = embed_migrations!("migrations/postgres/tables");
/// The first migration. Without it, another application created the existing tables.
const FIRST: &str = "2026-11-23-000001_praefect";
/// Time limit for one step, and for waiting for another supervisor's migration.
const STEP_LIMIT: Duration = Duration::from_secs(60);
/// Time limit for all steps.
const LIMIT: Duration = Duration::from_secs(180);
/// How long a migration waits for its locks before a second session helps. Most get them at once.
const GATE_DELAY: Duration = Duration::from_millis(500);

/// Known migrations and those in the database.
struct SchemaStatus {
    outstanding: Vec<String>,
    unknown: Vec<String>,
}

/// Takes the lock that lets one supervisor migrate; it ends with this transaction.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = 0";
/// Tries instead of waiting: a waiting transaction could occupy the pooler's connection that the migrations need.
const LOCK: &str = "SELECT pg_try_advisory_xact_lock(8175111497113)::text AS document";
/// Interval between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// Checks the schema, and runs missing migrations if allowed.
pub(super) async fn check_and_migrate(address: &Address, options: &PostgresOptions) -> Result<(), StoreError> {
    let work = async {
        let mut connection = Connection::new(address.connect(options).await?, &address.losses, None).await;
        let status = match read_status(&mut connection, options).await {
            Ok(status) => status,
            Err(error) => return Err(rights::explain(error, Refused::Data, &mut connection, options).await),
        };
        if !status.unknown.is_empty() {
            let ours = !status.outstanding.iter().any(|name| name == FIRST);
            let kind = StoreErrorKind::unknown_migrations(status.unknown, ours);
            return Err(StoreError::new(StoreOp::Migrate, kind));
        }
        if status.outstanding.is_empty() {
            return Ok(());
        }
        if !options.migrate {
            return Err(StoreError::new(StoreOp::Migrate, StoreErrorKind::NotMigrated(status.outstanding)));
        }
        let pooled = connection.pooled;
        let outstanding = loop {
            let held = connection.hold(StoreOp::Migrate, BEGIN, &Statement::new(LOCK), options).await?;
            // The supervisor that holds the lock may run them all.
            let outstanding = read_status(&mut connection, options).await?.outstanding;
            if held || outstanding.is_empty() {
                break outstanding;
            }
            tokio::time::sleep(PAUSE).await;
        };
        if outstanding.is_empty() {
            return Ok(());
        }
        match migrate(address, options, outstanding.iter().any(|name| name == FIRST)).await {
            Err(error) if pooled && *error.kind() == StoreErrorKind::ConnectionLost => Err(session_required(&error)),
            Err(error) => Err(rights::explain(error, Refused::Migration, &mut connection, options).await),
            Ok(()) => Ok(()),
        }
    };
    match tokio::time::timeout(LIMIT, work).await {
        Ok(done) => done,
        Err(elapsed) => Err(StoreError::with_source(StoreOp::Migrate, StoreErrorKind::Timeout, elapsed)),
    }
}

async fn migrate(address: &Address, options: &PostgresOptions, adopts: bool) -> Result<(), StoreError> {
    let mut session = address.establish(&long_limits(options)).await?;
    if adopts {
        create(&mut session, &address.schema).await?;
        adopt::check(&mut session, &address.schema).await?;
    }
    run(session, address, options, apply).await
}

/// Reverts all migrations except the first, whose tables belong to Praefect.
pub(super) async fn revert(address: &Address, options: &PostgresOptions) -> Result<(), StoreError> {
    let session = address.establish(&long_limits(options)).await?;
    run(session, address, options, |within| {
        SimpleConnection::batch_execute(within, live::CHECK_REVERT)?;
        SimpleConnection::batch_execute(within, functions::REMOVE)?;
        while within.applied_migrations()?.len() > 1 {
            within.revert_last_migration(MIGRATIONS)?;
        }
        SimpleConnection::batch_execute(within, "DROP TABLE __diesel_schema_migrations")?;
        Ok(())
    })
    .await
}

fn long_limits(options: &PostgresOptions) -> PostgresOptions {
    PostgresOptions { statement_timeout: STEP_LIMIT, lock_timeout: STEP_LIMIT, ..options.clone() }
}

/// Creates the schema that the URL names, if it is missing.
async fn create(session: &mut Session, schema: &Schema) -> Result<(), StoreError> {
    let (Some(name), Some(quoted)) = (&schema.0, schema.quoted()) else { return Ok(()) };
    let known = Statement::new("SELECT EXISTS (SELECT FROM pg_namespace WHERE nspname = $1)::text AS document");
    if ask(session, known.text(&**name)).await?.as_deref() == Some("true") {
        return Ok(());
    }
    let created = session.connection.batch_execute(&format!("CREATE SCHEMA {quoted}")).await;
    created.map_err(|error| StoreError::with_source(StoreOp::Migrate, StoreErrorKind::Other, error))
}

/// The error if the statements of the migrations reached different sessions.
fn session_required(error: &StoreError) -> StoreError {
    let what = "migrations need a session, but a transaction pooler is in between: set database.session_pooled to a direct \
                address";
    let cause = std::error::Error::source(error).map(ToString::to_string).unwrap_or_default();
    StoreError::with_source(StoreOp::Migrate, StoreErrorKind::Other, format!("{what} ({cause})"))
}

/// A connection as the synchronous harness needs it.
type Wrapped = AsyncConnectionWrapper<AsyncPgConnection>;

/// Runs the missing migrations, and brings functions and triggers up to date.
fn apply(within: &mut Wrapped) -> diesel::migration::Result<()> {
    within.run_pending_migrations(MIGRATIONS)?;
    SimpleConnection::batch_execute(within, &functions::all())?;
    SimpleConnection::batch_execute(within, &live::after())?;
    Ok(())
}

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
    change: fn(&mut Wrapped) -> diesel::migration::Result<()>,
) -> Result<(), StoreError> {
    let Session { connection, observed, driver: _driver } = session;
    let settings = address.schema.search_path("SET LOCAL");
    let (locking, locked) = oneshot::channel::<()>();
    let ran = tokio::task::spawn_blocking(move || {
        Wrapped::from(connection).transaction(|within| {
            SimpleConnection::batch_execute(within, &format!("{settings}; {}", live::before()))?;
            drop(locking);
            change(within)
        })
    });
    tokio::select! {
        _ = locked => {}
        () = gate(address, options) => {}
    }
    match ran.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => {
            let kind = observed.take().map_or(StoreErrorKind::Other, errors::kind_of);
            Err(StoreError::with_source(StoreOp::Migrate, kind, error))
        }
        Err(panicked) => Err(StoreError::with_source(StoreOp::Migrate, StoreErrorKind::Other, panicked)),
    }
}

async fn read_status(connection: &mut Connection, options: &PostgresOptions) -> Result<SchemaStatus, StoreError> {
    let failed = |error| StoreError::with_source(StoreOp::Migrate, StoreErrorKind::Other, error);
    // Names only, because a migration cannot be held across an await.
    let known: Vec<(String, String)> = MigrationSource::<Pg>::migrations(&MIGRATIONS)
        .map_err(failed)?
        .iter()
        .map(|known| (known.name().version().to_string(), known.name().to_string()))
        .collect();
    let op = StoreOp::Migrate;
    let mut ask = async |sql| connection.document(op, &Statement::new(sql), options).await;
    let mut applied: BTreeSet<String> = match ask("SELECT to_regclass('__diesel_schema_migrations')::text AS document")
        .await?
    {
        None => BTreeSet::new(),
        Some(_) => {
            let versions = "SELECT coalesce(json_agg(version), '[]')::text AS document FROM __diesel_schema_migrations";
            crate::store::rows::decode(op, &ask(versions).await?.unwrap_or_default())?
        }
    };
    // `down.sql` leaves the list of migrations as it is.
    let is_first = |(version, name): &(String, String)| name == FIRST && applied.contains(version);
    if known.iter().any(is_first) && ask("SELECT to_regclass('settings')::text AS document").await?.is_none() {
        applied.clear();
    }
    let functions: i64 = match ask(functions::KNOWN).await? {
        None => 0,
        Some(_) => crate::store::rows::decode(op, &ask(functions::APPLIED).await?.unwrap_or_default())?,
    };
    let versions: BTreeSet<String> = known.iter().map(|(version, _)| version.clone()).collect();
    let tables = known.into_iter().filter(|(version, _)| !applied.contains(version)).map(|(_, name)| name);
    let outstanding = tables.chain((functions < functions::VERSION).then(functions::name)).collect();
    Ok(SchemaStatus { outstanding, unknown: applied.difference(&versions).cloned().collect() })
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
