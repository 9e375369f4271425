//! Whether this process holds its node's name, by the rules of [`Lineage`] and [`Sightings`].
//!
//! A process that hears of a stamp which its disk lacks is **displaced**. It forks at once if that stamp is an earlier process's. From a
//! later one it takes the name back only if a supervisor goes on watching this one.

use quorate::rules::{
    backoff::Backoff,
    ids::{EpochLogId, Storage},
    sidecar::{Lineage, Roster, Sightings, Stamp},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a displaced process waits before it takes its name back. Two take turns while supervisors disagree about the address.
const RECLAIM: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// The number of a process's last stamps that may have gone unseen. It closes its connections a moment before it ends.
const UNSEEN_MAX: u64 = 5;
/// The continuity of a disk on which no release has stored one.
pub(crate) const FIRST_CONTINUITY: u64 = 0;

/// The content of the file `lineage`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Stamped {
    #[serde(flatten)]
    pub(crate) lineage: Lineage,
    /// For [`Replica::set_continuity`](super::Replica::set_continuity).
    #[serde(default)]
    continuity: u64,
}

impl From<Lineage> for Stamped {
    fn from(lineage: Lineage) -> Self {
        Self { lineage, continuity: FIRST_CONTINUITY }
    }
}

/// One process's hold on its name, and what it has seen of all others.
pub(crate) struct Tenancy {
    name: Storage,
    /// The identity of the epoch log, without a fork.
    disk: EpochLogId,
    /// As last stored.
    lineage: Lineage,
    /// As this process has found the disk.
    found: Stamped,
    /// As last stored.
    continuity: u64,
    /// Whether a supervisor has watched the last process of `found` until its end. It would have seen it go on, if the disk were a copy.
    is_remembered: bool,
    /// Whether the last stamp of `lineage` is this process's.
    has_claimed: bool,
    /// Only grows.
    roster: Roster,
    /// Ends only by a fork.
    displacement: Option<Displacement>,
    reclaim: Backoff,
}

struct Displacement {
    /// A supervisor that still watches this process then makes it fork.
    until: Timestamp,
    may_fork: bool,
}

impl Tenancy {
    pub(crate) fn new(name: Storage, disk: EpochLogId, found: Stamped) -> Self {
        Self {
            name,
            disk,
            lineage: found.lineage.clone(),
            continuity: found.continuity,
            found,
            is_remembered: false,
            has_claimed: false,
            roster: Roster::default(),
            displacement: None,
            reclaim: RECLAIM,
        }
    }

    /// The identity under which the epoch log is reported.
    pub(crate) fn log(&self) -> EpochLogId {
        self.lineage.log(&self.disk)
    }

    pub(crate) fn roster(&self) -> &Roster {
        &self.roster
    }

    pub(crate) fn seen(&self, name: &Storage) -> Sightings {
        self.roster.0.get(name).cloned().unwrap_or_default()
    }

    pub(crate) fn is_displaced(&self) -> bool {
        self.displacement.is_some()
    }

    /// Whether this process and that of a peer both hold their names. The first release sends no stamp.
    pub(crate) fn may_meet(&self, peer: &Storage, stamp: Option<Stamp>) -> bool {
        !self.is_displaced() && stamp.is_none_or(|stamp| self.seen(peer).is_holder(stamp))
    }

    /// Takes in what others have seen. Returns the names that have passed to another process.
    pub(crate) fn observe(&mut self, roster: &Roster) -> Vec<Storage> {
        let mut passed = Vec::new();
        for (name, sightings) in &roster.0 {
            let former = self.seen(name).holder();
            self.roster.merge(&Roster::of(name.clone(), sightings.clone()));
            if former.is_some_and(|former| !self.seen(name).is_holder(former)) {
                passed.push(name.clone());
            }
        }
        passed
    }

    /// Follows each change of the roster or the lineage. Returns whether a displacement begins.
    pub(crate) fn displace_if_outdated(&mut self, now: Timestamp) -> bool {
        if !self.has_claimed || self.is_displaced() {
            return false;
        }
        let Some(rival) = self.lineage.lacks(&self.seen(&self.name)) else { return false };
        let until = now.after(self.reclaim.pause());
        self.displacement = Some(Displacement { until, may_fork: rival < self.lineage.stamp() });
        true
    }

    /// A supervisor that knows the current addresses watches this process.
    pub(crate) fn note_watched(&mut self, now: Timestamp) {
        if let Some(displacement) = &mut self.displacement {
            displacement.may_fork |= now >= displacement.until;
        }
    }

    /// The lineage with the next stamp, to be stored. `process` is random.
    pub(crate) fn next_lineage(&self, unix_millis: u64, process: u64) -> Stamped {
        let mut next = self.lineage.clone();
        if !self.has_claimed || self.displacement.as_ref().is_some_and(|known| known.may_fork) {
            next.claim(&self.seen(&self.name), unix_millis, process);
        } else {
            next.tick();
        }
        let is_continued = self.is_remembered && next.log(&self.disk) == self.found.lineage.log(&self.disk);
        Stamped { continuity: if is_continued { self.found.continuity } else { next.stamp().process }, lineage: next }
    }

    /// Takes the last stamp that a supervisor has got from this node itself. A peer's sighting would not do: one that was cut off when
    /// the disk was copied knows nothing of the writes since.
    pub(crate) fn note_remembered(&mut self, watched: Option<Stamp>) {
        let last = self.found.lineage.stamp();
        self.is_remembered |=
            watched.is_some_and(|seen| seen.is_of(last) && seen.tick.saturating_add(UNSEEN_MAX) >= last.tick);
    }

    /// `None` unless this process holds the name.
    pub(crate) fn continuity(&self) -> Option<u64> {
        (self.has_claimed && !self.is_displaced()).then_some(self.continuity)
    }

    /// The result of [`Tenancy::next_lineage`] is on disk. Returns whether it has forked.
    pub(crate) fn note_stored(&mut self, next: Stamped) -> bool {
        let has_forked = next.lineage.log(&self.disk) != self.log();
        if has_forked {
            self.displacement = None;
        }
        self.lineage = next.lineage;
        self.continuity = next.continuity;
        self.has_claimed = true;
        has_forked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a process for ten seconds, and returns its disk.
    fn run(found: Stamped, seen: Option<Stamp>, process: u64) -> Stamped {
        let name: Storage = "g1".parse().unwrap();
        let mut tenancy = Tenancy::new(name.clone(), "sidecar-1".parse().unwrap(), found);
        // A peer knows the last stamp on the disk in any case.
        let of_peer = tenancy.lineage.stamp();
        for stamp in seen.into_iter().chain([of_peer]).filter(|stamp| stamp.term > 0) {
            tenancy.observe(&Roster::of(name.clone(), stamp.into()));
        }
        tenancy.note_remembered(seen);
        assert_eq!(tenancy.continuity(), None);
        for _ in 0..20 {
            tenancy.note_stored(tenancy.next_lineage(0, process));
        }
        tenancy.next_lineage(0, process)
    }

    #[test]
    fn the_continuity_outlasts_a_restart_only_if_the_last_process_was_seen_until_its_end() {
        let disk = run(Stamped::default(), None, 1);
        let last = disk.lineage.stamp();
        for (what, tick, continuity) in [
            ("seen to its end", Some(19), 1),
            ("long before its end", Some(3), 2),
            ("seen only by a peer", None, 2),
            ("an older disk", Some(21), 2),
        ] {
            let restarted = run(disk.clone(), tick.map(|tick| Stamp { tick, ..last }), 2);
            assert_eq!(restarted.continuity, continuity, "{what}");
            let seen = restarted.lineage.stamp();
            assert_eq!(run(restarted, Some(seen), 3).continuity, continuity, "{what}, and one more restart");
        }
    }
}
