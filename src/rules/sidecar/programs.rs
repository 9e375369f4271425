//! What a sidecar that replicates files reports about its program, which runs once for each repository that the node leads.

use crate::rules::{
    epoch::Epoch,
    ids::{EpochLogId, RepositoryId, Storage},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The pause between two wake-ups of a primary whose program does not run.
const WAKE_RETRY: Duration = Duration::from_millis(250);
/// The same while it runs. Its cuts carry the last route that it was given.
const ROUTE_RENEWAL: Duration = Duration::from_secs(3);

/// The id of a [`HandOver`](super::RequestKind::HandOver) whose program has failed. The supervisor then chooses the successor.
pub const PROGRAM_FAILED: u64 = u64::MAX;

/// The programs of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Programs {
    /// The repositories that the node leads, and those whose last start on it has failed within the last minute.
    pub runs: Vec<ProgramRun>,
    /// The methods that have outlasted `--settle`, and that `--long` does not list.
    pub long_methods: BTreeSet<String>,
    /// The methods whose writes have lately held other calls up, though they end within `--settle`. Each with the time of such a write.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub slow_methods: BTreeMap<String, Duration>,
    /// What its next start would run. `None` until it has read the executable, and from an earlier release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub installed: Option<ProgramVersion>,
    /// What has last begun to serve there, and under which election.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub served: Option<(ProgramVersion, Epoch)>,
    /// The longest time for which it prepares a planned change of a primary. `None` from an earlier release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handover_max: Option<Duration>,
    /// Whether `{port}` takes TCP connections instead of gRPC calls.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_tcp: bool,
    /// The names of the other ports that take them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub exposed: BTreeSet<String>,
    /// Whether nothing checks that the program responds.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_probe: bool,
}

/// Tells two programs apart, and shows neither their arguments nor their environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramVersion {
    /// The file name of the executable.
    pub executable: String,
    /// Of the command and the executable, keyed so that it confirms no guess of a password in the command.
    pub fingerprint: String,
}

/// The version that has last begun to serve on any of these nodes.
pub fn last_served<'a>(nodes: impl Iterator<Item = &'a Programs>) -> Option<&'a ProgramVersion> {
    nodes.filter_map(|programs| programs.served.as_ref()).max_by_key(|(_, epoch)| *epoch).map(|(version, _)| version)
}

/// Checks the `NAME` of a `{port:NAME}` that takes TCP connections.
pub fn check_port_name(name: &str) -> Result<(), &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let is_name = (1..=64).contains(&name.len()) && name.bytes().all(is_allowed);
    if is_name { Ok(()) } else { Err("it must be the NAME of a {port:NAME}: 1 to 64 letters, digits, `_` and `-`") }
}

/// The flag with which a sidecar takes TCP connections for this port. `None` stands for `{port}`.
#[must_use]
pub fn flag_of_port(name: Option<&str>) -> String {
    name.map_or_else(|| "--tcp".to_owned(), |name| format!("--expose {name}"))
}

/// The program of one repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramRun {
    /// The repository.
    pub repository: RepositoryId,
    /// Its path.
    pub path: String,
    /// The election under which the node has last led it.
    pub epoch: Epoch,
    /// What the program does now.
    pub state: ProgramState,
    /// Why it has last ended or failed to start. Cleared when it runs.
    pub failure: Option<String>,
}

/// The stage of a [`ProgramRun`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProgramState {
    /// Calls wait for the write quorum, and then for the program.
    Starting,
    /// It serves.
    Running,
    /// Calls are refused: the node waits for its next attempt, or leads no more.
    Stopped,
}

impl ProgramState {
    /// Its name in metrics and in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Stopped => "stopped",
        }
    }
}

impl Programs {
    /// Whether the program of this repository serves under this election.
    #[must_use]
    pub fn is_running(&self, repository: RepositoryId, epoch: Epoch) -> bool {
        self.runs.iter().any(|run| (run.repository, run.epoch, run.state) == (repository, epoch, ProgramState::Running))
    }
}

/// Whether a primary is woken again, this long after its last wake-up has ended.
#[must_use]
pub fn is_wake_due(is_running: bool, rested: Duration) -> bool {
    rested >= if is_running { ROUTE_RENEWAL } else { WAKE_RETRY }
}

/// The candidate that has not been primary for the longest time, so that each gets a turn before any gets a second one. `former` has the
/// latest primary first.
#[must_use]
pub fn next_in_turn<'a>(candidates: impl Iterator<Item = &'a Storage>, former: &[Storage]) -> Option<&'a Storage> {
    candidates.max_by_key(|candidate| former.iter().position(|primary| primary == *candidate).unwrap_or(usize::MAX))
}

/// The first message of a call that gives a sidecar the files of a repository which is yet to be created. The sidecar does nothing else at
/// that path during the call.
///
/// It responds with an empty message when it has reserved the path. A tar archive follows, whose chunks end with an empty one, and gets
/// another empty response. Any further message has the files deleted again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedCall {
    /// The node's recorded epoch log.
    pub log: EpochLogId,
    /// The repository's path.
    pub path: String,
}

impl SeedCall {
    /// The gRPC method.
    pub const METHOD: &str = "/quorate.node.v1.Sidecar/Seed";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_program_does_not_go_straight_back() {
        let names =
            |letters: &str| Vec::<Storage>::from_iter(letters.chars().map(|name| name.to_string().parse().unwrap()));
        for (candidates, former, expected) in [("ab", "b", "a"), ("ab", "a", "b"), ("ab", "bacb", "a"), ("b", "b", "b")]
        {
            assert_eq!(next_in_turn(names(candidates).iter(), &names(former)).unwrap().as_str(), expected);
        }
    }
}
