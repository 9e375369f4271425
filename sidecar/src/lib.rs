//! Log-based replication for a deterministic gRPC service.
//!
//! A [`Sidecar`] is a storage node to supervisors and routers. It wraps any tower service: `quorate sidecar` gives it a connection
//! ([`connect`]), and a Rust service can give it its own routes. Inside it an [`Engine`] replicates the calls.
//!
//! | file | job |
//! |---|---|
//! | `protocol` | all decisions, as a state machine for each repository |
//! | `node` | the gRPC server around the engine: routers' calls, control streams, peers, health |
//! | `engine`, `read`, `write` | the engine's handle: calls of clients, orders of supervisors |
//! | `front` | the handle for `quorate-files`, which takes clients' calls itself |
//! | `built_in` | what the service of `quorate-files` offers beyond snapshots |
//! | `callers` | whose request id it is, and who is throttled |
//! | `repositories`, `mailbox` | which repositories have a task, what idle ones keep, and how events reach them |
//! | `driver` | the task of one repository, which carries out the protocol's effects |
//! | `service`, `payload` | calls to the service; their requests and responses, spooled to disk |
//! | `log`, `store`, `sweep` | one repository's log; the logs and request tables of all on disk, their recovery and expiry |
//! | `disk`, `metadata` | what may use the free space; how much metadata may wait |
//! | `link`, `handshake`, `wire`, `packed`, `throttle` | streams between engines, their version, format and rate |
//! | `checksum` | detects damage on disk and in transit |
//! | `snapshot` | whole repositories: export, import, transfer and backups |
//! | `findings`, `transitions` | for operators: lag, imports and divergence; the log lines of a failover |
//! | `progress` | the repositories whose calls are stalled, and at which step |
//! | `doubts`, `survey` | the replicas that wait for a check by their primary |

#![forbid(unsafe_code)]
#![deny(missing_docs, unreachable_pub, rustdoc::broken_intra_doc_links, clippy::unwrap_used, clippy::expect_used)]

#[doc(hidden)]
pub mod built_in;
mod callers;
mod checksum;
mod disk;
mod doubts;
mod driver;
mod engine;
mod findings;
#[doc(hidden)]
pub mod front;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod handshake;
mod link;
mod log;
mod mailbox;
mod metadata;
mod node;
mod options;
mod packed;
mod payload;
mod progress;
#[doc(hidden)]
pub mod protocol;
mod read;
mod repositories;
mod service;
mod snapshot;
mod store;
mod survey;
mod sweep;
mod throttle;
mod transitions;
mod wire;
mod write;

pub use engine::{Engine, Epochs, Error, Ports};
pub use link::{Network, Stream};
pub use node::{Settings, Sidecar, Simulated, connect};
pub use options::{Options, ServiceLife};
pub use payload::Body;
pub use service::NotSent;
#[doc(hidden)]
pub use service::environment::withhold_credentials;
pub use snapshot::{CommandLines, Commands, Data, Methods, Snapshots, proto};
