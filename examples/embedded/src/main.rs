//! An application of actix-web and diesel that embeds a supervisor. Both use one PostgreSQL database, and quorate's API and live page
//! are under `/quorate/`.
//!
//! ```text
//! DATABASE_URL=postgres://quorate@localhost/quorate cargo run -p quorate-embedded-example -- quorate.toml 127.0.0.1:8080
//! curl -X PUT -d ada http://127.0.0.1:8080/project/group/project.git
//! curl http://127.0.0.1:8080/project/group/project.git
//! curl http://127.0.0.1:8080/notice
//! ```

mod banner;
mod database;
mod routes;

use actix::Actor;
use actix_web::{App, HttpServer, web::Data};
use banner::Banner;
use quorate::{Config, Supervisor};
use quorate_server::Api;
use std::net::TcpListener;

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[actix_web::main]
async fn main() -> Result<(), Failure> {
    let mut arguments = std::env::args().skip(1);
    let file = arguments.next().unwrap_or_else(|| "quorate.toml".to_owned());
    let listen = arguments.next().unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    let url = std::env::var("DATABASE_URL").map_err(|_| "DATABASE_URL must name a PostgreSQL database")?;

    // Before the supervisor starts: a second process by mistake fails here, instead of replacing the first one.
    let listener = TcpListener::bind(&listen)?;
    let pool = Data::new(database::open(&url).await?);
    let supervisor = Supervisor::start(Config::load(file)?).await?;
    let banner = Banner::default().start();
    supervisor.subscribe(banner.clone().recipient()).await?;

    // Every client may read. `with_access` decides otherwise, for example by the application's own sessions.
    let api = Api::new(supervisor.clone())?;
    let data = Data::new(supervisor.clone());
    let server = HttpServer::new(move || {
        let app = App::new().app_data(data.clone()).app_data(pool.clone()).app_data(Data::new(banner.clone()));
        app.service((routes::create, routes::show, routes::notice)).service(api.scope("/quorate"))
    });
    println!("http://{listen}/quorate/");
    let server = server.workers(2).shutdown_timeout(2).listen(listener)?.run();

    // The application ends with its supervisor, for example when another process has taken the supervisor's name.
    let handle = server.handle();
    let ended = supervisor.until_ended();
    actix_web::rt::spawn(async move {
        ended.await;
        handle.stop(true).await;
    });
    server.await?;
    let ended = supervisor.ended();
    // The votes end at once instead of expiring.
    supervisor.stop().await;
    ended.map_or(Ok(()), |end| Err(end.into()))
}
