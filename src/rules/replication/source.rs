//! When a copy must come from the primary.

use crate::rules::{
    election::{ElectionFacts, verdicts},
    epoch::Generation,
    health::Verdict,
    ids::Storage,
    settings::Settings,
};

/// Whether the primary has the data of `generation` and may be applying later writes.
///
/// An outdated replica can have applied such a write before an up-to-date one has. A copy between the two would remove it, and its
/// acknowledgement would count for that replica nevertheless. Only the primary is sure to have it.
#[must_use]
pub fn may_be_ahead(facts: &ElectionFacts, settings: &Settings, primary: &Storage, generation: Generation) -> bool {
    facts.replicas.iter().any(|replica| replica.storage == *primary && replica.generation >= generation)
        && verdicts(facts, settings).get(primary) != Some(&Verdict::Unhealthy)
}
