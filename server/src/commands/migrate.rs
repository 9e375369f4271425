//! `quorate migrate`

use crate::cli::{
    Cli, Exit, Trouble, block_on,
    print::{note, write},
};
use crate::daemon::load_checked;
use quorate::{
    Config, Error,
    store::{Answer, OperationStore, StoreErrorKind},
};
use quorate_server::words::count;
use std::path::{Path, PathBuf};

/// Apply or list the migrations of the database
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate migrate --status")]
pub(super) struct Migrate {
    /// Configuration file
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE", default_value = "/etc/quorate/quorate.toml")]
    config: PathBuf,
    /// Only list what would be applied
    #[arg(long)]
    status: bool,
    /// Let supervisors of the first release start on the migrated database again, to go back to them
    #[arg(long, conflicts_with = "status")]
    admit_first_release: bool,
    /// Remove everything that quorate added to a Praefect's database. Stop all supervisors first; Praefects can go on
    #[arg(long, conflicts_with_all = ["status", "admit_first_release"])]
    restore_praefect: bool,
    /// Remove quorate's rows from diesel's table of migrations, so that an application can revert its own. 0.1.5 cannot start afterwards
    #[arg(long, conflicts_with_all = ["status", "admit_first_release", "restore_praefect"])]
    leave_diesel_table: bool,
}

impl Migrate {
    pub(super) fn run(self, _: &Cli) -> Result<Exit, Trouble> {
        let file = &self.config;
        if self.admit_first_release {
            let done = "supervisors of the first release can start, until one of this version starts";
            change_database(file, |operations| operations.admit_first_release(), done)
        } else if self.restore_praefect {
            change_database(file, |operations| operations.praefect_restore(), "the database is as Praefect made it")
        } else if self.leave_diesel_table {
            change_database(
                file,
                |operations| operations.leave_diesel_table(),
                "diesel's table of migrations has no rows of quorate",
            )
        } else {
            migrate(file, self.status)
        }
    }
}

fn migrate(file: &Path, only_status: bool) -> Result<Exit, Trouble> {
    let (config, _) = load_checked(file)?;
    block_on(async {
        let missing = open(&config, false).await?;
        if missing.is_empty() {
            write("the database has all migrations\n")?;
            return Ok(Exit::Well);
        }
        if !only_status {
            open(&config, true).await?;
        }
        write(&missing.iter().map(|name| format!("{name}\n")).collect::<String>())?;
        if only_status {
            note("the database lacks these migrations; `quorate migrate` applies them");
            return Ok(Exit::Wrong);
        }
        note(&format!("applied {}", count(missing.len() as u64, "migration", "migrations")));
        Ok(Exit::Well)
    })
}

fn change_database(
    file: &Path,
    change: fn(&dyn OperationStore) -> Answer<'_, ()>,
    done: &str,
) -> Result<Exit, Trouble> {
    let (mut config, _) = load_checked(file)?;
    config.database.migrate = false;
    block_on(async {
        let failed = |error: String| Trouble::new(Exit::Wrong, error);
        let store = quorate::open_store(&config).await.map_err(|error| failed(error.to_string()))?;
        let operations =
            store.operation_store().ok_or_else(|| failed("this database does not support it".to_owned()))?;
        change(operations).await.map_err(|error| failed(error.to_string()))?;
        store.close().await.map_err(|error| failed(error.to_string()))?;
        write(&format!("{done}\n"))?;
        Ok(Exit::Well)
    })
}

/// Opens the database. Returns the migrations that it lacks, unless they are applied.
async fn open(config: &Config, migrate: bool) -> Result<Vec<String>, Trouble> {
    let mut config = config.clone();
    config.database.migrate = migrate;
    match quorate::open_store(&config).await {
        Ok(store) => {
            let closed = store.close().await;
            closed.map(|()| Vec::new()).map_err(|error| Trouble::new(Exit::Wrong, error.to_string()))
        }
        Err(Error::Config(error)) => Err(Trouble::new(Exit::Usage, error.to_string())),
        Err(Error::StoreUnavailable(error)) if matches!(error.kind(), StoreErrorKind::NotMigrated(_)) => {
            let StoreErrorKind::NotMigrated(missing) = error.kind() else { return Ok(Vec::new()) };
            Ok(missing.clone())
        }
        Err(error) => Err(Trouble::new(Exit::Wrong, error.to_string())),
    }
}
