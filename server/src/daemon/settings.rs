//! The daemon's configuration: the supervisor's keys, and the tables `[server]`, `[router]` and `[copier]`.

use super::{
    copier::{self, CopierSettings},
    tls::ClientAuthorities,
};
use crate::cli::{Exit, Trouble, client::SOCKET};
use quorate::{
    Config, ConfigError,
    config::{
        Problem,
        sections::{
            Key, Section, Sections,
            Slot::{Choice, File, Flag, Other, Text},
            parse_into,
        },
    },
};
use quorate_server::{Caller, Role, RouterOptions, certificate::Certificate};
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Everything that only the daemon reads. `SERVER` describes the fields.
#[derive(Debug, Clone, Default)]
pub(crate) struct Settings {
    /// `None`: the default path.
    pub(super) socket: Option<PathBuf>,
    pub(super) listen: Option<SocketAddr>,
    pub(super) probes: Option<SocketAddr>,
    pub(super) tls_certificate: Option<PathBuf>,
    pub(super) tls_key: Option<PathBuf>,
    pub(super) tls_client_ca: Option<PathBuf>,
    /// The parsed client CAs.
    pub(super) client_authorities: Option<Arc<ClientAuthorities>>,
    pub(super) local_viewers: bool,
    pub(super) log: LogFormat,
    pub(super) token: Vec<Token>,
    /// `None`: there is no router.
    pub(crate) router: Option<RouterOptions>,
    pub(super) copier: CopierSettings,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum LogFormat {
    #[default]
    Text,
    Json,
}

/// A client's credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) name: String,
    pub(crate) role: Role,
    pub(crate) sha256: String,
    pub(crate) certificate_name: String,
}

impl Token {
    pub(super) fn caller(&self) -> Caller {
        Caller { name: self.name.clone(), role: self.role }
    }
}

/// A token while it is read.
#[derive(Default)]
struct TokenDraft {
    name: Option<String>,
    role: Option<Role>,
    sha256: Option<String>,
    certificate_name: Option<String>,
}

type ServerKey = Key<Settings>;
type TokenKey = Key<TokenDraft>;

const SERVER: Section<Settings> = Section { name: "server", keys: SERVER_KEYS };
const TOKEN: Section<TokenDraft> = Section { name: "server.token", keys: TOKEN_KEYS };

const SERVER_KEYS: &[ServerKey] = &[
    ServerKey::new(
        "socket",
        Other("a path", |to, value| parse_into::<PathBuf, _>(&mut to.socket, value), |_| SOCKET.to_owned()),
        "Unix socket of the HTTP API. Its owner and group have the role `admin`. `\"\"`: no socket.",
    ),
    ServerKey::new(
        "listen",
        Other("IP:PORT", |to, value| parse_into::<SocketAddr, _>(&mut to.listen, value), |_| String::new()),
        "TCP address of the HTTP API and the page. Beyond loopback it needs TLS.",
    ),
    ServerKey::new(
        "probes",
        Other("IP:PORT", |to, value| parse_into::<SocketAddr, _>(&mut to.probes, value), |_| String::new()),
        "TCP address that serves only liveness, readiness and metrics, without TLS or credentials.",
    ),
    ServerKey::new(
        "tls_certificate",
        File(|of| &mut of.tls_certificate),
        "PEM file with the certificate chain for `listen`. A renewed file is used without a reload.",
    )
    .live(),
    ServerKey::new("tls_key", File(|of| &mut of.tls_key), "PEM file with the private key of `tls_certificate`.").live(),
    ServerKey::new(
        "tls_client_ca",
        File(|of| &mut of.tls_client_ca),
        "PEM file with the CAs whose certificates may name clients, for `certificate_name`.",
    )
    .live(),
    ServerKey::new(
        "local_viewers",
        Flag(|of| &mut of.local_viewers),
        "Whether clients on this machine may read over TCP without a token.",
    )
    .live(),
    ServerKey::new(
        "log",
        Choice(
            &["text", "json"],
            |to, index| to.log = if index == 0 { LogFormat::Text } else { LogFormat::Json },
            |of| of.log as usize,
        ),
        "Format of the log on standard error.",
    ),
];

const TOKEN_KEYS: &[TokenKey] = &[
    TokenKey::new("name", Text(|of| &mut of.name), "The client's name in the history and the log.")
        .default_text("required")
        .live(),
    TokenKey::new(
        "role",
        Other(
            "\"viewer\", \"application\", \"operator\" or \"admin\"",
            |to, value| parse_into::<Role, _>(&mut to.role, value),
            |_| String::new(),
        ),
        "What the client may do.",
    )
    .default_text("required")
    .live(),
    TokenKey::new(
        "sha256",
        Text(|of| &mut of.sha256),
        "Hash of the token, or of a client certificate or its public key, as `quorate token create` prints it.",
    )
    .live(),
    TokenKey::new(
        "certificate_name",
        Text(|of| &mut of.certificate_name),
        "Instead of `sha256`: a name in a client certificate that a CA in `server.tls_client_ca` has signed.",
    )
    .live(),
];

/// Reads the file and the environment. Reports all problems at once.
pub(super) fn load(file: &Path) -> Result<(Config, Settings), ConfigError> {
    let (config, settings) = Config::load_with(file, std::env::vars_os(), Settings::read)?;
    let Some(router) = &settings.router else { return Ok((config, settings)) };
    let lost = router.tcp.iter().filter_map(|listener| router.repository_of(listener, &config).err());
    let problems: Vec<_> = lost.map(|what| Problem::new("router.tcp", what)).collect();
    if problems.is_empty() { Ok((config, settings)) } else { Err(ConfigError { problems }) }
}

/// Also checks what only a start would notice. The error has one line for each problem, which begins with its key.
pub(crate) fn load_checked(file: &Path) -> Result<(Config, Settings), Trouble> {
    let checked = load(file).and_then(|loaded| quorate::check_start(&loaded.0).map(|()| loaded));
    checked.map_err(|error| {
        let lines: Vec<_> = error.problems.iter().map(|problem| format!("{}: {}", problem.key, problem.what)).collect();
        Trouble::new(Exit::Usage, lines.join("\n"))
    })
}

impl Settings {
    /// `None`: there is no unix socket.
    pub(super) fn socket(&self) -> Option<&Path> {
        Some(self.socket.as_deref().unwrap_or(Path::new(SOCKET))).filter(|path| !path.as_os_str().is_empty())
    }

    /// The API's certificate; `None`: it has none.
    pub(super) fn certificate(&self) -> Result<Option<Certificate>, String> {
        let files = self.tls_certificate.as_deref().zip(self.tls_key.as_deref());
        files.map(|(certificate, key)| Certificate::load("server", certificate, key)).transpose()
    }

    fn read(file: &mut Sections) -> Settings {
        let (tokens, mut problems) = (file.rows(&TOKEN), Vec::new());
        let mut settings = file.table(&SERVER, "token").unwrap_or_default();
        let listeners = file.rows(&quorate_router::keys::TCP);
        settings.router = file.table(&quorate_router::keys::SECTION, "tcp");
        if let Some(router) = &mut settings.router {
            router.tcp = listeners;
        }
        settings.copier = file.table(&copier::SECTION, "").unwrap_or_default();
        for (position, token) in tokens.into_iter().enumerate() {
            match token.finish(settings.tls_client_ca.is_some()) {
                Ok(token) => settings.token.push(token),
                Err((key, what)) => problems.push(Problem::new(format!("server.token[{position}].{key}"), what)),
            }
        }
        // These errors begin with their key.
        let of_file = |text: String| {
            let (key, what) = text.split_once(' ').unwrap_or(("server", &text));
            Problem::new(key, what)
        };
        problems.extend(settings.certificate().err().map(of_file));
        match settings.tls_client_ca.as_deref().map(ClientAuthorities::load).transpose() {
            Ok(authorities) => settings.client_authorities = authorities.map(Arc::new),
            Err(what) => problems.push(of_file(what)),
        }
        let router = settings.router.iter().flat_map(RouterOptions::problems).collect();
        for (table, found) in
            [("server", settings.problems()), ("router", router), ("copier", settings.copier.options.problems())]
        {
            problems.extend(found.into_iter().map(|(key, what)| Problem::new(format!("{table}.{key}"), what)));
        }
        file.refuse(problems);
        settings
    }

    /// Keys of `[server]` that contradict each other.
    fn problems(&self) -> Vec<(&'static str, String)> {
        let mut problems = Vec::new();
        if self.tls_certificate.is_some() != self.tls_key.is_some() {
            problems.push(("tls_certificate", "needs server.tls_key, and the other way round".to_owned()));
        }
        if let Some(listen) = self.listen.filter(|listen| !listen.ip().is_loopback() && self.tls_certificate.is_none())
        {
            let what = format!(
                "{listen} is not allowed without TLS: set server.tls_certificate and server.tls_key, or use 127.0.0.1"
            );
            problems.push(("listen", what));
        }
        if self.socket().is_none() && self.listen.is_none() {
            problems.push(("socket", "is empty and server.listen is not set: one of them is needed".to_owned()));
        }
        problems
    }
}

impl TokenDraft {
    /// The error is a key and its problem.
    fn finish(self, has_client_ca: bool) -> Result<Token, (&'static str, &'static str)> {
        let (name, role) = (self.name.ok_or(("name", "is missing"))?, self.role.ok_or(("role", "is missing"))?);
        let (sha256, certificate_name) = (self.sha256.unwrap_or_default(), self.certificate_name.unwrap_or_default());
        if !certificate_name.is_empty() {
            if !has_client_ca || !sha256.is_empty() {
                return Err(("certificate_name", "needs server.tls_client_ca, and no sha256 beside it"));
            }
        } else if sha256.len() != 64 || !sha256.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(("sha256", "is not allowed: it must be the 64 digits that `quorate token create` prints"));
        }
        Ok(Token { name, role, sha256, certificate_name })
    }
}

#[cfg(test)]
#[path = "settings_tests.rs"]
mod tests;
