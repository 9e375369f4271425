//! A read goes to an up-to-date replica, and to another one if that fails before its first message. With sidecars it goes to the primary,
//! unless the client takes any replica.

use crate::{
    call::{
        Call, Failed, Interruption, Phase,
        progress::Progress,
        response::{self, Ending, Next, Response},
    },
    library,
    metadata::{self, READ_KEY, STALE_KEY},
    protocols::Protocols,
    refusal, sidecar, target,
    waiting::millis,
};
use futures_util::future::{BoxFuture, OptionFuture};
use http::HeaderMap;
use quorate::rules::health::error_tracker::Traffic;
use std::{
    ops::ControlFlow,
    pin::pin,
    sync::{Arc, atomic::Ordering},
};
use tonic::{Code, Status, body::Body};

/// Where a client wants to read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wish {
    Primary,
    Replica,
}

/// A read in progress.
pub(super) struct Read {
    protocols: Arc<Protocols>,
    call: Call,
    /// Whether only its name says that it reads.
    is_guess: bool,
    sidecar: sidecar::Attempts,
    library: library::ReadAttempts,
}

impl Read {
    pub(super) fn new(protocols: Arc<Protocols>, call: Call, is_guess: bool) -> Self {
        Self {
            protocols,
            call,
            is_guess,
            sidecar: sidecar::Attempts::default(),
            library: library::ReadAttempts::default(),
        }
    }

    /// Gives the call back as a write if it was guessed, and is for a program. A router may learn that only while the call waits; sidecars
    /// refuse all attempts until then.
    pub(super) async fn respond(mut self) -> ControlFlow<http::Response<Body>, Box<Call>> {
        let mut interruption = self.protocols.calls.interruption_of(&self.call, Phase::EndsReads);
        let responded = tokio::select! {
            biased;
            responded = self.watched_response() => responded,
            why = &mut interruption => Err(why.status(false)),
        };
        ControlFlow::Break(match responded {
            Ok(None) => {
                self.call.record.set_kind(Traffic::Write);
                self.call.progress = Progress::new(self.call.target.clone(), Traffic::Write);
                return ControlFlow::Continue(Box::new(self.call));
            }
            Ok(Some(response)) => {
                self.call.body.commit();
                self.call.progress.note_served(&self.protocols.calls.supervisor);
                response.pass_on(Responding { read: self, interruption }).await
            }
            Err(status) => {
                self.call.record.end(status.code());
                status.into_http()
            }
        })
    }

    async fn watched_response(&mut self) -> Result<Option<Response>, Status> {
        let protocols = Arc::clone(&self.protocols);
        let progress = self.call.progress.clone();
        progress.watch(&protocols.calls.supervisor, pin!(self.until_response())).await
    }

    /// Retries until a response is worth passing on. `None`: the call is a write after all.
    async fn until_response(&mut self) -> Result<Option<Response>, Status> {
        let wish = match target::value(&self.call.head.headers, READ_KEY)?.as_deref() {
            None => None,
            Some("primary") => Some(Wish::Primary),
            Some("replica") => Some(Wish::Replica),
            Some(other) => {
                let why = format!("`{READ_KEY}` {other:?} is not allowed: it must be `primary` or `replica`");
                return Err(refusal::invalid(why));
            }
        };
        loop {
            self.call.is_for_program = self.protocols.calls.replicates_files(&self.call.target);
            if self.call.is_for_program && self.is_guess {
                return metadata::check_request_id(&self.call.head.headers).map(|()| None);
            }
            match self.try_once(wish).await {
                Ok(response) => return Ok(Some(response)),
                Err(failed) => self.protocols.calls.before_retry(&mut self.call, failed, false).await?,
            }
        }
    }

    async fn try_once(&mut self, wish: Option<Wish>) -> Result<Response, Failed> {
        let Protocols { sidecar_routes, library_reads, .. } = &*self.protocols;
        if (wish != Some(Wish::Replica) || self.call.is_for_program)
            && let Some(route) = sidecar_routes.find(&self.call, false).await?
        {
            self.library.leave_replica();
            return self.sidecar.try_once(sidecar_routes, &mut self.call, &route, Traffic::Read).await;
        }
        self.library.try_once(library_reads, &mut self.call, wish == Some(Wish::Primary)).await
    }
}

/// A read whose response is on its way to the client.
struct Responding {
    read: Read,
    interruption: BoxFuture<'static, Interruption>,
}

impl Ending for Responding {
    async fn next(&mut self, response: &mut Response) -> Next {
        let next = tokio::select! {
            biased;
            next = response.next() => next,
            why = &mut self.interruption => return Next::End(Err(why.status(false))),
            Some(status) = OptionFuture::from(self.read.library.outdated.as_mut()) => return Next::End(Err(status)),
        };
        match next {
            Next::Data(data) => {
                self.read.library.delivered.fetch_add(data.len(), Ordering::Relaxed);
                Next::Data(data)
            }
            Next::End(Err(status)) if response.is_stream() => Next::End(Err(Status::unavailable(status.message()))),
            Next::End(last) => Next::End(last.map_err(refusal::broken).and_then(sidecar::conclude_read)),
        }
    }

    async fn end(mut self, last: Result<HeaderMap, Status>, response: &mut Response) -> Result<HeaderMap, Status> {
        let last =
            last.map_err(|status| if self.read.call.is_expired() { refusal::deadline_exceeded() } else { status });
        self.read.call.record.end(last.as_ref().map_or_else(Status::code, response::code));
        let mut trailers = match last {
            Err(status) if status.code() == Code::Unavailable && response.is_within_message() => {
                return Err(response::reset_as_unavailable(status));
            }
            last => last.unwrap_or_else(|status| response::trailers(&status)),
        };
        if let Some(age) = self.read.library.stale {
            trailers.insert(STALE_KEY, millis(age).into());
        }
        Ok(trailers)
    }
}
