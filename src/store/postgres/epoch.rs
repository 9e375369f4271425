//! Records of the nodes' epoch logs, and lost replicas.

use super::{PostgresStore, json, notifications::write_call, schema::epoch_logs};
use crate::rules::{
    epoch::{Epoch, Era, forgotten::Forgotten, log::EpochLog},
    ids::{EpochLogId, NodeId, RepositoryId},
    sidecar::Inventory,
};
use crate::store::{
    Answer, EpochLogChange, EpochLogStore, ListedRepository, LostReplicas, RepositoryPage, StoreOp,
    models::logs_by_node,
    rows::{self, PageDoc},
    statement::Statement,
};
use diesel::prelude::*;
use futures_util::TryFutureExt;
use std::collections::{BTreeMap, BTreeSet};

const LISTED: &str = "SELECT json_build_object('repositories', coalesce(json_agg(json_build_array(repository_id, \
                      relative_path, generation, \"primary\", primary_epoch, (SELECT json_agg(json_build_array(sr.storage, \
                      sr.generation)) FROM storage_repositories sr WHERE sr.repository_id = r.repository_id))), '[]'))::text \
                      AS document FROM repositories r \
                      WHERE repository_id = ANY (ARRAY(SELECT json_array_elements_text($1::json)::bigint))";

/// Draws the ids, because only the owner of the sequence may set it. A gap of more than a million stems from ids that callers chose.
const INVENTORY_RECORD: &str = "\
WITH stored AS (UPDATE epoch_logs SET inventory = $3 WHERE virtual_storage = $1 AND storage = $2)
SELECT count(nextval('repositories_repository_id_seq'))::text AS document
FROM repositories_repository_id_seq, generate_series(last_value + is_called::integer, least($4, last_value + 1000000))";

impl EpochLogStore for PostgresStore {
    fn epoch_logs(&self) -> Answer<'_, BTreeMap<NodeId, EpochLog>> {
        let logs = epoch_logs::table.select((epoch_logs::table.primary_key(), epoch_logs::log, epoch_logs::highest));
        Box::pin(self.load(StoreOp::EpochLogs, logs).map_ok(logs_by_node))
    }

    fn epoch_logs_record<'a>(&'a self, changes: &'a [EpochLogChange]) -> Answer<'a, BTreeMap<NodeId, EpochLog>> {
        Box::pin(async move {
            let op = StoreOp::EpochLogsRecord;
            let wanted = |EpochLogChange { node, seen, log }: &EpochLogChange| {
                serde_json::json!({
                    "virtual_storage": node.virtual_storage,
                    "storage": node.storage,
                    "seen": seen.is_some(),
                    "seen_log": seen.as_ref().and_then(|seen| seen.id.as_ref()),
                    "seen_highest": seen.as_ref().and_then(|seen| seen.highest).map(Epoch::to_i64),
                    "log": log.id,
                    "highest": log.highest.map(Epoch::to_i64),
                })
            };
            let wanted: Vec<_> = changes.iter().map(wanted).collect();
            let call = Statement::new("SELECT quorate_epoch_logs_record($1::json)::text AS document");
            self.document(op, call.text(json(op, &wanted)?)).await.map(logs_by_node)
        })
    }

    fn inventory<'a>(&'a self, node: &'a NodeId) -> Answer<'a, Option<Inventory>> {
        let op = StoreOp::EpochLogs;
        let row = epoch_logs::table.find((&node.virtual_storage, &node.storage));
        let found = self.load::<Option<String>>(op, row.select(epoch_logs::inventory));
        Box::pin(async move { found.await?.pop().flatten().map(|json| rows::decode(op, &json)).transpose() })
    }

    fn inventory_record<'a>(
        &'a self,
        node: &'a NodeId,
        inventory: &'a Inventory,
        highest: RepositoryId,
    ) -> Answer<'a, ()> {
        Box::pin(async move {
            let op = StoreOp::EpochLogsRecord;
            let call = Statement::new(INVENTORY_RECORD).node(node).text(json(op, inventory)?).bigint(highest.0);
            self.document::<u64>(op, call).await.map(drop)
        })
    }

    fn replicas_lose<'a>(
        &'a self,
        node: &'a NodeId,
        after: RepositoryId,
        log: Option<&'a EpochLog>,
    ) -> Answer<'a, Option<LostReplicas>> {
        let call = Statement::new(write_call!("quorate_replicas_and_claims_lose($1, $2, $3, $4::boolean, $5, $6)"))
            .node(node)
            .bigint(after.0)
            .optional_bool(Some(log.is_some()))
            .optional_text(log.and_then(|log| log.id.as_ref()).map(EpochLogId::as_str))
            .optional_bigint(log.and_then(|log| log.highest).map(Epoch::to_i64));
        Box::pin(self.written(StoreOp::ReplicasLose, call))
    }

    fn repositories_listed<'a>(
        &'a self,
        repositories: &'a BTreeSet<RepositoryId>,
    ) -> Answer<'a, Vec<ListedRepository>> {
        Box::pin(async move {
            let op = StoreOp::RepositoriesListed;
            let page: PageDoc = self.document(op, Statement::new(LISTED).text(json(op, repositories)?)).await?;
            Ok(RepositoryPage::from(page).repositories)
        })
    }

    fn forgotten_record<'a>(&'a self, forgotten: &'a BTreeMap<RepositoryId, Forgotten>) -> Answer<'a, u64> {
        Box::pin(async move {
            let op = StoreOp::ForgottenRecord;
            let row = |(repository, one): (&RepositoryId, &Forgotten)| {
                let write = one.latest_write();
                serde_json::json!({
                    "id": repository,
                    "generation": write.as_ref().map(|(generation, _)| generation),
                    "storages": write.as_ref().map(|(_, storages)| storages),
                    "expected": one.expected,
                    "writes": one.writes,
                    "epoch": one.election.as_ref().map(|(epoch, _)| epoch.to_i64()),
                    "primary": one.election.as_ref().map(|(_, primary)| primary),
                })
            };
            let rows: Vec<_> = forgotten.iter().map(row).collect();
            let call = Statement::new("SELECT quorate_forgotten_record($1::json)::text AS document");
            self.document(op, call.text(json(op, &rows)?)).await
        })
    }

    fn era_compared(&self, era: Era) -> Answer<'_, ()> {
        let call = Statement::new("SELECT quorate_era_compared($1)::text AS document").bigint(era.0);
        Box::pin(async move { self.document::<bool>(StoreOp::EraCompared, call).await.map(drop) })
    }
}
