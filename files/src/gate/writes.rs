//! The writes of a run, from their arrival until their last row is confirmed. The image knows them from then on.
//!
//! Rules 7 to 9. Invariants: the program gets one attempt of a write at most; no cut follows an admission without a row for it.

use super::{Arrival, Step, Verdict};
use quorate::rules::time::Timestamp;
use quorate_sidecar::protocol::{CallId, REQUEST_TTL, RequestId};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

struct Write {
    /// The attempt that is executed.
    first: CallId,
    /// Later attempts, which wait for its row.
    joined: BTreeSet<CallId>,
    /// Its key in [`Writes::awaited`].
    awaited_until: Option<Timestamp>,
}

pub(super) struct Writes {
    settle: Duration,
    /// How far before time zero the image has a row for each write in its files.
    pub(super) complete_for: Duration,
    by_id: BTreeMap<RequestId, Write>,
    /// Of all attempts.
    ids: BTreeMap<CallId, RequestId>,
    /// Those that wait for their admission.
    queue: BTreeMap<CallId, Arrival>,
    /// The running writes for which a cut waits, by the end of that wait.
    awaited: BTreeSet<(Timestamp, CallId)>,
    /// Admitted since the last cut.
    unrecorded: BTreeSet<RequestId>,
}

impl Writes {
    pub(super) fn new(settle: Duration) -> Self {
        Self {
            settle,
            complete_for: REQUEST_TTL,
            by_id: BTreeMap::new(),
            ids: BTreeMap::new(),
            queue: BTreeMap::new(),
            awaited: BTreeSet::new(),
            unrecorded: BTreeSet::new(),
        }
    }

    pub(super) fn arrive(&mut self, step: &mut Step, call: CallId, arrival: Arrival) {
        let id = arrival.attempt.id;
        let complete_for = self.complete_for.saturating_add(step.now.0);
        // This comes first, because the primary's image has a row before it is confirmed.
        if let Some(write) = self.by_id.get_mut(&id) {
            write.joined.insert(call);
            self.ids.insert(call, id);
        } else if arrival.is_recorded {
            step.tell(call, Verdict::Replay);
        } else if arrival.attempt.retry.is_some_and(|retry| !retry.may_execute_within(complete_for)) {
            step.tell(call, Verdict::Unknown);
        } else {
            self.by_id.insert(id, Write { first: call, joined: BTreeSet::new(), awaited_until: None });
            self.ids.insert(call, id);
            self.queue.insert(call, arrival);
        }
    }

    pub(super) fn admit(&mut self, step: &mut Step) {
        let until = step.now.after(self.settle);
        for (call, Arrival { attempt, is_long, .. }) in mem::take(&mut self.queue) {
            if !is_long && let Some(write) = self.by_id.get_mut(&attempt.id) {
                write.awaited_until = Some(until);
                self.awaited.insert((until, call));
            }
            self.unrecorded.insert(attempt.id);
            step.tell(call, Verdict::Admit);
        }
    }

    pub(super) fn withdraw(&mut self, step: &mut Step, call: CallId) {
        let Some(&id) = self.ids.get(&call) else { return };
        if self.by_id.get_mut(&id).is_some_and(|write| write.joined.remove(&call)) {
            self.ids.remove(&call);
            return;
        }
        self.stop_awaiting(call);
        self.queue.remove(&call);
        self.unrecorded.remove(&id);
        self.finish(step, id, Verdict::Retry);
    }

    /// Returns the call's id, unless it is a read.
    pub(super) fn stop_awaiting(&mut self, call: CallId) -> Option<RequestId> {
        let id = *self.ids.get(&call)?;
        if let Some(until) = self.by_id.get_mut(&id)?.awaited_until.take() {
            self.awaited.remove(&(until, call));
        }
        Some(id)
    }

    pub(super) fn have_settled(&self, step: &mut Step) -> bool {
        self.awaited.last().is_none_or(|(until, _)| step.has_reached(*until))
    }

    pub(super) fn take_unrecorded(&mut self) -> impl Iterator<Item = RequestId> + use<> {
        mem::take(&mut self.unrecorded).into_iter()
    }

    /// Forgets a write, and tells the attempts that have joined it.
    pub(super) fn finish(&mut self, step: &mut Step, id: RequestId, verdict: Verdict) {
        let Some(write) = self.by_id.remove(&id) else { return };
        self.ids.remove(&write.first);
        for call in write.joined {
            self.ids.remove(&call);
            step.tell(call, verdict);
        }
    }
}
