//! Lists the repositories of a store.

use super::{Store, key};
use std::io;

impl Store {
    /// The next paths that have seen an election, in their order.
    pub(crate) fn paths_after(&self, path: Option<&str>, limit: usize) -> io::Result<Vec<String>> {
        let first = key(b'd', &[path.unwrap_or_default().as_bytes(), &[0]]);
        let records = self.records()?;
        let rows = records.range(first..vec![b'd' + 1]).take(limit);
        rows.map(|row| Ok(String::from_utf8_lossy(&row?.0[1..]).into_owned())).collect()
    }
}
