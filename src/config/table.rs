//! The table of all configuration keys. The parser, the checks, the reload and the reference page use it.

use super::{
    Config, ElectionStrategy, Secret, consensus,
    database::AddressParts,
    database_tls,
    failover::ThresholdKeys,
    feed,
    key::{
        Key,
        Slot::{Choice, File, Flag, MaybeNumber, MaybeTime, Number, Secret as Hidden, Text, Time},
        concat, session_key,
    },
};
use crate::rules::{health::error_tracker::THRESHOLD_MAX, settings::Profile};

const SECOND: u64 = 1_000;
pub(super) const HOUR: u64 = 3_600 * SECOND;

/// The profiles, in the order of the page's columns.
pub(super) const PROFILES: [Profile; 3] = [Profile::Default, Profile::Lan, Profile::Praefect];

const STRATEGIES: [ElectionStrategy; 3] =
    [ElectionStrategy::PerRepository, ElectionStrategy::Sql, ElectionStrategy::Local];

/// A configuration while it is read. Some of its values are made of several keys.
pub(super) struct Draft {
    pub(super) config: Config,
    pub(super) name: Option<String>,
    pub(super) database: AddressParts,
    pub(super) session_pooled: AddressParts,
    pub(super) errors: ThresholdKeys,
    /// Name of the service for health checks. It is appended to the nodes' addresses.
    pub(super) service: Option<String>,
}

/// A virtual storage while it is read.
#[derive(Default)]
pub(super) struct ClusterDraft {
    pub(super) name: Option<String>,
    pub(super) default_replication_factor: u32,
}

#[derive(Default)]
pub(super) struct NodeDraft {
    pub(super) storage: Option<String>,
    pub(super) address: Option<String>,
    pub(super) token: Option<Secret>,
    pub(super) token_file: Option<std::path::PathBuf>,
}

impl Draft {
    pub(super) fn of(config: Config) -> Self {
        let name = config.name.as_ref().map(ToString::to_string);
        let url = Some(Secret::new(config.database.url.for_store())).filter(|url| !url.expose().is_empty());
        let session = config.database.session_pooled.as_ref().map(|url| Secret::new(url.for_store()));
        let database = AddressParts { url, ..AddressParts::default() };
        let session_pooled = AddressParts { url: session, ..AddressParts::default() };
        let errors = ThresholdKeys::of(config.health.errors);
        Draft { config, name, database, session_pooled, errors, service: None }
    }
}

// The closures' parameter types are inferred only through these aliases.
type FileKey = Key<Draft>;
type ClusterKey = Key<ClusterDraft>;
type NodeKey = Key<NodeDraft>;

/// All keys outside of `[[virtual_storage]]`. `profile` is read first: it sets the defaults of all others.
pub(super) const FILE: &[Key<Draft>] = &concat::<
    { GENERAL.len() + feed::KEYS.len() + consensus::KEYS.len() + database_tls::KEYS.len() },
>(&[GENERAL, feed::KEYS, consensus::KEYS, database_tls::KEYS]);

const GENERAL: &[Key<Draft>] = &[
    FileKey::new(
        "profile",
        Choice(
            &["default", "lan", "praefect"],
            |draft, index| draft.config.settings.profile = PROFILES.get(index).copied().unwrap_or_default(),
            |draft| PROFILES.iter().position(|profile| *profile == draft.config.settings.profile).unwrap_or(0),
        ),
        "Selects the health and election rules, and the defaults of all other keys. `default` fits most clusters. `lan` \
         probes faster, for nodes on one fast network. `praefect` follows Praefect's rules exactly. The first start stores \
         it in the database. Only `praefect` can be left later.",
    ),
    FileKey::new(
        "name",
        Text(|draft| &mut draft.name),
        "Stable name under which the supervisor votes. Set it if the host name changes with every start (containers): \
         otherwise each restart leaves a dead voter behind.",
    )
    .default_text("`host:listen`"),
    FileKey::new(
        "listen",
        Text(|draft| &mut draft.config.listen),
        "Address under which other processes know this one. Only used to name the supervisor and shown in its database \
         row; no port is opened. Required if `name` is not set.",
    ),
    FileKey::new(
        "heartbeat",
        Time(|draft| &mut draft.config.heartbeat, 10, HOUR),
        "Interval of this supervisor's heartbeats in the database. Three must fit into `consensus.voter_ttl`.",
    )
    .live()
    .unused_by_praefect(),
    FileKey::new(
        "start_timeout",
        Time(|draft| &mut draft.config.start_timeout, 10, HOUR),
        "Maximum time from start to the first consensus. Until then an unreachable database is retried. Raise it if the \
         database may start later.",
    ),
    FileKey::new(
        "request_timeout",
        Time(|draft| &mut draft.config.request_timeout, 10, HOUR),
        "Maximum time of one lookup or operation, retries included.",
    ),
    FileKey::new(
        "graceful_stop_timeout",
        Time(|draft| &mut draft.config.graceful_stop_timeout, 10, HOUR),
        "How long a stop waits for lookups in progress before it removes the supervisor's row and votes.",
    )
    .live(),
    FileKey::new(
        "database.url",
        Hidden(|draft| &mut draft.database.url),
        "Address of the database that all supervisors share: `sqlite:PATH` (supervisors on one machine) or \
         `postgres://user@host/name`. Set either this or `host`, `user` and `dbname`.",
    )
    .default_text("required"),
    FileKey::new(
        "database.host",
        Text(|draft| &mut draft.database.host),
        "Host of the PostgreSQL server, or the directory of its Unix socket. Of several hosts, separated by \
         commas, the primary is used; each may have its own port: `db1:5432,db2:5433`.",
    ),
    FileKey::new(
        "database.port",
        MaybeNumber(|draft| &mut draft.database.port, 1, 65_535),
        "Port of the PostgreSQL server.",
    )
    .default_text("5432"),
    FileKey::new("database.user", Text(|draft| &mut draft.database.user), "PostgreSQL user. Required with `host`."),
    FileKey::new(
        "database.password",
        Hidden(|draft| &mut draft.database.password),
        "Password of the user, also for a `url` without one. Never shown. Prefer `password_file` or \
         `QUORATE_DATABASE__PASSWORD`.",
    ),
    FileKey::new(
        "database.password_file",
        File(|draft| &mut draft.database.password_file),
        "File that holds only the password; a trailing line break is ignored. It is read at each login, so changes need no \
         restart.",
    ),
    FileKey::new(
        "database.dbname",
        Text(|draft| &mut draft.database.dbname),
        "Name of the PostgreSQL database. Required with `host`.",
    ),
    FileKey::new(
        "database.schema",
        Text(|draft| &mut draft.database.schema),
        "PostgreSQL schema of quorate's tables, created if it is missing. Set it to share a database.",
    )
    .default_text("first schema of the role's `search_path`, usually `public`"),
    FileKey::new(
        "database.migrate",
        Flag(|draft| &mut draft.config.database.migrate),
        "Whether a start runs outstanding migrations. If false, an outdated schema is an error. Turn it off to run \
         migrations separately.",
    ),
    FileKey::new(
        "database.pool_size",
        Number(|draft| &mut draft.config.database.pool_size, 1, 1_000),
        "Maximum number of database connections. PostgreSQL needs at least 3: one for change notifications, up to 3 \
         reserved for votes, the others for lookups. Lower it if the server's `max_connections` is short.",
    ),
    FileKey::new(
        "database.session_pooled.url",
        Hidden(|draft| &mut draft.session_pooled.url),
        "Address of the same PostgreSQL database that keeps one session per connection. Set it if `database` leads through \
         a pooler in transaction mode: migrations and notifications need a session.",
    )
    .default_text("`database`'s"),
    FileKey::new(
        "database.session_pooled.host",
        Text(|draft| &mut draft.session_pooled.host),
        "Like `database.host`. Each key that is missing in this section is taken from `database`.",
    )
    .default_text("`database`'s"),
    session_key!("port", MaybeNumber(|draft| &mut draft.session_pooled.port, 1, 65_535)),
    session_key!("user", Text(|draft| &mut draft.session_pooled.user)),
    session_key!("password", Hidden(|draft| &mut draft.session_pooled.password)),
    session_key!("password_file", File(|draft| &mut draft.session_pooled.password_file)),
    FileKey::new(
        "database.session_pooled.dbname",
        Text(|draft| &mut draft.session_pooled.dbname),
        "Like `database.dbname`. Set it if the pooler uses other database names.",
    )
    .default_text("`database`'s"),
    FileKey::new(
        "health.interval",
        Time(|draft| &mut draft.config.health.interval, 1, HOUR),
        "Time between two probes of a node, with a jitter of about one eighth; in profile `praefect` the time between two \
         rounds. At least 250 µs per node, to limit CPU load. Lower it to detect failures sooner.",
    )
    .live(),
    FileKey::new(
        "health.bootstrap_interval",
        Time(|draft| &mut draft.config.health.bootstrap_interval, 1, HOUR),
        "Time between two probes of a node that has no vote yet. Short, so that a start does not wait a whole `interval` \
         after a first probe without a result (for example because a name did not resolve yet).",
    )
    .live()
    .unused_by_praefect(),
    FileKey::new(
        "health.timeout",
        Time(|draft| &mut draft.config.health.timeout, 1, HOUR),
        "Maximum duration of one probe; in profile `praefect` of all probes of a round together. Raise it if nodes under \
         load answer later.",
    )
    .live(),
    FileKey::new(
        "health.timeout_floor",
        MaybeTime(|draft| &mut draft.config.health.timeout_floor, 1, HOUR),
        "Enables adaptive timeouts. The first probe times out after twice the node's expected response time, but not below \
         this value and not above `timeout`; retries always use `timeout`. A lower value detects a missed probe sooner, \
         but longer pauses of the node (and, below about 250 ms, single lost packets) then count as misses.",
    )
    .default_text("`timeout` (not adaptive)")
    .live()
    .unused_by_praefect(),
    FileKey::new(
        "health.restart_grace",
        Time(|draft| &mut draft.config.health.restart_grace, 0, HOUR),
        "How long a node may refuse connections before it is voted down. Raise it if you restart nodes without draining \
         them; a real failure is then acted on that much later. It does not apply to a node that reports that it is not \
         serving, or whose real traffic fails too often. Must be below `consensus.voter_ttl`.",
    )
    .default_text("`0s`: down at once")
    .live()
    .unused_by_praefect(),
    FileKey::new(
        "health.fall",
        Number(|draft| &mut draft.config.health.thresholds.fall, 1, 1_000),
        "Number of consecutive missed probes after which a node is voted down. A refused connection needs only one. Raise \
         it if healthy nodes go down.",
    )
    .live(),
    FileKey::new(
        "health.rise",
        Number(|draft| &mut draft.config.health.thresholds.rise, 1, 1_000),
        "Number of consecutive successful probes after which a node that was down is voted up.",
    )
    .live(),
    FileKey::new(
        "health.first",
        Number(|draft| &mut draft.config.health.thresholds.first, 1, 1_000),
        "Number of consecutive successful probes after which a node without a vote is voted up. For the rule of Praefect's \
         old manager (up after three successes, down after one failure) set `fall = 1`, `rise = 3`, `first = 3`, `window = \
         3`.",
    )
    .live(),
    FileKey::new(
        "health.window",
        Number(|draft| &mut draft.config.health.thresholds.window, 1, 1_000),
        "Number of probe results kept per node for status queries. `fall`, `rise` and `first` must not be above it.",
    )
    .live(),
    FileKey::new(
        "health.service",
        Text(|draft| &mut draft.service),
        "Name of the gRPC service whose health is checked, such as `storage.v1.Repositories`. Set it if nodes are down \
         with `service_unknown`: their server reports no status for the server as a whole. For a single node append \
         `?service=NAME` to its address.",
    )
    .live()
    .default_text("the whole server"),
    FileKey::new(
        "health.watch",
        Flag(|draft| &mut draft.config.health.watch),
        "Whether to use the `grpc.health.v1/Watch` stream of nodes that offer it. A node that dies or stops serving is \
         then detected at once, not by the next probe. Costs one open stream per node on the existing connection.",
    )
    .live()
    .unused_by_praefect(),
    FileKey::new(
        "health.stall_limit",
        Time(|draft| &mut draft.config.health.stall_limit, 10, HOUR),
        "If this supervisor's event loop is blocked for longer than this, it abstains for one round, because its probe \
         results are unreliable. Raise it if the application blocks the loop regularly.",
    )
    .live()
    .unused_by_praefect(),
    FileKey::new(
        "health.sidecar_timeout",
        Time(|draft| &mut draft.config.sidecars.timeout, 0, HOUR),
        "Time within which a sidecar without `--files` that has gone silent is voted down, in place of `interval`, `timeout` and `fall`. Those apply \
         if this is 0 or slower. Raise it if machines pause for 70 % of it, as in a live migration or under a CPU limit.",
    )
    .live()
    .unused_by_praefect(),
    FileKey::new(
        "health.connect_timeout",
        Time(|draft| &mut draft.config.health.connect_timeout, 1, HOUR),
        "Maximum time to connect to a node.",
    ),
    FileKey::new(
        "health.keepalive",
        Time(|draft| &mut draft.config.health.keepalive, 0, HOUR),
        "Interval of HTTP/2 PINGs on node connections: 0 (none) or at least 100 ms. Set it only if the nodes allow it: by \
         default servers of grpc-go and gRPC's C core close a connection, with its calls, that sends more than one PING in \
         five minutes. TCP keepalive is always on, every 20 s if this is 0.",
    )
    .default_text("none"),
    FileKey::new(
        "health.keepalive_timeout",
        Time(|draft| &mut draft.config.health.keepalive_timeout, 10, HOUR),
        "How long an HTTP/2 PING or a TCP keepalive probe may stay unanswered before the connection is closed.",
    ),
    FileKey::new(
        "health.reconnect_pause_max",
        Time(|draft| &mut draft.config.health.reconnect_pause_max, 1, HOUR),
        "Maximum backoff between two attempts to connect to an unreachable node. Real traffic fails at once during the \
         pause; probes ignore it.",
    ),
    FileKey::new(
        "health.dns_refresh",
        Time(|draft| &mut draft.config.health.dns_refresh, 100, HOUR),
        "How long the result of a DNS query for a `dns:` address is used before the name is resolved again.",
    ),
    FileKey::new(
        "health.tls_ca",
        File(|draft| &mut draft.config.health.tls_ca),
        "PEM file with the certificate authorities that sign the certificates of `tls://` nodes. A changed file is used by \
         new connections at once.",
    )
    .default_text("the system's authorities"),
    FileKey::new(
        "health.tls_cert",
        File(|draft| &mut draft.config.health.tls_cert),
        "PEM file with the client certificate for `tls://` nodes. Set it if nodes require one. Needs `tls_key`. Renewed files \
         are used by new connections at once.",
    ),
    FileKey::new(
        "health.tls_key",
        File(|draft| &mut draft.config.health.tls_key),
        "PEM file with the private key of `tls_cert`.",
    ),
    FileKey::new(
        "health.tls_server_name",
        Text(|draft| &mut draft.config.health.tls_server_name),
        "Name that the certificates of `tls://` nodes must carry. Set it if it differs from the hosts in the addresses.",
    )
    .default_text("the host in the address"),
    FileKey::new(
        "failover.enabled",
        Flag(|draft| &mut draft.config.failover.enabled),
        "Whether primaries may be replaced. If false, no strategy elects: `per_repository` returns the recorded primary \
         while it is eligible; `sql` and `local` return the first configured node while it is up. False keeps all \
         primaries where they are.",
    ),
    FileKey::new(
        "failover.election_strategy",
        Choice(
            &["per_repository", "sql", "local"],
            |draft, index| {
                draft.config.failover.election_strategy = STRATEGIES.get(index).copied().unwrap_or_default();
            },
            |draft| {
                let chosen = draft.config.failover.election_strategy;
                STRATEGIES.iter().position(|strategy| *strategy == chosen).unwrap_or(0)
            },
        ),
        "Scope of a primary and where it is recorded. `per_repository`: one per repository, in the database. `sql`: one \
         per virtual storage, in the database. `local`: one per virtual storage, in memory, for a single supervisor. Must \
         be the same for all supervisors.",
    ),
    FileKey::new(
        "failover.settle_batch",
        Number(|draft| &mut draft.config.failover.settle_batch, 0, 10_000),
        "Maximum number of a dead node's repositories that are failed over in one transaction, without waiting for a \
         lookup. 0: each fails over on its next lookup. Only with `per_repository`.",
    )
    .unused_by_praefect(),
    FileKey::new(
        "failover.settle_pause",
        Time(|draft| &mut draft.config.failover.settle_pause, 0, HOUR),
        "Minimum pause between two such transactions, which leaves the database to lookups and writes. The actual pause is \
         at least one eighth of the last transaction's duration, up to 1 s. Raise it if bulk failover slows the database \
         down.",
    )
    .unused_by_praefect(),
    FileKey::new(
        "failover.error_threshold_window",
        Time(|draft| &mut draft.errors.window, 0, HOUR),
        "How long a failed call of real traffic counts, at least 100 ms. A node with too many failed reads or writes in \
         this window is voted down, whatever its probes say, until it serves again after a cool-down. Set this and both \
         thresholds, or none; 0: not set.",
    )
    .live(),
    FileKey::new(
        "failover.read_error_threshold_count",
        Number(|draft| &mut draft.errors.reads, 0, THRESHOLD_MAX),
        "Number of failed reads within the window that votes a node down. 0: not set.",
    )
    .live(),
    FileKey::new(
        "failover.write_error_threshold_count",
        Number(|draft| &mut draft.errors.writes, 0, THRESHOLD_MAX),
        "Number of failed writes within the window that votes a node down. 0: not set.",
    )
    .live(),
    FileKey::new(
        "failover.error_cool_down",
        MaybeTime(|draft| &mut draft.errors.cool_down, 100, HOUR),
        "Minimum time that a node with too many failed calls stays down. A reload that changes one of these four keys \
         resets the counts.",
    )
    .default_text("the window")
    .live(),
];

/// The keys of one `[[virtual_storage]]`.
pub(super) const CLUSTER: &[Key<ClusterDraft>] = &[
    ClusterKey::new("name", Text(|draft| &mut draft.name), "Name of the virtual storage, as clients use it.")
        .default_text("required"),
    ClusterKey::new(
        "default_replication_factor",
        Number(|draft| &mut draft.default_replication_factor, 0, 1_000),
        "Number of storages that a new repository is assigned to, at most the number of nodes. 0: all storages, and no \
         assignments are stored.",
    )
    .live(),
];

/// The keys of one `[[virtual_storage.node]]`.
pub(super) const NODE: &[Key<NodeDraft>] = &[
    NodeKey::new(
        "storage",
        Text(|draft| &mut draft.storage),
        "Name of the node, unique within its virtual storage. Replicas are recorded under this name, so do not rename a \
         node that has any. Names and paths are compared byte by byte: the Unicode forms NFC and NFD of one name are two \
         names.",
    )
        .default_text("required")
        .live(),
    NodeKey::new(
        "address",
        Text(|draft| &mut draft.address),
        "Address of the node: `tcp://host:port`, `tls://host:port` or `unix:/path`. For a name that resolves to several \
         machines use `dns:host:port` or, with TLS, `dns+tls:host:port`.",
    )
    .default_text("required")
    .live(),
    NodeKey::new(
        "token",
        Hidden(|draft| &mut draft.token),
        "Secret that authenticates calls to the node. Never shown.",
    )
    .default_text("none: calls are not authenticated")
    .live(),
    NodeKey::new(
        "token_file",
        File(|draft| &mut draft.token_file),
        "Instead of `token`: a file whose first line is sent. A change applies within a second, without a reload.",
    )
    .live(),
];
