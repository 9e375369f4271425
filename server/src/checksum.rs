//! A snapshot outside the cluster is the service's export, followed by its SHA-256. So one that was cut off or changed is noticed,
//! whatever proxy or disk it has passed.

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

/// Has the id of the cluster that would restore a snapshot, in the response to a dry run.
pub const CLUSTER_HEADER: &str = "quorate-cluster";
/// In the same response if paths may reach snapshot commands, so that a new one such as `../x` is unsafe.
#[doc(hidden)]
pub const COMMANDS_HEADER: &str = "quorate-commands";

/// Takes a snapshot apart, chunk by chunk.
pub struct Checker {
    hash: Context,
    /// What may be the checksum.
    tail: Vec<u8>,
}

impl Default for Checker {
    fn default() -> Self {
        Self { hash: Context::new(&SHA256), tail: Vec::new() }
    }
}

impl Checker {
    /// Returns the next bytes of the export, which may be none.
    pub fn add(&mut self, chunk: &[u8]) -> Vec<u8> {
        let mut data = [&self.tail, chunk].concat();
        self.tail = data.split_off(data.len().saturating_sub(SHA256_OUTPUT_LEN));
        self.hash.update(&data);
        data
    }

    /// The checksum in hexadecimal, if it matches.
    pub fn finish(self) -> Result<String, &'static str> {
        let is_intact = self.hash.finish().as_ref() == self.tail;
        is_intact.then(|| hex(&self.tail)).ok_or("the snapshot is cut off or damaged: its checksum does not match")
    }
}

/// In lower case.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn export_of(snapshot: &[u8], chunk: usize) -> Option<Vec<u8>> {
        let mut checker = Checker::default();
        let export = snapshot.chunks(chunk).flat_map(|chunk| checker.add(chunk)).collect();
        checker.finish().ok().map(|_| export)
    }

    #[test]
    fn only_a_whole_snapshot_passes_however_it_is_chunked() {
        for export in [Vec::new(), (0..100).collect()] {
            let snapshot = [&export, aws_lc_rs::digest::digest(&SHA256, &export).as_ref()].concat();
            for at in 0..snapshot.len() {
                assert_eq!(export_of(&snapshot, at + 1), Some(export.clone()));
                assert_eq!(export_of(&snapshot[..at], 7), None);
                let mut changed = snapshot.clone();
                changed[at] ^= 1;
                assert_eq!(export_of(&changed, 7), None);
            }
        }
    }
}
