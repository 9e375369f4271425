//! Log-based replication for an unmodified gRPC service. No command runs it yet.
//!
//! An [`Engine`] wraps a tower service. It reaches other engines over the byte streams of a [`Network`], and supervisors over a channel.
//!
//! | file | job |
//! |---|---|
//! | [`protocol`] | all decisions, as a state machine for each repository |
//! | `engine` | the public handle: calls of clients, orders of supervisors |
//! | `repositories` | which repositories have a task, and what idle ones keep |
//! | `driver` | the task of one repository, which carries out the protocol's effects |
//! | `service`, `payload` | calls to the service; their requests and responses, spooled to disk |
//! | `store` | the logs and request tables on disk, and their expiry |
//! | `link`, `wire` | streams between engines, and their format |
//! | `snapshot` | whole repositories: export, import and transfer |

#![forbid(unsafe_code)]
#![deny(missing_docs, unreachable_pub, rustdoc::broken_intra_doc_links, clippy::unwrap_used, clippy::expect_used)]

mod driver;
mod engine;
mod link;
mod options;
mod payload;
pub mod protocol;
mod repositories;
mod service;
mod snapshot;
mod store;
mod wire;

pub use engine::{Engine, Error, Order, Ports};
pub use link::{Network, Stream};
pub use options::Options;
pub use payload::Body;
pub use snapshot::{CommandLines, Commands, Data, Methods, Snapshots, proto};
