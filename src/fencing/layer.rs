//! The tower layer in front of a storage node's services.

use super::{
    guard::{EpochGuard, bounded},
    hold::{Held, Holds},
    metadata::{Claim, InvalidMetadata, TOKEN_KEY, declared_kind},
    refusal::{FenceRefusal, refused},
    server::{FenceReporter, FenceServer, Prepare, Start},
    store::{EpochStore, Observed},
    token::{TokenCheck, TokenRefusal},
};
use crate::{
    rules::{health::error_tracker::Traffic, ids::Storage},
    transport::{ByName, MethodClassifier},
};
use futures_util::future::BoxFuture;
use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
    time::Duration,
};
use tonic::{Code, Status};

/// Prefixes of paths that need no epoch: health checks run before any epoch is known, reflection changes nothing, and
/// supervisors read the fence's report to learn the epochs.
pub const EXEMPT: [&str; 3] = ["/grpc.health.v1.Health/", "/grpc.reflection.v1", "/quorate.fence.v1.Fence/Report"];

/// The fence's own service, whose calls are never held back.
const OWN: &str = "/quorate.fence.v1.Fence/";
/// The service that copies replicas. A copy is no write that could wait for its own end.
const NODE: &str = "/quorate.node.v1.Node/";
/// Its only method that is a write.
const RECONCILE: &str = "/quorate.node.v1.Node/Reconcile";

/// How long a call may wait for the epoch store: far longer than an fsync, far shorter than a client waits.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// How calls without an epoch are handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FenceMode {
    /// Calls without an epoch are refused.
    #[default]
    Required,
    /// Calls without an epoch pass, without a guard. Use it only while clients are being changed to send epochs. An
    /// epoch that is present is still checked, and an unreadable one is refused.
    Optional,
}

/// Puts a fence in front of services.
#[derive(Clone)]
pub struct FenceLayer {
    fence: Arc<Fence>,
}

#[derive(Clone)]
struct Fence {
    me: Storage,
    start: Arc<Start>,
    store: Arc<dyn EpochStore>,
    mode: FenceMode,
    exempt: Vec<String>,
    timeout: Duration,
    holds: Arc<Holds>,
    classifier: Arc<dyn MethodClassifier>,
    token: Option<TokenCheck>,
    prepare: Option<Prepare>,
}

impl fmt::Debug for FenceLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Fence { me, mode, exempt, .. } = &*self.fence;
        f.debug_struct("FenceLayer").field("me", me).field("mode", mode).field("exempt", exempt).finish_non_exhaustive()
    }
}

impl FenceLayer {
    /// Creates a fence for this storage with the node's epoch store. Requires epochs except on [`EXEMPT`] paths.
    #[must_use]
    pub fn new(me: Storage, store: Arc<dyn EpochStore>) -> Self {
        let exempt = EXEMPT.map(str::to_owned).to_vec();
        Self {
            fence: Arc::new(Fence {
                me,
                start: Arc::new(Start::now(&*store)),
                store,
                mode: FenceMode::default(),
                exempt,
                timeout: STORE_TIMEOUT,
                holds: Arc::default(),
                classifier: Arc::new(ByName),
                token: None,
                prepare: None,
            }),
        }
    }

    /// Replaces the mode.
    #[must_use]
    pub fn mode(mut self, mode: FenceMode) -> Self {
        Arc::make_mut(&mut self.fence).mode = mode;
        self
    }

    /// Adds an exempt prefix, such as `/my.package.Reads/`. Calls to these paths get no guard.
    #[must_use]
    pub fn exempt(mut self, prefix: impl Into<String>) -> Self {
        Arc::make_mut(&mut self.fence).exempt.push(prefix.into());
        self
    }

    /// Replaces all exempt prefixes, including [`EXEMPT`]. Keep the paths of health checks, which supervisors need.
    #[must_use]
    pub fn exempt_only(mut self, prefixes: impl IntoIterator<Item = String>) -> Self {
        Arc::make_mut(&mut self.fence).exempt = prefixes.into_iter().collect();
        self
    }

    /// Replaces the maximum wait for the epoch store. Default 5 s.
    #[must_use]
    pub fn store_timeout(mut self, timeout: Duration) -> Self {
        Arc::make_mut(&mut self.fence).timeout = timeout;
        self
    }

    /// Replaces the classifier, which says which calls are writes. Only writes wait while a replica is copied from this node,
    /// so the methods that read the data for a copy must not be among them. It is not asked about calls with
    /// [`CALL_KEY`](super::CALL_KEY). Default [`ByName`].
    #[must_use]
    pub fn classifier(mut self, classifier: Arc<dyn MethodClassifier>) -> Self {
        Arc::make_mut(&mut self.fence).classifier = classifier;
        self
    }

    /// Leaves it to the node when a planned change of the primary may be made. Otherwise that is when the running writes have ended.
    #[doc(hidden)] // For sidecars that replicate files.
    #[must_use]
    pub fn prepare_changes(mut self, prepare: Prepare) -> Self {
        Arc::make_mut(&mut self.fence).prepare = Some(prepare);
        self
    }

    /// Refuses calls without a valid signature in `quorate-token`.
    pub(crate) fn token(mut self, check: TokenCheck) -> Self {
        Arc::make_mut(&mut self.fence).token = Some(check);
        self
    }

    /// The fence's own service. Add it to the same server.
    #[must_use]
    pub fn server(&self) -> FenceServer {
        let Fence { store, start, holds, token, prepare, .. } = (*self.fence).clone();
        FenceServer::new(FenceReporter { store, start, holds, prepare, checks_token: token.is_some() })
    }

    /// A recovery has recorded the log as it is now. Supervisors would take the log of the node's start for an older disk.
    #[doc(hidden)] // For sidecars.
    pub fn forget_start(&self) {
        self.fence.start.is_forgotten.store(true, Ordering::Relaxed);
    }
}

impl Fence {
    fn is_write(&self, path: &str, headers: &http::HeaderMap) -> bool {
        if path.starts_with(OWN) || path.starts_with(NODE) {
            return path == RECONCILE;
        }
        declared_kind(headers).or_else(|| self.classifier.classify(path)) == Some(Traffic::Write)
    }

    /// Health checks and reflection pass without a signature, but not with a wrong one.
    fn authenticate(&self, path: &str, headers: &http::HeaderMap) -> Result<(), Status> {
        let Some(check) = &self.token else { return Ok(()) };
        let checked = match headers.get(TOKEN_KEY) {
            Some(signature) => check(signature.to_str().unwrap_or_default()),
            None if path.starts_with("/grpc.") && ByName.classify(path).is_none() => Ok(()),
            None => Err(TokenRefusal::Invalid("it is missing".to_owned())),
        };
        checked.map_err(|refusal| refusal.status(&self.me))
    }

    /// Checks a call. Returns its guard; `None` for a call that passes without one.
    async fn check(&self, path: &str, headers: &http::HeaderMap, is_write: bool) -> Result<Option<EpochGuard>, Status> {
        self.authenticate(path, headers)?;
        if self.exempt.iter().any(|prefix| path.starts_with(prefix.as_str())) {
            return Ok(None);
        }
        let claim = match (Claim::from_headers(headers), self.mode) {
            (Ok(claim), FenceMode::Required | FenceMode::Optional) => claim,
            (Err(InvalidMetadata::Absent), FenceMode::Optional) => return Ok(None),
            (Err(error), FenceMode::Required | FenceMode::Optional) => {
                return Err(FenceRefusal::from(error).before_service(&self.me));
            }
        };
        if claim.primary == self.me && Claim::finds_data_lost(headers, self.store.log_id().as_ref()) {
            return Err(refused(Code::Unavailable, "DATA_LOST", &self.me, "this node has lost its data".to_owned()));
        }
        self.holds.succeed(&claim);
        let mut observed = bounded(self.timeout, self.store.observe(&claim)).await?;
        if !path.starts_with(OWN) && matches!(observed, Observed::Accepted(_)) {
            observed = match self.holds.wait(&claim, is_write).await {
                Held::No => observed,
                Held::Waited => bounded(self.timeout, self.store.observe(&claim)).await?,
                Held::Refused(refusal) => Observed::Refused(refusal),
            };
        }
        match observed {
            Observed::Accepted(_) => {
                let (store, holds) = (Arc::clone(&self.store), Arc::clone(&self.holds));
                Ok(Some(EpochGuard::new(claim, self.me.clone(), store, holds, self.timeout)))
            }
            Observed::Refused(refusal) => Err(refusal.before_service(&self.me)),
        }
    }
}

impl<S> tower::Layer<S> for FenceLayer {
    type Service = FenceService<S>;

    fn layer(&self, inner: S) -> FenceService<S> {
        FenceService { fence: Arc::clone(&self.fence), inner }
    }
}

/// A service behind a fence.
#[derive(Clone)]
pub struct FenceService<S> {
    fence: Arc<Fence>,
    inner: S,
}

impl<S> fmt::Debug for FenceService<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FenceService").field("me", &self.fence.me).finish_non_exhaustive()
    }
}

impl<S: tonic::server::NamedService> tonic::server::NamedService for FenceService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, B, R> tower::Service<http::Request<B>> for FenceService<S>
where
    S: tower::Service<http::Request<B>, Response = http::Response<R>> + Clone + Send + 'static,
    S::Future: Send,
    B: Send + 'static,
    R: Default,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        // Calls the instance that was polled ready, and leaves its clone.
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        let fence = Arc::clone(&self.fence);
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let is_write = fence.is_write(parts.uri.path(), &parts.headers);
            let checked = fence.check(parts.uri.path(), &parts.headers, is_write).await;
            request = http::Request::from_parts(parts, body);
            match checked {
                Ok(guard) => {
                    let is_own = request.uri().path().starts_with(OWN);
                    let begin = |guard: &EpochGuard| Arc::new(fence.holds.running.begin(guard.repository(), is_write));
                    let running = guard.as_ref().filter(|_| !is_own).map(begin);
                    // A guard inserted by an outer layer is not trusted.
                    request.extensions_mut().remove::<EpochGuard>();
                    if let Some(guard) = guard {
                        request.extensions_mut().insert(match &running {
                            Some(write) if is_write => guard.of_write(Arc::clone(write)),
                            Some(_) | None => guard,
                        });
                    }
                    inner.call(request).await
                }
                Err(status) => Ok(status.into_http()),
            }
        })
    }
}
