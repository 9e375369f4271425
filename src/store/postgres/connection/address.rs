//! Parses a PostgreSQL URL as libpq does, but strictly, and without quoting the URL in errors.
//!
//! Each of libpq's parameters is supported, or rejected by name with a reason, so no setting is silently ignored.

use super::{
    encryption::{Mode, Tls, TlsFiles},
    losses::Losses,
    newest::NewestServer,
    servers::LastUsed,
};
use crate::{
    store::{StoreError, StoreErrorKind, StoreOp},
    support::files,
    support::similar::is_similar,
};
use percent_encoding::percent_decode_str;
use std::{
    collections::BTreeMap,
    fmt,
    net::IpAddr,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio_postgres::{Config, config::ChannelBinding};

const FORM: &str = "it must be postgres://user:password@host:port/database";
const PARAMETERS: [&str; 29] = [
    "user",
    "password",
    "password_file",
    "dbname",
    "schema",
    "host",
    "hostaddr",
    "port",
    "options",
    "application_name",
    "fallback_application_name",
    "target_session_attrs",
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "sslnegotiation",
    "sslsni",
    "ssl_min_protocol_version",
    "ssl_max_protocol_version",
    "channel_binding",
    "gssencmode",
    "connect_timeout",
    "tcp_user_timeout",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "keepalives_retries",
];
/// libpq's other parameters, and why they are rejected. A name that ends in `_` is a prefix.
const REFUSED: &[(&str, &str)] = &[
    ("passfile", "is not supported: set the password in the URL, or `password_file` in the configuration"),
    ("service", "is not supported: set host, user and database in the URL"),
    ("servicefile", "is not supported: set host, user and database in the URL"),
    ("client_encoding", "is always UTF8: leave it out"),
    ("replication", "is not allowed: a supervisor needs an ordinary session"),
    ("load_balance_hosts", "is not allowed: hosts are tried in their order, and the first that takes writes is used"),
    ("requirepeer", "is not supported"),
    ("require_auth", "is not supported"),
    ("sslcompression", "is not supported: nothing is compressed"),
    ("sslcertmode", "is not supported: a certificate is shown if `sslcert` names one and the server asks for it"),
    ("sslpassword", "is not supported: `sslkey` must be a key without a password"),
    ("sslcrl", "is not supported: revocation lists are not read"),
    ("sslcrldir", "is not supported: revocation lists are not read"),
    ("sslkeylogfile", "is not allowed: it would write secrets to a file"),
    ("krbsrvname", "is not supported, like all of Kerberos"),
    ("gsslib", "is not supported, like all of Kerberos"),
    ("gssdelegation", "is not supported, like all of Kerberos"),
    ("min_protocol_version", "is not supported: version 3.0 is spoken"),
    ("max_protocol_version", "is not supported: version 3.0 is spoken"),
    ("scram_", "is not supported: give the password"),
    ("oauth_", "is not supported: give a password or a client certificate"),
];

/// Servers, credentials and session settings. Has no `Debug`, because it contains the password. Clones share what is known
/// of the servers.
#[derive(Clone)]
pub(crate) struct Address {
    pub(crate) config: Config,
    /// The schema of our tables; `None`: the role's `search_path` decides.
    pub(crate) schema: Schema,
    /// The password from a file, if the URL has none.
    password_file: Option<Arc<files::Watched<String>>>,
    /// The servers to try, in order; at least one.
    pub(crate) servers: Vec<ServerSocket>,
    pub(crate) last_used: Arc<Mutex<LastUsed>>,
    pub(crate) newest: Arc<NewestServer>,
    pub(crate) losses: Arc<Losses>,
    pub(crate) tls: Tls,
}

/// Maximum length of a name; servers truncate longer ones.
const NAME_MAX: usize = 63;

/// The schema named in the URL, if any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Schema(pub(crate) Option<Arc<str>>);

impl Schema {
    /// The name quoted for SQL.
    pub(crate) fn quoted(&self) -> Option<String> {
        self.0.as_ref().map(|name| format!("\"{}\"", name.replace('"', "\"\"")))
    }

    /// The statement that sets `search_path` to the schema, or an empty string; `set` is `SET` or `SET LOCAL`.
    pub(crate) fn search_path(&self, set: &str) -> String {
        self.quoted().map(|name| format!("{set} search_path = {name}")).unwrap_or_default()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ServerSocket {
    /// With `address`, `host` is not looked up, but the certificate must still carry it.
    Tcp {
        host: String,
        address: Option<IpAddr>,
        port: u16,
    },
    Unix(PathBuf),
}

impl fmt::Display for ServerSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ServerSocket::Tcp { host, port, .. } if host.contains(':') => write!(f, "[{host}]:{port}"),
            ServerSocket::Tcp { host, port, .. } => write!(f, "{host}:{port}"),
            ServerSocket::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

pub(crate) fn refused(what: impl Into<String>) -> StoreError {
    StoreError::new(StoreOp::Connect, StoreErrorKind::InvalidUrl(what.into()))
}

impl Address {
    /// Parses a URL. Errors quote nothing of it except file names: with a misplaced `@`, any part may be the password.
    pub(crate) fn parse(url: &str) -> Result<Address, StoreError> {
        let rest = url.strip_prefix("postgres://").or_else(|| url.strip_prefix("postgresql://"));
        let given = Given::read(rest.ok_or_else(|| refused(FORM))?)?;
        let needed = |key: &str, what: &str| given.text(key)?.ok_or_else(|| refused(format!("{what}; {FORM}")));
        let mut config = Config::new();
        config.user(needed("user", "the user is missing")?);
        config.dbname(needed("dbname", "the database's name is missing")?);
        if let Some(password) = given.0.get("password") {
            config.password(password);
        }
        let servers = given.servers()?;
        if let Some(options) = given.text("options")? {
            config.options(options);
        }
        let name = given.text("application_name")?.or(given.text("fallback_application_name")?);
        config.application_name(name.as_deref().unwrap_or("quorate"));
        given.one_of(
            "target_session_attrs",
            "it must be any, read-write or primary, because a supervisor writes",
            &[("any", ()), ("read-write", ()), ("primary", ())],
        )?;
        given.one_of(
            "gssencmode",
            "it must be disable or prefer, because Kerberos is not supported",
            &[("disable", ()), ("prefer", ())],
        )?;
        given.times(&mut config)?;
        let password_file = given.text("password_file")?.map(PathBuf::from).map(follow_password).transpose()?;
        let (tls, schema) = (given.tls(&mut config, &servers)?, given.schema()?);
        let (last_used, newest, losses) = (Arc::default(), Arc::default(), Arc::default());
        Ok(Address { config, schema, password_file, servers, last_used, newest, losses, tls })
    }

    /// The settings for the next login, with the current password.
    pub(crate) fn login(&self) -> Config {
        let mut config = self.config.clone();
        if let Some(password) = &self.password_file {
            config.password(password.get());
        }
        config
    }
}

fn follow_password(file: PathBuf) -> Result<Arc<files::Watched<String>>, StoreError> {
    let password = files::Watched::new([file.clone()], move || {
        let text =
            files::read_text_file(&file).map_err(|error| format!("{} cannot be read: {error}", file.display()))?;
        match text.trim_end_matches(['\r', '\n']) {
            "" => Err(format!("{} is empty: it must hold the password", file.display())),
            password => Ok(password.to_owned()),
        }
    });
    password
        .map(Arc::new)
        .map_err(|what| StoreError::with_source(StoreOp::Connect, StoreErrorKind::Authentication, what))
}

/// The unescaped parameters of the URL, from its path and its query.
struct Given(BTreeMap<&'static str, Vec<u8>>);

impl Given {
    fn read(rest: &str) -> Result<Given, StoreError> {
        let mut given = Given(BTreeMap::new());
        let (credentials, rest) = split_credentials(rest);
        if let Some(credentials) = credentials {
            let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
            given.put("user", user);
            given.put("password", password);
        }
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, database) = location.split_once('/').unwrap_or((location, ""));
        if database.contains('@') && database.contains('/') {
            return Err(refused("in a user or a password `@` must be written `%40`, and `/` must be written `%2F`"));
        }
        let (mut names, mut ports) = (Vec::new(), Vec::new());
        for host in hosts.split(',') {
            let (name, port) = split_port(host).ok_or_else(|| refused(format!("a part is malformed; {FORM}")))?;
            names.push(name);
            ports.push(port);
        }
        given.put("host", &names.join(","));
        if ports.iter().any(|port| !port.is_empty()) {
            given.put("port", &ports.join(","));
        }
        given.put("dbname", database);
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) =
                pair.split_once('=').ok_or_else(|| refused("a parameter after `?` must be key=value"))?;
            // As JDBC and libpq write it.
            let (key, value) = if (key, value) == ("ssl", "true") { ("sslmode", "require") } else { (key, value) };
            let fits = |name: &str| name == key || (name.ends_with('_') && key.starts_with(name));
            if let Some((name, why)) = REFUSED.iter().find(|(name, _)| fits(name)) {
                return Err(refused(format!("the parameter `{name}` {why}")));
            }
            let Some(key) = PARAMETERS.into_iter().find(|known| *known == key) else {
                // The key itself may be part of a password.
                let meant = PARAMETERS.into_iter().find(|known| is_similar(key, known));
                let meant = meant.map(|known| format!(", perhaps meant as `{known}`")).unwrap_or_default();
                let what = format!("an unknown parameter after `?`{meant}; allowed are {}", PARAMETERS.join(", "));
                return Err(refused(what));
            };
            given.put(key, value);
        }
        Ok(given)
    }

    /// Stores a value. The last value counts; an empty one counts as missing.
    fn put(&mut self, key: &'static str, value: &str) {
        if !value.is_empty() {
            self.0.insert(key, percent_decode_str(value).collect());
        }
    }

    fn text(&self, key: &str) -> Result<Option<String>, StoreError> {
        let text = self.0.get(key).map(|value| String::from_utf8(value.clone()));
        text.transpose().map_err(|_| refused(format!("a part is malformed; {FORM}")))
    }

    /// Returns one of a few allowed values; `what` describes them in the error.
    fn one_of<T: Copy>(&self, key: &str, what: &str, allowed: &[(&str, T)]) -> Result<Option<T>, StoreError> {
        let Some(given) = self.text(key)? else { return Ok(None) };
        match allowed.iter().find(|(name, _)| *name == given) {
            Some((_, value)) => Ok(Some(*value)),
            None => Err(refused(format!("{key} has an invalid value: {what}"))),
        }
    }

    fn number(&self, key: &str) -> Result<Option<u64>, StoreError> {
        let number = self.text(key)?.map(|text| text.trim().parse());
        number.transpose().map_err(|_| refused(format!("{key} must be a whole number, 0 or above")))
    }

    fn schema(&self) -> Result<Schema, StoreError> {
        let name = self.text("schema")?;
        if name.as_ref().is_some_and(|name| name.len() > NAME_MAX || name.contains('\0') || name.starts_with("pg_")) {
            return Err(refused(format!(
                "schema must be a name of at most {NAME_MAX} bytes that does not begin with pg_"
            )));
        }
        Ok(Schema(name.map(Arc::from)))
    }

    fn servers(&self) -> Result<Vec<ServerSocket>, StoreError> {
        let list = |key| {
            let text = self.text(key)?.unwrap_or_default();
            let items = text.split(',').map(|item| item.trim().to_owned());
            Ok(if text.is_empty() { Vec::new() } else { items.collect::<Vec<_>>() })
        };
        let (hosts, addresses, ports) = (list("host")?, list("hostaddr")?, list("port")?);
        let many = hosts.len().max(addresses.len());
        for (key, found) in [("host", hosts.len()), ("hostaddr", addresses.len())] {
            if found != 0 && found != many {
                return Err(refused(format!("{found} values of {key} do not fit {many} servers")));
            }
        }
        if ports.len() > 1 && ports.len() != many {
            return Err(refused(format!("{} ports do not fit {many} servers: one for all, or one each", ports.len())));
        }
        let servers = (0..many).map(|index| {
            let port = ports.get(index).or_else(|| ports.first()).filter(|port| !port.is_empty());
            let port = port.map_or(Ok(5_432), |port| port.parse::<u16>());
            let port = port.ok().filter(|port| *port != 0).ok_or_else(|| refused("a port must be 1 to 65535"))?;
            let address = addresses.get(index).filter(|address| !address.is_empty());
            let address = address.map(|address| bare(address).parse::<IpAddr>()).transpose();
            let address = address.map_err(|_| refused("hostaddr must be an IP address, or several"))?;
            let host = hosts.get(index).map(|host| bare(host).to_owned()).filter(|host| !host.is_empty());
            match (host, address) {
                (Some(folder), _) if folder.starts_with('/') => {
                    Ok(ServerSocket::Unix(PathBuf::from(folder).join(format!(".s.PGSQL.{port}"))))
                }
                (Some(host), _) if host.contains('@') => {
                    Err(refused("the host holds an `@`: in a user or a password it must be written `%40`"))
                }
                (Some(host), address) => Ok(ServerSocket::Tcp { host, address, port }),
                (None, Some(address)) => {
                    Ok(ServerSocket::Tcp { host: address.to_string(), address: Some(address), port })
                }
                (None, None) => Err(refused(format!("the host is missing; {FORM}"))),
            }
        });
        let servers = servers.collect::<Result<Vec<_>, _>>()?;
        if servers.is_empty() {
            return Err(refused(format!("the host is missing; {FORM}")));
        }
        Ok(servers)
    }

    fn times(&self, config: &mut Config) -> Result<(), StoreError> {
        let seconds = |key| Ok(self.number(key)?.filter(|number| *number > 0).map(Duration::from_secs));
        if let Some(timeout) = seconds("connect_timeout")? {
            config.connect_timeout(timeout);
        }
        if let Some(timeout) = self.number("tcp_user_timeout")?.filter(|number| *number > 0) {
            // Milliseconds, as in libpq. Values too small for any network are read as seconds, as other drivers do.
            let is_seconds = timeout < 1_000;
            config.tcp_user_timeout(Duration::from_millis(if is_seconds { timeout * 1_000 } else { timeout }));
        }
        if let Some(keepalives) = self.number("keepalives")? {
            config.keepalives(keepalives != 0);
        }
        if let Some(idle) = seconds("keepalives_idle")? {
            config.keepalives_idle(idle);
        }
        if let Some(interval) = seconds("keepalives_interval")? {
            config.keepalives_interval(interval);
        }
        let count = self.number("keepalives_count")?.or(self.number("keepalives_retries")?);
        if let Some(count) = count.and_then(|count| u32::try_from(count).ok()).filter(|count| *count > 0) {
            config.keepalives_retries(count);
        }
        Ok(())
    }

    fn tls(&self, config: &mut Config, servers: &[ServerSocket]) -> Result<Tls, StoreError> {
        let binding = self.one_of(
            "channel_binding",
            "it must be disable, prefer or require",
            &[
                ("disable", ChannelBinding::Disable),
                ("prefer", ChannelBinding::Prefer),
                ("require", ChannelBinding::Require),
            ],
        )?;
        config.channel_binding(binding.unwrap_or(ChannelBinding::Prefer));
        let mode = self.one_of(
            "sslmode",
            "it must be disable, allow, prefer, require, verify-ca or verify-full",
            &[
                ("disable", Mode::Disable),
                ("allow", Mode::Allow),
                ("prefer", Mode::Prefer),
                ("require", Mode::Require),
                ("verify-ca", Mode::VerifyCa),
                ("verify-full", Mode::VerifyFull),
            ],
        )?;
        let negotiation = [("postgres", false), ("direct", true)];
        let direct = self.one_of("sslnegotiation", "it must be postgres or direct", &negotiation)?.unwrap_or(false);
        let sni = self.one_of("sslsni", "it must be 0 or 1", &[("0", false), ("1", true)])?.unwrap_or(true);
        let versions = [("TLSv1", 10), ("TLSv1.1", 11), ("TLSv1.2", 12), ("TLSv1.3", 13)];
        let least = self.one_of("ssl_min_protocol_version", "it must be TLSv1.2 or TLSv1.3", &versions)?;
        let most = self.one_of("ssl_max_protocol_version", "it must be TLSv1.2 or TLSv1.3", versions.split_at(2).1)?;
        let path = |key| Ok(self.text(key)?.map(PathBuf::from));
        let files = TlsFiles { authorities: path("sslrootcert")?, certificate: path("sslcert")?, key: path("sslkey")? };
        let encrypts = servers.iter().any(|server| matches!(server, ServerSocket::Tcp { .. }));
        // A unix socket is never encrypted, whatever the mode.
        if mode == Some(Mode::VerifyCa) && files.authorities.is_none() && encrypts {
            return Err(refused(
                "sslmode=verify-ca needs sslrootcert, a file with the authorities that sign the database's certificates: it \
                 does not check the host name, and anyone can get a certificate from the system's authorities. Set \
                 sslrootcert, or sslmode=verify-full, which checks the name",
            ));
        }
        if mode == Some(Mode::Disable) && binding == Some(ChannelBinding::Require) {
            return Err(refused("channel_binding=require needs TLS, but sslmode=disable forbids it"));
        }
        Tls::read(mode, files, direct, sni, least.unwrap_or(12)..=most.unwrap_or(13))
    }
}

/// Splits `user:password@` from the rest. A password may contain an unescaped `/`, a parameter's value an `@`.
fn split_credentials(rest: &str) -> (Option<&str>, &str) {
    let Some((before, after)) = rest.split_once('@') else { return (None, rest) };
    let in_parameter = before.split_once('/').and_then(|(_, path)| path.split_once('?')).is_some_and(|(_, query)| {
        query
            .split('&')
            .all(|pair| PARAMETERS.iter().any(|key| pair.split_once('=').is_some_and(|(name, _)| name == *key)))
    });
    if in_parameter { (None, rest) } else { (Some(before), after) }
}

/// Splits a host into name and port; an IPv6 address is in brackets. `None` if it is invalid.
fn split_port(host: &str) -> Option<(&str, &str)> {
    let Some(rest) = host.strip_prefix('[') else {
        return Some(host.split_once(':').unwrap_or((host, "")));
    };
    let (address, port) = rest.split_once(']')?;
    let port = if port.is_empty() { Some("") } else { port.strip_prefix(':') };
    port.filter(|_| !address.is_empty()).map(|port| (address, port))
}

/// Removes the brackets around an IPv6 address.
fn bare(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

#[cfg(test)]
#[path = "address_tests.rs"]
mod tests;
