//! Backups of the data: one repository's snapshot, [with its checksum](crate::checksum).

use super::Api;
use crate::{
    access::Role,
    checksum::{CLUSTER_HEADER, COMMANDS_HEADER, Checker},
    history::Stored,
    model::{Lookup, Source},
    operations::{OperationReport, OperationState, check_texts, last_backups, parsed},
    refusal::Refusal,
    target,
    words::quoted,
};
use actix_web::{
    HttpMessage as _, HttpRequest, HttpResponse, ResponseError as _,
    http::header::{self, HeaderName, HeaderValue, IfNoneMatch},
    web::{self, Bytes},
};
use aws_lc_rs::digest::{Context, SHA256};
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use quorate::{
    Error, Supervisor,
    rules::{
        election::Target,
        ids::{RelativePath, VirtualStorage},
        sidecar::ExportStart,
    },
    store::NewOperation,
};
use serde::Deserialize;
use std::time::Duration;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

/// The longest pause within an upload.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The size of the chunks that go to a sidecar, and how many of them wait.
const CHUNKS: (usize, usize) = (256 * 1_024, 4);

/// A sidecar that has failed is soon replaced.
fn refusal(error: Error) -> Refusal {
    match error {
        Error::Sidecar { .. } | Error::Timeout(_) => Refusal::unavailable(error.to_string()),
        other => other.into(),
    }
}

/// `GET /api/v1/backups`
pub(super) async fn last<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
) -> Result<HttpResponse, Refusal> {
    api.admit(&request, Role::Viewer)?;
    api.read(&request, |supervisor| async move { last_backups(&supervisor).await }).await
}

/// `GET /api/v1/snapshot`
pub(super) async fn backup<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    wanted: web::Query<Lookup>,
) -> Result<HttpResponse, Refusal> {
    let actor = api.admit(&request, Role::Admin)?.name;
    let (supervisor, target) = (api.supervisor.clone(), wanted.target(&api.supervisor)?);
    tracing::info!(actor, repository = ?target, "a backup is taken");
    let known = match request.get_header() {
        Some(IfNoneMatch::Items(tags)) => tags.first().map(|tag| tag.tag().to_owned()),
        Some(IfNoneMatch::Any) | None => None,
    };
    let begun = api.jobs.thread.run(async move { supervisor.backup_unless(&target, known).await }).await;
    let (start, chunks) = begun.ok_or(Error::Stopped).flatten().map_err(refusal)?;
    let mut response = HttpResponse::Ok();
    match start {
        ExportStart::Unchanged => return Ok(HttpResponse::NotModified().finish()),
        // Weak, because two exports of the same data need not have the same bytes.
        ExportStart::Data { version: Some(version) } => {
            _ = response.insert_header((header::ETAG, format!("W/\"{version}\"")))
        }
        // The chunks have the error, with the name of the node.
        ExportStart::Data { version: None } | ExportStart::Rejected(_) => {}
    }

    let mut chunks = chunks.fuse();
    // Only until then can an error have a status and a text.
    let first = chunks.try_next().await.map_err(refusal)?;
    let chunks = stream::iter(first.map(Ok)).chain(chunks);
    let body = stream::try_unfold(Some((chunks, Context::new(&SHA256))), async |open| {
        let Some((mut chunks, mut hash)) = open else { return Ok::<_, Error>(None) };
        let chunk = chunks.try_next().await.inspect_err(|error| tracing::warn!(%error, "a backup has broken off"))?;
        let Some(chunk) = chunk else { return Ok(Some((Bytes::copy_from_slice(hash.finish().as_ref()), None))) };
        hash.update(&chunk);
        Ok(Some((chunk.into(), Some((chunks, hash)))))
    });
    Ok(response
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .content_type("application/octet-stream")
        .streaming(body))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Restore {
    path: String,
    virtual_storage: Option<String>,
    #[serde(default)]
    reason: String,
    #[serde(default)]
    dry_run: bool,
    #[serde(default)]
    new: bool,
}

/// `PUT /api/v1/snapshot`
pub(super) async fn restore<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    web::Query(Restore { path, virtual_storage, reason, dry_run, new }): web::Query<Restore>,
    body: web::Payload,
) -> Result<HttpResponse, Refusal> {
    let (actor, at) = (api.admit(&request, Role::Admin)?.name, api.supervisor.clone());
    check_texts(&reason, Some(&reason)).map_err(Refusal::invalid)?;
    let (of, path) =
        (target::virtual_storage(virtual_storage.as_deref(), &at)?, parsed::<RelativePath>("path", &path)?);
    if reason.trim().is_empty() {
        return Err(Refusal::no_reason());
    } else if new {
        check_new(&api, &of, &path).await?;
    } else if !at.has_sidecars(&of) {
        return Err(Refusal::conflict(format!("only sidecars can restore a snapshot, and {of} has none")));
    }
    let text = if new {
        format!("{path} is recorded, with a copy of the files on each of its nodes.")
    } else {
        format!("The data of {path} is replaced by a snapshot.")
    };
    let plan = OperationReport { text, changes: true, ..OperationReport::default() };
    if dry_run {
        let mut response = api.answer(Source::Database, Duration::ZERO, plan);
        let cluster = HeaderValue::try_from(at.cluster().as_str()).map_err(Refusal::invalid)?;
        response.headers_mut().insert(HeaderName::from_static(CLUSTER_HEADER), cluster);
        if quorate_router::paths_reach_commands(&at, &of) != Some(false) {
            response.headers_mut().insert(HeaderName::from_static(COMMANDS_HEADER), HeaderValue::from_static("1"));
        }
        return Ok(response);
    }
    let (id, supervisor) = (uuid::Uuid::new_v4().to_string(), at.config().name.clone().ok_or(Error::Stopped)?);
    let command = if new { "add" } else { "restore" };
    let request = format!("repo {command} {} --virtual-storage {}", quoted(path.as_str()), quoted(of.as_str()));
    let ((chunks, mut queue), (failure, mut failed)) = (mpsc::channel(CHUNKS.1), oneshot::channel());
    let restored = api.jobs.thread.run(async move {
        at.operation_begin(&NewOperation { id: id.clone(), actor, supervisor, request, reason })
            .await
            .map_err(refusal)?;
        let chunks = stream::poll_fn(move |context| queue.poll_recv(context)).boxed();
        let ended = if new {
            at.repository_seed(&of, &path, chunks)
                .await
                .map_err(refusal)
                .and_then(|created| created.map_err(Refusal::unknown))
        } else {
            replace(&at, of, path, chunks).await
        };
        let ended = ended.map(|()| OperationReport { id: id.clone(), state: OperationState::Done, ..plan });
        let ended = ended.map_err(|refusal| failed.try_recv().unwrap_or(refusal));
        let refused = |why: Refusal| Stored::Refused(why.status_code().as_u16(), why.to_string());
        ended.clone().map_or_else(refused, Stored::Done).record(&at, &id).await;
        ended
    });
    let uploaded = async move { _ = upload(body, &chunks).await.map_err(|why| failure.send(why)) };
    let report = tokio::join!(restored, uploaded).0.ok_or_else(|| Refusal::unknown(Error::Stopped))??;
    Ok(api.answer(Source::Database, Duration::ZERO, report))
}

async fn check_new<C: Clone + Send + Sync + 'static>(
    api: &Api<C>,
    of: &VirtualStorage,
    path: &RelativePath,
) -> Result<(), Refusal> {
    if !api.supervisor.replicates_files(of) {
        return Err(Refusal::conflict(format!(
            "only sidecars with --files take a directory, and {of} has none: put the data on a node, and name that with --replica"
        )));
    }
    let supervisor = api.supervisor.clone();
    let target = Target::Path(of.clone(), path.clone());
    match api.write(async move { supervisor.repository(&target).await }).await? {
        Err(Error::RepositoryNotFound) => Ok(()),
        Err(error) => Err(error.into()),
        Ok(_) => Err(Refusal::conflict(format!(
            "{path} is recorded already, and stays as it is. `quorate repo remove --data` deletes it with its files"
        ))),
    }
}

/// Passes the export on, and an empty chunk if it is intact. Reads to the end after a refusal, too, or the client would miss that.
async fn upload(mut body: web::Payload, to: &mpsc::Sender<Vec<u8>>) -> Result<(), Refusal> {
    let mut checker = Checker::default();
    while let Some(received) = timeout(PAUSE_MAX, body.next()).await.map_err(|_| Refusal::slow(PAUSE_MAX))? {
        for chunk in checker.add(&received.map_err(Refusal::invalid)?).chunks(CHUNKS.0) {
            _ = timeout(PAUSE_MAX, to.send(chunk.to_vec())).await.map_err(|_| refusal(Error::Timeout(PAUSE_MAX)))?;
        }
    }
    checker.finish().map_err(Refusal::invalid)?;
    timeout(PAUSE_MAX, to.send(Vec::new())).await.map(drop).map_err(|_| refusal(Error::Timeout(PAUSE_MAX)))
}

async fn replace<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    of: VirtualStorage,
    path: RelativePath,
    chunks: BoxStream<'static, Vec<u8>>,
) -> Result<(), Refusal> {
    let target = Target::Path(of.clone(), path.clone());
    let is_missing = matches!(at.repository(&target).await, Err(Error::RepositoryNotFound));
    if is_missing {
        at.repository_create(&at.empty_repository(&of, path)?).await.map_err(refusal)?;
    }

    // A new repository gets its other replicas by an export. If the service rejects that, there will never be a write quorum.
    if is_unwritten(at, &target).await?
        && let Ok((ExportStart::Rejected(why), _)) = at.backup_unless(&target, None).await
    {
        let mut text = format!("nothing was restored, because the service rejects this path: {why}");
        // The empty repository would fail every later backup.
        if is_missing && is_unwritten(at, &target).await? {
            let repository = at.repository(&target).await?.facts.repository;
            let fence = at.primary(&target).await?.fence();
            at.repository_delete(repository, fence.as_ref()).await?;
        } else {
            text += ". `quorate repo remove` removes its record";
        }
        return Err(Refusal::conflict(text));
    }
    at.restore(&target, chunks).await.map_err(refusal)?.map_err(Refusal::unknown)
}

/// Whether no call to the repository has been acknowledged yet.
async fn is_unwritten<C: Clone + Send + Sync + 'static>(at: &Supervisor<C>, target: &Target) -> Result<bool, Refusal> {
    Ok(at.repository(target).await.map_err(refusal)?.facts.generation.is_some_and(|generation| generation.0 == 0))
}
