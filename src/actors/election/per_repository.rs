//! One primary per repository. A lookup elects a new one if the recorded primary may not stay.
//!
//! Cached answers are returned immediately. Other lookups run as separate futures with a limit, so that a slow
//! repository delays no other. They use facts read from the database at that moment or the current shared state, never
//! state from messages, so an elector with a full mailbox still uses the newest consensus.

use super::common::{
    ATTEMPTS_MAX, ConfiguredNodes, LookupLimiter, MAILBOX, StaleDatabaseCell, answer, apply_decision, proposer,
    tie_break_seed,
};
use crate::actors::cache::{
    CacheLookup, Leading, pauses_after_lost_connection,
    primaries::{Primaries, PrimaryCache},
};
use crate::{
    error::Error,
    messages::election::{GetPrimary, GetShard, PrimaryAnswer},
    rules::{
        cache::lookup::Freshness,
        election::{
            Decision, Incumbent, Primary, Reason, Target, decide, decide_without_electing, is_cacheable, shard::Shard,
        },
        ids::{Storage, SupervisorName, VirtualStorage, Voter},
    },
    store::{ElectionStore, StoreError, StoreOp},
};
use actix::prelude::*;
use futures_util::future::BoxFuture;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

/// How long one lookup waits for the running writes of a primary that works and is to be replaced.
const WRITES_WITHIN: Duration = Duration::from_millis(600);

/// The writes at the node of a primary that works and is to be replaced.
pub(crate) trait RunningWrites: Send + Sync {
    /// Holds new writes back, and waits for the running ones, within a limit that all calls for this primary share. Returns whether the
    /// node holds them back.
    fn finish<'a>(&'a self, primary: &'a Primary) -> BoxFuture<'a, bool>;
    /// Tells the node of the new primary, so that it refuses the held writes.
    fn replaced<'a>(&'a self, old: &'a Storage, elected: &'a Primary) -> BoxFuture<'a, ()>;
    /// Lets the held writes go on.
    fn stays(&self, primary: Primary) -> BoxFuture<'_, ()>;
}

/// What an elector may do with a recorded primary.
#[derive(Clone)]
struct Powers {
    /// Whether it may change one.
    elects: bool,
    writes: Option<Arc<dyn RunningWrites>>,
}

/// The parts a [`PerRepositoryElector`] is built from.
#[derive(Clone)]
pub struct ElectorConfig {
    /// The database.
    pub store: Arc<dyn ElectionStore>,
    /// The supervisor's name, used in proposals.
    pub name: SupervisorName,
    /// The current registration, published by the HealthManager.
    pub voter: watch::Receiver<Option<Voter>>,
    /// Set while the database is stale, published by the
    /// `StaleDatabaseDetector`. No primary is elected meanwhile.
    pub behind: StaleDatabaseCell,
    /// The configured virtual storages. `None`: any.
    pub virtual_storages: Option<ConfiguredNodes>,
    /// The cache of primaries. `None`: each lookup reads the database.
    pub memory: Option<Arc<PrimaryCache>>,
    /// Timeout of one lookup, including retries.
    pub timeout: Duration,
    /// Random number for breaking ties and for decision ids.
    pub lot: fn() -> u128,
}

debug_fields!(ElectorConfig { name });

impl ElectorConfig {
    /// A random number from the system.
    #[must_use]
    pub fn random_number() -> u128 {
        uuid::Uuid::new_v4().as_u128()
    }
}

/// The actor: one primary per repository, elected at a lookup.
pub struct PerRepositoryElector {
    config: Arc<ElectorConfig>,
    limiter: LookupLimiter,
    powers: Powers,
}

debug_fields!(PerRepositoryElector { config });

impl PerRepositoryElector {
    /// An elector. It keeps no state.
    #[must_use]
    pub fn new(config: ElectorConfig) -> Self {
        Self { config: Arc::new(config), limiter: LookupLimiter::new(), powers: Powers { elects: true, writes: None } }
    }

    /// An elector that never elects (`failover.enabled = false`). It returns the recorded primary while that is
    /// eligible, and an error otherwise. Primaries are set when a repository is created, and by operators.
    #[must_use]
    pub fn frozen(config: ElectorConfig) -> Self {
        Self { powers: Powers { elects: false, writes: None }, ..Self::new(config) }
    }

    /// Lets planned changes wait for running writes.
    pub(crate) fn waiting_for(mut self, writes: Arc<dyn RunningWrites>) -> Self {
        self.powers.writes = Some(writes);
        self
    }
}

impl Actor for PerRepositoryElector {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.set_mailbox_capacity(MAILBOX);
    }
}

impl Handler<GetPrimary> for PerRepositoryElector {
    type Result = Response<Result<PrimaryAnswer, Error>>;
    fn handle(&mut self, GetPrimary { target, freshness }: GetPrimary, _: &mut Context<Self>) -> Self::Result {
        let cache = self.config.memory.clone().filter(|_| freshness == Freshness::Cached);
        let looked = match cache.as_ref().map_or(CacheLookup::Bypass, |cache| cache.get_or_join(&target)) {
            // Sent immediately, without a future.
            CacheLookup::Hit(answer) => return Response::reply(Ok(answer)),
            CacheLookup::Down(why) => {
                return Response::reply(Err(StoreError::known_down(StoreOp::ElectionFacts, &why).into()));
            }
            looked @ (CacheLookup::Lead(_) | CacheLookup::Join(_) | CacheLookup::Bypass) => looked,
        };
        let (config, limiter, powers) = (Arc::clone(&self.config), self.limiter.clone(), self.powers.clone());
        Response::fut(async move {
            let lookup = config.lookup(&target, &powers, cache.as_ref(), looked);
            match (limiter.run(config.timeout, lookup).await, &cache) {
                // The change feed may not have noticed the outage yet.
                (Err(Error::StoreUnavailable(error)), Some(cache)) if error.has_ended() => {
                    cache.last_known(&target).ok_or(Error::StoreUnavailable(error))
                }
                // The database may be known to be down by now.
                (Err(error @ (Error::StoreUnavailable(_) | Error::Timeout(_))), Some(cache)) => {
                    cache.now(&target).ok_or(error)
                }
                (found, _) => found,
            }
        })
    }
}

impl Handler<GetShard> for PerRepositoryElector {
    type Result = Result<Shard, Error>;
    fn handle(&mut self, GetShard(virtual_storage): GetShard, _: &mut Context<Self>) -> Self::Result {
        Err(if self.config.knows(&virtual_storage) {
            Error::PrimaryPerRepository(virtual_storage)
        } else {
            Error::VirtualStorageNotFound(virtual_storage)
        })
    }
}

impl ElectorConfig {
    fn knows(&self, virtual_storage: &VirtualStorage) -> bool {
        self.virtual_storages.as_ref().is_none_or(|known| known.has(virtual_storage))
    }

    /// Reads the database. Concurrent lookups share a read if possible.
    ///
    /// Retries for a third of a second after a lost database connection, until the database answers or is known to be
    /// down. Otherwise callers in that short window would get an error although the next call succeeds.
    async fn lookup(
        &self,
        target: &Target,
        powers: &Powers,
        cache: Option<&Arc<PrimaryCache>>,
        mut looked: CacheLookup<Primaries>,
    ) -> Result<PrimaryAnswer, Error> {
        let mut pauses = pauses_after_lost_connection();
        loop {
            let read = match looked {
                CacheLookup::Hit(known) => return Ok(known),
                CacheLookup::Lead(leading) => {
                    let read = self.primary(target, powers, Some(&leading)).await;
                    if let Ok((found, is_cacheable)) = &read {
                        leading.land(found, *is_cacheable && self.knows(&found.virtual_storage));
                    }
                    read
                }
                CacheLookup::Join(mut landed) => {
                    if let Some(found) = landed.wait_for(Option::is_some).await.ok().and_then(|found| found.clone()) {
                        return Ok(found);
                    }
                    // The shared read failed. That error belongs to its caller.
                    self.primary(target, powers, None).await
                }
                CacheLookup::Bypass | CacheLookup::Down(_) => {
                    let read = self.primary(target, powers, None).await;
                    if let (Ok((found, _)), Some(cache)) = (&read, &self.memory) {
                        cache.compare(&found.primary);
                    }
                    read
                }
            };
            let failed = match read {
                Err(Error::StoreUnavailable(error)) if error.has_ended() => error,
                read => return read.map(|(found, _)| found),
            };
            let Some((cache, pause)) = cache.zip(pauses.next()) else { return Err(failed.into()) };
            tokio::time::sleep(pause).await;
            looked = cache.get_or_join(target);
            if matches!(looked, CacheLookup::Down(_)) {
                return Err(failed.into());
            }
        }
    }

    /// Reads the primary, and changes it if that is due. Also returns whether the answer may be cached. `leading`: the cache
    /// waits for this read.
    async fn primary(
        &self,
        target: &Target,
        powers: &Powers,
        leading: Option<&Leading<Primaries>>,
    ) -> Result<(PrimaryAnswer, bool), Error> {
        if let Target::Path(virtual_storage, _) = target
            && !self.knows(virtual_storage)
        {
            return Err(Error::VirtualStorageNotFound(virtual_storage.clone()));
        }
        if let Some(leading) = leading.filter(|leading| !leading.expects_election(target)) {
            // Usually the recorded primary can stay whatever happens to other nodes. To read it alone costs half as much.
            let read = self.store.incumbent(target).await?.filter(Incumbent::is_fit).map(|read| read.primary);
            if let Some(primary) = read.filter(|primary| leading.may_stay(primary)) {
                return Ok((answer(primary, &self.behind), true));
            }
        }
        let (mut attempts, mut writes, mut held) = (0, powers.writes.as_deref(), None);
        while attempts < ATTEMPTS_MAX {
            let Some(read) = self.store.election_facts(target).await? else { return Err(Error::RepositoryNotFound) };
            let (facts, settings) = (read.facts, read.settings.settings);
            let proposer = proposer(&self.voter, &self.name);
            let random = (self.lot)();
            let decision = if powers.elects {
                let seed = tie_break_seed(random);
                match (decide(&facts, &settings, &proposer, seed), &self.virtual_storages) {
                    // Most lookups keep the primary, and need no zones.
                    (decision @ Decision::Elect(_), Some(known)) => {
                        decision.preferring(&known.preferred(&facts.virtual_storage), &settings, seed)
                    }
                    (decision, _) => decision,
                }
            } else {
                decide_without_electing(&facts, &settings)
            };
            if let Decision::Elect(election) = &decision
                && [Reason::Draining, Reason::NeverPrimary, Reason::Unassigned].contains(&election.why)
                && let Some(old) = election.from.clone()
                && let Some(writes) = writes.take()
            {
                let old = facts.led_by(old, facts.epoch);
                if timeout(WRITES_WITHIN, writes.finish(&old)).await.map_err(|_| Error::WritesRunning)? {
                    // The writes that have ended meanwhile have changed the facts.
                    held = Some((writes, old));
                    continue;
                }
            }
            attempts += 1;
            let primary =
                apply_decision(&*self.store, &facts, &settings, (proposer, &self.behind), random, decision).await?;
            if let Some(primary) = primary {
                match held {
                    Some((writes, old)) if old.epoch == primary.epoch => writes.stays(old).await,
                    Some((writes, old)) => writes.replaced(&old.storage, &primary).await,
                    None => {}
                }
                let is_cacheable = is_cacheable(&facts, &settings, &primary.storage);
                return Ok((answer(primary, &self.behind), is_cacheable));
            }
        }
        // All commits were refused.
        Err(self.store.failover_pause().await?.map_or(Error::Contended, Error::FailoverPaused))
    }
}
