//! Finds the replicas that may have suffered while the node was down, so that they are reported and repaired before any call needs them.

use crate::{
    driver::parts::Parts,
    log::Store,
    options::ServiceLife,
    protocol::{Replica, State},
    service::digests,
};
use quorate::rules::{
    ids::{RepositoryId, Storage},
    sidecar::CheckKind,
};
use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

/// A service that does not sync its writes loses those of this time with the machine: twice what Linux keeps in its page cache.
const WRITE_BACK_MAX: Duration = Duration::from_secs(60);
/// So many repositories are verified after each start, because the service may have an empty or an older directory.
const SPOT_CHECKS: usize = 3;

#[derive(Default)]
struct Suspects {
    in_doubt: Vec<RepositoryId>,
    /// The paths for which the last process had called the service.
    interrupted: Vec<String>,
    written_before_reboot: Vec<(RepositoryId, String)>,
    /// Each with the time of its last write.
    written_last: BTreeSet<(Duration, RepositoryId, String)>,
}

/// After the start, and after a damaged log was replaced.
pub(crate) async fn run(parts: Arc<Parts>) {
    // Only the epoch log still knows the repositories of a lost log.
    let expected = if parts.logs.store.has_lost_log() { parts.epochs.repositories() } else { BTreeSet::new() };
    let (name, now) = (parts.name.clone(), parts.now().0);
    let suspects =
        parts.logs.blocking(move |store| survey(store, &name, now, expected)).await.unwrap_or_else(|error| {
            tracing::error!(%error, "the log cannot be searched for replicas in doubt");
            Suspects::default()
        });

    if parts.options.service_life == ServiceLife::Independent {
        for path in &suspects.interrupted {
            parts.service.handlers.may_run(path, true);
        }
    }
    parts.service.handlers.is_surveyed.send_replace(true);
    for repository in suspects.in_doubt {
        parts.checks.add(repository, CheckKind::Confirm);
    }

    for (repository, path) in suspects.written_before_reboot {
        if digests::are_offered(&parts.service, &path).await {
            parts.checks.add(repository, CheckKind::Verify);
        }
    }
    // A routine restart must not pause writes for longer than a sample does.
    let limit = parts.options.sample_timeout;
    for (_, repository, path) in suspects.written_last {
        if !limit.is_zero() && digests::once_reachable(&parts.service, &path, limit).await.is_ok() {
            parts.checks.add(repository, CheckKind::Verify);
        }
    }
}

/// Has the replicas verified whose data was not compared under this installation of the service.
pub(crate) async fn verify_uncompared(parts: Arc<Parts>) {
    let own = parts.installation;
    let find = move |store: &Store| {
        let mut uncompared = Vec::new();
        for path in store.paths()? {
            let path = path?;
            let (head, stored) = store.load(&path)?;
            let claim = stored.durable.fence.filter(|_| stored.history.is_some() && head.compared_in != own);
            uncompared.extend(claim.map(|claim| (claim.repository, path)));
        }
        Ok(uncompared)
    };
    let uncompared = parts.logs.blocking(find).await.unwrap_or_else(|error| {
        tracing::error!(%error, "the log cannot be searched for replicas that were not compared");
        Vec::new()
    });
    for (repository, path) in uncompared {
        if digests::are_offered(&parts.service, &path).await {
            parts.checks.add(repository, CheckKind::Verify);
        }
    }
}

/// The `expected` repositories are in doubt unless they have a log.
fn survey(store: &Store, name: &Storage, now: Duration, mut expected: BTreeSet<RepositoryId>) -> io::Result<Suspects> {
    let mut suspects = Suspects::default();
    for path in store.paths()? {
        let path = path?;
        let (head, stored) = store.load(&path)?;
        let Some(repository) = stored.durable.fence.as_ref().map(|claim| claim.repository) else { continue };
        if stored.history.is_some() {
            expected.remove(&repository);
        }

        let was_busy = stored.has_intent || stored.durable.doubt.is_some();
        let has_rebooted = stored.has_rebooted;
        match (Replica::<()>::open(name.clone(), stored, 0, None).state(), head.changed) {
            (State::Doubtful(_), _) => {
                suspects.in_doubt.push(repository);
                // A position can end its doubt, and says nothing about damage.
                suspects.written_before_reboot.extend(has_rebooted.then(|| (repository, path.clone())));
                suspects.interrupted.extend(was_busy.then_some(path));
            }
            (State::At(_), Some(changed)) if has_rebooted && now.saturating_sub(changed) < WRITE_BACK_MAX => {
                suspects.written_before_reboot.push((repository, path));
            }
            (State::At(_), changed) if head.unsampled_until.is_none_or(|until| until <= now) => {
                suspects.written_last.insert((changed.unwrap_or_default(), repository, path));
                if suspects.written_last.len() > SPOT_CHECKS {
                    suspects.written_last.pop_first();
                }
            }
            _ => {}
        }
    }
    suspects.in_doubt.extend(expected);
    Ok(suspects)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        log::Head,
        protocol::{Claim, Durable, Position},
    };

    #[test]
    fn a_reboot_has_all_recent_writes_verified_and_a_restart_the_last_three() {
        for (boot, expected) in [("same", vec![0, 1, 2]), ("next", Vec::from_iter(0..9))] {
            let directory = tempfile::tempdir().unwrap();
            let store = Store::open(directory.path(), Some("same".to_owned())).unwrap();
            for id in 0..20_u32 {
                let epoch = "1.1".parse().unwrap();
                let fence = Some(Claim { repository: RepositoryId(id.into()), epoch, primary: "g2".parse().ok() });
                let mut head = Head::default();
                head.changed =
                    Some(store.time().unwrap().0 - if id < 6 { Duration::from_millis(1) } else { WRITE_BACK_MAX } * id);
                store.reset(&id.to_string(), &mut head, id.into(), Some(Position { epoch, index: 0, run: 0 })).unwrap();
                store
                    .persist(&id.to_string(), &head, &Durable { fence, is_unsynced: id == 4, ..Durable::default() })
                    .unwrap();
            }
            drop(store);

            let store = Store::open(directory.path(), Some(boot.to_owned())).unwrap();
            let suspects = survey(&store, &"g1".parse().unwrap(), store.time().unwrap().0, BTreeSet::new()).unwrap();
            let last = suspects.written_last.iter().rev().map(|(_, repository, _)| repository.0);
            let found = suspects.written_before_reboot.iter().map(|(repository, _)| repository.0).chain(last);
            assert_eq!(Vec::from_iter(found), expected);
        }
    }
}
