//! How `quorate-files` gets between routers and the engine: it takes clients' calls, and submits writes of its own.

use super::write;
use crate::{
    driver::{error::Error, mailbox::Caller, parts::Parts},
    payload::Body,
    protocol::{self, Call, Claim, RequestId, RequestKind, Retry, Route},
    service::callers,
};
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use quorate::rules::{
    epoch::Epoch,
    ids::{ClusterId, RepositoryId},
    sidecar::{PROGRAM_FAILED, Programs},
};
use std::{sync::Arc, time::Duration};

/// Takes the calls that would otherwise be reads and writes of the engine.
pub trait Front: Send + Sync + 'static {
    /// `write` is `None` for a read. An [`Error`] in the response's body ends it with that error's status.
    fn call(
        &self,
        primary: Primary,
        write: Option<Attempt>,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, Error>>;
    /// A supervisor takes this node for the primary.
    fn wake(&self, primary: Primary);
    /// The repository, or this replica of it, is being removed.
    fn forget(&self, path: &str);
    /// As [`Prepare`](quorate::fencing::Prepare).
    fn prepare_change(&self, repository: RepositoryId, epoch: Epoch, within: Duration) -> BoxFuture<'static, ()>;
    /// The same for all repositories, because the sidecar stops. The wait has a deadline.
    fn prepare_stop(&self) -> BoxFuture<'static, ()>;
    /// For each heartbeat. The cluster's id is the key of fingerprints.
    fn report(&self, cluster: &ClusterId) -> Programs;
    /// The last lines that the repository's program has written on this node.
    fn output(&self, path: &str) -> Vec<String>;
    /// Returns when it submits no more writes.
    fn stop(&self) -> BoxFuture<'static, ()>;
}

/// One attempt of a client's write.
#[derive(Debug, Clone, Copy)]
pub struct Attempt {
    /// The same in all attempts.
    pub id: RequestId,
    /// `None`: no earlier attempt can have been applied.
    pub retry: Option<Retry>,
}

/// The engine, for one repository under one election. It refuses everything once it knows a later one.
#[derive(Clone)]
pub struct Primary {
    pub(crate) parts: Arc<Parts>,
    pub(crate) path: Arc<str>,
    pub(crate) route: Route,
}

/// Lasts while the engine serves as the primary without a break.
pub struct Tenure(Caller);

impl Tenure {
    /// Can be cancelled without loss.
    pub async fn until_ended(&mut self) -> Error {
        loop {
            if let Err(why) = self.0.next().await {
                return why;
            }
        }
    }
}

impl Primary {
    /// The repository's path.
    #[must_use]
    pub fn path(&self) -> &Arc<str> {
        &self.path
    }

    /// The election.
    #[must_use]
    pub fn claim(&self) -> &Claim {
        &self.route.claim
    }

    /// A digest of the credentials in a call's metadata.
    #[must_use]
    pub fn identify(&self, headers: &HeaderMap) -> u64 {
        callers::identify(headers, &self.parts.options.caller_keys)
    }

    /// Runs a task until the engine is dropped.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.parts.tasks.spawn(task);
    }

    /// Returns when the takeover is done.
    pub async fn tenure(&self) -> Result<Tenure, Error> {
        let mut read = self.parts.call(&self.path, Call::Read(self.route.clone()));
        read.next().await?;
        Ok(Tenure(read))
    }

    /// Returns when a round that begins now is confirmed.
    pub async fn confirm_round(&self) -> Result<(), Error> {
        self.tenure().await?.0.confirm().await
    }

    /// Has the engine's service execute a write, and returns its confirmed response. It is never retried.
    pub async fn write(&self, request: Request<Body>) -> Result<Response<Body>, Error> {
        let id = RequestId(uuid::Uuid::new_v4().as_u128());
        write::write(&self.parts, &self.path, self.route.clone(), id, None, request).await
    }

    /// Asks a supervisor to elect another replica. Nothing happens if none can take over.
    pub fn hand_over(&self) {
        let kind = RequestKind::HandOver(self.parts.name.clone());
        let request = protocol::Request { claim: self.route.claim.clone(), id: PROGRAM_FAILED, kind };
        _ = self.parts.supervisors.try_send((Arc::clone(&self.path), request));
    }
}
