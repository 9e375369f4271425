//! Records many repositories at once.

use super::{Api, body::Received};
use crate::{
    access::Role,
    history::Stored,
    model::{FullImport, FullNewRepository, ImportReport, RefusedRepository, Source, Verdict},
    operations::{OperationReport, check_texts, is_recorded_from, parsed},
    refusal::Refusal,
    target,
    words::count,
};
use actix_web::{HttpRequest, HttpResponse, web};
use quorate::{
    Supervisor,
    rules::ids::{RelativePath, Storage, VirtualStorage},
    store::{self, AddedRepository, NewOperation},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Maximum number of repositories in a request.
const IMPORTED_MAX: usize = 1_000;
/// Maximum length of a request, in bytes: a thousand of the longest paths with the names of their nodes.
pub(super) const REQUEST_MAX: usize = 8 * 1_024 * 1_024;

/// `POST /api/v1/repositories`
pub(super) async fn import<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    Received(wanted): Received<FullImport>,
) -> Result<HttpResponse, Refusal> {
    let caller = api.admit(&request, Role::Application)?;
    check_texts(&wanted.reason, wanted.reason.as_deref()).map_err(Refusal::invalid)?;
    if wanted.repositories.len() > IMPORTED_MAX {
        let given = wanted.repositories.len();
        return Err(Refusal::invalid(format!("{given} repositories are too many: at most {IMPORTED_MAX} are allowed")));
    }
    let of = target::virtual_storage(wanted.virtual_storage.as_deref(), &api.supervisor)?;
    let reason = wanted.reason.unwrap_or_default();
    let candidates = candidates(&api, &of).await;
    let work = add(api.supervisor.clone(), of, wanted.repositories, candidates, caller.name, reason);
    let report = api.jobs.thread.run(work).await;
    let report = report.ok_or_else(|| Refusal::unavailable("the supervisor is stopping"))??;
    Ok(api.answer(Source::Database, Duration::ZERO, report))
}

/// The nodes that an operator lets be primary, with their ranks: whether they are healthy, their priority, whether they are near.
type Candidates = BTreeMap<Storage, (bool, i32, bool)>;

async fn candidates<C: Clone + Send + Sync + 'static>(api: &Api<C>, of: &VirtualStorage) -> Candidates {
    let Some(state) = api.observer.recent().await else { return Candidates::new() };
    let near = api.supervisor.labels().preferred(of);
    let nodes = state.built.data.overview.nodes.iter();
    let allowed = nodes.filter(|node| node.virtual_storage == of.as_str() && !node.draining && node.priority > 0);
    let ranked = allowed.filter_map(|node| {
        let storage: Storage = node.storage.parse().ok()?;
        let is_near = near.contains(&storage);
        Some((storage, (node.verdict == Verdict::Healthy && node.penalty_ms == 0, node.priority, is_near)))
    });
    ranked.collect()
}

/// One of the best candidates. So a repository has a primary, and its other replicas can be copied, before its first lookup. For that
/// purpose an unhealthy one is better than none: the copies begin when it returns.
fn chosen(candidates: &Candidates, replicas: &[Storage], needs_copies: bool, turn: usize) -> Option<Storage> {
    let best = replicas.iter().filter_map(|storage| candidates.get(storage)).max();
    let best = best.filter(|(is_healthy, ..)| *is_healthy || needs_copies)?;
    let equals: Vec<&Storage> = replicas.iter().filter(|storage| candidates.get(*storage) == Some(best)).collect();
    equals.get(turn.checked_rem(equals.len())?).copied().cloned()
}

/// Checks what can be known without the database.
fn checked(
    one: &FullNewRepository,
    of: &VirtualStorage,
    nodes: &BTreeSet<Storage>,
) -> Result<store::NewRepository, Refusal> {
    let storage = |name: &String| {
        let known = name.parse().ok().filter(|storage| nodes.contains(storage));
        known.ok_or_else(|| Refusal::missing(format!("node {name:?} does not exist")))
    };
    let mut replicas = one.replicas.iter().map(storage).collect::<Result<BTreeSet<Storage>, _>>()?;
    let primary = one.primary.as_ref().map(storage).transpose()?;
    if replicas.is_empty() {
        // Nothing says that other nodes than the primary have its data.
        replicas = primary.clone().map_or_else(|| nodes.clone(), |primary| [primary].into());
    }
    if let Some(primary) = primary.as_ref().filter(|primary| !replicas.contains(*primary)) {
        return Err(Refusal::invalid(format!("primary {primary} is not among the replicas")));
    }
    let mut new = store::NewRepository::new(of.clone(), parsed("path", &one.path)?, replicas.into_iter().collect());
    new.primary = primary;
    let on_disk = one.replica_path.as_deref().map(|path| parsed::<RelativePath>("replica_path", path)).transpose()?;
    new.replica_path = on_disk.map(String::from);
    Ok(new)
}

async fn add<C: Clone + Send + Sync + 'static>(
    supervisor: Supervisor<C>,
    of: VirtualStorage,
    wanted: Vec<FullNewRepository>,
    candidates: Candidates,
    actor: String,
    reason: String,
) -> Result<ImportReport, Refusal> {
    let nodes = supervisor.nodes();
    let here = nodes.iter().map(|node| node.node()).filter(|node| node.virtual_storage == of);
    let here: BTreeSet<Storage> = here.map(|node| node.storage.clone()).collect();
    let mut report = ImportReport::default();
    // Any number, so that single repositories are spread, too.
    let first = usize::from(uuid::Uuid::new_v4().as_bytes()[0]);
    // By path, so that each is asked for once.
    let mut by_path = BTreeMap::<_, Vec<_>>::new();
    for (index, one) in wanted.iter().enumerate() {
        match checked(one, &of, &here) {
            Ok(checked) => by_path.entry(checked.relative_path.clone()).or_default().push((index, checked)),
            Err(refusal) => report.refused.push(RefusedRepository::new(index, refusal.to_string())),
        }
    }
    let (mut indexes, mut new) = (Vec::new(), Vec::new());
    for mut entries in by_path.into_values() {
        // Of entries that differ, any may be the one that names the nodes with the data.
        let is_agreed = entries.windows(2).all(|pair| pair[0].1 == pair[1].1);
        for (index, _) in entries.drain(usize::from(is_agreed)..) {
            report.refused.push(RefusedRepository::new(index, "this path is in the request twice".to_owned()));
        }
        if let Some((index, mut one)) = entries.pop() {
            let (needs_copies, turn) = (one.replicas.len() < here.len(), first.wrapping_add(index));
            one.primary = one.primary.or_else(|| chosen(&candidates, &one.replicas, needs_copies, turn));
            indexes.push(index);
            new.push(one);
        }
    }
    if !new.is_empty() {
        let added = supervisor.repositories_add(&of, new.clone()).await?;
        for ((index, new), added) in indexes.into_iter().zip(new).zip(added) {
            match added {
                AddedRepository::Created { .. } => report.created += 1,
                AddedRepository::Known { repository, replicas } => {
                    let listed = new.replicas.into_iter().collect();
                    if wanted[index].replicas.is_empty()
                        || is_recorded_from(&supervisor, repository, &replicas, &listed).await?
                    {
                        report.known += 1;
                        continue;
                    }
                    let replicas = replicas.iter().map(Storage::as_str).collect::<Vec<_>>().join(", ");
                    let error = format!("it is recorded already, with replicas on {replicas}");
                    report.refused.push(RefusedRepository::new(index, error));
                }
                _ => {}
            }
        }
    }
    report.refused.sort_by_key(|refused| refused.index);
    if report.created > 0 {
        record(&supervisor, report.created, actor, reason).await?;
    }
    Ok(report)
}

/// Adds the import to the history.
async fn record<C: Clone + Send + Sync + 'static>(
    supervisor: &Supervisor<C>,
    created: u64,
    actor: String,
    reason: String,
) -> Result<(), Refusal> {
    let id = uuid::Uuid::new_v4().to_string();
    let name = supervisor.config().name.clone().ok_or(quorate::Error::Stopped)?;
    let new =
        NewOperation { id: id.clone(), actor, supervisor: name, request: format!("repo import {created}"), reason };
    let text = format!("{} recorded", count(created, "repository was", "repositories were"));
    let done = Stored::Done(OperationReport { id: id.clone(), changes: true, text, ..OperationReport::default() });
    supervisor.operation_begin(&new).await?;
    supervisor.operation_end(&id, &serde_json::to_string(&done).map_err(Refusal::invalid)?).await?;
    Ok(())
}
