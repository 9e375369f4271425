//! `schema.rs` describes the tables that the migrations make.

use super::{postgres, support};
use quorate_test_support::schema::{Column, compare, declared};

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
