//! TLS to the database, with the meaning that libpq gives each `sslmode`.
//!
//! | mode | encrypted | certificate |
//! |---|---|---|
//! | `disable` | never | |
//! | `allow` | only if the server requires it | not checked |
//! | `prefer` | if the server supports it | not checked |
//! | `require` | always | checked as by `verify-ca` if `sslrootcert` is set |
//! | `verify-ca` | always | signed by an authority in `sslrootcert`, which is required |
//! | `verify-full` | always | signed by an authority in `sslrootcert` or of the system, and valid for the host name |
//!
//! A unix socket is never encrypted. Two differences to libpq: there `verify-full` needs `sslrootcert`, too; and with
//! `sslrootcert`, `allow` and `prefer` check the certificate, and go on without encryption if it is not trusted.

use super::{address::ServerSocket, address::refused, verifier::Verifier, wire::Io};
use crate::{store::StoreError, support::tls};
use rustls::{ClientConfig, pki_types::ServerName};
use std::{io, ops::RangeInclusive, path::PathBuf, sync::Arc};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres_rustls::MakeRustlsConnect;

/// The value of `sslmode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// How one login attempt is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encryption {
    Never,
    IfOffered,
    Always,
}

/// The files of `sslrootcert`, `sslcert` and `sslkey`.
#[derive(Debug, Clone, Default)]
pub(crate) struct TlsFiles {
    pub(crate) authorities: Option<PathBuf>,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

/// The value of `sslrootcert` for the system's authorities, as in libpq.
const SYSTEM: &str = "system";
/// The protocol's request for TLS: its length, and a number that is no protocol version.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
/// The protocol's name in ALPN. Required by servers for direct TLS.
const ALPN: &[u8] = b"postgresql";

/// TLS settings. Clones share the loaded files.
#[derive(Clone)]
pub(crate) struct Tls {
    settings: Arc<Settings>,
    /// `None`: TLS is off.
    connector: Option<Arc<tls::Watched<MakeRustlsConnect>>>,
}

struct Settings {
    mode: Mode,
    files: TlsFiles,
    /// Whether TLS starts without a request.
    direct: bool,
    sni: bool,
    versions: RangeInclusive<u8>,
}

/// A stream, encrypted or not, and the data for channel binding if it is encrypted.
pub(crate) struct Opened {
    pub(crate) stream: Box<dyn Io>,
    pub(crate) binding: Option<ChannelBinding>,
}

impl Tls {
    /// Reads every named file, so that an invalid one is reported at once.
    pub(crate) fn read(
        mode: Option<Mode>,
        mut files: TlsFiles,
        direct: bool,
        sni: bool,
        versions: RangeInclusive<u8>,
    ) -> Result<Tls, StoreError> {
        let system = files.authorities.as_ref().is_some_and(|path| path.as_os_str() == SYSTEM);
        let usual = if system { Mode::VerifyFull } else { Mode::Prefer };
        let mut mode = mode.unwrap_or(usual);
        if system && mode != Mode::VerifyFull {
            let what =
                "sslrootcert=system needs sslmode=verify-full: anyone can get a certificate from those authorities";
            return Err(refused(what));
        }
        // As in libpq: with `sslrootcert`, `require` checks the certificate.
        if mode == Mode::Require && files.authorities.is_some() {
            mode = Mode::VerifyCa;
        }
        if direct && matches!(mode, Mode::Disable | Mode::Allow | Mode::Prefer) {
            return Err(refused("sslnegotiation=direct needs sslmode=require, verify-ca or verify-full"));
        }
        if files.certificate.is_some() != files.key.is_some() {
            return Err(refused("sslcert and sslkey belong together: give both or none"));
        }
        if system {
            files.authorities = None;
        }
        if versions.is_empty() {
            return Err(refused("ssl_min_protocol_version is above ssl_max_protocol_version"));
        }
        let settings = Arc::new(Settings { mode, files, direct, sni, versions });
        let connector = if mode == Mode::Disable {
            None
        } else {
            let TlsFiles { authorities, certificate, key } = settings.files.clone();
            let named = [authorities, certificate, key].into_iter().flatten();
            let settings = Arc::clone(&settings);
            Some(Arc::new(tls::Watched::new(named, move || settings.connector())?))
        };
        Ok(Tls { settings, connector })
    }

    pub(crate) fn is_off(&self) -> bool {
        self.settings.mode == Mode::Disable
    }

    /// The attempts for a server, in order. A later one is made only if the server may then decide differently.
    pub(crate) fn attempts(&self, server: &ServerSocket) -> &'static [Encryption] {
        use Encryption::{Always, IfOffered, Never};
        match (server, self.settings.mode) {
            (ServerSocket::Unix(_), _) | (_, Mode::Disable) => &[Never],
            (_, Mode::Allow) => &[Never, Always],
            (_, Mode::Prefer) => &[IfOffered, Never],
            (_, Mode::Require | Mode::VerifyCa | Mode::VerifyFull) => &[Always],
        }
    }

    /// Encrypts a new connection if required.
    pub(crate) async fn secure(
        &self,
        mut stream: Box<dyn Io>,
        server: &ServerSocket,
        wanted: Encryption,
    ) -> io::Result<Opened> {
        let (ServerSocket::Tcp { host, .. }, Encryption::IfOffered | Encryption::Always) = (server, wanted) else {
            return Ok(Opened { stream, binding: None });
        };
        if !self.settings.direct {
            stream.write_all(&SSL_REQUEST).await?;
            let answer = stream.read_u8().await?;
            if answer != b'S' {
                return match wanted {
                    Encryption::IfOffered | Encryption::Never => Ok(Opened { stream, binding: None }),
                    Encryption::Always => Err(io::Error::new(io::ErrorKind::Unsupported, NoTls)),
                };
            }
        }
        // An invalid host name is accepted if it is not checked.
        let named = ServerName::try_from(host.as_str()).is_ok() || self.settings.mode == Mode::VerifyFull;
        let host = if named { host } else { "0.0.0.0" };
        let connector = self.connector.as_ref().ok_or_else(|| io::Error::new(io::ErrorKind::Unsupported, NoTls))?;
        let mut connector = connector.get();
        let Ok(connect) = MakeTlsConnect::<Box<dyn Io>>::make_tls_connect(&mut connector, host);
        let stream = connect.connect(stream).await.map_err(|error| {
            let is_old = self.settings.direct && error.kind() == io::ErrorKind::UnexpectedEof;
            if is_old { io::Error::new(error.kind(), NotDirect) } else { error }
        })?;
        let binding = stream.channel_binding();
        Ok(Opened { stream: Box::new(stream), binding: Some(binding) })
    }
}

/// The server has no TLS, but `sslmode` requires it.
#[derive(Debug, thiserror::Error)]
#[error("the server does not support TLS, but sslmode requires it")]
pub(crate) struct NoTls;

/// How older servers react to direct TLS.
#[derive(Debug, thiserror::Error)]
#[error("the server ended the connection; sslnegotiation=direct needs PostgreSQL 17 or newer")]
struct NotDirect;

/// `pg_hba.conf` may require what `sslmode` forbids.
#[derive(Debug, thiserror::Error)]
#[error("the server requires TLS, but sslmode=disable forbids it")]
pub(crate) struct TlsIsOff(#[source] pub(crate) tokio_postgres::Error);

impl Settings {
    fn connector(&self) -> Result<MakeRustlsConnect, StoreError> {
        let unusable = |setting: &str, path: &PathBuf, error: io::Error| {
            refused(format!("{setting}: the file {} cannot be used: {error}", path.display()))
        };
        let verifier = match (self.mode, &self.files.authorities) {
            (Mode::Disable | Mode::Allow | Mode::Prefer | Mode::Require, _) => Verifier::of_none(),
            (Mode::VerifyCa | Mode::VerifyFull, authorities) => {
                let (certificates, roots) = match authorities {
                    Some(path) => tls::certificates(path)
                        .and_then(|found| tls::trusted(&found).map(|roots| (found, roots)))
                        .map_err(|error| unusable("sslrootcert", path, error))?,
                    None => (Vec::new(), tls::system("sslrootcert").map_err(|error| refused(error.to_string()))?),
                };
                Verifier::of(certificates, roots, self.mode == Mode::VerifyFull)
            }
        };
        let versions = [(12, &rustls::version::TLS12), (13, &rustls::version::TLS13)];
        let versions: Vec<_> = versions
            .into_iter()
            .filter(|(number, _)| self.versions.contains(number))
            .map(|(_, version)| version)
            .collect();
        let provider = Arc::new(tls::provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(|_| refused("ssl_max_protocol_version must be TLSv1.2 or TLSv1.3"))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match (&self.files.certificate, &self.files.key) {
            (Some(certificate), Some(key)) => {
                let chain = tls::certificates(certificate).map_err(|error| unusable("sslcert", certificate, error))?;
                let found = tls::private_key(key).map_err(|error| unusable("sslkey", key, error))?;
                config.with_client_auth_cert(chain, found).map_err(|error| {
                    let (certificate, key) = (certificate.display(), key.display());
                    refused(format!("sslcert {certificate} and sslkey {key} cannot be used together: {error}"))
                })?
            }
            _ => config.with_no_client_auth(),
        };
        config.enable_sni = self.sni;
        if self.direct {
            config.alpn_protocols = vec![ALPN.to_vec()];
        }
        Ok(MakeRustlsConnect::new(config))
    }
}
