//! The applied position, which a service may store with each write. It counts only while the service is seen to store it.

use super::{
    retry_until_connected,
    sampling::{FIRST_CALLS, METHODS_MAX},
};
use crate::{
    engine::Shared,
    findings::Kind,
    protocol::{Applied, Position},
};
use http::{HeaderMap, HeaderValue};
use quorate::rules::epoch::Epoch;
use std::{
    collections::HashMap,
    io,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::timeout;

const KEY: &str = "quorate-position";
const RESPONSE_WITHIN: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Positions {
    /// The number of checked writes, by method.
    checked: Mutex<HashMap<String, u32>>,
    is_distrusted: AtomicBool,
}

/// Sorts as the positions do.
fn encode(Position { epoch, index, run }: Position) -> String {
    format!("{:016x}-{index:016x}-{run:016x}", epoch.to_i64())
}

fn decode(text: &str) -> Option<Position> {
    let mut numbers = text.split('-').map(|number| u64::from_str_radix(number, 16).ok());
    let epoch = Epoch::from_i64(numbers.next()??.try_into().ok()?).ok()?;
    Some(Position { epoch, index: numbers.next()??, run: numbers.next()?? })
        .filter(|position| encode(*position) == text)
}

pub(super) fn attach(headers: &mut HeaderMap, position: Position) {
    if let Ok(mut value) = HeaderValue::try_from(encode(position)) {
        // Keeps it out of HTTP/2's compression table, where it would displace values that repeat.
        value.set_sensitive(true);
        headers.insert(KEY, value);
    }
}

async fn stored(shared: &Shared, path: &str) -> io::Result<Option<Position>> {
    if shared.positions.is_distrusted.load(Ordering::Relaxed) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    Ok(decode(timeout(RESPONSE_WITHIN, shared.snapshots.position(path)).await??.trim()))
}

/// `None`: the service does not tell.
pub(super) async fn applied(shared: &Shared, path: &str, logged: Option<Position>) -> Option<Applied> {
    Some(Applied { stored: stored(shared, path).await.ok()?, logged })
}

/// The same from a service that may still be starting.
pub(crate) async fn applied_once_reachable(shared: &Shared, path: &str, logged: Option<Position>) -> Option<Applied> {
    let stored = retry_until_connected(shared, || stored(shared, path)).await;
    if let Some(error) = stored.as_ref().err().filter(|error| error.kind() != io::ErrorKind::Unsupported) {
        tracing::warn!(%error, path, "the service does not tell its position");
    }
    Some(Applied { stored: stored.ok()?, logged })
}

/// After the first successful writes of each method: a handler that forgets the position would have its write applied twice.
pub(super) async fn check_stored(shared: &Shared, path: &str, method: &str, position: Position) {
    if shared.positions.count_call(method) && stored(shared, path).await.is_ok_and(|stored| stored != Some(position)) {
        shared.positions.is_distrusted.store(true, Ordering::Relaxed);
        tracing::error!(path, method, "the service has not stored the position of a write");
        let why = format!("{method} does not store `{KEY}`, so the sidecar ignores positions until it restarts");
        shared.findings.note("", &shared.name, Kind::Position, why);
    }
}

/// A backup of another cluster can bring a position that is after all of this one's.
pub(super) async fn check_restored(shared: &Shared, path: &str, position: Position) {
    if stored(shared, path).await.is_ok_and(|stored| stored > Some(position)) {
        let why =
            format!("the import has kept the backup's `{KEY}`, so the service will refuse writes: it must clear it");
        shared.findings.note(path, &shared.name, Kind::Position, why);
    }
}

impl Positions {
    /// Returns whether it is one of the method's first calls.
    fn count_call(&self, method: &str) -> bool {
        let mut checked = self.checked.lock().unwrap_or_else(PoisonError::into_inner);
        let is_first = checked.get(method).map_or(checked.len() < METHODS_MAX, |calls| *calls < FIRST_CALLS);
        if is_first {
            *checked.entry(method.to_owned()).or_default() += 1;
        }
        is_first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_sort_as_text_and_no_other_text_is_one() {
        let positions = [("1.2", 9, u64::MAX), ("1.2", 16, 0), ("1.10", 0, 5), ("2.1", 0, 0)]
            .map(|(epoch, index, run)| Position { epoch: epoch.parse().unwrap(), index, run });
        let texts = positions.map(encode);
        assert!(texts.is_sorted() && texts.iter().all(|text| text.len() == 50));
        assert_eq!(texts.each_ref().map(|text| decode(text)), positions.map(Some));
        for other in ["", "7", &texts[0][..49], &format!("{}-0", texts[0])] {
            assert_eq!(decode(other), None, "{other}");
        }
    }
}
