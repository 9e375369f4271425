//! What operators change, as requests and answers of the API.
//!
//! Each operation is prepared first, which changes nothing and says what would happen, and then carried out.

mod backups;
mod cluster;
mod drain;
mod jobs;
mod placement;
mod primaries;
mod removal;
mod repositories;
mod requests;
mod sidecars;
mod trial;
mod zones;

pub use crate::model::operations::{Operation, OperationRecord, OperationReport, OperationRequest, OperationState};
pub(crate) use backups::{last_backups, measure_backups};
pub(crate) use jobs::Jobs;
pub(crate) use repositories::is_recorded_from;
pub(crate) use requests::{Context, Progress, Request, check_texts, parsed};
pub(crate) use zones::no_zone;

use crate::{access::Role, refusal::Refusal};
use requests::{Prepared, Terms};

impl Request for OperationRequest {
    fn role(&self) -> Role {
        self.operation.role()
    }

    fn terms(&self) -> Terms<'_> {
        Terms { reason: self.reason.as_deref(), expect: self.expect.as_deref(), dry_run: self.dry_run }
    }

    fn recorded(&self) -> String {
        // Cannot fail: all keys are text.
        serde_json::to_string(self).unwrap_or_default()
    }

    fn check(&self) -> Result<(), String> {
        if self.expect.is_some() && !self.operation.is_of_one_repository() {
            return Err(
                "expect is not allowed here: it is for operations on one repository, which has an epoch".to_owned()
            );
        }
        check_texts(self, self.reason.as_deref())
    }

    async fn prepare<C: Clone + Send + Sync + 'static>(self, context: Context<C>) -> Result<Prepared, Refusal> {
        match self.operation {
            Operation::Switchover { repository, to } => primaries::switchover(context, &repository, &to).await,
            Operation::Drain { node, virtual_storage, for_ms } => {
                drain::drain(context, &node, virtual_storage.as_deref(), for_ms).await
            }
            Operation::Undrain { node, virtual_storage } => {
                drain::undrain(context, &node, virtual_storage.as_deref()).await
            }
            Operation::Pause { for_ms } => primaries::pause(context, for_ms),
            Operation::Resume => primaries::resume(context).await,
            Operation::Balance { virtual_storage } => primaries::balance(context, virtual_storage.as_deref()).await,
            Operation::Priority { node, virtual_storage, priority } => {
                cluster::priority(context, &node, virtual_storage.as_deref(), priority).await
            }
            Operation::ClearPenalty { node, virtual_storage } => {
                cluster::clear_penalty(context, &node, virtual_storage.as_deref())
            }
            Operation::Repair => cluster::repair(context).await,
            Operation::Settings { set } => cluster::settings(context, set).await,
            Operation::RemoveSupervisor { name } => cluster::remove_supervisor(context, &name).await,
            Operation::ReplicationFactor { repository, factor } => {
                repositories::replication_factor(context, &repository, factor).await
            }
            Operation::AcceptDataloss { repository, keep } => {
                repositories::accept_dataloss(context, &repository, &keep).await
            }
            Operation::RepoAdd { path, virtual_storage, replicas } => {
                repositories::add(context, &path, virtual_storage, &replicas).await
            }
            Operation::RepoRename { repository, to } => repositories::rename(context, &repository, &to).await,
            Operation::RepoRemove { repository } => repositories::remove(context, &repository).await,
        }
    }
}
