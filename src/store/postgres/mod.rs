//! The PostgreSQL store.
//!
//! Every operation is one round trip and one transaction. Plain statements use diesel's DSL over `schema`. A read of
//! several tables is one handwritten SELECT, most of which return a JSON document for `store::rows`. A write with rules is
//! one call of a function from the migrations. So a frozen supervisor cannot leave a transaction open, and a transaction
//! pooler can be used.
//!
//! Each operation has three limits: the server's `statement_timeout` and `lock_timeout`, and a slightly longer one here
//! for a server that does not answer. If the caller is cancelled, the connection is closed.

mod cache;
mod catalog;
mod census;
mod connection;
mod copy_groups;
mod dsl;
mod election;
mod epoch;
mod errors;
mod executor;
mod failover;
mod groups;
mod health;
mod inspection;
mod migrations;
mod notifications;
mod operations;
mod placement;
mod reads;
mod repeat;
mod replication;
mod repositories;
mod rights;
mod schema;
mod warm_up;

use super::{COUNT_LIMIT, StoreError, StoreErrorKind, StoreOp, rows, statement::Document, statement::Statement};
use connection::address::{Address, Schema};
use connection::pool::Pool;
use connection::{Connection, Response, request::Request};
use copy_groups::CopyGroups;
use deadpool::unmanaged::Object;
use election::commit::ElectionGroups;
use executor::Loads;
use reads::ReadGroups;
use rights::Refused;
use std::{
    fmt,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::sync::OnceCell;

/// How much longer than the server's limit an operation waits for an answer.
const MARGIN: Duration = Duration::from_millis(500);
/// Time after which the server ends an idle transaction.
const IDLE_IN_TRANSACTION: Duration = Duration::from_secs(1);

/// Connections reserved for heartbeats, votes and polls, so that these never wait for lookups. Three can run at once: a
/// heartbeat or registration, a write of votes, and a read of votes or a poll. A small pool has fewer.
const RESERVED: usize = 3;

/// Connections that lookups give up when others first need them: a store that neither votes nor listens uses all of
/// `pool_size` for lookups. Votes, the listener and lookups have at least one connection each.
#[derive(Default)]
struct Ceded {
    to_votes: OnceCell<()>,
    to_listener: OnceCell<()>,
}

/// The operations whose concurrent callers share statements.
#[derive(Default)]
struct AllGroups {
    copies: CopyGroups,
    elections: ElectionGroups,
    facts: ReadGroups,
    facts_with_members: ReadGroups,
    facts_without_votes: ReadGroups,
    incumbents: ReadGroups,
    up_to_date: ReadGroups,
}

fn reserved(pool_size: usize) -> usize {
    (pool_size.saturating_sub(1) / 2).clamp(1, RESERVED)
}

/// Options for connecting. Invalid values such as zero are raised to the minimum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostgresOptions {
    /// Maximum number of connections, at least 3. Default 12. A supervisor uses one for notifications and up to 3 for
    /// heartbeats and votes (fewer if the pool has less than 7); the others serve lookups, elections and repositories.
    /// Each operation uses one for one round trip.
    pub pool_size: usize,
    /// Time limit for connecting. Several hosts, and the addresses of a host's name, share it.
    pub connect_timeout: Duration,
    /// Time limit for a statement, enforced by the server.
    pub statement_timeout: Duration,
    /// Time limit for counting all repositories, enforced by the server; 1 ms to 1 h. Default [`COUNT_LIMIT`], which is
    /// also how long a [`Supervisor`](crate::Supervisor) waits. Longer than other limits, because a count reads every
    /// repository and no lookup waits for it.
    pub count_timeout: Duration,
    /// Time limit for waiting for a lock, enforced by the server. Keep it below `statement_timeout`; otherwise a locked
    /// row is reported as a timeout.
    pub lock_timeout: Duration,
    /// Whether to run missing migrations. With false, they are an error.
    pub migrate: bool,
    /// Whether to use LISTEN, at the session address of [`PostgresStore::connect_through`]. Default true. Behind a
    /// transaction pooler notifications do not arrive, and changes are polled instead.
    pub listen: bool,
}

impl Default for PostgresOptions {
    fn default() -> Self {
        Self {
            pool_size: 12,
            connect_timeout: Duration::from_secs(5),
            statement_timeout: Duration::from_secs(2),
            count_timeout: COUNT_LIMIT,
            lock_timeout: Duration::from_secs(1),
            migrate: true,
            listen: true,
        }
    }
}

impl PostgresOptions {
    /// The settings of every connection, as SQL. `random_page_cost` tells the planner that data is in memory; with the
    /// server's default for rotating disks it would read all votes of the virtual storage instead of those about a
    /// repository's nodes. `jit` is off, because compiling a statement takes longer than running it. Use the same
    /// settings for other sessions that lock rows, such as a tool's; otherwise a frozen process blocks all others.
    #[must_use]
    pub fn session_settings(&self) -> String {
        let isolation = ("default_transaction_isolation", "'read committed'".to_owned());
        let settings = self.settings(self.statement_timeout).into_iter().chain([isolation]);
        settings.map(|(name, value)| format!("SET {name} = {value}")).collect::<Vec<_>>().join("; ")
    }

    /// Starts a transaction that sets the same settings for itself only.
    fn transaction(&self, time_limit: Option<Duration>) -> String {
        let settings = self.settings(time_limit.unwrap_or(self.statement_timeout)).into_iter();
        let settings: String = settings.map(|(name, value)| format!("; SET LOCAL {name} = {value}")).collect();
        format!("BEGIN ISOLATION LEVEL READ COMMITTED{settings}")
    }

    fn settings(&self, statement_timeout: Duration) -> [(&'static str, String); 6] {
        [
            ("statement_timeout", millis(statement_timeout).to_string()),
            ("lock_timeout", millis(self.lock_timeout).to_string()),
            ("idle_in_transaction_session_timeout", millis(IDLE_IN_TRANSACTION).to_string()),
            ("synchronous_commit", "on".to_owned()),
            ("random_page_cost", "1.1".to_owned()),
            ("jit", "off".to_owned()),
        ]
    }
}

/// A limit in milliseconds. At least 1, because 0 means no limit.
fn millis(limit: Duration) -> u128 {
    limit.as_millis().clamp(1, 3_600_000)
}

/// A store in a PostgreSQL database. Clones share connections.
#[derive(Clone)]
pub struct PostgresStore {
    pool: Pool,
    reserved: Pool,
    options: Arc<PostgresOptions>,
    ceded: Arc<Ceded>,
    groups: Arc<AllGroups>,
    /// An address that provides a session of its own, as the listener needs.
    session: Address,
    /// Whether the last read found policy `half`, which needs a longer statement. A wrong guess costs one more read.
    counts_members: Arc<AtomicBool>,
    /// Whether the table of supervisors is full of old versions, so that lookups read it through an index.
    crowded: Arc<AtomicBool>,
    /// The channel on which other sessions notify the listener to check that notifications arrive.
    echo: Arc<str>,
}

impl fmt::Debug for PostgresStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (size, available) = self.pool.status();
        f.debug_struct("PostgresStore").field("size", &size).field("available", &available).finish()
    }
}

impl PostgresStore {
    /// Connects, checks server and schema, and runs missing migrations if the options allow it.
    ///
    /// The URL is `postgres://user:password@host:port/database`. Several hosts are separated by commas; the one that
    /// accepts writes is used, and if several do, the newest is. A unix socket is
    /// `postgres://user@%2Frun%2Fpostgresql/database`.
    ///
    /// Parameters after `?` have libpq's names and meaning, including `sslmode`, `sslrootcert`, `sslcert`, `sslkey`,
    /// `sslnegotiation` and `channel_binding`. `schema` names the schema of our tables, which is created if it is
    /// missing. By default a session is encrypted if the server supports it. A rejected certificate, and a server
    /// without the TLS that `sslmode` requires, are errors of kind `Other`; the cause names the server and the reason.
    ///
    /// # Errors
    /// `InvalidUrl`, `Unreachable`, `Authentication`, `DatabaseMissing`, `TooOld` (below 14), `ReadOnly`,
    /// `NotMigrated`, `NewerSchema`, `SchemaDiffers`. No error quotes the URL.
    pub async fn open(url: &str, options: PostgresOptions) -> Result<PostgresStore, StoreError> {
        Self::connect_through(url, url, options).await
    }

    /// The former name of [`PostgresStore::open`].
    ///
    /// # Errors
    /// As `open`.
    pub async fn connect(url: &str, options: PostgresOptions) -> Result<PostgresStore, StoreError> {
        Self::open(url, options).await
    }

    /// Connects through `url`, which may lead to a transaction pooler, and through `session` for migrations and LISTEN,
    /// which need a session of their own. Without one, changes are polled, and migrations may fail.
    ///
    /// # Errors
    /// As `open`.
    pub async fn connect_through(
        url: &str,
        session: &str,
        options: PostgresOptions,
    ) -> Result<PostgresStore, StoreError> {
        let (address, mut session) = (Address::parse(url)?, Address::parse(session)?);
        if session.schema == Schema::default() {
            session.schema = address.schema.clone();
        } else if session.schema != address.schema {
            return Err(connection::address::refused(
                "schema differs between `database` and `database.session_pooled`",
            ));
        }
        session.newest = Arc::clone(&address.newest);
        migrations::check_and_migrate(&session, &options).await?;
        let options = Arc::new(options);
        let pool = |size| Pool::new(address.clone(), Arc::clone(&options), size);
        let (pool, reserved) = (pool(options.pool_size.max(1)), pool(reserved(options.pool_size)));
        let (ceded, groups, counts_members, crowded) = Default::default();
        let echo = format!("quorate_echo_{}", uuid::Uuid::new_v4().simple()).into();
        Ok(PostgresStore { pool, reserved, options, ceded, groups, session, counts_members, crowded, echo })
    }

    /// Checks an address and reads the files with certificates that it names, without a connection.
    pub fn check_address(url: &str) -> Result<(), StoreError> {
        Address::parse(url).map(drop)
    }

    /// Closes all connections. Running operations finish; later ones return `ConnectionLost`.
    pub fn disconnect(&self) {
        self.pool.close();
        self.reserved.close();
    }

    /// The pool for an operation.
    fn pool_of(&self, op: StoreOp) -> &Pool {
        match op {
            StoreOp::SettingsSeed
            | StoreOp::SettingsUpdate
            | StoreOp::SupervisorRegister
            | StoreOp::SupervisorHeartbeat
            | StoreOp::SupervisorRemove
            | StoreOp::SupervisorRecuse
            | StoreOp::PenaltyRaise
            | StoreOp::PenaltyLift
            | StoreOp::NodesWatch
            | StoreOp::VotesWrite
            | StoreOp::EpochsGiven
            | StoreOp::EraRaise
            | StoreOp::SuspicionTell
            | StoreOp::HealthFacts
            | StoreOp::VoteReasonsWrite
            | StoreOp::ClusterDetails
            | StoreOp::VacuumBlocker
            | StoreOp::EraCompared
            | StoreOp::Maintenance
            | StoreOp::ChangesListen
            // A poll that waits behind lookups would make a busy database seem to be down.
            | StoreOp::ChangesSince => &self.reserved,
            StoreOp::Connect
            | StoreOp::Migrate
            | StoreOp::ElectionFacts
            | StoreOp::PrimaryCas
            | StoreOp::PrimaryHistory
            | StoreOp::SettleFacts
            | StoreOp::SettleCas
            | StoreOp::ShardFacts
            | StoreOp::ShardCas
            | StoreOp::ShardHistory
            | StoreOp::RepositoryCreate
            | StoreOp::RepositoryDelete
            | StoreOp::RepositoryRename
            | StoreOp::GenerationIncrement
            | StoreOp::WritesAcknowledge
            | StoreOp::GenerationSet
            | StoreOp::CopyRecord
            | StoreOp::ReplicaMark
            | StoreOp::ReplicaDelete
            | StoreOp::AuthoritativeSet
            | StoreOp::AssignmentsReplace
            | StoreOp::StorageUpdate
            | StoreOp::RepositoriesCount
            | StoreOp::UpToDate
            | StoreOp::Placements
            | StoreOp::RecentChanges
            | StoreOp::PrimaryChanges
            | StoreOp::FailoverPause
            | StoreOp::PrimariesMove
            | StoreOp::StoragesRecorded
            | StoreOp::RepositoriesPage
            | StoreOp::EpochLogs
            | StoreOp::EpochLogsRecord
            | StoreOp::ReplicasLose
            | StoreOp::RepositoriesListed
            | StoreOp::ForgottenRecord
            | StoreOp::ReplicationsFind
            | StoreOp::ReplicationsClaim
            | StoreOp::ReplicationsRenew
            | StoreOp::ReplicationEnd
            | StoreOp::ReplicationsCount
            | StoreOp::OperationBegin
            | StoreOp::OperationEnd
            | StoreOp::Operations
            | StoreOp::PauseSet
            | StoreOp::DrainFor
            | StoreOp::AdmitFirstRelease
            | StoreOp::PraefectRestore
            | StoreOp::Labels
            | StoreOp::WriteDemands
            | StoreOp::Placement
            | StoreOp::PlacementChange
            | StoreOp::Moves
            | StoreOp::MovesAdvance
            | StoreOp::Deletions
            | StoreOp::Events
            | StoreOp::RepositoriesAdd
            | StoreOp::RepositoryStates
            | StoreOp::RepositoriesSearch => &self.pool,
        }
    }

    /// Takes a connection from the pool.
    async fn connection(&self, op: StoreOp) -> Result<Object<Connection>, StoreError> {
        let pool = self.pool_of(op);
        let votes = std::ptr::eq(pool, &self.reserved);
        if votes {
            self.compare_servers();
        }
        let connection = async {
            if votes && self.options.pool_size > 2 {
                let many = reserved(self.options.pool_size);
                self.ceded.to_votes.get_or_init(|| self.pool.cede(many)).await;
            }
            pool.get().await
        };
        match tokio::time::timeout(self.options.connection_limit(), connection).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(error)) => Err(error.during(op)),
            Err(elapsed) => Err(pool.too_late(op, elapsed)),
        }
    }

    /// Compares all hosts, if it is time. Runs in the background of heartbeats.
    fn compare_servers(&self) {
        let pooled = self.reserved.address();
        // Behind a single pooler only the direct address names the hosts.
        let address = if self.session.servers.len() > pooled.servers.len() { &self.session } else { pooled };
        if address.is_comparison_due() {
            let (address, options) = (address.clone(), Arc::clone(&self.options));
            tokio::spawn(async move { address.compare(&options).await });
        }
    }

    /// Baseline for benchmarks of lookups: reads the recorded primary with a bare SELECT through the same pool, without
    /// the limits and checks of an operation. Not for routing.
    ///
    /// # Errors
    /// As any read.
    #[cfg(feature = "bench")]
    #[doc(hidden)]
    pub async fn bare_select(&self, repository: crate::rules::ids::RepositoryId) -> Result<Option<String>, StoreError> {
        let op = StoreOp::ElectionFacts;
        let statement = Statement::new("SELECT \"primary\" AS document FROM repositories WHERE repository_id = $1");
        let mut connection = self.pool.get().await?;
        connection.document(op, &statement.bigint(repository.0), &self.options).await
    }

    /// Sends a statement and returns the document of its row; `None` if there is no row or it is NULL.
    async fn ask(&self, op: StoreOp, statement: Statement) -> Result<Option<String>, StoreError> {
        let row: Option<Document> = self.first(op, statement).await?;
        Ok(row.and_then(|row| row.document))
    }

    /// Sends a statement and returns its first row.
    async fn first<'a, U: Send>(&'a self, op: StoreOp, query: impl Loads<'a, U>) -> Result<Option<U>, StoreError> {
        Ok(self.load(op, query).await?.into_iter().next())
    }

    async fn send_on(
        &self,
        connection: &mut Connection,
        op: StoreOp,
        request: &Request,
        time_limit: Option<Duration>,
    ) -> Result<Response, StoreError> {
        let limit = time_limit.unwrap_or(self.options.statement_timeout).saturating_add(MARGIN);
        match tokio::time::timeout(limit, connection.ask(op, request, &self.options, time_limit)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(rights::explain(error, Refused::Data, connection, &self.options).await),
            Err(elapsed) => {
                connection.record_loss();
                Err(StoreError::with_source(op, StoreErrorKind::Timeout, elapsed))
            }
        }
    }

    /// Sends a statement with its own time limit and returns its document.
    async fn ask_within(&self, op: StoreOp, limit: Duration, statement: Statement) -> Result<String, StoreError> {
        let row: Option<Document> = self.load_within(op, Some(limit), statement).await?.pop();
        row.and_then(|row| row.document).ok_or_else(|| missing(op))
    }

    /// Sends a statement that always returns a document, and decodes it.
    async fn document<T: serde::de::DeserializeOwned>(
        &self,
        op: StoreOp,
        statement: Statement,
    ) -> Result<T, StoreError> {
        rows::decode(op, &self.ask(op, statement).await?.ok_or_else(|| missing(op))?)
    }
}

fn missing(op: StoreOp) -> StoreError {
    StoreError::new(op, StoreErrorKind::BadRow("the answer is empty".to_owned()))
}

/// Encodes a list or an object as a parameter. All types used here have text keys, so this cannot fail for that reason.
fn json<T: serde::Serialize + ?Sized>(op: StoreOp, value: &T) -> Result<String, StoreError> {
    serde_json::to_string(value).map_err(|error| StoreError::with_source(op, StoreErrorKind::Other, error))
}
