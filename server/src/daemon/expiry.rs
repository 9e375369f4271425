//! When the certificates of a process expire, for the metrics.

use super::{access::Shared, settings::Settings};
use quorate::{
    Config, Supervisor,
    config::read_file,
    telemetry::{
        Meter, Recorder,
        metrics::{CERTIFICATE_EXPIRY, Metric, SIDECAR_CERTIFICATE_EXPIRY},
    },
};
use quorate_router::certificate::read_pair;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::{collections::BTreeMap, path::PathBuf, sync::PoisonError, time::Duration};
use tokio::time::sleep;
use x509_cert::der::Decode as _;

/// The pause between two readings of the files.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);

/// Unix times in seconds, by the setting that names the file.
pub(crate) type Expiry = BTreeMap<String, u64>;

/// The files of one side of a TLS connection, each with its setting.
#[derive(Clone)]
pub(crate) struct TlsFiles {
    pub(crate) certificate: (&'static str, Option<PathBuf>),
    pub(crate) key: Option<PathBuf>,
    pub(crate) authorities: (&'static str, Option<PathBuf>),
}

impl TlsFiles {
    /// Reads the files. Unusable ones keep their last time, as connections keep the last good certificate.
    pub(crate) async fn update(self, expiry: &mut Expiry) {
        for (setting, file) in [&self.certificate, &self.authorities] {
            if file.is_none() {
                expiry.remove(*setting);
            }
        }
        let read = move || [self.chain_expiry(), self.authorities_expiry()];
        expiry.extend(quorate::elsewhere(read).await.unwrap_or_default().into_iter().flatten());
    }

    /// A chain is useless when the first of its certificates expires.
    fn chain_expiry(&self) -> Option<(String, u64)> {
        let (setting, file) = &self.certificate;
        // A pipe has been read already, and would block.
        let file = file.as_ref().filter(|file| file.is_file())?;
        let pair = read_pair(setting, file, self.key.as_ref().filter(|key| key.is_file())?).ok()?;
        Some(((*setting).to_owned(), pair.cert.iter().filter_map(not_after).min()?))
    }

    /// A bundle is useless when the last of its CAs expires. Vendors' bundles keep expired ones.
    fn authorities_expiry(&self) -> Option<(String, u64)> {
        let (setting, file) = &self.authorities;
        let pem = read_file(file.as_ref().filter(|file| file.is_file())?).ok()?;
        let authorities: Vec<_> = CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().ok()?;
        Some(((*setting).to_owned(), authorities.iter().filter_map(not_after).max()?))
    }
}

fn not_after(certificate: &CertificateDer<'_>) -> Option<u64> {
    let validity = x509_cert::Certificate::from_der(certificate).ok()?.tbs_certificate.validity;
    Some(validity.not_after.to_unix_duration().as_secs())
}

fn files_of_daemon(config: &Config, settings: &Settings) -> Vec<TlsFiles> {
    let database = &config.database;
    let mut files = vec![
        TlsFiles {
            certificate: ("health.tls_cert", config.health.tls_cert.clone()),
            key: config.health.tls_key.clone(),
            authorities: ("health.tls_ca", config.health.tls_ca.clone()),
        },
        TlsFiles {
            certificate: ("server.tls_certificate", settings.tls_certificate.clone()),
            key: settings.tls_key.clone(),
            authorities: ("server.tls_client_ca", settings.tls_client_ca.clone()),
        },
        TlsFiles {
            certificate: ("database.sslcert", database.url.file("sslcert")),
            key: database.url.file("sslkey"),
            authorities: ("database.sslrootcert", database.url.file("sslrootcert")),
        },
    ];
    files.extend(database.session_pooled.as_ref().map(|url| TlsFiles {
        certificate: ("database.session_pooled.sslcert", url.file("sslcert")),
        key: url.file("sslkey"),
        authorities: ("database.session_pooled.sslrootcert", url.file("sslrootcert")),
    }));
    files.extend(settings.router.as_ref().map(|router| TlsFiles {
        certificate: ("router.tls_certificate", router.tls_certificate.clone()),
        key: router.tls_key.clone(),
        authorities: ("router.tls_client_ca", router.tls_client_ca.clone()),
    }));
    files
}

/// The series of a gauge, by their labels.
struct Gauge<const LABELS: usize> {
    metric: &'static Metric,
    series: BTreeMap<[String; LABELS], u64>,
}

impl<const LABELS: usize> Gauge<LABELS> {
    fn replace(&mut self, recorder: &dyn Recorder, series: BTreeMap<[String; LABELS], u64>) {
        for labels in self.series.keys().filter(|labels| !series.contains_key(*labels)) {
            recorder.forget(self.metric, &labels.each_ref().map(String::as_str));
        }
        for (labels, time) in &series {
            recorder.set(self.metric, &labels.each_ref().map(String::as_str), *time as f64);
        }
        self.series = series;
    }
}

/// Keeps the metrics of the daemon's certificates up to date, and of those that sidecars report.
pub(super) async fn export(supervisor: Supervisor, settings: Shared, meter: Meter) {
    let Some(recorder) = meter.recorder() else { return };
    let mut expiry = Expiry::new();
    let mut own = Gauge { metric: &CERTIFICATE_EXPIRY, series: BTreeMap::new() };
    let mut sidecars = Gauge { metric: &SIDECAR_CERTIFICATE_EXPIRY, series: BTreeMap::new() };
    loop {
        let all = files_of_daemon(&supervisor.config(), &settings.read().unwrap_or_else(PoisonError::into_inner));
        for files in all {
            files.update(&mut expiry).await;
        }
        own.replace(recorder, expiry.iter().map(|(setting, time)| ([setting.clone()], *time)).collect());

        let mut reported = BTreeMap::new();
        for (node, details) in supervisor.sidecar_details() {
            for (setting, time) in details.certificate_expiry {
                reported.insert([node.virtual_storage.to_string(), node.storage.to_string(), setting], time);
            }
        }
        sidecars.replace(recorder, reported);
        sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[tokio::test]
    async fn a_renewed_certificate_counts_only_with_its_key() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let files = TlsFiles {
            certificate: ("chain", Some(path("pem"))),
            key: Some(path("key")),
            authorities: ("bundle", Some(path("pem"))),
        };
        let end = |year| rcgen::date_time_ymd(year, 1, 1);
        let seconds = |year| end(year).unix_timestamp().unsigned_abs();
        let write_chain = |years: [i32; 2]| {
            let key = rcgen::KeyPair::generate().unwrap();
            let chain = years.map(|year| {
                let mut params = rcgen::CertificateParams::default();
                params.not_after = end(year);
                params.self_signed(&key).unwrap().pem()
            });
            fs::write(path("pem"), chain.concat()).unwrap();
            key.serialize_pem()
        };
        let mut expiry = Expiry::new();
        fs::write(path("key"), write_chain([2040, 2030])).unwrap();
        files.clone().update(&mut expiry).await;
        assert_eq!([expiry["chain"], expiry["bundle"]], [2030, 2040].map(seconds));

        let key = write_chain([2060, 2070]);
        files.clone().update(&mut expiry).await;
        assert_eq!(expiry["chain"], seconds(2030));
        fs::write(path("key"), key).unwrap();
        files.update(&mut expiry).await;
        assert_eq!(expiry["chain"], seconds(2060));
    }
}
