//! The engine's periodic work: syncs the store, keeps it within its bounds, reopens a failed log, and asks for verifications that are due.

use crate::{
    disk::Need,
    engine::Shared,
    findings::Kind,
    mailbox::Event,
    options::Options,
    service::digests,
    store::{Store, Sweeper},
    survey,
};
use quorate::rules::{backoff::Backoff, sidecar::CheckKind};
use std::{
    io,
    sync::{Arc, PoisonError},
    time::Duration,
};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

const INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a sweep that a shrinking disk has asked for.
const HURRIED_PAUSE: Duration = Duration::from_millis(10);
/// Each attempt to reopen the log reads its whole journal.
const REOPEN: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(4));
/// The pause after a compaction is so many times as long as the compaction.
const COMPACTION_PAUSE_FACTOR: u32 = 10;

pub(crate) async fn run(shared: Arc<Shared>) {
    if let Some(why) = shared.store.disk.room().warning() {
        tracing::warn!("{why}");
    }
    shared.spawn(compact(Arc::clone(&shared)));
    let mut sweeper = Sweeper::default();
    let mut ticks = interval_at(Instant::now() + INTERVAL, INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = ticks.tick() => shared.transitions.sweep(),
            () = shared.store.disk.pressure.notified() => sleep(HURRIED_PAUSE).await,
        }
        if shared.store.has_failed() {
            reopen(&shared).await;
            sweeper = Sweeper::default();
        }
        let swept = sweep(&shared, &mut sweeper).await;

        let room = shared.store.disk.room();
        report(&shared, swept.and_then(|()| room.check(Need::Serving, 0)).err());
        if let Some(why) = room.warning() {
            shared.findings.note("", &shared.name, Kind::Disk, why);
        } else {
            shared.findings.clear("", &shared.name, Kind::Disk);
        }
    }
}

/// The node is down while there is an error.
fn report(shared: &Shared, error: Option<io::Error>) {
    let failure = error.as_ref().map(|error| format!("its log cannot be written: {error}"));
    let mut reported = shared.failure.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(error) = error.filter(|_| *reported != failure) {
        tracing::error!(%error, "the log cannot be written");
    }
    *reported = failure;
}

/// Returns when the log is usable again.
async fn reopen(shared: &Arc<Shared>) {
    let mut backoff = REOPEN;
    let damage = loop {
        // No task may go on with what it has read from the failed log. Reopening fails until all have ended.
        for mailbox in shared.repositories.mailboxes() {
            mailbox.post(Event::LogDamaged);
        }
        match shared.blocking(|store| store.reopen().map(|()| store.damage_note())).await {
            Ok(damage) => break damage,
            Err(error) => report(shared, Some(error)),
        }
        sleep(backoff.pause()).await;
    };
    tracing::info!("the log is open again");
    if let Some(note) = damage {
        shared.findings.set_damaged("", &shared.name, &note);
    }
    // The survey waits for the service, and the log must be trimmed at once.
    shared.spawn(survey::run(Arc::clone(shared)));
}

/// Runs beside the sweep, because it can take minutes.
async fn compact(shared: Arc<Shared>) {
    loop {
        let began = Instant::now();
        if shared.store.may_need_compaction()
            && !shared.store.has_failed()
            && let Err(error) = shared.blocking(Store::compact_if_worthwhile).await
        {
            tracing::warn!(%error, "the log cannot be compacted");
        }
        sleep(INTERVAL.max(began.elapsed() * COMPACTION_PAUSE_FACTOR)).await;
    }
}

async fn sweep(shared: &Arc<Shared>, sweeper: &mut Sweeper) -> io::Result<()> {
    let now = shared.now();
    let Options { log_age_max, log_bytes_max, .. } = shared.options;
    let mut moved = std::mem::take(sweeper);
    let trims;
    (trims, *sweeper) =
        shared.blocking(move |store| Ok((moved.sweep(store, now, log_age_max, log_bytes_max)?, moved))).await?;
    for (path, trim) in trims {
        shared.repositories.mailbox(shared, &path).post(Event::Trim(trim));
    }

    shared.debts.forget_paid();
    for path in shared.handlers.take_rechecks(&shared.options) {
        let key = path.clone();
        let fence = shared.blocking(move |store| Ok(store.load(&key)?.1.durable.fence)).await?;
        let (Some(claim), task) = (fence, Arc::clone(shared)) else { continue };
        shared.spawn(async move {
            if digests::are_offered(&task, &path).await {
                task.doubts.add(claim.repository, CheckKind::Verify);
            }
        });
    }
    Ok(())
}
