//! The ports of the router, with its certificate.

use crate::{
    certificate::{Certificate, read_client_authorities},
    listener::Listener,
    options::RouterOptions,
};
use futures_util::future::BoxFuture;
use quorate::{Supervisor, config::Watched};
use rustix::process::{Resource, getrlimit};
use rustls::ServerConfig;
use std::{
    io,
    net::{SocketAddr, TcpListener},
    path::Path,
    pin::Pin,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

/// How long a client may take for the TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted, as without free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The connections that the kernel queues. After a failover all clients of a TCP listener return at once.
const BACKLOG: i32 = 4_096;

/// An open port for a [`Router`](super::Router).
pub struct RouterPort {
    pub(super) listener: TcpListener,
    pub(super) tls: Option<Acceptor>,
    /// One for each of `options.tcp`.
    pub(super) tcp: Vec<TcpListener>,
    pub(super) options: RouterOptions,
}

impl RouterOptions {
    /// Checks the settings, reads the certificates and opens the port. The error names the key.
    pub fn open(self) -> Result<RouterPort, String> {
        let problems: Vec<String> =
            self.problems().into_iter().map(|(key, what)| format!("router.{key} {what}")).collect();
        if !problems.is_empty() {
            return Err(problems.join("; "));
        }
        let tls = self.tls_certificate.as_deref().zip(self.tls_key.as_deref());
        let tls = tls
            .map(|(certificate, key)| watched_acceptor("router", certificate, key, self.tls_client_ca.as_deref()))
            .transpose()?;
        let listener = bind("router.listen", self.listen)?;
        let addresses = self.tcp.iter().filter_map(|listener| listener.listen);
        let tcp = addresses.map(|address| bind("router.tcp.listen", address)).collect::<Result<_, _>>()?;
        Ok(RouterPort { listener, tls, tcp, options: self })
    }
}

fn bind(key: &str, address: SocketAddr) -> Result<TcpListener, String> {
    let bound = TcpListener::bind(address).and_then(|listener| {
        listener.set_nonblocking(true)?;
        rustix::net::listen(&listener, BACKLOG)?;
        Ok(listener)
    });
    bound.map_err(|error| format!("{key} {address}: {error}"))
}

impl RouterPort {
    /// Where clients connect: also tells the port that the system chose for port 0.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        self.listener.local_addr().ok()
    }

    /// The same sockets for another thread.
    pub(super) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            listener: self.listener.try_clone()?,
            tls: self.tls.clone(),
            tcp: self.tcp.iter().map(TcpListener::try_clone).collect::<io::Result<_>>()?,
            options: self.options.clone(),
        })
    }

    /// One for each of `tcp`. Together they get half of the file descriptors at most, so that probes and votes always have some.
    pub(super) fn listeners(&self, supervisor: &Supervisor) -> io::Result<Vec<Arc<Listener>>> {
        let available = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 2;
        let wanted: u64 = self.options.tcp.iter().map(|options| u64::from(options.connections)).sum();
        let mut listeners = Vec::new();
        for (mut options, socket) in self.options.tcp.iter().cloned().zip(&self.tcp) {
            let address = socket.local_addr()?;
            if wanted > available {
                options.connections = (u64::from(options.connections) * available / wanted).max(1) as u32;
                tracing::warn!(%address, options.connections, "the limit of open files lowers that of a TCP listener");
            }
            let (virtual_storage, path) = self
                .options
                .repository_of(&options, &supervisor.config())
                .map_err(|why| io::Error::other(format!("router.tcp {why}")))?;
            listeners.push(Arc::new(Listener::new(
                options,
                address,
                virtual_storage,
                path,
                supervisor.meter().clone(),
            )));
        }
        Ok(listeners)
    }
}

/// The next connection. Cancel safe.
pub(super) async fn accept(port: &tokio::net::TcpListener) -> TcpStream {
    loop {
        match port.accept().await {
            Ok((socket, _)) => return socket,
            Err(error) => tracing::warn!(%error, "the router could not accept a connection"),
        }
        sleep(ACCEPT_PAUSE).await;
    }
}

/// Follows the file of the clients' CAs. It is replaced as a whole, so that no session of a removed CA can be resumed.
pub type Acceptor = Arc<Watched<TlsAcceptor>>;

/// Accepts HTTP/2 over TLS. `of` names the settings in errors.
pub fn acceptor(
    of: &'static str,
    certificate: &Path,
    key: &Path,
    clients: Option<&Path>,
) -> Result<TlsAcceptor, String> {
    build_acceptor(of, Arc::new(Certificate::load(of, certificate, key)?), clients)
}

/// An [`acceptor`] that also follows the file `clients`.
pub fn watched_acceptor(
    of: &'static str,
    certificate: &Path,
    key: &Path,
    clients: Option<&Path>,
) -> Result<Acceptor, String> {
    let certificate = Arc::new(Certificate::load(of, certificate, key)?);
    let clients = clients.map(Path::to_owned);
    Watched::new(clients.clone(), move || build_acceptor(of, Arc::clone(&certificate), clients.as_deref()))
        .map(Arc::new)
}

fn build_acceptor(of: &str, certificate: Arc<Certificate>, clients: Option<&Path>) -> Result<TlsAcceptor, String> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.map_err(|error| error.to_string())?;
    let config = match clients {
        None => config.with_no_client_auth(),
        Some(file) => config.with_client_cert_verifier(read_client_authorities(of, file)?),
    };
    let mut config = config.with_cert_resolver(certificate);
    // gRPC clients refuse a server that does not name HTTP/2.
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// A connection, encrypted or not.
pub trait Io: AsyncRead + AsyncWrite + Send {}
impl<T: AsyncRead + AsyncWrite + Send> Io for T {}

/// Makes the TLS handshake, if there is to be one.
pub fn secured(socket: TcpStream, tls: Option<TlsAcceptor>) -> BoxFuture<'static, io::Result<Pin<Box<dyn Io>>>> {
    // Boxed, so that the stream is compiled in this crate: the binary's is optimized for size.
    Box::pin(handshake(socket, tls))
}

async fn handshake(socket: TcpStream, tls: Option<TlsAcceptor>) -> io::Result<Pin<Box<dyn Io>>> {
    let Some(tls) = tls else { return Ok(Box::pin(socket)) };
    Ok(Box::pin(timeout(HANDSHAKE_MAX, tls.accept(socket)).await??))
}

/// The handshake of a TCP listener. It names no protocol, because only the program knows which ones it speaks.
pub(super) async fn accept_tls<S: Io + Unpin>(socket: S, tls: TlsAcceptor) -> io::Result<TlsStream<S>> {
    let mut config = ServerConfig::clone(tls.config());
    config.alpn_protocols.clear();
    timeout(HANDSHAKE_MAX, TlsAcceptor::from(Arc::new(config)).accept(socket)).await?
}
