//! The TLS settings of the API, and the certificates of its clients.

use aws_lc_rs::digest::{SHA256, digest};
use quorate::config::Watched;
use quorate_router::certificate::read_client_authorities;
use quorate_server::{certificate::Certificate, checksum::hex};
use rustls::{
    DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use std::{io, path::Path, sync::Arc, time::SystemTime};
use x509_cert::{
    TbsCertificate,
    der::{Decode, Encode, oid::ObjectIdentifier},
    ext::pkix::{SubjectAltName, name::GeneralName},
};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// The hash of a certificate in its binary form, as `openssl x509 -fingerprint -sha256` shows it without colons.
pub(super) fn fingerprint(certificate: &[u8]) -> String {
    hex(digest(&SHA256, certificate).as_ref())
}

pub(super) fn server_config(certificate: Arc<Certificate>) -> io::Result<ServerConfig> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let clients = Arc::new(AnyClient(provider.signature_verification_algorithms));
    let versions = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = versions.map_err(io::Error::other)?.with_client_cert_verifier(clients);
    Ok(config.with_cert_resolver(certificate))
}

/// Accepts every client certificate whose key the client has. The configuration says which of them may do something, and
/// no authority has to sign those that it lists by their hash.
#[derive(Debug)]
struct AnyClient(WebPkiSupportedAlgorithms);

impl ClientCertVerifier for AnyClient {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }
    fn client_auth_mandatory(&self) -> bool {
        false
    }
    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

/// A client's certificate. The handshake has proved that the client has its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClientCertificate {
    /// The hash of the certificate, and that of its public key, which a renewed certificate may keep.
    pub(crate) hashes: [String; 2],
    /// Its names, if an authority in `server.tls_client_ca` has signed it.
    pub(super) names: Vec<String>,
    valid: (SystemTime, SystemTime),
}

impl ClientCertificate {
    /// Reads the certificate that a client has sent, with those of intermediate authorities. `None`: it cannot be read.
    pub(crate) fn of(chain: &[CertificateDer<'_>], authorities: Option<&ClientAuthorities>) -> Option<Self> {
        let (own, others) = chain.split_first()?;
        let read = x509_cert::Certificate::from_der(own).ok()?.tbs_certificate;
        let is_signed =
            authorities.is_some_and(|known| known.0.settled().verify_client_cert(own, others, UnixTime::now()).is_ok());
        let key = read.subject_public_key_info.to_der().ok()?;
        let validity = &read.validity;
        Some(Self {
            hashes: [fingerprint(own), fingerprint(&key)],
            valid: (validity.not_before.to_system_time(), validity.not_after.to_system_time()),
            names: if is_signed { names(&read) } else { Vec::new() },
        })
    }

    /// Whether it can be used at this time. Connections may last longer than certificates.
    pub(super) fn is_valid(&self, at: SystemTime) -> bool {
        (self.valid.0..=self.valid.1).contains(&at)
    }
}

/// The common name and the DNS names.
fn names(of: &TbsCertificate) -> Vec<String> {
    let attributes = of.subject.0.iter().flat_map(|part| part.0.iter());
    let common = attributes.filter(|attribute| attribute.oid == COMMON_NAME).map(|name| name.value.value());
    let common = common.filter_map(|name| String::from_utf8(name.to_vec()).ok());
    let others = of.get::<SubjectAltName>().ok().flatten().map(|(_, names)| names.0).unwrap_or_default();
    let others = others.into_iter().filter_map(|name| match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        _ => None,
    });
    common.chain(others).collect()
}

/// The authorities whose certificates name clients.
#[derive(Debug)]
pub(crate) struct ClientAuthorities(Watched<Arc<dyn ClientCertVerifier>>);

impl ClientAuthorities {
    pub(super) fn load(file: &Path) -> Result<ClientAuthorities, String> {
        let file = file.to_owned();
        Watched::new([file.clone()], move || read_client_authorities("server", &file)).map(ClientAuthorities)
    }
}
