//! What every operation has. A new one is a type with this trait and a path of its own, because [`Operation`](super::Operation) is released
//! and cannot get variants.

use crate::{access::Role, model::operations::OperationReport, refusal::Refusal};
use futures_util::future::BoxFuture;
use quorate::{
    Error, Supervisor,
    rules::{election::ElectionFacts, epoch::Epoch, ids::NodeId},
    store::Current,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use std::{fmt::Display, str::FromStr, sync::Arc};
use tokio::sync::watch;

/// The fields that all requests share.
pub(crate) struct Terms<'a> {
    pub(crate) reason: Option<&'a str>,
    /// The epoch that the repository must still have.
    pub(crate) expect: Option<&'a str>,
    pub(crate) dry_run: bool,
}

/// A request that is planned, carried out once for each idempotency key, and recorded.
pub(crate) trait Request: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The role that it needs.
    fn role(&self) -> Role;

    fn terms(&self) -> Terms<'_>;

    /// The request as the history stores it: as a command, which supervisors of earlier versions show unchanged.
    fn recorded(&self) -> String;

    /// Checks what can be known without the cluster. The error says what is allowed.
    fn check(&self) -> Result<(), String> {
        check_texts(self, self.terms().reason)
    }

    /// Checks the request against the cluster, and returns its plan and its work. Changes nothing.
    fn prepare<C: Clone + Send + Sync + 'static>(
        self,
        context: Context<C>,
    ) -> impl Future<Output = Result<Prepared, Refusal>> + Send;
}

/// The state of an operation.
#[derive(Debug, Clone)]
pub(crate) enum Progress {
    /// What was done so far.
    Running(String),
    /// An attempt failed, and the next one follows.
    Failing(Refusal),
    Ended(Result<OperationReport, Refusal>),
}

/// The supervisor that carries out an operation, and who asked for it.
pub(crate) struct Context<C> {
    pub(crate) supervisor: Supervisor<C>,
    pub(crate) actor: String,
    pub(crate) reason: String,
    /// The epoch that the repository must still have.
    pub(crate) expect: Option<Epoch>,
    pub(crate) progress: Option<Arc<watch::Sender<Progress>>>,
}

/// An operation that was checked: what will happen, and the work.
pub(crate) struct Prepared {
    pub(crate) plan: OperationReport,
    /// `None`: it is as wanted already.
    pub(super) work: Option<BoxFuture<'static, Result<OperationReport, Refusal>>>,
}

impl Prepared {
    /// There is nothing to change.
    pub(super) fn nothing(text: String) -> Prepared {
        Prepared { plan: OperationReport { text, ..Default::default() }, work: None }
    }

    pub(super) fn new(
        text: String,
        before: impl Into<Option<String>>,
        work: impl Future<Output = Result<OperationReport, Error>> + Send + 'static,
    ) -> Prepared {
        Prepared::refusable(text, before, async move { Ok(work.await?) })
    }

    /// For work with errors of its own.
    pub(super) fn refusable(
        text: String,
        before: impl Into<Option<String>>,
        work: impl Future<Output = Result<OperationReport, Refusal>> + Send + 'static,
    ) -> Prepared {
        let plan = OperationReport { text, before: before.into(), changes: true, ..Default::default() };
        Prepared { plan, work: Some(Box::pin(work)) }
    }

    pub(super) fn with_details(mut self, details: Vec<String>) -> Prepared {
        self.plan.details = details;
        self
    }
}

/// The result of the work.
pub(super) fn done(text: String, after: impl Into<Option<String>>) -> OperationReport {
    OperationReport { text, after: after.into(), ..Default::default() }
}

impl<C: Clone + Send + Sync + 'static> Context<C> {
    /// Fails if the repository is not under the expected epoch any more.
    pub(super) fn check_epoch(&self, facts: &ElectionFacts) -> Result<(), Error> {
        if self.expect.is_none() || self.expect == facts.epoch {
            return Ok(());
        }
        Err(Error::StaleEpoch(Current { epoch: facts.epoch, primary: facts.primary.clone() }))
    }
}

/// Reads a name of a request. The error says which.
pub(crate) fn parsed<T: FromStr<Err: Display>>(field: &str, value: &str) -> Result<T, Refusal> {
    value.parse().map_err(|error| Refusal::invalid(format!("{field} {value:?} is not allowed: {error}")))
}

/// A primary with its epoch, as in `g1 (epoch 1.5)`.
pub(super) fn primary_of(facts: &ElectionFacts) -> String {
    let epoch = facts.epoch.map(|epoch| format!(" (epoch {epoch})")).unwrap_or_default();
    facts.primary.as_ref().map_or_else(|| "none".to_owned(), |primary| format!("{primary}{epoch}"))
}

/// Maximum length of a reason, in characters. The history, and each event of the page, contain it.
const REASON_MAX: usize = 1_000;
/// Maximum length of a request, in bytes of JSON. It is recorded as a whole.
const REQUEST_MAX: usize = 16 * 1_024;

/// Checks that a request and its reason can be recorded. The error says what is allowed.
pub(crate) fn check_texts(request: &impl Serialize, reason: Option<&str>) -> Result<(), String> {
    let length = reason.map_or(0, |reason| reason.chars().count());
    if length > REASON_MAX {
        return Err(format!("reason has {length} characters: at most {REASON_MAX} are allowed"));
    }
    let request = serde_json::to_value(request).map_err(|error| error.to_string())?;
    if has_nul(&request) {
        return Err("a text contains the character NUL, which no database stores".to_owned());
    }
    let length = request.to_string().len();
    if length > REQUEST_MAX {
        return Err(format!("the request has {length} bytes: at most {REQUEST_MAX} are allowed"));
    }
    Ok(())
}

fn has_nul(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains('\0'),
        Value::Array(values) => values.iter().any(has_nul),
        Value::Object(fields) => fields.iter().any(|(name, value)| name.contains('\0') || has_nul(value)),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// The nodes that a live supervisor has found to belong to another cluster, as all do after the loss of the database.
pub(super) async fn foreign_nodes<C: Clone + Send + Sync + 'static>(supervisor: &Supervisor<C>) -> Vec<NodeId> {
    let supervisors = supervisor.cluster_status().await.into_iter().flat_map(|status| status.supervisors);
    let votes = supervisors.filter(|supervisor| supervisor.is_live).flat_map(|supervisor| supervisor.votes);
    votes.filter(|(_, vote)| vote.reason.as_deref() == Some("foreign_fence")).map(|(node, _)| node).collect()
}
