//! Detection and repair of a stale database: a restored backup that knows less than its nodes.

use super::Supervisor;
use crate::{
    error::Error,
    rules::{
        cache::replicas::Scope,
        epoch::{
            Era, Given,
            forgotten::DatabaseComparison,
            reports::{Reported, StaleDatabase},
        },
    },
    telemetry,
};
use std::sync::Arc;
use tokio::time::timeout;

/// Maximum number of characters of the reason that are stored.
const REASON_CHARS_MAX: usize = 500;

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// What the nodes know and the database does not, if the database is stale because an older backup was restored.
    /// Until [`Supervisor::repair`] no primary is elected and no write is acknowledged ([`Error::DatabaseBehind`]), and
    /// lookups return [`Source::Behind`](crate::rules::cache::lookup::Source::Behind). `None`: not known to be stale.
    #[must_use]
    pub fn stale_database(&self) -> Option<StaleDatabase> {
        self.inner.shared.behind.borrow().clone()
    }

    /// Returns which nodes were asked whether the database has forgotten acknowledged writes or elections, as after the
    /// restore of an older backup, and what was found. A node that was not up since, or that keeps no records, may know
    /// more.
    #[doc(hidden)]
    #[must_use]
    pub fn database_comparison(&self) -> DatabaseComparison {
        self.inner.shared.comparison.borrow().clone()
    }

    /// The highest epoch that a node of this cluster has reported to this supervisor. `None`: no node has a fence, or
    /// none has accepted an epoch yet.
    #[doc(hidden)]
    #[must_use]
    pub fn reported(&self) -> Option<Reported> {
        self.inner.shared.reported.borrow().clone()
    }

    /// Starts a new era and returns it. With this an operator confirms that this database is to be used, although it
    /// may know less than its nodes. `why` is stored in the table `eras` with this supervisor's name, up to 500
    /// characters in total.
    ///
    /// Later epochs are higher than all epochs that were recorded in this database or reported to this supervisor. So
    /// elections and writes continue, on every supervisor within a second. Recorded primaries and their epochs stay. A
    /// node that knows a later epoch keeps refusing the recorded primary, until [`Supervisor::authoritative_set`]
    /// selects the valid replica. All cached primaries are dropped.
    ///
    /// Only needed if the database is stale, but always allowed, because nodes that are down or have no fence cannot
    /// report it. Of several concurrent calls one starts the era, and all return it. Errors: those of lookups for a
    /// supervisor that has ended; [`Error::StoreUnavailable`] and [`Error::Timeout`], after which the era may have
    /// started. Repeating the call is safe, because an additional era does no harm.
    pub async fn repair(&self, why: &str) -> Result<Era, Error> {
        if let Some(end) = self.ended() {
            return Err(end);
        }
        let Some(_inside) = self.inner.gate.enter() else { return Err(Error::Stopped) };
        let (store, shared) = (&self.inner.store, &self.inner.shared);
        let given = self.within(store.epochs_given()).await?;
        let reported = self.reported().map(|reported| reported.epoch);
        let why: String = format!("repair by {}: {why}", self.inner.name).chars().take(REASON_CHARS_MAX).collect();
        let era = self.within(store.era_raise(given.era, reported, &why)).await?;
        telemetry::era_raised(given, era, &why);
        self.inner.primaries.forget([Scope::Everything]);
        let mut stale_database = shared.behind.subscribe();
        shared.repaired.notify_one();
        // Later lookups must not see the old state. A timeout here is not an error.
        let _ = timeout(self.inner.request_timeout, stale_database.wait_for(Option::is_none)).await;
        Ok(era)
    }

    /// Reads the last epoch that the database has issued, and publishes its era.
    pub(super) async fn epochs_given(&self) -> Result<Given, Error> {
        let given = self.within(self.inner.store.epochs_given()).await?;
        self.inner.shared.era.send_if_modified(|known| known.replace(given.era) != Some(given.era));
        Ok(given)
    }

    /// Waits until the database was compared with all epochs reported so far, and with the records of all nodes that are
    /// up.
    pub(super) async fn epochs_compared(&self) {
        let shared = Arc::clone(&self.inner.shared);
        let (mut reached, mut stale_database) = (shared.reached.subscribe(), shared.behind.subscribe());
        let done = |reached: &Option<crate::rules::epoch::Epoch>| {
            let reported = shared.reported.borrow().as_ref().map(|reported| reported.epoch);
            *reached >= reported
        };
        tokio::select! {
            _ = reached.wait_for(done) => {}
            _ = stale_database.wait_for(Option::is_some) => {}
        }
        let is_complete = |compared: &DatabaseComparison| {
            let is_done = |node| shared.epoch_logs.of(node).is_none() || compared.nodes.contains_key(node);
            shared.local.borrow().iter().all(is_done)
        };
        let _ = shared.comparison.subscribe().wait_for(is_complete).await;
    }
}
