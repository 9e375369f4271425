//! The versions of the control stream, and the messages of all of them.
//!
//! A supervisor announces its versions in its first message, and a sidecar in each report. Version 1 announces nothing. It ignores unknown
//! fields and fails on unknown messages, so a peer gets a later message only after it has announced that version.

use super::{
    Check, Claim, Doubts, FromSidecar, Hello, Holding, HoldingsQuery, Programs, Report, Roster, Stamp, ToSidecar,
};
use crate::rules::{
    epoch::Epoch,
    ids::{RepositoryId, Storage},
    inspection::{SlowWork, Stall},
    load::Overload,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The versions of the control stream that a process speaks. Default: only version 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// The oldest.
    pub min: u32,
    /// The newest.
    pub max: u32,
}

impl Default for Versions {
    fn default() -> Self {
        Self { min: 1, max: 1 }
    }
}

impl Versions {
    /// Those of this release.
    pub const OWN: Self = Self { min: 1, max: 2 };

    /// The newest version that both speak. The error is about the sidecar.
    pub fn negotiate(supervisor: Self, sidecar: Self) -> Result<u32, String> {
        let newest = supervisor.max.min(sidecar.max);
        if newest >= supervisor.min.max(sidecar.min) {
            return Ok(newest);
        }
        let older = if supervisor.max < sidecar.max { "supervisor" } else { "sidecar" };
        Err(format!(
            "it speaks versions {} to {} of the control stream, and the supervisor {} to {}: upgrade the {older}",
            sidecar.min, sidecar.max, supervisor.min, supervisor.max
        ))
    }
}

/// A supervisor's message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SupervisorMessage {
    /// [`ToSidecar::Hello`], with later fields.
    Hello {
        /// What version 1 reads.
        #[serde(flatten)]
        hello: Hello,
        /// The supervisor's versions.
        #[serde(default)]
        versions: Versions,
        /// All that it has seen of the virtual storage's sidecars. The response is as to [`SupervisorMessage::Seen`], for all names.
        #[serde(default)]
        roster: Roster,
        /// The last stamp that this node has reported to the supervisor itself. The roster also has hearsay, of any age.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        watched: Option<Stamp>,
    },
    /// [`ToSidecar::Heartbeat`], with later fields.
    Heartbeat {
        /// What version 1 reads.
        is_deciding: bool,
        /// Whether the supervisor reaches the database, and so knows the nodes' current addresses.
        #[serde(default)]
        has_database: bool,
        /// The highest epoch that any node has accepted.
        #[serde(default)]
        highest: Option<Epoch>,
    },
    /// Version 2. News of these names. A sidecar that knows more of them responds with [`SidecarMessage::Seen`].
    Seen(Roster),
    /// Version 2. The responses are [`SidecarMessage::Holdings`] and [`FromSidecar::Done`] with this number.
    Holdings(u64, HoldingsQuery),
    /// Version 2. The check has succeeded, or is needless.
    Checked(Check),
    /// Version 2. The sidecar asks again after a backoff.
    CheckFailed(Check),
    /// Version 2. The write quorum of this path needs the sidecar's replica. Precedes an order to catch up.
    #[doc(hidden)]
    Needed(String),
    /// Only with [`Details::accepts_loss`]. An operator has declared the sidecar's replica of this path authoritative, by this election.
    /// The response is [`FromSidecar::Done`] with this number.
    #[doc(hidden)]
    AcceptLoss(String, u64, Claim),
    /// Only with [`Programs::handover_max`]. Asks for the last lines of this path's program. The responses are [`SidecarMessage::Output`]
    /// and [`FromSidecar::Done`] with this number.
    #[doc(hidden)]
    Output(String, u64),
    /// Any other message of version 1.
    #[serde(untagged)]
    V1(ToSidecar),
}

impl SupervisorMessage {
    /// What a sidecar of version 1 reads. `None`: it does not know the message.
    #[must_use]
    pub fn into_v1(self) -> Option<ToSidecar> {
        match self {
            Self::Hello { hello, .. } => Some(ToSidecar::Hello(hello)),
            Self::Heartbeat { is_deciding, .. } => Some(ToSidecar::Heartbeat { is_deciding }),
            Self::V1(message) => Some(message),
            Self::Seen(_)
            | Self::Holdings(..)
            | Self::Checked(_)
            | Self::CheckFailed(_)
            | Self::Needed(_)
            | Self::AcceptLoss(..)
            | Self::Output(..) => None,
        }
    }
}

/// A sidecar's message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SidecarMessage {
    /// [`FromSidecar::Report`], with later fields.
    Report {
        /// What version 1 reads.
        #[serde(flatten)]
        report: Report,
        /// The rest.
        #[serde(default)]
        details: Box<Details>,
    },
    /// Version 2. Each gets [`SupervisorMessage::Checked`] or [`SupervisorMessage::CheckFailed`], unless the stream ends.
    Checks(Vec<Check>),
    /// Version 2. What the supervisor has not seen.
    Seen(Roster),
    /// Version 2. The result of the query with this number.
    Holdings(u64, Vec<Holding>),
    /// Version 2. Precedes the error of the catch-up with this number, if another primary may succeed.
    SourceFailed(u64),
    /// The result of [`SupervisorMessage::Output`] with this number. It may hold secrets.
    #[doc(hidden)]
    Output(u64, Vec<String>),
    /// Any other message of version 1.
    #[serde(untagged)]
    V1(FromSidecar),
}

/// What a sidecar reports since version 2. The default describes a sidecar of version 1.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Details {
    /// Its versions.
    pub versions: Versions,
    /// The release of quorate that it runs.
    pub release: String,
    /// Whether its service computes digests. `None`: not known yet.
    pub has_digest: Option<bool>,
    /// Whether it passes paths to snapshot commands.
    #[doc(hidden)]
    pub runs_commands: bool,
    /// Whether it knows [`SupervisorMessage::AcceptLoss`].
    #[doc(hidden)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accepts_loss: bool,
    /// The version that is declared for its re-executed service.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_version: Option<String>,
    /// `None` unless it replicates files.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub programs: Option<Programs>,
    /// When its certificates expire, in Unix seconds, by the flag that names the file.
    pub certificate_expiry: std::collections::BTreeMap<String, u64>,
    /// Its credential files that have changed and cannot be used, each with the reason.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unusable_credentials: Vec<String>,
    /// The lines of its token files that probably do not mean what they say.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub suspect_token_lines: Vec<String>,
    /// Its replicas that are in doubt.
    pub doubts: Doubts,
    /// The size of the entries in its log.
    pub log_bytes: Option<u64>,
    /// The size to which it trims them, by its settings and its free space.
    pub log_limit_bytes: Option<u64>,
    /// The repositories whose calls make no progress in it.
    #[doc(hidden)]
    pub stalls: Vec<Stall>,
    /// Its catch-ups and calls to the service that show no progress, the oldest first.
    #[doc(hidden)]
    pub slow_work: Vec<SlowWork>,
    /// The repositories of the slow writes that it has taken in.
    #[doc(hidden)]
    pub slow_writes: BTreeSet<RepositoryId>,
    /// What has lately made it or its routers refuse calls.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub overloads: Vec<Overload>,
    /// The node for which its primaries do not wait, because it keeps pausing.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub straggler: Option<Storage>,
    /// As in its [`Responder`](super::Responder).
    pub instance: Option<u64>,
    /// The last one that it has stored.
    pub stamp: Option<Stamp>,
    /// The highest epoch that heartbeats have named, also before its restart.
    pub highest: Option<Epoch>,
}

impl Default for Details {
    fn default() -> Self {
        Self {
            versions: Versions::default(),
            release: "0.1.0".to_owned(),
            has_digest: None,
            runs_commands: false,
            accepts_loss: false,
            service_version: None,
            programs: None,
            certificate_expiry: [].into(),
            unusable_credentials: Vec::new(),
            suspect_token_lines: Vec::new(),
            doubts: Doubts::default(),
            log_bytes: None,
            log_limit_bytes: None,
            stalls: Vec::new(),
            slow_work: Vec::new(),
            slow_writes: BTreeSet::new(),
            overloads: Vec::new(),
            straggler: None,
            instance: None,
            stamp: None,
            highest: None,
        }
    }
}

impl Details {
    /// Those of a sidecar of this release that has nothing to report.
    #[must_use]
    pub fn own() -> Self {
        Self { versions: Versions::OWN, release: env!("CARGO_PKG_VERSION").to_owned(), ..Self::default() }
    }
}
