//! Keeps the [`Provenance`] in step with the log and the service, and tells other replicas of it (rules 20 and 21).

use super::{Local, Task};
use crate::protocol::{
    Action, Claim, Context, Doubt, Effect, Entry, Extent, History, Position, Provenance, Purpose, Standing, Stored,
    Survivor, Testimony, WINDOW, io::Step, provenance::Ancestry, ranking::Account, tenancy::FIRST_CONTINUITY,
};

/// The stored provenance, with what the log has gained since.
pub(super) fn recover<B>(stored: &Stored, context: &Context<B>) -> Provenance {
    let Stored { durable, history, .. } = stored;
    let head = history.as_ref().map(History::head).or(durable.inherited);
    let mut provenance = context.provenance.clone().unwrap_or_else(|| {
        let last_write = context.last_write.or(head);
        Provenance {
            ancestry: history.as_ref().map(History::start).or(head).map(Ancestry::from).unwrap_or_default(),
            last_write,
            acknowledged: context.confirmed.min(last_write),
            checked_in: head.map(|_| FIRST_CONTINUITY),
            has_lost_log: context.has_lost_log && durable.fence.is_some() && head.is_none() && durable.doubt.is_none(),
            ..Provenance::default()
        }
    });
    provenance.last_write = provenance.last_write.max(context.last_write).min(head);
    provenance.acknowledged = provenance.acknowledged.max(context.acknowledged).min(provenance.last_write);
    provenance
}

impl<B: Clone> Local<B> {
    pub(in crate::protocol) fn standing(&self) -> Standing {
        let Provenance { last_write, acknowledged, data_end, is_unproven, is_disputing, .. } = self.provenance;
        let testimony = Testimony {
            last_write,
            acknowledged,
            data_end,
            digest: self.digest.flatten(),
            generation: self.durable.recorded.map(|(_, generation)| generation),
            is_current: self.is_current(),
            is_unproven,
            // A built-in service knows by itself how far its data goes, and whether it is intact.
            has_lost_log: self.provenance.has_lost_log && !self.is_built_in,
            is_disputing,
        };
        Standing { confirmed: self.confirmed, doubt: self.doubted(), testimony: Some(testimony) }
    }

    pub(in crate::protocol) fn survivor(&self) -> Option<Survivor> {
        let Provenance { last_write, acknowledged, is_unproven, .. } = self.provenance;
        let mut ancestry = self.provenance.ancestry.clone();
        ancestry.add_log(self.certain()?);
        Some(Survivor {
            ancestry,
            last_write,
            acknowledged,
            is_unproven: is_unproven || !self.is_current(),
            is_unverified: self.is_unverified,
        })
    }

    pub(in crate::protocol) fn account(&self) -> Account {
        Account {
            state: self.state(),
            dissent: self.durable.dissent,
            standing: self.is_inspected.then(|| self.standing()),
        }
    }

    /// Has the service compute its digest, unless it has done so.
    pub(in crate::protocol) fn request_digest(&mut self, step: &mut Step<B>) {
        if self.is_inspected && self.digest.is_none() && self.is_still() && !self.is_busy() {
            self.task = Some(Task::Digest);
            step.act(Action::Digest);
        }
    }

    pub(in crate::protocol) fn digested(&mut self, digest: Option<u64>) {
        if self.task.take_if(|task| matches!(task, Task::Digest)).is_some() {
            self.digest = Some(digest);
        }
    }

    fn is_current(&self) -> bool {
        self.certain().is_some() && self.provenance.checked_in == Some(self.continuity)
    }

    /// Precedes the entry's record.
    pub(super) fn note_entry(&mut self, step: &mut Step<B>, entry: &Entry<B>) {
        let applied = entry.write.as_ref().filter(|write| write.digest.is_some());
        let Some(purpose @ (Purpose::Write | Purpose::Restore)) = applied.map(|write| (self.purpose)(&write.request))
        else {
            return;
        };
        if std::mem::take(&mut self.provenance.is_kept) {
            self.persist(step, |_| {});
        }
        if purpose == Purpose::Restore {
            self.provenance.waive_before(entry.position);
        }
        self.provenance.last_write = Some(entry.position);
        if self.unconfirmed_writes.len() as u64 >= WINDOW {
            self.unconfirmed_writes.pop_front();
        }
        self.unconfirmed_writes.push_back(entry.position);
    }

    /// All in-sync replicas have this position of the log.
    pub(in crate::protocol) fn confirm(&mut self, step: &mut Step<B>, position: Option<Position>) {
        self.confirmed = self.confirmed.max(position);
        let before = self.provenance.acknowledged;
        while let Some(write) = self.unconfirmed_writes.pop_front_if(|write| Some(*write) <= position) {
            self.provenance.acknowledged = before.max(Some(write));
        }
        if self.provenance.acknowledged != before {
            self.persist_soon(step);
        }
    }

    /// The replica has all that a serving primary has confirmed, so as much is proven of its data as of the primary's.
    pub(in crate::protocol) fn note_checked(&mut self, step: &mut Step<B>, is_unproven: bool) {
        if self.provenance.checked_in != Some(self.continuity) || self.provenance.is_unproven != is_unproven {
            self.provenance.checked_in = Some(self.continuity);
            self.provenance.is_unproven = is_unproven;
            if is_unproven { self.persist(step, |_| {}) } else { self.persist_soon(step) }
        }
    }

    /// Leaves the provenance to the next sync of the log, if one is due.
    fn persist_soon(&mut self, step: &mut Step<B>) {
        if self.is_inspected && !self.durable.is_unsynced {
            self.persist(step, |_| {});
        }
    }

    pub(in crate::protocol) fn lost_writes(&mut self, step: &mut Step<B>, data_end: Position) {
        self.provenance.data_end = Some(data_end);
        self.distrust(step);
    }

    pub(in crate::protocol) fn distrust(&mut self, step: &mut Step<B>) {
        self.durable.dissent = None;
        self.provenance.is_disputing = false;
        self.doubt(step, Doubt::Diverged, Extent::Data);
    }

    /// Begins a log at the service's position, in place of a lost one. The replica can then be compared with others. It does not replay,
    /// because the lost log may have had a doubt.
    pub(super) fn adopt(&mut self, step: &mut Step<B>, stored: Option<Position>) {
        let is_lost = self.provenance.has_lost_log && self.history.is_none() && self.extent < Some(Extent::Data);
        let epoch = self.durable.fence.as_ref().filter(|claim| claim.primary.is_some()).map(|claim| claim.epoch);
        let Some(position) = stored.filter(|position| is_lost && Some(position.epoch) <= epoch) else { return };

        self.provenance.ancestry = Ancestry::from(position);
        self.provenance.last_write = Some(position);
        self.history = Some(History::new(position));
        self.doubt(step, Doubt::Uncertain, Extent::Unconfirmed);
        step.emit(Effect::ResetLog { start: Some(position), snapshot: None });
    }

    /// The path passes to another repository. Its writes stay acknowledged only if the database has forgotten the former one.
    pub(super) fn bequeath(&mut self, is_forgotten: bool) {
        self.unconfirmed_writes.clear();
        if !is_forgotten {
            self.provenance = Provenance::default();
        } else if let Some(history) = &self.history {
            self.provenance.ancestry.add_log(history);
        }
    }

    pub(in crate::protocol) fn accept_loss(&mut self, step: &mut Step<B>, claim: &Claim) {
        self.provenance.waive_before(Position { epoch: claim.epoch, index: 0, run: 0 });
        self.persist(step, |_| {});
    }

    /// Whether an operator has chosen this data since its last entry.
    pub(in crate::protocol) fn is_accepted(&self) -> bool {
        self.provenance.ancestry.horizon > self.history.as_ref().map(History::head).or(self.provenance.last_write)
    }

    pub(in crate::protocol) fn trim(&mut self, step: &mut Step<B>, index: u64) {
        let Some(history) = &mut self.history else { return };
        let before = history.clone();
        let Some(start) = history.trim(index) else { return };
        if start.run != before.start().run && self.is_inspected {
            self.provenance.ancestry.add_log(&before);
            self.persist(step, |_| {});
        }
        step.emit(Effect::TrimLog(start));
    }
}
