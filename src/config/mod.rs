//! A supervisor's configuration: plain data with a default for each value.
//!
//! A minimal file contains the database and one virtual storage with its nodes. Unknown keys, wrong types and
//! contradictory values are errors. [`Config::from_toml`] reports all of them at once, each with its key, its value and
//! what is allowed; `serde` alone would stop at the first. [`Config::load`] reads a file and the environment, and an
//! application that has a file of its own can make [`Config`] a table of it: it implements `serde::Deserialize`.
//!
//! One table (`table`) lists all keys with type, range, default and description. The parser, the environment variables,
//! the checks, [`Supervisor::reload`](crate::Supervisor::reload) and the page `docs/reference/configuration.md` all use it.

mod consensus;
mod database;
mod database_tls;
mod deserialize;
mod environment;
mod error;
mod failover;
mod feed;
mod file;
mod key;
mod load;
mod page;
mod praefect;
mod relations;
mod reload;
mod secret;
#[doc(hidden)] // For the router and the daemon.
pub mod sections;
mod table;
mod text;
mod token_file;

#[doc(hidden)] // For the router and the daemon.
pub use crate::support::files::Watched;
#[doc(hidden)] // For the router and the daemon.
pub use crate::support::files::{Renewed, SUSPECT_TOKEN_LINES, UNUSABLE_CREDENTIALS, read_file, read_text_file};
pub use database::{DatabaseConfig, DatabaseUrl};
pub use environment::PREFIX;
pub use error::{ConfigError, Problem};
#[doc(hidden)] // For the manual.
pub use page::reference;
pub use secret::Secret;
#[doc(hidden)] // For the daemon.
pub use token_file::log_suspect_token_lines;

use crate::rules::{
    health::{Thresholds, error_tracker::ErrorLimits, recusal::Limits, timeouts::ProbeTimeouts},
    ids::{NodeId, Storage, SupervisorName, VirtualStorage},
    settings::{Profile, Settings},
};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};
use toml::Table;

/// The configuration of one supervisor.
///
/// Make it with [`Config::new`], [`Config::load`], [`Config::from_toml`] or `serde`, and change its fields. Later versions may
/// add fields.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// Stable name of the supervisor. Default: `host:listen`. Required without `listen`, because two processes on one
    /// host would otherwise have the same name.
    pub name: Option<SupervisorName>,
    /// Address under which other processes know this one. Used in the supervisor's default name and shown in its
    /// database row; no port is opened.
    pub listen: Option<String>,
    /// The database.
    pub database: DatabaseConfig,
    /// How nodes are probed.
    pub health: HealthConfig,
    /// What differs for nodes that are sidecars.
    pub sidecars: SidecarConfig,
    /// How primaries are elected. Use the same values for all supervisors of a cluster. Different values lose no data,
    /// because writes are fenced by the repository's row in the database. But supervisors may then move a primary by
    /// different rules, and one with strategy `local` ignores the others.
    pub failover: FailoverConfig,
    /// Interval of heartbeats. Default 1 s (`lan`: 500 ms). Three must fit into `voter_ttl`.
    pub heartbeat: Duration,
    /// How changes in the database are detected, and what is cached.
    pub feed: FeedConfig,
    /// The cluster's settings, stored by its first start. After that the database's values apply.
    pub settings: Settings,
    /// Maximum time from start to the first consensus. Until then an unreachable database is retried. Default 30 s.
    pub start_timeout: Duration,
    /// Maximum time of one lookup or operation, retries included. Default 5 s.
    pub request_timeout: Duration,
    /// How long a stop waits for lookups in progress before it removes the supervisor's row and votes. Default 1 min,
    /// as in Praefect.
    pub graceful_stop_timeout: Duration,
    /// The virtual storages with their nodes.
    pub virtual_storages: Vec<VirtualStorageConfig>,
}

/// How nodes are probed.
#[derive(Debug, Clone, PartialEq)]
pub struct HealthConfig {
    /// Time between two probes of a node, with a jitter of about one eighth. Default 750 ms (`lan`: 100 ms, `praefect`:
    /// 1 s after the last round). At least 250 µs per node: see [`HealthConfig::among`].
    pub interval: Duration,
    /// Time between two probes of a node that has no vote yet. Default 100 ms; not used in profile `praefect`. Short,
    /// so that a start does not wait a whole `interval` after a first probe without a result.
    pub bootstrap_interval: Duration,
    /// Maximum duration of one probe. Default 300 ms (`lan`: 100 ms, `praefect`: 1 s for a whole round).
    pub timeout: Duration,
    /// Enables adaptive timeouts. The first probe times out after twice the node's expected response time, but not
    /// below this value and not above `timeout`; retries always use `timeout`. Default `None`: every probe uses
    /// `timeout`, because response times do not tell how long a healthy node may pause.
    pub timeout_floor: Option<Duration>,
    /// How long a node may refuse connections before it is voted down. Default 0: at once. Must be below `voter_ttl`.
    pub restart_grace: Duration,
    /// Number of consecutive results that change a vote. Default: 3 misses for down, 3 successes for up, 1 for a node
    /// without a vote, in a window of 10 (`lan`: 2, 3, 1 of 10; `praefect`: only the last result counts).
    /// [`Thresholds::LAST_THREE`] is the rule of Praefect's old manager.
    pub thresholds: Thresholds,
    /// Whether to use the `grpc.health.v1/Watch` stream of nodes that offer it, which detects a node's death at once.
    /// Default: yes (`praefect`: no).
    pub watch: bool,
    /// If this supervisor's event loop is blocked for longer than this, it abstains, because its probe results are
    /// unreliable. Default 250 ms (`lan`: 100 ms). Not used in profile `praefect`, where no supervisor abstains.
    pub stall_limit: Duration,
    /// How many calls of real traffic may fail before a node is voted down for a while (section `failover` of the
    /// file). Default `None`: failed calls are not counted.
    pub errors: Option<ErrorLimits>,
    /// Maximum time to connect to a node. Default 300 ms.
    pub connect_timeout: Duration,
    /// Interval of HTTP/2 PINGs on node connections; zero: none. Default zero, because many servers close connections
    /// with more than one PING in five minutes.
    pub keepalive: Duration,
    /// How long an HTTP/2 PING or TCP keepalive probe may be unanswered before the connection is closed. Default 20 s.
    pub keepalive_timeout: Duration,
    /// Maximum backoff between two attempts to connect to an unreachable node. Default 1 s, as in Praefect. Calls of real
    /// traffic fail immediately during the backoff; probes ignore it.
    pub reconnect_pause_max: Duration,
    /// How long the result of a DNS query for a `dns:` address is used. Default 30 s.
    pub dns_refresh: Duration,
    /// PEM file with the certificate authorities of `tls://` nodes. Default: the system's.
    pub tls_ca: Option<PathBuf>,
    /// PEM file with the client certificate for `tls://` nodes. Default: none. Needs `tls_key`.
    pub tls_cert: Option<PathBuf>,
    /// PEM file with the private key of `tls_cert`. Default: none.
    pub tls_key: Option<PathBuf>,
    /// Name that the certificates of `tls://` nodes must carry. Default: the host in the address.
    pub tls_server_name: Option<String>,
}

/// Minimum time between two probes of one supervisor, averaged over all nodes. A gRPC probe takes 100 to 150 µs of
/// CPU time, so this leaves about half a core to the application.
const PROBE_SPACING: Duration = Duration::from_micros(250);

impl HealthConfig {
    /// Returns the configuration for this number of nodes: `interval` is raised so that there are at most 4,000 probes
    /// per second, which take about half a core. This changes the default interval with more than 3,000 nodes, and
    /// that of profile `lan` with more than 400.
    #[must_use]
    pub fn for_nodes(&self, nodes: usize) -> Self {
        let all = PROBE_SPACING.saturating_mul(u32::try_from(nodes).unwrap_or(u32::MAX));
        Self { interval: self.interval.max(all), ..self.clone() }
    }

    /// The timeouts of a probe, and the grace period for restarts.
    #[must_use]
    pub fn probe_timeouts(&self) -> ProbeTimeouts {
        let Self { timeout, restart_grace, .. } = *self;
        ProbeTimeouts { timeout, timeout_floor: self.timeout_floor.unwrap_or(timeout), restart_grace }
    }

    /// The limits beyond which a supervisor with this configuration abstains.
    #[must_use]
    pub fn recusal(&self) -> Limits {
        Limits::of(self.stall_limit, self.interval, self.timeout, self.thresholds.fall)
    }
}

/// What differs for nodes that are sidecars.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SidecarConfig {
    /// The time within which a silent sidecar is voted down. Default 400 ms; not used in profile `praefect`. [`HealthConfig`] applies
    /// instead if this is zero or slower.
    pub timeout: Duration,
}

/// How primaries are elected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailoverConfig {
    /// Whether primaries may be replaced. Default: yes. If false, no strategy elects: `per_repository` returns the
    /// recorded primary while it is eligible, `sql` and `local` return the first configured node while it is up.
    pub enabled: bool,
    /// Scope of a primary and where it is recorded. Default `per_repository`.
    pub election_strategy: ElectionStrategy,
    /// Maximum number of a dead node's repositories that are failed over in one transaction, without waiting for a
    /// lookup. 0: each fails over on its next lookup. Only with `per_repository`. Default 500 (`praefect`: 0, and no
    /// other value).
    pub settle_batch: u32,
    /// Minimum pause between two such transactions, which leaves the database to lookups and writes. Default 5 ms. The
    /// actual pause is at least one eighth of the last transaction's duration, up to 1 s.
    pub settle_pause: Duration,
}

impl Default for FailoverConfig {
    fn default() -> Self {
        let (enabled, election_strategy) = (true, ElectionStrategy::PerRepository);
        Self { enabled, election_strategy, settle_batch: 500, settle_pause: Duration::from_millis(5) }
    }
}

/// Scope of a primary and where it is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ElectionStrategy {
    /// One primary per repository, recorded in the database.
    #[default]
    PerRepository,
    /// One primary per virtual storage, recorded in the database. A node with outdated replicas may be elected; those
    /// repositories accept no writes until they have caught up ([`Error::PrimaryOutdated`](crate::Error)). Each
    /// repository's row follows the virtual storage's primary, so its writes are fenced as under `PerRepository`.
    Sql,
    /// One primary per virtual storage, in the memory of a single supervisor. Nothing is recorded and there are no
    /// epochs. So writes can be acknowledged only in profile `praefect`, which needs no fence; in the others an
    /// acknowledgement fails with `FenceRequired`.
    Local,
}

impl ElectionStrategy {
    /// The name used in configuration files.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            ElectionStrategy::PerRepository => "per_repository",
            ElectionStrategy::Sql => "sql",
            ElectionStrategy::Local => "local",
        }
    }
}

/// How changes in the database are detected, and what is cached.
#[derive(Debug, Clone, PartialEq)]
pub struct FeedConfig {
    /// Cached lookups are served for at most this long after the last successful check or poll of the change feed.
    /// Default 2 s.
    pub ttl: Duration,
    /// Interval between liveness checks of the notification connection. Default 500 ms; must be below half of `ttl`.
    pub check: Duration,
    /// Polling interval while change notifications are unavailable (behind a pooler, or until the notification
    /// connection is back). Cached lookups can be stale by this long. Default 100 ms; must be below half of `ttl`.
    pub poll: Duration,
    /// Whether to use PostgreSQL's LISTEN/NOTIFY. Default: yes. Behind a pooler in transaction mode, without
    /// `database.session_pooled`, no notification arrives: changes are then polled, also if this is still true.
    pub listen: bool,
    /// Maximum number of repositories in each of two caches: up-to-date replicas (about 200 bytes each) and primaries
    /// (about 325 bytes each). 0: no caches and no change feed. Default 100,000 (`praefect`: 0).
    pub entries: u32,
    /// While the database is down, cached primaries and cached up-to-date replicas are served for this long after the
    /// last successful feed check. Primaries served this way are marked `Source::Failsafe`. Default 60 s; at least
    /// `ttl`.
    pub failsafe_ttl: Duration,
}

impl Default for FeedConfig {
    fn default() -> Self {
        let ms = Duration::from_millis;
        Self { ttl: ms(2_000), check: ms(500), poll: ms(100), listen: true, entries: 100_000, failsafe_ttl: ms(60_000) }
    }
}

/// One virtual storage.
#[derive(Debug, Clone, PartialEq)]
pub struct VirtualStorageConfig {
    /// Its name.
    pub name: VirtualStorage,
    /// Number of storages that a new repository is assigned to. Default 0: all storages, and no assignments are stored.
    pub default_replication_factor: u32,
    /// Its nodes, at least one.
    pub nodes: Vec<NodeConfig>,
}

/// One node.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeConfig {
    /// Its name, unique within its virtual storage.
    pub storage: Storage,
    /// Its address: `tcp://host:port`, `tls://host:port`, `unix:/path`, `dns:host:port` or `dns+tls:host:port`.
    pub address: String,
    /// Secret that authenticates calls to the node. Default: none.
    pub token: Option<Secret>,
}

impl VirtualStorageConfig {
    /// Creates a virtual storage without nodes. New repositories are assigned to all its storages.
    #[must_use]
    pub fn new(name: VirtualStorage) -> Self {
        Self { name, default_replication_factor: 0, nodes: Vec::new() }
    }
}

impl NodeConfig {
    /// Creates a node without a token.
    pub fn new(storage: Storage, address: impl Into<String>) -> Self {
        Self { storage, address: address.into(), token: None }
    }
}

impl Config {
    /// Returns the defaults of a profile with this database and no virtual storages.
    #[must_use]
    pub fn new(profile: Profile, database: impl Into<String>) -> Self {
        let ms = Duration::from_millis;
        let (interval, timeout, fall, rise, heartbeat) = match profile {
            Profile::Default => (ms(750), ms(300), 3, 3, ms(1_000)),
            Profile::Lan => (ms(100), ms(100), 2, 3, ms(500)),
            Profile::Praefect => (ms(1_000), ms(1_000), 1, 1, ms(1_000)),
        };
        let window = if profile == Profile::Praefect { 1 } else { 10 };
        Config {
            name: None,
            listen: None,
            database: DatabaseConfig {
                url: DatabaseUrl::new(database),
                session_pooled: None,
                migrate: true,
                pool_size: 12,
            },
            health: HealthConfig {
                interval,
                bootstrap_interval: if profile == Profile::Praefect { interval } else { ms(100) },
                timeout,
                timeout_floor: None,
                restart_grace: Duration::ZERO,
                thresholds: Thresholds { fall, rise, first: 1, window },
                watch: profile != Profile::Praefect,
                stall_limit: if profile == Profile::Lan { ms(100) } else { ms(250) },
                errors: None,
                connect_timeout: ms(300),
                keepalive: Duration::ZERO,
                keepalive_timeout: ms(20_000),
                reconnect_pause_max: ms(1_000),
                dns_refresh: ms(30_000),
                tls_ca: None,
                tls_cert: None,
                tls_key: None,
                tls_server_name: None,
            },
            sidecars: SidecarConfig { timeout: ms(400) },
            failover: match profile {
                Profile::Default | Profile::Lan => FailoverConfig::default(),
                Profile::Praefect => FailoverConfig { settle_batch: 0, ..FailoverConfig::default() },
            },
            heartbeat,
            feed: match profile {
                Profile::Default | Profile::Lan => FeedConfig::default(),
                Profile::Praefect => FeedConfig { entries: 0, ..FeedConfig::default() },
            },
            settings: Settings::of(profile),
            start_timeout: ms(30_000),
            request_timeout: ms(5_000),
            graceful_stop_timeout: ms(60_000),
            virtual_storages: Vec::new(),
        }
    }

    /// Reads a configuration file and applies the environment variables of the process: `QUORATE_DATABASE__URL` sets
    /// `database.url`, with two underscores for each dot. Reports all problems at once, each with its key and the file's
    /// line or the variable.
    ///
    /// The file is TOML in UTF-8, with or without a byte order mark, and with line ends of Unix or Windows.
    pub fn load(path: impl AsRef<Path>) -> Result<Config, ConfigError> {
        load::load(path.as_ref(), std::env::vars_os())
    }

    /// Like [`Config::load`] with these variables. `read` reads the daemon's own sections of the file.
    #[doc(hidden)]
    pub fn load_with<T>(
        path: &Path,
        variables: impl IntoIterator<Item = (std::ffi::OsString, std::ffi::OsString)>,
        read: impl FnOnce(&mut sections::Sections) -> T,
    ) -> Result<(Config, T), ConfigError> {
        load::load_with(path, variables, read)
    }

    /// Reads a configuration file's text. Reports all problems at once. Does not read the environment: see
    /// [`Config::load`].
    pub fn from_toml(text: &str) -> Result<Config, ConfigError> {
        Self::from_sources(text, [])
    }

    /// Reads a configuration file's text and applies environment variables: `QUORATE_DATABASE__URL` sets
    /// `database.url`, with two underscores for each dot. Variables that do not begin with [`PREFIX`] are ignored.
    /// Reports all problems at once, with the variables that caused them.
    ///
    /// ```
    /// # use quorate::Config;
    /// let file = r#"
    ///     name = "s1"
    ///     virtual_storage = [{ name = "v", node = [{ storage = "g1", address = "tcp://10.0.0.1:2305" }] }]
    /// "#;
    /// let variables = [("QUORATE_DATABASE__URL".to_owned(), "sqlite:quorate.db".to_owned())];
    /// assert_eq!(Config::from_sources(file, variables)?.database.url.scheme(), "sqlite");
    /// # Ok::<(), quorate::ConfigError>(())
    /// ```
    pub fn from_sources(
        text: &str,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Config, ConfigError> {
        let unusable = |what| ConfigError { problems: vec![Problem::new("(file)", what)] };
        Self::from_table(text::parse(text).map_err(unusable)?, variables, |_| None)
    }

    /// Builds a configuration from a table. `place` says where in the file a key stands, for the problems.
    fn from_table(
        table: Table,
        variables: impl IntoIterator<Item = (String, String)>,
        place: impl Fn(&str) -> Option<String>,
    ) -> Result<Config, ConfigError> {
        let mut problems = Vec::new();
        let (config, origins) = file::read(table, variables, &mut problems);
        error::add_new(&mut problems, relations::problems(&config));
        origins.annotate(&mut problems, place);
        if problems.is_empty() { Ok(config) } else { Err(ConfigError { problems }) }
    }

    /// Checks all ranges and relations. Reports all problems at once.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let problems = relations::problems(self);
        if problems.is_empty() { Ok(()) } else { Err(ConfigError { problems }) }
    }

    /// What is probably a mistake, although it is allowed: storages of one virtual storage with the same address may have
    /// one copy of the data between them, and a replication factor may need more nodes than the file has. Each start and reload
    /// logs this.
    #[must_use]
    pub fn warnings(&self) -> Vec<Problem> {
        [relations::shared_addresses(self), relations::factors_beyond_the_file(self)].concat()
    }

    /// All nodes, in the order of the configuration.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &NodeConfig)> {
        self.virtual_storages.iter().flat_map(|cluster| {
            cluster.nodes.iter().map(|node| (NodeId::new(cluster.name.clone(), node.storage.clone()), node))
        })
    }
}

#[cfg(test)]
mod tests;
