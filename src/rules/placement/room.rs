//! Whether a disk has room for a replica. Plans and the mover both ask here.

use super::{MoveReason, NodeCondition};
#[cfg(feature = "runtime")]
use crate::rules::{ids::NodeId, time::Timestamp};
#[cfg(feature = "runtime")]
use std::{collections::BTreeMap, time::Duration};

/// While a service imports, it may have the data so many times: as a file, in its journal, and in its place.
const IMPORT_FACTOR: u64 = 3;
/// A rebalancing fills no disk nearer to the watermark than this, in percent. Replicas grow, so one that just fits would soon move again.
const HEADROOM: u8 = 5;
/// After so long the mover knows the disk as a copy has left it: the node measures, reports and is surveyed each second.
#[cfg(feature = "runtime")]
const REPORT_DELAY: Duration = Duration::from_secs(4);

impl NodeCondition {
    /// Whether so many more bytes leave it within a watermark, in percent.
    #[must_use]
    pub fn has_room(&self, bytes: u64, watermark: u8) -> bool {
        self.space.is_none_or(|space| {
            space.used.saturating_add(bytes) <= (space.capacity / 100).saturating_mul(watermark.into())
        })
    }

    /// Whether a replica may move here. One that must move only has to fit. A rebalancing leaves room for the import, too, so that a
    /// replica which takes up to three times its size does not move off again.
    pub(super) fn has_room_for(&self, reason: MoveReason, bytes: u64, watermark: u8) -> bool {
        if !MoveReason::REBALANCING.contains(&reason) {
            return self.has_room(bytes, watermark);
        }
        let low = watermark.saturating_sub(HEADROOM.min(100_u8.saturating_sub(watermark)));
        self.has_room(bytes, low) && self.has_room(bytes.saturating_mul(IMPORT_FACTOR), watermark)
    }
}

/// The copies that a node's report may not show yet. Near the watermark they take turns.
#[cfg(feature = "runtime")]
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    /// By target and move: the size, and when it last ran.
    copies: BTreeMap<NodeId, BTreeMap<i64, (u64, Timestamp)>>,
}

#[cfg(feature = "runtime")]
impl Arrivals {
    /// Records that a move starts, or still runs.
    pub(crate) fn add(&mut self, now: Timestamp, to: NodeId, id: i64, bytes: u64) {
        if bytes > 0 {
            self.copies.entry(to).or_default().insert(id, (bytes, now));
        }
    }

    /// Forgets the copies that the reports show by now.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        self.copies.retain(|_, copies| {
            copies.retain(|_, (_, seen)| now.since(*seen) < REPORT_DELAY);
            !copies.is_empty()
        });
    }

    /// Whether a move may start beside the others to this node.
    pub(crate) fn admits(&self, (to, node): (&NodeId, &NodeCondition), id: i64, bytes: u64, watermark: u8) -> bool {
        let others = self.copies.get(to).into_iter().flatten().filter(|(other, _)| **other != id);
        let incoming = others.fold(0, |sum: u64, (_, (bytes, _))| sum.saturating_add(*bytes));
        incoming == 0 || node.has_room(incoming.saturating_add(bytes).saturating_mul(IMPORT_FACTOR), watermark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::placement::Space;

    fn half_full() -> NodeCondition {
        NodeCondition { space: Some(Space { used: 50, capacity: 100 }), ..NodeCondition::default() }
    }

    #[test]
    fn a_rebuild_takes_room_that_a_rebalancing_leaves() {
        let fits = |reason, bytes| half_full().has_room_for(reason, bytes, 80);
        assert!(fits(MoveReason::Rebuild, 30) && !fits(MoveReason::Rebuild, 31));
        assert!(fits(MoveReason::Balance, 10) && !fits(MoveReason::Balance, 11));
    }

    #[cfg(feature = "runtime")]
    #[test]
    fn near_the_watermark_a_copy_waits_until_the_report_shows_the_one_before() {
        let (mut arrivals, node) = (Arrivals::default(), half_full());
        let g4 = NodeId::new("v".parse().unwrap(), "g4".parse().unwrap());
        let at = |seconds| Timestamp(Duration::from_secs(seconds));
        arrivals.add(at(10), g4.clone(), 1, 5);
        assert!(arrivals.admits((&g4, &node), 2, 5, 80) && !arrivals.admits((&g4, &node), 2, 6, 80));
        assert!(arrivals.admits((&g4, &node), 1, 30, 80), "a start that is tried again does not wait for itself");
        assert!(arrivals.admits((&g4, &NodeCondition::default()), 2, u64::MAX, 80), "no disk is reported");
        arrivals.expire(at(13));
        assert!(!arrivals.admits((&g4, &node), 2, 6, 80));
        arrivals.expire(at(14));
        assert!(arrivals.admits((&g4, &node), 2, 30, 80));
    }
}
