//! The application's own table and migrations, in the database that the supervisor uses too.

use crate::Failure;
use diesel_async::{
    AsyncConnection, AsyncPgConnection,
    async_connection_wrapper::AsyncConnectionWrapper,
    pooled_connection::{AsyncDieselConnectionManager, deadpool},
};
use diesel_migrations::{EmbeddedMigrations, MigrationHarness, embed_migrations};

const MIGRATIONS: EmbeddedMigrations = embed_migrations!();

diesel::table! {
    projects (path) {
        path -> Text,
        owner -> Text,
    }
}

pub type Pool = deadpool::Pool<AsyncPgConnection>;

/// Runs the application's migrations. The supervisor runs its own, before or after these.
pub async fn open(url: &str) -> Result<Pool, Failure> {
    let mut connection = AsyncConnectionWrapper::<AsyncPgConnection>::from(AsyncPgConnection::establish(url).await?);
    // diesel-async's `AsyncMigrationHarness` needs a runtime with several threads, and panics on actix's.
    actix_web::web::block(move || connection.run_pending_migrations(MIGRATIONS).map(drop)).await??;
    Ok(Pool::builder(AsyncDieselConnectionManager::new(url)).build()?)
}
