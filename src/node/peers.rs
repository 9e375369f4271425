//! Connections to other nodes.

use super::Source;
use crate::{
    fencing::{
        Claim, TOKEN_KEY,
        generated::{ReportRequest, fence_client::FenceClient},
    },
    transport::{
        NodeAddress,
        grpc::{Abandoned, CallsInProgress, Connection, GrpcTransport, auth::Signer, grpc_timeout, set_grpc_timeout},
    },
};
use http::HeaderMap;
use std::{
    collections::HashMap,
    error::Error as _,
    fmt,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{
    Request, Status,
    service::{Interceptor, interceptor::InterceptedService},
};

/// Maximum number of kept connections. Nodes move seldom.
const OPEN_MAX: usize = 1_000;
/// Pause before each ping of a node for which a write or a copy waits.
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum age of a connection that is replaced after a timeout, so that many repositories do not open one each.
const REPLACED_AFTER: Duration = Duration::from_secs(1);

/// A connection to another node for one call. Adds the metadata with which that node's fence lets the call pass.
pub type ReplicaChannel = InterceptedService<Connection, ReplicaMetadata>;

/// Adds the metadata of a call between nodes.
#[derive(Clone)]
pub struct ReplicaMetadata {
    headers: Arc<HeaderMap>,
    signer: Option<Arc<Signer>>,
    deadline: Option<Instant>,
    abandoned: Abandoned,
}

impl fmt::Debug for ReplicaMetadata {
    /// Without the metadata, which has credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaMetadata").finish_non_exhaustive()
    }
}

impl Interceptor for ReplicaMetadata {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if self.abandoned.is_set() {
            return Err(Status::cancelled("a later epoch needs the data, or the other node is silent"));
        }
        request.extensions_mut().insert(self.abandoned.clone());
        let headers: &mut HeaderMap = request.metadata_mut().as_mut();
        for key in self.headers.keys() {
            // Other keys keep the value that the service's function has set.
            if key.as_str().starts_with("quorate-") || !headers.contains_key(key) {
                headers.remove(key);
                self.headers.get_all(key).iter().for_each(|value| _ = headers.append(key, value.clone()));
            }
        }
        if let Some(signature) = self.signer.as_ref().and_then(|signer| signer.sign().token()) {
            headers.insert(TOKEN_KEY, signature);
        }
        if let Some(deadline) = self.deadline {
            let left = deadline.saturating_duration_since(Instant::now());
            set_grpc_timeout(headers, grpc_timeout(headers).map_or(left, |own| own.min(left)));
        }
        Ok(request)
    }
}

/// Ends the calls of a copy to its source, so that the copy fails.
#[derive(Clone)]
pub(super) struct CancelCopy {
    calls: CallsInProgress,
    abandoned: Abandoned,
}

impl CancelCopy {
    pub(super) fn cancel(&self) {
        self.abandoned.set();
        self.calls.end_all();
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Purpose {
    Data,
    /// A ping must not wait behind a large write.
    Pings,
}

/// The kept connections, each with the time at which it was opened.
type Open = HashMap<(NodeAddress, Purpose), (Connection, Instant)>;

/// Connections to other nodes, kept open.
pub(super) struct Peers {
    transport: GrpcTransport,
    /// Whether the other nodes expect TLS.
    tls: bool,
    pub(super) signer: OnceLock<Arc<Signer>>,
    open: Mutex<Open>,
}

impl Peers {
    pub(super) fn new(transport: GrpcTransport, tls: bool) -> Self {
        Self { transport, tls, signer: OnceLock::new(), open: Mutex::default() }
    }

    /// The primary as the source of a copy.
    pub(super) fn primary(&self, claim: &Claim, address: &str) -> Source {
        Source { storage: claim.primary.to_string(), target: address.to_owned(), tls: self.tls }
    }

    /// A connection whose calls carry this metadata.
    pub(super) fn channel(
        &self,
        to: &Source,
        headers: Arc<HeaderMap>,
        deadline: Option<Instant>,
    ) -> Result<(ReplicaChannel, Abandoned), Status> {
        let metadata = self.metadata(headers, deadline);
        let abandoned = metadata.abandoned.clone();
        Ok((InterceptedService::new(self.connection(to, Purpose::Data)?, metadata), abandoned))
    }

    /// A connection to the source of a copy, which can be cancelled.
    pub(super) fn source(&self, source: &Source, headers: HeaderMap) -> Result<(ReplicaChannel, CancelCopy), Status> {
        let (connection, metadata) = (self.connection(source, Purpose::Data)?, self.metadata(Arc::new(headers), None));
        let calls = CallsInProgress::new(&self.address(source)?);
        let cancel = CancelCopy { calls: calls.clone(), abandoned: metadata.abandoned.clone() };
        Ok((InterceptedService::new(connection.ending_with(calls), metadata), cancel))
    }

    /// Pings a node, and returns when it has not responded for this long.
    pub(super) async fn until_silent(&self, node: &Source, patience: Duration) {
        sleep(PING_INTERVAL).await;
        let responds = async || loop {
            let Ok(ping) = self.ping(node, patience * 2) else { return std::future::pending().await };
            if ping.await {
                return;
            }
            sleep(PING_INTERVAL).await;
        };
        let mut limit = Instant::now() + patience;
        while timeout_at(limit, responds()).await.is_ok() {
            limit = Instant::now() + patience;
            sleep(PING_INTERVAL).await;
        }
        self.reconnect(node);
    }

    /// Lets later calls use new connections, after a timeout. The node may have another address, and TCP backs off for long after a
    /// partition.
    pub(super) fn reconnect(&self, node: &Source) {
        let Ok(address) = self.address(node) else { return };
        self.open().retain(|(known, _), (_, opened)| *known != address || opened.elapsed() < REPLACED_AFTER);
    }

    /// Returns whether the node has responded. A status of the node itself has no source: a refusal is a response, too.
    fn ping(&self, node: &Source, limit: Duration) -> Result<impl Future<Output = bool> + use<>, Status> {
        // No deadline is sent: the gRPC library of a hung node would report its expiry, which looks like a response.
        let signed = self.metadata(Arc::default(), None);
        let mut client = FenceClient::with_interceptor(self.connection(node, Purpose::Pings)?, signed);
        Ok(async move {
            let response = timeout(limit, client.report(ReportRequest::default())).await;
            response.is_ok_and(|response| !response.is_err_and(|status| status.source().is_some()))
        })
    }

    fn metadata(&self, headers: Arc<HeaderMap>, deadline: Option<Instant>) -> ReplicaMetadata {
        ReplicaMetadata { headers, signer: self.signer.get().cloned(), deadline, abandoned: Abandoned::default() }
    }

    fn address(&self, of: &Source) -> Result<NodeAddress, Status> {
        let address = Source { tls: of.tls || self.tls, ..of.clone() }.address();
        address.map_err(|error| unusable(of, &error))
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn connection(&self, to: &Source, purpose: Purpose) -> Result<Connection, Status> {
        let key = (self.address(to)?, purpose);
        let mut open = self.open();
        if let Some((known, _)) = open.get(&key) {
            return Ok(known.clone());
        }
        let connection = self.transport.connection(&key.0, None).map_err(|error| unusable(to, &error))?;
        if open.len() >= OPEN_MAX {
            open.clear();
        }
        open.insert(key, (connection.clone(), Instant::now()));
        drop(open);
        if purpose == Purpose::Data {
            // Connected later, pings could reach the node's new address while the data waits at its old one.
            tokio::spawn(self.ping(to, PING_INTERVAL)?);
        }
        Ok(connection)
    }
}

fn unusable(source: &Source, error: &dyn fmt::Display) -> Status {
    Status::invalid_argument(format!("the address {:?} of {} cannot be used: {error}", source.target, source.storage))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::DialOptions;

    #[tokio::test]
    async fn a_ping_has_no_deadline_whose_expiry_a_hung_node_could_report() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = Source { storage: "g2".to_owned(), target: listener.local_addr().unwrap().to_string(), tls: false };
        let peers = Peers::new(GrpcTransport::new(DialOptions::default()).unwrap(), false);
        let limit = Duration::from_secs(60);
        tokio::spawn(peers.ping(&node, limit).unwrap());

        let (socket, _) = timeout(limit, listener.accept()).await.unwrap().unwrap();
        let (ping, _) = h2::server::handshake(socket).await.unwrap().accept().await.unwrap().unwrap();
        assert_eq!(grpc_timeout(ping.headers()), None);
    }
}
