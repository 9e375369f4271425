//! Changes of primaries whose nodes are healthy. The elector replaces the others.
//!
//! | file | job |
//! |---|---|
//! | `switchover` | moves one primary |
//! | `bulk` | moves many: off a draining node, or back to an even spread |
//! | `failing` | replaces a primary whose writes fail |
//! | `handover` | holds writes back at the old primary meanwhile |

mod bulk;
mod failing;
mod handover;
mod switchover;

pub use bulk::MovedPrimaries;
pub(super) use handover::Handover;
pub(super) use switchover::{Occasion, RunningWrite};

use crate::rules::backoff::Backoff;
use std::time::Duration;

/// Pauses of an operator's change while this supervisor is recused. A stall recuses it for one round of probes.
const RECUSAL_PAUSES: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(250));
