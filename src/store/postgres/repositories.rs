//! Repositories and their replicas.

use super::{PostgresStore, json, notifications::write_call};
use crate::rules::{
    election::Fence,
    epoch::{Epoch, FactsVersion, Generation},
    ids::{NodeId, RelativePath, RepositoryId, Storage, VirtualStorage, Voter},
};
use crate::store::{
    Acknowledged, Answer, AppliedWrite, Copies, Created, Deleted, NewRepository, Outcome, ReplicationStore,
    RepositoryPage, RepositoryStore, StorageChange, StoreOp, WriteResult,
    outcome::{Done, outcome, outcomes},
    placement::PlacementStore,
    rows::PageDoc,
    statement::Statement,
};
use std::collections::BTreeSet;

impl Statement {
    /// Adds the three parameters with which every fenced operation starts.
    pub(super) fn fenced(self, repository: RepositoryId, fence: Option<&Fence>) -> Self {
        self.bigint(repository.0)
            .optional_bigint(fence.map(|fence| fence.epoch.to_i64()))
            .optional_text(fence.map(|fence| fence.primary.as_str()))
    }
}

impl PostgresStore {
    async fn outcome<T>(
        &self,
        op: StoreOp,
        call: Statement,
        take: fn(Done) -> Option<T>,
    ) -> Result<Outcome<T>, crate::store::StoreError> {
        outcome(op, &self.write(op, call).await?, take)
    }
}

/// Maximum number of repositories that one read scans, as in a bulk failover: those of other virtual storages lie in
/// between.
const SCAN_LIMIT: i64 = 100_000;

/// Scans by primary key. An index by virtual storage would be one more for each new repository to write to.
const PAGE: &str = "\
WITH page AS MATERIALIZED (
    SELECT repository_id, relative_path, generation, \"primary\", primary_epoch FROM (
        SELECT * FROM repositories WHERE repository_id > $2 ORDER BY repository_id LIMIT $4) looked
    WHERE virtual_storage = $1 ORDER BY repository_id LIMIT $3)
SELECT json_build_object(
    'next', CASE WHEN (SELECT count(*) FROM page) = $3 THEN (SELECT max(repository_id) FROM page) ELSE (
        SELECT repository_id FROM repositories WHERE repository_id > $2 ORDER BY repository_id OFFSET $4 - 1 LIMIT 1) END,
    'repositories', (SELECT coalesce(json_agg(json_build_array(
            repository_id, relative_path, generation, \"primary\", primary_epoch,
            (SELECT json_agg(json_build_array(sr.storage, sr.generation))
                FROM storage_repositories sr WHERE sr.repository_id = page.repository_id))
            ORDER BY repository_id), '[]') FROM page)
)::text AS document";

pub(super) const ACKNOWLEDGE: &str = write_call!("quorate_writes_acknowledge($1::json)");

impl RepositoryStore for PostgresStore {
    fn repositories_page<'a>(
        &'a self,
        virtual_storage: &'a VirtualStorage,
        after: Option<RepositoryId>,
        limit: u32,
    ) -> Answer<'a, Option<RepositoryPage>> {
        let read = Statement::new(PAGE)
            .text(virtual_storage.as_str())
            .bigint(after.map_or(i64::MIN, |after| after.0))
            .bigint(i64::from(limit.clamp(1, 1_000)))
            .bigint(SCAN_LIMIT);
        Box::pin(async move {
            let page: PageDoc = self.document(StoreOp::RepositoriesPage, read).await?;
            Ok(Some(page.into()))
        })
    }

    fn repository_create<'a>(&'a self, new: &'a NewRepository) -> Answer<'a, Outcome<Created>> {
        Box::pin(async move {
            let op = StoreOp::RepositoryCreate;
            let NewRepository { virtual_storage, relative_path, replica_path, id, replicas, primary, assignments } =
                new;
            let call = Statement::new(write_call!("quorate_repository_create($1, $2, $3, $4, $5::json, $6, $7::json)"))
                .text(virtual_storage.as_str())
                .text(relative_path.as_str())
                .optional_text(replica_path.as_deref())
                .optional_bigint(id.map(|id| id.0))
                .text(json(op, replicas)?)
                .optional_text(primary.as_ref().map(|storage| storage.as_str()))
                .text(json(op, assignments)?);
            self.outcome(op, call, Done::created).await
        })
    }

    fn repository_delete<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
    ) -> Answer<'a, Outcome<Deleted>> {
        let call = Statement::new(write_call!("quorate_repository_delete($1, $2, $3)"));
        Box::pin(self.outcome(StoreOp::RepositoryDelete, call.fenced(repository, fence), Done::deleted))
    }

    fn repository_discard(&self, repository: RepositoryId) -> Answer<'_, Outcome<Deleted>> {
        let call = Statement::new(write_call!("quorate_repository_discard($1)")).bigint(repository.0);
        Box::pin(self.outcome(StoreOp::RepositoryDelete, call, Done::deleted))
    }

    fn repository_rename<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        to: &'a RelativePath,
    ) -> Answer<'a, Outcome<()>> {
        let call = Statement::new(write_call!("quorate_repository_rename($1, $2, $3, $4)"))
            .fenced(repository, fence)
            .text(to.as_str());
        Box::pin(self.outcome(StoreOp::RepositoryRename, call, Done::nothing))
    }

    fn generation_increment<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        acknowledged: &'a BTreeSet<Storage>,
    ) -> Answer<'a, Outcome<Generation>> {
        let done = self.write_acknowledge(repository, fence, acknowledged);
        Box::pin(async move { Ok(done.await?.map(|write| write.generation)) })
    }

    fn write_acknowledge<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        acknowledged: &'a BTreeSet<Storage>,
    ) -> Answer<'a, Outcome<Acknowledged>> {
        Box::pin(async move {
            let op = StoreOp::GenerationIncrement;
            let call = Statement::new(write_call!("quorate_generation_increment($1, $2, $3, $4::json)"))
                .fenced(repository, fence)
                .text(json(op, acknowledged)?);
            self.outcome(op, call, Done::acknowledged).await
        })
    }

    fn writes_acknowledge<'a>(&'a self, writes: &'a [AppliedWrite]) -> Answer<'a, Option<Vec<Outcome<WriteResult>>>> {
        Box::pin(async move {
            let op = StoreOp::WritesAcknowledge;
            let document = |write: &AppliedWrite| {
                let (copies, configured, nodes) = match write.copies {
                    Copies::AtLeast(copies) => (Some(copies), None, None),
                    Copies::MajorityOf(configured) if write.configured.is_empty() => (None, Some(configured), None),
                    Copies::MajorityOf(_) => (None, None, Some(&write.configured)),
                };
                let AppliedWrite { repository, fence: Fence { epoch, primary }, applied, .. } = write;
                serde_json::json!([repository, epoch.to_i64(), primary, applied, copies, configured, nodes])
            };
            let documents: Vec<_> = writes.iter().map(document).collect();
            let call = Statement::new(ACKNOWLEDGE).text(json(op, &documents)?);
            outcomes(op, &self.write(op, call).await?, Done::written).map(Some)
        })
    }

    fn generation_set<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        storage: &'a Storage,
        generation: Generation,
    ) -> Answer<'a, Outcome<()>> {
        let call = Statement::new(write_call!("quorate_generation_set($1, $2, $3, $4, $5)"))
            .fenced(repository, fence)
            .text(storage.as_str())
            .bigint(generation.0);
        Box::pin(self.outcome(StoreOp::GenerationSet, call, Done::nothing))
    }

    fn copy_record<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        storage: &'a Storage,
        generation: Generation,
    ) -> Answer<'a, Outcome<()>> {
        let call = Statement::new(write_call!("quorate_copy_record($1, $2, $3, $4, $5)"))
            .fenced(repository, fence)
            .text(storage.as_str())
            .bigint(generation.0);
        Box::pin(self.outcome(StoreOp::CopyRecord, call, Done::nothing))
    }

    fn replica_mark<'a>(&'a self, repository: RepositoryId, storage: &'a Storage) -> Answer<'a, Outcome<()>> {
        let call =
            Statement::new(write_call!("quorate_replica_mark($1, $2)")).bigint(repository.0).text(storage.as_str());
        Box::pin(self.outcome(StoreOp::ReplicaMark, call, Done::nothing))
    }

    fn replica_delete<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        storage: &'a Storage,
    ) -> Answer<'a, Outcome<()>> {
        let call = Statement::new(write_call!("quorate_replica_delete($1, $2, $3, $4)"))
            .fenced(repository, fence)
            .text(storage.as_str());
        Box::pin(self.outcome(StoreOp::ReplicaDelete, call, Done::nothing))
    }

    fn authoritative_set<'a>(
        &'a self,
        repository: RepositoryId,
        storage: &'a Storage,
        expected: FactsVersion,
        operator: &'a Voter,
    ) -> Answer<'a, Outcome<Epoch>> {
        let call = Statement::new(write_call!("quorate_authoritative_set($1, $2, $3, $4, $5)"))
            .bigint(repository.0)
            .text(storage.as_str())
            .bigint(expected.0)
            .voter(operator);
        Box::pin(self.outcome(StoreOp::AuthoritativeSet, call, Done::epoch))
    }

    fn assignments_replace<'a>(
        &'a self,
        repository: RepositoryId,
        expected: FactsVersion,
        assignments: &'a BTreeSet<Storage>,
    ) -> Answer<'a, Outcome<()>> {
        Box::pin(async move {
            let op = StoreOp::AssignmentsReplace;
            let call = Statement::new(write_call!("quorate_assignments_replace($1, $2, $3::json)"))
                .bigint(repository.0)
                .bigint(expected.0)
                .text(json(op, assignments)?);
            self.outcome(op, call, Done::nothing).await
        })
    }

    fn storage_update<'a>(&'a self, node: &'a NodeId, change: StorageChange) -> Answer<'a, ()> {
        let call = Statement::new(write_call!("quorate_storage_update($1, $2, $3, $4)"))
            .node(node)
            .optional_integer(change.priority)
            .optional_bool(change.draining);
        Box::pin(async move { self.write(StoreOp::StorageUpdate, call).await.map(drop) })
    }

    fn placement_store(&self) -> Option<&dyn PlacementStore> {
        Some(self)
    }

    fn replication_store(&self) -> Option<&dyn ReplicationStore> {
        Some(self)
    }
}
