//! A client's call on its way through the gate.
//!
//! | file | job |
//! |---|---|
//! | `request`, `response` | its two bodies |
//! | `recorded` | a response in the request table |
//! | `relay` | the task that calls the program, and outlives the client |
//! | `tunnels` | a call that carries a TCP connection |

mod recorded;
mod relay;
mod request;
mod response;
mod tunnels;

pub(crate) use tunnels::Tunnels;

use crate::{
    gate::{Verdict, long::LongMethods, slow::SlowMethods},
    run::{Run, Ticket},
};
use futures_util::stream;
use http::{Request, Response};
use quorate::{
    rules::time::Timestamp,
    transport::grpc::{grpc_timeout, set_grpc_timeout},
};
use quorate_sidecar::{
    Body, Error,
    front::Attempt,
    protocol::{Refusal, RequestId},
};
use recorded::Fingerprint;
use relay::{Relay, Write};
use request::Upload;
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::Semaphore, time::Instant};

/// Maximum number of calls in progress on a node, streams included.
const CALLS_MAX: usize = 65_536;

/// What the calls of all repositories share.
pub(crate) struct Calls {
    settle: Duration,
    upload_timeout: Duration,
    long: Mutex<LongMethods>,
    slow: Mutex<SlowMethods>,
    created: Instant,
    permits: Arc<Semaphore>,
}

impl Calls {
    pub(crate) fn new(settle: Duration, long: Vec<String>, upload_timeout: Duration) -> Self {
        Self {
            settle,
            upload_timeout,
            long: Mutex::new(LongMethods::new(long)),
            slow: Mutex::default(),
            created: Instant::now(),
            permits: Arc::new(Semaphore::new(CALLS_MAX)),
        }
    }

    pub(crate) fn long(&self) -> MutexGuard<'_, LongMethods> {
        self.long.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn slow(&self) -> MutexGuard<'_, SlowMethods> {
        self.slow.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp(self.created.elapsed())
    }

    /// `run` returns when the program serves. `attempt` is `None` for a read, and `caller` identifies the credentials.
    pub(crate) async fn serve(
        self: Arc<Self>,
        run: impl Future<Output = Result<Arc<Run>, Error>>,
        attempt: Option<Attempt>,
        caller: u64,
        request: Request<Body>,
    ) -> Result<Response<Body>, Error> {
        let arrived = Instant::now();
        let permit = Arc::clone(&self.permits).try_acquire_owned().map_err(|_| Error::Refused(Refusal::Busy))?;
        let mut ticket = Ticket::new(run.await?, permit);
        let (mut head, mut body) = request.into_parts();

        let mut write = None;
        if let Some(mut attempt) = attempt {
            if !self.long().is_listed(head.uri.path()) {
                ticket.delay_changes();
            }
            let upload = Upload::gather(body).await.map_err(Error::Incomplete)?;
            let is_long = upload.has_paused || self.long().contains(head.uri.path());
            if let Some(retry) = &mut attempt.retry {
                retry.age = retry.age.saturating_add(arrived.elapsed());
            }
            match ticket.arrive(attempt, is_long).await? {
                Verdict::Admit => {}
                Verdict::Replay => return self.replay(ticket.run(), attempt.id, caller, upload).await,
                Verdict::Unknown => return Err(Error::Refused(Refusal::OutcomeUnknown)),
                Verdict::Retry | Verdict::Release => return Err(Error::Refused(Refusal::Busy)),
            }
            let method = (!upload.has_paused).then(|| head.uri.path().to_owned());
            write = Some(Write { caller, digest: upload.digest, is_long, method });
            body = upload.body;
        }

        let relay = Relay { calls: self, write };
        if let Some(timeout) = grpc_timeout(&head.headers) {
            set_grpc_timeout(&mut head.headers, relay.timeout(timeout.saturating_sub(arrived.elapsed())));
        }
        relay.respond(ticket, Request::from_parts(head, body)).await
    }

    async fn replay(&self, run: &Run, id: RequestId, caller: u64, upload: Upload) -> Result<Response<Body>, Error> {
        let row = run.row(id).await?;
        let (first, response) = row.as_ref().and_then(recorded::decode).ok_or(Error::Begun)?;
        let request = upload.into_digest(self.upload_timeout).await.ok_or(Error::Begun)?;
        if first != (Fingerprint { caller, request }) {
            return Err(Error::RequestIdReused);
        }
        Ok(response.into_response(stream::empty()))
    }
}
