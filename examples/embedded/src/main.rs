//! A supervisor in an actix-web application, with quorate's API and live page under `/quorate/`.
//!
//! `cargo run -p quorate-embedded-example -- quorate.toml 127.0.0.1:8080`.
//!
//! ```text
//! curl -i http://127.0.0.1:8080/project/group/project.git
//! ```

use actix_web::{App, HttpResponse, HttpServer, web};
use quorate::{Config, Supervisor, rules::election::Target};
use quorate_server::Api;
use std::{error::Error, net::TcpListener};

/// A route of the application's own: says where a project's data is.
async fn project(supervisor: web::Data<Supervisor>, path: web::Path<String>) -> HttpResponse {
    let Ok(path) = path.parse() else { return HttpResponse::BadRequest().finish() };
    let Some(virtual_storage) = supervisor.config().virtual_storages.first().map(|one| one.name.clone()) else {
        return HttpResponse::NotFound().finish();
    };
    match supervisor.route(&Target::Path(virtual_storage, path)).await {
        // `primary.connection()` is a channel to that node.
        Ok(primary) => HttpResponse::Ok().body(format!("{} at {}\n", primary.storage, primary.node().address())),
        Err(error) if error.is_retryable() => HttpResponse::ServiceUnavailable().body(error.to_string()),
        Err(error) => HttpResponse::NotFound().body(error.to_string()),
    }
}

#[actix_web::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let file = arguments.next().unwrap_or_else(|| "quorate.toml".to_owned());
    let listen = arguments.next().unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    // Before the supervisor starts: a second process by mistake fails here, instead of replacing the first one.
    let listener = TcpListener::bind(&listen)?;
    let supervisor = Supervisor::start(Config::load(file)?).await?;
    // Every client may read. `with_access` decides otherwise, for example by the application's own sessions.
    let api = Api::new(supervisor.clone())?;
    let data = web::Data::new(supervisor.clone());
    let server = HttpServer::new(move || {
        let app = App::new().app_data(data.clone()).route("/project/{path:.*}", web::get().to(project));
        app.service(api.scope("/quorate"))
    });
    println!("http://{listen}/quorate/");
    let server = server.workers(2).shutdown_timeout(2).listen(listener)?.run();
    // The application ends with its supervisor, for example when another process has taken the supervisor's name.
    let (handle, watched) = (server.handle(), supervisor.clone());
    actix_web::rt::spawn(async move {
        watched.until_ended().await;
        handle.stop(true).await;
    });
    server.await?;
    let ended = supervisor.ended();
    // The votes end at once instead of expiring.
    supervisor.stop().await;
    ended.map_or(Ok(()), |end| Err(end.into()))
}
