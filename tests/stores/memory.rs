//! The in-memory store meets all requirements of the store traits, and its injected faults work.

use quorate::{
    rules::settings::{Profile, Settings},
    store::{
        HealthStore as _, Store, StoreErrorKind, StoreOp,
        memory::{ManualClock, MemoryStore},
    },
    testing::{
        histories::{self, History},
        store_suite::{self, Foreign, foreign},
    },
};
use std::{sync::Arc, time::Duration};

#[tokio::test(start_paused = true)]
async fn the_store_passes_the_test_suite() {
    store_suite::run_all(&|| Box::pin(async { Arc::new(MemoryStore::default()) as Arc<dyn Store> })).await;
    store_suite::generations::a_copy_never_lowers(Arc::new(MemoryStore::default())).await;
}

/// Does not pause the clock, because a database's clock cannot be paused.
#[tokio::test]
async fn the_store_passes_the_test_suite_in_real_time() {
    store_suite::run_all(&|| Box::pin(async { Arc::new(MemoryStore::default()) as Arc<dyn Store> })).await;
    for seed in 0..16 {
        let (one, other) = (Arc::new(MemoryStore::default()), Arc::new(MemoryStore::default()));
        histories::run_history(&History::random(seed, 20), one, other, None).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_store_tolerates_foreign_writers() {
    foreign::run_foreign(&|| {
        Box::pin(async {
            let store = Arc::new(MemoryStore::default());
            (store.clone() as Arc<dyn Store>, store as Arc<dyn Foreign>)
        })
    })
    .await;
}

fn settings() -> Settings {
    Settings::of(Profile::Default)
}

#[tokio::test(start_paused = true)]
async fn injected_failures_occur_as_often_as_requested() {
    let store = MemoryStore::default();
    store.fail_next(Some(StoreOp::HealthFacts), StoreErrorKind::Locked, 2);
    assert!(store.settings_seed(&settings()).await.is_ok(), "another operation");
    for _ in 0..2 {
        let error = store.health_facts().await.unwrap_err();
        assert_eq!((error.op(), error.kind()), (StoreOp::HealthFacts, &StoreErrorKind::Locked));
    }
    assert!(store.health_facts().await.is_ok());
    store.fail(None, StoreErrorKind::Unreachable);
    for _ in 0..5 {
        assert!(store.health_facts().await.is_err() && store.settings_update(&settings()).await.is_err());
    }
    store.heal();
    assert!(store.health_facts().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn calls_can_be_delayed_and_held_until_released() {
    let store = Arc::new(MemoryStore::default());
    store.delay(Duration::from_millis(300));
    let began = tokio::time::Instant::now();
    store.health_facts().await.unwrap();
    assert_eq!(began.elapsed(), Duration::from_millis(300));
    store.delay(Duration::ZERO);
    store.hold(StoreOp::SettingsUpdate);
    let held = tokio::spawn({
        let store = store.clone();
        async move { store.settings_update(&settings()).await }
    });
    while store.held(StoreOp::SettingsUpdate) == 0 {
        tokio::task::yield_now().await;
    }
    let revision = store.health_facts().await.unwrap().settings.revision;
    store.release(StoreOp::SettingsUpdate);
    let updated = held.await.unwrap().unwrap();
    assert_eq!(updated.revision, revision.next(), "the call was held before it reached the data");
    assert_eq!(store.held(StoreOp::SettingsUpdate), 0);
    store.hold(StoreOp::HealthFacts);
    assert_eq!(store.health_facts().await.unwrap_err().kind(), &StoreErrorKind::Timeout, "a held call times out");
}

#[tokio::test(start_paused = true)]
async fn a_call_whose_reply_is_lost_took_effect() {
    let store = MemoryStore::default();
    store.lose_answer(None);
    assert!(store.health_facts().await.is_ok(), "a read commits nothing");
    let error = store.settings_seed(&settings()).await.unwrap_err();
    assert_eq!(error.kind(), &StoreErrorKind::ConnectionLost);
    let found = store.settings_seed(&Settings::of(Profile::Lan)).await.unwrap();
    assert_eq!(found.settings, settings(), "the commit whose answer was lost was stored");
}

#[tokio::test]
async fn the_manual_clock_moves_in_both_directions() {
    let clock = ManualClock::new();
    let store = MemoryStore::new(clock.clock());
    store.settings_seed(&settings()).await.unwrap();
    let written = store.rows_written();
    let first = store.health_facts().await.unwrap().at;
    clock.advance(Duration::from_secs(6));
    let second = store.health_facts().await.unwrap().at;
    clock.step_back(Duration::from_secs(7));
    let third = store.health_facts().await.unwrap().at;
    assert_eq!((second.0 - first.0, third.0 - first.0), (6_000_000, -1_000_000));
    assert_eq!(store.rows_written(), written);
    assert_eq!(store.activity()[&StoreOp::HealthFacts].calls, 3);
}

#[tokio::test(start_paused = true)]
async fn a_new_era_makes_supervisors_read_the_settings_again() {
    let store = MemoryStore::default();
    let before = store.settings_seed(&Settings::of(Profile::Default)).await.unwrap().revision;
    let backup = store.backup();
    store.restore(&backup);
    assert_eq!(store.settings_seed(&Settings::of(Profile::Default)).await.unwrap().revision, before);
    store.replace_database();
    let _ = store.epochs_given().await.unwrap();
    assert!(store.settings_seed(&Settings::of(Profile::Default)).await.unwrap().revision > before);
}
