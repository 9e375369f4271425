//! The pairs of all repositories, in one fjall store. A key there is the repository's path, a NUL, and the pair's key.

use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};
use quorate_benches::Result;
use std::{path::Path, process, thread};
use tokio::sync::{mpsc, oneshot};
use tonic::codegen::Bytes;

/// Maximum number of changes that wait for a commit.
const WAITING_MAX: usize = 1_024;

/// With the fields of etcd's `PutRequest`.
#[derive(Clone, prost::Message)]
pub(crate) struct Pair {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) value: Bytes,
}

/// Keys of the store with their new values; `None` deletes one.
type Change = Vec<(Vec<u8>, Option<Bytes>)>;

#[derive(Clone)]
pub(crate) struct Store {
    pairs: Keyspace,
    changes: mpsc::Sender<(Change, oneshot::Sender<()>)>,
}

fn stored_key(path: &str, key: &[u8]) -> Vec<u8> {
    [path.as_bytes(), b"\0", key].concat()
}

impl Store {
    pub(crate) fn open(directory: &Path) -> Result<Self> {
        let database = Database::builder(directory).open()?;
        let pairs = database.keyspace("pairs", KeyspaceCreateOptions::default)?;
        let (changes, waiting) = mpsc::channel(WAITING_MAX);
        let store = Self { pairs: pairs.clone(), changes };
        thread::spawn(move || commit_groups(&database, &pairs, waiting));
        Ok(store)
    }

    pub(crate) fn get(&self, path: &str, key: &[u8]) -> fjall::Result<Option<Bytes>> {
        Ok(self.pairs.get(stored_key(path, key))?.map(Bytes::from_owner))
    }

    /// Sorted by key.
    pub(crate) fn all(&self, path: &str) -> fjall::Result<Vec<Pair>> {
        let prefix = stored_key(path, b"");
        let pair = |row: fjall::Guard| {
            let (key, value) = row.into_inner()?;
            Ok(Pair { key: Bytes::from_owner(key).slice(prefix.len()..), value: Bytes::from_owner(value) })
        };
        self.pairs.prefix(&prefix).map(pair).collect()
    }

    /// Returns when the pair is on disk.
    pub(crate) async fn put(&self, path: &str, Pair { key, value }: Pair) {
        self.commit(vec![(stored_key(path, &key), Some(value))]).await;
    }

    /// `new` must be sorted by key.
    pub(crate) async fn replace(&self, path: &str, new: Vec<Pair>) -> fjall::Result<()> {
        let is_gone = |old: &Pair| new.binary_search_by_key(&&old.key, |pair| &pair.key).is_err();
        let mut change: Change = Vec::new();
        change.extend(self.all(path)?.into_iter().filter(is_gone).map(|old| (stored_key(path, &old.key), None)));
        change.extend(new.into_iter().map(|Pair { key, value }| (stored_key(path, &key), Some(value))));
        self.commit(change).await;
        Ok(())
    }

    async fn commit(&self, change: Change) {
        let (committed, done) = oneshot::channel();
        self.changes.send((change, committed)).await.expect("the committing thread runs");
        done.await.expect("the committing thread runs");
    }
}

/// Commits all changes that have arrived during the previous commit with one fsync.
fn commit_groups(database: &Database, pairs: &Keyspace, mut waiting: mpsc::Receiver<(Change, oneshot::Sender<()>)>) {
    let mut group = Vec::new();
    while waiting.blocking_recv_many(&mut group, WAITING_MAX) > 0 {
        let mut batch = database.batch().durability(Some(PersistMode::SyncData));
        for (key, value) in group.iter().flat_map(|(change, _)| change) {
            match value {
                Some(value) => batch.insert(pairs, key, &**value),
                None => batch.remove(pairs, key),
            }
        }
        if let Err(error) = batch.commit() {
            // An error status would promise that nothing has changed, which is unknown after a failed fsync.
            eprintln!("a commit has failed: {error}");
            process::exit(1);
        }
        group.drain(..).for_each(|(_, committed)| _ = committed.send(()));
    }
}
