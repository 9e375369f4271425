//! quorate: a cluster supervisor of actix actors, to embed in your application. Several supervisors check the health of storage nodes, agree by quorum,
//! and elect primaries with fencing epochs.
//!
//! ```text
//!  probes ─▶ node actors ─▶ HealthManager ─▶ votes in SQL ─▶ consensus ─▶ subscribers
//!                                                 │
//!               primary lookup ─▶ elector ─▶ facts ─▶ decide ─▶ compare-and-set ─▶ Primary { storage, epoch }
//! ```
//!
//! ```no_run
//! use quorate::{Config, Supervisor, Target, fencing};
//!
//! # async fn send(_: quorate::NodeChannel, _: tonic::Request<()>) -> Result<std::collections::BTreeSet<quorate::Storage>, tonic::Status> { Ok([].into()) }
//! # async fn embedded() -> Result<(), Box<dyn std::error::Error>> {
//! let supervisor = Supervisor::start(Config::load("quorate.toml")?).await?;
//! let primary = supervisor.route(&Target::Path("default".parse()?, "tenant-7".parse()?)).await?;
//!
//! let mut request = tonic::Request::new(()); // your message
//! fencing::attach(&primary, request.metadata_mut())?; // the epoch: nodes refuse a deposed primary
//! let applied = send(primary.connection(), request).await?; // your call, which names the nodes that have applied it
//! supervisor.acknowledge_quorum(&primary, &applied).await?;
//! supervisor.stop().await;
//! # Ok(())
//! # }
//! ```
//!
//! # What an application needs
//!
//! All of it is imported from the crate's root. There is no prelude, because that of actix has a `Supervisor`, too.
//!
//! | task | take |
//! |---|---|
//! | start and stop | [`Config`], [`Supervisor::start`], [`Supervisor::until_ended`], [`Supervisor::stop`] |
//! | name repositories and nodes | [`Target`], [`VirtualStorage`], [`RelativePath`], [`Storage`], [`NodeId`] |
//! | create a repository | [`NewRepository`], [`Supervisor::repository_create`] |
//! | write | [`Supervisor::route`] for a [`Primary`] and its [`NodeChannel`]; [`fencing::attach`]; [`Supervisor::acknowledge_quorum`] |
//! | read from a replica | [`Supervisor::synced_node`] |
//! | use your own actors | [`GetPrimary`] to [`Supervisor::elector`]; [`ConsensusChanged`], with each [`Verdict`], from [`Supervisor::subscribe`] |
//! | handle errors | [`Error`] |
//! | test | [`testing::TestBed`] for actors; the trait [`Manager`] and [`testing::MockManager`] for other code |
//!
//! # Modules for more
//!
//! | for | see |
//! |---|---|
//! | refusing stale writes in a storage node | [`fencing`] |
//! | catching up and moving replicas | [`replication`], [`placement`], and [`node`] for nodes that copy them |
//! | a database of your own | [`store`], with the tests in [`testing::store_suite`] |
//! | other connections to the nodes | [`transport`] |
//! | an exporter of metrics | [`telemetry`] |
//! | single actors | [`actors`], [`messages`], [`testing::actors`] |
//!
//! [`rules`] has the types that these share. Without features only they are built. `postgres`, `sqlite`, `grpc`, `metrics` and `testing` add the parts of the
//! same name.

#![forbid(unsafe_code)]
#![deny(missing_docs, unreachable_pub, rustdoc::broken_intra_doc_links)]
#![deny(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::wildcard_enum_match_arm,
    clippy::disallowed_methods,
    clippy::todo,
    clippy::dbg_macro,
    clippy::await_holding_lock,
    clippy::cast_possible_truncation
)]
#![cfg_attr(
    test,
    allow(
        deprecated,
        clippy::wildcard_enum_match_arm,
        clippy::arithmetic_side_effects,
        reason = "a test picks what it is about"
    )
)]

#[cfg(feature = "runtime")]
#[macro_use]
mod support;

#[cfg(feature = "runtime")]
pub mod actors;
#[cfg(feature = "runtime")]
pub mod config;
#[cfg(feature = "runtime")]
pub mod error;
#[cfg(feature = "grpc")]
pub mod fencing;
#[cfg(feature = "runtime")]
pub mod manager;
#[cfg(feature = "runtime")]
pub mod messages;
#[cfg(feature = "grpc")]
pub mod node;
#[cfg(feature = "runtime")]
pub mod placement;
mod renamed;
#[cfg(feature = "runtime")]
pub mod replication;
pub mod rules;
#[cfg(feature = "runtime")]
pub mod store;
#[cfg(feature = "runtime")]
mod supervisor;
#[cfg(feature = "runtime")]
pub mod telemetry;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(feature = "runtime")]
pub mod transport;

#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use support::blocking::elsewhere;

#[doc(inline)]
pub use crate::rules::{
    election::{Primary, Target},
    epoch::{Epoch, Generation},
    health::{Consensus, Verdict},
    ids::{NodeId, RelativePath, RepositoryId, Storage, VirtualStorage},
};
#[cfg(feature = "grpc")]
#[doc(inline)]
pub use crate::transport::grpc::NodeChannel;
#[cfg(feature = "runtime")]
#[doc(inline)]
pub use crate::{
    config::{Config, ConfigError},
    error::Error,
    manager::{ConsistentStorages, Manager, PrimaryChanges, PrimaryEvent, RepositoryList, RoutedPrimary, Shard},
    messages::{consensus::ConsensusChanged, election::GetPrimary},
    store::NewRepository,
    supervisor::{
        CachedStorages, ClusterStatus, HealthClients, HealthMonitorHandle, MovedPrimaries, NodeVote, Ports, Supervisor,
        SupervisorStatus, WriteTargets, Written, open_store,
    },
};

#[cfg(feature = "grpc")]
#[doc(hidden)]
pub use crate::supervisor::check_start;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use crate::supervisor::read_repository_states;
#[cfg(feature = "grpc")]
#[doc(hidden)]
pub use crate::supervisor::recovery::{
    Recovery, RecoveryError, RecoveryNote, RecoveryOptions, RecoveryReport, UnrecoveredSearch,
};

#[allow(deprecated, reason = "programs of the first release use it")]
#[doc(hidden)]
pub use crate::renamed::core;
#[cfg(feature = "runtime")]
#[doc(hidden)]
pub use crate::supervisor::HealthMonitorHandle as HealthWatch;

#[cfg(all(doctest, feature = "grpc", feature = "sqlite"))]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(all(doctest, feature = "grpc", feature = "sqlite"))]
#[doc = include_str!("../docs/guides/embedding.md")]
struct GettingStarted;

#[cfg(all(doctest, feature = "grpc", feature = "metrics"))]
#[doc = include_str!("../docs/reference/metrics.md")]
struct Metrics;
