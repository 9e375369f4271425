//! `schema.rs` describes the tables that the migrations make.

use diesel::{
    dsl::sql,
    prelude::*,
    sql_types::{Bool, Text},
};
use quorate::store::sqlite::{SqliteOptions, SqliteStore};
use quorate_test_support::schema::{Column, compare, declared};

#[tokio::test]
async fn the_sqlite_schema_matches_the_migrations() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("quorate.db").display().to_string();
    let _store = SqliteStore::open(&format!("sqlite:{path}"), SqliteOptions::default()).await.unwrap();
    let mut conn = SqliteConnection::establish(&path).unwrap();
    let mut tables = declared("sqlite", |kind| match kind {
        "BigInt" | "Bool" => "INTEGER".to_owned(),
        other => other.to_uppercase(),
    });
    // SQLite's own table, whose columns have no types.
    tables.remove("sqlite_sequence");
    for (table, columns) in tables {
        let read = format!(r#"SELECT name, type, NOT ("notnull" OR pk), pk > 0 FROM pragma_table_info('{table}')"#);
        let migrated: Vec<Column> = sql::<(Text, Text, Bool, Bool)>(&read).load(&mut conn).unwrap();
        compare(&table, &columns, &migrated.into_iter().collect());
    }
}
