//! Errors of the API.

use crate::{
    access::{Caller, Role},
    model::{Failure, FullFailure, Primary},
    response::json,
};
use actix_web::{
    HttpRequest, HttpResponse, HttpResponseBuilder, ResponseError,
    error::JsonPayloadError,
    http::{StatusCode, header},
};
use quorate::error::GrpcCode;
use std::{fmt, time::Duration};

/// `Retry-After` in seconds: longer than a failover takes.
const RETRY_AFTER_SECS: u64 = 1;

/// A refused or failed request.
#[derive(Debug, Clone)]
pub(crate) struct Refusal {
    status: StatusCode,
    failure: Box<FullFailure>,
}

impl Refusal {
    fn new(status: StatusCode, code: &str, error: impl Into<String>, retryable: bool) -> Refusal {
        let failure = Failure { error: error.into(), retryable };
        Refusal { status, failure: Box::new(FullFailure::new(failure, code.to_owned(), None)) }
    }
    pub(crate) fn invalid(error: impl fmt::Display) -> Refusal {
        Self::new(StatusCode::BAD_REQUEST, "invalid_request", error.to_string(), false)
    }
    /// A refusal that was recorded before.
    pub(crate) fn stored(status: u16, error: String) -> Refusal {
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::CONFLICT);
        let code = match status {
            StatusCode::BAD_REQUEST => "invalid_request",
            StatusCode::NOT_FOUND => "not_found",
            StatusCode::INTERNAL_SERVER_ERROR => "given_up",
            _ => "refused",
        };
        Self::new(status, code, error, false)
    }
    pub(crate) fn is_retryable(&self) -> bool {
        self.failure.failure.retryable
    }
    pub(crate) fn conflict(error: impl Into<String>) -> Refusal {
        Self::new(StatusCode::CONFLICT, "refused", error, false)
    }
    /// The write was made under an old epoch. It can be repeated to this primary.
    pub(crate) fn stale(error: impl fmt::Display, primary: Option<Primary>) -> Refusal {
        let mut refusal = Self::new(StatusCode::CONFLICT, "stale_epoch", error.to_string(), true);
        refusal.failure.primary = primary;
        refusal
    }
    /// A body that cannot be read.
    pub(crate) fn of_body(error: &JsonPayloadError) -> Refusal {
        Self::new(error.status_code(), "invalid_request", error.to_string(), false)
    }
    /// A request that takes too long to arrive.
    pub(crate) fn slow(limit: Duration) -> Refusal {
        let error = format!("the request did not arrive within {} s", limit.as_secs());
        Self::new(StatusCode::REQUEST_TIMEOUT, "slow_request", error, true)
    }
    pub(crate) fn missing(what: impl Into<String>) -> Refusal {
        Self::new(StatusCode::NOT_FOUND, "not_found", what, false)
    }
    pub(crate) fn unauthenticated() -> Refusal {
        let error = "this needs a valid token: `quorate token create NAME --role viewer` makes one";
        Self::new(StatusCode::UNAUTHORIZED, "unauthenticated", error, false)
    }
    pub(crate) fn forbidden(caller: &Caller, needed: Role) -> Refusal {
        let error = format!("{} has the role {}, but this needs {needed}", caller.name, caller.role);
        Self::new(StatusCode::FORBIDDEN, "forbidden", error, false)
    }
    pub(crate) fn unavailable(error: impl Into<String>) -> Refusal {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", error, true)
    }
    pub(crate) fn no_reason() -> Refusal {
        Self::invalid("`reason` is missing: say why, for the history")
    }
    /// A change that may have been made, and is not idempotent.
    pub(crate) fn unknown(error: impl fmt::Display) -> Refusal {
        Self::new(StatusCode::GATEWAY_TIMEOUT, "outcome_unknown", error.to_string(), false)
    }
    pub(crate) fn busy() -> Refusal {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "busy", "too many requests read the database", true)
    }
}

impl From<quorate::Error> for Refusal {
    /// Maps gRPC codes to HTTP codes like gateways do, except that a violated rule is a conflict and not a bad request.
    fn from(error: quorate::Error) -> Refusal {
        let status = match error.grpc_code() {
            GrpcCode::InvalidArgument => StatusCode::BAD_REQUEST,
            GrpcCode::NotFound => StatusCode::NOT_FOUND,
            GrpcCode::Aborted | GrpcCode::FailedPrecondition => StatusCode::CONFLICT,
            GrpcCode::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            GrpcCode::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            GrpcCode::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            GrpcCode::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.code(), error.to_string(), error.is_retryable())
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.failure.failure.error)
    }
}

impl ResponseError for Refusal {
    fn status_code(&self) -> StatusCode {
        self.status
    }
    fn error_response(&self) -> HttpResponse {
        let mut response = HttpResponseBuilder::new(self.status);
        if self.is_retryable() {
            response.insert_header((header::RETRY_AFTER, RETRY_AFTER_SECS));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            // Browsers then ask for a name, which is ignored, and a password: the token.
            response.insert_header((header::WWW_AUTHENTICATE, r#"Basic realm="quorate: the password is your token""#));
        }
        json(&mut response, &self.failure)
    }
}

/// For a method that a path does not have.
pub(crate) async fn wrong_method(request: HttpRequest) -> Result<HttpResponse, Refusal> {
    let error = format!("{} is not allowed here; api/v1/openapi.json has the methods", request.method());
    Err(Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", error, false))
}

pub(crate) async fn not_found() -> Result<HttpResponse, Refusal> {
    Err(Refusal::missing("there is no such path; all are in api/v1/openapi.json"))
}
