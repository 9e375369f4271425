//! What the page draws.

use super::Api;
use crate::{access::Role, model::Source, refusal::Refusal};
use actix_web::{HttpRequest, HttpResponse, web};
use std::time::Duration;

/// `GET /api/v1/activity`
pub(super) async fn activity<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
) -> Result<HttpResponse, Refusal> {
    api.admit(&request, Role::Viewer)?;
    Ok(api.answer(Source::Memory, Duration::ZERO, api.trends.activity()))
}
