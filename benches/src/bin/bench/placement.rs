//! Measures plans for a million repositories on 100 nodes, and the rebuild of a dead node. Prints Markdown.
//!
//! `cargo run --profile dist -p quorate-benches -- placement [plan] [SQLite] [PostgreSQL]`; all without any.

use quorate_benches::{Result, database::Kind, placement, replication::Order};
use std::time::Duration;

#[actix_rt::main]
pub(crate) async fn main() -> Result<()> {
    let parts: Vec<String> = crate::arguments().collect();
    let is_wanted = |part: &str| parts.is_empty() || parts.iter().any(|wanted| wanted.eq_ignore_ascii_case(part));
    if is_wanted("plan") {
        println!("| change | moves | planned in | peak memory |\n|---|---|---|---|");
        for run in placement::plan(1_000_000, 100)? {
            println!("| {} | {} | {:.1} s | {} MB |", run.case, run.moves, run.took.as_secs_f64(), run.peak_megabytes);
        }
    }
    println!(
        "\n| database | 10,000 rebuilt in | lookups meanwhile | failovers meanwhile | load |\n|---|---|---|---|---|"
    );
    for database in [Kind::SQLite, Kind::PostgreSQL].into_iter().filter(|kind| is_wanted(&kind.to_string())) {
        let run = placement::rebuild(Order { database, repositories: 10_000, before: Duration::from_secs(10) }).await?;
        let [lookups, failovers] = [run.lookups, run.failovers]
            .map(|[before, meanwhile]| format!("{:.2} × ({meanwhile} µs)", meanwhile.over(&before)));
        println!("| {database} | {:.1} s | {lookups} | {failovers} | {} |", run.took.as_secs_f64(), run.machine);
    }
    Ok(())
}
