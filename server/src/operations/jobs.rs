//! Carries operations out on a thread of their own, once for each id.

use super::requests::{Context, Prepared, Progress, Request};
use crate::{
    access::Caller,
    history::Stored,
    model::operations::{OperationReport, OperationState},
    observer::Observer,
    refusal::Refusal,
};
use actix_web::{ResponseError, http::StatusCode};
use quorate::{Error, Supervisor, rules::epoch::Epoch, store::NewOperation};
use quorate_router::background::Background;
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::sleep};

/// Maximum number of operations at a time.
const RUNNING_MAX: usize = 16;
/// How far the priority of operations is below the supervisor's.
const NICE: i32 = 2;

/// How long an operation is repeated while the database fails or primaries cannot be changed.
const PATIENCE: Duration = Duration::from_secs(30);
/// The first pause between two attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The longest.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

type Running = BTreeMap<String, (serde_json::Value, watch::Receiver<Progress>)>;

/// The operations of this supervisor. Clones share them.
#[derive(Clone)]
pub(crate) struct Jobs {
    running: Arc<Mutex<Running>>,
    observer: Observer,
    pub(crate) thread: Background,
}

impl Jobs {
    pub(crate) fn new(observer: Observer) -> io::Result<Jobs> {
        let thread = Background::start("quorate-changes", NICE)?;
        Ok(Jobs { running: Arc::default(), observer, thread })
    }

    /// Starts an operation, or returns the one that runs with this id.
    pub(crate) fn start<C: Clone + Send + Sync + 'static>(
        &self,
        supervisor: Supervisor<C>,
        id: String,
        caller: Caller,
        request: impl Request,
        expect: Option<Epoch>,
    ) -> Result<watch::Receiver<Progress>, Refusal> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        let fields = serde_json::json!(request);
        if let Some((known, progress)) = running.get(&id) {
            return if *known == fields { Ok(progress.clone()) } else { Err(key_in_use()) };
        }
        if running.len() >= RUNNING_MAX {
            return Err(Refusal::busy());
        }
        let (publish, progress) = watch::channel(Progress::Running(String::new()));
        running.insert(id.clone(), (fields, progress.clone()));
        let (jobs, observer) = (Arc::clone(&self.running), self.observer.clone());
        self.thread.spawn(async move {
            let publish = Arc::new(publish);
            let context = || Context {
                supervisor: supervisor.clone(),
                actor: caller.name.clone(),
                reason: request.terms().reason.unwrap_or_default().to_owned(),
                expect,
                progress: Some(Arc::clone(&publish)),
            };
            // Record the failure before giving up, or others wait for this supervisor.
            let (began, mut pause) = (Instant::now(), BACKOFF_MIN);
            let ended = loop {
                let refusal = match carry_out(context(), &id, &request).await {
                    Err(refusal) if refusal.is_retryable() && supervisor.ended().is_none() => refusal,
                    ended => break ended,
                };
                publish.send_replace(Progress::Failing(refusal.clone()));
                if began.elapsed() > PATIENCE {
                    break Err(give_up(&supervisor, &id, &refusal).await);
                }
                sleep(pause).await;
                pause = (pause * 2).min(BACKOFF_MAX);
            };
            observer.set_changed();
            publish.send_replace(Progress::Ended(ended));
            jobs.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
        });
        Ok(progress)
    }
}

fn key_in_use() -> Refusal {
    Refusal::conflict("this Idempotency-Key belongs to another operation: send a new one")
}

/// Records an operation, does it, and records its result. An operation that has ended is not done again, and one that was
/// interrupted goes on: each can be repeated without harm.
async fn carry_out<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    id: &str,
    request: &impl Request,
) -> Result<OperationReport, Refusal> {
    let supervisor = context.supervisor.clone();
    let name = supervisor.config().name.clone().ok_or(Error::Stopped)?;
    let new = NewOperation {
        id: id.to_owned(),
        actor: context.actor.clone(),
        supervisor: name.clone(),
        request: request.recorded(),
        reason: context.reason.clone(),
    };
    if let Some(known) = supervisor.operation_begin(&new).await? {
        if known.request != new.request {
            return Err(key_in_use());
        }
        match known.result.as_deref().and_then(|result| serde_json::from_str(result).ok()) {
            Some(Stored::Done(report)) => return Ok(report),
            Some(Stored::Refused(status, error)) => return Err(Refusal::stored(status, error)),
            None => {}
        }
        let others = supervisor.cluster_status().await?.supervisors;
        if known.supervisor != name.as_str()
            && others.iter().any(|other| other.name.as_str() == known.supervisor && other.is_live)
        {
            let text = format!("supervisor {} carries it out", known.supervisor);
            return Ok(OperationReport {
                id: id.to_owned(),
                state: OperationState::Running,
                text,
                ..Default::default()
            });
        }
    }
    let ended = match request.clone().prepare(context).await {
        Ok(Prepared { plan, work: None }) => Ok(plan),
        Ok(Prepared { plan, work: Some(work) }) => {
            let changed = |report| OperationReport { changes: true, before: plan.before, ..report };
            work.await.map(changed)
        }
        Err(refusal) => Err(refusal),
    };
    let ended = ended.map(|report| OperationReport { id: id.to_owned(), state: OperationState::Done, ..report });
    let stored = match &ended {
        Ok(report) => Stored::Done(report.clone()),
        // The same request may succeed later.
        Err(refusal) if refusal.is_retryable() => return ended,
        Err(refusal) => Stored::Refused(refusal.status_code().as_u16(), refusal.to_string()),
    };
    stored.record(&supervisor, id).await;
    ended
}

/// Records that an operation is not tried any more. Until that succeeds, other supervisors believe that it goes on.
async fn give_up<C: Clone + Send + Sync + 'static>(supervisor: &Supervisor<C>, id: &str, why: &Refusal) -> Refusal {
    let status = StatusCode::INTERNAL_SERVER_ERROR.as_u16();
    let error = format!("given up after {} s: {why}", PATIENCE.as_secs());
    let stored = serde_json::to_string(&Stored::Refused(status, error.clone())).unwrap_or_default();
    while supervisor.operation_end(id, &stored).await.is_err() && supervisor.ended().is_none() {
        sleep(BACKOFF_MAX).await;
    }
    Refusal::stored(status, error)
}
