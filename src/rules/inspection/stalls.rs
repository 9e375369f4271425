//! A repository is stalled while its calls wait or fail inside quorate, and none is served. The cause does not matter.

use crate::rules::{election::Target, health::error_tracker::Traffic, ids::RepositoryId, time::Timestamp};
use serde::{Deserialize, Serialize};
use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

/// Maximum number of repositories that a router follows.
const FOLLOWED_MAX: usize = 10_000;
/// Maximum number of characters of a step, which can quote a node's error.
const STEP_MAX: usize = 300;

/// What one router or sidecar observes of a stalled repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    /// The repository's path.
    pub path: String,
    /// `None`: the router has not found it in the database.
    pub repository: Option<RepositoryId>,
    /// As in `the router of s1`.
    pub observer: String,
    /// What the calls do, as in `wait for the database`.
    pub step: String,
    /// The time without progress.
    pub age: Duration,
}

impl Stall {
    /// The time without progress after which a repository is stalled. A usual failover is shorter.
    pub const AFTER: Duration = Duration::from_secs(2);
    /// How long an observation counts unless it is renewed.
    pub const TTL: Duration = Duration::from_secs(3);
    /// Maximum number of repositories in the report of one observer.
    pub const LISTED_MAX: usize = 1_000;

    /// Keeps the oldest ones that fit into a report.
    pub fn keep_oldest(stalls: &mut Vec<Stall>) {
        stalls.sort_by_key(|stall| Reverse(stall.age));
        stalls.truncate(Self::LISTED_MAX);
    }
}

/// Work that has shown no progress for [`Stall::AFTER`]. It may just take long, and need not hold any call up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowWork {
    /// The repository's path.
    pub path: String,
    /// As in `catch-up`.
    pub work: String,
    /// As in `the primary's export`.
    pub awaited: String,
    /// The time without progress.
    pub age: Duration,
}

impl SlowWork {
    /// Maximum number in the report of one sidecar.
    pub const LISTED_MAX: usize = 100;
}

/// The repositories whose latest calls a router has not served.
#[derive(Debug, Default)]
pub struct UnservedCalls(BTreeMap<Target, Streak>);

#[derive(Debug)]
struct Streak {
    first: Timestamp,
    last: Timestamp,
    /// [`Traffic::Write`] if any of the calls is one.
    kind: Traffic,
    step: String,
    repository: Option<RepositoryId>,
    is_looked_up: bool,
}

impl Streak {
    fn is_expired(&self, now: Timestamp) -> bool {
        now.since(self.last) > Stall::TTL
    }

    fn is_stalled(&self) -> bool {
        self.last.since(self.first) >= Stall::AFTER
    }
}

impl UnservedCalls {
    /// A call has failed just now, or still waits.
    pub fn note(&mut self, now: Timestamp, target: &Target, kind: Traffic, step: &str) {
        let step = step.chars().take(STEP_MAX).collect();
        if let Some(streak) = self.0.get_mut(target).filter(|streak| !streak.is_expired(now)) {
            streak.last = now;
            streak.kind = streak.kind.max(kind);
            streak.step = step;
        } else if self.0.len() < FOLLOWED_MAX {
            let streak = Streak { first: now, last: now, kind, step, repository: None, is_looked_up: false };
            self.0.insert(target.clone(), streak);
        }
    }

    /// A call has got the service's response, whatever its status. A read proves nothing about writes.
    pub fn note_served(&mut self, target: &Target, kind: Traffic) {
        if self.0.get(target).is_some_and(|streak| streak.kind <= kind) {
            self.0.remove(target);
        }
    }

    /// Whether this repository has stalled, and not been served since.
    #[must_use]
    pub fn is_stalled(&self, now: Timestamp, target: &Target) -> bool {
        self.0.get(target).is_some_and(|streak| streak.is_stalled() && !streak.is_expired(now))
    }

    /// Whether all repositories are served.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The stalled repositories whose ids are still to be read.
    pub fn unidentified(&self) -> impl Iterator<Item = &Target> {
        self.0.iter().filter(|(_, streak)| streak.is_stalled() && !streak.is_looked_up).map(|(target, _)| target)
    }

    /// `None`: the repository does not exist.
    pub fn identify(&mut self, target: &Target, repository: Option<RepositoryId>) {
        if let Some(streak) = self.0.get_mut(target) {
            streak.repository = repository;
            streak.is_looked_up = true;
        }
    }

    /// Also forgets the repositories that are no longer called.
    pub fn stalls(&mut self, now: Timestamp, observer: &str) -> Vec<Stall> {
        self.0.retain(|_, streak| !streak.is_expired(now));
        let describe = |(target, streak): (&Target, &Streak)| Stall {
            path: match target {
                Target::Path(_, path) => path.to_string(),
                Target::Id(id) => id.to_string(),
            },
            repository: streak.repository,
            observer: observer.to_owned(),
            step: streak.step.clone(),
            age: now.since(streak.first),
        };
        let mut stalls = self.0.iter().filter(|(_, streak)| streak.is_stalled()).map(describe).collect();
        Stall::keep_oldest(&mut stalls);
        stalls
    }
}
