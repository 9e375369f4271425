//! Does in the database what the primary of a sidecar asks for.

use crate::{
    error::Error,
    rules::{
        cache::Freshness,
        election::{ElectionFacts, FailedWrites, Primary, Target, WriteFailure},
        epoch::Generation,
        ids::{NodeId, Storage},
        sidecar::{Claim, HandOver, Order, PROGRAM_FAILED, Reply, Request, RequestKind, Route, hand_over},
    },
    store::ElectionSnapshot,
    supervisor::{
        Supervisor, Written,
        primaries::{Occasion, RunningWrite},
        removal::LOST,
        write_groups::no_outcome,
    },
};
use std::{collections::BTreeSet, time::Duration};

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Returns what the sidecar is told.
    pub(super) async fn carry_out(&self, node: &NodeId, path: &str, request: Request) -> Result<Option<Order>, Error> {
        let Request { claim, id, kind } = request;
        self.ensure_database_current()?;
        let mut read = self.replica_facts(claim.repository).await?;
        if claim.is_forgotten(&read.facts) || matches!(kind, RequestKind::HandOver(_)) {
            // An election needs the votes.
            read = self.repository(&Target::Id(claim.repository)).await?;
        }
        let facts = &read.facts;
        if (&facts.virtual_storage, facts.relative_path.as_str()) != (&node.virtual_storage, path) {
            return Err(Error::RepositoryNotFound);
        }
        if claim.is_forgotten(facts) {
            return self.overrule(node, &claim, read).await;
        }
        if Claim::of(facts).as_ref() != Some(&claim) || !facts.up_to_date().contains(&node.storage) {
            return self.later_election(&claim).await;
        }
        let primary = facts.led_by(node.storage.clone(), Some(claim.epoch));
        match kind {
            RequestKind::InSync => {
                let reply = Reply::InSync(facts.generation.unwrap_or(LOST), facts.up_to_date());
                return Ok(Some(Order::Reply(id, reply)));
            }
            RequestKind::Route(copies) => {
                let version = (facts.era, facts.facts_version);
                let route = Route::new(claim, version, &self.replica_set(facts), copies.into());
                return Ok(Some(Order::Reply(id, Reply::Route(route))));
            }
            RequestKind::Acknowledge(applied, copies) => {
                return Ok(Some(Order::Reply(id, self.change_in_sync(facts, primary, applied, copies).await?)));
            }
            RequestKind::Import { replica, replaces } => {
                if self.replica_set(facts).hosts().any(|host| *host == replica) {
                    let replica = NodeId::new(node.virtual_storage.clone(), replica);
                    self.ensure_may_catch_up(facts, &replica).await?;
                    self.inner.sidecars.order(&replica, path, Order::Import(claim, replaces));
                }
                return Ok(None);
            }
            RequestKind::HandOver(_) if id == PROGRAM_FAILED => self.move_program(read).await?,
            RequestKind::HandOver(wanted) => {
                let proposer = self.voter().ok_or(Error::Stopped)?;
                match hand_over(facts, &read.settings.settings, &proposer, &wanted) {
                    HandOver::Elect => {
                        let occasion = Occasion { why: "handed_over", writes: RunningWrite::Ignore, renews: true };
                        self.change_primary(read, &wanted, primary.epoch, occasion).await?;
                    }
                    HandOver::StepAside => {
                        let behind = facts.generation.map_or(LOST, |latest| Generation(latest.0.saturating_sub(1)));
                        self.generation_set(claim.repository, primary.fence().as_ref(), &node.storage, behind).await?;
                    }
                    HandOver::Wait => return Err(Error::NoPrimary),
                }
            }
            RequestKind::Isolated => {
                let lasting = Duration::from_secs(1);
                let failed = FailedWrites { failure: WriteFailure::Replication, count: 1, lasting };
                if self.replace_failing_primary(&primary, failed).await?.is_none() {
                    return Ok(None);
                }
            }
            RequestKind::Lost => {
                self.generation_set(claim.repository, primary.fence().as_ref(), &node.storage, LOST).await?;
            }
        }
        self.later_election(&claim).await
    }

    /// Gives the recorded primary an epoch above a forgotten one. A router can bring that to the nodes after they were compared with
    /// the database. Without the comparison the election could lose this node's writes.
    async fn overrule(&self, node: &NodeId, forgotten: &Claim, read: ElectionSnapshot) -> Result<Option<Order>, Error> {
        let is_compared = self.inner.shared.comparison.borrow().nodes.contains_key(node);
        if let Some(primary) = read.facts.primary.clone().filter(|_| is_compared) {
            let (epoch, occasion) =
                (read.facts.epoch, Occasion { why: "forgotten", writes: RunningWrite::Ignore, renews: true });
            // If it is unfit, an election is due.
            _ = self.change_primary(read, &primary, epoch, occasion).await;
        }
        self.later_election(forgotten).await
    }

    /// Holds the election if it is due. The old primary's calls wait until it hears of it.
    async fn later_election(&self, known: &Claim) -> Result<Option<Order>, Error> {
        let found = self.lookup(&Target::Id(known.repository), Freshness::Latest).await?;
        let epoch = found.epoch.filter(|epoch| *epoch > known.epoch).ok_or(Error::NoPrimary)?;
        Ok(Some(Order::Fence(Claim { repository: known.repository, epoch, primary: Some(found.storage.clone()) })))
    }

    /// The sidecars themselves record the new generation on their disks.
    async fn change_in_sync(
        &self,
        before: &ElectionFacts,
        primary: Primary,
        applied: BTreeSet<Storage>,
        copies: Option<u32>,
    ) -> Result<Reply, Error> {
        let write = Written { primary, applied, copies };
        let stored = self.applied(&write)?;
        let done = self.store_writes(std::slice::from_ref(&stored)).await?.pop().ok_or_else(no_outcome)?;
        if matches!(done, Err(Error::TooFewCopies { .. })) {
            self.restore_write_quorum(&write.primary);
        }
        let generation = done?.generation;
        self.read_elsewhere(&write);
        let reply = |facts: &ElectionFacts, in_sync| Reply::Acknowledged {
            generation,
            in_sync,
            copies: self.replica_set(facts).needed(copies.into()) as usize,
        };
        // If all that applied the write were in sync, and no other write came in between, they are the new set.
        let is_next = before.generation.and_then(|last| last.0.checked_add(1)) == Some(generation.0);
        let none_was_ahead = before.replicas.iter().all(|replica| replica.generation < generation);
        if is_next && none_was_ahead && write.applied.is_subset(&before.up_to_date()) {
            return Ok(reply(before, write.applied));
        }
        // A replica that has reached this generation since has joined the primary after it asked, and stays a member anyway.
        let facts = self.replica_facts(stored.repository).await?.facts;
        let having = facts.replicas.iter().filter(|replica| replica.generation >= generation);
        let in_sync: BTreeSet<Storage> = having.map(|replica| replica.storage.clone()).collect();
        if !in_sync.contains(&write.primary.storage) {
            return Err(Error::Contended);
        }
        Ok(reply(&facts, in_sync))
    }
}
