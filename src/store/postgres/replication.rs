//! The queue of replicas that need data.

use super::{
    PostgresStore,
    dsl::age,
    json,
    notifications::write_call,
    schema::{replications as queue, repositories},
};
use crate::rules::{
    election::Fence,
    epoch::{Epoch, Generation},
    ids::{NodeId, RelativePath, RepositoryId, Storage, VirtualStorage, Voter},
};
use crate::store::{
    Answer, ClaimedReplication, ReplicationClaim, ReplicationId, ReplicationResult, ReplicationScan, ReplicationStore,
    ReplicationsFound, StoreOp, UnfinishedCopy,
    election::raw_epoch,
    models::{UnfinishedRow, by_node},
    replication::{CLAIMS_MAX, RESUMED_MAX, claim_without_reserve, millis, shortened},
    statement::Statement,
};
use diesel::{
    dsl::{count_star, sql},
    prelude::*,
};
use futures_util::TryFutureExt;
use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A claimed replica.
#[derive(Deserialize)]
struct ClaimedDoc {
    id: i64,
    repository: RepositoryId,
    virtual_storage: VirtualStorage,
    relative_path: RelativePath,
    replica_path: Option<String>,
    target: Storage,
    source: Storage,
    generation: Generation,
    #[serde(deserialize_with = "raw_epoch::optional")]
    epoch: Option<Epoch>,
    primary: Option<Storage>,
    attempt: u32,
    urgent: bool,
}

impl From<ClaimedDoc> for ClaimedReplication {
    fn from(doc: ClaimedDoc) -> Self {
        ClaimedReplication {
            id: ReplicationId(doc.id),
            repository: doc.repository,
            virtual_storage: doc.virtual_storage,
            relative_path: doc.relative_path,
            replica_path: doc.replica_path,
            target: doc.target,
            source: doc.source,
            generation: doc.generation,
            fence: doc.epoch.zip(doc.primary).map(|(epoch, primary)| Fence { epoch, primary }),
            attempt: doc.attempt,
        }
    }
}

#[derive(Deserialize)]
struct Found {
    queued: u64,
    next: Option<RepositoryId>,
}

#[derive(Deserialize)]
struct Ended {
    counts: bool,
}

impl ReplicationStore for PostgresStore {
    fn replications_find<'a>(&'a self, scan: &'a ReplicationScan) -> Answer<'a, ReplicationsFound> {
        Box::pin(async move {
            let op = StoreOp::ReplicationsFind;
            let ReplicationScan { virtual_storage, configured, only, after, limit: _ } = scan;
            let call = Statement::new("SELECT quorate_replications_find($1, $2::json, $3, $4, $5)::text AS document")
                .text(virtual_storage.as_str())
                .text(json(op, configured)?)
                .optional_text(only.as_ref().map(RelativePath::as_str))
                .bigint(after.0)
                .bigint(i64::from(scan.page()));
            let Found { queued, next } = self.document(op, call).await?;
            Ok(ReplicationsFound { queued, next })
        })
    }

    fn replications_announce(&self, repository: RepositoryId) -> Answer<'_, ()> {
        let announce = "SELECT quorate_announce('replicas', quorate_key(virtual_storage, relative_path, repository_id))::text \
                        AS document FROM repositories WHERE repository_id = $1";
        Box::pin(async move {
            self.ask(StoreOp::ReplicationsFind, Statement::new(announce).bigint(repository.0)).await.map(drop)
        })
    }

    fn replications_claim<'a>(&'a self, claim: &'a ReplicationClaim) -> Answer<'a, Vec<ClaimedReplication>> {
        claim_without_reserve(self, claim)
    }

    fn replications_claim_with_reserve<'a>(
        &'a self,
        claim: &'a ReplicationClaim,
        reserve: u32,
    ) -> Answer<'a, Vec<(ClaimedReplication, bool)>> {
        Box::pin(async move {
            let op = StoreOp::ReplicationsClaim;
            let call = "SELECT quorate_replications_take($1, $2, $3::json, $4, $5, $6, $7)::text AS document";
            let call = Statement::new(call)
                .voter(&claim.voter)
                .text(json(op, &claim.nodes)?)
                .bigint(i64::from(claim.limit.min(CLAIMS_MAX)))
                .bigint(i64::from(claim.per_node))
                .bigint(millis(claim.lease))
                .bigint(i64::from(reserve));
            let claimed: Vec<serde_json::Value> = self.document(op, call).await?;
            // A foreign writer's invalid path must not keep the others from being repaired. Its claim ends by itself.
            let readable = claimed.into_iter().filter_map(|one| serde_json::from_value::<ClaimedDoc>(one).ok());
            Ok(readable.map(|one| (one.urgent, one)).map(|(is_urgent, one)| (one.into(), is_urgent)).collect())
        })
    }

    fn replications_prioritize<'a>(
        &'a self,
        repository: RepositoryId,
        targets: &'a BTreeSet<Storage>,
    ) -> Answer<'a, bool> {
        Box::pin(async move {
            let op = StoreOp::ReplicationsFind;
            let call = Statement::new("SELECT quorate_replications_prioritize($1, $2::json)::text AS document");
            self.document(op, call.bigint(repository.0).text(json(op, targets)?)).await
        })
    }

    fn replications_resume<'a>(&'a self, virtual_storage: &'a VirtualStorage) -> Answer<'a, ()> {
        let call = Statement::new("SELECT quorate_replications_resume($1, $2)::text AS document");
        let call = call.text(virtual_storage.as_str()).bigint(RESUMED_MAX.into());
        Box::pin(async move { self.ask(StoreOp::ReplicationsFind, call).await.map(drop) })
    }

    fn replications_unfinished(&self, limit: u32) -> Answer<'_, Vec<UnfinishedCopy>> {
        let oldest = queue::table
            .inner_join(repositories::table)
            // A literal, for the partial index.
            .filter(queue::tries.gt(sql("0")).and(queue::first_try.is_not_null()))
            .order(queue::first_try)
            .limit(limit.into())
            .select((
                queue::repository_id,
                repositories::relative_path,
                queue::virtual_storage,
                queue::target,
                queue::tries,
                age(queue::first_try.assume_not_null()),
                queue::error,
            ));
        let rows = self.load(StoreOp::ReplicationsCount, oldest);
        Box::pin(async { Ok(rows.await?.into_iter().filter_map(UnfinishedRow::read).collect()) })
    }

    fn replications_renew<'a>(
        &'a self,
        voter: &'a Voter,
        claims: &'a BTreeSet<ReplicationId>,
        lease: Duration,
    ) -> Answer<'a, BTreeSet<ReplicationId>> {
        Box::pin(async move {
            let op = StoreOp::ReplicationsRenew;
            let claims: Vec<i64> = claims.iter().map(|claim| claim.0).collect();
            let call = Statement::new("SELECT quorate_replications_renew($1, $2, $3::json, $4)::text AS document")
                .voter(voter)
                .text(json(op, &claims)?)
                .bigint(millis(lease));
            let renewed: Vec<i64> = self.document(op, call).await?;
            Ok(renewed.into_iter().map(ReplicationId).collect())
        })
    }

    fn replication_end<'a>(
        &'a self,
        voter: &'a Voter,
        claimed: &'a ClaimedReplication,
        result: &'a ReplicationResult,
    ) -> Answer<'a, bool> {
        let (copied, failure, pause) = match result {
            ReplicationResult::Copied => (Some(claimed.generation.0), None, Duration::ZERO),
            ReplicationResult::Failed { why, pause } => (None, Some(shortened(why)), *pause),
            ReplicationResult::Released => (None, None, Duration::ZERO),
        };
        let call = Statement::new(write_call!("quorate_replication_end($1, $2, $3, $4, $5, $6, $7, $8)"))
            .voter(voter)
            .bigint(claimed.id.0)
            .optional_bigint(claimed.fence.as_ref().map(|fence| fence.epoch.to_i64()))
            .optional_text(claimed.fence.as_ref().map(|fence| fence.primary.as_str()))
            .optional_bigint(copied)
            .optional_text(failure)
            .bigint(millis(pause));
        Box::pin(async move {
            if copied.is_some() && self.record_in_group(voter, claimed).await? {
                return Ok(true);
            }
            let Ended { counts } = self.written(StoreOp::ReplicationEnd, call).await?;
            Ok(counts)
        })
    }

    fn replications_count(&self) -> Answer<'_, BTreeMap<NodeId, u64>> {
        let groups = queue::table.group_by((queue::virtual_storage, queue::target));
        let counts = groups.select((queue::virtual_storage, queue::target, count_star()));
        Box::pin(self.load(StoreOp::ReplicationsCount, counts).map_ok(by_node))
    }
}
