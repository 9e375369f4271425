//! The certificate of a server and the CAs of its clients, renewed without a restart.

use quorate::config::{Watched, read_file};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::CertifiedKey,
};
use std::{
    path::Path,
    sync::{Arc, PoisonError, RwLock},
};
use x509_cert::der::Decode as _;

/// A certificate with its key. New connections use renewed files at once.
#[derive(Debug)]
pub struct Certificate(RwLock<Watched<Arc<CertifiedKey>>>);

impl Certificate {
    /// Reads the files that `tls_certificate` and `tls_key` of a table of the configuration name.
    pub fn load(table: &'static str, certificate: &Path, key: &Path) -> Result<Certificate, String> {
        let (certificate, key) = (certificate.to_owned(), key.to_owned());
        let files = [certificate.clone(), key.clone()];
        let pair = Watched::new(files, move || read_pair(table, &certificate, &key).map(Arc::new))?;
        Ok(Certificate(RwLock::new(pair)))
    }

    /// Uses other files from now on. Returns whether their certificate differs.
    pub fn replace(&self, new: Certificate) -> bool {
        let new = new.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        let mut current = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let differs = current.get().cert != new.get().cert;
        *current = new;
        differs
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.read().unwrap_or_else(PoisonError::into_inner).get())
    }
}

/// Reads the CAs that sign clients' certificates. `table` names the setting in errors.
#[doc(hidden)]
pub fn read_client_authorities(table: &str, file: &Path) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let unusable = |error: &dyn std::fmt::Display| format!("{table}.tls_client_ca {}: {error}", file.display());
    let roots = read_authorities(file).map_err(|error| unusable(&error))?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build().map_err(|error| unusable(&error))
}

/// Reads at least one CA.
#[doc(hidden)]
pub fn read_authorities(file: &Path) -> Result<RootCertStore, Box<dyn std::error::Error + Send + Sync>> {
    let mut roots = RootCertStore::empty();
    for authority in CertificateDer::pem_slice_iter(&read_file(file)?) {
        roots.add(authority?)?;
    }
    if roots.is_empty() {
        return Err("there is no certificate in it".into());
    }
    Ok(roots)
}

/// Reads a certificate chain and the key that belongs to it.
#[doc(hidden)]
pub fn read_pair(table: &str, certificate: &Path, key: &Path) -> Result<CertifiedKey, String> {
    let unusable =
        |name: &str, path: &Path, error: &dyn std::fmt::Display| format!("{table}.{name} {}: {error}", path.display());
    let pem = read_file(certificate).map_err(|error| unusable("tls_certificate", certificate, &error))?;
    let chain = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>();
    let chain = chain.map_err(|error| unusable("tls_certificate", certificate, &error))?;
    let Some(own) = chain.first() else {
        return Err(unusable("tls_certificate", certificate, &"there is no certificate in it"));
    };
    // Otherwise the error below would blame the key.
    x509_cert::Certificate::from_der(own).map_err(|error| unusable("tls_certificate", certificate, &error))?;
    let pem = read_file(key).map_err(|error| unusable("tls_key", key, &error))?;
    let secret = PrivateKeyDer::from_pem_slice(&pem).map_err(|error| unusable("tls_key", key, &error))?;
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let secret = provider.key_provider.load_private_key(secret).map_err(|error| unusable("tls_key", key, &error))?;
    let pair = CertifiedKey::new(chain, secret);
    let other = |error| unusable("tls_key", key, &format!("does not belong to {}: {error}", certificate.display()));
    pair.keys_match().map_err(other)?;
    Ok(pair)
}
