//! Builds the elector and the bulk failover that a configuration selects.

use crate::{
    actors::{
        BulkFailover, BulkFailoverConfig, ChildSpec, ConfiguredNodes, ElectorConfig, FixedElector, LocalElector,
        LocalElectorConfig, NodeNames, PerRepositoryElector, PrimaryCache, Relay, RunningWrites, SharedState,
        VirtualStorageElector, VirtualStorageElectorConfig, VirtualStoragePrimaries,
    },
    config::{Config, ElectionStrategy, VirtualStorageConfig},
    messages::election::{GetPrimary, GetShard},
    rules::{
        ids::{ClusterId, SupervisorName},
        settings::Profile,
    },
    store::Store,
    telemetry::Meter,
};
use actix::{Actor, Context, Handler, dev::ToEnvelope};
use std::sync::Arc;

/// The configured nodes by virtual storage.
pub(super) fn nodes_by_virtual_storage(config: &Config) -> NodeNames {
    let storages = |of: &VirtualStorageConfig| of.nodes.iter().map(|node| node.storage.clone()).collect();
    config.virtual_storages.iter().map(|of| (of.name.clone(), storages(of))).collect()
}

type ElectorRelays = (Relay<GetPrimary>, Relay<GetShard>);

/// What the elector of a supervisor is built from.
pub(super) struct ElectorParts<'a> {
    pub(super) config: &'a Config,
    pub(super) store: &'a Arc<dyn Store>,
    pub(super) cluster: &'a ClusterId,
    pub(super) name: SupervisorName,
    pub(super) shared: &'a Arc<SharedState>,
    pub(super) meter: &'a Meter,
    pub(super) nodes: ConfiguredNodes,
    pub(super) primaries: &'a Arc<PrimaryCache>,
    pub(super) writes: Arc<dyn RunningWrites>,
}

impl ElectorParts<'_> {
    /// The bulk failover. Only if each repository has its own replaceable primary, and not in profile `praefect`.
    pub(super) fn bulk_failover(&self, profile: Profile) -> Option<ChildSpec> {
        let failover = self.config.failover;
        let elects = failover.enabled && failover.election_strategy == ElectionStrategy::PerRepository;
        if !elects || failover.settle_batch == 0 || profile == Profile::Praefect {
            return None;
        }
        let config = BulkFailoverConfig {
            store: self.store.clone(),
            cells: Arc::clone(self.shared),
            nodes: self.nodes.clone(),
            batch: failover.settle_batch,
            pause: failover.settle_pause,
            timeout: self.config.request_timeout,
            lot: ElectorConfig::random_number,
            meter: self.meter.clone(),
        };
        Some(ChildSpec::new("bulk failover", move || BulkFailover::new(config.clone()), |_| {}))
    }

    /// The elector, registered as recipient of both lookups.
    pub(super) fn child(self, relays: ElectorRelays) -> ChildSpec {
        let ElectorParts { config, store, cluster, name, shared, meter, nodes, primaries: cache, writes } = self;
        let (timeout, lot) = (config.request_timeout, ElectorConfig::random_number);
        let (voter, local) = (shared.voter.subscribe(), shared.local.subscribe());
        let behind = shared.behind.subscribe();
        let primaries = VirtualStoragePrimaries::new(name.clone(), meter.clone());
        match (config.failover.election_strategy, config.failover.enabled) {
            (ElectionStrategy::PerRepository, enabled) => {
                let virtual_storages = Some(nodes);
                let memory = Some(Arc::clone(cache));
                let config =
                    ElectorConfig { store: store.clone(), name, voter, behind, virtual_storages, memory, timeout, lot };
                let make = if enabled { PerRepositoryElector::new } else { PerRepositoryElector::frozen };
                spec(move || make(config.clone()).waiting_for(Arc::clone(&writes)), relays)
            }
            (ElectionStrategy::Sql, true) => {
                let repositories = store.clone();
                let config = VirtualStorageElectorConfig {
                    store: store.clone(),
                    repositories,
                    name,
                    voter,
                    behind,
                    nodes,
                    primaries,
                    timeout,
                    lot,
                };
                spec(move || VirtualStorageElector::new(config.clone()), relays)
            }
            (ElectionStrategy::Sql | ElectionStrategy::Local, enabled) => {
                let cluster = cluster.clone();
                let config = LocalElectorConfig { store: store.clone(), cluster, nodes, local, primaries, timeout };
                if enabled {
                    spec(move || LocalElector::new(config.clone()), relays)
                } else {
                    spec(move || FixedElector::new(config.clone()), relays)
                }
            }
        }
    }
}

fn spec<A>(make: impl Fn() -> A + Send + 'static, relays: ElectorRelays) -> ChildSpec
where
    A: Actor<Context = Context<A>> + Handler<GetPrimary> + Handler<GetShard>,
    Context<A>: ToEnvelope<A, GetPrimary> + ToEnvelope<A, GetShard>,
{
    ChildSpec::new("elector", make, move |address: &actix::Addr<A>| {
        relays.0.set(address.clone().recipient());
        relays.1.set(address.clone().recipient());
    })
}
