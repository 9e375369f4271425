//! What moves, and what each node holds.

use super::Api;
use crate::{access::Role, overview::placement::placement, refusal::Refusal};
use actix_web::{HttpRequest, HttpResponse, web};

/// Number of failed catch-ups among which those of moves are looked for.
const COPIES: u32 = 1_000;

/// `GET /api/v1/moves`. Read now, because clients wait for the end of what they have just started.
pub(super) async fn moves<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
) -> Result<HttpResponse, Refusal> {
    api.admit(&request, Role::Viewer)?;
    let read = api.read(&request, |supervisor| async move {
        let (report, copies) = (supervisor.placement_report().await?, supervisor.unfinished_copies(COPIES).await?);
        Ok(placement(&report, &copies, &supervisor.sidecar_reports()))
    });
    read.await
}
