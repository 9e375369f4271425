//! What the node tells operators and supervisors. It is kept in memory, and the protocol reads none of it.
//!
//! | file | job |
//! |---|---|
//! | `findings` | lag, imports, divergence and other problems of replicas |
//! | `transitions` | the log lines of a failover |
//! | `progress`, `attempt` | the repositories whose calls or snapshots are stalled, and at which step |
//! | `checks` | the replicas that wait for a check by their primary |

pub(crate) mod attempt;
pub(crate) mod checks;
pub(crate) mod findings;
pub(crate) mod progress;
pub(crate) mod transitions;
