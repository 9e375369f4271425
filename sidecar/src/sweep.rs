//! The engine's periodic work on the store: syncs it, keeps it within its bounds, and replaces a damaged log.

use crate::{engine::Shared, mailbox::Event, options::Options, store::Sweeper};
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
    Ok(())
}
