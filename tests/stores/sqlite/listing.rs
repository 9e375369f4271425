//! Lists of repositories, and changes of their primaries, with many rows.

use super::support::{Database, lan, v};
use quorate::store::{ElectionStore, RepositoryStore};
use std::collections::BTreeSet;

#[tokio::test]
async fn ten_thousand_repositories_and_their_changes_are_read_in_pages() {
    let database = Database::new();
    let (store, _) = database.started(&lan()).await;
    let start = store.primary_changes(None, 1).await.unwrap().unwrap().position;
    database.hand().run(
        "BEGIN; WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20000) \
         INSERT INTO repositories (virtual_storage, relative_path, generation, \"primary\") \
         SELECT CASE i % 2 WHEN 0 THEN 'v' ELSE 'w' END, 'r' || i, 0, 'g1' FROM n; COMMIT",
    );
    let (mut listed, mut after, mut pages) = (Vec::new(), None, 0);
    loop {
        let page = store.repositories_page(&v(), after, 1_000).await.unwrap().unwrap();
        listed.extend(page.repositories.into_iter().map(|one| (one.repository, one.epoch.unwrap())));
        (after, pages) = (page.next, pages + 1);
        if after.is_none() {
            break;
        }
    }
    assert_eq!((listed.len(), pages), (10_000, 11));
    let (mut changes, mut position) = (BTreeSet::new(), start);
    loop {
        let page = store.primary_changes(Some(&position), 1_000).await.unwrap().unwrap();
        if page.changes.is_empty() {
            break;
        }
        changes.extend(page.changes.into_iter().map(|(_, change)| (change.repository, change.epoch)));
        position = page.position;
    }
    assert!(changes.len() == 20_000 && listed.iter().all(|one| changes.contains(one)));
}
