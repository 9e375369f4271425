//! The port of the router, with its certificate.

use crate::{
    certificate::{Certificate, read_client_authorities},
    options::RouterOptions,
};
use futures_util::future::BoxFuture;
use quorate::config::Watched;
use rustls::ServerConfig;
use std::{io, net::TcpListener, path::Path, pin::Pin, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsAcceptor;

/// How long a client may take for the TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// An open port for a [`Router`](super::Router).
pub struct RouterPort {
    pub(super) listener: TcpListener,
    pub(super) tls: Option<Acceptor>,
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
        let unusable = |error: io::Error| format!("router.listen {}: {error}", self.listen);
        let listener = TcpListener::bind(self.listen).map_err(unusable)?;
        listener.set_nonblocking(true).map_err(unusable)?;
        Ok(RouterPort { listener, tls, options: self })
    }
}

impl RouterPort {
    /// Where clients connect: also tells the port that the system chose for port 0.
    #[must_use]
    pub fn address(&self) -> Option<std::net::SocketAddr> {
        self.listener.local_addr().ok()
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
    let secured = timeout(HANDSHAKE_MAX, tls.accept(socket)).await;
    Ok(Box::pin(secured.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??))
}
