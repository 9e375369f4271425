//! Calls the program, and passes each part of its response through the gate. That is a task of its own, because a write goes on when its
//! router dies: the retry then gets its response.

use super::{
    Calls,
    recorded::{self, Fingerprint},
    request::Digest,
    response::{Download, Part, Patience},
};
use crate::{cut::Row, run::Ticket};
use futures_util::{TryStreamExt as _, stream};
use http::{Request, Response};
use quorate_sidecar::{Body, Error, NotSent, protocol::Refusal};
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until, timeout},
};
use tower::BoxError;

/// How long the first message of a response waits for its status. A write's response can only be recorded as a whole.
const PATIENCE: Duration = Duration::from_millis(100);
/// The same for reads and long calls, which are often streams.
const STREAM_PATIENCE: Duration = Duration::from_millis(5);
/// How long a broken call waits for the news that the program has crashed. No cut must record it as begun meanwhile, or the next run
/// could not execute its retry.
const CRASH_NOTICE: Duration = Duration::from_millis(200);

type Client = mpsc::Sender<Result<Part, Error>>;

/// A write that the gate has admitted.
pub(super) struct Write {
    pub(super) caller: u64,
    pub(super) digest: Digest,
    pub(super) is_long: bool,
    /// `None` if the request has paused: the call's time then says nothing about its method.
    pub(super) method: Option<String>,
}

pub(super) struct Relay {
    pub(super) calls: Arc<Calls>,
    /// `None` for a read.
    pub(super) write: Option<Write>,
}

impl Relay {
    pub(super) async fn respond(self, ticket: Ticket, request: Request<Body>) -> Result<Response<Body>, Error> {
        let run = Arc::clone(ticket.run());
        let (client, mut parts) = mpsc::channel(1);
        tokio::spawn(self.run(ticket, request, client));

        let first = parts.recv().await.ok_or_else(|| run.interruption())??;
        let rest = stream::try_unfold(Some((parts, run)), |open| async move {
            let Some((mut parts, run)) = open else { return Ok::<_, BoxError>(None) };
            let part = parts.recv().await.ok_or_else(|| run.interruption())??;
            let open = (!part.is_last).then_some((parts, run));
            Ok(Some((part.into_frames(), open)))
        });
        Ok(first.into_response(rest.try_flatten()))
    }

    /// Whether cuts wait for it.
    fn is_awaited(&self) -> bool {
        self.write.as_ref().is_some_and(|write| !write.is_long)
    }

    /// For the program, from the time that the client has left. Long polls end by it. But the program's library must not cancel a write for
    /// which cuts still wait, or an impatient client's retry could not get its response.
    pub(super) fn timeout(&self, left: Duration) -> Duration {
        if self.is_awaited() && left < self.calls.settle { self.calls.settle * 2 } else { left }
    }

    async fn run(self, mut ticket: Ticket, request: Request<Body>, client: Client) {
        let run = Arc::clone(ticket.run());
        let relayed = async {
            let Err(error) = self.relay(&mut ticket, request, &client).await else { return };
            let error = if error.is::<NotSent>() {
                ticket.withdraw();
                Error::Refused(Refusal::ServiceUnavailable)
            } else {
                _ = timeout(CRASH_NOTICE, client.closed()).await;
                Error::Service(error)
            };
            _ = client.send(Err(error)).await;
        };
        // A poll or a lock must not be granted to a client that has gone.
        let settled_at = Instant::now() + self.calls.settle;
        let abandoned = async {
            client.closed().await;
            if self.is_awaited() {
                sleep_until(settled_at).await;
            }
        };
        tokio::select! {
            biased;
            // First, because another program may get the port.
            () = run.until_ended() => {}
            () = relayed => {}
            () = abandoned => {}
        }
    }

    /// Fails only if the program's side does.
    async fn relay(&self, ticket: &mut Ticket, request: Request<Body>, client: &Client) -> Result<(), BoxError> {
        let patience = if self.is_awaited() {
            Patience { message: self.calls.settle, end: PATIENCE }
        } else {
            Patience { message: STREAM_PATIENCE, end: STREAM_PATIENCE }
        };
        let response = ticket.send(request);
        let begun = async move {
            let mut download = Download::new(response.await?);
            Ok((download.next(patience).await?, download))
        };
        let (mut part, mut download) = self.learn_from(begun).await?;

        let began = Instant::now();
        loop {
            ticket.run().last_response.record_part(began);
            let is_last = part.is_last;
            let row = self.write.as_ref().filter(|_| is_last).map(|write| {
                let fingerprint = write.digest.get().map(|&request| Fingerprint { caller: write.caller, request });
                fingerprint.and_then(|fingerprint| recorded::encode(fingerprint, &part)).unwrap_or(Row::Begun)
            });
            if ticket.until_released(row).await.is_none() || client.send(Ok(part)).await.is_err() || is_last {
                return Ok(());
            }
            ticket.note_delivered();
            part = download.next(patience).await?;
        }
    }

    /// Waits for the first part of the response, which shows whether the method is long.
    async fn learn_from(
        &self,
        begun: impl Future<Output = Result<(Part, Download), BoxError>>,
    ) -> Result<(Part, Download), BoxError> {
        let mut begun = pin!(begun);
        let Some(method) = self.write.as_ref().and_then(|write| write.method.as_deref()) else { return begun.await };
        let note_long = || {
            if self.calls.long().note_long(method) {
                tracing::info!(method, "a call has kept cuts waiting, so its method counts as long; see --long");
            }
        };
        let began = Instant::now();
        let Ok(in_time) = timeout(self.calls.settle, &mut begun).await else {
            note_long();
            return begun.await;
        };
        if self.is_awaited() {
            self.calls.slow().note(self.calls.now(), method, began.elapsed());
        }
        match &in_time {
            Ok((part, _)) if part.is_last || part.is_full() => self.calls.long().note_prompt(method),
            Ok(_) => note_long(),
            Err(_) => {}
        }
        in_time
    }
}
