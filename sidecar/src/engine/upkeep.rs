//! The engine's periodic work: syncs the store, keeps it within its bounds, reopens a failed log, and asks for verifications that are due.

use super::survey;
use crate::{
    driver::{mailbox::Event, parts::Parts},
    log::{Sweeper, trim},
    options::Options,
    payload::disk::Need,
    reports::findings::Kind,
    service::digests,
};
use quorate::rules::{backoff::Backoff, sidecar::CheckKind};
use std::{io, sync::Arc, time::Duration};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

const INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a sweep that a shrinking disk has asked for.
const HURRIED_PAUSE: Duration = Duration::from_millis(10);
/// Each attempt to reopen the log reads its whole journal.
const REOPEN: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(4));

pub(crate) async fn run(parts: Arc<Parts>) {
    if let Some(why) = parts.logs.store.disk.room().warning() {
        tracing::warn!("{why}");
    }
    parts.tasks.spawn(trim::compact(Arc::clone(&parts.logs)));
    let mut sweeper = Sweeper::default();
    let mut ticks = interval_at(Instant::now() + INTERVAL, INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = ticks.tick() => parts.transitions.sweep(),
            () = parts.logs.store.disk.pressure.notified() => sleep(HURRIED_PAUSE).await,
        }
        if parts.logs.store.has_failed() {
            reopen(&parts).await;
            sweeper = Sweeper::default();
        }
        let swept = sweep(&parts, &mut sweeper).await;

        let room = parts.logs.store.disk.room();
        parts.logs.set_failure(swept.and_then(|()| room.check(Need::Serving, 0)).err());
        if let Some(why) = room.warning() {
            parts.findings.note("", &parts.name, Kind::Disk, why);
        } else {
            parts.findings.clear("", &parts.name, Kind::Disk);
        }
    }
}

/// Returns when the log is usable again.
async fn reopen(parts: &Arc<Parts>) {
    let mut backoff = REOPEN;
    let damage = loop {
        // No task may go on with what it has read from the failed log. Reopening fails until all have ended.
        for mailbox in parts.repositories.mailboxes() {
            mailbox.post(Event::LogDamaged);
        }
        match parts.logs.blocking(|store| store.reopen().map(|()| store.damage_note())).await {
            Ok(damage) => break damage,
            Err(error) => parts.logs.set_failure(Some(error)),
        }
        sleep(backoff.pause()).await;
    };
    tracing::info!("the log is open again");
    if let Some(note) = damage {
        parts.findings.set_damaged("", &parts.name, &note);
    }
    // The survey waits for the service, and the log must be trimmed at once.
    parts.tasks.spawn(survey::run(Arc::clone(parts)));
}

async fn sweep(parts: &Arc<Parts>, sweeper: &mut Sweeper) -> io::Result<()> {
    let now = parts.now();
    let Options { log_age_max, log_bytes_max, .. } = *parts.options;
    let mut moved = std::mem::take(sweeper);
    let trims;
    (trims, *sweeper) =
        parts.logs.blocking(move |store| Ok((moved.sweep(store, now, log_age_max, log_bytes_max)?, moved))).await?;
    for (path, trim) in trims {
        parts.mailbox(&path).post(Event::Trim(trim));
    }

    parts.service.debts.forget_paid();
    for path in parts.service.handlers.take_rechecks(&parts.options) {
        let key = path.clone();
        let fence = parts.logs.blocking(move |store| Ok(store.load(&key)?.1.durable.fence)).await?;
        let (Some(claim), task) = (fence, Arc::clone(parts)) else { continue };
        parts.tasks.spawn(async move {
            if digests::are_offered(&task.service, &path).await {
                task.checks.add(claim.repository, CheckKind::Verify);
            }
        });
    }
    Ok(())
}
