//! The programs of sidecars that replicate files: which of them run, their wake-up, and their move after a failure.

use crate::{
    actors::{ChildSpec, Program, ProgramWaker, WakerConfig},
    error::Error,
    rules::{
        election::{Target, check_switchover},
        ids::{NodeId, RepositoryId, VirtualStorage},
        sidecar::{Check, CheckKind, SupervisorMessage, next_in_turn},
    },
    store::ElectionSnapshot,
    supervisor::{
        Supervisor,
        primaries::{Occasion, RunningWrite},
    },
};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// The number of former primaries that are read.
const HISTORY: u32 = 32;
/// Maximum wait for the output of a program, which its sidecar has in memory.
const OUTPUT_MAX: Duration = Duration::from_secs(2);

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Whether the nodes of this virtual storage are sidecars with `--files`. Known once one has served, also while all are down.
    #[doc(hidden)]
    #[must_use]
    pub fn replicates_files(&self, of: &VirtualStorage) -> bool {
        self.inner.shared.epoch_logs.replicates_files(of)
    }

    /// The last lines that the program of this path has written on a node. They may hold secrets.
    #[doc(hidden)]
    pub async fn program_output(&self, node: &NodeId, path: &str) -> Result<Vec<String>, Error> {
        let failed = |why| Error::Sidecar { storage: node.storage.clone(), why };
        let sidecars = &self.inner.sidecars;
        sidecars.version(node).map_err(failed)?;
        sidecars.handover_max(node).ok_or_else(|| failed("its release keeps no output".to_owned()))?;
        let response = sidecars.exchange(node, |number| SupervisorMessage::Output(path.to_owned(), number));
        Ok(timeout(OUTPUT_MAX, response).await.map_err(|_| Error::Timeout(OUTPUT_MAX))?.map_err(failed)?.output)
    }

    pub(in crate::supervisor) fn program_waker(&self) -> ChildSpec {
        let config = WakerConfig {
            shared: Arc::clone(&self.inner.shared),
            subscribe: self.operation(async |this, ()| Ok(this.inner.synced.changes())),
            list: self.operation(async |this, ()| this.programs().await),
            wake: self.operation(async |this, repository| this.wake(repository).await),
        };
        ChildSpec::new("program waker", move || ProgramWaker::new(config.clone()), |_| {})
    }

    /// One for each repository that replicates files. Each is a process, so they are few. None while the database is down.
    pub(in crate::supervisor) async fn programs(&self) -> Result<Vec<Program>, Error> {
        let mut programs = Vec::new();
        let of_files = self.inner.shared.epoch_logs.of_files.borrow().clone();
        for of in of_files.iter().filter(|of| self.has_sidecars(of) && self.database_error().is_none()) {
            let mut repositories = self.repositories(of);
            while let Some(listed) = repositories.next().await.transpose()? {
                let is_running = listed.primary.zip(listed.epoch).is_some_and(|(primary, epoch)| {
                    self.inner.sidecars.runs_program(&NodeId::new(of.clone(), primary), listed.repository, epoch)
                });
                let target = Target::Path(of.clone(), listed.relative_path);
                programs.push(Program { repository: listed.repository, target, epoch: listed.epoch, is_running });
            }
        }
        Ok(programs)
    }

    async fn wake(&self, repository: RepositoryId) -> Result<(), Error> {
        // The lookup may elect, and the database may be a backup.
        if *self.inner.shared.is_starting.borrow() {
            return Err(Error::NoPrimary);
        }
        let primary = self.primary(&Target::Id(repository)).await?;
        let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
        if !self.is_trusted(&node) {
            return Err(Error::NoPrimary);
        }
        let woken = self.check_replica(&node, Check { repository, kind: CheckKind::Confirm }).await;
        if matches!(woken, Err(Error::NoWriteQuorum { .. })) {
            self.restore_write_quorum(&primary);
        }
        woken
    }

    /// Elects another primary, unless automatic failover is paused or off. The sidecars have the backoff.
    pub(super) async fn move_program(&self, read: ElectionSnapshot) -> Result<(), Error> {
        let facts = &read.facts;
        let proposer = self.voter().ok_or(Error::Stopped)?;
        let history = self.primary_history(facts.repository, HISTORY).await?;
        let former: Vec<_> = history.into_iter().filter_map(|change| change.previous).collect();
        let candidates = facts.replicas.iter().map(|replica| &replica.storage).filter(|storage| {
            facts.primary.as_ref() != Some(storage)
                && check_switchover(facts, &read.settings.settings, &proposer, storage).is_ok()
        });
        let successor = next_in_turn(candidates, &former).filter(|_| self.config().failover.enabled);
        let successor = successor.ok_or(Error::NoPrimary)?.clone();

        let epoch = facts.epoch;
        let occasion = Occasion { why: "program_failed", writes: RunningWrite::Ignore, renews: false };
        self.change_primary(read, &successor, epoch, occasion).await.map(drop)
    }

    pub(super) fn is_trusted(&self, node: &NodeId) -> bool {
        self.node(node).is_some_and(|node| self.inner.sidecars.is_trusted(&node, &self.inner.shared))
    }
}
