//! Log-based replication for a deterministic gRPC service.
//!
//! A [`Sidecar`] is a storage node to supervisors and routers. It wraps any tower service: `quorate sidecar` gives it a connection
//! ([`connect`]), and a Rust service can give it its own routes. Inside it an [`Engine`] replicates the calls.
//!
//! Each directory uses only those below it, and lists its files.
//!
//! | directory | job |
//! |---|---|
//! | `node` | the gRPC server around the engine: routers' calls, control streams, health, identity |
//! | `engine` | the handle for calls of clients and orders of supervisors; periodic work |
//! | `driver` | the task of one repository, which carries out the protocol's effects |
//! | `snapshot` | transfers of whole repositories, and the copies that are kept of replaced data |
//! | `service` | calls to the service, and the checks of what they have done |
//! | `peers` | streams between engines: their version, format and rate |
//! | `log` | the logs and request tables on disk, their recovery and trimming |
//! | `reports` | findings, stalls and due checks, for operators and supervisors |
//! | `payload` | requests and responses, their checksums, and what may use the free space |
//! | `protocol` | all decisions, without clock or I/O |

#![forbid(unsafe_code)]
#![deny(missing_docs, unreachable_pub, rustdoc::broken_intra_doc_links, clippy::unwrap_used, clippy::expect_used)]

mod driver;
mod engine;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod log;
mod node;
mod options;
mod payload;
mod peers;
#[doc(hidden)]
pub mod protocol;
mod reports;
mod runtime;
mod service;
mod snapshot;

pub use driver::{error::Error, parts::Epochs};
#[doc(hidden)]
pub use engine::front;
pub use engine::{Engine, Ports};
pub use node::{Settings, Sidecar, Simulated, connect};
pub use options::{Options, ServiceLife};
pub use payload::Body;
pub use peers::link::{Network, Stream};
pub use service::{
    NotSent,
    snapshots::{CommandLines, Commands, Data, Methods, Snapshots, proto},
};
#[doc(hidden)]
pub use service::{environment::withhold_credentials, process_group::ProcessGroup, snapshots::built_in};
