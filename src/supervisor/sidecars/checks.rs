//! Carries out the [`Check`]s that sidecars ask for. The sidecar keeps the queue and the backoff, so that supervisors share the work.

use crate::{
    error::Error,
    rules::{
        election::Target,
        ids::NodeId,
        quorum::WriteQuorum,
        sidecar::{Check, CheckKind, Command, needs_check},
    },
    supervisor::Supervisor,
};
use std::time::Duration;
use tokio::{sync::Semaphore, time::timeout};

/// Maximum time for a confirmation. The primary goes on afterwards, so the next attempt finds the work done.
const CONFIRMATION_MAX: Duration = Duration::from_secs(5);

/// Limits the checks of all sidecars together, because clients' lookups need the database, too.
pub(in crate::supervisor) struct CheckPermits {
    confirmations: Semaphore,
    verifications: Semaphore,
}

impl Default for CheckPermits {
    fn default() -> Self {
        Self { confirmations: Semaphore::new(256), verifications: Semaphore::new(16) }
    }
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// After `Ok` the sidecar forgets the check.
    pub(super) async fn check_replica(&self, node: &NodeId, check: Check) -> Result<(), Error> {
        let permits = &self.inner.check_permits;
        let _permit = match check.kind {
            CheckKind::Confirm => permits.confirmations.acquire().await,
            CheckKind::Verify => permits.verifications.acquire().await,
        };

        self.ensure_database_current()?;
        let target = Target::Id(check.repository);
        let facts = match self.repository(&target).await {
            Err(Error::RepositoryNotFound) => return Ok(()),
            read => read?.facts,
        };
        if !needs_check(&facts, node) {
            return Ok(());
        }

        // Fail fast, or the repositories that wait for a dead node would hold all permits until their deadlines.
        let replicas = self.replica_set(&facts);
        let down = self.down(&facts.virtual_storage);
        let ready = replicas.copies(&replicas.hosts().filter(|host| !down.contains(*host)).cloned().collect());
        if ready < replicas.needed(WriteQuorum::Majority) {
            let needed = replicas.needed(self.strictest_quorum(&replicas).await?);
            if ready < needed {
                return Err(Error::NoWriteQuorum { ready, needed });
            }
        }

        match check.kind {
            CheckKind::Verify => self.verify(&target).await,
            CheckKind::Confirm => {
                let confirmed = timeout(CONFIRMATION_MAX, self.command_primary(&target, Command::Confirm)).await;
                confirmed.map_err(|_| Error::Timeout(CONFIRMATION_MAX))?
            }
        }
    }
}
