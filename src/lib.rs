//! quorate: a cluster supervisor of actix actors, to embed in your application. Several supervisors check the health of storage nodes, agree by quorum,
//! and elect primaries with fencing epochs.
//!
//! ```text
//!  probes ─▶ node actors ─▶ HealthManager ─▶ votes in SQL ─▶ consensus ─▶ subscribers
//!                                                 │
//!               primary lookup ─▶ elector ─▶ facts ─▶ decide ─▶ compare-and-set ─▶ Primary { storage, epoch }
//! ```
//!
//! Start with [`Supervisor`] and its [`Config`]. Operations fail with [`Error`].
//!
//! | for | see |
//! |---|---|
//! | asking for primaries and replicas | [`Supervisor::route`], or the trait [`Manager`], which tests can mock |
//! | doing so from your own actors | [`Supervisor::elector`], [`Supervisor::subscribe`], [`messages`] |
//! | naming repositories and nodes | [`rules::election::Target`], [`rules::ids`] |
//! | refusing stale writes in a storage node | [`fencing`] |
//! | bringing outdated replicas up to date | [`replication`], and [`node`] for nodes that copy them |
//! | a database of your own | [`store`], with the tests in [`testing::store_suite`] |
//! | other connections to the nodes | [`transport`] |
//! | an exporter of metrics | [`telemetry`] |
//! | tests of your application | [`testing`]; [`testing::actors`] to send messages to single [`actors`] |
//!
//! ```no_run
//! # use quorate::{Config, Supervisor, rules::{election::Target, settings::Profile}};
//! # async fn embedded() -> Result<(), Box<dyn std::error::Error>> {
//! let config = Config::load("quorate.toml")?;
//! let supervisor = Supervisor::start(config).await?;
//! let target = Target::Path("default".parse()?, "group/project.git".parse()?);
//! let primary = supervisor.route(&target).await?;
//! // Send a write over `primary.connection()`, and collect the storages that have applied it.
//! let applied = ["g1".parse()?, "g2".parse()?].into();
//! supervisor.acknowledge_quorum(&primary, &applied).await?;
//! supervisor.stop().await;
//! # Ok(())
//! # }
//! ```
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

#[cfg(feature = "runtime")]
#[doc(inline)]
pub use crate::{
    config::{Config, ConfigError},
    error::Error,
    manager::{ConsistentStorages, Manager, PrimaryChanges, PrimaryEvent, RepositoryList, RoutedPrimary, Shard},
    supervisor::{
        CachedStorages, ClusterStatus, HealthClients, HealthMonitorHandle, MovedPrimaries, NodeVote, Ports, Supervisor,
        SupervisorStatus, WriteTargets, Written, open_store, read_repository_states,
    },
};

#[cfg(feature = "grpc")]
pub use crate::supervisor::check_start;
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
