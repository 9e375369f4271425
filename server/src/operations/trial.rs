//! Tries a node's changed program by a switchover, so that a bad version stops at the first node. No second copy of a program is started
//! to find out, because it may act on other systems.

use super::requests::{Context, Prepared, Request, Terms, check_texts, done};
use crate::{
    access::Role,
    model::{Trial, operations::OperationReport},
    overview::programs::{name, runs, served_last},
    refusal::Refusal,
    target,
    words::{duration, millis, quoted},
};
use quorate::{
    Error, Supervisor,
    rules::{
        election::{SwitchoverRefusal, Target},
        epoch::Epoch,
        ids::{NodeId, RepositoryId, Storage},
        sidecar::{ProgramRun, ProgramState, ProgramVersion, Programs, ToSidecar},
    },
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a node may take to report its program, and to catch up.
const PATIENCE: Duration = Duration::from_secs(60);
/// Between two primaries no node reports a start, for less than this time.
const HANDOVER_GAP: Duration = Duration::from_secs(3);
/// The least time that the former version gets to serve again.
const RETURN_MIN: Duration = Duration::from_secs(15);
/// A program that crashes at its first calls or timers shows that within this time.
const SERVES_FOR: Duration = Duration::from_secs(3);

impl Request for Trial {
    fn role(&self) -> Role {
        Role::Operator
    }

    fn terms(&self) -> Terms<'_> {
        Terms { reason: self.reason.as_deref(), expect: None, dry_run: self.dry_run }
    }

    fn recorded(&self) -> String {
        let within = self.virtual_storage.as_ref().map(|name| format!(" --virtual-storage {}", quoted(name)));
        format!("trial {}{}", quoted(&self.node), within.unwrap_or_default())
    }

    fn check(&self) -> Result<(), String> {
        if !(1_000..=3_600_000).contains(&self.within_ms) {
            return Err(format!("within_ms = {} is not allowed: it must be 1s to 1h", self.within_ms));
        }
        check_texts(self, self.reason.as_deref())
    }

    async fn prepare<C: Clone + Send + Sync + 'static>(self, context: Context<C>) -> Result<Prepared, Refusal> {
        let at = context.supervisor;
        let node = target::node(&self.node, self.virtual_storage.as_deref(), &at)?;
        let storage = &node.storage;
        if !at.replicates_files(&node.virtual_storage) {
            return Ok(Prepared::nothing(format!("{storage} runs no program of --files, so there is nothing to try.")));
        }
        let within = Duration::from_millis(self.within_ms);
        let plan = format!(
            "If {storage} has another program than the one that has last served, one repository moves there. It moves back unless that \
             serves within {}.",
            duration(self.within_ms)
        );
        Ok(Prepared::refusable(plan, None, Attempt { at, node, within }.run()))
    }
}

struct Attempt<C> {
    at: Supervisor<C>,
    node: NodeId,
    within: Duration,
}

impl<C: Clone + Send + Sync + 'static> Attempt<C> {
    async fn run(self) -> Result<OperationReport, Refusal> {
        let storage = &self.node.storage;
        let installed = self.installed().await?;
        let program = name(&installed);
        self.until_starts_end().await;
        if served_last(&self.node.virtual_storage, &self.at.sidecar_details()) == Some(&installed) {
            return Ok(done(format!("{storage} has {program}, which has served last."), None));
        }
        let Some((repository, former)) = self.choose().await? else {
            return Ok(done(
                format!("No program serves that could move to {storage}, so {program} was not tried."),
                None,
            ));
        };

        let path = self.at.repository(&Target::Id(repository)).await?.facts.relative_path;
        let epoch = self.move_to(repository, storage).await?;
        let Err(why) = self.until_serving(repository, epoch).await else {
            return Ok(done(format!("{program} serves {path} on {storage}."), None));
        };
        let back = match self.move_back(repository, &former).await {
            Ok(Some(primary)) => format!("{path} is back on {primary}"),
            Ok(None) => format!("No other node serves {path} either"),
            Err(error) => format!("{path} could not move back to {former}: {error}"),
        };
        let programs = self.at.sidecar_details().remove(&self.node).and_then(|details| details.programs);
        let has_served = programs.and_then(|programs| programs.served).is_some_and(|(_, under)| Some(under) >= epoch);
        let changes = if has_served { " It had begun to serve, so what it has written is on all nodes." } else { "" };
        let text =
            format!("{program} does not serve on {storage}: {why}.{changes} {back}. Do not change further nodes.");
        Ok(OperationReport { next: Some(format!("quorate output {}", quoted(path.as_str()))), ..done(text, None) })
    }

    async fn installed(&self) -> Result<ProgramVersion, Refusal> {
        // A sidecar looks at its executable after each report, so only the second from now is of this moment.
        sleep(ToSidecar::HEARTBEAT * 5 / 2).await;
        let deadline = Instant::now() + PATIENCE;
        loop {
            let programs = self.at.sidecar_details().remove(&self.node).and_then(|details| details.programs);
            match programs {
                Some(Programs { installed: Some(installed), .. }) => return Ok(installed),
                Some(programs) if programs.handover_max.is_none() => {
                    return Err(Refusal::conflict(format!("the release of {} reports no program", self.node.storage)));
                }
                _ if Instant::now() >= deadline => {
                    let storage = &self.node.storage;
                    return Err(Refusal::conflict(format!("{storage} has reported no program within {PATIENCE:?}")));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits for the starts in progress, as after the drain that has preceded the change. It does not wait for programs that fail.
    async fn until_starts_end(&self) {
        let deadline = Instant::now() + self.within;
        let mut starting_at = Instant::now();
        while Instant::now() < deadline && starting_at.elapsed() < HANDOVER_GAP {
            let details = self.at.sidecar_details();
            for (_, run) in runs(&details).filter(|(node, _)| node.virtual_storage == self.node.virtual_storage) {
                match run.state {
                    ProgramState::Running => return,
                    ProgramState::Starting if run.failure.is_none() => starting_at = Instant::now(),
                    ProgramState::Starting | ProgramState::Stopped => {}
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A repository of the node whose program runs, with its primary. It prefers one that another node leads, which is the way back.
    async fn choose(&self) -> Result<Option<(RepositoryId, Storage)>, Error> {
        let details = self.at.sidecar_details();
        let mut running = Vec::new();
        for (node, run) in runs(&details) {
            if node.virtual_storage == self.node.virtual_storage && run.state == ProgramState::Running {
                running.push((run.repository, node.storage.clone()));
            }
        }
        running.sort_by_key(|(_, primary)| *primary == self.node.storage);
        for (repository, primary) in running {
            let target = Target::Id(repository);
            let hosts = self.at.assignments(&target).await?;
            if !hosts.contains(&self.node.storage) {
                continue;
            }
            if primary != self.node.storage {
                return Ok(Some((repository, primary)));
            }
            let why = "its executable was replaced while it runs: drain it first".to_owned();
            return Err(Error::Sidecar { storage: primary, why });
        }
        Ok(None)
    }

    /// A node that has just restarted needs a verdict, and its replica a catch-up.
    async fn move_to(&self, repository: RepositoryId, to: &Storage) -> Result<Option<Epoch>, Error> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self.at.switchover(&Target::Id(repository), to, None).await {
                Err(Error::SwitchoverRefused { why: SwitchoverRefusal::NotCandidate(_), .. })
                    if Instant::now() < deadline =>
                {
                    sleep(POLL_INTERVAL * 5).await;
                }
                moved => return moved.map(|primary| primary.epoch),
            }
        }
    }

    /// The error says why it does not serve.
    async fn until_serving(&self, repository: RepositoryId, epoch: Option<Epoch>) -> Result<(), String> {
        let deadline = Instant::now() + self.within;
        let mut running_since = None;
        loop {
            let details = self.at.sidecar_details();
            let mut all = runs(&details).filter(|(_, run)| run.repository == repository);
            let own = runs(&details)
                .filter(|(_, run)| run.repository == repository)
                .find(|(node, run)| **node == self.node && Some(run.epoch) == epoch)
                .map(|(_, run)| run);
            match own {
                Some(run) if run.state == ProgramState::Running => {
                    let since = running_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= SERVES_FOR {
                        return Ok(());
                    }
                }
                // While it starts, the failure may be that of an earlier election.
                Some(run) if run.state == ProgramState::Stopped || running_since.is_some() => {
                    return Err(run.failure.clone().unwrap_or_else(|| "its run has ended".to_owned()));
                }
                None if all.any(|(_, run)| Some(run.epoch) > epoch && run.state == ProgramState::Running) => {
                    return Err("another node has taken over".to_owned());
                }
                _ if Instant::now() >= deadline => {
                    return Err(format!("it has not started within {}", duration(millis(self.within))));
                }
                _ => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the node that serves again. A failed program hands over by itself, unless failover is paused.
    async fn move_back(&self, repository: RepositoryId, former: &Storage) -> Result<Option<Storage>, Error> {
        let facts = self.at.repository(&Target::Id(repository)).await?.facts;
        let epoch = match facts.primary {
            Some(primary) if primary != self.node.storage => facts.epoch,
            _ => self.move_to(repository, former).await?,
        };
        let deadline = Instant::now() + self.within.max(RETURN_MIN);
        while Instant::now() < deadline {
            let details = self.at.sidecar_details();
            let is_back = |(node, run): &(&NodeId, &ProgramRun)| {
                **node != self.node
                    && run.repository == repository
                    && Some(run.epoch) >= epoch
                    && run.state == ProgramState::Running
            };
            if let Some((node, _)) = runs(&details).find(is_back) {
                return Ok(Some(node.storage.clone()));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(None)
    }
}
