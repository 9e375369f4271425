//! Random histories that compare an SQL store with the memory store.
//!
//! `QUORATE_HISTORIES=100000` runs more of them. A failed one is shrunk, printed and stored under `regressions/`, and is run first from
//! then on.

use proptest::{
    collection::vec,
    prelude::any,
    test_runner::{Config, FileFailurePersistence, TestCaseError, TestRunner},
};
use quorate::{
    store::{Store, memory::MemoryStore},
    testing::histories::{History, Views, count, run_history},
};
use std::{sync::Arc, time::Instant};
use tokio::runtime::Runtime;

/// Default number of random histories per database. `scripts/verify` runs more.
const HISTORIES: u32 = 40;

/// The allowed values of `decisions.kind` in both databases.
const KINDS: [&str; 5] = ["authoritative", "demote", "demote_shard", "elect", "elect_shard"];

/// Checks the kinds of all decisions in a database.
pub fn check_kinds(found: &[String]) {
    assert!(found.iter().all(|kind| KINDS.contains(&kind.as_str())), "{found:?}");
    assert!(["authoritative", "elect"].iter().all(|kind| found.iter().any(|found| found == kind)), "{found:?}");
}

/// Runs random histories in one database, one after the other, each with a new in-memory store for comparison.
pub fn live(runtime: &Runtime, store: &Arc<dyn Store>, views: &Views, regressions: &'static str) {
    assert!(
        store.inspection_store().is_some() && store.epoch_log_store().is_some() && store.replication_store().is_some(),
        "the suite skips no tests"
    );
    let kept = FileFailurePersistence::Direct(regressions);
    let cases = count(HISTORIES);
    let config = Config {
        cases,
        max_global_rejects: cases / 20,
        failure_persistence: Some(Box::new(kept)),
        ..Config::default()
    };
    let lived = TestRunner::new(config).run(&vec(any::<u64>(), 14..24), |words| {
        let history = History::of(&words);
        let began = Instant::now();
        let outcome = runtime.block_on(async {
            run_history(&history, store.clone(), Arc::new(MemoryStore::default()), Some(views)).await
        });
        // Praefect's views fix `vote_ttl` at 10 s of the database's clock. After that the stores differ, because they are read in turn.
        if outcome.is_err() && began.elapsed() >= history.settings.vote_ttl {
            return Err(TestCaseError::reject(format!("the history has outlasted its votes: {outcome:?}")));
        }
        outcome.map_err(|divergence| TestCaseError::fail(format!("{divergence}\nof {history:?}")))
    });
    if let Err(failure) = lived {
        panic!("{failure}");
    }
    let recorded = runtime.block_on(store.storages_recorded()).unwrap();
    assert!(!recorded.is_empty(), "otherwise the suite skips its test");
}
