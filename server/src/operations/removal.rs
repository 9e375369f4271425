//! Removes replicas that should no longer exist.

use super::requests::{Context, Prepared, Progress, Request, Terms, done};
use crate::{access::Role, history, model::ReplicaRemoval, refusal::Refusal, target, words::quoted};
use quorate::{
    Error,
    replication::{RemovalError, RemovalScope},
    rules::ids::Storage,
};

impl Request for ReplicaRemoval {
    fn role(&self) -> Role {
        Role::Admin
    }

    fn terms(&self) -> Terms<'_> {
        Terms { reason: self.reason.as_deref(), expect: self.expect.as_deref(), dry_run: self.dry_run }
    }

    fn recorded(&self) -> String {
        let only = if self.record_only { " --record-only" } else { "" };
        format!("repo remove-replica {} --node {}{only}", history::repository(&self.repository), quoted(&self.node))
    }

    async fn prepare<C: Clone + Send + Sync + 'static>(self, context: Context<C>) -> Result<Prepared, Refusal> {
        let ReplicaRemoval { repository, node, record_only, .. } = &self;
        let (supervisor, target) = (context.supervisor.clone(), repository.target(&context.supervisor)?);
        let storage: Storage = node.parse().map_err(|_| target::no_node(node, &supervisor))?;
        let scope = if *record_only { RemovalScope::RecordOnly } else { RemovalScope::DataAndRecord };
        let facts = match supervisor.check_removal(&target, &storage, scope).await {
            Err(RemovalError::Failed(Error::NodeNotFound(_))) => return Err(target::no_node(node, &supervisor)),
            checked => checked?,
        };
        context.check_epoch(&facts)?;
        let path = facts.relative_path.clone();
        let replica = facts.replicas.iter().find(|replica| replica.storage == storage);
        let (plan, result) = match (scope, replica) {
            (RemovalScope::RecordOnly, None) => {
                return Ok(Prepared::nothing(format!("{path} has no recorded replica on {storage}.")));
            }
            (RemovalScope::RecordOnly, Some(_)) => (
                format!("The record of the replica of {path} on {storage} is removed. Its files stay there."),
                format!("The record of the replica of {path} on {storage} is removed. Its files are still there."),
            ),
            (RemovalScope::DataAndRecord, Some(_)) => (
                format!("The replica of {path} on {storage} is removed, with its data."),
                format!("The replica of {path} on {storage} is removed."),
            ),
            (RemovalScope::DataAndRecord, None) => (
                format!("{path} has no recorded replica on {storage}. Data that is left there is removed."),
                format!("{storage} has no data of {path}."),
            ),
        };
        let before = replica.map(|replica| format!("generation {}", replica.generation.0));
        let progress = context.progress;
        Ok(Prepared::refusable(plan, before, async move {
            if let Some(progress) = progress {
                progress
                    .send_replace(Progress::Running(format!("waiting until {storage} is no longer used for {path}")));
            }
            supervisor.remove_replica(&target, &storage, scope).await?;
            Ok(done(result, None))
        }))
    }
}

impl From<RemovalError> for Refusal {
    fn from(error: RemovalError) -> Refusal {
        match error {
            RemovalError::Failed(error) => error.into(),
            error => Refusal::conflict(error.to_string()),
        }
    }
}
