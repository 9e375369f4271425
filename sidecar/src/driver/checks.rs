//! The driver's part in checking the service: it starts comparisons of digests and inspections, and reports what differs.

use super::Driver;
use crate::{
    payload::{Comparison, Installation, Payload, ServiceVersion, VERIFY, purpose},
    protocol::{Entry, Event, Input, Obstacle, Position, Purpose, Replica, Route, State},
    reports::findings::{Kind, describe},
    service::{
        callers::{self, SNAPSHOT_COST},
        digests, handlers, positions,
    },
};
use quorate::rules::{
    ids::Storage,
    sidecar::{CheckKind, Condition},
    time::Timestamp,
};
use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

/// Maximum number of methods that are named as the possible cause of a difference.
const SUSPECTS_MAX: usize = 4;

/// How long a takeover waits for a digest. Less than a primary waits for its in-sync replicas.
const TAKEOVER_DIGEST_MAX: Duration = Duration::from_millis(750);

impl Driver {
    pub(super) fn verify_if_due(&mut self, route: &Route) {
        let (now, interval) = (self.parts.now(), self.parts.options.verify_interval);
        if self.log.head.verified.zip(interval).is_some_and(|(last, interval)| now.since(Timestamp(last)) >= interval) {
            self.log.head.verified = Some(now.0);
            let (parts, path, route) = (Arc::clone(&self.parts), Arc::clone(&self.path), route.clone());
            // Replicas that differ report that themselves.
            self.parts.tasks.spawn(async move { _ = parts.compare(&path, route, Comparison::Verification).await });
        }
    }

    pub(super) fn has_former_peer(&self) -> bool {
        self.route.iter().flat_map(|route| &route.hosts).any(|host| self.parts.peers.runs_version_1(host))
    }

    /// For each entry that is logged.
    pub(super) fn sample_if_due(&self, entry: &Entry<Payload>) {
        let parts = &self.parts;
        let now = parts.now();
        let route = self.route.as_ref().filter(|route| route.claim.epoch == entry.position.epoch);
        let write = entry.write.as_ref().filter(|write| write.digest.is_some());
        let Some((route, write)) = route.zip(write) else { return };
        let is_possible = purpose(&write.request) == Purpose::Write
            && route.hosts.len() > 1
            && !parts.options.sample_timeout.is_zero()
            && self.log.head.unsampled_until.is_none_or(|until| until <= now.0)
            && parts.service.digests.are_offered() != Some(false)
            && !self.has_former_peer();
        if !is_possible || !parts.service.sampler().try_begin(now, &write.request.method) {
            return;
        }

        let (parts, path, route) = (Arc::clone(parts), Arc::clone(&self.path), route.clone());
        let method = write.request.method.clone();
        self.parts.tasks.spawn(async move {
            _ = parts.compare(&path, route, Comparison::Sample { method: method.clone() }).await;
            parts.service.sampler().end(parts.now(), &method);
        });
    }

    /// A write of another version of the service makes the replica due for a verification. One under its own version ends that.
    pub(super) fn note_version(&mut self, entry: &Entry<Payload>) {
        let Some(write) = entry.write.as_ref().filter(|write| write.digest.is_some()) else { return };
        let request = &write.request;
        let own = ServiceVersion::own(&self.parts.options);
        match purpose(request) {
            Purpose::Write if ServiceVersion::of(request) != own => self.note_data_of(ServiceVersion::of(request)),
            Purpose::Verification if ServiceVersion::of(request) == own => self.note_data_of(own),
            _ => {}
        }
    }

    /// The replica's data is taken to equal that of a primary with this version of the service.
    pub(super) fn note_data_of(&mut self, version: ServiceVersion) {
        let versions = &self.parts.peers.service_versions;
        self.log.head.compared_in = if version == versions.own {
            self.parts.installation
        } else {
            versions.note_mixed_data();
            Installation::MIXED
        };
    }

    /// Also of a replica in doubt, which a takeover must not prefer to an intact one.
    async fn is_newly_damaged(&mut self, replica: &Replica<Payload>) -> bool {
        let Some(service) = self.parts.service.snapshots.built_in() else { return false };
        matches!(replica.state(), State::At(_) | State::Doubtful(_))
            && replica.execution().is_none()
            && service.is_newly_damaged(&self.path, self.log.head.has_data).await
    }

    /// Puts the replica in doubt if its service has found damage, or has come back with older data. Returns when to wake it then.
    pub(super) async fn check_service(&mut self, replica: &mut Replica<Payload>) -> io::Result<Option<Timestamp>> {
        let is_certain = replica.state().position().is_some() && replica.execution().is_none();
        let event = if self.is_newly_damaged(replica).await {
            Input::Resync.into()
        } else if is_certain
            && let Some(data_end) =
                positions::audit(&self.parts.service, &self.path, self.log.head.last_write, self.log.head.has_position)
                    .await
        {
            let why = "the service's position is before a write that it has confirmed, so the replica imports";
            tracing::error!(path = &*self.path, "{why}");
            self.parts.findings.note(&self.path, &self.parts.name, Kind::Position, why.to_owned());
            Event::LostWrites(data_end)
        } else {
            return Ok(None);
        };
        let wake = self.step(replica, event).await?;
        self.report_doubt(replica.state());
        Ok(wake)
    }

    pub(super) fn report_obstacle(&mut self, obstacle: &Obstacle) {
        let Some(id) = self.durable.fence.as_ref().map(|claim| claim.repository) else { return };
        let name = &self.parts.name;
        let list = |replicas: &BTreeSet<Storage>| Vec::from_iter(replicas.iter().map(Storage::as_str)).join(" and ");
        let own = if self.durable.doubt.is_some() { "data is in doubt" } else { "disk may be an older one" };
        let waits = format!("the primary's {own}, and it waits for in-sync replicas that could take over");
        let accept = format!("To go on with the data of {name}, run `quorate accept-dataloss --id {id} --keep {name}`");
        let why = match obstacle {
            Obstacle::Replicas(replicas) => format!("{waits}: {}. {accept}", list(replicas)),
            Obstacle::Successor(to) => {
                format!("{waits}: {to} has better data. Start it, or run `quorate switchover --id {id} --to {to}`")
            }
            Obstacle::OtherData(replicas) => format!(
                "the restarted primary differs from {}, and no log tells which is right. {accept}",
                list(replicas)
            ),
            Obstacle::LostWrite(write) => {
                format!("every in-sync replica lacks the acknowledged write {}. {accept}", describe(*write))
            }
        };
        self.parts.findings.block(&self.path, name, id, &why);
        self.is_blocked = true;
    }

    pub(super) fn inspect(&mut self) {
        let (parts, path) = (Arc::clone(&self.parts), Arc::clone(&self.path));
        let last_write = self.log.head.last_write;
        self.work.spawn(async move {
            parts.service.handlers.until_surveyed().await;
            handlers::until_ended(&parts.service, &path).await;
            Event::Inspected(positions::applied_once_reachable(&parts.service, &path, last_write).await)
        });
    }

    pub(super) fn digest(&mut self) {
        let service = Arc::clone(&self.parts.service);
        let path = Arc::clone(&self.path);
        self.work
            .spawn(async move { Event::Digest(digests::compute(&service, &path, TAKEOVER_DIGEST_MAX).await.ok()) });
    }

    /// Has supervisors wake the primary of a replica in doubt, so that no call has to.
    pub(super) fn report_doubt(&mut self, state: State) {
        let Some(claim) = &self.durable.fence else { return };
        let is_in_doubt = matches!(state, State::Doubtful(_));
        match (std::mem::replace(&mut self.is_in_doubt, is_in_doubt), state) {
            (false, State::Doubtful(_)) => self.parts.checks.add(claim.repository, CheckKind::Confirm),
            (true, State::At(_)) => self.parts.checks.forget(claim.repository, CheckKind::Confirm),
            _ => {}
        }
    }

    /// This replica had another result than its primary, for the entry after its log.
    pub(super) async fn report_divergence(&mut self, request: &Payload) {
        if !self.charge_settlement(request) {
            self.log.head.has_other_digest = request.method == VERIFY;
            let method = self.suspects(request, self.log.head.index() + 1).await;
            tracing::error!(path = &*self.path, method, "this replica's result differs from the primary's");
            self.parts.findings.set(&self.path, &self.parts.name, Condition::Diverged { method });
        }
    }

    pub(super) fn report_loss(&self, replica: &Storage, write: Position) {
        let why = format!("{replica} may have acknowledged writes that the primary lacks, up to {}", describe(write));
        if !self.parts.findings.has(&self.path, replica, Kind::Lost) {
            tracing::error!(path = &*self.path, "{why}");
        }
        self.parts.findings.note(&self.path, replica, Kind::Lost, why);
    }

    pub(super) async fn report_outvoted(&mut self, index: u64) {
        let entry = self.entries(index..index + 1).await.ok().flatten().and_then(|mut entries| entries.pop());
        let request = entry.and_then(|entry| entry.write).map(|write| write.request);
        if request.as_ref().is_some_and(|request| self.charge_settlement(request)) {
            self.log.head.has_lost_settlement = true;
            return;
        }
        let method = match &request {
            Some(request) => self.suspects(request, index).await,
            None => None,
        };
        tracing::error!(path = &*self.path, method, "the replicas agree on another result than this primary's");
        self.parts.findings.set(&self.path, &self.parts.name, Condition::Outvoted { method });
    }

    /// Returns whether it is a settlement, whose difference is expected. Each node charges it, because any may be the next primary.
    fn charge_settlement(&self, request: &Payload) -> bool {
        let Comparison::Settlement { method, .. } = Comparison::of(request) else { return false };
        tracing::warn!(
            path = &*self.path,
            method,
            "a failed write may have changed the primary's data, which costs a snapshot"
        );
        if let Some(fingerprint) = request.fingerprint {
            callers::charge(&self.parts.service, &self.path, method, fingerprint.caller, SNAPSHOT_COST);
        }
        true
    }

    /// The methods that may have caused the difference which the entry with this index shows.
    async fn suspects(&mut self, request: &Payload, index: u64) -> Option<String> {
        if request.method != VERIFY {
            return Some(request.method.clone());
        }
        let Comparison::Sample { method } = Comparison::of(request) else { return None };
        let log = self.log.head.log;
        let mut others =
            self.parts.logs.blocking(move |store| store.methods_before(log, index)).await.unwrap_or_default();
        others.retain(|other| other != method);
        Some(Vec::from_iter([method.clone()].into_iter().chain(others).take(SUSPECTS_MAX)).join(" or "))
    }
}
