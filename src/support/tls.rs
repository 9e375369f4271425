//! TLS for nodes and the database: the crypto provider, certificates and keys, and messages for failed handshakes.

pub(crate) use crate::support::files::Watched;

use crate::support::files::read_file;
use rustls::{
    AlertDescription, CertificateError, RootCertStore,
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
};
use std::{
    error::Error,
    io,
    path::Path,
    time::{Duration, SystemTime},
};

/// Passed explicitly, because a process may have no default provider or several.
pub(crate) fn provider() -> CryptoProvider {
    aws_lc_rs::default_provider()
}

/// The system's certificate authorities, at least one; unreadable ones are skipped. `setting` names the key for others.
pub(crate) fn system(setting: &str) -> Result<RootCertStore, Box<dyn Error + Send + Sync>> {
    let mut roots = RootCertStore::empty();
    if roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs).0 == 0 {
        return Err(format!("the system has no readable certificate authorities; set `{setting}`").into());
    }
    Ok(roots)
}

/// Reads at least one certificate: the TLS library accepts a file without certificates, and would then trust no server.
pub(crate) fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let pem = read_file(path)?;
    match CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        // The library's error may contain a line of the file.
        Ok(_) | Err(_) => Err(unusable("the file contains no PEM certificate")),
    }
}

pub(crate) fn private_key(path: &Path) -> io::Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(&read_file(path)?).map_err(|_| unusable("the file contains no PEM key"))
}

/// Certificate authorities from a configured file. Each of them must be valid.
pub(crate) fn trusted(found: &[CertificateDer<'static>]) -> io::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    found.iter().try_for_each(|certificate| roots.add(certificate.clone())).map_err(unusable)?;
    Ok(roots)
}

pub(crate) fn unusable(why: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// The reason of a failed handshake, as a text that says what to change. `None` if TLS was not the cause.
pub(crate) fn cause(error: &(dyn Error + 'static)) -> Option<String> {
    find(error).map(message)
}

/// What the server has against the client certificate. `None`: something else failed.
#[cfg(feature = "grpc")]
pub(crate) fn client_certificate(error: &(dyn Error + 'static)) -> Option<ClientCertificate> {
    let rustls::Error::AlertReceived(alert) = find(error)? else { return None };
    refusal(*alert).map(|(problem, _)| problem)
}

/// What a server has against a client certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientCertificate {
    /// The server requires one and got none.
    Missing,
    Refused,
}

/// Alerts about certificates are about the one that the receiver has sent.
#[expect(clippy::wildcard_enum_match_arm, reason = "the library names dozens, and may name more")]
fn refusal(alert: AlertDescription) -> Option<(ClientCertificate, &'static str)> {
    Some(match alert {
        AlertDescription::CertificateRequired | AlertDescription::NoCertificate => {
            (ClientCertificate::Missing, "the server requires a client certificate")
        }
        AlertDescription::CertificateExpired => {
            (ClientCertificate::Refused, "the server refused the client certificate: it has expired")
        }
        AlertDescription::CertificateRevoked => {
            (ClientCertificate::Refused, "the server refused the client certificate: it was revoked")
        }
        AlertDescription::UnknownCA => (
            ClientCertificate::Refused,
            "the server refused the client certificate: it is signed by an authority that the server does not know",
        ),
        AlertDescription::DecryptError => (
            ClientCertificate::Refused,
            "the server refused the client certificate: it is signed by an unknown authority with the name of a known one",
        ),
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied => {
            (ClientCertificate::Refused, "the server refused the client certificate; its log says why")
        }
        _ => return None,
    })
}

fn find<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        // The TLS library wraps its errors in I/O errors, and `io::Error::source` skips the wrapped error.
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        if let Some(error) = inner.and_then(|inner| inner.downcast_ref()).or_else(|| error.downcast_ref()) {
            return Some(error);
        }
        next = match inner {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the library names dozens, and may name more")]
fn message(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(error) => certificate(error),
        rustls::Error::InvalidMessage(_) => "the server does not speak TLS".to_owned(),
        rustls::Error::AlertReceived(alert) => {
            refusal(*alert).map_or_else(|| format!("the server refused TLS: {alert:?}"), |(_, text)| text.to_owned())
        }
        rustls::Error::NoApplicationProtocol => {
            "the server does not offer the required protocol (HTTP/2 or PostgreSQL's) over TLS".to_owned()
        }
        other => format!("TLS failed: {other}"),
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the library names dozens, and may name more")]
fn certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::Expired => "the server's certificate has expired".to_owned(),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("the server's certificate expired at {}", format_time(*not_after))
        }
        CertificateError::NotValidYet => "the server's certificate is not valid yet".to_owned(),
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("the server's certificate is not valid before {}", format_time(*not_before))
        }
        CertificateError::UnknownIssuer => "the server's certificate is signed by an unknown authority".to_owned(),
        CertificateError::BadSignature => {
            "the server's certificate is signed by an unknown authority with the name of a known one".to_owned()
        }
        CertificateError::NotValidForName => "the server's certificate is for another name".to_owned(),
        CertificateError::NotValidForNameContext { expected, presented } => {
            let presented = if presented.is_empty() { "no name".to_owned() } else { presented.join(", ") };
            format!("the server's certificate is for another name: for {presented}, not for {}", expected.to_str())
        }
        other => format!("the server's certificate cannot be used: {other}"),
    }
}

fn format_time(time: UnixTime) -> String {
    match SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(time.as_secs())) {
        Some(time) => humantime::format_rfc3339_seconds(time).to_string(),
        None => "an invalid time".to_owned(),
    }
}
