//! Runs migrations, or reports why they cannot run.
//!
//! diesel takes no lock for migrations, so several processes that start on a new file would each run them. Therefore
//! all run in one immediate transaction, and the missing ones are determined again once the lock is held. A database
//! that is up to date is only read.

use super::{error::Failure, schema::later_migrations};
use crate::store::{StoreErrorKind, operations::FIRST_RELEASE};
use diesel::{
    delete, dsl::exists, insert_or_ignore_into, migration::Migration, migration::MigrationSource, prelude::*,
    sqlite::Sqlite,
};
use diesel_migrations::{EmbeddedMigrations, MigrationHarness, embed_migrations};
use std::collections::BTreeSet;

const MIGRATIONS: EmbeddedMigrations = embed_migrations!("migrations/sqlite");

diesel::table! {
    sqlite_master (name) {
        name -> Text,
        sql -> Nullable<Text>,
    }
}

diesel::table! {
    #[sql_name = "__diesel_schema_migrations"]
    run_migrations (version) {
        version -> Text,
    }
}

fn has_table(connection: &mut SqliteConnection, name: &str) -> QueryResult<bool> {
    diesel::select(exists(sqlite_master::table.find(name))).get_result(connection)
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
            restore_hidden(connection)?;
            connection
                .run_pending_migrations(MIGRATIONS)
                .map_err(|error| Failure::Known(StoreErrorKind::Other, Some(error)))?;
        }
        Ok(())
    })
}

/// Hides the migrations that supervisors of the first release do not know.
pub(super) fn hide_later(connection: &mut SqliteConnection) -> QueryResult<()> {
    let later = run_migrations::table.filter(run_migrations::version.gt(FIRST_RELEASE));
    insert_or_ignore_into(later_migrations::table).values(later).execute(connection)?;
    delete(later).execute(connection).map(drop)
}

/// Marks the migrations as run that were hidden from supervisors of the first release.
fn restore_hidden(connection: &mut SqliteConnection) -> Result<(), Failure> {
    if has_table(connection, "later_migrations")? {
        insert_or_ignore_into(run_migrations::table).values(later_migrations::table).execute(connection)?;
        delete(later_migrations::table).execute(connection)?;
    }
    Ok(())
}

/// The names of embedded migrations that the database lacks. An unknown migration in the database is an error.
pub(super) fn pending(connection: &mut SqliteConnection) -> Result<Vec<String>, Failure> {
    let failed = |error| Failure::Known(StoreErrorKind::Other, Some(error));
    let embedded: Vec<Box<dyn Migration<Sqlite>>> = MIGRATIONS.migrations().map_err(failed)?;
    let known: BTreeSet<String> = embedded.iter().map(|migration| migration.name().version().to_string()).collect();
    let applied = applied(connection)?;
    let unknown: Vec<String> = applied.difference(&known).cloned().collect();
    if !unknown.is_empty() {
        let ours = !applied.is_disjoint(&known);
        return Err(Failure::Known(StoreErrorKind::unknown_migrations(unknown, ours), None));
    }
    let lacking = embedded.iter().filter(|migration| !applied.contains(&migration.name().version().to_string()));
    let mut names: Vec<String> = lacking.map(|migration| migration.name().to_string()).collect();
    names.sort();
    Ok(names)
}

/// Rejects a file of another application or a newer version. Writes nothing. One transaction, because another process
/// may be migrating the file.
pub(super) fn check(connection: &mut SqliteConnection) -> Result<(), Failure> {
    connection.transaction(|connection| {
        pending(connection)?;
        if !applied(connection)?.is_empty() {
            return Ok(());
        }
        let found = names(connection)?;
        if found.is_empty() {
            return Ok(());
        }
        let mut reference = SqliteConnection::establish(":memory:")?;
        let made = reference.run_pending_migrations(MIGRATIONS).map(drop);
        made.map_err(|error| Failure::Known(StoreErrorKind::Other, Some(error)))?;
        let taken: Vec<String> = names(&mut reference)?.intersection(&found).cloned().collect();
        if taken.is_empty() { Ok(()) } else { Err(Failure::Known(StoreErrorKind::taken("tables", &taken), None)) }
    })
}

/// Names of tables, views and indexes. SQLite ignores their case.
fn names(connection: &mut SqliteConnection) -> Result<BTreeSet<String>, Failure> {
    let is_own = sqlite_master::name.not_like("sqlite_%").and(sqlite_master::name.ne("__diesel_schema_migrations"));
    let names: Vec<String> = sqlite_master::table.filter(is_own).select(sqlite_master::name).load(connection)?;
    Ok(names.iter().map(|name| name.to_ascii_lowercase()).collect())
}

/// The migrations that were run. diesel would create its table to read them, which is a write.
fn applied(connection: &mut SqliteConnection) -> Result<BTreeSet<String>, Failure> {
    if !has_table(connection, "__diesel_schema_migrations")? {
        return Ok(BTreeSet::new());
    }
    Ok(BTreeSet::from_iter(run_migrations::table.select(run_migrations::version).load::<String>(connection)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_migration_can_be_reverted_and_repeated() {
        let mut connection = SqliteConnection::establish(":memory:").unwrap();
        // The text of each object includes later changes of its table.
        let all = sqlite_master::table
            .filter(sqlite_master::name.not_like("sqlite_%").and(sqlite_master::name.not_like("__diesel%")))
            .select(sqlite_master::sql.assume_not_null())
            .order(sqlite_master::sql);
        let schema = |connection: &mut SqliteConnection| all.load::<String>(connection).unwrap();
        bring_up(&mut connection, true).unwrap();
        let whole = schema(&mut connection);
        let mut stood = vec![whole.clone()];
        while connection.revert_last_migration(MIGRATIONS).is_ok() {
            stood.push(schema(&mut connection));
        }
        assert_eq!(stood.pop().unwrap(), Vec::<String>::new(), "nothing is left");
        while let Some(wanted) = stood.pop() {
            connection.run_next_migration(MIGRATIONS).unwrap();
            assert_eq!(schema(&mut connection), wanted, "it ran again");
        }
        assert_eq!(schema(&mut connection), whole);
        assert_eq!(pending(&mut connection).unwrap(), Vec::<String>::new());
    }
}
