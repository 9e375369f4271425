//! Runs migrations, or reports why they cannot run.
//!
//! diesel takes no lock for migrations, so several processes that start on a new file would each run them. Therefore
//! all run in one immediate transaction, and the missing ones are determined again once the lock is held. A database
//! that is up to date is only read.

use super::error::Failure;
use crate::store::{
    StoreErrorKind,
    migration_ledger::{DIESEL_TABLE, HIDDEN_TABLE, Ledger, OWN_TABLE, in_order},
};
use diesel::{connection::SimpleConnection, migration::Migration, prelude::*, result::Error, sqlite::Sqlite};
use diesel_migrations::{EmbeddedMigrations, embed_migrations};
use std::collections::BTreeSet;

const MIGRATIONS: EmbeddedMigrations = embed_migrations!("migrations/sqlite");

diesel::table! {
    sqlite_master (name) {
        name -> Text,
        sql -> Nullable<Text>,
    }
}

#[derive(QueryableByName)]
struct Recorded {
    #[diesel(sql_type = diesel::sql_types::Text)]
    version: String,
}

fn embedded() -> QueryResult<Vec<Box<dyn Migration<Sqlite>>>> {
    in_order(&MIGRATIONS).map_err(Error::QueryBuilderError)
}

fn read_ledger(connection: &mut SqliteConnection) -> QueryResult<Ledger> {
    let tables = names(connection)?;
    let mut versions = |table: &str| -> QueryResult<BTreeSet<String>> {
        if !tables.contains(table) {
            return Ok(BTreeSet::new());
        }
        let rows: Vec<Recorded> = diesel::sql_query(format!("SELECT version FROM {table}")).load(connection)?;
        Ok(rows.into_iter().map(|row| row.version).collect())
    };

    let mut ledger = Ledger::new(&embedded()?);
    ledger.own = versions(OWN_TABLE)?;
    ledger.diesel = versions(DIESEL_TABLE)?;
    if !ledger.is_empty() {
        ledger.hidden = versions(HIDDEN_TABLE)?;
    }
    Ok(ledger)
}

fn failed(error: Box<dyn std::error::Error + Send + Sync>) -> Failure {
    Failure::Known(StoreErrorKind::Other, Some(error))
}

/// Runs missing migrations, or returns an error that names them if `migrate` is false.
pub(super) fn bring_up(connection: &mut SqliteConnection, migrate: bool) -> Result<(), Failure> {
    let outstanding = pending(connection)?;
    if outstanding.is_empty() {
        return Ok(());
    }
    if !migrate {
        return Err(Failure::Known(StoreErrorKind::NotMigrated(outstanding), None));
    }
    connection.immediate_transaction(|connection| {
        // Another process may have migrated first, possibly a newer version.
        if !pending(connection)?.is_empty() {
            read_ledger(connection)?.migrate(connection, &embedded()?).map_err(failed)?;
        }
        Ok(())
    })
}

pub(super) fn admit_first_release(connection: &mut SqliteConnection) -> QueryResult<()> {
    let statements = read_ledger(connection)?.sql_to_admit_first_release();
    connection.batch_execute(&statements.map_err(|why| Error::QueryBuilderError(why.into()))?)
}

pub(super) fn leave_diesel_table(connection: &mut SqliteConnection) -> QueryResult<()> {
    let statements = read_ledger(connection)?.sql_to_leave_diesel_table();
    connection.batch_execute(&statements)
}

/// The names of embedded migrations that the database lacks. A migration of a newer version is an error.
pub(super) fn pending(connection: &mut SqliteConnection) -> Result<Vec<String>, Failure> {
    connection.transaction(read_ledger)?.outstanding().map_err(|kind| Failure::Known(kind, None))
}

/// Rejects a file of a newer version, and one in which another application has names that the missing migrations need. Writes nothing.
/// One transaction, because another process may be migrating the file.
pub(super) fn check(connection: &mut SqliteConnection) -> Result<(), Failure> {
    connection.transaction(|connection| {
        let found = names(connection)?;
        if found.is_empty() || pending(connection)?.is_empty() {
            return Ok(());
        }

        let taken: Vec<String> = needed_names(&read_ledger(connection)?)?.intersection(&found).cloned().collect();
        if taken.is_empty() {
            return Ok(());
        }
        let remedy = "rename them, or give a new cluster a file of its own in database.url";
        Err(Failure::Known(StoreErrorKind::taken(&format!("tables {}", taken.join(", ")), remedy), None))
    })
}

/// The names that the missing migrations introduce, found by running all migrations in memory.
fn needed_names(ledger: &Ledger) -> Result<BTreeSet<String>, Failure> {
    let mut reference = SqliteConnection::establish(":memory:")?;
    let mut needed = BTreeSet::new();
    for migration in embedded()? {
        let before = names(&mut reference)?;
        migration.run(&mut reference).map_err(failed)?;
        if !ledger.has_run(&migration.name().version().to_string()) {
            needed.extend(&names(&mut reference)? - &before);
        }
    }
    Ok(needed)
}

/// Names of tables, views, indexes and triggers. SQLite ignores their case.
fn names(connection: &mut SqliteConnection) -> QueryResult<BTreeSet<String>> {
    let is_own = sqlite_master::name.not_like("sqlite_%");
    let names: Vec<String> = sqlite_master::table.filter(is_own).select(sqlite_master::name).load(connection)?;
    Ok(names.iter().map(|name| name.to_ascii_lowercase()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_migration_can_be_reverted_and_repeated() {
        let mut connection = SqliteConnection::establish(":memory:").unwrap();
        // The text of each object includes later changes of its table.
        let all = sqlite_master::table
            .filter(sqlite_master::name.not_like("sqlite_%").and(sqlite_master::name.ne(OWN_TABLE)))
            .select(sqlite_master::sql.assume_not_null())
            .order(sqlite_master::sql);
        let schema = |connection: &mut SqliteConnection| all.load::<String>(connection).unwrap();
        bring_up(&mut connection, true).unwrap();
        let whole = schema(&mut connection);
        let mut stood = vec![whole.clone()];
        for migration in embedded().unwrap().iter().rev() {
            migration.revert(&mut connection).unwrap();
            stood.push(schema(&mut connection));
        }
        assert_eq!(stood.pop().unwrap(), Vec::<String>::new(), "nothing is left");
        for migration in embedded().unwrap() {
            migration.run(&mut connection).unwrap();
            assert_eq!(schema(&mut connection), stood.pop().unwrap(), "it ran again");
        }
        assert_eq!(schema(&mut connection), whole);
        assert_eq!(pending(&mut connection).unwrap(), Vec::<String>::new());
    }
}
