//! Compares and replaces the replicas of sidecars.

use super::requests::{Context, Prepared, Progress, Request, Terms, done, parsed};
use crate::{
    access::Role,
    history,
    model::{Resync, Verification, operations::OperationReport},
    overview::sidecars::{findings, mixed_versions, sentence},
    refusal::Refusal,
    target,
    words::{count, quoted},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate::{
    Error, Supervisor,
    rules::{
        election::Target,
        ids::{RelativePath, VirtualStorage},
        sidecar::{Condition, ToSidecar},
    },
};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::{Instant, sleep};

/// Maximum number of problems that a report lists.
const LISTED_MAX: usize = 100;
/// The number of repositories that are verified at a time.
const CONCURRENCY: usize = 4;

impl Request for Verification {
    fn role(&self) -> Role {
        Role::Operator
    }

    fn terms(&self) -> Terms<'_> {
        Terms { reason: self.reason.as_deref(), expect: None, dry_run: self.dry_run }
    }

    fn recorded(&self) -> String {
        let within = self.virtual_storage.as_ref().map(|name| format!(" --virtual-storage {}", quoted(name)));
        let path = self.path.as_ref().map(|path| format!(" {}", quoted(path)));
        format!("verify{}{}", path.unwrap_or_default(), within.unwrap_or_default())
    }

    async fn prepare<C: Clone + Send + Sync + 'static>(self, context: Context<C>) -> Result<Prepared, Refusal> {
        let Context { supervisor, progress, .. } = context;
        let of = target::virtual_storage(self.virtual_storage.as_deref(), &supervisor)?;
        if !supervisor.has_sidecars(&of) {
            return Err(Refusal::conflict(format!("only sidecars can be verified, and {of} has none")));
        }
        if let Some(mixed) = mixed_versions(&of, &supervisor.sidecar_details()) {
            return Err(Refusal::conflict(mixed));
        }
        let only: Option<RelativePath> = self.path.as_deref().map(|path| parsed("path", path)).transpose()?;
        if let Some(path) = &only {
            supervisor.repository(&Target::Path(of.clone(), path.clone())).await?;
        }
        let what = only.as_ref().map_or_else(|| "each repository".to_owned(), ToString::to_string);
        let plan =
            format!("The replicas of {what} are compared, while its writes pause. Those that differ are replaced.");
        Ok(Prepared::new(plan, None, async move {
            let paths = match only {
                Some(path) => stream::iter([Ok(path)]).boxed(),
                None => supervisor.repositories(&of).map_ok(|listed| listed.relative_path).boxed(),
            };
            let verify = |path| verify(supervisor.clone(), of.clone(), path);
            let mut verified = paths.map_ok(verify).try_buffer_unordered(CONCURRENCY);
            let (began, mut all, mut problems) = (Instant::now(), 0, BTreeMap::new());
            while let Some(problem) = verified.try_next().await? {
                all += 1;
                problems.extend(problem);
                problems.extend(diverged(&supervisor, &of, began));
                let text = format!("{} verified", count(all, "repository", "repositories"));
                progress.iter().for_each(|progress| _ = progress.send_replace(Progress::Running(text.clone())));
            }
            // Until each sidecar has reported again.
            sleep(ToSidecar::HEARTBEAT * 2).await;
            problems.extend(diverged(&supervisor, &of, began));
            Ok(report(all, problems))
        }))
    }
}

/// The repository with its problem, if it has one.
async fn verify<C: Clone + Send + Sync + 'static>(
    supervisor: Supervisor<C>,
    of: VirtualStorage,
    path: RelativePath,
) -> Result<Option<(String, String)>, Error> {
    let target = Target::Path(of, path.clone());
    let unchecked = async {
        supervisor.verify(&target).await?;
        let (hosts, equal) = (supervisor.assignments(&target).await?, supervisor.repository(&target).await?.facts);
        Ok::<BTreeSet<_>, Error>(&hosts - &equal.up_to_date())
    };
    let problem = match unchecked.await {
        Ok(unchecked) => {
            unchecked.first().map(|storage| format!("{path} on {storage} is out of sync, and was not compared."))
        }
        Err(Error::RepositoryNotFound) => None,
        Err(error) => Some(format!("{path} was not verified: {error}")),
    };
    Ok(problem.map(|problem| (path.to_string(), problem)))
}

fn diverged<C: Clone + Send + Sync + 'static>(
    supervisor: &Supervisor<C>,
    of: &VirtualStorage,
    since: Instant,
) -> Vec<(String, String)> {
    let reports = supervisor.sidecar_reports();
    let found = findings(&reports).filter(|(node, finding)| {
        // A report is up to a heartbeat old.
        let is_new = finding.age + ToSidecar::HEARTBEAT / 10 < since.elapsed();
        node.virtual_storage == *of
            && is_new
            && matches!(finding.condition, Condition::Diverged { .. } | Condition::Outvoted { .. })
    });
    found.map(|(_, finding)| (finding.path.clone(), sentence(finding))).collect()
}

fn report(all: u64, problems: BTreeMap<String, String>) -> OperationReport {
    let all = count(all, "repository", "repositories");
    if problems.is_empty() {
        return done(format!("The replicas of {all} are equal."), None);
    }
    let text = format!("Of {all}, {}.", count(problems.len() as u64, "has a problem", "have problems"));
    let details = problems.into_values().take(LISTED_MAX).collect();
    OperationReport { details, next: Some("quorate status".to_owned()), ..done(text, None) }
}

impl Request for Resync {
    fn role(&self) -> Role {
        Role::Operator
    }

    fn terms(&self) -> Terms<'_> {
        Terms { reason: self.reason.as_deref(), expect: self.expect.as_deref(), dry_run: self.dry_run }
    }

    fn recorded(&self) -> String {
        format!("repo resync {} --node {}", history::repository(&self.repository), quoted(&self.node))
    }

    async fn prepare<C: Clone + Send + Sync + 'static>(self, context: Context<C>) -> Result<Prepared, Refusal> {
        let (supervisor, target) = (context.supervisor.clone(), self.repository.target(&context.supervisor)?);
        let facts = supervisor.repository(&target).await?.facts;
        context.check_epoch(&facts)?;
        let node = target::node(&self.node, Some(facts.virtual_storage.as_str()), &supervisor)?;
        let (path, storage) = (facts.relative_path.clone(), node.storage.clone());
        if !supervisor.is_sidecar(&node) {
            return Err(Refusal::conflict(format!("only a sidecar can be told to resync, and {storage} is none")));
        }
        if !supervisor.assignments(&target).await?.contains(&storage) {
            return Err(Refusal::conflict(format!("{storage} is not assigned to {path}")));
        }
        if facts.up_to_date().iter().all(|other| *other == storage) {
            return Err(Refusal::conflict(format!("no other replica of {path} is in sync, so there is no source")));
        }
        let plan = format!("The data of {path} on {storage} is replaced by a snapshot of another replica.");
        Ok(Prepared::new(plan, None, async move {
            supervisor.resync(&target, &storage).await?;
            let next = Some(format!("quorate explain {}", quoted(path.as_str())));
            Ok(OperationReport { next, ..done(format!("{storage} imports a snapshot of {path}."), None) })
        }))
    }
}
