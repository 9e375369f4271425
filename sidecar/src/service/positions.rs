//! The applied position, which a service may store with each write. It counts only while the service is seen to store it.

use super::{
    Service, retry_until_connected,
    sampling::{FIRST_CALLS, METHODS_MAX},
};
use crate::{
    protocol::{Applied, Position},
    reports::findings::Kind,
};
use http::{HeaderMap, HeaderName, HeaderValue};
use quorate::rules::epoch::Epoch;
use std::{
    collections::{HashMap, HashSet},
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

const KEY: HeaderName = HeaderName::from_static("quorate-position");
const RESPONSE_WITHIN: Duration = Duration::from_secs(10);
/// How long a repository's first use waits for its position.
const AUDIT_WITHIN: Duration = Duration::from_secs(2);
/// An empty file in the node's directory. Distrust must outlast the process, because positions matter after a crash.
const DISTRUST_FILE: &str = "positions-ignored";

pub(crate) struct Positions {
    /// The number of checked writes, by method.
    checked: Mutex<HashMap<String, u32>>,
    /// Whether one of them has stored its position.
    are_stored: AtomicBool,
    is_distrusted: AtomicBool,
    distrust_file: PathBuf,
    audits: Mutex<Audits>,
}

/// What was asked of the service since its start.
#[derive(Default)]
struct Audits {
    lacks_positions: bool,
    /// Their hashes.
    paths: HashSet<u64>,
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

async fn stored(service: &Service, path: &str) -> io::Result<Option<Position>> {
    if service.positions.is_distrusted.load(Ordering::Relaxed) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    Ok(decode(timeout(RESPONSE_WITHIN, service.snapshots.position(path)).await??.trim()))
}

/// A built-in service stores the position of every write, so without one it is before the `logged` write.
fn account(service: &Service, stored: Option<Position>, logged: Option<Position>) -> Applied {
    let before = service.snapshots.built_in().and(logged).map(|logged| Position { index: 0, ..logged });
    Applied { stored: stored.or(before), logged }
}

/// `None`: the service does not tell.
pub(super) async fn applied(service: &Service, path: &str, logged: Option<Position>) -> Option<Applied> {
    Some(account(service, stored(service, path).await.ok()?, logged))
}

/// The same from a service that may still be starting.
pub(crate) async fn applied_once_reachable(service: &Service, path: &str, logged: Option<Position>) -> Option<Applied> {
    let stored = retry_until_connected(service, || stored(service, path)).await;
    if let Some(error) = stored.as_ref().err().filter(|error| error.kind() != io::ErrorKind::Unsupported) {
        tracing::warn!(%error, path, "the service does not tell its position");
    }
    Some(account(service, stored.ok()?, logged))
}

/// After the first successful writes of each method: a handler that forgets the position would have its write applied twice.
pub(super) async fn check_stored(service: &Service, path: &str, method: &str, position: Position) {
    if !service.positions.count_call(method) {
        return;
    }
    let Ok(stored) = stored(service, path).await else { return };
    if stored == Some(position) {
        service.positions.are_stored.store(true, Ordering::Relaxed);
    } else {
        service.positions.is_distrusted.store(true, Ordering::Relaxed);
        tracing::error!(path, method, "the service has not stored the position of a write");
        report_distrust(service, method);
        let file = service.positions.distrust_file.clone();
        if let Err(error) = quorate::elsewhere(move || create_durably(&file)).await.map_err(io::Error::from).flatten() {
            tracing::error!(%error, "the sidecar will trust positions again after its restart");
        }
    }
}

fn create_durably(file: &Path) -> io::Result<()> {
    File::create(file)?.sync_all()?;
    File::open(file.with_file_name("."))?.sync_all()
}

pub(crate) fn report_distrust(service: &Service, method: &str) {
    if service.positions.is_distrusted.load(Ordering::Relaxed) {
        let file = service.positions.distrust_file.display();
        let why = format!("{method} does not store `{KEY}`, so positions are ignored until a start without {file}");
        service.findings.note("", &service.name, Kind::Position, why);
    }
}

/// The service's position, if it is behind the `logged` write. It is asked once after each of its starts, before a write replaces the evidence.
pub(crate) async fn audit(
    service: &Service,
    path: &str,
    logged: Option<Position>,
    was_stored: bool,
) -> Option<Position> {
    let positions = &service.positions;
    if logged.is_none() || !positions.begin_audit(path) {
        return None;
    }
    match timeout(AUDIT_WITHIN, stored(service, path)).await.map_err(io::Error::from).flatten() {
        Ok(None) if was_stored => return logged.map(|logged| Position { index: 0, ..logged }),
        Ok(stored) => return account(service, stored, logged).loss(),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => positions.audits().lacks_positions = true,
        Err(error) if error.kind() == io::ErrorKind::NotConnected => positions.service_ended(),
        Err(error) => tracing::warn!(%error, path, "the service does not tell its position"),
    }
    None
}

/// A backup of another cluster can bring a position that is after all of this one's.
pub(super) async fn check_restored(service: &Service, path: &str, position: Position) {
    if stored(service, path).await.is_ok_and(|stored| stored > Some(position)) {
        let why =
            format!("the import has kept the backup's `{KEY}`, so the service will refuse writes: it must clear it");
        service.findings.note(path, &service.name, Kind::Position, why);
    }
}

impl Positions {
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        let distrust_file = directory.join(DISTRUST_FILE);
        let is_distrusted = distrust_file.try_exists()?.into();
        Ok(Self {
            checked: Mutex::default(),
            are_stored: false.into(),
            is_distrusted,
            distrust_file,
            audits: Mutex::default(),
        })
    }

    /// Whether the service was seen to store positions.
    pub(crate) fn are_stored(&self) -> bool {
        self.are_stored.load(Ordering::Relaxed)
    }

    /// Returns whether the repository's audit was due.
    fn begin_audit(&self, path: &str) -> bool {
        let mut audits = self.audits();
        !audits.lacks_positions && audits.paths.insert(xxh3_64(path.as_bytes()))
    }

    fn audits(&self) -> MutexGuard<'_, Audits> {
        self.audits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Its next process may have older data.
    pub(crate) fn service_ended(&self) {
        *self.audits() = Audits::default();
    }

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
