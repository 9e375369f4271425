//! Measures the cost of Praefect's increments on its own database, before and after adoption. Prints Markdown.
//!
//! `cargo run --profile dist -p quorate-benches -- adoption`

use quorate::{
    rules::settings::{Profile, Settings},
    store::{
        HealthStore,
        postgres::{PostgresOptions, PostgresStore},
    },
};
use quorate_benches::{Result, postgres, sample::Samples};

const PRAEFECT: &str = quorate_test_postgres::PRAEFECT_SCHEMA;
const FILL: &str = "
INSERT INTO schema_migrations VALUES ('first', now());
INSERT INTO repositories (virtual_storage, relative_path, generation, \"primary\", replica_path)
SELECT 'v', 'r' || i, 0, 'g1', 'r' || i FROM generate_series(1, 1000) i;
INSERT INTO storage_repositories (virtual_storage, relative_path, storage, generation, repository_id)
SELECT 'v', relative_path, 'g' || s, 0, repository_id FROM repositories, generate_series(1, 3) s;";
/// The locks and writes of a Praefect: first the repository with its replicas, then each replica.
const INCREMENT: &str = "
WITH moved AS (
    UPDATE storage_repositories s SET generation = s.generation + 1
    FROM (SELECT repository_id, storage FROM repositories JOIN storage_repositories USING (repository_id, generation)
          WHERE repository_id = $1 AND storage = ANY ('{g1,g2,g3}') FOR UPDATE) AS current
    WHERE (s.repository_id, s.storage) = (current.repository_id, current.storage) RETURNING s.repository_id
)
UPDATE repositories SET generation = generation + 1 WHERE repository_id IN (SELECT repository_id FROM moved)";
const TURNS: i64 = 20_000;

#[actix_rt::main]
pub(crate) async fn main() -> Result<()> {
    let mut sessions = Vec::new();
    for adopted in [false, true] {
        let url = postgres::durable_cluster().database(false).await;
        let session = postgres::raw(&url).await;
        session.batch_execute(PRAEFECT).await?;
        session.batch_execute(FILL).await?;
        if adopted {
            let store = PostgresStore::open(&url, PostgresOptions::default()).await?;
            store.settings_seed(&Settings::of(Profile::Praefect)).await?;
        }
        session.batch_execute("VACUUM ANALYZE").await?;
        let increment = session.prepare(INCREMENT).await?;
        sessions.push((session, increment, Samples::default()));
    }
    // Alternates, so that other load on the machine affects both.
    for turn in 0..TURNS {
        for (session, increment, samples) in &mut sessions {
            let written = samples.time(session.execute(&*increment, &[&(turn % 1000 + 1)])).await?;
            assert_eq!(written, 1, "each increment counts");
        }
    }
    let [before, after] = [0, 1].map(|which: usize| sessions.get(which).map(|s| s.2.summary()).unwrap_or_default());
    println!("| a Praefect's increment, µs (p50 / p99) | before adoption | after | ratio |\n|---|---|---|---|");
    println!("| 1,000 repositories, {} each | {before} | {after} | {:.2} |", before.count, after.over(&before));
    Ok(())
}
