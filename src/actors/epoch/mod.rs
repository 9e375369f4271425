//! Detects a stale database: one that last issued a lower epoch than nodes report. Also restores what a replaced database
//! has forgotten, records the nodes' epoch logs, and logs database servers that are out of date.
//!
//! The rules are in [`EpochReports`]. Probes write the reported epochs into [`SharedState::reported`], and the result
//! is published in [`SharedState::behind`], which electors check. The database is queried only when a report exceeds
//! what is known of it.

mod comparison;
mod logs;
mod servers;

use super::{cache::replicas::FeedStatus, shared_state::SharedState};
use crate::{
    rules::epoch::{
        Given,
        reports::{EpochReports, Next},
    },
    store::{HealthStore, StoreError, StoreErrorKind, StoreOp},
    telemetry::{self, Meter},
};
use actix::prelude::*;
use comparison::Comparison;
use logs::LogKeeper;
use std::{
    collections::BTreeMap,
    future::{Future, pending},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// The parts a [`StaleDatabaseDetector`] is built from.
#[derive(Clone)]
pub struct StaleDatabaseDetectorConfig {
    /// The database.
    pub store: Arc<dyn HealthStore>,
    /// Source of the reports, and where the result is published.
    pub cells: Arc<SharedState>,
    /// Maximum time for one database call.
    pub timeout: Duration,
    /// Receives the metrics.
    pub meter: Meter,
}

debug_fields!(StaleDatabaseDetectorConfig { timeout });

/// The actor that detects a stale database. It receives no messages.
#[derive(Debug)]
pub struct StaleDatabaseDetector {
    config: StaleDatabaseDetectorConfig,
    has_common_primaries: bool,
    feed: Option<watch::Receiver<FeedStatus>>,
}

impl StaleDatabaseDetector {
    /// An actor that continues from the published state.
    #[must_use]
    pub fn new(config: StaleDatabaseDetectorConfig) -> Self {
        Self { config, has_common_primaries: false, feed: None }
    }

    /// Sets whether all repositories of a virtual storage have the same primary. Nodes are then not asked for elections
    /// that the database has forgotten.
    #[must_use]
    pub(crate) fn with_common_primaries(self, has_common_primaries: bool) -> Self {
        Self { has_common_primaries, ..self }
    }

    /// Sets where to learn that the database was connected again. Another server may answer since, even if no call has failed.
    #[must_use]
    pub(crate) fn with_feed(self, feed: Option<watch::Receiver<FeedStatus>>) -> Self {
        Self { feed, ..self }
    }
}

impl Actor for StaleDatabaseDetector {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Context<Self>) {
        let config = self.config.clone();
        let records = LogKeeper {
            store: Arc::clone(&config.store),
            logs: config.cells.epoch_logs.clone(),
            limit: config.timeout,
            meter: config.meter.clone(),
        };
        let comparison = Comparison::new(
            Arc::clone(&config.store),
            Arc::clone(&config.cells),
            config.timeout,
            self.has_common_primaries,
        );
        let connection = Connection { status: self.feed.clone(), was_up: false };
        ctx.spawn(async move { config.keep(comparison, connection).await }.into_actor(self));
        ctx.spawn(records.keep().into_actor(self));
        let (store, shared) = (Arc::clone(&self.config.store), Arc::clone(&self.config.cells));
        ctx.spawn(servers::log_outdated(store, shared).into_actor(self));
    }
}

impl StaleDatabaseDetectorConfig {
    async fn keep(&self, mut comparison: Comparison, mut connection: Connection) {
        let shared = &self.cells;
        // The first node to answer may be an outdated one, and its records alone would make it the only up-to-date one.
        let _ = shared.unprobed.subscribe().wait_for(|nodes| nodes.is_empty()).await;
        let mut reports = EpochReports::resume(shared.behind.borrow().clone());
        self.meter.stale_database(reports.stale_database().is_some());
        let (mut reported, mut voter) = (shared.reported.subscribe(), shared.voter.subscribe());
        let (mut complaint, mut local) = (shared.complaint.subscribe(), shared.local.subscribe());
        let mut consensus = shared.consensus.subscribe();
        // A new era raises the revision of the settings.
        let mut settings = shared.settings.subscribe();
        let mut era = shared.era.subscribe();
        let (mut registered, mut away) = (None, false);
        loop {
            let incarnation = voter.borrow_and_update().as_ref().map(|voter| voter.incarnation);
            let silent = complaint.borrow_and_update().is_some();
            // The first registration is no sign of another database: what was compared before it still holds.
            let is_new = registered.is_some() && incarnation.is_some() && incarnation != registered;
            registered = incarnation.or(registered);
            if connection.is_new() || is_new || (away && !silent) {
                // A backup may have been restored without a new era.
                shared.compared_in.send_modify(BTreeMap::clear);
                settings.mark_changed();
            }
            let is_another_era = comparison.is_of_another_era(*era.borrow_and_update());
            if is_another_era || settings.has_changed().unwrap_or(false) {
                reports.forget();
                comparison.forget();
            }
            settings.mark_unchanged();
            local.mark_unchanged();
            away = silent;
            reports.observe(reported.borrow_and_update().as_ref());
            let next = match comparison.due() {
                // Without a registration the database may be down.
                Some(after) if incarnation.is_some() && !silent => Next::Read { after },
                Some(_) | None => reports.next(),
            };
            match next {
                // The senders live as long as `SharedState`.
                Next::Rest => tokio::select! {
                    _ = reported.changed() => {}
                    _ = voter.changed() => {}
                    _ = complaint.changed() => {}
                    _ = local.changed() => {}
                    _ = consensus.changed() => {}
                    _ = era.changed() => {}
                    _ = settings.changed() => settings.mark_changed(),
                    () = connection.changed() => {}
                },
                Next::Read { after } => {
                    // A repair by this supervisor ends the pause.
                    tokio::select! {
                        () = sleep(after) => {}
                        () = shared.repaired.notified() => {}
                    }
                    // Include the reports that arrived during the pause.
                    reports.observe(reported.borrow_and_update().as_ref());
                    self.read(&mut reports, &mut comparison).await;
                }
            }
        }
    }

    async fn read(&self, reports: &mut EpochReports, comparison: &mut Comparison) {
        let given: Option<Given> = within(self.timeout, StoreOp::EpochsGiven, self.store.epochs_given()).await;
        let mut has_changed = false;
        // Before the database counts as complete again after a repair.
        match given {
            None => comparison.postpone(),
            Some(given) => {
                self.cells.era.send_replace(Some(given.era));
                if let Some(reported) = comparison.run(given).await {
                    has_changed = reports.miss(reported, given);
                }
            }
        }
        if reports.read(given) || has_changed {
            telemetry::stale_database(reports.stale_database());
            self.meter.stale_database(reports.stale_database().is_some());
            self.cells.behind.send_replace(reports.stale_database().cloned());
        }
        self.cells.reached.send_if_modified(|reached| {
            let now = reports.reached();
            std::mem::replace(reached, now) != now
        });
    }
}

/// The connection for notifications.
struct Connection {
    status: Option<watch::Receiver<FeedStatus>>,
    was_up: bool,
}

impl Connection {
    /// Whether the database was connected again since the last call. The first connection does not count.
    fn is_new(&mut self) -> bool {
        let Some(status) = self.status.as_mut().filter(|status| status.has_changed().unwrap_or(false)) else {
            return false;
        };
        let is_up = !matches!(*status.borrow_and_update(), FeedStatus::Deaf { .. });
        is_up && std::mem::replace(&mut self.was_up, true)
    }

    async fn changed(&mut self) {
        if let Some(status) = &mut self.status
            && let Ok(()) = status.changed().await
        {
            return status.mark_changed();
        }
        pending().await
    }
}

/// The answer of the database. Errors are logged and return `None`.
async fn within<T>(limit: Duration, op: StoreOp, answer: impl Future<Output = Result<T, StoreError>>) -> Option<T> {
    let answer = timeout(limit, answer).await;
    let answer = answer.unwrap_or_else(|elapsed| Err(StoreError::with_source(op, StoreErrorKind::Timeout, elapsed)));
    answer.inspect_err(telemetry::store_failed).ok()
}
