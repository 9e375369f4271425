//! This node's copy of a repository: its log, and the one thing that its service does to it at a time.
//!
//! Rules 1, 3, 10, 14, 15 and 17. Invariants: only a certain replica replays; a crash during a write or an import leaves a doubt; nothing
//! changes the data beside a handler that may still run.

mod evidence;
mod replacing;

use super::{
    Action, Applied, CallId, Claim, Context, Dissent, Doubt, Durable, Effect, Entry, Executed, Execution, Extent,
    History, Logged, Position, Provenance, Purpose, Risk, State, Stored, Survivor, WINDOW, Write,
    doubt::{ANY_RESPONSE, Doubted, Inspection},
    io::Step,
};
use quorate::rules::{
    backoff::Backoff,
    ids::{RepositoryId, Storage},
    time::Timestamp,
};
use std::{collections::VecDeque, time::Duration};

/// The time without a write after which the log is synced, so that a reboot costs no import.
const SYNC_AFTER: Duration = Duration::from_secs(1);
/// The pauses before an entry is executed again.
const RETRY: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// How often an entry may fail before the replica counts as diverged: for about five seconds.
const FAILURES_MAX: u32 = 12;

/// Work that must end before other work begins, whatever happens to the role meanwhile.
pub(super) enum Task<B> {
    /// The primary looks in the request table for this write.
    Find(CallId),
    /// The primary executes a write. `call` is `None` once nobody waits for it.
    Write {
        call: Option<CallId>,
        write: Write<B>,
        previous: Position,
        position: Position,
        began: Timestamp,
    },
    Replay(Entry<B>),
    /// Until its first byte.
    Export(CallId),
    /// An export is kept, before the import or the deletion with this ticket.
    Keep(u64, Risk),
    Digest,
    Remove,
    Import {
        ticket: u64,
        position: Position,
        survivor: Box<Survivor>,
        requests_since: Timestamp,
        repository: Option<RepositoryId>,
    },
}

pub(super) struct Local<B> {
    pub(super) name: Storage,
    /// As last persisted, plus the doubt that a crash has left.
    pub(super) durable: Durable,
    /// Persisted with `durable`. Its positions also move with each entry.
    pub(super) provenance: Provenance,
    /// The positions in the log. `None`: the replica is blank.
    pub(super) history: Option<History>,
    /// What the driver or the service works on. Nothing else touches the data meanwhile.
    pub(super) task: Option<Task<B>>,

    /// The extent of its doubt. Without a doubt: of the one that a crash would leave during a restore.
    extent: Option<Extent>,
    /// When this process first saw the doubt.
    pub(super) doubted_at: Option<Timestamp>,
    /// The question for the service's position, which follows each crash and each lost log.
    pub(super) inspection: Inspection,
    /// The result of [`Action::Digest`], until the data may change. `None`: it was not asked for.
    pub(super) digest: Option<Option<u64>>,
    /// The last position that is known to be confirmed. Never after the end of the log.
    confirmed: Option<Position>,
    /// The latest writes after `provenance.acknowledged`, the oldest first.
    unconfirmed_writes: VecDeque<Position>,

    /// For [`Survivor::is_unverified`]. Set by a takeover, until all hosts are in sync or the task ends.
    pub(super) is_unverified: bool,

    /// Whether the driver carries out the actions beyond version 1, such as [`Action::Inspect`].
    pub(super) is_inspected: bool,
    /// [`Context::has_lost_log`].
    pub(super) has_lost_log: bool,
    /// [`Context::is_built_in`].
    pub(super) is_built_in: bool,
    /// As last [set](super::Replica::set_continuity).
    pub(super) continuity: u64,
    pub(super) purpose: fn(&B) -> Purpose,

    /// Entries that wait for their replay. They continue the log, and are at most [`WINDOW`].
    pending: VecDeque<Entry<B>>,
    /// Whether the last replay did not reach the service.
    pub(super) lacks_service: bool,
    /// How often the service has rejected the first pending entry. At most [`FAILURES_MAX`].
    failures: u32,
    /// The pause after the next failed replay, and the end of the present one.
    retry: Backoff,
    retry_at: Timestamp,
    /// The time of the last record in the log.
    written_at: Timestamp,
    /// The last result of [`Local::new_id`]. It starts at random.
    last_id: u64,
}

/// Whether a log that has this position can go on to `target`, or is there.
fn may_lead_to(position: Position, target: Position) -> bool {
    position == target || (position.index < target.index && position.epoch <= target.epoch)
}

impl Stored {
    /// What the end of the last process has put in doubt.
    pub(crate) fn extent_of_crash(&self) -> Option<Extent> {
        let Stored { durable, has_intent, has_rebooted, .. } = self;
        match *has_rebooted && durable.is_unsynced {
            true => Some(Extent::LogEnd),
            false => has_intent.then_some(Extent::NextWrite),
        }
    }
}

impl<B: Clone> Local<B> {
    pub(super) fn open(name: Storage, stored: Stored, context: Option<Context<B>>, seed: u64) -> Self {
        let is_inspected = context.is_some();
        let context = context.unwrap_or(Context::new(|_| Purpose::Write));
        let provenance = evidence::recover(&stored, &context);
        let of_crash = stored.extent_of_crash();
        let Stored { mut durable, history, .. } = stored;

        // Version 1 did not store what its doubts were about.
        let mut extent = context.extent.or(durable.doubt.map(|_| Extent::Data));
        if of_crash.is_some() {
            durable.doubt.get_or_insert(Doubt::Uncertain);
            extent = extent.max(of_crash);
        }
        let needs_inspection = is_inspected && (durable.doubt.is_some() || provenance.has_lost_log);
        Self {
            name,
            inspection: if needs_inspection { Inspection::Due } else { Inspection::None },
            unconfirmed_writes: provenance.last_write.into_iter().collect(),
            durable,
            provenance,
            history,
            task: None,
            extent,
            doubted_at: None,
            digest: None,
            is_unverified: false,
            is_inspected,
            confirmed: context.confirmed,
            has_lost_log: context.has_lost_log,
            is_built_in: context.is_built_in,
            continuity: seed,
            purpose: context.purpose,
            pending: VecDeque::new(),
            lacks_service: false,
            failures: 0,
            retry: RETRY,
            retry_at: Timestamp::default(),
            written_at: Timestamp::default(),
            last_id: seed,
        }
    }

    /// A number that no other call of this function returns, in any process.
    pub(super) fn new_id(&mut self) -> u64 {
        self.last_id = self.last_id.wrapping_add(1);
        self.last_id
    }

    pub(super) fn state(&self) -> State {
        match (&self.history, self.durable.doubt) {
            (None, _) => self.durable.inherited.map_or(State::Blank, State::Inherited),
            (Some(_), Some(doubt)) => State::Doubtful(doubt),
            (Some(history), None) => State::At(history.head()),
        }
    }

    fn doubted(&self) -> Option<Doubted> {
        let extent = self.durable.doubt.and(self.extent)?;
        Some(Doubted { extent, log_head: self.history.as_ref()?.head(), inspection: self.inspection })
    }

    pub(super) fn execution(&self) -> Option<Execution> {
        match &self.task {
            Some(Task::Write { position, .. }) => Some(Execution { position: *position, expected: None }),
            Some(Task::Replay(entry)) => Some(Execution::of(entry)),
            _ => None,
        }
    }

    /// The log's positions, if the data is what they say.
    pub(super) fn certain(&self) -> Option<&History> {
        self.history.as_ref().filter(|_| self.durable.doubt.is_none())
    }

    /// The position after all entries that have arrived.
    pub(super) fn received(&self) -> Option<Position> {
        if let Some(doubted) = self.doubted() {
            return doubted.service_position().map(|_| doubted.log_head);
        }
        let running = if let Some(Task::Replay(entry)) = &self.task { Some(entry) } else { None };
        let head = self.certain()?.head();
        Some(self.pending.back().or(running).map_or(head, |entry| entry.position))
    }

    pub(super) fn is_busy(&self) -> bool {
        self.task.is_some() || !self.pending.is_empty()
    }

    /// Whether the data may be replaced now.
    pub(super) fn is_still(&self) -> bool {
        self.task.is_none() && !self.inspection.is_pending()
    }

    pub(super) fn persist(&mut self, step: &mut Step<B>, change: impl FnOnce(&mut Durable)) {
        change(&mut self.durable);
        step.act(Action::SetExtent(self.extent));
        step.act(Action::SetProvenance(Box::new(self.provenance.clone())));
        step.emit(Effect::Persist(self.durable.clone()));
    }

    /// Whether a restored database has brought back a repository that was erased here. Served empty, it would replace the data of a
    /// later one at its path.
    pub(super) fn has_erased(&self, claim: &Claim) -> bool {
        let is_its_removal = |known: &Claim| {
            known.primary.is_none() && known.repository == claim.repository && known.epoch.era() < claim.epoch.era()
        };
        self.history.is_none()
            && self.durable.doubt.is_some()
            && self.durable.fence.as_ref().is_some_and(is_its_removal)
    }

    /// Stores a later election.
    pub(super) fn fence(&mut self, step: &mut Step<B>, claim: &Claim) {
        self.forget_pending();
        if self.has_lost_log && self.durable.fence.is_none() {
            self.provenance.has_lost_log = true;
            self.inspection = Inspection::Due;
            // The log that it has lost may have said so.
            if claim.primary.as_ref() == Some(&self.name) {
                self.durable.led = Some(claim.epoch);
            }
        }
        // A restored database issues ids again.
        let was_removed = self.durable.fence.as_ref().is_some_and(|known| known.primary.is_none());
        if was_removed || self.repository() != Some(claim.repository) {
            if let Some(known) = &self.durable.fence {
                // It was not removed, so a restored database may have forgotten it.
                let is_forgotten = !was_removed && known.epoch.era() < claim.epoch.era();
                let reached = self.history.as_ref().map(History::head).or(self.durable.inherited);
                self.bequeath(is_forgotten);
                self.persist(step, |durable| durable.inherited = reached.filter(|_| is_forgotten));
                // The service keeps the data, with writes that the next request table lacks.
                self.durable.requests_since = step.now;
            }
            self.discard_log(step);
        }
        self.persist(step, |durable| durable.fence = Some(claim.clone()));
    }

    pub(super) fn doubt(&mut self, step: &mut Step<B>, doubt: Doubt, extent: Extent) {
        self.forget_pending();
        self.digest = None;
        self.extent = self.extent.max(Some(if self.history.is_some() { extent } else { Extent::Data }));
        self.persist(step, |durable| durable.doubt = Some(durable.doubt.map_or(doubt, |known| known.min(doubt))));
    }

    /// A call has ended without an outcome.
    pub(super) fn crashed(&mut self, step: &mut Step<B>) {
        self.doubt(step, Doubt::Uncertain, Extent::NextWrite);
        if self.is_inspected {
            self.inspection = Inspection::Due;
        }
    }

    pub(super) fn inspected(&mut self, step: &mut Step<B>, applied: Option<Applied>) {
        self.inspection = Inspection::None;
        let Some(applied) = applied else { return };
        let Some(doubted) = self.doubted() else { return self.adopt(step, applied.stored) };
        if doubted.extent > Extent::LogEnd {
            // An operator may have put the service's data back.
            self.provenance.data_end.take_if(|_| applied.stored >= applied.logged);
        } else if let Some(position) = applied.loss() {
            self.lost_writes(step, position);
        } else if applied.stored.is_none() && applied.logged.is_some() {
            // Positions may be new to the service, or its data is gone.
            self.doubt(step, Doubt::Uncertain, Extent::Data);
        } else if let Some(position) = applied.position(doubted.log_head) {
            self.inspection = Inspection::Found(position);
            if position != doubted.log_head {
                // So far only the intent may show the doubt, and the next entry ends that.
                self.persist(step, |_| {});
            }
        }
    }

    /// Asks the service for its position, and ends the doubt once the log is there.
    pub(super) fn resolve_doubt(&mut self, step: &mut Step<B>) {
        self.doubted_at = self.durable.doubt.map(|_| self.doubted_at.unwrap_or(step.now));
        if self.inspection == Inspection::Due && self.task.is_none() {
            self.inspection = Inspection::Running;
            step.act(Action::Inspect);
        }

        let Some(doubted) = self.doubted().filter(|doubted| doubted.service_position() == Some(doubted.log_head))
        else {
            return;
        };
        // Entries that changed no data may be lost behind that position, with the errors that clients got. A primary would write
        // their positions again, and execute their delayed attempts.
        if doubted.extent == Extent::LogEnd {
            if self.durable.fence.as_ref().is_some_and(|claim| self.durable.led >= Some(claim.epoch)) {
                return;
            }
            self.durable.requests_since = step.now;
        }
        step.emit(Effect::DropIntent);
        self.end_doubt(step);
    }

    /// Its log counts from now on, with its own response if it has dissented.
    pub(super) fn end_doubt(&mut self, step: &mut Step<B>) {
        // What the log has lost cannot show that the service has lost nothing.
        if self.extent > Some(Extent::NextWrite) {
            self.provenance.checked_in = None;
        }
        self.provenance.is_disputing = false;
        self.digest = None;
        self.extent = None;
        self.inspection = Inspection::None;
        self.persist(step, |durable| (durable.doubt, durable.dissent) = (None, None));
    }

    /// Queues the entries that continue the log. Those that the service has applied already are only logged.
    pub(super) fn receive(&mut self, step: &mut Step<B>, entries: Vec<Entry<B>>) {
        for entry in entries {
            let is_free = matches!(self.task, None | Some(Task::Replay(_)));
            let is_next = self.received() == Some(entry.previous);
            if !is_free || !is_next || self.pending.len() as u64 >= WINDOW {
                continue;
            }
            match self.doubted().and_then(Doubted::service_position) {
                None => self.pending.push_back(entry),
                Some(applied) if may_lead_to(entry.position, applied) => {
                    self.log(step, entry);
                    self.resolve_doubt(step);
                }
                Some(_) => {}
            }
        }
    }

    pub(super) fn replay(&mut self, step: &mut Step<B>) {
        while self.task.is_none() && !self.pending.is_empty() && step.has_reached(self.retry_at) {
            let Some(entry) = self.pending.pop_front() else { break };
            match entry.write.as_ref().filter(|write| write.digest.is_some()) {
                Some(write) => self.execute(step, write.request.clone(), Task::Replay(entry.clone())),
                None => self.log(step, entry),
            }
        }
    }

    /// Syncs the log after a pause.
    pub(super) fn sync(&mut self, step: &mut Step<B>) {
        // A restore has ended.
        if self.task.is_none() && self.durable.doubt.is_none() && self.extent.take().is_some() {
            self.persist(step, |_| {});
        }
        if self.durable.is_unsynced && self.task.is_none() && step.has_reached(self.written_at.after(SYNC_AFTER)) {
            self.persist(step, |durable| durable.is_unsynced = false);
        }
    }

    pub(super) fn execute(&mut self, step: &mut Step<B>, request: B, task: Task<B>) {
        if (self.purpose)(&request) == Purpose::Restore {
            // The service's position does not show whether a restore was applied.
            self.extent = Some(Extent::Unconfirmed);
            // The backup may be that of another repository, with writes that this request table lacks.
            self.durable.requests_since = step.now;
            self.persist(step, |durable| durable.is_unsynced = true);
        }
        self.mark_unsynced(step);
        self.digest = None;
        step.emit(Effect::LogIntent);
        step.emit(Effect::Execute { request, is_replay: matches!(task, Task::Replay(_)) });
        self.task = Some(task);
    }

    /// Appends an entry, unless the log was given up while the service executed it.
    pub(super) fn log(&mut self, step: &mut Step<B>, entry: Entry<B>) {
        let Some(history) = self.history.as_mut().filter(|history| history.head() == entry.previous) else { return };
        assert!(
            entry.position.index == entry.previous.index + 1 && entry.position.epoch >= entry.previous.epoch,
            "positions grow along a log"
        );
        history.push(entry.position);
        self.mark_unsynced(step);
        self.note_entry(step, &entry);
        step.emit(Effect::LogEntry(entry));
    }

    pub(super) fn replayed(&mut self, step: &mut Step<B>, entry: Entry<B>, executed: Executed<B>) {
        let expected = Execution::of(&entry).expected;
        self.lacks_service = matches!(executed, Executed::NotSent);
        match executed {
            Executed::Applied { digest, .. } if Some(digest) == expected || expected == Some(ANY_RESPONSE) => {
                (self.failures, self.retry) = (0, RETRY);
                self.log(step, entry);
            }
            Executed::Applied { response, digest } => self.dissent(step, entry, response, digest),
            Executed::Crashed => self.crashed(step),
            Executed::Failed(_) if self.failures >= FAILURES_MAX => self.diverge(step, entry, Extent::Data),
            Executed::Failed(_) | Executed::NotSent => {
                step.emit(Effect::DropIntent);
                self.failures += u32::from(matches!(executed, Executed::Failed(_)));
                self.retry_at = step.now.after(self.retry.pause());
                if self.state() == State::At(entry.previous) {
                    self.pending.push_front(entry);
                }
            }
        }
    }

    /// Logs its own response under a position of its own. If it outvotes the primary, retries get that response.
    fn dissent(&mut self, step: &mut Step<B>, entry: Entry<B>, response: B, digest: u64) {
        let was_certain = self.state() == State::At(entry.previous);
        let purpose = entry.write.as_ref().map(|write| (self.purpose)(&write.request));
        let extent = if purpose == Some(Purpose::Verification) { Extent::Data } else { Extent::Unconfirmed };
        self.diverge(step, entry.clone(), extent);
        if was_certain {
            let dissent = Dissent { position: entry.position, digest };
            let write = entry.write.map(|write| match purpose {
                // The client's response is the ambiguous status, whichever side wins.
                Some(Purpose::Settlement) => Logged { digest: Some(digest), ..write },
                _ => Logged { response, digest: Some(digest), ..write },
            });
            self.log(step, Entry { previous: entry.previous, position: dissent.own(), write });
            self.persist(step, |durable| durable.dissent = Some(dissent));
        }
    }

    fn diverge(&mut self, step: &mut Step<B>, entry: Entry<B>, extent: Extent) {
        // A settlement differs only by a write that has failed.
        self.provenance.is_disputing =
            entry.write.as_ref().is_some_and(|write| (self.purpose)(&write.request) != Purpose::Settlement);
        self.doubt(step, Doubt::Diverged, extent);
        entry.write.into_iter().for_each(|write| step.emit(Effect::Diverged(write.request)));
    }

    pub(super) fn assert_invariants(&self) {
        let is_in_doubt = self.durable.doubt.is_some();
        assert!(!is_in_doubt || self.extent.is_some(), "a doubt has an extent");
        assert!(is_in_doubt || self.durable.dissent.is_none(), "a replica that dissents is in doubt");
        assert!(self.pending.is_empty() || self.certain().is_some(), "only a certain replica replays");
        assert!(self.confirmed <= self.history.as_ref().map(History::head), "the log has its confirmed position");
        match self.task {
            Some(Task::Write { .. } | Task::Replay(_)) => {
                assert!(self.durable.is_unsynced, "a reboot during a write leaves a doubt");
                assert!(!self.inspection.is_pending(), "no write runs beside an earlier handler");
            }
            Some(Task::Import { .. } | Task::Remove) => {
                assert!(is_in_doubt && self.extent >= Some(Extent::Unconfirmed), "no position outlives its data");
                assert!(!self.inspection.is_pending(), "no data is replaced beside an earlier handler");
            }
            Some(Task::Find(_) | Task::Export(_) | Task::Keep(..) | Task::Digest) | None => {}
        }
    }

    fn repository(&self) -> Option<RepositoryId> {
        self.durable.fence.as_ref().map(|claim| claim.repository)
    }

    fn forget_pending(&mut self) {
        self.pending.clear();
        self.lacks_service = false;
        (self.failures, self.retry, self.retry_at) = (0, RETRY, Timestamp::default());
    }

    /// Precedes each log record, so that a replica knows after a reboot that records may be missing.
    fn mark_unsynced(&mut self, step: &mut Step<B>) {
        self.written_at = step.now;
        if !self.durable.is_unsynced {
            self.persist(step, |durable| durable.is_unsynced = true);
        }
    }
}
