//! Replicates the files of an unmodified server, with the engine of [`quorate_sidecar`]. `files/README.md` has the rules.
//!
//! | module | job |
//! |---|---|
//! | `front` | puts the parts together, and into a sidecar |
//! | `tools` | the local socket by which an operator runs a tool on the files |
//! | `tree`, `cut` | files and their operations; the batch of them that is one write of the engine |
//! | `symlink` | which symbolic links are allowed |
//! | `image` | the service that the engine replicates: a repository's files and request table on disk |
//! | `view` | the file system that the program sees: the image, plus unconfirmed operations |
//! | `program` | the program's processes, their mount, and the flush of their mappings |
//! | `gate` | all decisions about calls and cuts, as a state machine |
//! | `call` | a client's call or TCP connection on its way through the gate |
//! | `run` | starts and ends the program of each repository that this node leads, and drives its gate |
//!
//! The package serves the binary `quorate`, and promises no stable interface. On other systems than Linux it has only `gate` and `symlink`.

#![forbid(unsafe_code)]
#![deny(missing_docs, unreachable_pub, rustdoc::broken_intra_doc_links, clippy::unwrap_used, clippy::expect_used)]

#[cfg(target_os = "linux")]
mod call;
#[cfg(target_os = "linux")]
mod cut;
#[cfg(target_os = "linux")]
mod front;
#[doc(hidden)]
pub mod gate;
#[cfg(target_os = "linux")]
mod image;
#[cfg(target_os = "linux")]
mod options;
#[cfg(target_os = "linux")]
mod placeholders;
#[cfg(target_os = "linux")]
mod program;
#[cfg(target_os = "linux")]
mod run;
#[doc(hidden)]
pub mod symlink;
#[cfg(target_os = "linux")]
mod tools;
#[cfg(target_os = "linux")]
mod tree;
#[cfg(target_os = "linux")]
mod view;

#[cfg(target_os = "linux")]
pub use front::open;
#[cfg(target_os = "linux")]
pub use options::{Fsync, Options, Ready};
#[cfg(target_os = "linux")]
pub use program::run_keeper;
#[cfg(target_os = "linux")]
pub use {
    run::ToolFailure,
    tools::{RunningTool, start_tool},
};
