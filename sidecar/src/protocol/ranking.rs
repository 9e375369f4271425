//! Compares what the replicas of one takeover have (rules 18 and 20).
//!
//! Invariant: all replicas rank the same accounts alike, or they would hand over to each other for ever. So what a later version of the
//! protocol has added counts only if all have sent it.

use super::{Dissent, Extent, Position, Standing, State, Testimony, doubt::Doubted};
use quorate::rules::epoch::{Epoch, Generation};

/// What a replica has, by its own word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Account {
    pub(super) state: State,
    pub(super) dissent: Option<Dissent>,
    /// `None`: it runs version 1 of the protocol.
    pub(super) standing: Option<Standing>,
}

/// A position without its run, whose order means nothing.
type Reach = Option<(Epoch, u64)>;

fn reach(position: Option<Position>) -> Reach {
    position.map(|position| (position.epoch, position.index))
}

impl Account {
    pub(super) fn testimony(&self) -> Option<Testimony> {
        self.standing?.testimony
    }

    pub(super) fn digest(&self) -> Option<u64> {
        self.testimony()?.digest
    }

    fn doubt(&self) -> Option<Doubted> {
        self.standing?.doubt
    }

    /// Whether its service has yet to say how far its data goes.
    pub(super) fn is_pending(&self) -> bool {
        self.testimony().is_some()
            && self.doubt().is_some_and(|doubt| doubt.extent == Extent::LogEnd && doubt.inspection.is_pending())
    }

    /// Whether its data may go beyond its log.
    pub(super) fn lacks_log(&self) -> bool {
        match self.doubt() {
            Some(doubt) => doubt.extent == Extent::LogEnd,
            None => self.testimony().is_some_and(|own| own.has_lost_log),
        }
    }

    /// The same, and the service does not tell how far.
    pub(super) fn is_unlocated(&self) -> bool {
        self.lacks_log() && self.end().is_none()
    }

    /// Whether it has stored a generation that the database has lost.
    pub(super) fn is_ahead_of(&self, database: Generation) -> bool {
        self.testimony().is_some_and(|testimony| testimony.generation > Some(database))
    }

    /// The position at which its data is known to end.
    pub(super) fn end(&self) -> Option<Position> {
        self.state.position().or_else(|| self.testimony()?.data_end).or_else(|| self.doubt()?.service_position())
    }

    /// How far it is known to have what it may have confirmed.
    pub(super) fn reach(&self) -> Reach {
        match self.doubt() {
            Some(Doubted { log_head, .. }) if self.dissent.is_some() => {
                Some((log_head.epoch, log_head.index.saturating_sub(1)))
            }
            Some(Doubted { extent: Extent::NextWrite, log_head, .. }) => reach(Some(log_head)),
            doubt => reach(self.end().or(doubt.map(|doubt| doubt.log_head))),
        }
    }
}

/// How far a replica's data can be trusted. The best sorts last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trust {
    NoLog,
    /// Its data ends before a confirmed position, as on an older disk.
    Outdated,
    /// Its data may be damaged.
    Damaged,
    /// It has lost its log, and its service tells no position.
    LostLog,
    /// Its log ends before a confirmed position: it has lost its unsynced end, or the disk is an older one.
    ShortLog,
    /// [`Extent::Unconfirmed`].
    Changed,
    /// It may have more writes than its log.
    Ahead,
    Certain,
}

/// The better source sorts last. The fields decide in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// Equal for all that have every write which is known as confirmed.
    class: Trust,
    /// Whatever a current replica lacks was not acknowledged.
    is_current: bool,
    /// Whether it tells where its data ends, and a write quorum does. The others may not even be readable.
    is_in_known_quorum: bool,
    /// `is_seconded` without positions. The length of a log then says little, and whatever a write quorum lacks was not acknowledged.
    is_majority: bool,
    reach: Reach,
    /// Whether a write quorum has its digest.
    is_seconded: bool,
    /// Whether it may have acknowledged writes beyond its `reach`.
    is_open_ended: bool,
    trust: Trust,
}

/// What the accounts of one takeover show together.
pub(super) struct Ranking {
    has_standings: bool,
    pub(super) has_testimonies: bool,
    /// The last position that every in-sync replica must have.
    pub(super) confirmed: Option<Position>,
    /// The digest that a write quorum has, while all replicas are in doubt.
    digest: Option<u64>,
    /// The position of a current in-sync replica. `None` also if the in-sync set may be an outdated one.
    current: Option<Position>,
    /// Whether a write quorum tells where its data ends, so that no later write was acknowledged.
    is_end_known: bool,
    /// Whether a write may ever have been acknowledged.
    pub(super) is_written: bool,
}

impl Ranking {
    /// `others` are out of sync, but may know more than the database.
    pub(super) fn of(in_sync: &[Account], others: &[Account], database: Generation, quorum: usize) -> Self {
        let has_standings = in_sync.iter().all(|account| account.standing.is_some());
        let has_testimonies = in_sync.iter().all(|account| account.testimony().is_some());
        let all = || in_sync.iter().chain(others);
        let confirmed = if has_testimonies {
            all().filter_map(|account| account.testimony()?.acknowledged).max()
        } else {
            in_sync.iter().filter_map(|account| account.standing?.confirmed).max().filter(|_| has_standings)
        };
        let is_database_behind = all().any(|account| account.is_ahead_of(database));
        let current = in_sync
            .iter()
            .filter(|account| !is_database_behind && account.testimony().is_some_and(|own| own.is_current));
        let current = current
            .filter_map(|account| account.state.position())
            .filter(|position| Some(*position) >= confirmed)
            .min();

        let digests = in_sync.iter().filter_map(Account::digest);
        let is_any_certain = in_sync.iter().any(|account| account.state.position().is_some());
        let digest = digests
            .clone()
            .filter(|one| !is_any_certain && digests.clone().filter(|other| other == one).count() >= quorum)
            .max();
        Self {
            has_standings,
            digest,
            has_testimonies,
            confirmed,
            current,
            is_end_known: in_sync
                .iter()
                .filter(|account| account.end().is_some_and(|end| Some(end) >= confirmed))
                .count()
                >= quorum,
            is_written: database != Generation(0) || is_database_behind,
        }
    }

    pub(super) fn trust(&self, account: &Account) -> Trust {
        let testimony = account.testimony().filter(|_| self.has_testimonies);
        let end = if self.has_testimonies { account.end() } else { account.state.position() };
        let doubt = account.doubt().filter(|doubt| self.has_standings && doubt.extent < Extent::Data);
        match (account.state, doubt) {
            (State::Blank, _) if self.is_written && testimony.is_some_and(|own| own.has_lost_log) => Trust::LostLog,
            (State::Blank | State::Inherited(_), _) => Trust::NoLog,
            _ if end.is_some() && end < self.confirmed => Trust::Outdated,
            (State::At(_), _) => Trust::Certain,
            (State::Doubtful(_), None) => Trust::Damaged,
            (State::Doubtful(_), Some(doubt)) if Some(doubt.reached()) < self.confirmed => Trust::ShortLog,
            (State::Doubtful(_), Some(doubt)) if doubt.extent == Extent::Unconfirmed => Trust::Changed,
            (State::Doubtful(_), Some(_)) => Trust::Ahead,
        }
    }

    /// Whether this in-sync replica has all that a current one has, and so needs no witness. Earlier versions take that of every certain one.
    pub(super) fn is_current(&self, account: &Account) -> bool {
        let has_reached = self.current.is_some() && account.state.position() >= self.current;
        self.trust(account) == Trust::Certain && (has_reached || account.testimony().is_none())
    }

    pub(super) fn rank(&self, account: &Account) -> Rank {
        let trust = self.trust(account);
        // Among damaged replicas the kind of the doubt decides: an outvoted primary has the longest log.
        if !self.has_testimonies || trust == Trust::Damaged {
            return Rank {
                class: trust,
                is_current: false,
                is_in_known_quorum: false,
                is_majority: false,
                is_seconded: false,
                reach: None,
                is_open_ended: false,
                trust,
            };
        }
        let is_seconded = trust == Trust::Ahead && self.digest.is_some() && account.digest() == self.digest;
        Rank {
            class: trust.min(Trust::Changed),
            is_current: self.is_current(account),
            is_in_known_quorum: self.is_end_known && !account.is_unlocated(),
            is_majority: is_seconded && account.is_unlocated(),
            reach: account.reach(),
            is_seconded,
            is_open_ended: account.is_unlocated(),
            trust,
        }
    }

    pub(super) fn is_better(&self, account: &Account, other: &Account) -> bool {
        (self.rank(account), account.state) > (self.rank(other), other.state)
    }

    /// Whether this replica counts for a write quorum that goes on with the data of `source`. Equal digests clear each other.
    pub(super) fn vouches(&self, account: &Account, source: &Account) -> bool {
        let agrees = self.has_standings && account.dissent.is_some() && account.dissent == source.dissent;
        let has_lost_log = account.testimony().is_some_and(|own| own.has_lost_log);
        agrees || (self.trust(account) >= Trust::ShortLog && !has_lost_log)
    }

    /// Whether this replica shows that no write beyond `source` was acknowledged. The log of a damaged one can do that, too.
    pub(super) fn is_witness(&self, account: &Account, source: &Account) -> bool {
        let is_damaged = account.doubt().is_some_and(|doubt| doubt.extent == Extent::Data);
        let has_no_later_write = account.testimony().is_some_and(|own| reach(own.last_write) <= source.reach());
        self.trust(account) >= Trust::ShortLog || self.vouches(account, source) || (is_damaged && has_no_later_write)
    }
}
