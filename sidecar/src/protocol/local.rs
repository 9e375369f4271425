//! This node's copy of a repository: its log, and the one thing that its service does to it at a time.

use super::{
    CallId, Claim, Dissent, Doubt, Durable, Effect, Entry, Executed, History, Logged, Position, SnapshotHeader, State,
    Stored, WINDOW, Write, io::Step,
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
    Remove,
    Import {
        ticket: u64,
        position: Position,
        requests_since: Timestamp,
        repository: Option<RepositoryId>,
    },
}

pub(super) struct Local<B> {
    pub(super) name: Storage,
    pub(super) durable: Durable,
    pub(super) history: Option<History>,
    pub(super) task: Option<Task<B>>,
    /// Entries that wait for their replay.
    pending: VecDeque<Entry<B>>,
    /// Whether the last replay did not reach the service.
    pub(super) lacks_service: bool,
    failures: u32,
    retry: Backoff,
    retry_at: Timestamp,
    written_at: Timestamp,
    last_id: u64,
}

impl<B: Clone> Local<B> {
    pub(super) fn open(name: Storage, stored: Stored, seed: u64) -> Self {
        let Stored { mut durable, history, has_intent, has_rebooted } = stored;
        if has_intent || (has_rebooted && durable.is_unsynced) {
            durable.doubt.get_or_insert(Doubt::Uncertain);
        }
        let (task, pending, lacks_service, failures, retry_at, written_at) = Default::default();
        Self {
            name,
            durable,
            history,
            task,
            pending,
            lacks_service,
            failures,
            retry: RETRY,
            retry_at,
            written_at,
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

    /// The log's positions, if the data is what they say.
    pub(super) fn certain(&self) -> Option<&History> {
        self.history.as_ref().filter(|_| self.durable.doubt.is_none())
    }

    /// The position after all entries that have arrived.
    pub(super) fn received(&self) -> Option<Position> {
        let running = if let Some(Task::Replay(entry)) = &self.task { Some(entry) } else { None };
        let head = self.certain()?.head();
        Some(self.pending.back().or(running).map_or(head, |entry| entry.position))
    }

    pub(super) fn is_busy(&self) -> bool {
        self.task.is_some() || !self.pending.is_empty()
    }

    pub(super) fn persist(&mut self, step: &mut Step<B>, change: impl FnOnce(&mut Durable)) {
        change(&mut self.durable);
        step.emit(Effect::Persist(self.durable.clone()));
    }

    /// Stores a later election.
    pub(super) fn fence(&mut self, step: &mut Step<B>, claim: &Claim) {
        self.forget_pending();
        // A restored database issues ids again.
        let was_removed = self.durable.fence.as_ref().is_some_and(|known| known.primary.is_none());
        if was_removed || self.repository() != Some(claim.repository) {
            if let Some(known) = &self.durable.fence {
                // It was not removed, so a restored database may have forgotten it.
                let is_forgotten = !was_removed && known.epoch.era() < claim.epoch.era();
                let reached = self.history.as_ref().map(History::head).or(self.durable.inherited);
                self.persist(step, |durable| durable.inherited = reached.filter(|_| is_forgotten));
                // The service keeps the data, with writes that the next request table lacks.
                self.durable.requests_since = step.now;
            }
            self.discard_log(step);
        }
        self.persist(step, |durable| durable.fence = Some(claim.clone()));
    }

    /// The log goes first, so that no position outlives the data.
    pub(super) fn remove(&mut self, step: &mut Step<B>) {
        self.discard_log(step);
        self.durable.inherited = None;
        self.doubt(step, Doubt::Uncertain);
        self.task = Some(Task::Remove);
        step.emit(Effect::Remove);
    }

    fn discard_log(&mut self, step: &mut Step<B>) {
        if self.history.take().is_some() {
            step.emit(Effect::ResetLog { start: None, snapshot: None });
            (self.durable.recorded, self.durable.dissent) = (None, None);
        }
    }

    pub(super) fn doubt(&mut self, step: &mut Step<B>, doubt: Doubt) {
        self.forget_pending();
        self.persist(step, |durable| durable.doubt = Some(durable.doubt.map_or(doubt, |known| known.min(doubt))));
    }

    /// Declares the data, as it is, to be at this position.
    pub(super) fn reset(
        &mut self,
        step: &mut Step<B>,
        position: Position,
        snapshot: Option<u64>,
        requests_since: Timestamp,
    ) {
        // A crash between these steps must not leave a certain position with the wrong `requests_since`.
        if self.durable.doubt.is_none() {
            self.doubt(step, Doubt::Uncertain);
        }
        step.emit(Effect::ResetLog { start: Some(position), snapshot });
        (self.history, self.durable.dissent, self.durable.inherited) = (Some(History::new(position)), None, None);
        self.persist(step, |durable| (durable.doubt, durable.requests_since) = (None, requests_since));
    }

    /// Queues the entries that continue the log.
    pub(super) fn receive(&mut self, entries: Vec<Entry<B>>) {
        for entry in entries {
            let is_free = matches!(self.task, None | Some(Task::Replay(_)));
            if is_free && self.received() == Some(entry.previous) && (self.pending.len() as u64) < WINDOW {
                self.pending.push_back(entry);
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
        if self.durable.is_unsynced && self.task.is_none() && step.has_reached(self.written_at.after(SYNC_AFTER)) {
            self.persist(step, |durable| durable.is_unsynced = false);
        }
    }

    pub(super) fn execute(&mut self, step: &mut Step<B>, request: B, task: Task<B>) {
        self.mark_unsynced(step);
        step.emit(Effect::LogIntent);
        step.emit(Effect::Execute { request, is_replay: matches!(task, Task::Replay(_)) });
        self.task = Some(task);
    }

    /// Appends an entry, unless the log was given up while the service executed it.
    pub(super) fn log(&mut self, step: &mut Step<B>, entry: Entry<B>) {
        let Some(history) = self.history.as_mut().filter(|history| history.head() == entry.previous) else { return };
        history.push(entry.position);
        self.mark_unsynced(step);
        step.emit(Effect::LogEntry(entry));
    }

    pub(super) fn replayed(&mut self, step: &mut Step<B>, entry: Entry<B>, executed: Executed<B>) {
        let expected = entry.write.as_ref().and_then(|write| write.digest);
        self.lacks_service = matches!(executed, Executed::NotSent);
        match executed {
            Executed::Applied { digest, .. } if Some(digest) == expected => {
                (self.failures, self.retry) = (0, RETRY);
                self.log(step, entry);
            }
            Executed::Applied { response, digest } => self.dissent(step, entry, response, digest),
            Executed::Crashed => self.doubt(step, Doubt::Uncertain),
            Executed::Failed(_) if self.failures >= FAILURES_MAX => self.diverge(step, entry),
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
        self.diverge(step, entry.clone());
        if was_certain {
            let dissent = Dissent { position: entry.position, digest };
            let write = entry.write.map(|write| Logged { response, digest: Some(digest), ..write });
            self.log(step, Entry { previous: entry.previous, position: dissent.own(), write });
            self.persist(step, |durable| durable.dissent = Some(dissent));
        }
    }

    /// Its own response counts from now on.
    pub(super) fn upheld(&mut self, step: &mut Step<B>) {
        self.persist(step, |durable| (durable.doubt, durable.dissent) = (None, None));
    }

    fn diverge(&mut self, step: &mut Step<B>, entry: Entry<B>) {
        self.doubt(step, Doubt::Diverged);
        entry.write.into_iter().for_each(|write| step.emit(Effect::Diverged(write.request)));
    }

    /// Begins an import. Until it has succeeded, the data is the old or the new one.
    pub(super) fn import(&mut self, step: &mut Step<B>, ticket: u64, header: SnapshotHeader) {
        self.durable.dissent = None;
        self.doubt(step, Doubt::Uncertain);
        let requests_since = Timestamp(step.now.0.saturating_sub(header.requests_for));
        self.task =
            Some(Task::Import { ticket, position: header.position, requests_since, repository: self.repository() });
        step.emit(Effect::Import(ticket));
    }

    pub(super) fn imported(&mut self, step: &mut Step<B>, has_succeeded: bool) {
        let running = self.task.take_if(|task| matches!(task, Task::Import { .. }));
        let Some(Task::Import { ticket, position, requests_since, repository }) = running else { return };
        if has_succeeded && repository == self.repository() {
            self.reset(step, position, Some(ticket), requests_since);
        } else {
            step.emit(Effect::DropSnapshot(ticket));
        }
    }

    pub(super) fn trim(&mut self, step: &mut Step<B>, index: u64) {
        if let Some(start) = self.history.as_mut().and_then(|history| history.trim(index)) {
            step.emit(Effect::TrimLog(start));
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
