//! TLS to nodes. Certificates and keys are read at start, so that a wrong path is an error at once, and again when they have
//! changed. TLS 1.2 or newer, with HTTP/2 negotiated by ALPN.

use super::handshake::RawConnection;
use crate::{
    support::tls::{self, Watched},
    transport::{DialError, DialOptions, FileProblem, TlsIdentity},
};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::ServerName,
    sign::{CertifiedKey, SingleCertAndKey},
};
use std::{
    error::Error,
    io,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};
use tokio_rustls::TlsConnector;

const HTTP2: &[u8] = b"h2";

/// TLS settings for all `tls://` nodes. Clones share the loaded files.
#[derive(Clone)]
pub(super) struct Tls {
    files: Arc<Watched<Arc<Loaded>>>,
    /// `None`: not needed yet.
    config: Arc<Mutex<Option<Made>>>,
    /// Name that certificates must carry, if it is not the address's host.
    name: Option<String>,
}

/// The settings for new connections, and the files from which they were made.
struct Made {
    from: Arc<Loaded>,
    config: Arc<ClientConfig>,
}

/// The content of the configured files.
struct Loaded {
    /// Replaces the system's authorities.
    authorities: Option<Arc<RootCertStore>>,
    identity: Option<Arc<SingleCertAndKey>>,
}

impl Loaded {
    /// Reads every file that the options name. Reports all that cannot be used.
    fn read(options: &DialOptions) -> Result<Self, DialError> {
        let mut problems = Vec::new();
        let authorities = options.tls_ca.as_ref().and_then(|path| {
            let result = tls::certificates(path).and_then(|result| tls::trusted(&result));
            ok_or_report(result, "tls_ca", path, &mut problems)
        });
        let pair = options.tls_identity.as_ref().map(|TlsIdentity { certificate, key }| {
            let chain = ok_or_report(tls::certificates(certificate), "tls_cert", certificate, &mut problems);
            (chain, ok_or_report(tls::private_key(key), "tls_key", key, &mut problems))
        });
        if !problems.is_empty() {
            return Err(DialError::Files { problems });
        }
        let identity = match (pair, &options.tls_identity) {
            (Some((Some(chain), Some(key))), Some(TlsIdentity { certificate, key: path })) => {
                // Fails if certificate and key do not match.
                let certified =
                    CertifiedKey::from_der(chain, key, &tls::provider()).map_err(|source| DialError::Identity {
                        certificate: certificate.clone(),
                        key: path.clone(),
                        source: Box::new(source),
                    })?;
                Some(Arc::new(SingleCertAndKey::from(certified)))
            }
            _ => None,
        };
        Ok(Self { authorities: authorities.map(Arc::new), identity })
    }

    fn config(&self) -> Result<ClientConfig, Box<dyn Error + Send + Sync>> {
        let authorities = match &self.authorities {
            Some(authorities) => Arc::clone(authorities),
            None => Arc::new(tls::system("tls_ca")?),
        };
        let config = ClientConfig::builder_with_provider(Arc::new(tls::provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(authorities);
        let mut config = match &self.identity {
            Some(identity) => config.with_client_cert_resolver(Arc::clone(identity) as _),
            None => config.with_no_client_auth(),
        };
        config.alpn_protocols = vec![HTTP2.to_vec()];
        Ok(config)
    }
}

impl Tls {
    /// Reads every file that the options name. Reports all that cannot be used.
    pub(super) fn read(options: &DialOptions) -> Result<Self, DialError> {
        let identity = options.tls_identity.iter().flat_map(|identity| [&identity.certificate, &identity.key]);
        let files: Vec<_> = options.tls_ca.iter().chain(identity).cloned().collect();
        let name = options.tls_server_name.clone();
        let options = options.clone();
        let files = Watched::new(files, move || Loaded::read(&options).map(Arc::new))?;
        Ok(Self { files: Arc::new(files), config: Arc::default(), name })
    }

    pub(super) fn for_target(&self, host: &str) -> Result<NodeTls, Box<dyn Error + Send + Sync>> {
        self.config()?;
        let name = ServerName::try_from(self.name.as_deref().unwrap_or(host).to_owned())?;
        Ok(NodeTls { tls: self.clone(), name })
    }

    /// The settings for a new connection, with the current files.
    fn config(&self) -> Result<Arc<ClientConfig>, Box<dyn Error + Send + Sync>> {
        let loaded = self.files.get();
        let mut made = self.config.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Made { from, config }) = &*made
            && Arc::ptr_eq(from, &loaded)
        {
            return Ok(Arc::clone(config));
        }
        let config = Arc::new(loaded.config()?);
        *made = Some(Made { from: loaded, config: Arc::clone(&config) });
        Ok(config)
    }
}

pub(super) struct NodeTls {
    tls: Tls,
    name: ServerName<'static>,
}

impl NodeTls {
    pub(super) async fn connect(&self, raw: RawConnection) -> io::Result<RawConnection> {
        let config = self.tls.config().map_err(io::Error::other)?;
        let stream = TlsConnector::from(config).connect(self.name.clone(), raw).await?;
        if stream.get_ref().1.alpn_protocol() != Some(HTTP2) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, rustls::Error::NoApplicationProtocol));
        }
        Ok(Box::new(stream))
    }
}

fn ok_or_report<T>(
    result: io::Result<T>,
    setting: &'static str,
    path: &Path,
    problems: &mut Vec<FileProblem>,
) -> Option<T> {
    result.map_err(|source| problems.push(FileProblem { setting, path: path.to_owned(), source })).ok()
}
