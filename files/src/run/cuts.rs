//! Numbers the cuts of a run, and submits each as a write of the engine (rule 3).

use super::{End, blocking};
use crate::{
    cut::{Cut, Row},
    tree::Operation,
};
use quorate_sidecar::{front::Primary, protocol::RequestId};
use std::{mem, sync::Arc};
use tokio::{sync::watch, time::Instant};
use tonic::{Code, Status};

/// Larger cuts are encoded on another thread, or they would delay the node's responses to probes.
const INLINE_BYTES_MAX: u64 = 1 << 20;
/// What an operation costs a disk beside its data.
const OPERATION_BYTES: usize = 1_024;
/// The same for a write: the image reads, hashes and copies a whole block, however few bytes change.
const WRITE_BYTES: usize = 8 << 10;

pub(super) struct Cuts {
    pub(super) run: u64,
    primary: watch::Receiver<Primary>,
    sequence: u64,
    last: Instant,
}

impl Cuts {
    /// Returns when the opening of a new run is confirmed, and with it all that the image has.
    pub(super) async fn open(primary: watch::Receiver<Primary>) -> Result<Self, End> {
        let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
        let mut cuts = Self { run: high ^ low, primary, sequence: 0, last: Instant::now() };
        cuts.submit(Vec::new(), Vec::new()).1.await?;
        // Until now cuts of an earlier run may have counted the time.
        cuts.last = Instant::now();
        Ok(cuts)
    }

    /// Whether any cut has followed the opening.
    pub(super) fn has_cut(&self) -> bool {
        self.sequence > 1
    }

    /// With the route that the node has got last.
    pub(super) fn primary(&self) -> Primary {
        self.primary.borrow().clone()
    }

    /// Returns the cut's weight, and its confirmation.
    pub(super) fn submit(
        &mut self,
        operations: Vec<Operation>,
        rows: Vec<(RequestId, Row)>,
    ) -> (u64, impl Future<Output = Result<(), End>> + use<>) {
        let now = Instant::now();
        let elapsed = now - mem::replace(&mut self.last, now);
        let cut = Cut { run: self.run, sequence: self.sequence, elapsed, operations, rows };
        self.sequence += 1;

        let bytes = weight(&cut);
        let primary = self.primary();
        let confirmed = async move {
            let path = Arc::clone(primary.path());
            let encode = move || cut.to_request(&path);
            let request = if bytes > INLINE_BYTES_MAX { blocking(encode).await } else { encode() };
            let response = primary.write(request?).await?;
            match Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok) {
                Some(refusal) => Err(End::Failed(refusal.message().to_owned())),
                None => Ok(()),
            }
        };
        (bytes, confirmed)
    }
}

/// The cut's data plus the cost of each operation, in bytes.
fn weight(cut: &Cut) -> u64 {
    let operations = cut.operations.iter().map(|operation| match operation {
        Operation::Write { data, .. } => WRITE_BYTES + data.len(),
        _ => OPERATION_BYTES,
    });
    let rows = cut.rows.iter().map(|(_, row)| if let Row::Responded(response) = row { response.len() } else { 0 });
    operations.chain(rows).sum::<usize>() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scattered_small_writes_weigh_as_much_as_a_large_cut() {
        let write = |block: u64| Operation::Write { ino: 2, offset: block << 15, data: "8 bytes.".into() };
        let operations = (0..20_000).map(write).collect();
        let cut = Cut { run: 1, sequence: 1, elapsed: Default::default(), operations, rows: Vec::new() };
        assert!(weight(&cut) > 128 << 20);
    }
}
