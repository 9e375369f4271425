//! What operators can change about placement, and whether dead nodes are rebuilt now.

use super::{NodeConditions, count};
use crate::rules::settings::millis;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The settings of placement. They are in the database, and all supervisors use a change within a second.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PlacementSettings {
    /// Whether the replicas of dead nodes are rebuilt on others. Default: on, except in a database of an earlier version.
    pub rebuild: bool,
    /// How long a node must be down for that, 1 s to 30 days. Raise it above your longest reboot. Default: 10 minutes.
    #[serde(with = "millis")]
    pub rebuild_delay: Duration,
    /// Whether replicas and primaries are kept even. Default: off.
    pub rebalance: bool,
    /// Whether they are evened out once. It turns off by itself.
    pub rebalance_once: bool,
    /// Maximum number of moves at a time, 0 to 1,000. Rebuilds count only each other. Default: 64.
    pub move_limit: u32,
    /// The average MiB per second at which moves are started, 1 to 1,000,000. Only reported sizes count. Default: 100.
    pub move_rate: u32,
    /// No move fills a disk beyond this percentage, 1 to 100. Default: 85.
    pub watermark: u8,
}

impl Default for PlacementSettings {
    fn default() -> Self {
        Self {
            rebuild: true,
            rebuild_delay: Duration::from_secs(600),
            rebalance: false,
            rebalance_once: false,
            move_limit: 64,
            move_rate: 100,
            watermark: 85,
        }
    }
}

/// Why the replicas of dead nodes are not rebuilt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RebuildHalt {
    /// By [`PlacementSettings::rebuild`].
    #[error("rebuilding is off")]
    Off,
    /// Automatic failover is paused.
    #[error("failover is paused")]
    Paused,
    /// More than one node and more than a third are down. The cause is probably a common one, and the others would be flooded.
    #[error("{down} of {nodes} nodes are down at once")]
    ManyDown {
        /// Without those that are drained or decommissioned.
        down: u32,
        /// Without those that are decommissioned.
        nodes: u32,
    },
}

impl PlacementSettings {
    /// Returns every invalid value, with what is allowed.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let ranges = [
            ("rebuild_delay", self.rebuild_delay.as_secs(), 1, 30 * 86_400, " s"),
            ("move_limit", self.move_limit.into(), 0, 1_000, ""),
            ("move_rate", self.move_rate.into(), 1, 1_000_000, " MiB per second"),
            ("watermark", self.watermark.into(), 1, 100, " %"),
        ];
        let wrong = ranges.into_iter().filter(|(_, value, least, most, _)| value < least || value > most);
        wrong
            .map(|(key, value, least, most, unit)| {
                format!("{key} = {value}{unit} is not allowed: it must be {least} to {most}{unit}")
            })
            .collect()
    }

    /// `None`: dead nodes of this virtual storage are rebuilt.
    #[must_use]
    pub fn rebuild_halt(&self, is_paused: bool, nodes: &NodeConditions) -> Option<RebuildHalt> {
        let staying = || nodes.values().filter(|node| node.is_configured && !node.is_leaving);
        let (down, nodes) = (count(staying().filter(|node| !node.is_up && !node.is_draining)), count(staying()));
        if !self.rebuild {
            Some(RebuildHalt::Off)
        } else if is_paused {
            Some(RebuildHalt::Paused)
        } else {
            (down > (nodes / 3).max(1)).then_some(RebuildHalt::ManyDown { down, nodes })
        }
    }
}
