//! The engine's periodic work: syncs the store, keeps it within its bounds, replaces a damaged log, and asks for verifications that are due.

use crate::{engine::Shared, mailbox::Event, options::Options, service::digests, store::Sweeper, survey};
use quorate::rules::sidecar::CheckKind;
use std::{
    io,
    sync::{Arc, PoisonError},
    time::Duration,
};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(shared: Arc<Shared>) {
    let mut sweeper = Sweeper::default();
    let mut ticks = interval_at(Instant::now() + INTERVAL, INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        shared.transitions.sweep();
        let failure = sweep(&shared, &mut sweeper).await.err().map(|error| {
            tracing::error!(%error, "the log cannot be synced or shortened");
            format!("its log cannot be written: {error}")
        });
        *shared.failure.lock().unwrap_or_else(PoisonError::into_inner) = failure;
    }
}

async fn sweep(shared: &Arc<Shared>, sweeper: &mut Sweeper) -> io::Result<()> {
    if shared.store.is_damaged() {
        // No task may go on with what it has read from the damaged log. The replacement fails until all have ended.
        for mailbox in shared.repositories.mailboxes() {
            mailbox.post(Event::LogDamaged);
        }
        let note = shared.blocking(|store| store.replace_damaged().map(|()| store.damage_note())).await?;
        if let Some(note) = note {
            shared.findings.set_damaged("", &shared.name, &note);
        }
        survey::run(Arc::clone(shared)).await;
    }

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
