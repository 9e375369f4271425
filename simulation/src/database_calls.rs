//! Checks what a supervisor asks of the database: each election at the moment of its commit, and that no loop runs without a pause.

use crate::{network::Process, node::lock, records::Records};
use futures_util::future::BoxFuture;
use quorate::{
    rules::{
        election::{ElectionFacts, Target},
        ids::RepositoryId,
    },
    store::{
        ElectionStore as _, StoreErrorKind, StoreOp,
        memory::{MemoryStore, Passing, StoreLink},
        placement::PlacementStore as _,
    },
};
use std::{
    future::pending,
    sync::{Arc, Mutex},
};
use tokio::time::Instant;

/// Maximum number of calls of one supervisor while no time passes. A loop without a pause would stop the simulated clock for ever.
const CALLS_AT_ONCE: usize = 20_000;

/// A supervisor's connection to the database. No other task runs between the arrival of a call and the begin of its answer.
pub(crate) struct CheckedLink {
    pub(crate) process: Process,
    pub(crate) database: Arc<MemoryStore>,
    pub(crate) repositories: Arc<[(String, RepositoryId)]>,
    pub(crate) records: Records,
    /// The repositories as they were when the last election arrived.
    pub(crate) before: Mutex<Vec<ElectionFacts>>,
    /// The time of the last call, and the number of calls at that time.
    pub(crate) calls: Mutex<(Instant, usize)>,
}

impl CheckedLink {
    /// Counts a call, and returns how many there were since time has passed.
    fn count_call(&self) -> usize {
        let (mut calls, now) = (lock(&self.calls), Instant::now());
        *calls = (now, if calls.0 == now { calls.1 + 1 } else { 1 });
        calls.1
    }

    async fn facts(&self) -> Result<Vec<ElectionFacts>, StoreErrorKind> {
        let mut all = Vec::new();
        for (_, repository) in self.repositories.iter() {
            let read = self.database.election_facts(&Target::Id(*repository)).await;
            all.push(read.ok().flatten().ok_or(StoreErrorKind::Other)?.facts);
        }
        Ok(all)
    }

    async fn note_moves_back(&self) {
        for stored in self.database.moves_next(None, u32::MAX).await.unwrap_or_default() {
            if let Some(to) = stored.planned.to.filter(|_| stored.has_deletion) {
                self.records.reclaims(stored.planned.repository, to.to_string());
            }
        }
    }

    fn check_election(&self, before: &ElectionFacts, after: &ElectionFacts) {
        if (&before.primary, before.epoch) == (&after.primary, after.epoch) {
            return;
        }
        let repository = after.repository;
        if after.epoch <= before.epoch {
            self.records.broken(format_args!("an election has not raised the epoch of repository {repository}"));
        }
        let Some(elected) = &after.primary else { return };
        if before.primary.is_some() {
            self.records.count("changes of the primary");
        }
        let replica = after.replicas.iter().find(|replica| replica.storage == *elected);
        if replica.is_none_or(|replica| Some(replica.generation) != after.generation) {
            self.records.broken(format_args!("{elected} is outdated, and was elected for repository {repository}"));
        }
    }
}

impl StoreLink for CheckedLink {
    fn pass(&self, op: StoreOp, what: Passing) -> BoxFuture<'_, Result<(), StoreErrorKind>> {
        if what == Passing::Call && self.count_call() > CALLS_AT_ONCE {
            self.records
                .broken(format_args!("{} calls the database without a pause, last for {op:?}", self.process.machine));
            return Box::pin(pending());
        }
        let passed = StoreLink::pass(&self.process, op, what);
        if op == StoreOp::Moves && what == Passing::Answer {
            return Box::pin(tokio::task::unconstrained(async move {
                self.note_moves_back().await;
                passed.await
            }));
        }
        if !matches!(op, StoreOp::PrimaryCas | StoreOp::SettleCas) {
            return passed;
        }
        // Otherwise tokio would run other tasks now and then.
        Box::pin(tokio::task::unconstrained(async move {
            if what == Passing::Answer {
                let after = self.facts().await?;
                lock(&self.before).iter().zip(&after).for_each(|(before, after)| self.check_election(before, after));
                return passed.await;
            }
            passed.await?;
            let before = self.facts().await?;
            *lock(&self.before) = before;
            Ok(())
        }))
    }
}
