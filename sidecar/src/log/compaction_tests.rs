//! What fjall's threads do beside a long compaction.

use super::records::builder;
use fjall::{
    KeyspaceCreateOptions,
    compaction::filter::{CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict},
};
use std::{
    sync::{Arc, Mutex, mpsc},
    thread::yield_now,
    time::{Duration, Instant},
};

const HANG: Duration = Duration::from_secs(30);

/// Holds the first compaction until the sender is dropped.
#[derive(Clone)]
struct Brake(Arc<Mutex<Option<mpsc::Receiver<()>>>>);

impl Factory for Brake {
    fn name(&self) -> &'static str {
        "brake"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.clone())
    }
}

impl CompactionFilter for Brake {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        let released = self.0.lock().unwrap().take();
        _ = released.map(|released| released.recv());
        Ok(Verdict::Keep)
    }
}

/// A request that no thread takes circles through fjall's queue, on a core of its own.
#[test]
fn no_request_to_compact_waits_for_a_long_compaction() {
    let directory = tempfile::tempdir().unwrap();
    let (release, released) = mpsc::channel();
    let brake = Brake(Arc::new(Mutex::new(Some(released))));
    let factory: Arc<dyn Factory> = Arc::new(brake.clone());
    let builder = builder(directory.path()).with_compaction_filter_factories(Arc::new(move |_| Some(factory.clone())));
    let database = builder.open().unwrap();
    let keys = database.keyspace("test", KeyspaceCreateOptions::default).unwrap();
    let began = Instant::now();
    let flush = || {
        keys.insert("key", "value").unwrap();
        keys.rotate_memtable_and_wait().unwrap();
    };
    while brake.0.lock().unwrap().is_some() {
        assert!(began.elapsed() < HANG, "no compaction begins");
        flush();
    }

    let before = database.compactions_completed();
    flush();
    while database.compactions_completed() == before && began.elapsed() < HANG {
        yield_now();
    }
    let completed = database.compactions_completed() - before;
    drop(release);
    assert!(completed > 0);
}
