//! Connections to a service in another process.

use super::metadata_limit::MetadataLimit;
use crate::{
    payload::{Body, Metadata},
    service::{NotSent, handlers::Line, rewind::Rewindable},
};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use quorate::transport::{
    DialError, DialOptions, NodeAddress,
    grpc::{DirectBody, DirectConnection, never_arrived},
};
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::time::Instant;
use tonic::Status;
use tower::{BoxError, util::BoxCloneSyncService};

/// Maximum pause before the next attempt to connect.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of connections. Further calls wait for a stream.
const CONNECTIONS_MAX: usize = 256;
/// How often a call is sent again that the service has not received.
const RESENDS_MAX: u32 = 3;

/// A connection, with a counter of which each call in progress has a clone.
type Slot = (Arc<DirectConnection>, Arc<()>);

/// A service limits the streams of each connection, and open watches must not keep writes waiting. So there are as many as are needed.
struct Pool {
    address: NodeAddress,
    options: DialOptions,
    metadata: MetadataLimit,
    connections: Mutex<Vec<Slot>>,
}

impl Pool {
    fn with_room(&self) -> Result<Slot, DialError> {
        let mut all = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        let has_room =
            |(connection, calls): &&Slot| Arc::strong_count(calls) <= connection.max_concurrent_streams() as usize;
        if let Some(found) = all.iter().find(has_room).or(all.get(CONNECTIONS_MAX - 1)) {
            return Ok(found.clone());
        }
        let new = (Arc::new(DirectConnection::new(&self.address, self.options.clone())?), Arc::default());
        all.push(new.clone());
        Ok(new)
    }

    async fn call(self: Arc<Self>, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        if let Some(refusal) = self.metadata.refusal(request.uri().path(), request.headers()).await? {
            return Ok(refusal.into_http());
        }
        let (connection, slot) = self.with_room().map_err(|error| NotSent(error.into()))?;
        match send(connection, request).await {
            Ok(response) => Ok(response.map(|body| {
                Body::new(body.map_err(move |status| {
                    let _taken = &slot;
                    status.into()
                }))
            })),
            Err(status) if never_arrived(&status) => {
                Err(NotSent(format!("{}: {}", self.address, status.message()).into()).into())
            }
            Err(status) => Err(status.into()),
        }
    }
}

/// A server that retires a connection with GOAWAY, as at its maximum age, refuses the calls that are on their way. They take the next one.
async fn send(connection: Arc<DirectConnection>, request: Request<Body>) -> Result<Response<DirectBody>, Status> {
    let (mut head, body) = request.into_parts();
    let line = std::mem::take(&mut head.extensions).remove::<Line>();
    // Cheaper to keep than a clone of the headers.
    let metadata = Metadata::from(&head.headers);
    let (rewindable, mut body) = Rewindable::new(body);
    let mut resends = 0;
    loop {
        if let Some(line) = &line {
            line.set(&connection);
        }
        let began = Instant::now();
        let closings = connection.closings();
        let headers = std::mem::take(&mut head.headers);
        let mut attempt = head.clone();
        attempt.headers = headers;
        let refusal = match connection.call(attempt, body).await {
            Err(status) if resends < RESENDS_MAX && never_arrived(&status) => status,
            ended => return ended,
        };

        if connection.closings() != closings {
            connection.end_pause();
        } else if began.elapsed() >= RECONNECT_PAUSE {
            // An attempt to connect has timed out. Quicker failures may come from a GOAWAY that was counted just before.
            return Err(refusal);
        }
        body = rewindable.rewind().ok_or(refusal)?;
        head.headers = metadata.headers();
        resends += 1;
    }
}

/// The service at this address, for [`Sidecar::open`](crate::Sidecar::open). Connects when it is needed, and must be called inside a
/// tokio runtime.
pub fn connect(
    address: NodeAddress,
) -> Result<BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>, DialError> {
    let options = DialOptions { reconnect_pause_max: RECONNECT_PAUSE, ..DialOptions::default() };
    let pool = Arc::new(Pool {
        metadata: MetadataLimit::of(address.clone()),
        address,
        options,
        connections: Mutex::default(),
    });
    pool.with_room()?;
    Ok(BoxCloneSyncService::new(tower::service_fn(move |request| Arc::clone(&pool).call(request))))
}
