//! How a service exports and imports a repository: by gRPC methods, by commands, or in this process.

#[doc(hidden)]
pub mod built_in;
mod commands;
mod methods;

/// The code for `proto/quorate/snapshot/v1/snapshot.proto`.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic, clippy::unwrap_used, reason = "generated")]
pub mod proto {
    include!("generated.rs");
}

pub use commands::{CommandLines, Commands};
pub use methods::Methods;

use bytes::Bytes;
use futures_util::{future::BoxFuture, stream::BoxStream};
use std::io;

/// The data of one repository, in a format of the service's choice. It is complete only if it ends without an error.
pub type Data = BoxStream<'static, io::Result<Bytes>>;

/// How a service exports and imports one repository.
pub trait Snapshots: Send + Sync + 'static {
    /// Fails if no snapshot could work, as for a service without the methods.
    fn check(&self) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }
    /// Whether paths reach commands. Routers then create no repository at a path such as `../x`.
    #[doc(hidden)]
    fn runs_commands(&self) -> bool {
        false
    }
    /// For the service of `quorate-files`.
    #[doc(hidden)]
    fn built_in(&self) -> Option<&dyn crate::service::snapshots::built_in::BuiltIn> {
        None
    }
    /// The state must be fixed when the first chunk is returned: writes go on from then.
    fn export(&self, path: &str) -> Data;
    /// Replaces the repository's data in one step, and only if `data` is complete. Must not return while the service may still do that,
    /// unless with [`io::ErrorKind::ConnectionAborted`].
    fn import(&self, path: &str, data: Data) -> BoxFuture<'static, io::Result<()>>;
    /// Deletes the repository, if it exists. Must not return while the service may still do that.
    fn remove(&self, path: &str) -> BoxFuture<'static, io::Result<()>>;
    /// Equal on two replicas exactly if their data is. Fails with [`io::ErrorKind::Unsupported`] if the service has none, and
    /// with [`io::ErrorKind::NotConnected`] if it cannot be reached.
    fn digest(&self, path: &str) -> BoxFuture<'static, io::Result<Bytes>>;
    /// The `quorate-position` that the last write has stored, or nothing. Fails as [`Snapshots::digest`] does. Default: unsupported.
    fn position(&self, _path: &str) -> BoxFuture<'static, io::Result<String>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
    /// The path of each repository, with its size in bytes. Default: fails with [`io::ErrorKind::Unsupported`].
    fn sizes(&self) -> BoxStream<'static, io::Result<(String, u64)>> {
        Box::pin(futures_util::stream::iter([Err(io::ErrorKind::Unsupported.into())]))
    }
}
