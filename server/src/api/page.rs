//! The live page: one file, without anything loaded from elsewhere.

use super::Api;
use crate::{access::Role, refusal::Refusal};
use actix_web::{HttpRequest, HttpResponse, http::header, web};
use aws_lc_rs::rand;

const PAGE: &str = include_str!("../page/index.html");

pub(super) async fn page<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
) -> Result<HttpResponse, Refusal> {
    api.admit(&request, Role::Viewer)?;
    // Relative addresses of the page need the final slash.
    if !request.path().ends_with('/') {
        let name = request.path().rsplit('/').next().unwrap_or_default();
        let to = format!("{name}/");
        return Ok(HttpResponse::PermanentRedirect().insert_header((header::LOCATION, to)).finish());
    }
    let mut random = [0; 16];
    rand::fill(&mut random).map_err(|_| Refusal::unavailable("no random numbers"))?;
    let nonce = random.map(|byte| format!("{byte:02x}")).concat();
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    );
    Ok(HttpResponse::Ok()
        .content_type("text/html; charset=utf-8")
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .insert_header((header::CONTENT_SECURITY_POLICY, policy))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .insert_header((header::REFERRER_POLICY, "no-referrer"))
        .body(PAGE.replace("NONCE", &nonce)))
}
