//! Measures how long a returned node takes to catch up, and the effect on lookups. Prints Markdown.
//!
//! `cargo run --profile dist -p quorate-benches -- replication [--repositories N]`

use quorate_benches::{Result, database::Kind, replication};
use std::time::Duration;

#[actix_rt::main]
pub(crate) async fn main() -> Result<()> {
    let words: Vec<String> = crate::arguments().collect();
    let repositories = match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => 10_000,
        ["--repositories", number] => number.parse()?,
        _ => return Err(format!("{words:?} is not allowed: it must be nothing or --repositories N").into()),
    };
    println!("| database | outdated | up to date after | each second | lookups before | meanwhile | load |");
    println!("|---|---|---|---|---|---|---|");
    for database in [Kind::SQLite, Kind::PostgreSQL] {
        let order = replication::Order { database, repositories, before: Duration::from_secs(10) };
        let run = replication::run(order).await?;
        let (seconds, number) = (run.took.as_secs_f64(), f64::from(u32::try_from(repositories)?));
        println!(
            "| {database} | {repositories} | {seconds:.1} s | {:.0} | {} µs | {} µs | {} |",
            number / seconds,
            run.before,
            run.meanwhile,
            run.machine
        );
    }
    Ok(())
}
