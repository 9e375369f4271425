//! Records which migrations have run, for both SQL stores.
//!
//! The record is the table `quorate_migrations`. diesel's own table belongs to the application: its harness cannot revert past a row
//! that it does not know. But releases up to 0.1.5 look only there, so a database of theirs has our rows in both tables until an
//! operator removes them from diesel's.

use super::StoreErrorKind;
use diesel::{
    backend::Backend,
    migration::{Migration, MigrationSource, Result as MigrationResult},
};
use diesel_migrations::EmbeddedMigrations;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const OWN_TABLE: &str = "quorate_migrations";
pub(super) const DIESEL_TABLE: &str = "__diesel_schema_migrations";
/// Has the rows that were taken out of diesel's table so that the first release can start.
pub(super) const HIDDEN_TABLE: &str = "later_migrations";

/// The version of the first release's last migration.
const FIRST_RELEASE: &str = "20261125000008";

/// The embedded migrations, oldest first.
pub(super) fn in_order<DB: Backend>(embedded: &EmbeddedMigrations) -> MigrationResult<Vec<Box<dyn Migration<DB>>>> {
    let mut migrations = MigrationSource::<DB>::migrations(embedded)?;
    migrations.sort_by_key(|migration| migration.name().version().as_owned());
    Ok(migrations)
}

/// The versions that a database has recorded, beside those that this release knows. A missing table counts as empty.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The names of the embedded migrations, by version.
    known: BTreeMap<String, String>,
    /// The rows of [`OWN_TABLE`].
    pub(super) own: BTreeSet<String>,
    /// The rows of [`DIESEL_TABLE`], including the application's.
    pub(super) diesel: BTreeSet<String>,
    /// The rows of [`HIDDEN_TABLE`].
    pub(super) hidden: BTreeSet<String>,
    /// Whether our tables are absent whatever the rows say, as after running each `down.sql` by hand.
    pub(super) lacks_tables: bool,
}

impl Ledger {
    /// The ledger of an empty database.
    pub(super) fn new<DB: Backend>(migrations: &[Box<dyn Migration<DB>>]) -> Self {
        let names = migrations.iter().map(|migration| migration.name());
        Self { known: names.map(|name| (name.version().to_string(), name.to_string())).collect(), ..Self::default() }
    }

    fn of_first_release(&self) -> impl Iterator<Item = &String> {
        self.known.keys().filter(|version| version.as_str() <= FIRST_RELEASE)
    }

    /// Whether diesel's table has rows of ours. Versions are times, so the application could have a single one by chance.
    fn is_in_diesel_table(&self) -> bool {
        self.of_first_release().all(|version| self.diesel.contains(version))
    }

    pub(super) fn has_run(&self, version: &str) -> bool {
        let by_earlier_release = self.is_in_diesel_table() && self.diesel.contains(version);
        !self.lacks_tables && (self.own.contains(version) || self.hidden.contains(version) || by_earlier_release)
    }

    /// Whether none of our migrations has run, so that any table with one of our names is the application's.
    pub(super) fn is_empty(&self) -> bool {
        !self.has_run(FIRST_RELEASE)
    }

    /// The names of the migrations that a start has to run, or to take out of hiding. Fails for a database of a newer release.
    pub(super) fn outstanding(&self) -> Result<Vec<String>, StoreErrorKind> {
        let is_newer = |version: &&String| !self.known.contains_key(*version) && self.has_run(version);
        let newer: Vec<String> = self.own.iter().filter(is_newer).cloned().collect();
        if !newer.is_empty() {
            return Err(StoreErrorKind::NewerSchema(newer));
        }

        let outstanding =
            self.known.iter().filter(|(version, _)| !self.has_run(version) || self.hidden.contains(*version));
        Ok(outstanding.map(|(_, name)| name.clone()).collect())
    }

    /// Runs the missing migrations and records them. The caller holds a transaction and the lock for migrations.
    pub(super) fn migrate<C: diesel::Connection + 'static>(
        &self,
        connection: &mut C,
        migrations: &[Box<dyn Migration<C::Backend>>],
    ) -> MigrationResult<()> {
        for migration in migrations {
            if !self.has_run(&migration.name().version().to_string()) {
                migration.run(connection)?;
            }
        }

        if self.lacks_tables && !self.own.is_empty() {
            connection.batch_execute(&format!("DELETE FROM {OWN_TABLE}"))?;
        }
        connection.batch_execute(&self.sql_to_record())?;
        if self.is_in_diesel_table() {
            connection.batch_execute(&insert(DIESEL_TABLE, self.known.keys()))?;
        }
        Ok(())
    }

    fn sql_to_record(&self) -> String {
        let create = format!("CREATE TABLE IF NOT EXISTS {OWN_TABLE} (version text PRIMARY KEY NOT NULL)");
        format!("{create}; {}; DELETE FROM {HIDDEN_TABLE}", insert(OWN_TABLE, self.known.keys()))
    }

    /// The statements that leave our rows only in our own table. The database must have all migrations.
    pub(super) fn sql_to_leave_diesel_table(&self) -> String {
        if !self.is_in_diesel_table() {
            return self.sql_to_record();
        }
        format!("{}; {}", self.sql_to_record(), delete(DIESEL_TABLE, self.known.keys()))
    }

    /// The statements that leave exactly the first release's rows in diesel's table, or why that is impossible.
    pub(super) fn sql_to_admit_first_release(&self) -> Result<String, String> {
        let is_ours = |version: &String| self.is_in_diesel_table() && self.known.contains_key(version);
        if let Some(foreign) = self.diesel.iter().find(|version| !is_ours(version)) {
            return Err(format!(
                "the first release cannot share a database with an application's diesel migrations, such as {foreign}"
            ));
        }

        let later = || self.known.keys().filter(|version| version.as_str() > FIRST_RELEASE);
        // Creating needs a right, even if the table exists.
        let create = if self.is_in_diesel_table() { "" } else { diesel::migration::CREATE_MIGRATIONS_TABLE };
        let statements = [
            create.to_owned(),
            insert(DIESEL_TABLE, self.of_first_release()),
            insert(HIDDEN_TABLE, later()),
            delete(DIESEL_TABLE, later()),
        ];
        Ok(statements.join("; "))
    }
}

fn insert<'a>(table: &str, versions: impl Iterator<Item = &'a String>) -> String {
    format!("INSERT INTO {table} (version) {} ON CONFLICT DO NOTHING", values(versions))
}

fn delete<'a>(table: &str, versions: impl Iterator<Item = &'a String>) -> String {
    format!("DELETE FROM {table} WHERE version IN ({})", values(versions))
}

/// Takes only embedded versions, which are digits and need no escaping.
fn values<'a>(versions: impl Iterator<Item = &'a String>) -> String {
    let rows: Vec<String> = versions.map(|version| format!("('{version}')")).collect();
    format!("VALUES {}", rows.join(", "))
}
