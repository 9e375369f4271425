//! All log lines and metrics of a supervisor.
//!
//! **Log lines** are `tracing` events. INFO marks a transition; a cluster without changes logs nothing. Lines that
//! operators of Praefect match on have the same message and fields here.
//!
//! **Metrics** go to a [`Recorder`], which the application passes as a [`Meter`] in [`Ports`](crate::Ports) or to
//! [`Supervisor::start_with`](crate::Supervisor::start_with). Your own exporter needs four methods; `prometheus`
//! (feature `metrics`) is one. There is no global registry, because several supervisors can run in one process.
//! Every call of the store and every probe is measured, in every profile and with every election strategy.
//! [`metrics`] lists them all.

#[cfg(feature = "metrics")]
mod exposition;
mod failover;
pub mod metrics;
mod placement;
#[cfg(feature = "metrics")]
pub mod prometheus;
mod recorder;
mod replication;
mod sidecar;
mod store;

pub(crate) use placement::{move_step_failed, moves_planned, placement_failed, stored_node_changed};
pub(crate) use recorder::ProbeRecorder;
pub use recorder::{Meter, Recorder};
pub(crate) use replication::{CatchingUp, new_replicas_not_queued, replication_query_failed};
pub(crate) use sidecar::{
    control_stream_ended, inventory_failed, replica_check_failed, sidecar_request_failed, wake_failed,
};
pub(crate) use store::MeteredStore;

use crate::{
    config::{ConfigError, Problem},
    rules::{
        address::{DNS_PORT, NodeAddress},
        election::{Primary, Reason, ShardElection},
        epoch::{Epoch, Era, Given, reports::StaleDatabase},
        failover::{Ended, Progress},
        health::{
            Verdict,
            consensus::{Consensus, Opinion},
            error_tracker::Traffic,
            evidence::{Evidence, Hard},
            recusal::RecusalReason,
            voter::RegistrationProblem,
        },
        ids::{NodeId, RepositoryId, Storage, SupervisorName, VirtualStorage, Voter},
    },
    store::{RecordedStorage, StoreError},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tracing::{debug, error, info, warn};

/// Maximum number of repositories that one event lists.
const LISTED_MAX: usize = 20;

pub(crate) fn health_manager_started() {
    info!(component = "HealthManager", "health manager started");
}
pub(crate) fn health_manager_stopped() {
    info!(component = "HealthManager", "health manager stopped");
}

pub(crate) fn voting(voter: &Voter) {
    info!(supervisor.name = %voter.name, supervisor.incarnation = voter.incarnation.0, "supervisor registered");
}

pub(crate) fn registration_problem(name: &SupervisorName, worry: RegistrationProblem) {
    match worry {
        RegistrationProblem::Lapsed => {
            warn!(supervisor.name = %name, "the supervisor's registration expired; it registers again")
        }
        RegistrationProblem::ClockStep { micros } => {
            warn!(supervisor.name = %name, step_us = micros, "the database's clock jumped; the supervisor registers again");
        }
        RegistrationProblem::Superseded { by } => {
            error!(supervisor.name = %name, by = by.0, "a newer process uses this supervisor's name; this process stops voting");
        }
        RegistrationProblem::NameInUse { held_by } => {
            error!(supervisor.name = %name, held_by = held_by.0, "another running process uses this supervisor's name");
        }
    }
}

pub(crate) fn recused(name: &SupervisorName, reason: Option<RecusalReason>) {
    match reason {
        Some(reason) => {
            warn!(supervisor.name = %name, reason = reason.as_str(), "the supervisor cannot trust its own view and abstains");
        }
        None => info!(supervisor.name = %name, "the supervisor has renewed its votes and takes part again"),
    }
}

pub(crate) fn penalised(NodeId { virtual_storage, storage }: &NodeId) {
    info!(%virtual_storage, %storage, "the quorum considers the node unhealthy; it gets an election penalty");
}

pub(crate) fn store_not_closed(error: &StoreError) {
    error!(%error, "the database could not be closed in time; with SQLite the last changes may be only in the log beside it");
}

pub(crate) fn failover_paused(lasting: Duration, actor: &str, reason: &str) {
    warn!(lasting_s = lasting.as_secs(), actor, reason, "automatic failover is paused");
}
pub(crate) fn failover_resumed() {
    info!("automatic failover goes on");
}

pub(crate) fn stale_database(now: Option<&StaleDatabase>) {
    match now {
        Some(StaleDatabase { reported, given }) => {
            let (virtual_storage, storage) = (&reported.node.virtual_storage, &reported.node.storage);
            let (epoch, given) = (reported.epoch, *given);
            error!(
                %virtual_storage, %storage, reported = %epoch, %given,
                "the database is stale: nodes know later epochs; no primary is elected and no write is acknowledged until a \
                 newer backup is restored or an operator calls `repair`"
            );
        }
        None => info!("the database is no longer stale"),
    }
}

pub(crate) fn database_server_outdated(server: &str, why: &str) {
    warn!(server, why, "a database server accepts writes although it is out of date; it is not used");
}

pub(crate) fn port_missing(address: &NodeAddress) {
    warn!(
        %address, port = DNS_PORT,
        "a node's address has no port; 50051 is used, but other gRPC clients use 443, so add the port"
    );
}

pub(crate) fn era_raised(before: Given, era: Era, why: &str) {
    warn!(before = %before, era = era.0, why, "a new era has started");
}

pub(crate) fn data_lost(NodeId { virtual_storage, storage }: &NodeId) {
    error!(
        %virtual_storage, %storage,
        "the node has lost its data: its epoch log was replaced by another or older one; it stays down until its replicas are recorded as lost"
    );
}
pub(crate) fn replicas_lost(NodeId { virtual_storage, storage }: &NodeId, replicas: u64) {
    warn!(%virtual_storage, %storage, replicas, "replicas were recorded as lost; each is used again after it was repaired");
}

pub(crate) fn forgotten_restored(repositories: u64) {
    warn!(
        repositories,
        "the database had forgotten acknowledged writes or elections, as after the restore of an older backup; they were \
        restored from what nodes know"
    );
}

pub(crate) fn writes_lost(lost: &BTreeMap<RepositoryId, BTreeSet<Storage>>) {
    for (repository, storages) in lost.iter().take(LISTED_MAX) {
        let storages = storages.iter().map(Storage::as_str).collect::<Vec<_>>().join(" ");
        error!(
            %repository, storages,
            "acknowledged writes are lost: the database had forgotten them, and another primary was elected without them; \
            these storages still have them until they are brought up to date"
        );
    }
    if lost.len() > LISTED_MAX {
        error!(
            repositories = lost.len(),
            "acknowledged writes of more repositories are lost; the first ones are listed above"
        );
    }
}

pub(crate) fn supervisor_ignored(name: &str) {
    warn!(row = name, "ignoring an invalid row in table `supervisors`");
}

pub(crate) fn store_failed(error: &StoreError) {
    // Operators match on Praefect's text; the details are in the fields.
    error!(%error, operation = error.op().as_str(), "checking health failed");
}
/// The first failed attempt of a start.
pub(crate) fn store_awaited(error: &StoreError, limit: Duration) {
    warn!(%error, limit_ms = limit.as_millis(), "the database is not available yet; the start is retried");
}
/// Like [`store_failed`], for a database that did not answer.
pub(crate) fn store_silent(limit: Duration) {
    error!(error = %format_args!("no answer within {limit:?}"), "checking health failed");
}
pub(crate) fn store_answers_again() {
    info!("the database answers again");
}

pub(crate) fn counting_failed(error: &(dyn std::error::Error + 'static)) {
    error!(component = "RepositoryStoreCollector", %error, "failed collecting unavailable repository count metric");
}

pub(crate) fn opinion_changed(NodeId { virtual_storage, storage }: &NodeId, opinion: Opinion, evidence: Evidence) {
    info!(%virtual_storage, %storage, opinion = opinion.as_str(), evidence = evidence.as_str(), "node health changed");
}

/// Logs a probe result that differs from the previous one. As in Praefect, a node that answers that it is not serving
/// is not a failed check; `node health changed` reports that.
pub(crate) fn probe_changed(NodeId { virtual_storage, storage }: &NodeId, evidence: Evidence, cause: Option<String>) {
    match evidence {
        Evidence::Serving | Evidence::Graceful | Evidence::Hard(Hard::NotServing | Hard::ServiceUnknown) => {}
        // The probe was answered. The traffic has its own log lines.
        Evidence::ErrorRate(_) => {}
        Evidence::Hard(_) | Evidence::Soft(_) | Evidence::Ours(_) | Evidence::Misconfigured(_) => {
            error!(%virtual_storage, %storage, error = evidence.as_str(), cause, "failed checking node health");
        }
    }
}
pub(crate) fn traffic_tripped(NodeId { virtual_storage, storage }: &NodeId, kind: Traffic) {
    warn!(%virtual_storage, %storage, kind = kind.as_str(), "too many calls to the node failed; it is voted down for a while");
}
pub(crate) fn traffic_on_trial(NodeId { virtual_storage, storage }: &NodeId, kind: Traffic) {
    info!(%virtual_storage, %storage, kind = kind.as_str(), "the node serves again and is up on trial; one more failed call votes it down");
}

pub(crate) fn consensus_changed(consensus: &Consensus) {
    let of = |verdict| consensus.nodes.values().filter(|known| known.verdict == verdict).count();
    info!(
        revision = consensus.revision.0,
        healthy = of(Verdict::Healthy),
        unhealthy = of(Verdict::Unhealthy),
        undecided = of(Verdict::Undecided),
        "consensus changed"
    );
}

pub(crate) fn primary_changed(primary: &Primary, previous: Option<&Storage>, why: &str) {
    info!(
        virtual_storage = %primary.virtual_storage,
        relative_path = %primary.relative_path,
        repository_id = primary.repository.map(|repository| repository.0),
        current_primary = %primary.storage,
        previous_primary = previous.map_or("", Storage::as_str),
        epoch = primary.epoch.map(|epoch| epoch.to_string()),
        why,
        "primary node changed"
    );
}
/// Logs that a planned change has reached its limit for waiting. If it goes on, it fails the writes that still run.
pub(crate) fn running_writes_overdue(primary: &Primary) {
    warn!(
        virtual_storage = %primary.virtual_storage,
        relative_path = %primary.relative_path,
        primary = %primary.storage,
        "running writes have outlasted the wait of a planned change"
    );
}
pub(crate) fn primary_demoted(repository: crate::rules::ids::RepositoryId, from: &Storage, why: Reason) {
    info!(repository_id = repository.0, primary = %from, why = why.as_str(), "demoting primary node");
}

/// Logs the replicas that are still recorded for a node removed from the configuration.
pub(crate) fn node_removed(NodeId { virtual_storage, storage }: &NodeId, left: &RecordedStorage) {
    let RecordedStorage { replicas, primaries, .. } = left;
    warn!(
        %virtual_storage, %storage, replicas, primaries,
        "node was removed from the configuration, but replicas are still recorded for it"
    );
}
/// Logs a storage with replicas if no supervisor is configured with any such storage of its virtual storage.
pub(crate) fn replicas_unwatched(recorded: &RecordedStorage) {
    let RecordedStorage { node: NodeId { virtual_storage, storage }, replicas, primaries } = recorded;
    error!(
        %virtual_storage, %storage, replicas, primaries,
        "no repository of this virtual storage can have a primary: no supervisor is configured with any storage that has \
         replicas; if this one was renamed, give it its name back"
    );
}
pub(crate) fn recorded_unknown(error: &StoreError) {
    warn!(%error, "cannot read the recorded replicas of removed nodes");
}
pub(crate) fn bulk_failover_started(NodeId { virtual_storage, storage }: &NodeId) {
    info!(%virtual_storage, %storage, "bulk failover of a dead node has started");
}
pub(crate) fn bulk_failover_ended(end: &Ended) {
    let (virtual_storage, storage) = (&end.node.virtual_storage, &end.node.storage);
    let Progress { settled, lost, without_candidate, unreadable, batches, rests: _ } = end.progress;
    let took_ms = u64::try_from(end.took.as_millis()).unwrap_or(u64::MAX);
    let outcome = if end.back { "the node is no longer considered unhealthy" } else { "no repositories are left" };
    info!(
        %virtual_storage, %storage, settled, lost, without_candidate, unreadable, batches, took_ms, outcome,
        "bulk failover of a dead node has ended"
    );
}
pub(crate) fn bulk_failover_failed(node: &NodeId, error: &(dyn std::error::Error + 'static)) {
    let (virtual_storage, storage) = (&node.virtual_storage, &node.storage);
    warn!(%virtual_storage, %storage, %error, "bulk failover of a dead node failed; it is retried");
}

pub(crate) fn repository_unreadable(
    NodeId { virtual_storage, storage }: &NodeId,
    repository: crate::rules::ids::RepositoryId,
    why: &str,
) {
    warn!(
        repository_id = repository.0, %virtual_storage, %storage, error = why,
        "skipping a repository of a dead node in bulk failover: its row is invalid"
    );
}

/// The next three functions use Praefect's field names for the supervisor and both primaries.
pub(crate) fn shard_elected(of: &VirtualStorage, by: &SupervisorName, election: &ShardElection, epoch: Epoch) {
    let candidates: Vec<&str> = election.candidates.keys().map(Storage::as_str).collect();
    info!(
        virtual_storage = %of,
        praefectName = %by,
        candidates = candidates.join(","),
        new_primary = %election.to,
        previous_primary = election.from.as_ref().map_or("", Storage::as_str),
        fallback_choice = election.fallback,
        %epoch,
        why = election.why.as_str(),
        "new primary selected"
    );
}
pub(crate) fn shard_demoted(of: &VirtualStorage, by: &SupervisorName, from: &Storage, why: Reason) {
    info!(virtual_storage = %of, praefectName = %by, primary = %from, why = why.as_str(), "demoting primary node");
}
pub(crate) fn shard_primary_changed(
    of: &VirtualStorage,
    heard_by: &SupervisorName,
    before: Option<&Storage>,
    now: Option<&Storage>,
) {
    let name = |primary: Option<&Storage>| primary.map_or(String::new(), ToString::to_string);
    let (before, now) = (name(before), name(now));
    info!(virtual_storage = %of, praefectName = %heard_by, oldPrimary = before, newPrimary = now, "primary node changed");
}

pub(crate) fn settings_differ(problems: &ConfigError) {
    warn!(differences = %problems, "the cluster's settings differ from the configuration; the cluster's apply");
}

/// Logs what is probably a mistake in the configuration.
pub(crate) fn config_warnings(warnings: Vec<Problem>) {
    for Problem { key, what } in warnings {
        warn!(key, what, "the configuration may be wrong");
    }
}

/// The HealthManager's actor name.
pub(crate) const HEALTH_MANAGER: &str = "health manager";

pub(crate) fn actor_died(name: &str, panicked: bool, restarts: u64, pause: Duration) {
    let pause_ms = pause.as_millis();
    if name == HEALTH_MANAGER {
        let error = if panicked { "it panicked" } else { "it stopped by itself" };
        error!(error, actor = name, panicked, restarts, pause_ms, "health manager exited");
    } else {
        error!(actor = name, panicked, restarts, pause_ms, "an actor has ended and is rebuilt");
    }
}

pub(crate) fn subscriber_is_slow(skipped: u64) {
    debug!(skipped, "a slow subscriber missed intermediate revisions");
}

pub(crate) fn listening() {
    info!("listening for changes");
}
pub(crate) fn listening_interrupted(error: &StoreError) {
    // Operators match on Praefect's text.
    warn!(%error, "listening was interrupted");
}
pub(crate) fn polling(why: &str, interval: Duration) {
    info!(why, interval_ms = interval.as_millis(), "polling for changes instead of listening");
}
