//! The changes of all primaries, and lists of repositories.

use super::*;
use crate::server::Server;
use quorate::testing::wait;

async fn changed(store: &PostgresStore, since: &HistoryPosition) -> (Vec<(RepositoryId, Epoch)>, HistoryPosition) {
    let page = store.primary_changes(Some(since), 1_000).await.unwrap().unwrap();
    assert_eq!(page.gap, None);
    (page.changes.into_iter().map(|(_, change)| (change.repository, change.epoch)).collect(), page.position)
}

#[tokio::test]
async fn a_change_that_is_committed_late_is_not_missed() {
    let fixture = Fixture::new().await;
    let (late, _) = fixture.create("late", Some("g1")).await;
    let (early, _) = fixture.create("early", Some("g1")).await;
    let start = fixture.store.primary_changes(None, 1).await.unwrap().unwrap().position;
    let client = raw(&fixture.url).await;
    client
        .batch_execute("BEGIN; UPDATE repositories SET \"primary\" = 'g2' WHERE relative_path = 'late'")
        .await
        .unwrap();
    let second = fixture.elect(early, "d1", "g2").await;
    let (read, position) = changed(&fixture.store, &start).await;
    assert_eq!(read, [(early, second)]);
    client.batch_execute("COMMIT").await.unwrap();
    let (read, position) = changed(&fixture.store, &position).await;
    let first = fixture.facts(late).await.facts.epoch.unwrap();
    assert!(first < second, "{first} was issued before {second}");
    assert_eq!(read, [(late, first)]);
    assert_eq!(changed(&fixture.store, &position).await.0, []);
}

/// After a crash the server issues the transaction ids of the last moments again.
#[tokio::test]
async fn a_change_after_a_crash_of_the_server_is_not_missed() {
    let mut server = Server::new();
    // Keeps transactions that only notify out of the log on disk.
    server.control("start -o -cwal_writer_delay=10s");
    let fixture = Fixture::at(server.url(), &patient()).await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let next_id = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint";
    for attempt in 0.. {
        let client = raw(&server.url()).await;
        for _ in 0..8 {
            client.batch_execute("NOTIFY nothing").await.unwrap();
        }
        let store = connect(&server.url()).await;
        let position = store.primary_changes(None, 1).await.unwrap().unwrap().position;
        let polled = store.changes_since(None).await.unwrap().position;
        let before: i64 = client.query_one(next_id, &[]).await.unwrap().get(0);
        let victim = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        let victim: i32 = client.query_one(victim, &[]).await.unwrap().get(0);
        let killed = std::process::Command::new("kill").args(["-KILL", &victim.to_string()]).status().unwrap();
        assert!(killed.success());
        wait::until_async("the connections end", Duration::from_secs(60), async || client.is_closed()).await;
        wait::until_async("the server recovers", Duration::from_secs(60), async || {
            PostgresStore::connect(&server.url(), PostgresOptions::default()).await.is_ok()
        })
        .await;
        let client = raw(&server.url()).await;
        if client.query_one(next_id, &[]).await.unwrap().get::<_, i64>(0) >= before {
            assert!(attempt < 10, "the server has lost no transaction id");
            continue;
        }
        client.batch_execute("UPDATE repositories SET \"primary\" = 'g2'").await.unwrap();
        let store = connect(&server.url()).await;
        let epoch = store.incumbent(&Target::Id(id)).await.unwrap().unwrap().primary.epoch.unwrap();
        // As the previous release stored it.
        let mut stored: serde_json::Value = serde_json::from_str(position.as_str()).unwrap();
        stored["since"].as_object_mut().unwrap().remove("highest").unwrap();
        for position in [position, HistoryPosition::new(stored.to_string())] {
            let (read, position) = changed(&store, &position).await;
            assert_eq!(read, [(id, epoch)]);
            assert_eq!(changed(&store, &position).await.0, []);
        }
        let polled = store.changes_since(Some(&polled)).await.unwrap();
        assert!(polled.changes.iter().any(|change| change.kind == ChangeKind::Primaries), "{polled:?}");
        assert_eq!(store.changes_since(Some(&polled.position)).await.unwrap().changes, []);
        return;
    }
}

#[tokio::test]
async fn ten_thousand_repositories_and_their_changes_are_read_in_pages() {
    let fixture = Fixture::new().await;
    let start = fixture.store.primary_changes(None, 1).await.unwrap().unwrap().position;
    let fill = "INSERT INTO repositories (virtual_storage, relative_path, generation, \"primary\") \
                SELECT CASE i % 2 WHEN 0 THEN 'v' ELSE 'w' END, 'r' || i, 0, 'g1' FROM generate_series(1, 20000) i; \
                INSERT INTO storage_repositories (virtual_storage, relative_path, storage, generation, repository_id) \
                SELECT virtual_storage, relative_path, 'g1', 0, repository_id FROM repositories";
    raw(&fixture.url).await.batch_execute(fill).await.unwrap();
    let (mut listed, mut after, mut pages) = (Vec::new(), None, 0);
    loop {
        let v = VirtualStorage::new("v").unwrap();
        let page = fixture.store.repositories_page(&v, after, 1_000).await.unwrap().unwrap();
        assert!(page.repositories.iter().all(|one| one.replicas.len() == 1 && one.epoch.is_some()));
        listed.extend(page.repositories.into_iter().map(|one| (one.repository, one.epoch.unwrap())));
        (after, pages) = (page.next, pages + 1);
        if after.is_none() {
            break;
        }
    }
    assert_eq!((listed.len(), pages), (10_000, 11));
    let (mut changes, mut position) = (Vec::new(), start);
    loop {
        let (read, next) = changed(&fixture.store, &position).await;
        if read.is_empty() {
            break;
        }
        changes.extend(read);
        position = next;
    }
    assert_eq!(changes.len(), 20_000);
    assert!(changes.is_sorted_by_key(|(_, epoch)| *epoch));
    let changes: BTreeSet<_> = changes.into_iter().collect();
    assert!(changes.len() == 20_000 && listed.iter().all(|one| changes.contains(one)));
}
