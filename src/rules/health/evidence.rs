//! From the result of one probe to an opinion about the node (docs/reference/probes.md).
//!
//! [`Evidence`] says what a result means. A crashed process refuses connections, a timeout may have many causes, and
//! some failures are local. Praefect treats all of them as "not seen". [`Evidence::ErrorRate`] does not come from probes
//! but from real traffic.
//!
//! The [`HealthWindow`] has the latest results, and the opinion that follows from them. A node is down after `fall`
//! consecutive misses and up again after `rise` consecutive successes, as in Envoy and HAProxy. A node without an opinion
//! needs `first` successes, by default one, so that a start is quick. [`Thresholds::LAST_THREE`] is Praefect's rule for
//! the nodes of its old manager. A ratio over the window was rejected: the time to a verdict would depend on earlier
//! outcomes, which operators cannot predict.

use super::error_tracker::Traffic;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The result of one probe, or the reason for an opinion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Evidence {
    /// The node answered SERVING.
    Serving,
    /// The node or its kernel reports that it is gone. Confirmed once over a new connection, then the node is down.
    Hard(Hard),
    /// No usable answer. The node is down after `fall` consecutive misses.
    Soft(Soft),
    /// A local fault, which says nothing about the node.
    Ours(LocalFault),
    /// The node answers, but not as a node of this cluster.
    Misconfigured(Misconfigured),
    /// The node closed the connection gracefully (GOAWAY with NO_ERROR). It only needs a new connection.
    Graceful,
    /// Too many real calls of this kind failed, whatever the probes say. Found by the error tracker, not by a probe.
    ErrorRate(Traffic),
}

/// Evidence that the node is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Hard {
    /// The connection was refused.
    Refused,
    /// An established connection was reset or closed.
    Reset,
    /// The node answered NOT_SERVING.
    NotServing,
    /// The node does not know the requested service.
    ServiceUnknown,
}

impl Hard {
    /// Whether the process is gone, so that this may be a restart.
    #[must_use]
    pub fn is_gone(self) -> bool {
        match self {
            Hard::Refused | Hard::Reset => true,
            Hard::NotServing | Hard::ServiceUnknown => false,
        }
    }
}

/// Failures that may be temporary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Soft {
    /// No answer within the timeout.
    Timeout,
    /// The backlog of the unix socket is full.
    WouldBlock,
    /// There is no route to the host.
    HostUnreachable,
    /// UNAVAILABLE, or another error without a socket error as its cause.
    Unavailable,
}

/// Local faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalFault {
    /// No file descriptors left.
    NoDescriptors,
    /// No socket buffers left.
    NoBuffers,
    /// The local network is down.
    NetworkUnreachable,
    /// The node's name could not be resolved.
    NameResolution,
    /// The answer was processed so late that this process must have stalled.
    Stalled,
}

/// Answers that no node of this cluster gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Misconfigured {
    /// The TLS handshake failed.
    Tls,
    /// The node requires credentials, and none are configured.
    Unauthenticated,
    /// The node refuses the credentials.
    PermissionDenied,
    /// The node has no health service.
    Unimplemented,
    /// The node's fence belongs to another cluster, or to another node.
    ForeignFence,
}

impl Misconfigured {
    /// Whether a proxy may have answered for a restarting node. Some answer 404, which means UNIMPLEMENTED.
    #[must_use]
    pub fn may_be_a_proxys(self) -> bool {
        match self {
            Misconfigured::Unauthenticated | Misconfigured::PermissionDenied | Misconfigured::Unimplemented => true,
            Misconfigured::Tls | Misconfigured::ForeignFence => false,
        }
    }
}

impl Evidence {
    /// The name, used as a metric label and in log fields.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Evidence::Serving => "serving",
            Evidence::Hard(Hard::Refused) => "refused",
            Evidence::Hard(Hard::Reset) => "reset",
            Evidence::Hard(Hard::NotServing) => "not_serving",
            Evidence::Hard(Hard::ServiceUnknown) => "service_unknown",
            Evidence::Soft(Soft::Timeout) => "timeout",
            Evidence::Soft(Soft::WouldBlock) => "would_block",
            Evidence::Soft(Soft::HostUnreachable) => "host_unreachable",
            Evidence::Soft(Soft::Unavailable) => "unavailable",
            Evidence::Ours(LocalFault::NoDescriptors) => "no_descriptors",
            Evidence::Ours(LocalFault::NoBuffers) => "no_buffers",
            Evidence::Ours(LocalFault::NetworkUnreachable) => "network_unreachable",
            Evidence::Ours(LocalFault::NameResolution) => "name_resolution",
            Evidence::Ours(LocalFault::Stalled) => "stalled",
            Evidence::Misconfigured(Misconfigured::Tls) => "tls",
            Evidence::Misconfigured(Misconfigured::Unauthenticated) => "unauthenticated",
            Evidence::Misconfigured(Misconfigured::PermissionDenied) => "permission_denied",
            Evidence::Misconfigured(Misconfigured::Unimplemented) => "unimplemented",
            Evidence::Misconfigured(Misconfigured::ForeignFence) => "foreign_fence",
            Evidence::Graceful => "graceful",
            Evidence::ErrorRate(Traffic::Read) => "read_error_rate",
            Evidence::ErrorRate(Traffic::Write) => "write_error_rate",
        }
    }
}

/// One supervisor's vote about one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Opinion {
    /// The node answers.
    Up,
    /// The node does not answer.
    Down,
    /// No opinion: not probed yet, or not recently. Part of the electorate, but on neither side.
    None,
    /// The node answers, but not as a node of this cluster. Counts as down.
    Misconfigured,
}

impl Opinion {
    /// The name as stored.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Opinion::Up => "up",
            Opinion::Down => "down",
            Opinion::None => "none",
            Opinion::Misconfigured => "misconfigured",
        }
    }
}

/// The rule that turns outcomes into an opinion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Thresholds {
    /// Consecutive misses after which a node is down; 1 to `window`.
    pub fall: u32,
    /// Consecutive successes after which a node is up again; 1 to `window`.
    pub rise: u32,
    /// Consecutive successes that a node without an opinion needs; 1 to `window`.
    pub first: u32,
    /// Number of outcomes kept for status queries; at most 1,000.
    pub window: u32,
}

impl Thresholds {
    /// Praefect's `IsHealthy`: the last three probes succeeded, and there were at least three.
    pub const LAST_THREE: Thresholds = Thresholds { fall: 1, rise: 3, first: 3, window: 3 };
}

/// The latest probe outcomes of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HealthWindow {
    #[serde(skip)]
    thresholds: Thresholds,
    outcomes: VecDeque<bool>,
    opinion: Opinion,
    misses: u32,
    successes: u32,
}

impl HealthWindow {
    /// Creates an empty window without an opinion.
    #[must_use]
    pub fn new(thresholds: Thresholds) -> Self {
        Self { thresholds, outcomes: VecDeque::new(), opinion: Opinion::None, misses: 0, successes: 0 }
    }
    /// Returns the current opinion.
    #[must_use]
    pub fn opinion(&self) -> Opinion {
        self.opinion
    }
    /// Returns the stored outcomes, oldest first.
    pub fn outcomes(&self) -> impl Iterator<Item = bool> + '_ {
        self.outcomes.iter().copied()
    }
    /// Returns the number of consecutive misses.
    #[must_use]
    pub fn misses(&self) -> u32 {
        self.misses
    }
    /// Records a success.
    pub fn success(&mut self) {
        self.remember(true);
        self.misses = 0;
        self.successes = self.successes.saturating_add(1);
        let needed = if self.opinion == Opinion::None { self.thresholds.first } else { self.thresholds.rise };
        if self.successes >= needed {
            self.opinion = Opinion::Up;
        }
    }
    /// Records a miss.
    pub fn miss(&mut self) {
        self.remember(false);
        self.successes = 0;
        self.misses = self.misses.saturating_add(1);
        if self.misses >= self.thresholds.fall {
            self.opinion = Opinion::Down;
        }
    }
    /// Records hard evidence: the node is down at once.
    pub fn down(&mut self) {
        self.miss();
        self.opinion = Opinion::Down;
    }
    /// Records that the node is misconfigured. It needs `rise` successes to be up again.
    pub fn misconfigured(&mut self) {
        self.miss();
        self.opinion = Opinion::Misconfigured;
    }
    /// Changes the thresholds. The opinion and the latest outcomes stay.
    pub fn reconfigure(&mut self, thresholds: Thresholds) {
        self.thresholds = thresholds;
        self.forget();
    }
    /// Resets the counters, because the node has a new address. The opinion stays until the next outcomes.
    pub fn start_over(&mut self) {
        self.misses = 0;
        self.successes = 0;
    }
    fn remember(&mut self, outcome: bool) {
        self.outcomes.push_back(outcome);
        self.forget();
    }
    fn forget(&mut self) {
        while self.outcomes.len() > usize::try_from(self.thresholds.window).unwrap_or(usize::MAX) {
            self.outcomes.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(fall: u32, rise: u32) -> HealthWindow {
        HealthWindow::new(Thresholds { fall, rise, first: 1, window: 10 })
    }

    #[test]
    fn the_first_success_suffices_but_a_return_needs_rise() {
        let mut window = window(3, 3);
        window.success();
        assert_eq!(window.opinion(), Opinion::Up);
        window.down();
        assert_eq!(window.opinion(), Opinion::Down);
        window.success();
        window.success();
        assert_eq!(window.opinion(), Opinion::Down);
        window.success();
        assert_eq!(window.opinion(), Opinion::Up);
    }

    #[test]
    fn a_miss_resets_the_successes() {
        let mut window = window(2, 2);
        window.down();
        window.success();
        window.miss();
        window.success();
        assert_eq!(window.opinion(), Opinion::Down);
        window.success();
        window.miss();
        assert_eq!(window.opinion(), Opinion::Up, "one miss of two");
        window.miss();
        assert_eq!(window.opinion(), Opinion::Down);
    }

    #[test]
    fn by_the_rule_of_three_up_is_exactly_the_last_three_checks() {
        // All histories of eight probes, compared with Praefect's documented rule.
        for history in 0_u32..256 {
            let mut window = HealthWindow::new(Thresholds::LAST_THREE);
            assert_eq!(window.opinion(), Opinion::None, "before the first probe");
            let mut checks = Vec::new();
            for check in 0..8 {
                let served = history & (1 << check) != 0;
                checks.push(served);
                if served {
                    window.success()
                } else {
                    window.miss()
                }
                let healthy = checks.len() >= 3 && checks[checks.len() - 3..].iter().all(|served| *served);
                assert_eq!(window.opinion() == Opinion::Up, healthy, "{checks:?}");
                assert!(window.outcomes().eq(checks[checks.len().saturating_sub(3)..].iter().copied()));
            }
        }
    }

    #[test]
    fn the_default_thresholds_differ_from_last_three() {
        let mut window = window(3, 3);
        window.success();
        assert_eq!(window.opinion(), Opinion::Up, "one success, not three");
        window.miss();
        assert_eq!(window.opinion(), Opinion::Up, "one failure is not enough");
    }

    #[test]
    fn the_window_keeps_a_limited_number_of_outcomes() {
        let mut window = window(3, 3);
        (0..50).for_each(|_| window.miss());
        assert_eq!(window.outcomes().count(), 10);
    }
}
