//! Encrypted sessions, with certificates created by the test.

use super::*;
use crate::postgres::launch;
use quorate::testing::wait;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SigningKey};
use std::{
    io::{Read, Write},
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    process::Child,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};
use x509_cert::{
    Certificate, Version,
    der::{Decode, Encode, asn1::BitString},
};

struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate and its key, as PEM.
type Pair = (String, String);

impl Authority {
    fn new() -> Authority {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        Authority { pem: params.self_signed(&key).unwrap().pem(), issuer: Issuer::new(params, key) }
    }
    /// A certificate for these names and this common name.
    fn signed(&self, names: &[&str], common: &str) -> Pair {
        self.changed(names, common, |_| {})
    }
    fn changed(&self, names: &[&str], common: &str, change: impl FnOnce(&mut CertificateParams)) -> Pair {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::CommonName, common);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem())
    }
}

impl Authority {
    /// A certificate without extensions, with its name in the subject.
    fn of_version_1(&self, common: &str) -> (Vec<u8>, String) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, common);
        let signed = params.signed_by(&key, &self.issuer).unwrap();
        let mut certificate = Certificate::from_der(signed.der()).unwrap();
        (certificate.tbs_certificate.version, certificate.tbs_certificate.extensions) = (Version::V1, None);
        let signature = self.issuer.key().sign(&certificate.tbs_certificate.to_der().unwrap()).unwrap();
        certificate.signature = BitString::from_bytes(&signature).unwrap();
        (certificate.to_der().unwrap(), key.serialize_pem())
    }
}

/// A server whose certificate and rules the test changes while it runs.
struct Server {
    admin: String,
    folder: PathBuf,
    files: AtomicU32,
    _shell: Option<Child>,
}

impl Server {
    async fn start() -> Server {
        let (admin, _shell) = launch(false);
        let folder: String = raw(&admin).await.query_one("SHOW data_directory", &[]).await.unwrap().get(0);
        raw(&admin)
            .await
            .batch_execute(&format!("CREATE ROLE {GUARDED} LOGIN SUPERUSER PASSWORD '{PASSWORD}'"))
            .await
            .unwrap();
        let server = Server { admin, folder: folder.into(), files: AtomicU32::new(0), _shell };
        connect(&server.url("", "")).await.disconnect();
        server
    }
    /// The URL for `user` with parameters; an empty user is the administrator.
    fn url(&self, user: &str, parameters: &str) -> String {
        let user = if user.is_empty() { "postgres" } else { user };
        format!("{}?{parameters}", self.admin.replace("postgres@", &format!("{user}@")))
    }
    async fn version(&self) -> i32 {
        let sql = "SELECT current_setting('server_version_num')::int";
        raw(&self.admin).await.query_one(sql, &[]).await.unwrap().get(0)
    }
    /// Writes a file that only the server can read, as it requires.
    fn write(&self, text: &str) -> String {
        let path = self.folder.join(format!("file{}", self.files.fetch_add(1, Ordering::Relaxed)));
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        let owner = std::fs::metadata(&self.folder).unwrap();
        chown(&path, Some(owner.uid()), Some(owner.gid())).unwrap();
        path.display().to_string()
    }
    /// Waits until new sessions use the changed files.
    async fn reload(&self) {
        let loaded = async || {
            let row = raw(&self.admin).await.query_one("SELECT pg_conf_load_time()::text", &[]).await;
            row.unwrap().get::<_, String>(0)
        };
        let before = loaded().await;
        raw(&self.admin).await.batch_execute("SELECT pg_reload_conf()").await.unwrap();
        wait::until_async("the server reads its settings", Duration::from_secs(30), async || loaded().await != before)
            .await;
    }
    async fn set(&self, settings: &[(&str, &str)]) {
        let client = raw(&self.admin).await;
        for (name, value) in settings {
            client.batch_execute(&format!("ALTER SYSTEM SET {name} = '{value}'")).await.unwrap();
        }
        self.reload().await;
    }
    async fn present(&self, (certificate, key): &Pair) {
        let (certificate, key) = (self.write(certificate), self.write(key));
        self.set(&[("ssl_cert_file", &certificate), ("ssl_key_file", &key), ("ssl", "on")]).await;
    }
    /// Sets the rules of `pg_hba.conf`, in addition to the administrator's access without TLS.
    async fn rules(&self, rules: &str) {
        let rules = format!("hostnossl all postgres 127.0.0.1/32 trust\n{rules}\n");
        std::fs::write(self.folder.join("pg_hba.conf"), rules).unwrap();
        self.reload().await;
    }
}

/// The result of connecting: `tls`, `plain`, or the error's kind and text.
async fn outcome(server: &Server, url: &str) -> String {
    let options = PostgresOptions { migrate: false, ..PostgresOptions::default() };
    let name = format!("application_name=t{}", server.files.fetch_add(1, Ordering::Relaxed));
    let error = match PostgresStore::connect(&format!("{url}&{name}"), options).await {
        Ok(store) => {
            // The first statement opens a connection that stays open.
            store.settings_seed(&patient()).await.unwrap();
            let sql = format!(
                "SELECT bool_and(ssl)::text FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) \
                 WHERE application_name = '{}'",
                name.trim_start_matches("application_name=")
            );
            let found: String = raw(&server.admin).await.query_one(&sql, &[]).await.unwrap().get(0);
            return if found == "true" { "tls".to_owned() } else { "plain".to_owned() };
        }
        Err(error) => error,
    };
    let reported = format!("{}: {error}", error.kind().as_str());
    assert!(!reported.contains(PASSWORD), "{reported}");
    reported
}

fn parameter(name: &str, file: &Path) -> String {
    format!("{name}={}", file.display().to_string().replace('%', "%25").replace(' ', "%20").replace('&', "%26"))
}

async fn expect(server: &Server, cases: &[(String, &str)]) {
    for (url, expected) in cases {
        let found = outcome(server, url).await;
        let fits = found == *expected || (expected.len() > 5 && found.contains(expected));
        assert!(fits, "{url}: {found}, expected {expected}");
    }
}

#[tokio::test]
async fn each_mode_encrypts_and_checks_as_it_does_in_libpq() {
    let server = Server::start().await;
    let (ours, foreign) = (Authority::new(), Authority::new());
    let folder = tempfile::Builder::new().prefix("a b&c%").tempdir().unwrap();
    let file = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).unwrap();
        parameter("sslrootcert", &folder.path().join(name))
    };
    let (known, other) = (file("ours.pem", &ours.pem), file("foreign.pem", &foreign.pem));
    let url = |parameters: &str| server.url("", parameters);
    let by_name = |parameters: &str| url(parameters).replacen("127.0.0.1", "localhost", 1);

    // A server without TLS.
    let none = "the server does not support TLS, but sslmode requires it";
    let mut cases = vec![(url(""), "plain"), (url("sslmode=prefer"), "plain"), (url("sslmode=require"), none)];
    cases.push((url(&format!("sslmode=verify-full&{known}")), none));
    expect(&server, &cases).await;

    server.rules("hostssl all all 127.0.0.1/32 trust").await;
    server.present(&ours.signed(&["localhost"], "x")).await;
    expect(
        &server,
        &[
            (url(""), "tls"),
            (url("sslmode=disable"), "plain"),
            (url("sslmode=allow"), "plain"),
            (url("sslmode=prefer"), "tls"),
            (url("sslmode=require"), "tls"),
            (url(&format!("sslmode=require&{known}")), "tls"),
            (url(&format!("sslmode=require&{other}")), "the server's certificate is signed by an unknown authority"),
            (url(&format!("sslmode=verify-ca&{known}")), "tls"),
            (url(&format!("sslmode=verify-ca&{other}")), "the server's certificate is signed by an unknown authority"),
            (url("sslmode=verify-ca"), "sslmode=verify-ca needs sslrootcert"),
            (by_name("sslmode=verify-full"), "the server's certificate is signed by an unknown authority"),
            (by_name("sslrootcert=system"), "the server's certificate is signed by an unknown authority"),
            (by_name(&format!("sslmode=verify-full&{known}")), "tls"),
            (
                by_name(&format!("sslmode=verify-full&{known}&hostaddr=127.0.0.1&ssl_min_protocol_version=TLSv1.3")),
                "tls",
            ),
            (by_name(&format!("sslmode=verify-full&{known}&ssl_max_protocol_version=TLSv1.2")), "tls"),
            (
                url(&format!("sslmode=verify-full&{known}")),
                "the server's certificate is for another name: for localhost, x, not for 127.0.0.1",
            ),
        ],
    )
    .await;

    let expired = ours.changed(&["localhost"], "x", |params| params.not_after = rcgen::date_time_ymd(2001, 2, 3));
    server.present(&expired).await;
    expect(
        &server,
        &[
            (
                by_name(&format!("sslmode=verify-full&{known}")),
                "the server's certificate expired at 2001-02-03T00:00:00Z",
            ),
            (by_name(&format!("sslmode=verify-full&{known}")), ": localhost:"),
            (url("sslmode=require"), "tls"),
        ],
    )
    .await;

    // As the commands in PostgreSQL's manual create it with OpenSSL before 3.2.
    let (certificate, key) = ours.of_version_1("localhost");
    let encode = "SELECT encode($1, 'base64')";
    let text: String = raw(&server.admin).await.query_one(encode, &[&certificate]).await.unwrap().get(0);
    let pem = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
    server.present(&(pem, key)).await;
    let whole = by_name(&format!("sslmode=verify-full&{known}"));
    let older = format!("{whole}&ssl_max_protocol_version=TLSv1.2");
    let direct = format!("{whole}&sslnegotiation=direct");
    let ended = "sslnegotiation=direct needs PostgreSQL 17";
    let new = server.version().await >= 170_000;
    expect(&server, &[(whole, "tls"), (older, "tls"), (direct, if new { "tls" } else { ended })]).await;

    // A name only in the subject, and the certificate itself as the authority.
    server.present(&ours.signed(&[], "localhost")).await;
    expect(&server, &[(by_name(&format!("sslmode=verify-full&{known}")), "tls")]).await;
    let own = Authority::new();
    let (pem, key) = (own.pem.clone(), own.issuer.key().serialize_pem());
    server.present(&(pem.clone(), key)).await;
    let own = file("own.pem", &pem);
    expect(&server, &[(url(&format!("sslmode=verify-ca&{own}")), "tls")]).await;
}

#[tokio::test]
async fn server_requirements_are_met_or_reported() {
    let server = Server::start().await;
    let (ours, clients) = (Authority::new(), Authority::new());
    server.present(&ours.signed(&["127.0.0.1"], "x")).await;
    let authorities = server.write(&clients.pem);
    server.set(&[("ssl_ca_file", &authorities)]).await;
    let guarded = |password: &str, parameters: &str| server.url(&format!("{GUARDED}:{password}"), parameters);

    server.rules(&format!("hostssl all {GUARDED} 127.0.0.1/32 scram-sha-256")).await;
    expect(
        &server,
        &[
            (guarded(PASSWORD, ""), "tls"),
            (guarded(PASSWORD, "sslmode=allow"), "tls"),
            (guarded(PASSWORD, "channel_binding=require"), "tls"),
            (guarded(PASSWORD, "channel_binding=disable"), "tls"),
            (guarded(PASSWORD, "sslmode=disable"), "other: connect: the database reported an error"),
            (guarded(PASSWORD, "sslmode=disable"), "sslmode=disable forbids it"),
            (guarded("wrong", ""), "authentication: connect: the database refused the user or the password"),
            (guarded("wrong", "sslmode=allow"), "authentication: "),
        ],
    )
    .await;

    // A server with TLS whose rules reject encrypted sessions.
    server.rules(&format!("hostnossl all {GUARDED} 127.0.0.1/32 scram-sha-256")).await;
    expect(
        &server,
        &[
            (guarded(PASSWORD, ""), "plain"),
            (guarded(PASSWORD, "sslmode=require"), "authentication: "),
            (guarded("wrong", ""), "password authentication failed"),
            (guarded(PASSWORD, "channel_binding=require"), "authentication: "),
        ],
    )
    .await;

    server.rules(&format!("hostssl all {GUARDED} 127.0.0.1/32 cert")).await;
    let folder = tempfile::tempdir().unwrap();
    let shown = |name: &str, (certificate, key): Pair| {
        let (first, second) = (folder.path().join(format!("{name}.pem")), folder.path().join(format!("{name}.key")));
        std::fs::write(&first, certificate).unwrap();
        std::fs::write(&second, key).unwrap();
        guarded("", &format!("sslmode=require&{}&{}", parameter("sslcert", &first), parameter("sslkey", &second)))
    };
    expect(
        &server,
        &[
            (shown("known", clients.signed(&[], GUARDED)), "tls"),
            (shown("other", clients.signed(&[], "other")), "authentication: "),
            (shown("foreign", ours.signed(&[], GUARDED)), "the server refused the client certificate"),
            (guarded("", "sslmode=require"), "authentication: "),
        ],
    )
    .await;
}

/// A server that expects direct TLS, as PostgreSQL 17 does, without such a database.
#[tokio::test]
async fn a_direct_negotiation_begins_with_tls_and_names_the_protocol() {
    use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
    let ours = Authority::new();
    let (certificate, key) = ours.signed(&["127.0.0.1"], "x");
    let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let mut config = config.with_no_client_auth().with_single_cert(chain, key).unwrap();
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let server = std::thread::spawn(move || {
        let connection = rustls::ServerConnection::new(Arc::new(config)).unwrap();
        let mut stream = rustls::StreamOwned::new(connection, listener.accept().unwrap().0);
        let mut startup = [0; 8];
        stream.read_exact(&mut startup).unwrap();
        let body = b"SFATAL\0C3D000\0Mno such database\0\0";
        let length = u32::try_from(body.len() + 4).unwrap().to_be_bytes();
        stream.write_all(&[&b"E"[..], &length, body].concat()).unwrap();
        stream.flush().unwrap();
        (startup[4..].to_vec(), stream.conn.alpn_protocol().map(<[u8]>::to_vec))
    });
    let url = format!("postgres://u@{address}/d?sslmode=require&sslnegotiation=direct");
    let error = PostgresStore::connect(&url, PostgresOptions::default()).await.unwrap_err();
    assert_eq!(*error.kind(), StoreErrorKind::DatabaseMissing);
    assert_eq!(server.join().unwrap(), (vec![0, 3, 0, 0], Some(b"postgresql".to_vec())));
}

/// The sessions of listener and pool, with certificates that are renewed while they run.
#[tokio::test]
async fn every_session_is_encrypted_and_renewed_files_are_read() {
    let server = Server::start().await;
    let (first, second) = (Authority::new(), Authority::new());
    server.rules("hostssl all all 127.0.0.1/32 trust").await;
    server.present(&first.signed(&["127.0.0.1"], "x")).await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("root.pem");
    std::fs::write(&file, &first.pem).unwrap();
    let url = server.url("", &format!("sslmode=verify-full&application_name=ours&{}", parameter("sslrootcert", &file)));
    let store = connect(&url).await;
    let mut listener = store.listen().await.unwrap().unwrap();
    store.settings_seed(&patient()).await.unwrap();
    listener.check().await.unwrap();
    let admin = raw(&server.admin).await;
    let sessions = "SELECT count(*) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE application_name = 'ours'";
    let all: i64 = admin.query_one(sessions, &[]).await.unwrap().get(0);
    let encrypted: i64 = admin.query_one(&format!("{sessions} AND ssl"), &[]).await.unwrap().get(0);
    assert!(all >= 2 && encrypted == all, "{encrypted} of {all}");

    server.present(&second.signed(&["127.0.0.1"], "x")).await;
    let end = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE application_name = 'ours'";
    admin.query_one(end, &[]).await.unwrap();
    wait::until_async("the new authority is unknown", Duration::from_secs(10), async || {
        let answer = store.settings_seed(&patient()).await;
        answer.is_err_and(|error| *error.kind() == StoreErrorKind::Other)
    })
    .await;
    std::fs::write(&file, &second.pem).unwrap();
    store.settings_seed(&patient()).await.unwrap();
}
