//! Caches of up-to-date replicas: changes by all writers reach them, and they stop answering when the listener ends.

use super::*;
use crate::{
    pooler::{Pooler, pooler_in},
    synced::{Following, Led},
};
use quorate::{
    Error,
    actors::FeedStatus,
    rules::cache::{
        lookup::{Freshness, Source},
        replicas::Scope,
    },
    store::{Change, ChangeKind},
    testing::wait,
};
use std::sync::Arc;

const BEHIND: &str = "UPDATE storage_repositories SET generation = 1 WHERE storage = 'g1'; \
                      UPDATE repositories SET generation = 1";

async fn following(options: PostgresOptions) -> (Fixture, Following) {
    let fixture = Fixture::new().await;
    fixture.create("r", Some("g1")).await;
    let store = PostgresStore::connect(&fixture.url, options).await.unwrap();
    let following = Following::of(Arc::new(store));
    following.warm("r").await;
    assert_eq!(following.up_to_date("r").await, ["g1", "g2", "g3"]);
    (fixture, following)
}

#[actix::test]
async fn a_foreign_writers_change_is_notified() {
    let (fixture, following) = following(PostgresOptions::default()).await;
    assert_eq!(following.table.status(), FeedStatus::Listening);
    raw(&fixture.url).await.batch_execute(BEHIND).await.unwrap();
    following.becomes("r", &["g1"]).await;
    assert!(following.counts().evict >= 1);
}

#[actix::test]
async fn d20_a_statement_that_changes_five_thousand_rows_is_notified_without_an_error() {
    let (fixture, following) = following(PostgresOptions::default()).await;
    let client = raw(&fixture.url).await;
    client
        .batch_execute(
            "INSERT INTO repositories (virtual_storage, relative_path, generation) \
             SELECT 'v', repeat('long/', 20) || i, 0 FROM generate_series(1, 5000) i; \
             INSERT INTO storage_repositories (virtual_storage, relative_path, storage, generation, repository_id) \
             SELECT virtual_storage, relative_path, 'g1', 0, repository_id FROM repositories WHERE relative_path <> 'r'",
        )
        .await
        .unwrap();
    let lines = "SELECT count(*) FROM changes WHERE kind = 'replicas' AND key = '{\"virtual_storage\" : \"v\"}'";
    assert_eq!(client.query_one(lines, &[]).await.unwrap().get::<_, i64>(0), 1, "one notification for all changes");
    following.warm("r").await;
    client.batch_execute(BEHIND).await.unwrap();
    following.becomes("r", &["g1"]).await;
}

#[actix::test]
async fn an_unreadable_notification_clears_the_cache_and_keeps_the_listener() {
    for channel in ["quorate_replicas", "storage_repositories_updates", "repositories_updates"] {
        let (fixture, following) = following(PostgresOptions::default()).await;
        let reported = format!("NOTIFY {channel}, 'nonsense'");
        raw(&fixture.url).await.batch_execute(&reported).await.unwrap();
        quorate::testing::wait::until("the entry is removed", Duration::from_secs(60), || {
            following.counts().evict == 1
        })
        .await;
        assert_eq!(following.table.status(), FeedStatus::Listening, "Praefect caches nothing until it reconnects");
        following.warm("r").await;
    }
}

#[actix::test]
async fn a_terminated_listener_reconnects_and_misses_nothing() {
    let (fixture, following) = following(PostgresOptions::default()).await;
    let client = raw(&fixture.url).await;
    let mut reported = following.table.watch_status();
    reported.mark_unchanged();
    let ended = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
                 WHERE datname = current_database() AND pid <> pg_backend_pid() \
                 AND query LIKE '%pg_visible_in_snapshot%'";
    assert_eq!(client.query_one(ended, &[]).await.unwrap().get::<_, i64>(0), 1);
    reported.wait_for(|status| *status != FeedStatus::Listening).await.unwrap();
    client.batch_execute(&BEHIND.replace("g1", "g2")).await.unwrap();
    following.becomes("r", &["g2"]).await;
    wait::until("the feed listens again", std::time::Duration::from_secs(60), || {
        following.table.status() == FeedStatus::Listening
    })
    .await;
    following.warm("r").await;
    client.batch_execute(BEHIND).await.unwrap();
    following.becomes("r", &["g1", "g2"]).await;
}

#[actix::test]
async fn behind_a_pooler_without_listen_the_feed_polls_and_the_status_says_why() {
    let pooled = PostgresOptions { listen: false, ..PostgresOptions::default() };
    let (fixture, following) = following(pooled).await;
    assert!(matches!(following.table.status(), FeedStatus::Polling { .. }), "{:?}", following.table.status());
    raw(&fixture.url).await.batch_execute(BEHIND).await.unwrap();
    following.becomes("r", &["g1"]).await;
}

/// Listens through the pooler, and reads directly.
async fn following_through(pooler: &Pooler, fixture: &Fixture) -> Following {
    let options = PostgresOptions::default();
    let store = PostgresStore::connect_through(&fixture.url, &pooler.url, options).await.unwrap();
    let following = Following::of(Arc::new(store));
    following.warm("r").await;
    following
}

async fn polls_because_of_the_pooler(following: &Following) {
    wait::until("the pooler is detected", Duration::from_secs(60), || match following.table.status() {
        FeedStatus::Polling { why } => why.contains("a pooler in transaction mode"),
        FeedStatus::Deaf { .. } | FeedStatus::Listening => false,
    })
    .await;
}

/// LISTEN succeeds there, the listener receives its own notifications, and the same process always answers.
#[actix::test]
async fn behind_a_pooler_that_shares_the_listeners_connection_the_feed_polls() {
    let fixture = Fixture::new().await;
    fixture.create("r", Some("g1")).await;
    let pooler = pooler_in("transaction", &fixture.url, "");
    let following = following_through(&pooler, &fixture).await;
    polls_because_of_the_pooler(&following).await;
    raw(&fixture.url).await.batch_execute(BEHIND).await.unwrap();
    following.becomes("r", &["g1"]).await;
}

/// The second pooler also removes LISTEN after each transaction.
#[actix::test]
async fn a_pooler_that_starts_sharing_the_listeners_process_is_detected() {
    for more in ["", "server_reset_query_always = 1"] {
        let fixture = Fixture::new().await;
        fixture.create("r", Some("g1")).await;
        let pooler = pooler_in("session", &fixture.url, "");
        let following = following_through(&pooler, &fixture).await;
        assert_eq!(following.table.status(), FeedStatus::Listening);
        raw(&fixture.url).await.batch_execute(BEHIND).await.unwrap();
        following.becomes("r", &["g1"]).await;
        assert_eq!(following.table.status(), FeedStatus::Listening);
        pooler.change("transaction", more);
        polls_because_of_the_pooler(&following).await;
    }
}

/// An election is notified after its commit. A supervisor that crashes between the two has notified nothing.
#[tokio::test]
async fn an_election_without_a_notification_is_found_once_by_the_next_check() {
    let fixture = Fixture::new().await;
    let mut listener = fixture.store.listen().await.unwrap().unwrap();
    let untold = "SELECT quorate_elected(quorate_key('v', 'r', 7))";
    raw(&fixture.url).await.batch_execute(untold).await.unwrap();
    let scope = Scope::Repository("v".parse().unwrap(), "r".parse().unwrap());
    assert_eq!(listener.check().await.unwrap(), [Change { kind: ChangeKind::Primaries, scope }]);
    assert_eq!(listener.check().await.unwrap(), []);
}

#[tokio::test]
async fn a_notified_election_is_not_reported_again_by_the_check() {
    let fixture = Fixture::new().await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let mut listener = fixture.store.listen().await.unwrap().unwrap();
    let batch = bulk_failover::batch(&fixture).await;
    assert_eq!(bulk_failover::won(&fixture, &batch).await, [id]);
    let scope = Scope::Repository("v".parse().unwrap(), "r".parse().unwrap());
    assert_eq!(listener.next().await.unwrap(), [Change { kind: ChangeKind::Primaries, scope }]);
    assert_eq!(listener.check().await.unwrap(), []);
}

/// A write is notified after its commit, too.
#[tokio::test]
async fn a_write_whose_supervisor_died_before_it_notified_is_found_by_the_next_check_once() {
    let fixture = Fixture::new().await;
    let (id, epoch) = fixture.create("r", Some("g1")).await;
    let mut listener = fixture.store.listen().await.unwrap().unwrap();
    let unsent = format!(
        "SELECT quorate_notify_later(CASE WHEN set_config('quorate.notifications', '[]', true) = '[]' \
         THEN quorate_generation_increment({id}, {}, 'g1', '[\"g1\", \"g2\"]') END)",
        epoch.unwrap().to_i64()
    );
    raw(&fixture.url).await.batch_execute(&unsent).await.unwrap();
    let scope = Scope::Repository("v".parse().unwrap(), "r".parse().unwrap());
    assert_eq!(listener.check().await.unwrap(), [Change { kind: ChangeKind::Replicas, scope }]);
    assert_eq!(listener.check().await.unwrap(), []);
}

#[tokio::test]
async fn a_notified_write_is_not_reported_again_by_the_check() {
    let fixture = Fixture::new().await;
    let (id, epoch) = fixture.create("r", Some("g1")).await;
    let mut listener = fixture.store.listen().await.unwrap().unwrap();
    let fence = Fence { epoch: epoch.unwrap(), primary: storage("g1") };
    let written = fixture.store.generation_increment(id, Some(&fence), &set(&["g1", "g2"])).await.unwrap();
    assert!(matches!(written, Outcome::Done(_)), "{written:?}");
    let scope = Scope::Repository("v".parse().unwrap(), "r".parse().unwrap());
    assert_eq!(listener.next().await.unwrap(), [Change { kind: ChangeKind::Replicas, scope }]);
    assert_eq!(listener.check().await.unwrap(), []);
}

/// Changes by foreign writers, which only the database's triggers can report.
#[actix::test]
async fn d15_every_foreign_change_of_a_primary_is_notified() {
    let fixture = Fixture::new().await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let led = Led::of(Arc::new(PostgresStore::connect(&fixture.url, PostgresOptions::default()).await.unwrap()));
    led.remembers("r", "g1").await;
    let client = raw(&fixture.url).await;
    client.batch_execute("UPDATE repositories SET \"primary\" = 'g2'").await.unwrap();
    led.remembers("r", "g2").await;
    client
        .batch_execute("INSERT INTO storages (virtual_storage, storage, draining) VALUES ('v', 'g2', true)")
        .await
        .unwrap();
    wait::until_async("g2 drains", Duration::from_secs(60), async || {
        led.ask("r", Freshness::Cached).await.unwrap().source == Source::Fresh
    })
    .await;
    client.batch_execute("DELETE FROM storages").await.unwrap();
    led.remembers("r", "g2").await;
    client.batch_execute("DELETE FROM repository_assignments WHERE storage = 'g2'").await.unwrap();
    wait::until_async("g2 is not assigned", Duration::from_secs(60), async || {
        led.ask("r", Freshness::Cached).await.unwrap().source == Source::Fresh
    })
    .await;
    client.batch_execute("DELETE FROM repository_assignments").await.unwrap();
    led.remembers("r", "g2").await;
    let marked = format!(
        "INSERT INTO replication_queue_lock (id) VALUES ('q'); INSERT INTO replication_queue (lock_id, job) VALUES ('q', \
         '{{\"change\": \"delete_replica\", \"repository_id\": {id}, \"virtual_storage\": \"v\", \"relative_path\": \"r\", \
         \"target_node_storage\": \"g2\"}}')"
    );
    client.batch_execute(&marked).await.unwrap();
    wait::until_async("g2 is to go", Duration::from_secs(60), async || {
        matches!(led.ask("r", Freshness::Cached).await, Err(Error::PrimaryOutdated { .. }))
    })
    .await;
    client.batch_execute("DELETE FROM replication_queue").await.unwrap();
    led.remembers("r", "g2").await;
    client.batch_execute("UPDATE storage_repositories SET generation = 2 WHERE storage = 'g1'; UPDATE repositories SET generation = 2").await.unwrap();
    wait::until_async("g2 is behind", Duration::from_secs(60), async || {
        matches!(led.ask("r", Freshness::Cached).await, Err(Error::PrimaryOutdated { .. }))
    })
    .await;
}
