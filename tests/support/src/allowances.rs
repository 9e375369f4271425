//! Allowances for load, of supervisors that run in a test's process on the real clock. `tests/rig` has those of real processes.
//!
//! Each hides that with default settings a busy machine is taken for a failed one. Add none: fix the product instead.

use quorate::Config;
use std::time::Duration;

/// Lengthens the timeout of probes, so that a node that waits for a CPU is not voted down.
pub fn slow_probes(config: &mut Config, timeout: Duration) {
    config.health.timeout = timeout;
}

/// Lengthens the pause after which a supervisor distrusts its probes, so that one that waits for a CPU keeps voting.
pub fn stalls(config: &mut Config, limit: Duration) {
    config.health.stall_limit = limit;
}

/// Lengthens the life of votes and registrations, so that a late heartbeat does not end them.
pub fn late_votes(config: &mut Config, ttl: Duration) {
    config.settings.voter_ttl = ttl;
    config.settings.vote_ttl = ttl;
    config.settings.decision_ttl = ttl / 3;
}
