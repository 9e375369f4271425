//! Operations on single repositories.

use super::requests::{Context, Prepared, done, foreign_nodes, parsed, primary_of};
use crate::{model::Lookup, refusal::Refusal, target, words::count};
use quorate::{
    Error, Supervisor,
    rules::{
        election::Target,
        ids::{NodeId, RelativePath, RepositoryId, Storage, VirtualStorage},
    },
    store::NewRepository,
};
use std::collections::BTreeSet;

fn names<'a>(storages: impl IntoIterator<Item = &'a Storage>) -> String {
    storages.into_iter().map(Storage::as_str).collect::<Vec<_>>().join(", ")
}

pub(super) async fn replication_factor<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    repository: &Lookup,
    factor: u32,
) -> Result<Prepared, Refusal> {
    let target = repository.target(&context.supervisor)?;
    let facts = context.supervisor.repository(&target).await?.facts;
    context.check_epoch(&facts)?;
    let supervisor = context.supervisor;
    // Removed nodes count, because the change ends their assignments.
    let mut before = supervisor.assignments(&target).await?;
    let configured = before.len();
    let latest = facts.up_to_date();
    let is_configured =
        |storage: &Storage| supervisor.node(&NodeId::new(facts.virtual_storage.clone(), storage.clone())).is_some();
    let warning = if latest.is_empty() || latest.iter().any(is_configured) {
        String::new()
    } else {
        format!(" The last write is only on nodes that are not configured ({}): keep their data.", names(&latest))
    };
    before.extend(facts.assignments.into_iter().filter(|_| !supervisor.takes_unfenced()));
    let copies = |of: &BTreeSet<Storage>| format!("{} ({})", of.len(), names(of));
    if usize::try_from(factor) == Ok(before.len()) && before.len() == configured {
        return Ok(Prepared::nothing(format!("The replication factor is {} already.", copies(&before))));
    }
    let text = format!("The replication factor changes from {} to {factor}.{warning}", copies(&before));
    Ok(Prepared::new(text, copies(&before), async move {
        let after = supervisor.replication_factor_reset(&target, factor).await?;
        Ok(done(format!("The replication factor is {}.{warning}", copies(&after)), copies(&after)))
    }))
}

pub(super) async fn accept_dataloss<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    repository: &Lookup,
    keep: &str,
) -> Result<Prepared, Refusal> {
    let (target, keep) = (repository.target(&context.supervisor)?, parsed::<Storage>("keep", keep)?);
    let facts = context.supervisor.repository(&target).await?.facts;
    let (path, before) = (facts.relative_path.clone(), primary_of(&facts));
    let Some(replica) = facts.replicas.iter().find(|replica| replica.storage == keep) else {
        let known = names(facts.replicas.iter().map(|replica| &replica.storage));
        return Err(Refusal::conflict(format!("{keep} has no replica of {path}: choose one of {known}")));
    };
    let lost = facts.generation.map_or(0, |newest| newest.0.saturating_sub(replica.generation.0));
    let has_sidecars = context.supervisor.has_sidecars(&facts.virtual_storage);
    // A sidecar can wait for writes of which the database knows nothing.
    if lost == 0 && facts.primary.as_ref() == Some(&keep) && !replica.marked && !has_sidecars {
        return Ok(Prepared::nothing(format!("{path}: {before} is primary, and has all writes.")));
    }
    context.check_epoch(&facts)?;
    let given_up = match (u64::try_from(lost), replica.generation.0 < 0) {
        (_, true) => "Its data was recorded as lost: the repository may be empty there.".to_owned(),
        _ if has_sidecars => "All writes that only others have may be lost, however many.".to_owned(),
        (Ok(0) | Err(_), _) => "No acknowledged write is lost.".to_owned(),
        (Ok(lost), _) => format!("{} that only others have {} given up.", count(lost, "write", "writes"), {
            if lost == 1 { "is" } else { "are" }
        }),
    };
    let text = format!("{path}: the replica on {keep} becomes the valid one, and {keep} the primary. {given_up}");
    let (supervisor, version) = (context.supervisor, facts.facts_version);
    Ok(Prepared::new(text, before, async move {
        let epoch = supervisor.authoritative_set(facts.repository, &keep, version).await?;
        let now = format!("{keep} (epoch {epoch})");
        let mut report = done(format!("{path}: {now} is primary."), now);
        report.epoch = Some(epoch.to_string());
        Ok(report)
    }))
}

/// Whether a repository with these recorded replicas got its data from the listed ones, so that the request to record it was carried
/// out before. Nodes may have copied it since, and the primary may have moved.
pub(crate) async fn is_recorded_from<C: Clone + Send + Sync + 'static>(
    supervisor: &Supervisor<C>,
    repository: RepositoryId,
    recorded: &BTreeSet<Storage>,
    listed: &BTreeSet<Storage>,
) -> Result<bool, Error> {
    if recorded == listed || !recorded.is_superset(listed) {
        return Ok(recorded == listed);
    }
    Ok(match supervisor.primary_history(repository, 1_000).await?.pop() {
        Some(first) if first.previous.is_none() => first.current.is_some_and(|primary| listed.contains(&primary)),
        // The history has forgotten its first primary, or it never had one.
        Some(_) => true,
        None => supervisor.repository(&Target::Id(repository)).await?.facts.primary.is_some(),
    })
}

/// Refuses a record in what may be the replacement of a lost database, because `quorate recover` needs an empty one.
async fn check_not_lost<C: Clone + Send + Sync + 'static>(
    supervisor: &Supervisor<C>,
    of: &VirtualStorage,
) -> Result<(), Refusal> {
    // A single wrong address must not stand in the way.
    if supervisor.nodes().iter().any(|node| node.node().virtual_storage == *of && node.is_healthy()) {
        return Ok(());
    }
    match foreign_nodes(supervisor).await.iter().find(|node| node.virtual_storage == *of) {
        Some(node) => Err(Refusal::conflict(format!(
            "no node is healthy, and {node} belongs to another cluster. Check `database.url`. \
             If the database was lost, restore its backup or run `quorate recover`"
        ))),
        None => Ok(()),
    }
}

pub(super) async fn add<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    path: &str,
    virtual_storage: Option<String>,
    replicas: &[String],
) -> Result<Prepared, Refusal> {
    let supervisor = context.supervisor;
    let of = target::virtual_storage(virtual_storage.as_deref(), &supervisor)?;
    let path: RelativePath = parsed("path", path)?;
    let given: BTreeSet<Storage> = replicas
        .iter()
        .map(|name| Ok(target::node(name, Some(of.as_str()), &supervisor)?.storage))
        .collect::<Result<_, Refusal>>()?;
    let all = || {
        supervisor
            .nodes()
            .iter()
            .map(|node| node.node().clone())
            .filter(|node| node.virtual_storage == of)
            .map(|node| node.storage)
            .collect()
    };
    if given.len() < replicas.len() {
        return Err(Refusal::invalid("a replica is named twice: name each storage once"));
    }
    let is_new = given.is_empty();
    let storages: BTreeSet<Storage> = if is_new { all() } else { given };
    let needs_copies = storages != all();
    let empty = supervisor.empty_repository(&of, path.clone())?;
    let has_factor = !empty.assignments.is_empty();
    let target = Target::Path(of.clone(), path.clone());
    match supervisor.repository(&target).await {
        Err(Error::RepositoryNotFound) => {}
        Ok(known) => {
            let recorded: BTreeSet<Storage> = known.facts.replicas.into_iter().map(|replica| replica.storage).collect();
            let listed = if is_new && has_factor { &recorded } else { &storages };
            if is_recorded_from(&supervisor, known.facts.repository, &recorded, listed).await? {
                return Ok(Prepared::nothing(format!(
                    "{path} is recorded already, with id {}.",
                    known.facts.repository
                )));
            }
            let error = format!("{path} is recorded already, with replicas on {}", names(&recorded));
            return Err(Refusal::conflict(error));
        }
        Err(error) => return Err(error.into()),
    }
    check_not_lost(&supervisor, &of).await?;
    if is_new && supervisor.has_sidecars(&of) && quorate_router::paths_reach_commands(&supervisor, &of) != Some(false) {
        quorate_router::check_new_path(&path)
            .map_err(|why| Refusal::invalid(format!("{why}. If it exists already, name its node with --replica")))?;
    }
    let data = if is_new && supervisor.has_sidecars(&of) {
        " It continues with the latest data that sidecars have logged at this path, or else counts as empty: name a node with other data \
         with --replica."
    } else if is_new {
        " It counts as empty: if a node has data of it, name that node with --replica."
    } else if needs_copies {
        " Other nodes replace what they have of it by a copy."
    } else {
        ""
    };
    let hosts =
        if is_new && has_factor { count(empty.replicas.len() as u64, "node", "nodes") } else { names(&storages) };
    let text = format!("{path} is recorded with replicas on {hosts}. No file is created.{data}");
    Ok(Prepared::new(text, None, async move {
        let new = if is_new { empty } else { NewRepository::new(of, path.clone(), storages.into_iter().collect()) };
        let created = supervisor.repository_create(&new).await?;
        if needs_copies {
            // Nodes copy only under the epoch of a primary. If none can be elected now, the first lookup elects it.
            let _ = supervisor.primary(&target).await;
        }
        Ok(done(format!("{path} has the id {}.", created.repository), created.repository.to_string()))
    }))
}

pub(super) async fn rename<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    repository: &Lookup,
    to: &str,
) -> Result<Prepared, Refusal> {
    let (target, to) = (repository.target(&context.supervisor)?, parsed::<RelativePath>("to", to)?);
    let facts = match (context.supervisor.repository(&target).await, &target) {
        (Err(Error::RepositoryNotFound), Target::Path(of, path)) => {
            // The request may be repeated after it was done.
            context.supervisor.repository(&Target::Path(of.clone(), to.clone())).await?;
            return Ok(Prepared::nothing(format!("{to} is recorded already, and {path} is not.")));
        }
        (read, _) => read?.facts,
    };
    let path = facts.relative_path.clone();
    if path == to {
        return Ok(Prepared::nothing(format!("{path} has this path already.")));
    }
    context.check_epoch(&facts)?;
    let (supervisor, text) = (context.supervisor, format!("{path} is recorded as {to}. No file is moved."));
    Ok(Prepared::new(text, path.to_string(), async move {
        // The change must prove that the primary is known, as a write does.
        let fence = supervisor.primary(&target).await?.fence();
        supervisor.repository_rename(facts.repository, fence.as_ref(), &to).await?;
        Ok(done(format!("{path} is recorded as {to}."), to.to_string()))
    }))
}

pub(super) async fn remove<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    repository: &Lookup,
) -> Result<Prepared, Refusal> {
    let target = repository.target(&context.supervisor)?;
    let facts = match context.supervisor.repository(&target).await {
        Err(Error::RepositoryNotFound) => return Ok(Prepared::nothing("There is no such repository.".to_owned())),
        read => read?.facts,
    };
    context.check_epoch(&facts)?;
    let (path, on) = (facts.relative_path.clone(), names(facts.replicas.iter().map(|replica| &replica.storage)));
    let text = format!("The records of {path} are removed, and it cannot be written any more. Its files stay on {on}.");
    let supervisor = context.supervisor;
    Ok(Prepared::new(text, format!("id {}, replicas on {on}", facts.repository), async move {
        let fence = supervisor.primary(&target).await?.fence();
        supervisor.repository_delete(facts.repository, fence.as_ref()).await?;
        Ok(done(format!("The records of {path} are removed."), None))
    }))
}
