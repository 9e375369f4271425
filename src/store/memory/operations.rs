//! Planned changes by operators.

use super::{MemoryStore, state::State};
use crate::rules::{
    ids::{NodeId, SupervisorName},
    inspection::{DEMAND_TTL, Stall, WriteDemands},
    labels::{ClusterLabels, LabelChange},
    quorum::WriteQuorum,
    time::{Age, DatabaseTime, micros},
};
use crate::store::{
    Answer, Change, ChangeKind, ClusterEvent, EventKind, EventPage, FailoverPause, Maintenance, NewOperation,
    Operation, OperationSearch, OperationStore, Scope, StoreOp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

impl State {
    fn left(&self, until: i64) -> Duration {
        Duration::from_micros(u64::try_from(until.saturating_sub(self.now)).unwrap_or(0))
    }

    pub(super) fn pause(&self) -> Option<FailoverPause> {
        let (until, pause) = self.pause.as_ref().filter(|(until, _)| *until > self.now)?;
        Some(FailoverPause { left: self.left(*until), ..pause.clone() })
    }

    fn events_numbered(&self) -> impl Iterator<Item = ClusterEvent> {
        let numbered = (1..).zip(&self.events);
        numbered.map(|(id, (at, event))| ClusterEvent::new(id, self.age(*at), event.clone()))
    }

    /// `age` of a stored operation is the time at which it began.
    fn operation(&self, stored: &Operation) -> Operation {
        Operation { age: self.age(stored.age.0), ..stored.clone() }
    }
}

impl OperationStore for MemoryStore {
    fn operation_begin<'a>(&'a self, new: &'a NewOperation) -> Answer<'a, Option<Operation>> {
        self.call(StoreOp::OperationBegin, move |state| {
            if let Some(known) = state.operations.iter().find(|known| known.id == new.id) {
                return Some(state.operation(known));
            }
            let NewOperation { id, actor, supervisor, request, reason } = new.clone();
            let (age, supervisor) = (Age(state.now), supervisor.to_string());
            state.operations.push(Operation { id, actor, supervisor, request, reason, age, result: None });
            None
        })
    }

    fn operation_end<'a>(&'a self, id: &'a str, result: &'a str) -> Answer<'a, ()> {
        self.call(StoreOp::OperationEnd, move |state| {
            if let Some(ended) = state.operations.iter_mut().find(|one| one.id == id && one.result.is_none()) {
                ended.result = Some(result.to_owned());
            }
        })
    }

    fn operations(&self, limit: u32) -> Answer<'_, Vec<Operation>> {
        let limit = usize::try_from(limit.clamp(1, 1_000)).unwrap_or(1_000);
        self.call(StoreOp::Operations, move |state| {
            state.operations.iter().rev().take(limit).map(|one| state.operation(one)).collect()
        })
    }

    fn operations_search<'a>(&'a self, search: &'a OperationSearch) -> Answer<'a, Vec<Operation>> {
        self.call(StoreOp::Operations, move |state| {
            search.among(state.operations.iter().rev().map(|one| state.operation(one)))
        })
    }

    fn pause_set<'a>(&'a self, pause: Option<&'a FailoverPause>) -> Answer<'a, ()> {
        self.call(StoreOp::PauseSet, move |state| {
            let was_paused = state.pause.is_some();
            state.pause = pause.map(|pause| (state.now.saturating_add(micros(pause.left)), pause.clone()));
            let event = match &state.pause {
                Some((until, FailoverPause { actor, reason, .. })) => {
                    let (actor, reason) = (actor.clone(), reason.clone());
                    Some(EventKind::Paused { until: DatabaseTime(*until), actor, reason })
                }
                None => was_paused.then_some(EventKind::PauseEnded),
            };
            state.events.extend(event.map(|event| (state.now, event)));
        })
    }

    fn drain_for<'a>(&'a self, node: &'a NodeId, lasting: Duration) -> Answer<'a, ()> {
        self.call(StoreOp::DrainFor, move |state| {
            let until = state.now.saturating_add(micros(lasting));
            let row = state.storages.entry(node.clone()).or_default();
            (row.attributes.draining, row.draining_until) = (true, Some(until));
            let scope = Scope::VirtualStorage(node.virtual_storage.clone());
            state.feed.add(Change { kind: ChangeKind::Primaries, scope });
        })
    }

    fn admit_first_release(&self) -> Answer<'_, ()> {
        self.call(StoreOp::AdmitFirstRelease, |_| ())
    }

    fn maintenance(&self) -> Answer<'_, Maintenance> {
        self.call(StoreOp::Maintenance, |state| {
            let draining = state.storages.iter().filter(|(node, _)| state.attributes(node).draining);
            let drains = draining.filter_map(|(node, row)| Some((node.clone(), state.left(row.draining_until?))));
            Maintenance { pause: state.pause(), drains: drains.collect() }
        })
    }

    fn labels(&self) -> Answer<'_, ClusterLabels> {
        self.call(StoreOp::Labels, |state| state.labels.clone())
    }

    fn label_set<'a>(&'a self, change: &'a LabelChange) -> Answer<'a, ()> {
        self.call(StoreOp::Labels, move |state| state.labels.apply(change))
    }

    fn write_demands(&self) -> Answer<'_, WriteDemands> {
        self.call(StoreOp::WriteDemands, |state| {
            let valid = state.router_demands.iter().filter(|(_, (until, _))| *until > state.now);
            let routers = valid.map(|(name, (_, quorums))| (name.clone(), quorums.clone())).collect();
            WriteDemands { routers, setting: state.write_quorum }
        })
    }

    fn write_demand_set<'a>(
        &'a self,
        by: Option<&'a SupervisorName>,
        quorums: &'a BTreeSet<WriteQuorum>,
    ) -> Answer<'a, bool> {
        self.call(StoreOp::WriteDemands, move |state| {
            let now = state.now;
            state.router_demands.retain(|_, (until, _)| *until > now);
            match by {
                Some(name) => {
                    state
                        .router_demands
                        .insert(name.clone(), (now.saturating_add(micros(DEMAND_TTL)), quorums.clone()));
                }
                None => state.write_quorum = quorums.first().copied(),
            }
            true
        })
    }

    fn router_stalls(&self) -> Answer<'_, BTreeMap<String, Vec<Stall>>> {
        self.call(StoreOp::WriteDemands, |state| {
            let valid = state.router_stalls.iter().filter(|(_, (until, _))| *until > state.now);
            valid.map(|(name, (_, stalls))| (name.to_string(), stalls.clone())).collect()
        })
    }

    fn router_stalls_set<'a>(&'a self, by: &'a SupervisorName, stalls: &'a [Stall]) -> Answer<'a, ()> {
        self.call(StoreOp::WriteDemands, move |state| {
            if state.router_demands.contains_key(by) {
                state.router_stalls.insert(by.clone(), (state.now.saturating_add(micros(Stall::TTL)), stalls.to_vec()));
            }
        })
    }

    fn verdict_record<'a>(&'a self, node: &'a NodeId, is_healthy: bool) -> Answer<'a, bool> {
        self.call(StoreOp::Events, move |state| {
            let last = state.events.iter().rev().find_map(|(_, event)| match event {
                EventKind::Node { node: of, is_healthy } if of == node => Some(*is_healthy),
                EventKind::Node { .. } | EventKind::Paused { .. } | EventKind::PauseEnded => None,
            });
            let is_new = last.unwrap_or(true) != is_healthy;
            if is_new {
                state.events.push((state.now, EventKind::Node { node: node.clone(), is_healthy }));
            }
            is_new
        })
    }

    fn events(&self, after: Option<i64>, limit: u32) -> Answer<'_, Option<EventPage>> {
        self.call(StoreOp::Events, move |state| {
            let last = i64::try_from(state.events.len()).unwrap_or(i64::MAX);
            let after = after.unwrap_or(i64::MAX);
            let limit = usize::try_from(limit).unwrap_or(usize::MAX);
            let events: Vec<ClusterEvent> =
                state.events_numbered().filter(|event| event.id > after).take(limit).collect();
            let next = events.last().filter(|_| events.len() == limit).map_or(last, |event| event.id);
            Some(EventPage::new(events, next))
        })
    }

    fn recent_events(&self, within: Duration) -> Answer<'_, Vec<ClusterEvent>> {
        self.call(StoreOp::Events, move |state| {
            let recent = state.events_numbered().filter(|event| event.age <= Age::of(within));
            let mut recent: Vec<ClusterEvent> = recent.collect();
            recent.split_off(recent.len().saturating_sub(1_000))
        })
    }
}
