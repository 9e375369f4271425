//! Single repositories.

use super::{Api, body::Received, history};
use crate::{
    access::Role,
    explain,
    model::{self, Acknowledged, Acknowledgement, Lookup, Source, UpToDateReplica},
    overview::{
        programs,
        sidecars::{doubts, findings, sentence},
        stalls::{self, first_import_advice, slow_sentence, slow_work},
    },
    refusal::Refusal,
    target,
};
use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::future::join_all;
use quorate::{
    Error, Supervisor,
    messages::election::PrimaryAnswer,
    rules::{
        cache::lookup::{self, Freshness},
        election::{Decision, NoCandidate, Primary, Target, decide_without_electing},
        ids::{NodeId, Storage},
    },
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;

type Answered = Result<HttpResponse, Refusal>;

/// How long a refused write waits for the name of the new primary.
const SUCCESSOR_MAX: Duration = Duration::from_millis(500);

/// Returns the primary without electing one.
pub(super) async fn primary<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    wanted: web::Query<Lookup>,
) -> Answered {
    api.admit(&request, Role::Viewer)?;
    let target = wanted.target(&api.supervisor)?;
    if let Some(known) = api.supervisor.primary_now(&target) {
        return Ok(answered(&api, &known));
    }
    let read = api.read(&request, move |supervisor| async move {
        let primary = recorded(&supervisor, &target).await?;
        Ok(target::primary(&primary, &supervisor))
    });
    read.await
}

/// The recorded primary, if it can be written to.
async fn recorded<C: Clone + Send + Sync + 'static>(at: &Supervisor<C>, target: &Target) -> Result<Primary, Error> {
    let snapshot = at.repository(target).await?;
    match decide_without_electing(&snapshot.facts, &snapshot.settings.settings) {
        Decision::Keep { storage, epoch } => Ok(snapshot.facts.led_by(storage, epoch)),
        Decision::NoCandidate(NoCandidate::PrimaryNotHealthy { storage, epoch }) => {
            Err(Error::PrimaryNotHealthy { storage, epoch })
        }
        Decision::NoCandidate(
            NoCandidate::PrimaryOutdated { storage, epoch } | NoCandidate::PrimaryMarked { storage, epoch },
        ) => Err(Error::PrimaryOutdated { storage, epoch }),
        Decision::Wait(why) => Err(Error::ElectionPending(why)),
        Decision::NoCandidate(NoCandidate::NeverElected) | Decision::Elect(_) | Decision::Demote { .. } => {
            Err(Error::NoPrimary)
        }
    }
}

fn answered<C: Clone + Send + Sync + 'static>(api: &Api<C>, answer: &PrimaryAnswer) -> HttpResponse {
    let source = match answer.source {
        lookup::Source::Fresh | lookup::Source::Behind => Source::Database,
        lookup::Source::Memory => Source::Memory,
        lookup::Source::Failsafe => Source::Failsafe,
    };
    api.answer(source, answer.age, target::primary(&answer.primary, &api.supervisor))
}

/// Looks up the primary like an application does: elects one if that is due.
pub(super) async fn lookup<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    Received(wanted): Received<Lookup>,
) -> Answered {
    api.admit(&request, Role::Application)?;
    let target = wanted.target(&api.supervisor)?;
    // Not limited like other reads: applications wait for it. The elector has a bound, and a thread, of its own.
    let freshness = if wanted.latest { Freshness::Latest } else { Freshness::Cached };
    let answer = api.supervisor.lookup(&target, freshness).await?;
    Ok(answered(&api, &answer))
}

/// Selects a node for a read.
pub(super) async fn replica<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    Received(wanted): Received<Lookup>,
) -> Answered {
    api.admit(&request, Role::Application)?;
    let target = wanted.target(&api.supervisor)?;
    let freshness = if wanted.latest { Freshness::Latest } else { Freshness::Cached };
    let primary = api.supervisor.lookup(&target, freshness).await?;
    // By its path, under which the replicas are cached.
    let target = Target::Path(primary.virtual_storage.clone(), primary.relative_path.clone());
    let supervisor = api.supervisor.clone();
    let node = api.write(async move { supervisor.synced_node(&target).await }).await??;
    let (storage, address) = (node.storage().to_string(), node.address().to_string());
    let replica = UpToDateReplica { storage, address, primary: target::primary(&primary, &api.supervisor) };
    Ok(api.answer(Source::Memory, primary.age, replica))
}

/// Acknowledges a write that storage nodes have applied. It counts from then on.
pub(super) async fn acknowledge<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    Received(written): Received<Acknowledgement>,
) -> Answered {
    let caller = api.admit(&request, Role::Application)?;
    let primary = Primary::try_from(&written.primary).map_err(Refusal::invalid)?;
    if primary.cluster != *api.supervisor.cluster() {
        return Err(Refusal::conflict("the primary belongs to another cluster: look it up again"));
    }
    if caller.role < Role::Operator && is_on_sidecars(&api, &primary).await? {
        return Err(Refusal::conflict(
            "the repository is on sidecars, which acknowledge its writes: send them to a router",
        ));
    }
    let parsed = |name: &String| {
        name.parse::<Storage>().map_err(|error| Refusal::invalid(format!("acknowledged {name:?}: {error}")))
    };
    let storages = written.acknowledged.iter().map(parsed).collect::<Result<BTreeSet<Storage>, Refusal>>()?;
    for storage in &storages {
        // A misspelled name would count as a replica that missed the write.
        target::node(storage.as_str(), Some(primary.virtual_storage.as_str()), &api.supervisor)?;
    }
    let (supervisor, written) = (api.supervisor.clone(), primary.clone());
    match api.write(async move { supervisor.acknowledge(&written, &storages).await }).await? {
        Ok(generation) => Ok(api.answer(Source::Database, Duration::ZERO, Acknowledged { generation: generation.0 })),
        Err(error @ Error::StaleEpoch(_)) => Err(Refusal::stale(error, successor(&api, &primary).await)),
        Err(error) => Err(error.into()),
    }
}

/// An acknowledgement finds its repository by the id, so the virtual storage that the client names proves nothing.
async fn is_on_sidecars<C: Clone + Send + Sync + 'static>(api: &Api<C>, primary: &Primary) -> Result<bool, Refusal> {
    let supervisor = api.supervisor.clone();
    let has_any = supervisor.config().virtual_storages.iter().any(|storage| supervisor.has_sidecars(&storage.name));
    let Some(id) = primary.repository.filter(|_| has_any) else {
        return Ok(supervisor.has_sidecars(&primary.virtual_storage));
    };
    let recorded = api.write(async move { supervisor.repository(&Target::Id(id)).await }).await??;
    Ok(api.supervisor.has_sidecars(&recorded.facts.virtual_storage))
}

/// The primary that a repository has instead of this one, if that is known soon.
async fn successor<C: Clone + Send + Sync + 'static>(api: &Api<C>, of: &Primary) -> Option<model::Primary> {
    let by_path = || Target::Path(of.virtual_storage.clone(), of.relative_path.clone());
    let target = of.repository.map_or_else(by_path, Target::Id);
    let found = timeout(SUCCESSOR_MAX, api.supervisor.lookup(&target, Freshness::Latest)).await.ok()?.ok()?;
    Some(target::primary(&found.primary, &api.supervisor))
}

pub(super) async fn explain<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    wanted: web::Query<Lookup>,
) -> Answered {
    api.admit(&request, Role::Viewer)?;
    let target = wanted.target(&api.supervisor)?;
    let read = api.read(&request, move |supervisor| async move {
        let snapshot = supervisor.repository(&target).await?;
        let last = supervisor.primary_history(snapshot.facts.repository, 1).await?.pop();
        let pause = match supervisor.maintenance().await {
            Err(Error::Unsupported(_)) => None,
            read => read?.pause,
        };
        let last = last.as_ref().map(history::change);
        let conditions = supervisor.conditions().await?;
        let (of, path) = (&snapshot.facts.virtual_storage, snapshot.facts.relative_path.as_str());
        let reports = supervisor.sidecar_reports();
        let found = findings(&reports).filter(|(node, found)| node.virtual_storage == *of && found.path == path);
        let details = supervisor.sidecar_details();
        let slow = slow_work(&details).filter(|(node, slow)| node.virtual_storage == *of && slow.path == path);
        let sentences = found
            .map(|(_, found)| sentence(found))
            .chain(slow.map(slow_sentence))
            .chain(doubts(&snapshot.facts, &details))
            .chain(programs::sentences(&snapshot.facts, &details));
        let sidecars = supervisor.has_sidecars(of).then(|| sentences.collect());
        let (state, voter) = (supervisor.repository_state(&snapshot.facts).await, supervisor.voter());
        let mut explained =
            explain::explain(&snapshot, state, last, voter.as_ref(), pause.as_ref(), &conditions, sidecars);
        if !explained.explanation.writable
            && let Some(stall) =
                supervisor.stalls().await.iter().find(|stall| stall.repository == Some(snapshot.facts.repository))
        {
            explained.explanation.headline += &format!(" {}", stalls::sentence(stall));
            explained.explanation.fixes.extend(first_import_advice(&snapshot.facts, &reports));
        }
        Ok(explained)
    });
    read.await
}

/// The last lines of a repository's program, on each node that has a replica.
pub(super) async fn output<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    wanted: web::Query<Lookup>,
) -> Answered {
    api.admit(&request, Role::Admin)?;
    let target = wanted.target(&api.supervisor)?;
    let read = api.read_or_refuse(&request, move |supervisor| async move {
        let facts = supervisor.repository(&target).await?.facts;
        if !supervisor.replicates_files(&facts.virtual_storage) {
            return Err(Refusal::conflict(format!(
                "only sidecars with --files run programs, and {} has none",
                facts.virtual_storage
            )));
        }
        let ask = async |storage: Storage| {
            let node = NodeId::new(facts.virtual_storage.clone(), storage.clone());
            let lines = supervisor.program_output(&node, facts.relative_path.as_str()).await;
            let error = lines.as_ref().err().map(ToString::to_string);
            model::ProgramOutput { node: storage.to_string(), lines: lines.unwrap_or_default(), error }
        };
        let hosts: Vec<_> = facts.replicas.iter().map(|replica| replica.storage.clone()).collect();
        Ok(join_all(hosts.into_iter().map(ask)).await)
    });
    read.await
}
