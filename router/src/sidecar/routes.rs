//! Where a call to sidecars goes. They check a route themselves, so an outdated one does no harm: the router keeps the last one of each
//! repository, and uses it for as long as the database is down.

use super::paths::{check_new_path, paths_reach_commands};
use crate::{
    call::{Call, Failed, context::Calls},
    decision::Failure,
    metadata::{READ_KEY, encoded},
    refusal,
};
use futures_util::FutureExt as _;
use http::HeaderValue;
use quorate::{
    Error,
    fencing::FenceRefusal,
    rules::{
        cache::lookup::Freshness,
        election::{Primary, Target},
        ids::{NodeId, RepositoryId},
        load::{Queue, Tenant},
        sidecar::{ProgramState, Route},
    },
    transport::Limiter,
};
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

/// How long a call waits for the database if there is a last route.
const PATIENCE: Duration = Duration::from_millis(50);
/// The pause between two renewals of the routes of programs. Most are answered from the supervisor's caches.
const PREFETCH_INTERVAL: Duration = Duration::from_secs(1);
/// The number of routes that are kept even if `feed.entries` is lower.
const KEPT_MIN: usize = 100_000;

/// A route, with what a call needs of it.
pub(crate) struct SidecarRoute {
    pub(super) primary: Arc<Primary>,
    route: Route,
    pub(super) header: HeaderValue,
    /// Whether the primary has confirmed a call with it.
    pub(super) is_confirmed: AtomicBool,
    /// That of the primary's node.
    pub(super) limiter: Arc<Limiter>,
    /// The number of calls that the limiter has refused, until the sidecar is told.
    pub(super) refused: AtomicU64,
    /// Whether a lookup of its successor has outlasted [`PATIENCE`], and still runs.
    is_lookup_late: AtomicBool,
}

impl SidecarRoute {
    fn new(primary: Arc<Primary>, route: Route, limiter: Arc<Limiter>) -> Arc<Self> {
        let header = encoded(&serde_json::to_string(&route).unwrap_or_default());
        Arc::new(Self {
            primary,
            route,
            header,
            is_confirmed: AtomicBool::new(false),
            limiter,
            refused: AtomicU64::new(0),
            is_lookup_late: AtomicBool::new(false),
        })
    }

    /// Lets a late lookup go on without its call, so that a slow database is heard in the end.
    fn finish_lookup(self: &Arc<Self>, lookup: impl Future + Send + 'static) {
        let route = Arc::clone(self);
        route.is_lookup_late.store(true, Ordering::Relaxed);
        tokio::spawn(async move {
            lookup.await;
            route.is_lookup_late.store(false, Ordering::Relaxed);
        });
    }

    pub(super) fn repository(&self) -> RepositoryId {
        self.route.claim.repository
    }

    pub(super) fn tenant(&self) -> Tenant {
        Tenant::Repository(self.repository().0.unsigned_abs())
    }

    pub(super) fn node(&self) -> NodeId {
        NodeId::new(self.primary.virtual_storage.clone(), self.primary.storage.clone())
    }
}

#[derive(Default)]
pub(crate) struct RouteCache {
    routes: Mutex<HashMap<Target, Arc<SidecarRoute>>>,
    limiters: Mutex<HashMap<NodeId, Arc<Limiter>>>,
}

impl RouteCache {
    fn all(&self) -> MutexGuard<'_, HashMap<Target, Arc<SidecarRoute>>> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all().is_empty()
    }

    /// Whether a call by the last route could not meet its deadline. It is then counted as refused.
    pub(crate) fn refuses(&self, target: &Target, method: &str, deadline: Option<Instant>) -> bool {
        let last = self.all().get(target).cloned();
        let Some(route) = last.filter(|route| route.limiter.refuses(route.tenant(), method, deadline)) else {
            return false;
        };
        route.refused.fetch_add(1, Ordering::Relaxed);
        true
    }

    fn keep(&self, target: &Target, primary: Arc<Primary>, route: Route, limit: usize) -> Arc<SidecarRoute> {
        let mut all = self.all();
        let is_later =
            |last: &Route| last.claim.repository == route.claim.repository && last.claim.is_after(&route.claim);
        if let Some(last) = all.get(target).filter(|last| last.route == route || is_later(&last.route)) {
            return Arc::clone(last);
        }
        if all.len() >= limit.max(KEPT_MIN) {
            let mut count = 0_u8;
            all.retain(|_, _| {
                count = count.wrapping_add(1);
                !count.is_multiple_of(8)
            });
        }
        let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
        let mut limiters = self.limiters.lock().unwrap_or_else(PoisonError::into_inner);
        let limiter = limiters.entry(node).or_insert_with(|| Arc::new(Limiter::new(Queue::of_node())));
        let new = SidecarRoute::new(primary, route, Arc::clone(limiter));
        all.insert(target.clone(), Arc::clone(&new));
        new
    }

    /// Takes the later primary that a refusal names, which this router may not hear of from the database.
    pub(super) fn follow(&self, target: &Target, refused: &SidecarRoute, status: &Status) {
        if let Some(FenceRefusal::StaleEpoch { current, primary: storage, .. }) = FenceRefusal::from_status(status) {
            let mut route = refused.route.clone();
            (route.claim.epoch, route.claim.primary) = (current, Some(storage.clone()));
            let primary = Primary { storage, epoch: Some(current), ..Primary::clone(&refused.primary) };
            self.keep(target, Arc::new(primary), route, usize::MAX);
        }
    }
}

/// Whether a lookup has failed for lack of the database, not because of what that says.
fn is_outage(error: &Error) -> bool {
    matches!(error, Error::StoreUnavailable(_) | Error::Timeout(_) | Error::Busy | Error::Stopped)
}

/// Finds the routes for the calls of one thread.
pub(crate) struct Routes {
    pub(crate) calls: Arc<Calls>,
    pub(crate) cache: Arc<RouteCache>,
}

impl Routes {
    /// Whether a write may create its repository.
    pub(crate) fn check_path(&self, call: &Call) -> Result<(), Failed> {
        if self.calls.options.create_unsafe_paths {
            return Ok(());
        }
        let (Err(why), Target::Path(of, _)) = (check_new_path(&call.path), &call.target) else { return Ok(()) };
        match paths_reach_commands(&self.calls.supervisor, of) {
            Some(false) => Ok(()),
            Some(true) => Err(Failed::new(Failure::Final, refusal::invalid(why))),
            None => Err(Failed::new(Failure::Refused, Status::unavailable("no sidecar has reported yet"))),
        }
    }

    /// `None`: the repository's primary is no sidecar.
    pub(crate) async fn find(
        self: &Arc<Self>,
        call: &Call,
        creates: bool,
    ) -> Result<Option<Arc<SidecarRoute>>, Failed> {
        if !matches!(&call.target, Target::Path(of, _) if self.calls.supervisor.has_sidecars(of)) {
            return Ok(None);
        }
        if let Some(stale) = self.calls.supervisor.stale_database() {
            return Err(Failed::of(&Error::DatabaseBehind(stale), &call.path));
        }
        let last = self.cache.all().get(&call.target).cloned().filter(|last| !self.calls.nodes.is_down(&last.node()));
        // A slow database gets one lookup of a repository at a time.
        let is_late = last.as_ref().is_some_and(|last| last.is_lookup_late.load(Ordering::Relaxed));
        if is_late || (last.is_some() && self.calls.supervisor.database_error().is_some()) {
            return Ok(last);
        }
        let may_create = creates && check_new_path(&call.path).is_ok();
        let mut current = Box::pin(Arc::clone(self).current_route(call.target.clone(), may_create));
        let mut found = match ((&mut current).now_or_never(), &last) {
            (Some(found), _) => found,
            (None, None) => current.await,
            (None, Some(last)) => timeout(PATIENCE, &mut current).await.unwrap_or_else(|_| {
                last.finish_lookup(current);
                Ok(Some(Arc::clone(last)))
            }),
        };
        // Only now, because reading the sidecars' reports is too slow for each write.
        if creates && !may_create && matches!(found, Err(Error::RepositoryNotFound)) {
            self.check_path(call)?;
            found = Box::pin(Arc::clone(self).current_route(call.target.clone(), creates)).await;
        }
        match found {
            Ok(found) => Ok(found),
            Err(error) if is_outage(&error) && last.is_some() => Ok(last),
            Err(error @ Error::NoWriteQuorum { .. }) if !call.is_for_program => {
                let why = format!("{error}; so does a read from sidecars, except with `{READ_KEY}: replica`");
                Err(Failed { status: Status::unavailable(why), ..Failed::of(&error, &call.path) })
            }
            Err(error) => Err(self.calls.without_fit_primary(call, &error).await),
        }
    }

    /// Keeps the routes of running programs, so that a router which has had no call for one can serve it without the database.
    pub(crate) async fn prefetch(self: Arc<Self>) {
        let supervisor = &self.calls.supervisor;
        loop {
            sleep(PREFETCH_INTERVAL).await;
            if !supervisor.config().virtual_storages.iter().any(|of| supervisor.replicates_files(&of.name)) {
                continue;
            }
            for (node, details) in supervisor.sidecar_details() {
                let runs = details.programs.into_iter().flat_map(|programs| programs.runs);
                for path in
                    runs.filter(|run| run.state == ProgramState::Running).filter_map(|run| run.path.parse().ok())
                {
                    if supervisor.database_error().is_none() {
                        // The last route stays, and a call would report the error.
                        _ = Arc::clone(&self)
                            .current_route(Target::Path(node.virtual_storage.clone(), path), false)
                            .await;
                    }
                }
            }
        }
    }

    async fn current_route(self: Arc<Self>, target: Target, creates: bool) -> Result<Option<Arc<SidecarRoute>>, Error> {
        let supervisor = &self.calls.supervisor;
        let mut found = supervisor.lookup(&target, Freshness::Cached).await;
        if matches!(found, Err(Error::RepositoryNotFound)) {
            self.cache.all().remove(&target);
            if creates {
                self.calls.creations.create(&target).await?;
                found = supervisor.lookup(&target, Freshness::Cached).await;
            }
        }
        let primary = found?.primary;
        if !supervisor.is_sidecar(&NodeId::new(primary.virtual_storage.clone(), primary.storage.clone())) {
            return Ok(None);
        }
        let route = supervisor.sidecar_route(&primary, self.calls.options.copies.into()).await?;
        Ok(Some(self.cache.keep(&target, primary, route, supervisor.config().feed.entries as usize)))
    }
}
