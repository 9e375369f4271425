//! The port of the router, with its certificate.

use crate::{certificate::Certificate, options::RouterOptions};
use quorate::config::read_file;
use rustls::{
    RootCertStore, ServerConfig,
    pki_types::{CertificateDer, pem::PemObject},
    server::WebPkiClientVerifier,
};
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
    pub(super) tls: Option<TlsAcceptor>,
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
            .map(|(certificate, key)| acceptor("router", certificate, key, self.tls_client_ca.as_deref()))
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

/// Accepts HTTP/2 over TLS. `of` names the settings in errors.
pub fn acceptor(
    of: &'static str,
    certificate: &Path,
    key: &Path,
    clients: Option<&Path>,
) -> Result<TlsAcceptor, String> {
    let certificate = Certificate::load(of, certificate, key)?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
    let config = config.map_err(|error| error.to_string())?;
    let config = match clients {
        None => config.with_no_client_auth(),
        Some(file) => {
            let unusable = |error: &dyn std::fmt::Display| format!("{of}.tls_client_ca {}: {error}", file.display());
            let pem = read_file(file).map_err(|error| unusable(&error))?;
            let mut roots = RootCertStore::empty();
            for authority in CertificateDer::pem_slice_iter(&pem) {
                roots.add(authority.map_err(|error| unusable(&error))?).map_err(|error| unusable(&error))?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
            config.with_client_cert_verifier(verifier.map_err(|error| unusable(&error))?)
        }
    };
    let mut config = config.with_cert_resolver(Arc::new(certificate));
    // gRPC clients refuse a server that does not name HTTP/2.
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// A connection, encrypted or not.
pub trait Io: AsyncRead + AsyncWrite + Send {}
impl<T: AsyncRead + AsyncWrite + Send> Io for T {}

/// Makes the TLS handshake, if there is to be one.
pub async fn secured(socket: TcpStream, tls: Option<TlsAcceptor>) -> io::Result<Pin<Box<dyn Io>>> {
    let Some(tls) = tls else { return Ok(Box::pin(socket)) };
    let secured = timeout(HANDSHAKE_MAX, tls.accept(socket)).await;
    Ok(Box::pin(secured.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??))
}
