//! What ends a log: an import, a deletion or a new history (rules 11, 14 and 19).
//!
//! Invariant: a crash between any two effects leaves a doubt, so no position outlives its data.

use super::{Local, Task};
use crate::protocol::{
    Action, Doubt, Effect, Extent, History, Kept, Position, Provenance, Risk, SnapshotHeader, Survivor,
    io::Step,
    provenance::Ancestry,
    replacement::{Doomed, risk},
};
use quorate::rules::time::Timestamp;

impl<B: Clone> Local<B> {
    /// What an import or a deletion would destroy. `None`: nothing that may have an acknowledged write.
    pub(in crate::protocol) fn doomed(&self) -> Option<Doomed> {
        let Provenance { last_write, acknowledged, has_lost_log, is_disputing, is_kept, .. } = self.provenance;
        let has_data = self.history.is_some() || self.durable.inherited.is_some() || has_lost_log;
        if !has_data || is_kept || !self.is_inspected {
            return None;
        }
        let acknowledged = if has_lost_log { last_write } else { acknowledged };
        // The log of damaged data still says which writes that has had.
        let last_write = self.last_write_of_data().or(last_write.filter(|_| self.extent == Some(Extent::Data)));
        Some(Doomed { acknowledged, last_write, is_disputing, has_result: self.durable.dissent.is_some() })
    }

    /// `None`: the data may have writes of which neither the log nor the service tells.
    fn last_write_of_data(&self) -> Option<Position> {
        let logged = self.provenance.last_write;
        match self.doubted() {
            None => logged.filter(|_| self.durable.doubt.is_none()),
            Some(_) if self.provenance.has_lost_log && self.is_built_in => logged,
            Some(doubted) if doubted.service_position() == Some(doubted.log_head) => logged,
            Some(doubted) => doubted.service_position().or(self.provenance.data_end),
        }
    }

    /// Returns whether the data may go. If not, it begins to keep a copy.
    pub(in crate::protocol) fn try_release(&mut self, step: &mut Step<B>, ticket: u64, survivor: &Survivor) -> bool {
        let Some(risk) = self.doomed().and_then(|doomed| risk(doomed, survivor)) else { return true };
        self.forget_pending();
        self.task = Some(Task::Keep(ticket, risk));
        step.act(Action::Keep(ticket, risk));
        false
    }

    /// Returns the ticket for which the copy was to be kept, and whether the data may go under it.
    pub(in crate::protocol) fn kept(&mut self, step: &mut Step<B>, kept: Kept) -> Option<(u64, bool)> {
        let Some(Task::Keep(ticket, risk)) = self.task else { return None };
        self.task = None;
        if kept == Kept::Stored && risk != Risk::Unverified {
            self.provenance.is_kept = true;
            self.persist(step, |_| {});
        }
        Some((ticket, risk.is_covered_by(kept)))
    }

    /// Begins an import. Until it has succeeded, the data is the old or the new one.
    pub(in crate::protocol) fn import(
        &mut self,
        step: &mut Step<B>,
        ticket: u64,
        header: SnapshotHeader,
        survivor: Box<Survivor>,
    ) {
        self.durable.dissent = None;
        self.doubt(step, Doubt::Uncertain, Extent::Unconfirmed);
        let requests_since = Timestamp(step.now.0.saturating_sub(header.requests_for));
        self.task = Some(Task::Import {
            ticket,
            position: header.position,
            survivor,
            requests_since,
            repository: self.repository(),
        });
        step.emit(Effect::Import(ticket));
    }

    pub(in crate::protocol) fn imported(&mut self, step: &mut Step<B>, has_succeeded: bool) {
        let running = self.task.take_if(|task| matches!(task, Task::Import { .. }));
        let Some(Task::Import { ticket, position, survivor, requests_since, repository }) = running else { return };
        if has_succeeded && repository == self.repository() {
            self.reset(step, position, Some(ticket), requests_since, *survivor);
        } else {
            step.emit(Effect::DropSnapshot(ticket));
            self.crashed(step);
        }
    }

    /// Declares the data, as it is, to be at this new position.
    pub(in crate::protocol) fn begin_history(
        &mut self,
        step: &mut Step<B>,
        start: Position,
        requests_since: Timestamp,
    ) {
        let Provenance { mut ancestry, acknowledged, data_end, is_unproven, has_lost_log, .. } =
            self.provenance.clone();
        let known_write = self.last_write_of_data();
        match &self.history {
            None if has_lost_log => ancestry = Ancestry::from(start),
            None => {}
            Some(_) if self.extent == Some(Extent::Data) && (data_end.is_some() || !self.is_built_in) => {
                ancestry.disown()
            }
            Some(history) => ancestry.add_log(history),
        }
        if let Some(write) = known_write {
            ancestry.add(write);
        }
        let last_write = known_write.or(Some(start));
        let acknowledged = acknowledged.filter(|write| ancestry.includes(*write));
        self.reset(
            step,
            start,
            None,
            requests_since,
            Survivor { ancestry, last_write, acknowledged, is_unproven, is_unverified: false },
        );
    }

    /// Begins an empty log for this data.
    fn reset(
        &mut self,
        step: &mut Step<B>,
        position: Position,
        snapshot: Option<u64>,
        requests_since: Timestamp,
        data: Survivor,
    ) {
        // A crash between these steps must not leave a position that counts, with the wrong `requests_since`.
        if self.durable.doubt.is_none() || self.extent < Some(Extent::Unconfirmed) {
            self.doubt(step, Doubt::Uncertain, Extent::Unconfirmed);
        }
        step.emit(Effect::ResetLog { start: Some(position), snapshot });

        let Survivor { ancestry, last_write, acknowledged, is_unproven, .. } = data;
        self.provenance = Provenance { ancestry, last_write, acknowledged, is_unproven, ..Provenance::default() };
        self.unconfirmed_writes = last_write.into_iter().collect();
        self.history = Some(History::new(position));
        self.confirmed = None;
        self.durable.inherited = None;
        self.durable.requests_since = requests_since;
        self.end_doubt(step);
    }

    /// The log goes first, so that no position outlives the data.
    pub(in crate::protocol) fn remove(&mut self, step: &mut Step<B>) {
        self.discard_log(step);
        self.durable.inherited = None;
        self.provenance = Provenance::default();
        self.doubt(step, Doubt::Uncertain, Extent::Data);
        self.task = Some(Task::Remove);
        step.emit(Effect::Remove);
    }

    pub(super) fn discard_log(&mut self, step: &mut Step<B>) {
        if self.history.take().is_some() {
            step.emit(Effect::ResetLog { start: None, snapshot: None });
            (self.durable.recorded, self.durable.dissent) = (None, None);
            self.confirmed = None;
        }
    }
}
