//! Rows that somebody has edited by hand.

use super::support::{Database, options, register};
use diesel::{Connection as _, SqliteConnection, connection::SimpleConnection as _};
use quorate::{
    rules::settings::{Profile, Settings},
    store::{sqlite::SqliteStore, *},
};

async fn details_after(edit: &str) -> Result<ClusterDetails, StoreError> {
    let database = Database::new();
    let path = database.path().display().to_string();
    let store = SqliteStore::open(&format!("sqlite:{path}"), options()).await.unwrap();
    store.settings_seed(&Settings::of(Profile::Default)).await.unwrap();
    register(&store, "s1").await;
    SqliteConnection::establish(&path).unwrap().batch_execute(&format!("PRAGMA busy_timeout = 60000; {edit}")).unwrap();
    store.cluster_details().await
}

#[tokio::test]
async fn the_reason_of_a_vote_on_an_invalid_name_is_left_out() {
    let details =
        details_after("INSERT INTO vote_reasons SELECT name, incarnation, 'v', '', 'refused' FROM supervisors").await;
    assert!(details.unwrap().supervisors[0].reasons.is_empty());
}

#[tokio::test]
async fn a_priority_out_of_range_is_an_error_instead_of_another_number() {
    let details =
        details_after("INSERT INTO storages (virtual_storage, storage, priority) VALUES ('v', 'g1', 3000000000)").await;
    assert!(matches!(details.unwrap_err().kind(), StoreErrorKind::BadRow(_)));
}
