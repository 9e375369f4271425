use super::*;
use crate::protocol::{Logged, REQUEST_TTL};
use futures_util::future::join_all;
use http_body_util::{BodyExt as _, Full};
use std::process::Command;

pub(super) const HOUR: Duration = Duration::from_secs(3_600);
/// Makes the test program the process that crashes, with its log in this directory.
const CRASHES_IN: &str = "QUORATE_TEST_CRASHES_IN";

pub(super) fn at(index: u64) -> Position {
    Position { epoch: "1.1".parse().unwrap(), index, run: 7 }
}

pub(super) fn second(number: u64) -> Timestamp {
    Timestamp(Duration::from_secs(1_000_000 + number))
}

/// What a repository's task does, without the batches.
impl Store {
    pub(crate) fn persist(&self, path: &str, head: &Head, durable: &Durable) -> io::Result<()> {
        self.apply(self.durable_change(path, head, durable)?)
    }

    pub(super) fn set_intent(&self, path: &str, head: &mut Head, has_intent: bool) -> io::Result<()> {
        self.apply(Change::intent(path, head, has_intent)?)?;
        self.forget_intent(path, head)
    }

    pub(super) fn append(&self, path: &str, head: &mut Head, now: Timestamp, entry: Entry<Payload>) -> io::Result<()> {
        self.keep_bodies(head.log, &entry)?;
        self.apply(Change::entry(path, head, now, &entry)?)
    }
}

/// A log of `a`, with an entry each second whose request and response have these sizes.
pub(super) async fn with_log(directory: &Path, sizes: &[usize]) -> (Store, Head) {
    let (store, mut head) = (Store::open(directory, None).unwrap(), Head::default());
    store.reset("a", &mut head, 1, Some(at(0))).unwrap();
    store.persist("a", &head, &Durable { is_unsynced: true, ..Durable::default() }).unwrap();
    for (index, size) in (1..).zip(sizes) {
        let body = crate::payload::Body::new(Full::new(vec![1; *size].into()).map_err(Into::into));
        let (request, _) = store.spool.receive(&http::HeaderMap::new(), body, u64::MAX).await.unwrap();
        let write = Some(Logged { id: RequestId(index.into()), response: request.clone(), request, digest: Some(0) });
        store
            .append("a", &mut head, second(index), Entry { previous: at(index - 1), position: at(index), write })
            .unwrap();
    }
    (store, head)
}

fn records(store: &Store) -> String {
    store.records().unwrap().keys.iter().map(|row| char::from(row.key().unwrap()[0])).collect()
}

#[tokio::test]
async fn records_that_were_never_synced_survive_a_killed_process() {
    if let Some(directory) = std::env::var_os(CRASHES_IN) {
        let (store, mut head) = with_log(directory.as_ref(), &[10, 100_000]).await;
        store.set_intent("a", &mut head, true).unwrap();
        fs::write(store.body_file(&entry_key(1, 3), 0), "of an entry that was never logged").unwrap();
        rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL).unwrap();
    }
    let directory = tempfile::tempdir().unwrap();
    let mut crashes = Command::new(std::env::current_exe().unwrap());
    let crashed = crashes.arg("records_that_were_never_synced").env(CRASHES_IN, directory.path()).output().unwrap();
    assert_eq!(crashed.status.code(), None);
    for (boot, has_rebooted) in [(None, false), (Some("another boot"), true)] {
        let store = Store::open(directory.path(), boot.map(str::to_owned)).unwrap();
        let (head, stored) = store.load("a").unwrap();
        assert_eq!(
            (stored.history.unwrap().head(), stored.has_intent, stored.has_rebooted),
            (at(2), true, has_rebooted)
        );
        let large = store.entries(head.log, 1..3).unwrap().unwrap().pop().unwrap().write.unwrap().request;
        assert_eq!(large.body().collect().await.unwrap().to_bytes(), vec![1; 100_000]);
        assert_eq!(fs::read_dir(&store.bodies).unwrap().count(), 3);
    }
}

#[tokio::test]
async fn the_oldest_entries_go_by_age_or_size_and_responses_stay_for_their_own_time() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut head) = with_log(directory.path(), &[100_000; 4]).await;
    let mut sweeper = Sweeper::default();
    let mut sweep = |now, age, bytes| sweeper.sweep(&store, now, age, bytes).unwrap().remove("a");
    assert_eq!(sweep(second(5), HOUR, u64::MAX), None);
    assert_eq!(sweep(second(5), HOUR, 500_000), Some(Trim { log: 1, expired: 2, oversize: 2, excess: 0 }));
    assert_eq!(
        sweep(second(5), Duration::from_secs(1), 700_000),
        Some(Trim { log: 1, expired: 3, oversize: 1, excess: 0 })
    );
    store.trim("a", &mut head, at(4)).unwrap();
    assert_eq!(
        (sweep(second(5), Duration::ZERO, 0), store.records().unwrap().bytes.load(Ordering::Relaxed)),
        (None, 0)
    );
    assert!(store.response(1, RequestId(1)).unwrap().is_some());
    sweep(second(5).after(REQUEST_TTL), HOUR, u64::MAX);
    assert_eq!((records(&store).as_str(), fs::read_dir(&store.bodies).unwrap().count()), ("cdfhst", 0));
}

#[tokio::test]
async fn a_replaced_log_is_empty_at_once_and_its_records_expire() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut head) = with_log(directory.path(), &[10, 100_000]).await;
    store.reset("a", &mut head, 2, Some(at(9))).unwrap();
    assert!(store.response(head.log, RequestId(1)).unwrap().is_none());
    assert!(Sweeper::default().sweep(&store, second(5).after(HOUR), HOUR, u64::MAX).unwrap().is_empty());
    assert_eq!((records(&store).as_str(), fs::read_dir(&store.bodies).unwrap().count()), ("cdfhst", 0));
}

#[tokio::test]
async fn the_clock_goes_on_where_it_has_stopped_and_only_the_owner_reads_the_files() {
    let directory = tempfile::tempdir().unwrap();
    let (store, _) = with_log(directory.path(), &[]).await;
    Sweeper::default().sweep(&store, second(5), HOUR, u64::MAX).unwrap();
    drop(store);
    assert_eq!(Store::open(directory.path(), None).unwrap().time().unwrap(), second(5));
    for inner in fs::read_dir(directory.path()).unwrap() {
        assert_eq!(std::os::unix::fs::MetadataExt::mode(&inner.unwrap().metadata().unwrap()) & 0o077, 0);
    }
}

#[tokio::test]
async fn a_log_of_a_later_format_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut batch = Batch::default();
    batch.insert_format(3).unwrap();
    with_log(directory.path(), &[]).await.0.records().unwrap().commit(batch).unwrap();
    let refused = Store::open(directory.path(), None).err().unwrap();
    assert_eq!(refused.to_string(), "the log has format 3, and this version reads 1 to 2");
    assert!(!directory.path().join("damaged").exists());
}

#[tokio::test]
async fn a_request_id_is_looked_up_from_its_commit_until_its_expiry_also_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let known =
        |store: &Store| Vec::from_iter((0..200).filter(|id| store.may_have_response(1, RequestId(*id)).unwrap()));
    assert_eq!(known(&with_log(directory.path(), &[10; 100]).await.0), Vec::from_iter(1..=100));

    let store = Store::open(directory.path(), None).unwrap();
    store.add_response(1, second(100), RequestId(150), &Payload::of("of a snapshot".into())).unwrap();
    Sweeper::default().sweep(&store, second(99).after(REQUEST_TTL), HOUR, u64::MAX).unwrap();
    assert_eq!(known(&store), [99, 100, 150]);
    store.records().unwrap().verify().unwrap();
}

#[tokio::test]
async fn the_changes_of_many_repositories_share_a_commit_and_its_failure() {
    let directory = tempfile::tempdir().unwrap();
    let store = Arc::new(Store::open(directory.path(), None).unwrap());
    let (batches, serve) = Batches::new(Arc::clone(&store));
    tokio::spawn(serve);
    let persist = async |number: u32| {
        batches.commit(store.durable_change(&number.to_string(), &Head::default(), &Durable::default())?).await
    };
    let before = store.records().unwrap().verify().unwrap();
    assert!(join_all((0..20).map(persist)).await.iter().all(Result::is_ok));
    assert_eq!((store.records().unwrap().verify().unwrap(), store.paths().unwrap().count()), (before + 1, 20));

    fs::remove_file(directory.path().join("log/0.jnl")).unwrap();
    assert!(join_all((0..20).map(persist)).await.iter().all(Result::is_err));
}
