//! Fencing for storage nodes: refuses calls of outdated primaries.
//!
//! A primary may be frozen during a failover and then continue a write. The database does not acknowledge that write,
//! but without a fence it would still overwrite the new primary's replica. So every fenced call carries its primary and
//! epoch in its metadata. Each node durably records the highest epoch per repository before it answers:
//!
//! ```text
//! request ── metadata ──▶ FenceLayer ── observe ──▶ EpochStore      lower epoch, other primary, other cluster,
//!                             │                        │            no metadata: FAILED_PRECONDITION + ErrorInfo
//!                             ▼                     durable
//!                          handler ◀── EpochGuard ─────┘
//!                             │   guard.adoption_due()?  take over the primary's state, then guard.adopted()
//!                             │   guard.check()?         again at commit: the request may have slept
//!                             ▼
//!                           reply
//! ```
//!
//! **Adoption.** A replica that learns a higher epoch may contain writes that were never acknowledged. Before it
//! acknowledges anything under that epoch it must take over the new primary's state. The same applies to the first
//! epoch that a node sees of a repository: it cannot distinguish an empty disk from a lost epoch store, and fetching
//! the state of a new repository costs nothing. The primary never adopts under its own epoch: its own latest writes
//! become part of the state. Adoption is per repository and does not affect the node's health.
//!
//! **The cluster** is taken from the first claim that a node accepts. After that, claims of other clusters are refused.
//!
//! A node needs a store, a layer and, for announcements and reports, the fence's own service:
//!
//! ```no_run
//! # async fn serve() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate::{rules::ids::Storage, fencing::{FenceLayer, FileEpochStore}};
//! use std::sync::Arc;
//!
//! let store = Arc::new(FileEpochStore::open("/var/lib/g1/epochs")?);
//! let fence = FenceLayer::new(Storage::new("g1")?, store);
//! tonic::transport::Server::builder()
//!     .layer(fence.clone())
//!     .add_service(fence.server())
//!     // .add_service(your service)
//!     .serve("127.0.0.1:2305".parse()?)
//!     .await?;
//! # Ok(())
//! # }
//! ```

mod announce;
mod end;
mod file;
mod guard;
mod hold;
mod layer;
mod log;
mod memory;
mod metadata;
mod refusal;
mod running;
mod server;
mod store;
mod table;
mod token;
mod writes;

#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic, clippy::unwrap_used, reason = "generated")]
pub(crate) mod generated {
    include!("generated.rs");
}

pub(crate) use announce::drain_writes;
pub use announce::{AnnounceOptions, Announced, Reached, announce};
pub use file::FileEpochStore;
pub use guard::EpochGuard;
pub use layer::{EXEMPT, FenceLayer, FenceMode, FenceService};
pub use memory::MemoryEpochStore;
pub use metadata::{
    CALL_KEY, CLUSTER_KEY, Claim, EPOCH_KEY, InvalidMetadata, MissingEpoch, PRIMARY_KEY, PRIMARY_LOG_KEY,
    REPOSITORY_KEY, attach,
};
pub(crate) use metadata::{TOKEN_KEY, declared_kind};
pub(crate) use refusal::refused;
pub use refusal::{ERROR_DOMAIN, FenceRefusal};
#[doc(hidden)]
pub use server::Prepare;
pub(crate) use server::{Description, describe};
pub use server::{FenceReporter, FenceServer};
pub use store::{EpochStore, EpochStoreError, FenceReport, Observed, StoreAnswer};
pub use table::{Entry, EpochRecord, EpochTable};
pub(crate) use token::{TokenCheck, TokenRefusal};
#[doc(hidden)] // The supervisor's calls to a fence.
pub use {
    announce::{hold, hold_writes, record_write},
    server::{latest_records, report, state},
};
