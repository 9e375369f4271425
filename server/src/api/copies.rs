//! Replicas that wait for a catch-up, and copies that were made without a supervisor.

use super::{Api, body::Received};
use crate::{
    access::Role,
    history::Stored,
    model::{CopyAttempts, ManualCopy, OutdatedReplica, OutdatedReplicaPage, RecordedCopy, Source},
    operations::{OperationReport, check_texts, parsed},
    refusal::Refusal,
    target,
    words::{count, millis, quoted},
};
use actix_web::{HttpRequest, HttpResponse, web};
use quorate::{
    Error, Supervisor,
    replication::{CopyError, CopyRefusal},
    rules::{
        election::{ElectionFacts, Target},
        epoch::Generation,
        ids::{NodeId, RepositoryId, Storage, VirtualStorage},
    },
    store::{ListedRepository, NewOperation},
};
use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;

/// Number of replicas on a page.
const PAGE: usize = 1_000;
/// Number of replicas whose attempts are shown, the oldest ones.
const ATTEMPTED: u32 = 10_000;
/// How long one page searches. It ends with what was found, and the next page continues.
const SEARCH: Duration = Duration::from_millis(500);

/// The part of the list to return.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    virtual_storage: Option<String>,
    /// Only replicas on this storage.
    node: Option<String>,
    /// Only repositories with a higher id.
    after: Option<i64>,
}

/// Lists the replicas that should have data and lack some.
pub(super) async fn list<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    selection: web::Query<Selection>,
) -> Result<HttpResponse, Refusal> {
    api.admit(&request, Role::Viewer)?;
    let Selection { virtual_storage, node, after } = selection.into_inner();
    let of = target::virtual_storage(virtual_storage.as_deref(), &api.supervisor)?;
    let node = node.map(|node| target::node(&node, Some(of.as_str()), &api.supervisor)).transpose()?;
    let read =
        api.read(&request, move |supervisor| async move { search(&supervisor, &of, node.as_ref(), after).await });
    read.await
}

async fn search<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    of: &VirtualStorage,
    only: Option<&NodeId>,
    after: Option<i64>,
) -> Result<OutdatedReplicaPage, Error> {
    let nodes = at.nodes();
    let configured = nodes.iter().map(|node| node.node()).filter(|node| node.virtual_storage == *of);
    let wanted: BTreeSet<&Storage> =
        configured.filter(|node| only.is_none_or(|only| *node == only)).map(|node| &node.storage).collect();
    let mut list = at.repositories_after(of, after.map(RepositoryId));
    let mut page = OutdatedReplicaPage { replicas: Vec::new(), next: None };
    let mut began = None;
    while let Some(listed) = list.next().await.transpose()? {
        // After the first read, which brings many: if that is slow, each page would end with its first repository.
        let began = *began.get_or_insert_with(Instant::now);
        let outdated = |storage: &&&Storage| listed.replicas.get(**storage).copied() < listed.generation;
        let outdated: Vec<&Storage> = wanted.iter().filter(outdated).copied().collect();
        if !outdated.is_empty() {
            let hosts = match at.assignments(&Target::Id(listed.repository)).await {
                // It was deleted meanwhile.
                Err(Error::RepositoryNotFound) => continue,
                hosts => hosts?,
            };
            let outdated = outdated.into_iter().filter(|storage| hosts.contains(*storage));
            page.replicas.extend(outdated.filter_map(|storage| replica(at, &listed, of, storage)));
        }
        if page.replicas.len() >= PAGE || began.elapsed() >= SEARCH {
            page.next = Some(listed.repository.0);
            break;
        }
    }
    if !page.replicas.is_empty() {
        add_attempts(at, &mut page.replicas).await?;
    }
    Ok(page)
}

async fn add_attempts<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    replicas: &mut [OutdatedReplica],
) -> Result<(), Error> {
    let unfinished = at.unfinished_copies(ATTEMPTED).await?;
    let unfinished: BTreeMap<_, _> =
        unfinished.iter().map(|copy| ((copy.repository.0, copy.target.storage.as_str()), copy)).collect();
    for replica in replicas {
        let copy = unfinished.get(&(replica.repository, replica.node.as_str()));
        replica.attempts =
            copy.map(|copy| CopyAttempts { count: copy.attempts, age_ms: millis(copy.age), error: copy.error.clone() });
    }
    Ok(())
}

fn replica<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    listed: &ListedRepository,
    of: &VirtualStorage,
    storage: &Storage,
) -> Option<OutdatedReplica> {
    let Generation(latest) = listed.generation?;
    let mut up_to_date: Vec<Storage> = listed.placement(of).up_to_date.into_iter().collect();
    up_to_date.retain(|storage| at.node(&NodeId::new(of.clone(), storage.clone())).is_some());
    up_to_date.sort_by_key(|storage| listed.primary.as_ref() != Some(storage));
    let has = listed.replicas.get(storage).filter(|generation| generation.0 >= 0);
    Some(OutdatedReplica {
        repository: listed.repository.0,
        path: listed.relative_path.to_string(),
        node: storage.to_string(),
        generation: latest,
        epoch: listed.epoch.map(|epoch| epoch.to_string()),
        learner: !listed.replicas.contains_key(storage),
        attempts: None,
        behind: has.map(|generation| latest.saturating_sub(generation.0)),
        up_to_date: up_to_date.iter().map(ToString::to_string).collect(),
    })
}

/// Records a copy. Repeated, it changes nothing.
pub(super) async fn record<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    Received(copy): Received<ManualCopy>,
) -> Result<HttpResponse, Refusal> {
    let caller = api.admit(&request, Role::Operator)?;
    check_texts(&copy, copy.reason.as_deref()).map_err(Refusal::invalid)?;
    let target = copy.repository.target(&api.supervisor)?;
    let epoch = copy.epoch.as_ref().map(|epoch| parsed("epoch", epoch)).transpose()?;
    let supervisor = api.supervisor.clone();
    let done = api.write(async move {
        let Ok(storage) = copy.node.parse::<Storage>() else {
            return Ok(Err(target::no_node(&copy.node, &supervisor)));
        };
        match supervisor.record_copy(&target, &storage, Generation(copy.generation), epoch).await {
            Ok(()) => {}
            Err(CopyError::Failed(Error::NodeNotFound(_))) => return Ok(Err(target::no_node(&copy.node, &supervisor))),
            Err(CopyError::Failed(error)) => return Err(error),
            Err(CopyError::Refused(why @ CopyRefusal::NoSuchGeneration { .. })) => {
                return Ok(Err(Refusal::invalid(why)));
            }
            Err(error) => return Ok(Err(Refusal::conflict(error.to_string()))),
        }
        let facts = supervisor.repository(&target).await?.facts;
        let recorded = state(&facts, &storage);
        remember(&supervisor, &copy, &facts, caller.name, &recorded).await;
        Ok(Ok(recorded))
    });
    Ok(api.answer(Source::Database, Duration::ZERO, done.await???))
}

fn state(facts: &ElectionFacts, storage: &Storage) -> RecordedCopy {
    let replica = facts.replicas.iter().find(|replica| replica.storage == *storage);
    let latest = facts.generation.map_or(0, |generation| generation.0);
    RecordedCopy::new(replica.map_or(-1, |replica| replica.generation.0), latest)
}

/// Adds the copy to the history. The copy counts without that, too.
async fn remember<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    copy: &ManualCopy,
    facts: &ElectionFacts,
    actor: String,
    recorded: &RecordedCopy,
) {
    let Some(supervisor) = at.config().name.clone() else { return };
    let id = uuid::Uuid::new_v4().to_string();
    let request = format!(
        "repo copied {} --node {} --generation {}",
        quoted(facts.relative_path.as_str()),
        quoted(&copy.node),
        copy.generation
    );
    let missing = u64::try_from(recorded.behind).unwrap_or(0);
    let text = match missing {
        0 => format!("{} is up to date", copy.node),
        missing => format!("{} lacks {}", copy.node, count(missing, "later write", "later writes")),
    };
    let report = OperationReport { id: id.clone(), text, changes: true, ..OperationReport::default() };
    let reason = copy.reason.clone().unwrap_or_default();
    let new = NewOperation { id: id.clone(), actor, supervisor, request, reason };
    let result = serde_json::to_string(&Stored::Done(report)).unwrap_or_default();
    let kept = async {
        at.operation_begin(&new).await?;
        at.operation_end(&id, &result).await
    };
    if let Err(error) = kept.await {
        tracing::warn!(%error, "a recorded copy is missing in the history");
    }
}
