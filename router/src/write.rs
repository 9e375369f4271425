//! A write goes to the primary, and succeeds only after its sidecar has confirmed it, or the database has acknowledged it.

use crate::{
    call::{
        Call, Failed, Interruption, Phase,
        create::Creator,
        response::{self, Ending, Next, Response},
    },
    decision::Failure,
    library,
    protocols::Protocols,
    refusal, sidecar,
};
use futures_util::future::BoxFuture;
use http::HeaderMap;
use quorate::rules::health::error_tracker::Traffic;
use std::{pin::pin, sync::Arc};
use tonic::{Status, body::Body};

/// A write in progress.
pub(super) struct Write {
    protocols: Arc<Protocols>,
    call: Call,
    protocol: Protocol,
    /// Outlives `protocol`: a later attempt may return to a sidecar.
    sidecar: sidecar::Attempts,
    /// Only with `create = true`.
    creator: Option<Creator>,
}

/// The protocol of the latest attempt, which concludes the write.
enum Protocol {
    Sidecar,
    /// With the attempt whose response is passed on, once there is one.
    Library(Option<library::Attempt>),
}

impl Drop for Write {
    fn drop(&mut self) {
        if let Protocol::Library(_) = self.protocol {
            self.protocols.library_writes.reconcile_if_unacknowledged(&self.call);
        }
        if let Some(creator) = &self.creator
            && (self.call.effect.is_acknowledged || self.call.may_be_applied())
        {
            creator.keep();
        }
    }
}

impl Write {
    pub(super) fn new(protocols: Arc<Protocols>, call: Call) -> Self {
        let creator = protocols.calls.options.create.then(|| Creator::new(&protocols.calls.creations, &call.target));
        Self { protocols, call, protocol: Protocol::Library(None), sidecar: sidecar::Attempts::default(), creator }
    }

    /// Ends the current attempt, so that nothing more reaches the node, and returns the status for the client.
    fn interrupted(&mut self, why: Interruption) -> Status {
        self.call.effect.was_applied |= self.call.body.withdraw();
        why.status(self.call.may_have_effect())
    }

    pub(super) async fn respond(mut self) -> http::Response<Body> {
        let mut interruption = self.protocols.calls.interruption_of(&self.call, Phase::EndsWrites);
        let responded = tokio::select! {
            biased;
            responded = self.watched_response() => responded,
            why = &mut interruption => Err(self.interrupted(why)),
        };
        match responded {
            Ok(response) => {
                self.call.body.commit();
                response.pass_on(Responding { write: self, interruption }).await
            }
            Err(status) => {
                // A complete request may be a unary write, which a client would apply twice if it took the status for a lost connection.
                let is_stream = self.call.is_for_program && self.call.effect.was_applied && self.call.body.is_open();
                let cut_off = refusal::stream_cut_off(&status).filter(|_| is_stream);
                self.call.record.end(cut_off.as_ref().unwrap_or(&status).code());
                cut_off.map_or_else(|| status.into_http(), |status| response::after_headers(&status))
            }
        }
    }

    async fn watched_response(&mut self) -> Result<Response, Status> {
        let protocols = Arc::clone(&self.protocols);
        let progress = self.call.progress.clone();
        progress.watch(&protocols.calls.supervisor, pin!(self.until_response())).await
    }

    /// Retries until a response is worth passing on.
    async fn until_response(&mut self) -> Result<Response, Status> {
        if let Some(creator) = &self.creator {
            creator.ready().await;
        }
        loop {
            let failed = match self.try_once().await {
                Ok(response) => return Ok(response),
                Err(failed) => failed,
            };
            self.call.effect.was_applied |= failed.failure == Failure::Lost;
            let may_have_effect = self.call.may_have_effect();
            self.protocols.calls.before_retry(&mut self.call, failed, may_have_effect).await?;
        }
    }

    async fn try_once(&mut self) -> Result<Response, Failed> {
        let Protocols { calls, sidecar_routes, library_writes, .. } = &*self.protocols;
        let creates = calls.options.create && !self.call.effect.was_applied;
        if let Some(route) = sidecar_routes.find(&self.call, creates).await? {
            self.protocol = Protocol::Sidecar;
            self.call.is_for_program = calls.replicates_files(&self.call.target);
            if self.creator.as_ref().is_some_and(Creator::is_tentative) {
                // It may have been created before any node was known to be a sidecar.
                sidecar_routes.check_path(&self.call)?;
            }
            return self.sidecar.try_once(sidecar_routes, &mut self.call, &route, Traffic::Write).await;
        }

        // Set before the first await: the write may be dropped at any of them.
        self.protocol = Protocol::Library(None);
        let (response, attempt) = library_writes.try_once(&mut self.call).await?;
        self.protocol = Protocol::Library(Some(attempt));
        Ok(response)
    }
}

/// A write whose response is on its way to the client.
struct Responding {
    write: Write,
    interruption: BoxFuture<'static, Interruption>,
}

impl Ending for Responding {
    async fn next(&mut self, response: &mut Response) -> Next {
        tokio::select! {
            biased;
            next = response.next() => next,
            why = &mut self.interruption => Next::End(Err(self.write.interrupted(why))),
        }
    }

    async fn end(self, last: Result<HeaderMap, Status>, response: &mut Response) -> Result<HeaderMap, Status> {
        let Self { mut write, interruption } = self;
        let concluded = match (last, &write.protocol) {
            (Ok(trailers), Protocol::Sidecar) => sidecar::conclude_write(trailers),
            (Ok(trailers), Protocol::Library(Some(attempt))) => {
                let writes = &write.protocols.library_writes;
                let concluding = async {
                    let progress = write.call.progress.clone();
                    let concluding = writes.conclude(&mut write.call, attempt, &trailers, &response.head.headers);
                    progress.watch(&writes.calls.supervisor, pin!(concluding)).await
                };
                tokio::select! {
                    biased;
                    concluded = concluding => concluded.map(|()| trailers),
                    why = interruption => Err(write.interrupted(why)),
                }
            }
            (Ok(_), Protocol::Library(None)) => Err(Status::internal("no node was called")),
            (Err(status), _) => Err(refusal::outcome_unknown(status)),
        };
        let trailers = concluded.unwrap_or_else(|status| {
            let status = if write.call.is_expired() { write.interrupted(Interruption::Deadline) } else { status };
            response::trailers(&refusal::stream_cut_off(&status).filter(|_| response.is_stream()).unwrap_or(status))
        });
        write.call.record.end(response::code(&trailers));
        Ok(trailers)
    }
}
