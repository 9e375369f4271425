//! Takes a client's call: checks it, finds its repository, and hands it to a read or a write.

use super::{
    Phase,
    call::{Call, Retries},
    create::Creations,
    failing::FailingPrimaries,
    field,
    metadata::{self, PATH_KEY, REQUEST_ID_KEY, encoded},
    nodes::Nodes,
    options::{Classified, RouterOptions},
    read::Read,
    read_quorum::Confirmations,
    reconcile::Reconciler,
    record::Record,
    refusal,
    replay::{BufferedTotal, ReplayBody},
    routes::Routes,
    sidecar::Attempts,
    standard::OwnHealth,
    target,
    waiting::Waiting,
    write::Write,
};
use crate::background::Background;
use http::{HeaderValue, Uri, request::Parts};
use percent_encoding::percent_decode_str;
use quorate::{
    Supervisor,
    rules::{election::Target, health::error_tracker::Traffic, ids::RelativePath},
    transport::grpc::{CORRELATION_ID_KEY, grpc_timeout, span::Span},
};
use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};
use tokio::{sync::watch, time::Instant};
use tonic::{Status, body::Body};
use uuid::Uuid;

/// The packages of the services that supervisors and nodes call among themselves.
const INTERNAL: [&str; 3] = ["quorate.node.", "quorate.fence.", "quorate.snapshot."];

/// Whether a service, or another name of Protocol Buffers, is one that clients must not reach.
pub(super) fn is_internal(name: &str) -> bool {
    INTERNAL.iter().any(|package| name.starts_with(package))
}

/// What all threads share.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) supervisor: Supervisor,
    pub(super) options: Arc<RouterOptions>,
    /// Where the database is changed. It ends after the router's threads.
    pub(super) background: Background,
    pub(super) creations: Arc<Creations>,
    pub(super) confirmed: Arc<Confirmations>,
    pub(super) routes: Arc<Routes>,
    pub(super) failing: Arc<FailingPrimaries>,
    pub(super) reconciler: Arc<Reconciler>,
    pub(super) waiting: Arc<Waiting>,
    pub(super) buffered: BufferedTotal,
    pub(super) phases: watch::Receiver<Phase>,
}

impl Shared {
    pub(super) fn new(
        supervisor: Supervisor,
        options: RouterOptions,
        phases: watch::Receiver<Phase>,
        background: Background,
    ) -> Self {
        Self {
            background,
            creations: Arc::default(),
            confirmed: Arc::default(),
            routes: Arc::default(),
            failing: Arc::default(),
            waiting: Arc::new(Waiting::new(supervisor.meter().clone())),
            supervisor,
            options: Arc::new(options),
            reconciler: Arc::default(),
            buffered: BufferedTotal::default(),
            phases,
        }
    }
}

/// Serves the calls of one thread.
pub(super) struct Calls {
    shared: Shared,
    pub(super) nodes: Nodes,
    pub(super) health: OwnHealth,
    /// Counts reads, to take the replicas in turn.
    pub(super) turn: AtomicUsize,
    /// Request ids are this random number and a counter. A random one for each call would cost a system call.
    id_prefix: u64,
    ids: AtomicU64,
}

impl Deref for Calls {
    type Target = Shared;
    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl Calls {
    /// Must be called within the thread's runtime.
    pub(super) fn new(shared: Shared) -> Self {
        Self {
            nodes: Nodes::new(shared.supervisor.clone()),
            health: OwnHealth::new(&shared),
            shared,
            turn: AtomicUsize::new(0),
            id_prefix: Uuid::new_v4().as_u64_pair().0,
            ids: AtomicU64::new(0),
        }
    }

    pub(super) async fn respond(self: Arc<Self>, request: http::Request<Body>) -> http::Response<Body> {
        let (mut head, body) = request.into_parts();
        let deadline = grpc_timeout(&head.headers).and_then(|timeout| Instant::now().checked_add(timeout));
        if let Err(status) = check_method(&head.uri).and_then(|()| metadata::check_size(&head.headers)) {
            return status.into_http();
        }
        let body = ReplayBody::new(body, self.buffered.clone());
        let Some(Classified { kind, is_guess }) = self.options.classify(head.uri.path()) else {
            metadata::strip(&mut head.headers);
            return Box::pin(self.standard_call(head, body)).await.unwrap_or_else(Status::into_http);
        };
        let span = Span::server(head.uri.path(), &mut head.headers);
        let mut record = Record::new(self.supervisor.meter().clone(), span, kind);
        let found = async {
            if kind == Traffic::Write {
                metadata::check_request_id(&head.headers)?;
            }
            Ok::<_, Status>((Attempts::new(&head.headers)?, self.target(&head, &body, deadline).await?))
        };
        let (attempts, (target, path)) = match found.await {
            Ok(found) => found,
            Err(status) => {
                record.end(status.code());
                return status.into_http();
            }
        };
        if is_guess {
            self.waiting.guesses.record(head.uri.path(), kind);
        }
        record.span.set("quorate.repository", path.as_str());
        metadata::strip(&mut head.headers);
        head.headers.insert(PATH_KEY, encoded(path.as_str()));
        let id = head.headers.entry(REQUEST_ID_KEY).or_insert_with(|| self.next_id()).clone();
        head.headers.entry(CORRELATION_ID_KEY).or_insert(id);
        let is_idempotent = kind == Traffic::Read || self.options.is_idempotent(head.uri.path());
        let retries = Retries::new(self.options.hold);
        let call = Call { head, body, target, path, deadline, record, is_idempotent, retries };
        match kind {
            Traffic::Read => Read::new(self, call, attempts).respond().await,
            Traffic::Write => Write::new(self, call, attempts).respond().await,
        }
    }

    /// The repository that a call is for.
    async fn target(
        &self,
        head: &Parts,
        body: &ReplayBody,
        deadline: Option<Instant>,
    ) -> Result<(Target, RelativePath), Status> {
        let virtual_storage = target::virtual_storage(&head.headers, &self.supervisor.config())?;
        let text = match (target::value(&head.headers, &self.options.path_key)?, &self.options.field) {
            (None, Some(field)) => tokio::select! {
                biased;
                text = field::first_text(body, &head.headers, field.numbers()) => text?,
                why = self.interruption(deadline, Phase::EndsReads) => return Err(why.status(false)),
            },
            (text, _) => text,
        };
        let path = target::relative(&text.ok_or_else(|| target::missing(&self.options))?)?;
        Ok((Target::Path(virtual_storage, path.clone()), path))
    }

    fn next_id(&self) -> HeaderValue {
        encoded(&format!("{:016x}{:016x}", self.id_prefix, self.ids.fetch_add(1, Ordering::Relaxed)))
    }
}

/// Refuses quorate's own services in any spelling: the router would sign the call with the epoch and the token. And paths that a node
/// might read as another method than the router does.
fn check_method(uri: &Uri) -> Result<(), Status> {
    let path = uri.path();
    let is_plain = |part: &str| !part.is_empty() && part != ".." && !part.contains(['%', ';', '\\']);
    let mut parts = path.split('/');
    let is_method = uri.query().is_none() && parts.next() == Some("") && parts.clone().all(is_plain);
    let is_own = |part: &str| {
        part.get(..8).is_some_and(|start| start.eq_ignore_ascii_case("quorate."))
            && is_internal(&part.to_ascii_lowercase())
    };
    if is_method && parts.clone().count() >= 2 && !parts.any(is_own) {
        return Ok(());
    }
    let shown: String = percent_decode_str(path).decode_utf8_lossy().chars().take(200).collect();
    Err(refusal::unknown_method(&shown))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_services_of_nodes_and_fences_are_refused_in_any_spelling() {
        for (path, passes) in [
            ("/quorate.blobs.v1.Blobs/Put", true),
            ("/my-service/Put", true),
            ("/api/my.Store/Put", true),
            ("/quorate.node.v1.Node/Remove", false),
            ("/quorate.node.v2.Node/Remove", false),
            ("/quorate.fence.v1.Fence/Report", false),
            ("/quorate.snapshot.v1.Snapshots/Import", false),
            ("/Quorate.Node.v1.Node/Remove", false),
            ("//quorate.node.v1.Node/Remove", false),
            ("/quorate%2Enode.v1.Node/Remove", false),
            ("/grpc.health.v1.Health/../quorate.node.v1.Node/Remove", false),
            ("/my.Store/Get?/my.Store/Put", false),
            ("/Put", false),
        ] {
            assert_eq!(check_method(&path.parse().unwrap()).is_ok(), passes, "{path}");
        }
    }
}
