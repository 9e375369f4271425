//! Changes by operators.

use super::{Api, body::Received};
use crate::{
    access::Role,
    history::record,
    model::Source,
    operations::{Context, OperationReport, OperationState, Progress, Request, parsed},
    refusal::Refusal,
};
use actix_web::{HttpRequest, HttpResponse, web};
use std::time::Duration;
use tokio::time::timeout;

/// How long a request waits for the end of an operation. Clients try the next supervisor after a second.
const PATIENCE: Duration = Duration::from_millis(700);
/// Maximum length of an operation's id, the `Idempotency-Key`.
const ID_MAX: usize = 200;
/// Number of operations that are listed.
const LISTED: u32 = 100;

/// Plans an operation, starts it, or returns the progress of the one with the same key.
pub(super) async fn start<C: Clone + Send + Sync + 'static, R: Request>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    Received(wanted): Received<R>,
) -> Result<HttpResponse, Refusal> {
    let needed = wanted.role();
    let caller = api.admit(&request, needed)?;
    wanted.check().map_err(Refusal::invalid)?;
    let expect = wanted.terms().expect.map(|epoch| parsed("expect", epoch)).transpose()?;
    let supervisor = api.supervisor.clone();
    if wanted.terms().dry_run {
        let reason = wanted.terms().reason.unwrap_or_default().to_owned();
        let context = Context { supervisor, actor: caller.name, reason, expect, progress: None };
        let planned = api.jobs.thread.run(wanted.prepare(context)).await;
        let planned = planned.ok_or_else(|| Refusal::unavailable("the supervisor is stopping"))??;
        return Ok(api.answer(Source::Database, Duration::ZERO, planned.plan));
    }
    if needed == Role::Admin && wanted.terms().reason.is_none_or(|reason| reason.trim().is_empty()) {
        return Err(Refusal::no_reason());
    }
    // Without an id a repeated request would act again.
    let id = request.headers().get("Idempotency-Key").and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned();
    if !(1..=ID_MAX).contains(&id.len()) {
        return Err(Refusal::invalid(format!(
            "the header Idempotency-Key is missing or too long: send a new UUID, and the same one to repeat the request (at most \
             {ID_MAX} characters)"
        )));
    }
    let mut progress = api.jobs.start(supervisor, id.clone(), caller, wanted, expect)?;
    let has_ended = |progress: &Progress| matches!(progress, Progress::Ended(_));
    if let Ok(Err(_)) = timeout(PATIENCE, progress.wait_for(has_ended)).await.map(|ended| ended.map(drop)) {
        return Err(Refusal::unavailable("the supervisor is stopping"));
    }
    let now = progress.borrow().clone();
    let report = match now {
        // Another supervisor has it. Clients go on to that one, which continues if it was restarted meanwhile.
        Progress::Ended(Ok(other)) if other.state == OperationState::Running => {
            return Err(Refusal::unavailable(other.text));
        }
        Progress::Ended(ended) => ended?,
        // Another supervisor may be able to.
        Progress::Failing(refusal) => return Err(refusal),
        Progress::Running(text) => {
            OperationReport { id, state: OperationState::Running, text, ..OperationReport::default() }
        }
    };
    Ok(api.answer(Source::Database, Duration::ZERO, report))
}

/// The last operations, newest first.
pub(super) async fn list<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
) -> Result<HttpResponse, Refusal> {
    api.admit(&request, Role::Viewer)?;
    let read = api.read(&request, move |supervisor| async move {
        Ok(supervisor.operations(LISTED).await?.iter().filter_map(record).collect::<Vec<_>>())
    });
    read.await
}
