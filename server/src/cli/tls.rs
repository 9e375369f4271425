//! TLS to a supervisor's API.

use quorate::config::{Watched, read_file};
use quorate_router::certificate::read_authorities;
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use std::{
    error::Error,
    fmt::Display,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio_rustls::TlsConnector;

#[derive(Debug, Clone, clap::Args)]
pub(super) struct TlsFlags {
    /// PEM file with the CAs of https:// addresses. Default: the system's
    #[arg(long, global = true, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Client certificate instead of a token, a PEM file
    #[arg(long, global = true, value_name = "FILE", requires = "key")]
    certificate: Option<PathBuf>,
    /// Private key of the client certificate, a PEM file
    #[arg(long, global = true, value_name = "FILE", requires = "certificate")]
    key: Option<PathBuf>,
}

impl TlsFlags {
    /// Follows the files, because `events`, `--watch` and `--join` can outlive a certificate.
    pub(super) fn connector(&self) -> Result<Watched<TlsConnector>, Box<dyn Error>> {
        let flags = self.clone();
        Watched::new([&self.ca, &self.certificate, &self.key].into_iter().flatten().cloned(), move || flags.read())
    }

    fn read(&self) -> Result<TlsConnector, Box<dyn Error>> {
        let mut roots = RootCertStore::empty();
        match &self.ca {
            Some(file) => roots = read_authorities(file).map_err(unusable("ca", file))?,
            None => _ = roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs),
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let config = config.with_root_certificates(roots);
        let Some((certificate, key)) = self.certificate.as_ref().zip(self.key.as_ref()) else {
            return Ok(Arc::new(config.with_no_client_auth()).into());
        };

        let pem = read_file(certificate).map_err(unusable("certificate", certificate))?;
        let chain = CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>();
        let chain = chain.map_err(unusable("certificate", certificate))?;
        let pem = read_file(key).map_err(unusable("key", key))?;
        let secret = PrivateKeyDer::from_pem_slice(&pem).map_err(unusable("key", key))?;
        let config = config.with_client_auth_cert(chain, secret).map_err(unusable("certificate", certificate))?;
        Ok(Arc::new(config).into())
    }
}

fn unusable<E: Display>(flag: &str, file: &Path) -> impl FnOnce(E) -> String {
    move |error| format!("--{flag} {}: {error}", file.display())
}
