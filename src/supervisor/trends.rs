//! What the page needs to know of placement, beside the report.

use super::Supervisor;
use crate::{
    error::Error,
    rules::ids::{RelativePath, VirtualStorage},
};
use std::{cmp::Reverse, collections::BTreeMap};

/// Maximum number of sizes that are looked up. Nodes also report repositories whose records were removed.
const CANDIDATES_MAX: usize = 100;

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Whether a rebuild or a decommission may be due. Reads only memory.
    #[doc(hidden)]
    #[must_use]
    pub fn has_nodes_down_or_leaving(&self) -> bool {
        let healthy = self.quorum_healthy();
        !self.inner.placement.leaving().is_empty() || self.config().nodes().any(|(node, _)| !healthy.contains(&node))
    }

    /// Up to 100 of the largest repositories with their bytes, in no order. Has every node measure. Empty if nodes report no sizes.
    #[doc(hidden)]
    pub async fn largest_repositories(&self, of: &VirtualStorage) -> Result<Vec<(RelativePath, u64)>, Error> {
        let mut sizes = Vec::from_iter(self.sizes(of).await?);
        if sizes.is_empty() {
            return Ok(Vec::new());
        }
        sizes.sort_unstable_by_key(|(_, bytes)| Reverse(*bytes));
        let sizes: BTreeMap<_, _> = sizes.into_iter().take(CANDIDATES_MAX).collect();
        let listed = self.repositories_by_id(&sizes.keys().copied().collect()).await?;
        Ok(listed
            .into_iter()
            .filter_map(|listed| Some((listed.relative_path, *sizes.get(&listed.repository)?)))
            .collect())
    }
}
