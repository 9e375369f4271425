//! Caches of up-to-date replicas and of primaries with a real database.

use actix::{Actor, Addr};
use quorate::{
    CachedStorages, ConsistentStorages, Error,
    actors::{
        CacheConditions, ChangeFeedListener, ChangeFeedListenerConfig, ElectorConfig, PerRepositoryElector,
        PrimaryCache, ReplicaCache, SharedState,
    },
    messages::election::{GetPrimary, PrimaryAnswer},
    rules::{
        cache::{
            lookup::{CacheTtls, Freshness, Source},
            replicas::Counts,
        },
        election::Target,
        epoch::Revision,
        health::voter::SettingsInForce,
        ids::{Incarnation, NodeId, SupervisorName, Voter},
        settings::{Profile, Settings},
    },
    store::{ChangeFeed, Store},
    telemetry::Meter,
    testing::wait,
};
use std::{sync::Arc, time::Duration};

const LIMIT: Duration = Duration::from_secs(60);

pub struct Following {
    pub table: Arc<ReplicaCache>,
    source: CachedStorages,
}

impl Following {
    /// Starts a cache for this database. Must be called inside an actix system.
    pub fn of(store: Arc<dyn ChangeFeed>) -> Following {
        let table = ReplicaCache::new(1_000, Duration::from_secs(30), Meter::default());
        let config = ChangeFeedListenerConfig {
            ttl: Duration::from_secs(30),
            ..ChangeFeedListenerConfig::new(store.clone(), table.clone())
        };
        ChangeFeedListener::new(config).start();
        Following { source: CachedStorages::new(store, Arc::clone(&table), LIMIT), table }
    }
    pub async fn up_to_date(&self, at: &str) -> Vec<String> {
        let target = Target::Path("v".parse().unwrap(), at.parse().unwrap());
        let found = self.source.consistent_storages(&target).await.unwrap();
        found.storages.iter().map(ToString::to_string).collect()
    }
    pub fn counts(&self) -> Counts {
        self.table.counts().get(&"v".parse().unwrap()).copied().unwrap_or_default()
    }
    /// Repeats the lookup until it is answered from the cache.
    pub async fn warm(&self, at: &str) {
        wait::until_async("a cached answer", LIMIT, async || {
            let before = self.counts().hit;
            self.up_to_date(at).await;
            self.counts().hit > before
        })
        .await;
    }
    /// Repeats the lookup until it returns this result, from the cache or not.
    pub async fn becomes(&self, at: &str, expected: &[&str]) {
        wait::until_async("the change is known", LIMIT, async || self.up_to_date(at).await == expected).await;
    }
}

/// A cache of primaries with an elector.
pub struct Led {
    elector: Addr<PerRepositoryElector>,
    /// The cache of replicas that hears of the same changes.
    #[allow(dead_code, reason = "only some test programs restart the database")]
    pub replicas: Arc<ReplicaCache>,
    /// Keeps the state that makes the cache valid: a registration, and healthy nodes.
    _shared: Arc<SharedState>,
}

impl Led {
    /// Starts a cache for this database. Must be called inside an actix system.
    pub fn of(store: Arc<dyn Store>) -> Led {
        let settings = SettingsInForce { revision: Revision(1), settings: Settings::of(Profile::Default) };
        let shared = SharedState::new(settings);
        let name = SupervisorName::new("led").unwrap();
        shared.voter.send_replace(Some(Voter { name: name.clone(), incarnation: Incarnation(1) }));
        let up = ["g1", "g2", "g3"].map(|name| NodeId::new("v".parse().unwrap(), name.parse().unwrap()));
        shared.local.send_replace(Arc::new(up.into()));
        let conditions = CacheConditions::of(&shared);
        // Long, for a busy machine. Changes are still visible at once.
        let ttl = Duration::from_secs(30);
        let table = PrimaryCache::new(1_000, CacheTtls { ttl, failsafe_ttl: ttl }, conditions);
        let replicas = ReplicaCache::new(2, ttl, Meter::default());
        let primaries = Some(Arc::clone(&table));
        ChangeFeedListener::new(ChangeFeedListenerConfig {
            ttl,
            primaries,
            ..ChangeFeedListenerConfig::new(store.clone(), replicas.clone())
        })
        .start();
        let elector = PerRepositoryElector::new(ElectorConfig {
            store,
            name,
            voter: shared.voter.subscribe(),
            behind: shared.behind.subscribe(),
            virtual_storages: None,
            memory: Some(table),
            timeout: LIMIT,
            lot: ElectorConfig::random_number,
        });
        Led { elector: elector.start(), replicas, _shared: shared }
    }
    pub async fn ask(&self, at: &str, freshness: Freshness) -> Result<PrimaryAnswer, Error> {
        let target = Target::Path("v".parse().unwrap(), at.parse().unwrap());
        self.elector.send(GetPrimary { target, freshness }).await.unwrap()
    }
    /// Repeats the lookup until it is answered from the cache, and checks the storage.
    pub async fn remembers(&self, at: &str, storage: &str) {
        wait::until_async("a cached answer", LIMIT, async || {
            let answer = self.ask(at, Freshness::Cached).await.unwrap();
            answer.source == Source::Memory && answer.storage.as_str() == storage
        })
        .await;
    }
}
