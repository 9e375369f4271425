//! The application's own routes. A project is a row of its table, and a repository of the supervisor.

use crate::{
    banner::{Banner, GetNotice},
    database::{Pool, projects},
};
use actix::Addr;
use actix_web::{
    Result,
    error::{ErrorBadRequest, ErrorConflict, ErrorInternalServerError, ErrorNotFound, ErrorServiceUnavailable},
    get, put,
    web::{Data, Path},
};
use diesel::{ExpressionMethods, OptionalExtension, QueryDsl};
use diesel_async::RunQueryDsl;
use quorate::{NewRepository, RelativePath, Supervisor, Target};

/// Creates a project. It is idempotent, because the supervisor does not take part in the application's transactions.
#[put("/project/{path:.+}")]
pub async fn create(
    supervisor: Data<Supervisor>,
    pool: Data<Pool>,
    path: Path<String>,
    owner: String,
) -> Result<&'static str> {
    let path: RelativePath = path.parse().map_err(ErrorBadRequest)?;
    let config = supervisor.config();
    let cluster = &config.virtual_storages[0];
    let replicas = cluster.nodes.iter().map(|node| node.storage.clone()).collect();
    let new = NewRepository::new(cluster.name.clone(), path.clone(), replicas);
    supervisor.repositories_add(&cluster.name, vec![new]).await.map_err(refusal)?;

    let mut connection = pool.get().await.map_err(ErrorServiceUnavailable)?;
    let row = (projects::path.eq(path.as_str()), projects::owner.eq(owner));
    let insert = diesel::insert_into(projects::table).values(row).on_conflict_do_nothing();
    let inserted = insert.execute(&mut connection).await.map_err(ErrorInternalServerError)?;
    Ok(if inserted == 0 { "it exists already\n" } else { "created\n" })
}

/// Says whose a project is, and where its writes go.
#[get("/project/{path:.+}")]
pub async fn show(supervisor: Data<Supervisor>, pool: Data<Pool>, path: Path<String>) -> Result<String> {
    let path: RelativePath = path.parse().map_err(ErrorBadRequest)?;
    let mut connection = pool.get().await.map_err(ErrorServiceUnavailable)?;
    let owner = projects::table.find(path.as_str()).select(projects::owner).get_result::<String>(&mut connection).await;
    let owner =
        owner.optional().map_err(ErrorInternalServerError)?.ok_or_else(|| ErrorNotFound("no such project\n"))?;

    let target = Target::Path(supervisor.config().virtual_storages[0].name.clone(), path);
    // `primary.connection()` is a channel to that node.
    let primary = supervisor.route(&target).await.map_err(refusal)?;
    Ok(format!("of {owner}, on {} at {}\n", primary.storage, primary.node().address()))
}

#[get("/notice")]
pub async fn notice(banner: Data<Addr<Banner>>) -> Result<String> {
    Ok(banner.send(GetNotice).await.map_err(ErrorServiceUnavailable)?.unwrap_or_default())
}

fn refusal(error: quorate::Error) -> actix_web::Error {
    if error.is_retryable() { ErrorServiceUnavailable(error) } else { ErrorConflict(error) }
}
