//! Placement as the stores keep it.

use crate::rules::placement::PlacementSettings;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

fn fields(settings: &PlacementSettings) -> Map<String, Value> {
    if let Ok(Value::Object(fields)) = serde_json::to_value(settings) { fields } else { Map::new() }
}

/// The settings that differ, each as JSON. Two operators who change different ones do not undo each other.
pub(in crate::store) fn changed(before: &PlacementSettings, after: &PlacementSettings) -> BTreeMap<String, String> {
    let before = fields(before);
    let differing = fields(after).into_iter().filter(|(name, value)| before.get(name) != Some(value));
    differing.map(|(name, value)| (name, value.to_string())).collect()
}

/// Skips the settings of later versions. If one is unreadable, nothing moves by itself.
pub(in crate::store) fn settings(stored: &BTreeMap<String, String>) -> PlacementSettings {
    let fields = stored.iter().map(|(name, value)| (name.clone(), serde_json::from_str(value).unwrap_or_default()));
    serde_json::from_value(Value::Object(fields.collect()))
        .unwrap_or_else(|_| PlacementSettings { rebuild: false, ..PlacementSettings::default() })
}

/// The largest size of a move that is stored, so that sums do not overflow.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(in crate::store) const BYTES_MAX: u64 = 1 << 48;
