//! The database's address: one URL, or separate parts as in Praefect's files, which are joined into one.

use super::{Problem, Secret, database_tls::TlsKeys, read_text_file};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::{borrow::Cow, fmt, net::IpAddr, path::Path, path::PathBuf};

/// The database that all supervisors of a cluster share.
#[derive(Debug, Clone, PartialEq)]
pub struct DatabaseConfig {
    /// `sqlite:PATH` (supervisors on one machine) or `postgres://user:password@host/name`.
    pub url: DatabaseUrl,
    /// Address of the same PostgreSQL database that keeps one session per connection. Needed for migrations and
    /// notifications if `url` leads through a pooler in transaction mode. `None`: `url` is such an address.
    pub session_pooled: Option<DatabaseUrl>,
    /// Whether a start runs outstanding migrations. Default: yes.
    pub migrate: bool,
    /// Maximum number of connections. Default 12; on PostgreSQL 8 of them serve lookups and elections, and more do not
    /// make one database faster. PostgreSQL needs 3; a lower number counts as 3.
    pub pool_size: u32,
}

/// A database's address. `Debug` hides it, because it may hold a password.
///
/// Two addresses are equal if they lead to the same database as the same user, with the same password or the same
/// password file. The content of that file is not compared.
#[derive(Clone)]
pub struct DatabaseUrl {
    url: String,
    /// The file from which the password was read.
    password_file: Option<PathBuf>,
}

impl PartialEq for DatabaseUrl {
    fn eq(&self, other: &Self) -> bool {
        self.for_store() == other.for_store()
    }
}
impl Eq for DatabaseUrl {}

impl DatabaseUrl {
    /// Wraps an address without checking it. The store checks it when it connects.
    pub fn new(url: impl Into<String>) -> Self {
        Self { url: url.into(), password_file: None }
    }
    /// The address for the store. Contains a password file's path, not the password: the store reads it at each login.
    pub(crate) fn for_store(&self) -> Cow<'_, str> {
        let Some(file) = &self.password_file else { return Cow::Borrowed(&self.url) };
        // The password is escaped, so the first `@` ends it.
        let (user, rest) = self.url.split_once('@').unwrap_or(("", &self.url));
        let user = user.rsplit_once(':').map_or(user, |(user, _)| user);
        let separator = if rest.contains('?') { '&' } else { '?' };
        Cow::Owned(format!("{user}@{rest}{separator}password_file={}", escaped(&file.to_string_lossy())))
    }
    /// The address itself, password included.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.url
    }
    /// The part before the colon, which selects the kind of database. Empty if the address has no valid scheme.
    #[must_use]
    pub fn scheme(&self) -> &str {
        // Without a valid scheme the part before the colon may be a password.
        let scheme = self.url.split_once(':').map_or("", |(scheme, _)| scheme);
        if scheme.bytes().all(|byte| byte.is_ascii_lowercase()) { scheme } else { "" }
    }
    /// The file that a parameter such as `sslcert` names.
    #[doc(hidden)] // For the daemon.
    #[must_use]
    pub fn file(&self, parameter: &str) -> Option<PathBuf> {
        let mut pairs = parameters(&self.url)?.split('&').filter_map(|pair| pair.split_once('='));
        let (_, path) = pairs.find(|(name, _)| *name == parameter)?;
        Some(percent_encoding::percent_decode_str(path).decode_utf8().ok()?.as_ref().into())
    }
    /// Whether PostgreSQL runs on this host, by the names in the address. Loopback does not count: there all processes share a machine.
    #[doc(hidden)] // For the daemon.
    #[must_use]
    pub fn names_host(&self, host: &str) -> bool {
        let normal = |host: &str| host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
        let host = normal(host);
        if !self.is_postgres() || host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
            return false;
        }

        let rest = self.url.split_once('@').or_else(|| self.url.split_once("://")).map_or("", |(_, rest)| rest);
        let listed = rest.split(['/', '?']).next().unwrap_or_default().split(',');
        let listed = listed
            .map(|server| server.rsplit_once(':').filter(|_| !server.ends_with(']')).map_or(server, |(host, _)| host));
        let pairs = parameters(&self.url).unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
        let named = pairs.filter(|(key, _)| ["host", "hostaddr"].contains(key)).flat_map(|(_, hosts)| hosts.split(','));
        listed.chain(named).any(|server| normal(server) == host)
    }
    pub(super) fn is_postgres(&self) -> bool {
        ["postgres", "postgresql"].contains(&self.scheme())
    }
}

impl fmt::Debug for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:***", self.scheme())
    }
}

/// A database address as a file gives it: a URL or its parts.
#[derive(Clone, Default)]
pub(super) struct AddressParts {
    pub(super) url: Option<Secret>,
    pub(super) host: Option<String>,
    pub(super) port: Option<u32>,
    pub(super) user: Option<String>,
    pub(super) password: Option<Secret>,
    pub(super) password_file: Option<PathBuf>,
    pub(super) dbname: Option<String>,
    /// Only in `[database]`; `session_pooled` leads to the same tables.
    pub(super) schema: Option<String>,
    pub(super) tls: TlsKeys,
}

impl AddressParts {
    /// Fills missing values from `defaults`. If `self` has a URL, only the password and the TLS keys are taken. If
    /// `self` has parts and `defaults` a URL, the result has both, which `address` reports as a problem.
    pub(super) fn or(self, defaults: &AddressParts) -> AddressParts {
        let has_password = self.password.is_some() || self.password_file.is_some();
        let (password, password_file) = if has_password {
            (self.password, self.password_file)
        } else {
            (defaults.password.clone(), defaults.password_file.clone())
        };
        let tls = self.tls.clone().or(&defaults.tls, self.url.as_ref());
        if self.url.is_some() {
            return AddressParts { password, password_file, tls, ..self };
        }
        AddressParts {
            tls,
            url: defaults.url.clone(),
            host: self.host.or_else(|| defaults.host.clone()),
            port: self.port.or(defaults.port),
            user: self.user.or_else(|| defaults.user.clone()),
            dbname: self.dbname.or_else(|| defaults.dbname.clone()),
            schema: self.schema,
            password,
            password_file,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.url.is_none()
            && self.password.is_none()
            && self.password_file.is_none()
            && self.first_part().is_none()
            && self.tls == TlsKeys::default()
    }

    /// The first key given that must not stand beside a URL.
    fn first_part(&self) -> Option<&'static str> {
        let parts = [
            ("host", self.host.is_some()),
            ("port", self.port.is_some()),
            ("user", self.user.is_some()),
            ("dbname", self.dbname.is_some()),
        ];
        parts.into_iter().find(|(_, given)| *given).map(|(key, _)| key)
    }

    /// Joins all keys into one address. `section` is their section in the file, for the problems.
    pub(super) fn address(&self, section: &str, problems: &mut Vec<Problem>) -> Option<DatabaseUrl> {
        let before = problems.len();
        let mut report = |key: &str, what: String| problems.push(Problem::new(format!("{section}.{key}"), what));
        let password = match (&self.password, &self.password_file) {
            (Some(_), Some(_)) => {
                report("password_file", "is not allowed together with `password`: set only one of them".to_owned());
                None
            }
            (Some(password), None) => Some(password.clone()),
            (None, Some(path)) => read(path).map_err(|what| report("password_file", what)).ok(),
            (None, None) => None,
        };
        if let (Some(_), Some(part)) = (&self.url, self.first_part()) {
            report(part, "is not allowed together with `url`: set either `url` or its parts".to_owned());
        }
        let address = match &self.url {
            Some(url) => {
                let url = DatabaseUrl::new(url.expose().trim());
                match &password {
                    None => Some(url),
                    Some(password) => with_password(&url, password).map_err(|what| report("url", what.to_owned())).ok(),
                }
            }
            None if self.first_part().is_none() && password.is_none() => {
                report("url", "is missing: `sqlite:PATH` or `postgres://user:password@host/name`".to_owned());
                None
            }
            None => {
                for (key, missing) in
                    [("host", self.host.is_none()), ("user", self.user.is_none()), ("dbname", self.dbname.is_none())]
                {
                    if missing {
                        report(key, "is missing: an address in parts needs `host`, `user` and `dbname`".to_owned());
                    }
                }
                Some(self.joined(password.as_ref()))
            }
        };
        let address = address.map(|mut address| {
            let schema = self.schema.clone().map(|schema| ("schema", schema));
            for (key, value) in self.tls.given().chain(schema) {
                if !address.is_postgres() {
                    report(key, "is not allowed: only `postgres://` addresses support it".to_owned());
                } else if has_parameter(address.expose(), key) {
                    report(key, "is not allowed: `url` already contains it, so set only one of them".to_owned());
                } else {
                    let separator = if parameters(address.expose()).is_some() { '&' } else { '?' };
                    address = DatabaseUrl::new(format!("{}{separator}{key}={}", address.expose(), escaped(&value)));
                }
            }
            address
        });
        let password_file = self.password_file.clone();
        address.filter(|_| problems.len() == before).map(|address| DatabaseUrl { password_file, ..address })
    }

    fn joined(&self, password: Option<&Secret>) -> DatabaseUrl {
        let text = |part: &Option<String>| escaped(part.as_deref().unwrap_or_default());
        let password = password.map(|password| format!(":{}", escaped(password.expose()))).unwrap_or_default();
        let hosts = self.host.as_deref().unwrap_or_default().split(',').map(str::trim);
        let hosts: Vec<String> = hosts.map(|host| host_and_port(host, self.port)).collect();
        let hosts = hosts.join(",");
        DatabaseUrl::new(format!("postgres://{}{password}@{hosts}/{}", text(&self.user), text(&self.dbname)))
    }
}

fn read(path: &Path) -> Result<Secret, String> {
    let text = read_text_file(path).map_err(|error| format!("{} cannot be read: {error}", path.display()))?;
    let text = text.strip_suffix('\n').unwrap_or(&text);
    let text = text.strip_suffix('\r').unwrap_or(text);
    if text.is_empty() {
        return Err(format!("{} is empty: it must hold the password", path.display()));
    }
    Ok(Secret::new(text))
}

fn with_password(url: &DatabaseUrl, password: &Secret) -> Result<DatabaseUrl, &'static str> {
    if !url.is_postgres() {
        return Err("is no `postgres://` address: only those take a password");
    }
    let (scheme, rest) = url.expose().split_once("//").ok_or("is no `postgres://` address")?;
    let (user, host) = rest.split_once('@').ok_or("has no user for the password")?;
    if user.contains(':') {
        return Err("already contains a password: set only one of them");
    }
    Ok(DatabaseUrl::new(format!("{scheme}//{user}:{}@{host}", escaped(password.expose()))))
}

/// The part after the `?` of an address.
fn parameters(url: &str) -> Option<&str> {
    let rest = url.split_once('@').map_or(url, |(_, rest)| rest);
    rest.split_once('?').map(|(_, parameters)| parameters)
}

pub(super) fn has_parameter(url: &str, key: &str) -> bool {
    let mut pairs = parameters(url).unwrap_or_default().split('&');
    pairs.any(|pair| pair.split_once('=').is_some_and(|(name, _)| name == key))
}

/// One host as it is written in a URL: an IPv6 address in brackets, the slashes of a socket's directory escaped. `host`
/// may have its own port, which overrides `port`.
fn host_and_port(host: &str, port: Option<u32>) -> String {
    let is_ipv6 = |host: &str| host.parse::<std::net::Ipv6Addr>().is_ok();
    let bare = |host: &str| host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host).to_owned();
    let own = host.rsplit_once(':').filter(|(name, _)| !is_ipv6(host) && (!name.contains(':') || name.ends_with(']')));
    let own = own.and_then(|(name, port)| Some((name, port.parse::<u32>().ok()?)));
    let (name, port) = own.map_or((host, port), |(name, port)| (name, Some(port)));
    let name = bare(name);
    let port = port.map(|port| format!(":{port}")).unwrap_or_default();
    if is_ipv6(&name) { format!("[{name}]{port}") } else { format!("{}{port}", escaped(&name)) }
}

/// Percent-encodes everything but unreserved characters.
fn escaped(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_of_an_address_are_found_in_each_spelling() {
        let url = DatabaseUrl::new("postgres://a:b@DB1.example.:5432,10.0.0.2,[2001:db8::1],127.0.0.1/c?host=db4");
        for host in ["db1.example", "10.0.0.2", "2001:db8::1", "[2001:db8::1]", "db4"] {
            assert!(url.names_host(host), "{host}");
        }
        for host in ["a", "b", "c", "10.0.0.20", "127.0.0.1"] {
            assert!(!url.names_host(host), "{host}");
        }
    }
}
