//! The parts that the tasks of repositories use, and how calls reach those tasks.

use super::{
    error::Error,
    mailbox::{Caller, Event, Mailbox, Notice},
    metadata::MetadataBudget,
    repositories::Repositories,
};
use crate::{
    log::{Logs, Unreadable},
    options::Options,
    payload::{Comparison, Installation, Payload, version},
    peers::{LinkObserver, Peers},
    protocol::{self, Call, Claim, Lateness, Refusal, RequestId, Retry, Route, Write},
    reports::{checks::Checks, findings::Findings, progress::SlowWrites, transitions::Transitions},
    runtime::Tasks,
    service::{Service, snapshots::built_in},
    snapshot::Transfers,
};
use futures_util::future::BoxFuture;
use quorate::rules::{
    epoch::{Epoch, Generation},
    ids::{RepositoryId, Storage},
    load::Refusals,
    time::Timestamp,
};
use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::mpsc, time::timeout};

/// Replicas get the time to receive a write at this rate: 20 MB a second.
const NANOS_PER_BYTE: u64 = 50;

/// The node's epoch log, by which supervisors notice an older disk and correct an older database.
pub trait Epochs: Send + Sync + 'static {
    /// Returns when a repository's latest election, and the last generation that it got, are on disk.
    fn store(&self, claim: &Claim, recorded: Option<(Epoch, Generation)>) -> BoxFuture<'static, io::Result<()>>;
    /// All repositories that it has. Their primaries are told when the node has lost its log. Default: none.
    fn repositories(&self) -> BTreeSet<RepositoryId> {
        BTreeSet::new()
    }
    /// A number that stays the same across restarts for as long as the disk is known not to have gone back. Default: unknown.
    #[doc(hidden)]
    fn continuity(&self) -> Option<u64> {
        None
    }
}

/// One engine. The modules below `driver` see only their own part.
pub(crate) struct Parts {
    pub(crate) name: Storage,
    pub(crate) options: Arc<Options>,
    pub(crate) tasks: Tasks,
    /// Random. It stands for [`Epochs::continuity`] while that is unknown.
    pub(crate) instance: u64,

    pub(crate) installation: Installation,
    pub(crate) logs: Arc<Logs>,
    pub(crate) service: Arc<Service>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) epochs: Arc<dyn Epochs>,
    pub(crate) supervisors: mpsc::Sender<(Arc<str>, protocol::Request)>,

    pub(crate) repositories: Repositories,
    pub(crate) metadata: MetadataBudget,
    pub(crate) lateness: Mutex<Lateness>,

    pub(crate) findings: Arc<Findings>,
    pub(crate) checks: Checks,
    pub(crate) slow_writes: SlowWrites,
    pub(crate) refusals: Mutex<Refusals>,
    pub(crate) transitions: Transitions,
}

impl LinkObserver for Parts {
    fn disconnected(&self, path: Option<&str>, peer: &Storage) {
        self.repositories.disconnected(path, peer);
    }

    fn unreadable(self: Arc<Self>, path: &str, entry: Unreadable) {
        self.mailbox(path).post(Event::Trim(self.logs.give_up(path, entry)));
    }
}

impl Parts {
    pub(crate) fn now(&self) -> Timestamp {
        self.logs.clock.now()
    }

    pub(crate) fn lateness(&self) -> MutexGuard<'_, Lateness> {
        self.lateness.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the repository's task if it has none. The task does not end while a clone of the result exists.
    pub(crate) fn mailbox(self: &Arc<Self>, path: &str) -> Mailbox {
        self.repositories.mailbox(path, |path, suspended| {
            let (mailbox, events) = Mailbox::new();
            self.tasks.spawn(super::run(Arc::clone(self), path, suspended, mailbox.clone(), events));
            mailbox
        })
    }

    pub(crate) fn call(self: &Arc<Self>, path: &str, call: Call<Payload>) -> Caller {
        let mailbox = self.mailbox(path);
        if let Call::Write(route, _) | Call::Read(route) = &call {
            mailbox.progress.note_call(self.now(), route.claim.repository);
        }
        mailbox.call(call)
    }

    pub(crate) async fn logged(
        self: &Arc<Self>,
        path: &str,
        route: Route,
        id: RequestId,
        retry: Option<Retry>,
        request: Payload,
    ) -> Result<Payload, Error> {
        let transfer = match Comparison::of(&request) {
            // A sample must not drop a replica.
            Comparison::Sample { .. } => self.options.sample_timeout,
            _ if self.service.snapshots.built_in().is_some() => built_in::transfer_time(request.length),
            _ => Duration::from_nanos(request.length.saturating_mul(NANOS_PER_BYTE)),
        };
        let mut call = self.call(path, Call::Write(route, Write { id, retry, request, transfer }));
        // The primary and a replica may each take the time of a write.
        match timeout(self.options.write_timeout * 2, call.next()).await.map_err(|_| Error::Unconfirmed)?? {
            Notice::Response(response) if response.is_lost() => Err(Error::Refused(Refusal::OutcomeUnknown)),
            Notice::Response(response) => Ok(response),
            Notice::Proceed | Notice::Export(_) => Err(Error::Refused(Refusal::Interrupted)),
        }
    }

    /// Returns when a write quorum is equal. If the others outvote the primary, it ends with [`Refusal::Interrupted`].
    pub(crate) async fn compare(self: &Arc<Self>, path: &str, route: Route, why: Comparison) -> Result<(), Error> {
        let request = why.into_request(&version::stamped(&self.options));
        let response = self.logged(path, route, RequestId(uuid::Uuid::new_v4().as_u128()), None, request).await?;
        let error = response.inline.clone().filter(|error| !error.is_empty());
        error.map_or(Ok(()), |error| Err(Error::Service(String::from_utf8_lossy(&error).into())))
    }
}
