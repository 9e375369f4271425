//! What can be configured, with the defaults.

use http::HeaderValue;
use quorate::config::Secret;
use std::{collections::BTreeSet, num::NonZeroU64, time::Duration};

/// What ends the service, and with it the handlers whose calls have broken off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServiceLife {
    /// It is a part of this process.
    InProcess,
    /// It ends with this process, which also [restarts it](crate::Sidecar::until_restart_is_needed) on request.
    Managed,
    /// Something else runs it, so it may still execute a write of the sidecar's last process.
    Independent,
}

/// The settings of an [`Engine`](crate::Engine). Without `Debug`, because one is a credential.
#[derive(Clone)]
#[non_exhaustive]
pub struct Options {
    /// Entries are kept this long, so that a replica can replay them after a restart. Default: one hour.
    pub log_age_max: Duration,
    /// The size of all logs together, beyond which the oldest entries go at once. Default: 4 GiB. The responses of the last ten
    /// minutes are kept beside it. The log is smaller on a disk with little room.
    pub log_bytes_max: u64,
    /// If a small write to the sidecar's directory takes longer, a [`Sidecar`](crate::Sidecar) is down. Default: 20 seconds; at least one.
    pub disk_timeout: Duration,
    /// The size of a write's request, and of its response. Default: 1 GiB.
    pub write_bytes_max: u64,
    /// If a write takes longer, the service [hangs](crate::Engine::until_overdue). Default: ten minutes.
    pub write_timeout: Duration,
    /// How long a call waits for the service to become ready. Default: one second.
    pub ready_timeout: Duration,
    /// The transfer of a snapshot breaks off after it. Imports and removals then get `write_timeout` to end. Default: one hour.
    pub import_timeout: Duration,
    /// An export is given up if it sends nothing for so long. Writes pause until its first byte. Default: 15 minutes.
    pub export_timeout: Duration,
    /// A repository that is called is verified when this time has passed since its last verification. Default: a day.
    pub verify_interval: Option<Duration>,
    /// The rate of all snapshots that this node sends, and that of its replay to replicas out of sync. Default: 100 MiB a second.
    pub snapshot_bytes_per_second: NonZeroU64,
    /// Methods whose responses may differ between replicas, as `/package.Service/Method`.
    pub volatile_methods: BTreeSet<String>,
    /// The version of the service, in printable ASCII. Replicas compare their responses and digests only with a primary of the same
    /// version, and whether a write succeeds with any. Default: none, which counts as a version.
    pub service_version: Option<HeaderValue>,
    /// A RESOURCE_EXHAUSTED whose message contains this text says that the service has too many calls, and that this one had no
    /// effect. Default: none, because gRPC libraries also send that code after the handler, for a response that is too large.
    pub refusal: Option<String>,
    /// Replaces the client's `authorization` on replicas, which may execute a write after its token has expired.
    pub replica_authorization: Option<HeaderValue>,
    /// Takes precedence over `replica_authorization`, and [follows its file](Secret::from_file).
    pub authorization_file: Option<Secret>,
    /// Metadata keys that identify a caller, beside those that look like credentials. A request id counts for one caller only.
    pub caller_keys: BTreeSet<String>,
    /// The time that a digest may take when replicas are compared after a write. Zero: they never are. Default: 500 ms.
    pub sample_timeout: Duration,
    /// How long a handler may run after its call has broken off. Default: ten seconds.
    pub handler_timeout: Duration,
    /// Set it for a service behind [`connect`](crate::connect). Default: [`ServiceLife::InProcess`].
    pub service_life: ServiceLife,
    /// The size of all exports that are kept of outvoted primaries. Default: 1 GiB.
    pub outvoted_bytes_max: u64,
    /// For simulations: the log's unsynced end counts as lost exactly if this changes. Nothing is kept outside of the directory.
    #[doc(hidden)]
    pub boot: Option<String>,
}

impl Options {
    /// The `authorization` that the sidecar itself sends to its service now.
    pub(crate) fn authorization(&self) -> Option<HeaderValue> {
        match &self.authorization_file {
            Some(file) => file.current().try_into().ok(),
            None => self.replica_authorization.clone(),
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            log_age_max: Duration::from_secs(3_600),
            log_bytes_max: 4 << 30,
            disk_timeout: Duration::from_secs(20),
            write_bytes_max: 1 << 30,
            write_timeout: Duration::from_secs(600),
            ready_timeout: Duration::from_secs(1),
            import_timeout: Duration::from_secs(3_600),
            export_timeout: Duration::from_secs(900),
            verify_interval: Some(Duration::from_secs(86_400)),
            snapshot_bytes_per_second: const { NonZeroU64::new(100 << 20).unwrap() },
            volatile_methods: BTreeSet::new(),
            service_version: None,
            refusal: None,
            replica_authorization: None,
            authorization_file: None,
            caller_keys: BTreeSet::new(),
            sample_timeout: Duration::from_millis(500),
            handler_timeout: Duration::from_secs(10),
            service_life: ServiceLife::InProcess,
            outvoted_bytes_max: 1 << 30,
            boot: None,
        }
    }
}
