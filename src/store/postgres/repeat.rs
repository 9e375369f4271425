//! Repeats a statement whose connection turned out to be dead.
//!
//! After a failover of the database, old connections may look open until a statement is sent. Reads are then repeated, and
//! writes that change nothing and answer the same when they run twice, such as heartbeats. The answer of any other write can
//! be lost after its commit, so its caller decides: electors repeat a decision under its id, and votes are sent until they
//! are accepted.

use super::{MARGIN, PostgresOptions, PostgresStore, Request, Response};
use crate::store::{StoreError, StoreErrorKind, StoreOp};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Maximum number of repetitions. After the first loss other connections are checked before they are used, so a further
/// loss means that the database is failing right now.
const REPETITIONS: usize = 2;

/// Whether every statement of this operation can run twice.
fn is_repeatable(op: StoreOp) -> bool {
    match op {
        StoreOp::SettingsSeed
        | StoreOp::SupervisorHeartbeat
        | StoreOp::EpochsGiven
        | StoreOp::EraRaise
        | StoreOp::HealthFacts
        | StoreOp::ElectionFacts
        | StoreOp::PrimaryHistory
        | StoreOp::SettleFacts
        | StoreOp::ShardFacts
        | StoreOp::ShardHistory
        | StoreOp::Placement
        | StoreOp::RepositoriesCount
        | StoreOp::UpToDate
        | StoreOp::ChangesSince
        | StoreOp::ClusterDetails
        | StoreOp::Placements
        | StoreOp::RecentChanges
        | StoreOp::VacuumBlocker
        | StoreOp::PrimaryChanges
        | StoreOp::FailoverPause
        | StoreOp::StoragesRecorded
        | StoreOp::RepositoriesPage
        | StoreOp::EpochLogs
        | StoreOp::RepositoriesListed
        | StoreOp::EraCompared
        // Queues each replica that needs data once.
        | StoreOp::ReplicationsFind
        | StoreOp::ReplicationsCount
        | StoreOp::Operations
        | StoreOp::Labels
        | StoreOp::WriteDemands
        | StoreOp::Events
        // Repositories that the first call has created are known to the second.
        | StoreOp::RepositoriesAdd
        | StoreOp::RepositoryStates
        | StoreOp::RepositoriesSearch
        | StoreOp::Maintenance => true,
        StoreOp::Connect
        | StoreOp::Migrate
        | StoreOp::SettingsUpdate
        | StoreOp::SupervisorRegister
        | StoreOp::SupervisorRemove
        | StoreOp::SupervisorRecuse
        | StoreOp::PenaltyRaise
        | StoreOp::PenaltyLift
        | StoreOp::NodesWatch
        | StoreOp::VotesWrite
        | StoreOp::SuspicionTell
        | StoreOp::PrimaryCas
        | StoreOp::SettleCas
        | StoreOp::ShardCas
        | StoreOp::RepositoryCreate
        | StoreOp::RepositoryDelete
        | StoreOp::RepositoryRename
        | StoreOp::GenerationIncrement
        | StoreOp::WritesAcknowledge
        | StoreOp::GenerationSet
        | StoreOp::CopyRecord
        | StoreOp::ReplicaMark
        | StoreOp::ReplicaDelete
        | StoreOp::AuthoritativeSet
        | StoreOp::AssignmentsReplace
        | StoreOp::StorageUpdate
        | StoreOp::ChangesListen
        | StoreOp::VoteReasonsWrite
        | StoreOp::PrimariesMove
        | StoreOp::EpochLogsRecord
        | StoreOp::ReplicasLose
        | StoreOp::ForgottenRecord
        | StoreOp::ReplicationsClaim
        | StoreOp::ReplicationsRenew
        | StoreOp::ReplicationEnd
        | StoreOp::OperationBegin
        | StoreOp::OperationEnd
        | StoreOp::PauseSet
        | StoreOp::DrainFor
        | StoreOp::AdmitFirstRelease
        | StoreOp::PlacementChange
        | StoreOp::Moves
        | StoreOp::MovesAdvance
        | StoreOp::Deletions
        | StoreOp::PraefectRestore => false,
    }
}

impl PostgresOptions {
    /// How long an operation waits for a connection: no longer than all statements may take.
    pub(super) fn connection_limit(&self) -> Duration {
        self.connect_timeout.saturating_add(self.statement_timeout).saturating_add(MARGIN)
    }
}

impl PostgresStore {
    /// Sends a statement. `time_limit` replaces `statement_timeout`. Repetitions do not extend
    /// the time that the operation may take.
    pub(super) async fn send(
        &self,
        op: StoreOp,
        request: &Request,
        time_limit: Option<Duration>,
    ) -> Result<Response, StoreError> {
        let began = Instant::now();
        let attempt = async || {
            let mut connection = self.connection(op).await?;
            self.send_on(&mut connection, op, request, time_limit).await
        };
        let mut answer = attempt().await;
        for _ in 0..REPETITIONS {
            let is_lost = answer.as_ref().is_err_and(|error| *error.kind() == StoreErrorKind::ConnectionLost);
            if !is_lost || !is_repeatable(op) {
                break;
            }
            let limit = time_limit.unwrap_or(self.options.statement_timeout).saturating_add(MARGIN);
            let deadline = began + self.options.connection_limit().saturating_add(limit);
            let Ok(next) = timeout_at(deadline, attempt()).await else { break };
            answer = next;
        }
        answer
    }
}
