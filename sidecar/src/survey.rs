//! Finds the replicas that a crash or a lost log has left in doubt, so that they are reported and repaired before any call needs them.

use crate::{
    engine::Shared,
    options::ServiceLife,
    protocol::{Replica, State},
    store::Store,
};
use quorate::rules::{ids::RepositoryId, sidecar::CheckKind};
use std::{collections::BTreeSet, io, sync::Arc};

/// After the start, and after a damaged log was replaced.
pub(crate) async fn run(shared: Arc<Shared>) {
    let surveyor = Arc::clone(&shared);
    if let Err(error) = shared.blocking(move |store| survey(&surveyor, store)).await {
        tracing::error!(%error, "the log cannot be searched for replicas in doubt");
    }
    shared.is_surveyed.send_replace(true);
}

fn survey(shared: &Shared, store: &Store) -> io::Result<()> {
    // Only the epoch log still knows the repositories of a lost log.
    let mut without_log: BTreeSet<RepositoryId> =
        if store.has_lost_log() { shared.epochs.repositories() } else { BTreeSet::new() };
    for path in store.paths()? {
        let path = path?;
        let (_, stored) = store.load(&path)?;
        let Some(repository) = stored.durable.fence.as_ref().map(|claim| claim.repository) else { continue };
        if stored.history.is_some() {
            without_log.remove(&repository);
        }

        let was_busy = stored.has_intent || stored.durable.doubt.is_some();
        if let State::Doubtful(_) = Replica::<()>::open(shared.name.clone(), stored, 0, None).state() {
            shared.doubts.add(repository, CheckKind::Confirm);
            if was_busy && shared.options.service_life == ServiceLife::Independent {
                shared.handlers.may_run(&path, true);
            }
        }
    }
    for repository in without_log {
        shared.doubts.add(repository, CheckKind::Confirm);
    }
    Ok(())
}
