//! The CA of a new cluster.

use super::{Files, machine::Host};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, Error, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(86_400);
const CA_DAYS: u32 = 3_650;
/// Below the 825 days that Apple's systems accept.
const CERTIFICATE_DAYS: u32 = 730;

pub(super) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(super) fn new() -> Result<Self, Error> {
        // A unique name, so that a client can trust several clusters.
        let mut params = params(&format!("quorate CA {}", uuid::Uuid::new_v4().simple()), Vec::new(), CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        CertifiedIssuer::self_signed(params, new_key()?).map(Self)
    }

    pub(super) fn own_files(&self) -> Files {
        [("ca.pem".to_owned(), self.0.pem()), ("ca.key".to_owned(), self.0.key().serialize_pem())].into()
    }

    /// The files for mutual TLS. Without a host they are a client's, and cannot serve.
    pub(super) fn issue(&self, host: Option<&Host>) -> Result<Files, Error> {
        let name = if host.is_some() { "quorate host" } else { "quorate client" };
        let mut params = params(name, host.iter().map(ToString::to_string).collect(), CERTIFICATE_DAYS)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.extended_key_usages.extend(host.map(|_| ExtendedKeyUsagePurpose::ServerAuth));

        let key = new_key()?;
        let certificate = params.signed_by(&key, &self.0)?;
        let files = [("ca.pem", self.0.pem()), ("tls.pem", certificate.pem()), ("tls.key", key.serialize_pem())];
        Ok(files.map(|(name, content)| (name.to_owned(), content)).into())
    }
}

/// P-256, which every gRPC library supports.
fn new_key() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn params(name: &str, hosts: Vec<String>, days: u32) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    // Also valid on a machine whose clock is behind.
    params.not_before = rcgen::date_time_ymd(1970, 1, 1) + SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() - DAY;
    params.not_after = params.not_before + DAY * (days + 1);
    Ok(params)
}
