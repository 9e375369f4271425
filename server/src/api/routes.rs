//! Every path of the API, with its handler.

use super::{
    Api, activity, copies, events, feed, history, import, lists, moves, openapi, operations, overview, page,
    repositories, snapshots,
};
use crate::{
    model::{CompletedBackup, PlacementRequest, ReplicaRemoval, Resync, Trial, Verification, ZoneRequest},
    operations::OperationRequest,
    probes::{self, Probed},
    refusal::{self, Refusal},
};
use actix_web::{Route, Scope, guard, web};

impl<C: Clone + Send + Sync + 'static> Api<C> {
    /// The page, the API and the probes under a path, such as `/quorate`, or `""` for the whole server.
    #[must_use]
    pub fn scope(&self, path: &str) -> Scope {
        let at =
            |path: &str, route: Route| web::resource(path).route(route).default_service(web::to(refusal::wrong_method));
        let json =
            |limit| web::JsonConfig::default().limit(limit).error_handler(|error, _| Refusal::of_body(&error).into());
        let api = web::scope("/api/v1")
            .service(at("/overview", get().to(overview::overview::<C>)))
            .service(at("/status", get().to(overview::status::<C>)))
            .service(at("/nodes", get().to(overview::nodes::<C>)))
            .service(at("/nodes/{storage}", get().to(overview::node::<C>)))
            .service(at("/supervisors", get().to(overview::supervisors::<C>)))
            .service(at("/what-if", get().to(overview::what_if::<C>)))
            .service(at("/moves", get().to(moves::moves::<C>)))
            .service(at("/history", get().to(history::history::<C>)))
            .service(
                at("/repositories", get().to(lists::by_id::<C>))
                    .route(web::post().to(import::import::<C>))
                    .app_data(json(import::REQUEST_MAX)),
            )
            .service(at("/repositories/by-path", get().to(lists::by_path::<C>)))
            .service(at("/primary", get().to(repositories::primary::<C>)))
            .service(at("/explain", get().to(repositories::explain::<C>)))
            .service(at("/output", get().to(repositories::output::<C>)))
            .service(at("/lookup", web::post().to(repositories::lookup::<C>)))
            .service(at("/replica", web::post().to(repositories::replica::<C>)))
            .service(at("/acknowledge", web::post().to(repositories::acknowledge::<C>)))
            .service(
                at("/operations", get().to(operations::list::<C>))
                    .route(web::post().to(operations::start::<C, OperationRequest>)),
            )
            .service(at("/changes", web::get().to(feed::stream::<C>)))
            .service(at("/copies", get().to(copies::list::<C>)).route(web::post().to(copies::record::<C>)))
            .service(
                at("/snapshot", web::get().to(snapshots::backup::<C>)).route(web::put().to(snapshots::restore::<C>)),
            )
            .service(
                at("/backups", get().to(snapshots::last::<C>))
                    .route(web::post().to(operations::start::<C, CompletedBackup>)),
            )
            .service(at("/activity", get().to(activity::activity::<C>)))
            .service(at("/placement", web::post().to(operations::start::<C, PlacementRequest>)))
            .service(at("/removals", web::post().to(operations::start::<C, ReplicaRemoval>)))
            .service(at("/resyncs", web::post().to(operations::start::<C, Resync>)))
            .service(at("/verifications", web::post().to(operations::start::<C, Verification>)))
            .service(at("/trials", web::post().to(operations::start::<C, Trial>)))
            .service(at("/zones", web::post().to(operations::start::<C, ZoneRequest>)))
            .service(at("/events", web::get().to(events::stream::<C>)))
            .service(at("/openapi.json", get().to(openapi::document)))
            .default_service(web::to(refusal::not_found));
        web::scope(path)
            .app_data(web::Data::new(self.clone()))
            .app_data(web::Data::new(self.probed()))
            .app_data(json(64 * 1_024))
            .app_data(web::QueryConfig::default().error_handler(|error, _| Refusal::invalid(error).into()))
            .route("", get().to(page::page::<C>))
            .route("/", get().to(page::page::<C>))
            .service(api)
            .configure(probes::routes::<C>)
    }

    /// Only the probes and the metrics, for a port without credentials.
    #[must_use]
    pub fn probes(&self) -> Scope {
        let scope = web::scope("").app_data(web::Data::new(self.probed())).configure(probes::routes::<C>);
        // Load balancers ask for this path unless they are told another one.
        scope.route("/", probes::route().to(probes::ready::<C>))
    }

    fn probed(&self) -> Probed<C> {
        Probed {
            supervisor: self.supervisor.clone(),
            event_loop: self.event_loop.clone(),
            router: self.observer.router.clone(),
            metrics: self.metrics.clone(),
        }
    }
}

/// A route that reads. Monitoring and load balancers also send `HEAD`.
fn get() -> Route {
    web::route().guard(guard::Any(guard::Get()).or(guard::Head()))
}
