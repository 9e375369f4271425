//! Takes clients' TCP connections, and carries each to the program's primary as one read. `files/README.md` has the rules.

use crate::{
    call::{Phase, Retries, progress::Progress, replay::ReplayBody},
    listener::Listener,
    metadata::encoded,
    port::{self, Acceptor, Io},
    protocols::Protocols,
    read::Read,
};
use futures_util::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use quorate::{
    rules::{election::Target, health::error_tracker::Traffic},
    transport::grpc::tunnel::{self, Ending, LAST_BYTES_TIMEOUT, PORT_KEY, QUEUE_MAX, SharedWriter, Side, Tunnel},
};
use std::{future::ready, io, net::SocketAddr, pin::pin, sync::Arc};
use tokio::{
    io::{AsyncReadExt as _, Interest},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    task::JoinSet,
    time::{Instant, timeout},
};
use tonic::{Code, Status, body::Body, codegen::Bytes};

/// One listener on one thread.
pub(super) struct Forwarder {
    pub(super) protocols: Arc<Protocols>,
    pub(super) listener: Arc<Listener>,
    pub(super) tls: Option<Acceptor>,
}

impl Forwarder {
    /// Returns when the router stops, and the connections have ended.
    pub(super) async fn serve(self: Arc<Self>, port: TcpListener) {
        let mut stop = pin!(self.protocols.calls.interruption(None, Phase::Stops));
        let mut connections = JoinSet::new();
        loop {
            let socket = tokio::select! {
                socket = port::accept(&port) => socket,
                Some(_) = connections.join_next() => continue,
                _ = &mut stop => break,
            };
            if tunnel::prepare(&socket).is_ok()
                && let Some(admitted) = self.listener.try_admit()
            {
                let forwarder = Arc::clone(&self);
                connections.spawn(async move {
                    // A client that breaks its connection is no error here.
                    _ = forwarder.forward(socket).await;
                    drop(admitted);
                });
            }
        }
        drop(port);
        while connections.join_next().await.is_some() {}
    }

    async fn forward(&self, mut socket: TcpStream) -> io::Result<()> {
        let mut header = String::new();
        if self.listener.options.proxy_protocol {
            header = proxy_header(socket.peer_addr()?, socket.local_addr()?);
        }
        let (reader, writer) = socket.split();
        let shared: &TcpStream = writer.as_ref();
        let plain = tokio::io::join(reader, SharedWriter(shared));
        let client: Box<dyn Io + Unpin> = match &self.tls {
            Some(tls) => Box::new(Box::pin(port::accept_tls(plain, tls.settled())).await?),
            None => Box::new(plain),
        };

        // Nothing is read from the client until a sidecar has accepted, so no retry can repeat a byte.
        let arrived = Instant::now();
        let (outgoing, messages) = mpsc::channel(QUEUE_MAX);
        let opened = tokio::select! {
            biased;
            failed = shared.ready(Interest::ERROR) => return failed.map(drop),
            opened = Box::pin(self.open(messages)) => opened,
        };
        self.protocols.calls.traffic.record(arrived, opened.as_ref().map_or_else(Status::code, |_| Code::Ok));
        let response = opened.inspect_err(|status| self.listener.record_refusal(status.message()));
        let Ok(response) = response else { return Ok(()) };
        self.listener.clear_refusal();

        let (reader, writer) = tokio::io::split(client);
        let mut incoming = response.into_data_stream().scan((), |(), frame| ready(frame.ok())).fuse();
        let tunnel = Tunnel::new(Side::Client, outgoing, self.listener.budget.clone());
        let ending = tokio::select! {
            ending = tunnel.carry(header.as_bytes().chain(reader), writer, &mut incoming) => ending,
            () = tunnel::until_broken(shared) => Ending::Truncated,
        };
        tunnel::close(socket, ending);

        // Dropping the response would cancel the call, with the client's last bytes in it.
        _ = timeout(LAST_BYTES_TIMEOUT, incoming.count()).await;
        Ok(())
    }

    /// Waits and retries as for any read. Returns the sidecar's messages.
    async fn open(&self, mut messages: mpsc::Receiver<Bytes>) -> Result<Body, Status> {
        let calls = &self.protocols.calls;
        // The wait for a turn counts for `hold`, or the queue would last for many times as long without a primary.
        let retries = Retries::new(calls.options.hold);
        let _turn = self.listener.opening.acquire().await;

        let target = Target::Path(self.listener.virtual_storage.clone(), self.listener.path.clone());
        let mut call = calls.own_call(tunnel::METHOD, &target).ok_or_else(|| Status::internal("it has no path"))?;
        if let Some(name) = &self.listener.options.port {
            call.head.headers.insert(PORT_KEY, encoded(name));
        }
        let frames = stream::poll_fn(move |context| messages.poll_recv(context)).map(Frame::data).map(Ok::<_, Status>);
        call.body = ReplayBody::new(Body::new(StreamBody::new(frames)), calls.buffered.clone());
        call.progress = Progress::new(target, Traffic::Read);
        call.retries = retries;
        call.is_for_program = true;

        let response = Read::new(Arc::clone(&self.protocols), call, false).respond().await;
        let response = response.break_value().ok_or_else(|| Status::internal("it was taken for a write"))?;
        Status::from_header_map(response.headers()).map_or(Ok(response.into_body()), Err)
    }
}

/// The header of the PROXY protocol, version 1.
fn proxy_header(client: SocketAddr, listener: SocketAddr) -> String {
    // A listener on `[::]` sees the clients of IPv4 at mapped addresses.
    let source = client.ip().to_canonical();
    let destination = listener.ip().to_canonical();
    let family = if source.is_ipv4() { "TCP4" } else { "TCP6" };
    format!("PROXY {family} {source} {destination} {} {}\r\n", client.port(), listener.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proxy_header_names_the_family_that_the_client_uses() {
        let header = |client: &str, listener: &str| proxy_header(client.parse().unwrap(), listener.parse().unwrap());
        assert_eq!(header("[::1]:5", "[::1]:22"), "PROXY TCP6 ::1 ::1 5 22\r\n");
        assert_eq!(header("[::ffff:127.0.0.2]:5", "[::ffff:127.0.0.1]:22"), "PROXY TCP4 127.0.0.2 127.0.0.1 5 22\r\n");
    }
}
