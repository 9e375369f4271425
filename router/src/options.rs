//! The settings of the router: where it listens, and what it does with which calls.

use super::{guess, listener::ListenerOptions, metadata::PATH_KEY};
use quorate::{
    Config, Supervisor,
    config::ElectionStrategy,
    rules::{
        health::error_tracker::Traffic,
        ids::{RelativePath, VirtualStorage},
        settings::Profile,
        sidecar::check_port_name,
    },
    transport::{ByName, MethodClassifier},
};
use serde::{Deserialize, Deserializer, de::Error as _};
use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    str::FromStr,
    time::Duration,
};

/// The settings of a [`Router`](super::Router): the table `[router]` of the program's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct RouterOptions {
    /// Where clients connect. Default `127.0.0.1:8480`. Beyond loopback it needs TLS or [`plaintext`](Self::plaintext).
    pub listen: SocketAddr,
    /// PEM file with the router's certificate and those of intermediate authorities. Renewed files are used at once.
    pub tls_certificate: Option<PathBuf>,
    /// PEM file with its key.
    pub tls_key: Option<PathBuf>,
    /// PEM file with authorities. Only clients with a certificate that one of them has signed may connect.
    pub tls_client_ca: Option<PathBuf>,
    /// Whether clients on other machines may connect without TLS.
    pub plaintext: bool,
    /// Name of the metadata key with the repository's path. Default `quorate-path`.
    pub path_key: String,
    /// The field of a call's first message that has the path, for calls without the metadata key.
    pub field: Option<FieldPath>,
    /// The repository of calls that name none.
    pub default_path: Option<RelativePath>,
    /// Whether the first write creates an unknown repository. With node libraries, one that the service refuses leaves none behind.
    pub create: bool,
    /// Whether that includes paths such as `../x`, `/x` and `-rf` where sidecars have snapshot commands.
    pub create_unsafe_paths: bool,
    /// Methods that only read, as `/package.Service/Method` with `*` for any text.
    pub reads: Vec<String>,
    /// Methods that write.
    pub writes: Vec<String>,
    /// Whether methods in neither list are classified by name: `Get…`, `List…` and the like read, unless they go on like
    /// `GetOrCreate`. Default `true`; with `false` they all write.
    pub guess_reads: bool,
    /// Idempotent unary methods, which the router retries when the outcome is unknown. In files also `idempotent`.
    #[serde(alias = "idempotent")]
    pub repeatable: Vec<String>,
    /// Number of up-to-date replicas that must have applied a write. Default: the majority, by [`quorate::rules::quorum`].
    pub copies: Option<u32>,
    /// How long a call waits for a node that can answer it. Default 10 s.
    #[serde(deserialize_with = "duration")]
    pub hold: Duration,
    /// Whether reads go on from cached knowledge while this router does not reach the database. They may then miss writes, and have the
    /// trailer `quorate-stale`. Default `true`; with `false` they wait and fail like writes.
    pub stale_reads: bool,
    /// Whether a primary is replaced when its writes fail although it passes its health checks. Default `true`.
    pub replace_failing_primary: bool,
    /// Number of threads. Default: one per core.
    pub threads: Option<usize>,
    /// Listeners for programs that do not speak gRPC.
    pub tcp: Vec<ListenerOptions>,
}

/// How the router treats a method.
pub(super) struct Classified {
    pub(super) kind: Traffic,
    /// Whether its name has decided that.
    pub(super) is_guess: bool,
}

impl Default for RouterOptions {
    fn default() -> Self {
        Self {
            listen: (Ipv4Addr::LOCALHOST, 8_480).into(),
            tls_certificate: None,
            tls_key: None,
            tls_client_ca: None,
            plaintext: false,
            path_key: PATH_KEY.to_owned(),
            field: None,
            default_path: None,
            create: false,
            create_unsafe_paths: false,
            reads: Vec::new(),
            writes: Vec::new(),
            guess_reads: true,
            repeatable: Vec::new(),
            copies: None,
            hold: Duration::from_secs(10),
            stale_reads: true,
            replace_failing_primary: true,
            threads: None,
            tcp: Vec::new(),
        }
    }
}

impl RouterOptions {
    /// All problems, each as its key and what is wrong.
    #[must_use]
    pub fn problems(&self) -> Vec<(&'static str, String)> {
        let mut problems = Vec::new();
        if self.tls_certificate.is_some() != self.tls_key.is_some() {
            problems.push(("tls_certificate", "needs tls_key, and the other way round".to_owned()));
        }
        if self.tls_client_ca.is_some() && self.tls_certificate.is_none() {
            problems.push(("tls_client_ca", "needs tls_certificate and tls_key".to_owned()));
        }
        if !self.listen.ip().is_loopback() && self.tls_certificate.is_none() && !self.plaintext {
            let listen = self.listen;
            let what = format!(
                "{listen} is not allowed without TLS: set tls_certificate and tls_key, or plaintext = true, or use 127.0.0.1"
            );
            problems.push(("listen", what));
        }
        let key = &self.path_key;
        let is_key = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || "-_.".contains(letter);
        if key.is_empty() || !key.chars().all(is_key) || key.starts_with("grpc-") || key.ends_with("-bin") {
            let what = format!(
                "{key:?} is not allowed: it must be a metadata key of lower-case letters, digits, `-`, `_` and `.`"
            );
            problems.push(("path_key", what));
        }
        for (name, methods) in [("reads", &self.reads), ("writes", &self.writes), ("repeatable", &self.repeatable)] {
            for method in methods.iter().filter(|method| !method.starts_with('/')) {
                problems.push((
                    name,
                    format!("{method:?} is not allowed: it must be /package.Service/Method, with * for any text"),
                ));
            }
        }
        for (name, value) in [("copies", self.copies.map(|copies| copies as usize)), ("threads", self.threads)] {
            if value == Some(0) {
                problems.push((name, "0 is not allowed: it must be at least 1".to_owned()));
            }
        }
        problems.extend(self.tcp.iter().flat_map(|listener| self.problems_of(listener)));
        problems
    }

    fn problems_of(&self, listener: &ListenerOptions) -> Vec<(&'static str, String)> {
        let Some(listen) = listener.listen else { return vec![("tcp.listen", "is missing".to_owned())] };
        let mut problems = Vec::new();
        let has_client_certificates = listener.tls && self.tls_client_ca.is_some();
        if !listen.ip().is_loopback() && !has_client_certificates && !listener.program_authenticates {
            let what = format!(
                "{listen} is not allowed, because the program sees every client as 127.0.0.1 and may trust it: set tls = true with \
                 router.tls_client_ca, or program_authenticates = true, or use 127.0.0.1"
            );
            problems.push(("tcp.listen", what));
        }
        if listener.tls && self.tls_certificate.is_none() {
            problems.push(("tcp.tls", format!("of {listen} needs router.tls_certificate and router.tls_key")));
        }
        if let Some(name) = &listener.port
            && let Err(allowed) = check_port_name(name)
        {
            problems.push(("tcp.port", format!("{name:?} is not allowed: {allowed}")));
        }
        if listener.connections == 0 {
            problems.push(("tcp.connections", "0 is not allowed: it must be at least 1".to_owned()));
        }
        problems
    }

    /// The repository to which a listener leads. The error begins with the listener's address.
    #[doc(hidden)] // For the daemon's check of its file.
    pub fn repository_of(
        &self,
        listener: &ListenerOptions,
        config: &Config,
    ) -> Result<(VirtualStorage, RelativePath), String> {
        let listen = listener.listen.map(|address| address.to_string()).unwrap_or_default();
        let path = listener.path.as_ref().or(self.default_path.as_ref());
        let path = path.ok_or_else(|| format!("{listen} needs `path`, or router.default_path"))?;

        let name = listener.virtual_storage.as_ref().map(VirtualStorage::as_str);
        let virtual_storage = named_or_only(name, config);
        Ok((virtual_storage.map_err(|why| format!("{listen}: `virtual_storage` {why}"))?, path.clone()))
    }

    /// `None`: a health check or reflection, which no pattern can claim.
    pub(super) fn classify(&self, path: &str) -> Option<Classified> {
        let by_first_word = ByName.classify(path)?;
        Some(if is_listed(&self.writes, path) {
            Classified { kind: Traffic::Write, is_guess: false }
        } else if is_listed(&self.reads, path) {
            Classified { kind: Traffic::Read, is_guess: false }
        } else if self.guess_reads && by_first_word == Traffic::Read {
            Classified { kind: guess::by_later_words(path), is_guess: true }
        } else {
            // Always safe: a read that is replicated only costs more.
            Classified { kind: Traffic::Write, is_guess: false }
        })
    }

    pub(super) fn is_idempotent(&self, path: &str) -> bool {
        is_listed(&self.repeatable, path)
    }
}

/// The virtual storage of this name, or without a name the only one. The error goes after the name of the key.
pub(super) fn named_or_only(name: Option<&str>, config: &Config) -> Result<VirtualStorage, String> {
    let names = || config.virtual_storages.iter().map(|of| of.name.as_str()).collect::<Vec<_>>().join(", ");
    match (name, config.virtual_storages.as_slice()) {
        (None, [only]) => Ok(only.name.clone()),
        (None, _) => Err(format!("is missing: it must be one of {}", names())),
        (Some(name), all) => {
            let found = all.iter().find(|of| of.name.as_str() == name);
            found
                .map(|of| of.name.clone())
                .ok_or_else(|| format!("{name:?} is not allowed: it must be one of {}", names()))
        }
    }
}

fn is_listed(methods: &[String], path: &str) -> bool {
    methods.iter().any(|pattern| quorate::rules::pattern::matches(pattern, path))
}

/// Why this supervisor cannot have a router.
pub(super) fn supported(supervisor: &Supervisor) -> Result<(), String> {
    let config = supervisor.config();
    if supervisor.settings().profile == Profile::Praefect {
        return Err("a router is not possible in profile praefect, where writes have no epochs".to_owned());
    }
    if config.failover.election_strategy != ElectionStrategy::PerRepository {
        return Err(
            "a router needs failover.election_strategy = \"per_repository\", which gives each repository an epoch"
                .to_owned(),
        );
    }
    Ok(())
}

fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(from)?;
    let wrong = |_| D::Error::custom(format!("{text:?} is not allowed: it must be a duration such as 10s"));
    humantime::parse_duration(&text).map_err(wrong)
}

/// Numbers of nested message fields: `1.3` is field 3 of the message in field 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldPath(Vec<u32>);

impl FieldPath {
    pub(super) fn numbers(&self) -> &[u32] {
        &self.0
    }
}

impl FromStr for FieldPath {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let number = |part: &str| part.parse().ok().filter(|number| (1..1 << 29).contains(number));
        let numbers: Option<Vec<u32>> = text.split('.').map(number).collect();
        numbers.map(Self).ok_or_else(|| format!("{text:?} is not allowed: it must be numbers of fields, such as 1.3"))
    }
}

impl<'de> Deserialize<'de> for FieldPath {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Written {
            Number(u32),
            Text(String),
        }
        let text = match Written::deserialize(from)? {
            Written::Number(number) => number.to_string(),
            Written::Text(text) => text,
        };
        text.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_methods_come_before_guesses_and_writes_before_reads() {
        let options = RouterOptions {
            reads: vec!["/a.B/*".to_owned(), "/grpc.*/Check".to_owned()],
            writes: vec!["/a.B/GetAndDelete".to_owned()],
            ..RouterOptions::default()
        };
        for (path, kind) in [
            ("/a.B/Transform", Some(Traffic::Read)),
            ("/a.B/GetAndDelete", Some(Traffic::Write)),
            ("/a.C/Get", Some(Traffic::Read)),
            ("/a.C/Transform", Some(Traffic::Write)),
            ("/grpc.examples.C/Transform", Some(Traffic::Write)),
            ("/grpc.health.v1.Health/Check", None),
        ] {
            assert_eq!(options.classify(path).map(|method| method.kind), kind, "{path}");
        }
    }

    #[test]
    fn a_tcp_listener_beyond_loopback_needs_client_certificates_or_a_program_that_authenticates() {
        let certificate = "tls_certificate = 'a'\ntls_key = 'b'";
        let mutual = format!("{certificate}\ntls_client_ca = 'c'");
        for (router, listener, is_allowed) in [
            ("plaintext = true", "", false),
            (certificate, "tls = true", false),
            (&mutual, "", false),
            (&mutual, "tls = true", true),
            ("", "program_authenticates = true", true),
            ("", "program_authenticates = true\ntls = true", false),
        ] {
            let text = format!("{router}\n[[tcp]]\nlisten = '0.0.0.0:1'\n{listener}");
            assert_eq!(toml::from_str::<RouterOptions>(&text).unwrap().problems().is_empty(), is_allowed, "{text}");
        }
    }

    #[test]
    fn problems_name_the_key_the_value_and_what_is_allowed() {
        let options: RouterOptions = toml::from_str(
            "listen = '0.0.0.0:1'\ntls_client_ca = 'ca.pem'\npath_key = 'Path'\nreads = ['Get*']\ncopies = 0",
        )
        .unwrap();
        let problems = options.problems();
        let keys: Vec<&str> = problems.iter().map(|(key, _)| *key).collect();
        assert_eq!(keys, ["tls_client_ca", "listen", "path_key", "reads", "copies"]);
        assert!(problems[1].1.contains("0.0.0.0:1") && problems[1].1.contains("plaintext"), "{problems:?}");
        for (text, expected) in [("hold = 'soon'", "soon"), ("field = '1.x'", "1.3"), ("port = 1", "listen")] {
            let error = toml::from_str::<RouterOptions>(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
