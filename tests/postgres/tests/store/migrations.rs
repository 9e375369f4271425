//! Every way to the present schema, and back.

use super::*;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// All definitions, ordered by name, because a column that is added again comes last.
const SCHEMA: &str = "
SELECT 'column ' || c.oid::regclass || '.' || attname,
    concat_ws(' ', format_type(atttypid, atttypmod), attnotnull, attidentity, pg_get_expr(adbin, adrelid))
FROM pg_class c JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped
LEFT JOIN pg_attrdef ON adrelid = c.oid AND adnum = attnum
WHERE c.relnamespace = 'public'::regnamespace AND c.relkind IN ('r', 'v', 'S')
UNION ALL SELECT 'view ' || oid::regclass, pg_get_viewdef(oid) FROM pg_class
WHERE relnamespace = 'public'::regnamespace AND relkind = 'v'
UNION ALL SELECT 'index ' || indexrelid::regclass, pg_get_indexdef(indexrelid) FROM pg_index
JOIN pg_class ON oid = indexrelid WHERE relnamespace = 'public'::regnamespace
UNION ALL SELECT concat('constraint ', conrelid::regclass, '.', conname), pg_get_constraintdef(oid) FROM pg_constraint
WHERE connamespace = 'public'::regnamespace
UNION ALL SELECT 'function ' || oid::regprocedure, pg_get_functiondef(oid) FROM pg_proc
WHERE pronamespace = 'public'::regnamespace
UNION ALL SELECT concat('trigger ', tgrelid::regclass, '.', tgname), concat(tgenabled, pg_get_triggerdef(oid))
FROM pg_trigger WHERE NOT tgisinternal
UNION ALL SELECT 'sequence ' || seqrelid::regclass, concat_ws(' ', seqstart, seqmax, seqcache, seqcycle) FROM pg_sequence
UNION ALL SELECT 'value of ' || enumtypid::regtype || ' ' || enumlabel, enumsortorder::text FROM pg_enum";

/// All definitions by name.
pub(crate) async fn schema(client: &tokio_postgres::Client) -> BTreeMap<String, String> {
    client.query(SCHEMA, &[]).await.unwrap().iter().map(|row| (row.get(0), row.get(1))).collect()
}

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap()
}

/// The statements that remove all functions and triggers, as an administrator runs them by hand.
pub(crate) fn remove_functions() -> String {
    read(ours()[0].ancestors().nth(2).unwrap().join("remove_functions.sql"))
}

#[tokio::test]
async fn each_reverted_migration_restores_the_former_tables_and_can_be_repeated() {
    let migrations = ours();
    let client = raw(&cluster().database(false).await).await;
    let mut stood = vec![schema(&client).await];
    assert_eq!(stood[0], BTreeMap::new());
    for migration in &migrations {
        client.batch_execute(&read(migration.join("up.sql"))).await.unwrap();
        stood.push(schema(&client).await);
    }
    for (number, migration) in migrations.iter().enumerate().rev() {
        client.batch_execute(&read(migration.join("down.sql"))).await.unwrap();
        assert_eq!(schema(&client).await, stood[number], "{} was reverted", migration.display());
    }
    for (number, migration) in migrations.iter().enumerate() {
        client.batch_execute(&read(migration.join("up.sql"))).await.unwrap();
        assert_eq!(schema(&client).await, stood[number + 1], "{} was applied again", migration.display());
    }
}

/// The database of each release, by its name.
pub(crate) async fn stored() -> Vec<(String, String)> {
    let mut stored = Vec::new();
    for release in std::fs::read_dir(quorate_test_support::STORED).unwrap() {
        let folder = release.unwrap().path();
        stored.push((folder.display().to_string(), crate::postgres::restored(&folder.join("quorate.sql")).await));
    }
    assert!(stored.len() > 1);
    stored
}

#[tokio::test]
async fn an_upgraded_database_has_the_schema_of_a_new_one() {
    let new = schema(&raw(&cluster().database(true).await).await).await;
    for (release, url) in stored().await {
        connect(&url).await.leave_diesel_table().await.unwrap();
        let mut upgraded = schema(&raw(&url).await).await;
        upgraded.retain(|name, _| !name.contains("__diesel_schema_migrations"));
        let differences: Vec<_> = new.iter().filter(|(name, text)| upgraded.get(*name) != Some(text)).collect();
        assert!(differences.is_empty(), "{release} lacks {differences:#?}");
        let more: Vec<_> = upgraded.keys().filter(|name| !new.contains_key(*name)).collect();
        assert!(more.is_empty(), "{release} still has {more:#?}");
    }
}

/// Functions that supervisors call: neither triggers nor those that return nothing.
const CALLED: &str = "SELECT concat(oid::regprocedure, ' ', pg_get_function_result(oid)) FROM pg_proc
    WHERE pronamespace = 'public'::regnamespace AND prorettype NOT IN ('trigger'::regtype, 'void'::regtype)";

#[tokio::test]
async fn running_supervisors_of_each_release_find_all_functions_that_they_call() {
    for (release, url) in stored().await {
        let client = raw(&url).await;
        let called = async || -> BTreeSet<String> {
            client.query(CALLED, &[]).await.unwrap().iter().map(|row| row.get(0)).collect()
        };
        let before = called().await;
        connect(&url).await;
        let missing: Vec<_> = before.difference(&called().await).cloned().collect();
        assert!(before.len() > 20 && missing.is_empty(), "{release}: {missing:?}");
    }
}

#[tokio::test]
async fn changed_functions_are_applied_at_a_start_and_later_ones_stay() {
    let url = cluster().database(true).await;
    let client = raw(&url).await;
    let has = async |version: i64| {
        let made = format!(
            "CREATE OR REPLACE FUNCTION quorate_functions_version() RETURNS bigint LANGUAGE sql IMMUTABLE AS 'SELECT {version}::bigint';
             CREATE OR REPLACE FUNCTION quorate_refused(why text) RETURNS json LANGUAGE sql IMMUTABLE AS 'SELECT NULL::json'"
        );
        client.batch_execute(&made).await.unwrap();
    };
    let is_replaced = async || {
        let refused: Option<String> = client.query_one("SELECT quorate_refused('x')::text", &[]).await.unwrap().get(0);
        refused.is_some()
    };
    let strict = PostgresOptions { migrate: false, ..PostgresOptions::default() };
    has(0).await;
    let missing = PostgresStore::connect(&url, strict.clone()).await.unwrap_err();
    let StoreErrorKind::NotMigrated(names) = missing.kind() else { panic!("{missing}") };
    assert!(matches!(&names[..], [name] if name.starts_with("functions_")), "{names:?}");
    connect(&url).await;
    assert!(is_replaced().await);

    has(1_000).await;
    for options in [strict, PostgresOptions::default()] {
        PostgresStore::connect(&url, options).await.unwrap();
    }
    assert!(!is_replaced().await, "an earlier version replaced the functions of a later one");
}

/// The folders of our migrations, in order.
pub(crate) fn ours() -> Vec<PathBuf> {
    let folder = Path::new(quorate_test_support::ROOT).join("migrations/postgres/tables");
    let mut ours: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    ours.sort();
    ours
}

/// With our function, or with Praefect's restored by an upgrade of Praefect.
#[tokio::test]
async fn reverting_everything_by_hand_leaves_a_database_that_praefect_can_use() {
    for upgraded in [false, true] {
        let url = super::adoption::left_by_a_praefect().await;
        let client = raw(&url).await;
        let own = |schema: BTreeMap<String, String>| -> Vec<(String, String)> {
            let kept = |name: &str| name.starts_with("function ") || name.starts_with("trigger ");
            schema.into_iter().filter(|(name, _)| kept(name)).collect()
        };
        let before = own(schema(&client).await);
        assert!(before.iter().any(|(name, _)| name == "function notify_on_change()"), "{before:?}");
        connect(&url).await;
        if upgraded {
            super::adoption::put_praefects_function_back(&client).await;
        }
        client.batch_execute(&remove_functions()).await.unwrap();
        // All except the first, whose tables belong to Praefect.
        for migration in ours().iter().skip(1).rev() {
            client.batch_execute(&read(migration.join("down.sql"))).await.unwrap();
        }
        assert_eq!(own(schema(&client).await), before);
        super::adoption::a_praefect_writes(&url, "led").await;
    }
}

#[tokio::test]
async fn the_first_release_can_be_admitted_and_the_database_upgraded_again() {
    let url = cluster().database(true).await;
    let client = raw(&url).await;
    let applied = async |table: &str| -> Vec<String> {
        let rows = client.query(&format!("SELECT version FROM {table} ORDER BY version"), &[]).await.unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    };
    let whole = applied("quorate_migrations").await;
    let store = PostgresStore::connect(&url, PostgresOptions::default()).await.unwrap();
    store.operation_store().unwrap().admit_first_release().await.unwrap();
    assert_eq!(applied("__diesel_schema_migrations").await, whole[..8], "what the first release knows");
    PostgresStore::connect(&url, PostgresOptions::default()).await.unwrap();
    assert_eq!(applied("__diesel_schema_migrations").await, whole);
}
