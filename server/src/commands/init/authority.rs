//! The CA of a cluster.

use super::Files;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::{
    net::IpAddr,
    time::{Duration, SystemTime},
};
use x509_cert::{
    TbsCertificate,
    der::Decode as _,
    ext::pkix::{SubjectAltName, SubjectKeyIdentifier, name::GeneralName},
};

type Failure = Box<dyn std::error::Error>;

const DAY: Duration = Duration::from_secs(86_400);
const CA_DAYS: u32 = 3_650;
/// Below the 825 days that Apple's systems accept.
const CERTIFICATE_DAYS: u32 = 730;

pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub(super) pem: String,
}

impl Authority {
    pub(super) fn new() -> Result<Self, Error> {
        // A unique name, so that a client can trust several clusters.
        let mut params = params(&format!("quorate CA {}", uuid::Uuid::new_v4().simple()), Vec::new(), CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = new_key()?;
        Ok(Self { pem: params.self_signed(&key)?.pem(), issuer: Issuer::new(params, key) })
    }

    /// Takes a CA whose subject is one common name, as after `init` and after the manual's rotation.
    pub(super) fn read(pem: &str, key: &str) -> Result<Self, Failure> {
        let own = decode(pem)?;
        let key = KeyPair::from_pem(key)?;
        if own.subject_public_key_info.subject_public_key.raw_bytes() != key.public_key_raw() {
            return Err("the key is not that of the certificate".into());
        }
        let name = own.subject.0.first().and_then(|part| part.0.get(0)).map_or(&[][..], |name| name.value.value());
        let mut params = params(&String::from_utf8_lossy(name), Vec::new(), CA_DAYS)?;
        if let Some((_, identifier)) = own.get::<SubjectKeyIdentifier>()? {
            params.key_identifier_method = KeyIdMethod::PreSpecified(identifier.0.into_bytes());
        }
        // Clients find the CA by the bytes of its name.
        if decode(&params.self_signed(&key)?.pem())?.subject != own.subject {
            return Err("its subject must be a single common name in UTF-8: sign with your own tools".into());
        }
        Ok(Self { issuer: Issuer::new(params, key), pem: pem.to_owned() })
    }

    pub(super) fn own_files(&self) -> Files {
        [("ca.pem".to_owned(), self.pem.clone()), ("ca.key".to_owned(), self.issuer.key().serialize_pem())].into()
    }

    /// A new key and its certificate. Without a name or an address they are a client's, and cannot serve.
    pub(super) fn issue(&self, names: Vec<String>) -> Result<Files, Error> {
        let is_host = !names.is_empty();
        let mut params = params(if is_host { "quorate host" } else { "quorate client" }, names, CERTIFICATE_DAYS)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.extended_key_usages.extend(is_host.then_some(ExtendedKeyUsagePurpose::ServerAuth));

        let key = new_key()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok([("tls.pem".to_owned(), certificate.pem()), ("tls.key".to_owned(), key.serialize_pem())].into())
    }
}

/// The first certificate of a file.
fn decode(pem: &str) -> Result<TbsCertificate, Failure> {
    Ok(x509_cert::Certificate::from_der(&CertificateDer::from_pem_slice(pem.as_bytes())?)?.tbs_certificate)
}

/// The DNS names and IP addresses for which a certificate is valid.
pub(super) fn names_in(pem: &str) -> Result<Vec<String>, Failure> {
    let text = |name: GeneralName| match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes.as_bytes()).map(IpAddr::from);
            Some(v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from)).ok()?.to_string())
        }
        _ => None,
    };
    let names = decode(pem)?.get::<SubjectAltName>()?.map(|(_, names)| names.0).unwrap_or_default();
    Ok(names.into_iter().map(text).collect::<Option<_>>().ok_or("it must have only DNS names and IP addresses")?)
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
