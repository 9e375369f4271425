//! Restored backups on a server.

use super::*;
use crate::restored::{
    Node, Which, a_backup_without_the_last_writes_is_restored, an_older_backup_is_restored, create, g3_is_outdated,
    start, write,
};
use std::sync::Arc;

/// Copies a database with its sequences, on the same server and timeline.
async fn back_up(url: &str, to: &str) {
    let from = url::Url::parse(url).unwrap().path().trim_start_matches('/').to_owned();
    let admin = cluster().admin().await;
    for attempt in 0.. {
        let end = format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{from}'");
        admin.batch_execute(&end).await.unwrap();
        match admin.batch_execute(&format!("CREATE DATABASE {to} TEMPLATE {from}")).await {
            Ok(()) => return,
            Err(error) => assert!(attempt < 100, "{error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn open(original: &str, backup: &str, which: Which) -> Arc<dyn Store> {
    Arc::new(connect(if which == Which::Original { original } else { backup }).await)
}

#[actix::test]
async fn a_replica_that_lacks_writes_the_backup_forgot_is_outdated() {
    let original = cluster().database(true).await;
    let name = format!("forgetful_{}", std::process::id());
    let backup = cluster().url(&name);
    let open = async |which: Which| open(&original, &backup, which).await;
    a_backup_without_the_last_writes_is_restored(open, async || back_up(&original, &name).await).await;
}

#[actix::test]
async fn d13_an_older_backup_elects_and_acknowledges_nothing_until_it_is_repaired() {
    let original = cluster().database(true).await;
    let name = format!("backup_{}", std::process::id());
    let backup = cluster().url(&name);
    let open = async |which: Which| open(&original, &backup, which).await;
    let era = an_older_backup_is_restored(open, async || back_up(&original, &name).await).await;
    let client = raw(&backup).await;
    let rows = client.query("SELECT era, reason FROM eras ORDER BY era", &[]).await.unwrap();
    let rows: Vec<(i64, String)> = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
    let repaired = (era.0, "repair by s1: an older backup was restored".to_owned());
    assert_eq!(rows, [(1, "the first start".to_owned()), repaired]);
    assert!(era > Era(400_000), "{era}: the minutes since 2026-01-01");
}

#[tokio::test]
async fn d13_a_backup_on_another_timeline_starts_its_era_when_it_is_compared() {
    let fixture = Fixture::new().await;
    let (_, epoch) = fixture.create("r", Some("g1")).await;
    let reported = Epoch::new(Era(1), epoch.unwrap().number() + 100).unwrap();
    let client = raw(&fixture.url).await;
    client.batch_execute("UPDATE eras SET timeline = '0000FFFF'").await.unwrap();
    let given = fixture.store.epochs_given().await.unwrap();
    assert!(given.reaches(reported) && given.era > Era(400_000), "{given}");
    assert_eq!(fixture.store.epochs_given().await.unwrap(), given, "once");
}

#[actix::test]
async fn a_promoted_standby_that_lacks_writes_elects_no_replica_without_them() {
    let url = cluster().database(true).await;
    let nodes = ["g1", "g2", "g3"].map(Node::start);
    let one = start("s1", &nodes, Arc::new(connect(&url).await)).await;
    create(&one, "r", Some("g1")).await;
    assert_eq!(write(&one, &nodes, &["g1", "g2", "g3"]).await, 1);
    assert_eq!(write(&one, &nodes, &["g1", "g2"]).await, 2);
    let rewind = "BEGIN; UPDATE storage_repositories SET generation = 1; UPDATE repositories SET generation = 1; \
                  UPDATE eras SET timeline = '0000FFFF'; COMMIT";
    raw(&url).await.batch_execute(rewind).await.unwrap();
    // At once, so that the election could be faster than the comparison.
    g3_is_outdated(&one).await;
    assert_eq!(write(&one, &nodes, &["g1", "g2"]).await, 3, "writes go on");
    one.stop().await;
}

#[tokio::test]
async fn a_new_era_waits_until_nodes_were_asked_what_it_has_forgotten() {
    let fixture = Fixture::new().await;
    let (id, epoch) = fixture.create("r", Some("g1")).await;
    let client = raw(&fixture.url).await;
    client
        .batch_execute("INSERT INTO epoch_logs VALUES ('v', 'g1'); UPDATE eras SET timeline = '0000FFFF'")
        .await
        .unwrap();
    let fence = Fence { epoch: epoch.unwrap(), primary: "g1".parse().unwrap() };
    let write = async || fixture.store.generation_increment(id, Some(&fence), &["g1".parse().unwrap()].into()).await;
    for _ in 0..2 {
        assert_eq!(write().await.unwrap(), Outcome::EraChanged);
    }
    let era = fixture.store.epochs_given().await.unwrap().era;
    fixture.store.epoch_log_store().unwrap().era_compared(era).await.unwrap();
    assert!(matches!(write().await.unwrap(), Outcome::Done(_)));
    // Supervisors of earlier versions do not compare.
    client.batch_execute("UPDATE eras SET compared = false").await.unwrap();
    assert_eq!(write().await.unwrap(), Outcome::EraChanged);
    client.batch_execute("UPDATE eras SET since = since - interval '10 seconds'").await.unwrap();
    assert!(matches!(write().await.unwrap(), Outcome::Done(_)));
}
