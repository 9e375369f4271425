//! The schema files that `diesel.toml` names describe the tables that the migrations make.

use crate::{postgres, support};
use diesel::{
    dsl::sql,
    prelude::*,
    sql_types::{Bool, Text},
};
use quorate::store::sqlite::{SqliteOptions, SqliteStore};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::read_to_string,
};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Queryable)]
struct Column {
    name: String,
    sql_type: String,
    is_nullable: bool,
    is_key: bool,
}

/// The tables of a schema file. `stored_as` maps a diesel type to the database's name for it.
fn declared(database: &str, stored_as: fn(&str) -> String) -> BTreeMap<String, BTreeSet<Column>> {
    let config: toml::Table = read_to_string("diesel.toml").unwrap().parse().unwrap();
    let text = read_to_string(config["print_schema"][database]["file"].as_str().unwrap()).unwrap();
    let table = |block: &str| {
        let mut lines = block.lines().map(str::trim).take_while(|line| *line != "}");
        let (table, key) = lines.find_map(|line| line.strip_suffix(") {")?.split_once(" (")).unwrap();
        let columns = lines.filter_map(|line| line.strip_suffix(',')?.split_once(" -> ")).map(|(name, kind)| Column {
            name: name.to_owned(),
            sql_type: stored_as(kind.trim_start_matches("Nullable<").trim_end_matches('>')),
            is_nullable: kind.starts_with("Nullable<"),
            is_key: key.split(", ").any(|part| part == name),
        });
        (table.to_owned(), columns.collect())
    };
    let tables: BTreeMap<_, _> = text.split("diesel::table!").skip(1).map(table).collect();
    assert!(tables.contains_key("repositories"));
    tables
}

fn compare(table: &str, declared: &BTreeSet<Column>, migrated: &BTreeSet<Column>) {
    let wrong: Vec<_> = declared.difference(migrated).collect();
    let missing: Vec<_> = migrated.difference(declared).collect();
    assert!(declared == migrated, "{table}: schema.rs has {wrong:?}, the migrations make {missing:?}");
}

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

#[tokio::test]
async fn the_postgres_schema_matches_the_migrations() {
    const COLUMNS: &str = "
        SELECT attname::text, typname::text, NOT attnotnull,
            EXISTS (SELECT FROM pg_index WHERE indrelid = attrelid AND indisprimary AND attnum = ANY (indkey))
        FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
        WHERE attrelid = to_regclass($1) AND attnum > 0";
    let url = support::cluster().database(true).await;
    let _store = postgres::open(&url).await;
    let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    for (table, columns) in declared("postgres", str::to_lowercase) {
        let rows = client.query(COLUMNS, &[&table]).await.unwrap();
        let migrated = rows.iter().map(|row| Column {
            name: row.get(0),
            sql_type: row.get(1),
            is_nullable: row.get(2),
            is_key: row.get(3),
        });
        compare(&table, &columns, &migrated.collect());
    }
}
