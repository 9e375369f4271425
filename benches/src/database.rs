//! A database of a known size, with an elector.

use crate::{Error, Result, postgres};
use actix::prelude::*;
use diesel::{Connection, SqliteConnection, connection::SimpleConnection};
use quorate::{
    actors::{CacheConditions, ElectorConfig, PerRepositoryElector, PrimaryCache, SharedState},
    messages::election::GetPrimary,
    rules::{
        cache::lookup::{CacheTtls, Source},
        election::{Primary, Target},
        epoch::Revision,
        health::{
            consensus::{Consensus, Opinion},
            voter::SettingsInForce,
        },
        ids::{NodeId, RelativePath, RepositoryId, Storage, SupervisorName, VirtualStorage, Voter},
        settings::{Profile, Settings},
    },
    store::{
        ElectionSnapshot, Heartbeat, Registered, Registration, Store, VoteBatch,
        postgres::{PostgresOptions, PostgresStore},
        sqlite::{SqliteOptions, SqliteStore},
    },
};
use serde::{Deserialize, Serialize};
use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

/// Number of supervisors that are registered and vote.
pub const SUPERVISORS: usize = 3;
/// Replicas per repository.
pub const REPLICAS: usize = 3;

/// The kind of database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A temporary server with fsync, or the one in `DATABASE_URL`.
    PostgreSQL,
    /// A temporary file.
    SQLite,
}

impl Kind {
    /// Both kinds.
    pub const ALL: [Kind; 2] = [Kind::PostgreSQL, Kind::SQLite];
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A store with its concrete type, because the reference SELECT is not part of any port.
#[derive(Clone)]
enum Opened {
    PostgreSQL(Arc<PostgresStore>),
    SQLite(SqliteStore),
}

/// A new database that contains only the settings.
pub struct BenchDatabase {
    kind: Kind,
    url: String,
    opened: Opened,
    _folder: tempfile::TempDir,
}

impl BenchDatabase {
    /// Creates a database. Supervisors stay live for an hour, so that no heartbeats disturb the measurement; everything
    /// else is as in the profile.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn new(kind: Kind, profile: Profile) -> Result<BenchDatabase> {
        let folder = tempfile::tempdir()?;
        let url = match kind {
            Kind::SQLite => format!("sqlite:{}", folder.path().join("quorate.db").display()),
            Kind::PostgreSQL => postgres::durable_cluster().database(true).await,
        };
        let opened = open(kind, &url).await?;
        let ground = BenchDatabase { kind, url, opened, _folder: folder };
        let mut settings = Settings::of(profile);
        settings.voter_ttl = Duration::from_secs(3_600);
        ground.store().settings_seed(&settings).await?;
        Ok(ground)
    }

    /// The kind of database.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// The store.
    #[must_use]
    pub fn store(&self) -> Arc<dyn Store> {
        match &self.opened {
            Opened::PostgreSQL(store) => store.clone(),
            Opened::SQLite(store) => Arc::new(store.clone()),
        }
    }

    /// The reference: reads the recorded primary with a single SELECT on the same pool.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn bare_select(&self, repository: RepositoryId) -> Result<Option<String>> {
        Ok(match &self.opened {
            Opened::PostgreSQL(store) => store.bare_select(repository).await?,
            Opened::SQLite(store) => store.bare_select(repository).await?,
        })
    }

    /// The database's address.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The file of a SQLite database.
    #[must_use]
    pub fn file(&self) -> PathBuf {
        PathBuf::from(self.url.trim_start_matches("sqlite:"))
    }

    /// A separate session. Panics if the server does not exist, like the test support.
    pub async fn raw(&self) -> tokio_postgres::Client {
        postgres::raw(&self.url).await
    }

    /// Runs statements that both databases understand.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn sql(&self, text: &str) -> Result<()> {
        match self.kind {
            Kind::PostgreSQL => self.raw().await.batch_execute(text).await?,
            Kind::SQLite => {
                let mut connection = SqliteConnection::establish(&self.file().display().to_string())?;
                connection.batch_execute("PRAGMA busy_timeout = 30000")?;
                connection.batch_execute(text)?;
            }
        }
        Ok(())
    }

    /// Registers the supervisors with this number of nodes. `opinion` returns each vote, by the indexes of node and
    /// supervisor.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn vote(&self, nodes: usize, opinion: impl Fn(usize, usize) -> Opinion) -> Result<Vec<Voter>> {
        let (store, mut voters) = (self.store(), Vec::new());
        for supervisor in 0..SUPERVISORS {
            let name = SupervisorName::new(format!("s{}", supervisor + 1))?;
            let watched = (0..nodes).map(node).collect::<Result<Vec<NodeId>>>()?;
            let registration = Registration {
                name: name.clone(),
                previous: None,
                process: name.as_str().parse()?,
                attempt: 1,
                address: None,
                version: "bench".to_owned(),
                nodes: watched.clone(),
            };
            let Registered::Registered { incarnation, .. } = store.supervisor_register(&registration).await? else {
                return Err(format!("{name} is taken").into());
            };
            let voter = Voter { name, incarnation };
            let said = watched.into_iter().enumerate().map(|(index, node)| (node, opinion(index, supervisor)));
            store.votes_write(&voter, &VoteBatch { number: 1, votes: said.collect() }).await?;
            voters.push(voter);
        }
        Ok(voters)
    }

    /// Creates repositories 1 to `repositories`, each with a replica and an assignment on three consecutive nodes.
    /// `primary` is an SQL expression with the repository's number `i`.
    ///
    /// On PostgreSQL the triggers are bypassed, because they would collect millions of rows in one array. Their work is
    /// done directly: epoch, facts version, history. This needs a superuser, as on a temporary server.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn fill(&self, nodes: usize, repositories: usize, primary: &str) -> Result<()> {
        let numbers = format!(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {repositories}), \
             k(j) AS (SELECT 0 UNION ALL SELECT j + 1 FROM k WHERE j < {})",
            REPLICAS - 1
        );
        let (before, column, value, after) = match self.kind {
            Kind::SQLite => ("", "", "", ""),
            Kind::PostgreSQL => (
                "SET session_replication_role = replica;",
                ", primary_epoch, facts_version",
                ", quorate_next_epoch(), quorate_micros(clock_timestamp())",
                "INSERT INTO primary_changes (epoch, repository_id, previous, current)
                 SELECT primary_epoch, repository_id, NULL, \"primary\" FROM repositories;
                 SELECT setval(pg_get_serial_sequence('repositories', 'repository_id'), max(repository_id)) FROM repositories;",
            ),
        };
        self.sql(&format!(
            "{before}
             INSERT INTO repositories
                 (virtual_storage, relative_path, generation, \"primary\", repository_id, replica_path{column})
             {numbers} SELECT 'v', '@hashed/' || i, 0, {primary}, i, '@hashed/' || i{value} FROM n ORDER BY i;
             INSERT INTO storage_repositories (virtual_storage, relative_path, storage, generation, repository_id)
             {numbers} SELECT 'v', '@hashed/' || i, 'g' || ((i + j - 1) % {nodes} + 1), 0, i FROM n, k WHERE TRUE;
             INSERT INTO repository_assignments (virtual_storage, relative_path, storage, repository_id)
             {numbers} SELECT 'v', '@hashed/' || i, 'g' || ((i + j - 1) % {nodes} + 1), i FROM n, k WHERE TRUE;
             {after}"
        ))
        .await?;
        self.vacuum().await
    }

    /// Updates statistics and removes dead rows, as a server does automatically within a minute.
    async fn vacuum(&self) -> Result<()> {
        if self.kind == Kind::PostgreSQL {
            self.raw().await.batch_execute("VACUUM ANALYZE").await?;
        }
        Ok(())
    }
}

/// Opens a store with default options.
async fn open(kind: Kind, url: &str) -> Result<Opened> {
    Ok(match kind {
        Kind::PostgreSQL => Opened::PostgreSQL(Arc::new(PostgresStore::open(url, PostgresOptions::default()).await?)),
        Kind::SQLite => Opened::SQLite(SqliteStore::open(url, SqliteOptions::default()).await?),
    })
}

/// The node with this index, starting from 0.
///
/// # Errors
/// None: the names are valid.
pub fn node(index: usize) -> Result<NodeId> {
    Ok(NodeId::new(VirtualStorage::new("v")?, Storage::new(format!("g{}", index + 1))?))
}

/// A filled database with an elector, on this thread's arbiter.
pub struct Elections {
    /// The database.
    pub ground: BenchDatabase,
    /// The store used by the elector.
    pub store: Arc<dyn Store>,
    elector: Addr<PerRepositoryElector>,
    proposer: Voter,
    /// Kept because the elector reads it.
    _shared: Arc<SharedState>,
    repositories: usize,
    next: usize,
    due: usize,
}

impl Elections {
    /// A database in which every recorded primary is healthy, so lookups change nothing.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn at_rest(kind: Kind, nodes: usize, repositories: usize) -> Result<Elections> {
        let ground = BenchDatabase::new(kind, Profile::Default).await?;
        let voters = ground.vote(nodes, |_, _| Opinion::Up).await?;
        ground.fill(nodes, repositories, &format!("'g' || ((i - 1) % {nodes} + 1)")).await?;
        Elections::over(ground, voters, repositories).await
    }

    /// A database in which the first of three nodes is the primary of all repositories and is down by two of three
    /// votes, so each repository's first lookup elects.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn due(kind: Kind, repositories: usize) -> Result<Elections> {
        let ground = BenchDatabase::new(kind, Profile::Default).await?;
        let say = |node, supervisor| if node == 0 && supervisor != 0 { Opinion::Down } else { Opinion::Up };
        let voters = ground.vote(REPLICAS, say).await?;
        ground.fill(REPLICAS, repositories, "'g1'").await?;
        Elections::over(ground, voters, repositories).await
    }

    /// As in a running supervisor, the consensus is published and the change feed works. The cache has a single entry,
    /// so every lookup is a miss.
    async fn over(ground: BenchDatabase, voters: Vec<Voter>, repositories: usize) -> Result<Elections> {
        let proposer = voters.into_iter().next().ok_or("there are no voters")?;
        let (name, store) = (proposer.name.clone(), ground.store());
        let health = store.health_facts().await?;
        let settings = health.settings.settings;
        let shared =
            SharedState::new(SettingsInForce { revision: health.settings.revision, settings: settings.clone() });
        let nodes = health.facts.evaluate(&settings);
        shared.consensus.send_replace(Some(Arc::new(Consensus { revision: Revision(1), nodes })));
        shared.voter.send_replace(Some(proposer.clone()));
        let conditions = CacheConditions::of(&shared);
        let hour = Duration::from_secs(3_600);
        let cache = PrimaryCache::new(1, CacheTtls { ttl: hour, failsafe_ttl: hour }, conditions);
        cache.hear();
        let config = ElectorConfig {
            store: store.clone(),
            name,
            voter: shared.voter.subscribe(),
            behind: shared.behind.subscribe(),
            virtual_storages: None,
            memory: Some(cache),
            timeout: Duration::from_secs(10),
            lot: ElectorConfig::random_number,
        };
        let elector = PerRepositoryElector::new(config).start();
        Ok(Elections { ground, store, elector, proposer, _shared: shared, repositories, next: 0, due: repositories })
    }

    /// Another repository in each call, distributed over the table.
    pub fn any(&mut self) -> RepositoryId {
        // Coprime to 10,000, so that it visits all repositories.
        self.next = (self.next + 7_919) % self.repositories;
        RepositoryId(i64::try_from(self.next + 1).unwrap_or(1))
    }

    /// The repository after this one, which is not cached after a lookup of this one.
    #[must_use]
    pub fn after(&self, RepositoryId(number): RepositoryId) -> RepositoryId {
        let many = i64::try_from(self.repositories).unwrap_or(i64::MAX);
        RepositoryId(1 + number % many.max(1))
    }

    /// A repository whose primary is down. After all were elected, the table is reset, untimed.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn any_due(&mut self) -> Result<RepositoryId> {
        if self.due == 0 {
            self.ground.sql("UPDATE repositories SET \"primary\" = 'g1'").await?;
            self.ground.vacuum().await?;
            self.due = self.repositories;
        }
        self.due -= 1;
        Ok(self.any())
    }

    /// One uncached lookup by id, through the actor.
    ///
    /// # Errors
    /// Any error of the elector.
    pub async fn lookup(&self, repository: RepositoryId) -> Result<Primary> {
        self.ask(Target::Id(repository)).await
    }

    /// One uncached lookup by path.
    ///
    /// # Errors
    /// Any error of the elector.
    pub async fn lookup_by_path(&self, repository: RepositoryId) -> Result<Primary> {
        let path = RelativePath::new(format!("@hashed/{repository}"))?;
        self.ask(Target::Path(VirtualStorage::new("v")?, path)).await
    }

    async fn ask(&self, target: Target) -> Result<Primary> {
        let answer = self.elector.send(GetPrimary::of(target)).await??;
        if answer.source == Source::Fresh { Ok(answer.into_primary()) } else { Err("it was remembered".into()) }
    }

    /// One lookup that must elect.
    ///
    /// # Errors
    /// Any error of the elector; if the old primary was kept.
    pub async fn elect(&self, repository: RepositoryId) -> Result<Primary> {
        let primary = self.lookup(repository).await?;
        if primary.storage.as_str() == "g1" { Err("no new primary was elected".into()) } else { Ok(primary) }
    }

    /// Reads only the data of an election, without actor and decision.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn facts(&self, repository: RepositoryId) -> Result<ElectionSnapshot> {
        let read = self.store.election_facts(&Target::Id(repository)).await?;
        read.ok_or_else(|| Error::from("there is no such repository"))
    }

    /// The smallest durable commit: one row.
    ///
    /// # Errors
    /// Any error of the database; if the supervisor is no longer registered.
    pub async fn commit(&self) -> Result<()> {
        match self.store.supervisor_heartbeat(&self.proposer).await? {
            Heartbeat::Alive { .. } => Ok(()),
            other => Err(format!("{other:?}").into()),
        }
    }

    /// The reference SELECT.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn bare(&self, repository: RepositoryId) -> Result<String> {
        self.ground.bare_select(repository).await?.ok_or_else(|| Error::from("no primary is recorded"))
    }
}

/// Opens a second PostgreSQL store with another address of the same database.
///
/// # Errors
/// Any error of the database.
pub async fn postgres_at(url: &str) -> Result<PostgresStore> {
    Ok(PostgresStore::open(url, PostgresOptions::default()).await?)
}
