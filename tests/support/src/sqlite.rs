//! Opens and closes SQLite files.

use diesel::{Connection, SqliteConnection, connection::SimpleConnection};
use quorate::store::{
    Store,
    sqlite::{SqliteOptions, SqliteStore},
};
use std::{
    fs,
    path::Path,
    sync::{Arc, LazyLock},
    thread,
    time::Duration,
};

/// Writes a copy of a new, migrated database. Migrations take longer than most tests.
pub fn create_migrated(file: &Path) {
    fn migrate() -> Vec<u8> {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("template.db");
        crate::runtime().block_on(async { drop(open(&file).await) });
        close(&file);
        fs::read(file).unwrap()
    }
    // On another thread, because the caller's may have a runtime.
    static TEMPLATE: LazyLock<Vec<u8>> = LazyLock::new(|| thread::spawn(migrate).join().unwrap());
    fs::write(file, &*TEMPLATE).unwrap();
}

pub async fn open(file: &Path) -> Arc<dyn Store> {
    let options = SqliteOptions { busy_timeout: Duration::from_secs(20), ..SqliteOptions::default() };
    Arc::new(SqliteStore::open(&format!("sqlite:{}", file.display()), options).await.unwrap())
}

/// A connection beside those of the store.
pub fn raw(file: &Path) -> SqliteConnection {
    let mut connection = SqliteConnection::establish(file.to_str().unwrap()).unwrap();
    connection.batch_execute("PRAGMA busy_timeout = 5000; PRAGMA foreign_keys = ON").unwrap();
    connection
}

/// Merges the log into the file after all other connections were closed.
pub fn close(file: &Path) {
    let log = file.with_extension("db-wal");
    for _ in 0..200 {
        raw(file).batch_execute("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
        if !log.exists() {
            return;
        }
        thread::sleep(Duration::from_millis(50));
    }
    panic!("{} is still open", file.display());
}
