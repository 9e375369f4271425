//! Conformance tests for epoch stores.

use super::{claim, epoch, storage};
use quorate::{
    fencing::{Claim, EpochRecord, EpochStore, FenceRefusal, FileEpochStore, MemoryEpochStore, Observed},
    rules::{
        epoch::{Generation, forgotten::RecordsQuery},
        ids::{ClusterId, RepositoryId},
    },
};
use std::sync::Arc;

async fn accepted(store: &dyn EpochStore, claim: &Claim) -> EpochRecord {
    match store.observe(claim).await.unwrap() {
        Observed::Accepted(record) => record,
        Observed::Refused(refusal) => panic!("refused: {refusal}"),
    }
}

async fn refused(store: &dyn EpochStore, claim: &Claim) -> FenceRefusal {
    match store.observe(claim).await.unwrap() {
        Observed::Accepted(record) => panic!("accepted: {record:?}"),
        Observed::Refused(refusal) => refusal,
    }
}

async fn conformance(store: &dyn EpochStore) {
    let seven = RepositoryId(7);
    assert_eq!((store.record(seven), store.report()), (None, Default::default()));

    // Under the repository's first epoch, adoption is due for every node except the primary.
    let record = accepted(store, &claim("g1", 5)).await;
    assert_eq!(record, EpochRecord { epoch: epoch(5), primary: storage("g1"), adopted: None });
    assert!(!record.adoption_due(&storage("g1")) && record.adoption_due(&storage("g2")));
    assert_eq!(accepted(store, &claim("g1", 5)).await, record);

    store.adopted(seven, epoch(5)).await.unwrap();
    assert!(!store.record(seven).unwrap().adoption_due(&storage("g2")));
    // Due again under the next epoch, also for the old primary, and even if the primary stays the same.
    assert!(accepted(store, &claim("g2", 6)).await.adoption_due(&storage("g1")));
    store.adopted(seven, epoch(5)).await.unwrap();
    assert_eq!(store.record(seven).unwrap().adopted, Some(epoch(5)));
    store.adopted(seven, epoch(6)).await.unwrap();
    assert!(accepted(store, &claim("g2", 8)).await.adoption_due(&storage("g1")));

    let stale = refused(store, &claim("g1", 5)).await;
    assert!(
        matches!(&stale, FenceRefusal::StaleEpoch { current, primary, .. } if *current == epoch(8) && *primary == storage("g2"))
    );
    let conflict = refused(store, &claim("g1", 8)).await;
    assert!(matches!(&conflict, FenceRefusal::PrimaryConflict { current, .. } if *current == storage("g2")));
    let foreign = Claim { cluster: ClusterId::new("red").unwrap(), ..claim("g1", 99) };
    assert!(matches!(refused(store, &foreign).await, FenceRefusal::ForeignCluster { .. }));
    let foreign = Claim { repository: RepositoryId(8), ..foreign };
    assert!(matches!(refused(store, &foreign).await, FenceRefusal::ForeignCluster { .. }));

    // Another repository has its own epochs.
    let other = Claim { repository: RepositoryId(8), ..claim("g3", 2) };
    accepted(store, &other).await;
    // The latest records come first, one for each repository.
    for (id, generation, number) in [(7, 3, 6), (8, 1, 2), (7, 4, 8), (7, 4, 8)] {
        assert!(store.record_write(RepositoryId(id), Generation(generation), epoch(number)).await.unwrap());
    }
    let latest = |limit| store.latest_records(&RecordsQuery::latest(limit)).unwrap();
    let epochs: Vec<_> = latest(9).epochs.iter().map(|record| (record.repository.0, record.epoch)).collect();
    assert_eq!(epochs, [(7, epoch(8)), (8, epoch(2))]);
    let writes: Vec<_> = latest(9).writes.iter().map(|record| (record.repository.0, record.generation.0)).collect();
    assert_eq!(writes, [(7, 4), (8, 1)]);
    let earlier = store.latest_records(&RecordsQuery::latest(9).before(&latest(1), 9)).unwrap();
    assert_eq!((earlier.epochs.len(), earlier.writes.len()), (1, 1));

    let report = store.report();
    assert_eq!((report.cluster.unwrap().as_str(), report.highest), ("blue", Some(epoch(8))));
    assert_eq!(store.record(seven).unwrap().epoch, epoch(8));
}

#[tokio::test]
async fn memory_conforms() {
    conformance(&MemoryEpochStore::new()).await;
}

#[tokio::test]
async fn a_file_conforms() {
    let folder = tempfile::tempdir().unwrap();
    conformance(&FileEpochStore::open(folder.path().join("epochs")).unwrap()).await;
}

#[tokio::test]
async fn a_restarted_store_still_refuses_outdated_epochs() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("epochs");
    conformance(&FileEpochStore::open(&path).unwrap()).await;
    let store = FileEpochStore::open(&path).unwrap();
    assert!(matches!(refused(&store, &claim("g1", 7)).await, FenceRefusal::StaleEpoch { .. }));
    assert!(matches!(refused(&store, &claim("g1", 8)).await, FenceRefusal::PrimaryConflict { .. }));
    let foreign = Claim { cluster: ClusterId::new("red").unwrap(), ..claim("g1", 99) };
    assert!(matches!(refused(&store, &foreign).await, FenceRefusal::ForeignCluster { .. }));
    assert_eq!(store.record(RepositoryId(7)).unwrap().adopted, Some(epoch(6)));
    assert_eq!(store.latest_records(&RecordsQuery::latest(9)).unwrap().writes.len(), 2);
}

#[tokio::test]
async fn a_log_keeps_its_identity_and_a_new_log_has_another() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("epochs");
    let id = || FileEpochStore::open(&path).unwrap().log_id();
    let first = id();
    assert!(first.is_some());
    conformance(&FileEpochStore::open(&path).unwrap()).await;
    assert_eq!(id(), first);
    std::fs::remove_file(&path).unwrap();
    let second = id();
    assert!(second.is_some() && second != first);
    // A log of an earlier version has no identity and never gets one, because its node's data would seem lost.
    std::fs::remove_file(folder.path().join("epochs.id")).unwrap();
    assert_eq!((id(), id()), (None, None));
    assert_ne!(MemoryEpochStore::new().log_id(), MemoryEpochStore::new().log_id());
}

async fn a_thousand_at_once(store: Arc<dyn EpochStore>) {
    let mut tasks = tokio::task::JoinSet::new();
    for number in 1..=1_000_i64 {
        let store = Arc::clone(&store);
        // In an order that is neither ascending nor descending.
        let number = (number * 387) % 1_009;
        tasks.spawn(async move { (number, store.observe(&claim("g1", number.max(1))).await.unwrap()) });
    }
    let mut highest = 0;
    while let Some(joined) = tasks.join_next().await {
        let (number, observed) = joined.unwrap();
        highest = highest.max(number);
        if let Observed::Accepted(record) = observed {
            assert!(record.epoch >= epoch(number.max(1)));
        }
    }
    assert_eq!(store.record(RepositoryId(7)).unwrap().epoch, epoch(highest));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_concurrent_claims_end_with_the_highest() {
    a_thousand_at_once(Arc::new(MemoryEpochStore::new())).await;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("epochs");
    a_thousand_at_once(Arc::new(FileEpochStore::open(&path).unwrap())).await;
    let kept = FileEpochStore::open(&path).unwrap().record(RepositoryId(7)).unwrap().epoch;
    assert!(kept >= epoch(1_000), "{kept}");
}
