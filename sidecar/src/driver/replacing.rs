//! Carries out the effects by which a replica's data goes, and those that the protocol demands before.

use super::{Driver, mailbox::Event};
use crate::{
    payload::{Payload, ServiceVersion},
    peers::handshake,
    protocol::{self, Claim, Doubt, Extent, Input, Kept, Replica, Risk, State, Survivor, blame::Failure},
    reports::progress::Activity,
    service::succeeds,
    snapshot::{self, Fetched, Replaced, kept},
};
use quorate::rules::{ids::RepositoryId, sidecar::Condition};
use std::{io, sync::Arc};
use tokio::{sync::oneshot, task::AbortHandle};

pub(super) enum Snapshot {
    Fetching(AbortHandle),
    Arrived(Box<Fetched>),
}

impl Driver {
    /// Returns the result if that is known at once.
    pub(super) fn fetch(&mut self, ticket: u64, claim: Claim, state: State) -> Option<Input<Payload>> {
        let Some(attempt) = self.begin_snapshot(ticket, &claim, state) else {
            return Some(Input::Snapshot(ticket, None));
        };
        let transfers = Arc::clone(&self.parts.transfers);
        let path = Arc::clone(&self.path);
        let mailbox = self.mailbox.clone();
        let fetching = self.fetches.spawn(async move {
            let fetched = snapshot::fetch(&transfers, &path, claim, attempt).await;
            mailbox.post(Event::Fetched(ticket, fetched.map(Box::new)));
        });
        self.snapshots.insert(ticket, Snapshot::Fetching(fetching));
        None
    }

    /// `None`: the snapshot was dropped meanwhile.
    pub(super) fn fetched(&mut self, ticket: u64, fetched: Option<Box<Fetched>>) -> Option<protocol::Event<Payload>> {
        while self.fetches.try_join_next().is_some() {}
        self.snapshots.remove(&ticket)?;
        let Some(mut fetched) = fetched else { return Some(Input::Snapshot(ticket, None).into()) };
        let head = &mut fetched.head;
        let mut survivor =
            head.survivor.take().unwrap_or_else(|| Survivor::of_former(head.header.position, head.replaces_writes));
        if head.service_version != ServiceVersion::own(&self.parts.options) {
            // No digest can show that the import has worked.
            head.digest = None;
            survivor.mark_unverified();
        }
        let event = protocol::Event::Snapshot(ticket, head.header, Box::new(survivor));
        self.snapshots.insert(ticket, Snapshot::Arrived(fetched));
        Some(event)
    }

    pub(super) async fn drop_snapshot(&mut self, ticket: u64) -> io::Result<()> {
        self.end_snapshot(ticket, None);
        if let Some(Snapshot::Fetching(fetching)) = self.snapshots.remove(&ticket) {
            fetching.abort();
        }
        self.log.alone(move |store, _, _| store.discard_responses(ticket)).await
    }

    pub(super) fn ask_survivor(&mut self, ticket: u64, claim: Claim) {
        while self.fetches.try_join_next().is_some() {}
        let peers = Arc::clone(&self.parts.peers);
        let path = Arc::clone(&self.path);
        let mailbox = self.mailbox.clone();
        self.fetches.spawn(async move {
            let survivor = handshake::ask_survivor(&peers, &path, &claim).await.unwrap_or_else(|error| {
                tracing::info!(%error, path = &*path, "a deletion waits, because the primary does not say what it has");
                None
            });
            mailbox.post(Event::Done(protocol::Event::Survivor(ticket, survivor.map(Box::new))));
        });
    }

    /// Responds to another node's [`Driver::ask_survivor`].
    pub(super) fn describe(
        &self,
        replica: &Replica<Payload>,
        repository: RepositoryId,
        told: oneshot::Sender<Survivor>,
    ) {
        let is_asked_for = self.durable.fence.as_ref().is_some_and(|claim| claim.repository == repository);
        if let Some(survivor) = replica.survivor().filter(|_| is_asked_for) {
            _ = told.send(survivor);
        }
    }

    pub(super) fn keep(&mut self, ticket: u64, risk: Risk) {
        let snapshot = match self.snapshots.get(&ticket) {
            Some(Snapshot::Arrived(fetched)) => Some((fetched.head.clone(), fetched.attempt.clone())),
            _ => None,
        };
        let parts = Arc::clone(&self.parts);
        let path = Arc::clone(&self.path);
        // A lost log has no number.
        let log = if self.log.head.log == 0 { ticket } else { self.log.head.log };
        self.in_service = Some(Activity::in_service("export"));
        self.work.spawn(async move {
            let transfers = &parts.transfers;
            if let Some((head, _)) = &snapshot
                && snapshot::has_data_of(transfers, &path, head).await
            {
                return protocol::Event::Kept(Kept::Equal);
            }
            let Err((kept, why)) = kept::keep(transfers, &path, log, risk).await else {
                return protocol::Event::Kept(Kept::Stored);
            };
            if risk.is_covered_by(kept) {
                return protocol::Event::Kept(kept);
            }
            tracing::error!(path = &*path, why, "no copy of this replica can be kept");
            parts.findings.set(&path, &parts.name, Condition::Failing(why.clone()));
            if let Some((_, attempt)) = &snapshot {
                transfers.attempts.add_failure(&path, attempt, Failure::Target(why));
            }
            protocol::Event::Kept(kept)
        });
    }

    /// Returns the result if that is known at once.
    pub(super) fn import(&mut self, ticket: u64) -> Option<Input<Payload>> {
        let Some(Snapshot::Arrived(stream)) = self.snapshots.remove(&ticket) else {
            return Some(Input::Imported(false));
        };
        self.snapshot_version = stream.head.service_version;
        let head = &self.log.head;
        let replaced = match self.durable.doubt {
            // No second copy is needed, and nothing of this data is trusted.
            _ if head.provenance.as_ref().is_some_and(|own| own.is_kept || own.has_lost_log) => Replaced::Other,
            _ if stream.head.replaces_writes => Replaced::Outvoted(head.log),
            Some(Doubt::Outvoted) if !head.has_lost_settlement => Replaced::Outvoted(head.log),
            Some(Doubt::Diverged) if head.has_other_digest => Replaced::Outvoted(head.log),
            Some(Doubt::Uncertain) if head.extent < Some(Extent::Data) => Replaced::Uncertain,
            _ => Replaced::Other,
        };
        let transfers = Arc::clone(&self.parts.transfers);
        let path = Arc::clone(&self.path);
        self.work.spawn(async move { snapshot::import(&transfers, &path, ticket, *stream, replaced).await });
        None
    }

    pub(super) async fn remove(&mut self) -> io::Result<()> {
        self.in_service = Some(Activity::in_service("deletion"));
        self.log.head.left_over = None;
        self.log.head.has_data = false;
        self.log.alone(|store, path, head| store.purge(path, head)).await?;

        let is_removed = self.durable.fence.as_ref().is_some_and(|claim| claim.primary.is_none());
        let parts = Arc::clone(&self.parts);
        let path = Arc::clone(&self.path);
        self.work.spawn(async move {
            let removal = async {
                kept::erase(&parts.transfers, &path, is_removed).await?;
                parts.service.snapshots.remove(&path).await
            };
            Input::Removed(succeeds(&parts.service, &path, "removal", removal).await).into()
        });
        Ok(())
    }
}
