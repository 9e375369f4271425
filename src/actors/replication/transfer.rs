//! One transfer: runs the application's code with a deadline, and records the result.

use super::last_round::LastRound;
use crate::{
    rules::{
        backoff::Backoff,
        election::Target,
        ids::{NodeId, Voter},
        replication::{CancelReason, ReplicationOptions},
    },
    store::{Answer, ClaimedReplication, ReplicationResult, ReplicationStore, Store},
    support::causes::Causes,
    telemetry,
};
use futures_util::{FutureExt, future::BoxFuture};
use std::{any::Any, error::Error, panic::AssertUnwindSafe, sync::Arc, time::Duration};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

/// The error of an application's transfer. `?` converts any error into it.
pub type TransferError = Box<dyn Error + Send + Sync>;

/// A transfer's error that says that its target cannot copy anything, because it does not serve `quorate.node.v1.Node`. The node is
/// left alone for a minute.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{node} has no node protocol: copy its replicas yourself, and record that with `quorate repo copied`")]
pub struct NoNodeProtocol {
    /// The node.
    pub node: NodeId,
}

/// A transfer of the application. Dropping it cancels it.
pub(crate) type Transfer = BoxFuture<'static, Result<(), TransferError>>;

/// Starts transfers of the application.
pub(crate) trait StartTransfer: Send + Sync {
    /// Prepares the transfer of this replica; `None` if one of its nodes is no longer configured.
    fn start(&self, replica: &ClaimedReplication) -> Option<Transfer>;
    /// Whether the replica catches up from a log, for which no write is held back.
    fn replays_log(&self, replica: &ClaimedReplication) -> bool;
    /// Asks the primary of the replica's repository to hold writes back; a time of zero ends that. Returns whether it does.
    fn hold_writes(&self, replica: &ClaimedReplication, lasting: Duration) -> BoxFuture<'static, bool>;
    /// Returns when the writes that the primary had begun have ended, and had time to be acknowledged.
    fn finish_writes(&self, replica: &ClaimedReplication) -> BoxFuture<'static, ()>;
}

/// How long a claim lasts without renewal. After this time other supervisors continue the work of a dead one.
pub(super) const LEASE: Duration = Duration::from_secs(10);
/// Pauses between attempts to record a result. They go on while the claim may last, so that a restart of the database neither wastes a copy
/// nor leaves a claim behind that writes wait for.
const RECORD: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(250));

/// Why a transfer failed without an error of the application.
#[derive(Debug, thiserror::Error)]
enum Interrupted {
    #[error("the transfer did not end within {0:?}, the limit in `ReplicationOptions::deadline`")]
    Deadline(Duration),
    #[error("the transfer panicked: {0}")]
    Panic(String),
}

/// A transfer's error that says that the repository has got a new primary, under which it is repeated at once.
#[derive(Debug, thiserror::Error)]
#[error("the repository had no fit primary yet")]
pub(crate) struct NewPrimary;

/// The parts that all transfers need.
#[derive(Clone)]
pub(super) struct Recorder {
    pub(super) store: Arc<dyn Store>,
    /// Maximum time for one database call.
    pub(super) timeout: Duration,
    pub(super) options: ReplicationOptions,
}

/// How a transfer ended.
#[derive(Debug)]
pub(super) enum Outcome {
    Copied,
    Failed { error: Arc<dyn Error + Send + Sync>, pause: Duration },
    Cancelled(CancelReason),
}

/// A transfer that ended.
#[derive(Debug)]
pub(super) struct Ended {
    pub(super) replica: Arc<ClaimedReplication>,
    /// `None`: it did not start, because the replica has to wait.
    pub(super) outcome: Option<Outcome>,
    /// Duration of the transfer.
    pub(super) took: Duration,
}

impl Recorder {
    /// Runs a transfer and records its result. With `last` writes may be held back at its end, until the result is recorded.
    /// `cancelled` ends it early; `jitter` varies the pause after a failure.
    pub(super) async fn run(
        self,
        voter: Voter,
        replica: Arc<ClaimedReplication>,
        transfer: Option<Transfer>,
        last: Option<LastRound>,
        cancelled: oneshot::Receiver<CancelReason>,
        jitter: u64,
    ) -> Ended {
        let began = Instant::now();
        let mut copied = (*replica).clone();
        let outcome = match transfer {
            None => Outcome::Cancelled(CancelReason::NodeDown),
            Some(transfer) => match run_transfer(
                async {
                    transfer.await?;
                    match &last {
                        Some(last) => last.copy_rest(&mut copied).await,
                        None => Ok(()),
                    }
                },
                self.options.deadline,
                cancelled,
            )
            .await
            {
                Ok(Ok(())) => Outcome::Copied,
                Ok(Err(error)) if error.is::<NewPrimary>() => Outcome::Cancelled(CancelReason::NotRecorded),
                Ok(Err(error)) => {
                    Outcome::Failed { error: Arc::from(error), pause: self.options.pause(replica.attempt, jitter) }
                }
                Err(why) => Outcome::Cancelled(why),
            },
        };
        let took = began.elapsed();
        let outcome = self.record(&voter, &copied, outcome).await;
        if let Some(last) = last {
            last.release_writes(&replica).await;
        }
        Ended { replica, outcome: Some(outcome), took }
    }

    /// Returns a claimed replica to the queue, from where it can be claimed after the pause.
    pub(super) async fn postpone(self, voter: Voter, replica: Arc<ClaimedReplication>, pause: Duration) -> Ended {
        let result = ReplicationResult::Failed { why: String::new(), pause };
        let ended = self.call(|store| store.replication_end(&voter, &replica, &result)).await;
        // After an error the claim expires by itself.
        let _ = ended.inspect_err(|error| telemetry::replication_query_failed(error));
        Ended { replica, outcome: None, took: Duration::ZERO }
    }

    async fn record(&self, voter: &Voter, replica: &ClaimedReplication, outcome: Outcome) -> Outcome {
        let result = match &outcome {
            Outcome::Copied => ReplicationResult::Copied,
            Outcome::Failed { error, pause } => {
                ReplicationResult::Failed { why: Causes(error.as_ref()).to_string(), pause: *pause }
            }
            Outcome::Cancelled(_) => ReplicationResult::Released,
        };
        // A stop should not take long.
        let patience =
            if matches!(outcome, Outcome::Cancelled(CancelReason::Stopped)) { Duration::ZERO } else { LEASE };
        let (began, mut retry) = (Instant::now(), RECORD);
        loop {
            match self.end_claim(voter, replica, &result).await {
                Ok(false) if matches!(outcome, Outcome::Copied) => {
                    return Outcome::Cancelled(CancelReason::NotRecorded);
                }
                Ok(_) => return outcome,
                Err(error) if began.elapsed() >= patience => break telemetry::replication_query_failed(&error),
                Err(_) => sleep(retry.pause()).await,
            }
        }
        // The claim expires by itself.
        match outcome {
            Outcome::Copied => Outcome::Cancelled(CancelReason::NotRecorded),
            Outcome::Failed { .. } | Outcome::Cancelled(_) => outcome,
        }
    }

    /// Returns whether the database has the result, from this attempt or, for a copy, from an earlier one.
    async fn end_claim(
        &self,
        voter: &Voter,
        replica: &ClaimedReplication,
        result: &ReplicationResult,
    ) -> Result<bool, String> {
        let has_ended = self.call(|store| store.replication_end(voter, replica, result)).await?;
        if has_ended || !matches!(result, ReplicationResult::Copied) {
            return Ok(has_ended);
        }

        // The claim is also gone if an attempt has committed whose response was lost or late. Only the replica shows that.
        let repository = Target::Id(replica.repository);
        let found = self.call(|_| self.store.election_facts(&repository)).await?;
        let mut recorded = found.iter().flat_map(|found| &found.facts.replicas);
        Ok(recorded.any(|recorded| recorded.storage == replica.target && recorded.generation >= replica.generation))
    }

    /// Releases the claim of a transfer that no longer runs.
    pub(super) async fn release(&self, voter: &Voter, replica: &ClaimedReplication) {
        self.record(voter, replica, Outcome::Cancelled(CancelReason::Stopped)).await;
    }

    /// Calls the store with a deadline. The error is only logged, so it is text.
    pub(super) async fn call<'a, T>(
        &'a self,
        query: impl FnOnce(&'a dyn ReplicationStore) -> Answer<'a, T>,
    ) -> Result<T, String> {
        let Some(store) = self.store.replication_store() else {
            return Err("this store does not support replication".to_owned());
        };
        match timeout(self.timeout, query(store)).await {
            Ok(answer) => answer.map_err(|error| Causes(&error).to_string()),
            Err(_) => Err(format!("no answer within {:?}", self.timeout)),
        }
    }
}

/// Runs a transfer until it ends, panics, exceeds its deadline or is cancelled. It is dropped before this returns.
async fn run_transfer(
    transfer: impl Future<Output = Result<(), TransferError>>,
    deadline: Duration,
    cancelled: oneshot::Receiver<CancelReason>,
) -> Result<Result<(), TransferError>, CancelReason> {
    let work = async move {
        tokio::select! {
            biased;
            why = cancelled => Err(why.unwrap_or(CancelReason::Stopped)),
            ended = timeout(deadline, transfer) => Ok(ended.unwrap_or_else(|_| Err(Interrupted::Deadline(deadline).into()))),
        }
    };
    let ended = AssertUnwindSafe(work).catch_unwind().await;
    ended.unwrap_or_else(|panic| Ok(Err(Interrupted::Panic(message(panic.as_ref())).into())))
}

/// The message of a panic.
fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "without a message".to_owned())
}
