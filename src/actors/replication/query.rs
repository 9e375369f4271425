//! The queries of replication. One runs at a time, and beside it the renewal of claims.

use super::transfer::Recorder;
use crate::{
    rules::{
        ids::{NodeId, Storage, VirtualStorage, Voter},
        replication::Scan,
        time::Timestamp,
    },
    store::{ClaimedReplication, ReplicationClaim, ReplicationId, ReplicationScan, ReplicationsFound},
};
use futures_util::future::{BoxFuture, pending};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Number of repositories per batch of a scan.
const SCAN_BATCH: u32 = 500;

/// The answer to a query. Errors are text, because they are only logged.
pub(super) enum Answered {
    Scanned(Scan, Result<ReplicationsFound, String>),
    /// With the maximum number of replicas. Says of each whether it is urgent.
    Claimed(Voter, u32, Result<Vec<(ClaimedReplication, bool)>, String>),
    Counted(Result<BTreeMap<NodeId, u64>, String>),
    /// With the claims to renew. Contains those that were.
    Renewed(BTreeSet<ReplicationId>, Result<BTreeSet<ReplicationId>, String>),
}

/// A query in progress.
pub(super) struct Query {
    sent: Timestamp,
    answer: BoxFuture<'static, Answered>,
}

impl Query {
    pub(super) fn renew(
        sent: Timestamp,
        recorder: Recorder,
        voter: Voter,
        claims: BTreeSet<ReplicationId>,
        lease: Duration,
    ) -> Self {
        let answer = async move {
            let kept = recorder.call(|store| store.replications_renew(&voter, &claims, lease)).await;
            Answered::Renewed(claims, kept)
        };
        Self { sent, answer: Box::pin(answer) }
    }

    /// Scans a batch. `configured` are the storages of the virtual storage.
    pub(super) fn scan(sent: Timestamp, recorder: Recorder, scan: Scan, configured: Vec<Storage>) -> Self {
        let wanted = ReplicationScan {
            virtual_storage: scan.virtual_storage.clone(),
            configured: configured.into_iter().collect(),
            only: scan.only.clone(),
            after: scan.after,
            limit: SCAN_BATCH,
        };
        let answer = async move {
            let found = recorder.call(|store| store.replications_find(&wanted)).await;
            Answered::Scanned(scan, found)
        };
        Self { sent, answer: Box::pin(answer) }
    }

    /// First ends the pauses in the virtual storages `resumed`.
    pub(super) fn claim(
        sent: Timestamp,
        recorder: Recorder,
        claim: ReplicationClaim,
        reserve: u32,
        resumed: BTreeSet<VirtualStorage>,
    ) -> Self {
        let answer = async move {
            for of in &resumed {
                // After an error the pauses end by themselves, or when a write waits.
                let _ = recorder.call(|store| store.replications_resume(of)).await;
            }
            let claimed = recorder.call(|store| store.replications_claim_with_reserve(&claim, reserve)).await;
            Answered::Claimed(claim.voter, claim.limit, claimed)
        };
        Self { sent, answer: Box::pin(answer) }
    }

    pub(super) fn count(sent: Timestamp, recorder: Recorder) -> Self {
        let answer = async move { Answered::Counted(recorder.call(|store| store.replications_count()).await) };
        Self { sent, answer: Box::pin(answer) }
    }

    /// Waits for the answer to the query in progress; forever without one. Returns it with the time of the request.
    pub(super) async fn answered(query: &mut Option<Query>) -> (Timestamp, Answered) {
        let Some(Query { sent, answer }) = query else { return pending().await };
        let answered = (*sent, answer.await);
        *query = None;
        answered
    }
}
