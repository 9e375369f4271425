//! Placement as the stores keep it, and as the SQL stores send it.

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

#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(in crate::store) use sql::{DeletionRow, PlacementDoc, move_rows, node_row, node_rows};

#[cfg(any(feature = "postgres", feature = "sqlite"))]
mod sql {
    use crate::{
        rules::{
            epoch::Epoch,
            ids::{NodeId, RelativePath, RepositoryId, Storage, VirtualStorage},
            placement::Move,
        },
        store::placement::{Deletion, MoveCount, NodeState, PlacementRecords, StoredNode},
    };
    use serde::Deserialize;
    use serde_json::{Value, json};
    use std::collections::{BTreeMap, BTreeSet};

    /// Virtual storage, storage, address, state.
    pub(in crate::store) fn node_row((node, stored): (&NodeId, &StoredNode)) -> String {
        json!([node.virtual_storage, node.storage, stored.address, stored.state]).to_string()
    }

    pub(in crate::store) fn node_rows(nodes: &BTreeSet<NodeId>) -> String {
        nodes.iter().map(|node| json!([node.virtual_storage, node.storage])).collect::<Value>().to_string()
    }

    /// Repository, source, target, reason, rank, bytes, copies.
    pub(in crate::store) fn move_rows(moves: &[Move]) -> String {
        let row = |Move { repository, from, to, reason, bytes, copies }: &Move| {
            json!([repository, from, to, reason, *reason as u8, (*bytes).min(1 << 48), copies])
        };
        moves.iter().map(row).collect::<Value>().to_string()
    }

    #[derive(Deserialize)]
    pub(in crate::store) struct PlacementDoc {
        nodes: Vec<(VirtualStorage, Storage, Option<String>, NodeState)>,
        settings: BTreeMap<String, String>,
        mover: Option<String>,
        moves: Vec<MoveCount>,
        deletions: Vec<(VirtualStorage, Storage, u64)>,
    }

    impl From<PlacementDoc> for PlacementRecords {
        fn from(PlacementDoc { nodes, settings, mover, mut moves, deletions }: PlacementDoc) -> Self {
            let node = |(of, storage, address, state)| (NodeId::new(of, storage), StoredNode { address, state });
            let deletions =
                deletions.into_iter().map(|(of, storage, count)| (NodeId::new(of, storage), count)).collect();
            moves.sort_by_key(|count| (count.reason, count.has_started));
            Self {
                nodes: nodes.into_iter().map(node).collect(),
                settings: super::settings(&settings),
                mover,
                moves,
                deletions,
            }
        }
    }

    /// The fields of a [`Deletion`], in their order.
    #[derive(Deserialize)]
    pub(in crate::store) struct DeletionRow(
        i64,
        RepositoryId,
        VirtualStorage,
        Storage,
        RelativePath,
        Option<String>,
        bool,
        Option<i64>,
        Option<Storage>,
        Option<String>,
    );

    impl From<DeletionRow> for Deletion {
        fn from(row: DeletionRow) -> Self {
            let DeletionRow(id, repository, of, storage, relative_path, replica_path, erases, epoch, primary, error) =
                row;
            let (node, epoch) = (NodeId::new(of, storage), epoch.and_then(|raw| Epoch::from_i64(raw).ok()));
            Self { id, repository, node, relative_path, replica_path, erases, epoch, primary, error }
        }
    }

    impl Deletion {
        /// Id, epoch and error of each.
        pub(in crate::store) fn results(all: &[Deletion]) -> String {
            let error = |one: &Deletion| one.error.as_deref().map(crate::store::replication::shortened);
            all.iter()
                .map(|one| json!([one.id, one.epoch.map(Epoch::to_i64), error(one)]))
                .collect::<Value>()
                .to_string()
        }
    }
}
