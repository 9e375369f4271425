//! What every operation has. A new one is a type with this trait and a path of its own, because [`Operation`](super::Operation) is released
//! and cannot get variants.

use super::{
    OperationRequest, check_texts,
    jobs::{Context, Prepared, prepare},
};
use crate::{access::Role, api::Refusal};
use serde::{Serialize, de::DeserializeOwned};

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

impl Request for OperationRequest {
    fn role(&self) -> Role {
        self.operation.role()
    }

    fn terms(&self) -> Terms<'_> {
        Terms { reason: self.reason.as_deref(), expect: self.expect.as_deref(), dry_run: self.dry_run }
    }

    fn recorded(&self) -> String {
        // Cannot fail: all keys are text.
        serde_json::to_string(self).unwrap_or_default()
    }

    fn check(&self) -> Result<(), String> {
        if self.expect.is_some() && !self.operation.is_of_one_repository() {
            return Err(
                "expect is not allowed here: it is for operations on one repository, which has an epoch".to_owned()
            );
        }
        check_texts(self, self.reason.as_deref())
    }

    async fn prepare<C: Clone + Send + Sync + 'static>(self, context: Context<C>) -> Result<Prepared, Refusal> {
        prepare(context, self.operation).await
    }
}
