//! What the built-in stores do beyond the suite, which the stores of applications must pass, too.

use super::{postgres, runtime, sqlite, support};
use quorate::{
    rules::{
        cache::replicas::Scope,
        election::Target,
        ids::{Incarnation, RepositoryId, Voter},
        settings::{Profile, Settings},
    },
    store::{NewOperation, NewRepository, OperationSearch, Store, memory::MemoryStore},
    testing::wait,
};
use std::{sync::Arc, time::Duration};

const HOUR: Duration = Duration::from_secs(3_600);
const MOMENT: Duration = Duration::from_millis(1);
const LIMIT: Duration = Duration::from_secs(30);
const ID: RepositoryId = RepositoryId(1);

/// Runs a test on each store, with the repository `a`.
pub(crate) fn on_each_store(test: impl AsyncFn(&dyn Store)) {
    runtime().block_on(async {
        let (folder, url) = (tempfile::tempdir().unwrap(), support::cluster().database(true).await);
        let memory: Arc<dyn Store> = Arc::new(MemoryStore::default());
        for store in [memory, sqlite::open(&folder.path().join("q.db")).await, postgres::open(&url).await] {
            store.settings_seed(&Settings::of(Profile::Default)).await.unwrap();
            store.repository_create(&repository("a")).await.unwrap();
            test(&*store).await;
        }
    });
}

fn repository(path: &str) -> NewRepository {
    let new = NewRepository::new("v".parse().unwrap(), path.parse().unwrap(), vec!["g1".parse().unwrap()]);
    NewRepository { primary: Some("g1".parse().unwrap()), ..new }
}

#[test]
fn operations_are_searched_page_by_page() {
    on_each_store(async |store| {
        let store = store.operation_store().unwrap();
        for (id, request) in [("1", "drain g1"), ("2", "drain g2"), ("3", "drain g1"), ("4", "undrain g1")] {
            let (actor, supervisor) = ("alice".to_owned(), "s1".parse().unwrap());
            let new = NewOperation {
                id: id.to_owned(),
                actor,
                supervisor,
                request: request.to_owned(),
                reason: String::new(),
            };
            store.operation_begin(&new).await.unwrap();
        }
        let find = async |until, before: Option<&str>, containing: Option<&str>| -> Vec<String> {
            let mut search = OperationSearch::new(HOUR * 2, 2).without_records();
            (search.until, search.before, search.containing) =
                (until, before.map(Into::into), containing.map(Into::into));
            store.operations_search(&search).await.unwrap().into_iter().map(|one| one.id).collect()
        };
        wait::until_async("all are in the past", LIMIT, async || find(MOMENT, None, None).await == ["4", "3"]).await;
        assert_eq!(find(Duration::ZERO, Some("3"), None).await, ["2", "1"]);
        assert_eq!(find(MOMENT, Some("4"), Some("g1")).await, ["3", "1"]);
        assert!(find(HOUR, None, None).await.is_empty());
    });
}

#[test]
fn later_changes_of_primaries_can_be_left_out() {
    on_each_store(async |store| {
        let seen = store.election_facts(&Target::Id(ID)).await.unwrap().unwrap().facts.facts_version;
        let operator = Voter { name: "s1".parse().unwrap(), incarnation: Incarnation(1) };
        store.authoritative_set(ID, &"g2".parse().unwrap(), seen, &operator).await.unwrap();
        let found = async |until| {
            let all = store.inspection_store().unwrap().changes_between(HOUR * 2, until).await.unwrap();
            (all.len(), store.primary_history_until(ID, until, 10).await.unwrap().len())
        };
        wait::until_async("all are in the past", LIMIT, async || found(MOMENT).await == (1, 2)).await;
        assert_eq!(found(HOUR).await, (0, 0));
    });
}

#[test]
fn an_announced_repository_is_in_the_change_feed() {
    on_each_store(async |store| {
        let before = store.changes_since(None).await.unwrap().position;
        store.replication_store().unwrap().replications_announce(ID).await.unwrap();
        let scope = Scope::Repository("v".parse().unwrap(), "a".parse().unwrap());
        let changes = store.changes_since(Some(&before)).await.unwrap().changes;
        assert!(changes.iter().any(|change| change.scope == scope), "{changes:?}");
    });
}

#[test]
fn repositories_that_are_added_at_once_keep_their_paths_on_disk() {
    on_each_store(async |store| {
        let new = [NewRepository { replica_path: Some("@cluster/2".to_owned()), ..repository("b") }, repository("c")];
        if store.operation_store().unwrap().repositories_add(&new[0].virtual_storage, &new).await.unwrap().is_some() {
            for (new, expected) in new.into_iter().zip(["@cluster/2", "c"]) {
                let found = store.up_to_date(&Target::Path(new.virtual_storage, new.relative_path)).await.unwrap();
                assert_eq!(found.unwrap().replica_path.as_deref(), Some(expected));
            }
        }
    });
}
