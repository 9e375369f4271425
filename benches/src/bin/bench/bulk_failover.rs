//! Measures a node's death: the time until it is primary of no repository, and the effect on lookups. Prints Markdown.
//!
//! `cargo run --profile dist -p quorate-benches -- bulk_failover [--led N] [--all] [--batch N] [--pause MS] [--lookups N] [--drain]`
//!
//! With `--drain` the node is first drained in a cluster of its own, and the time printed.

use quorate_benches::{Result, bulk_failover};
use std::time::Duration;

fn order() -> Result<bulk_failover::Order> {
    let mut order = bulk_failover::Order {
        led: 100_000,
        repositories: 300_000,
        batch: 500,
        pause: Duration::from_millis(5),
        lookups: 10_000,
        tasks: 8,
    };
    let mut words = crate::arguments();
    let mut all = false;
    while let Some(word) = words.next() {
        let mut number = || -> Result<u64> { Ok(words.next().ok_or("a number is missing")?.parse()?) };
        match word.as_str() {
            "--led" => order.led = usize::try_from(number()?)?,
            "--batch" => order.batch = u32::try_from(number()?)?,
            "--pause" => order.pause = Duration::from_millis(number()?),
            "--lookups" => order.lookups = usize::try_from(number()?)?,
            "--all" => all = true,
            "--drain" => {}
            other => {
                let what = "allowed are --led, --all, --drain, --batch, --pause, --lookups";
                return Err(format!("unknown word {other}; {what}").into());
            }
        }
    }
    order.repositories = if all { order.led } else { order.led * 3 };
    Ok(order)
}

#[actix_rt::main]
pub(crate) async fn main() -> Result<()> {
    let words = crate::arguments().collect::<Vec<_>>().join(" ");
    if words.split(' ').any(|word| word == "--drain") {
        let (moved, took) = bulk_failover::drain(order()?).await?;
        println!("drained: {moved} primaries moved in {took} ms");
    }
    let run = bulk_failover::run(order()?).await?;
    println!("`cargo run --profile dist -p quorate-benches -- bulk_failover {words}`");
    println!(
        "| led / all | batch, pause | noticed | all moved | by each | shares | lookups p50 / p99 µs | longest | wrong | load |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|");
    let [led, all] = run.repositories;
    let [batch, pause] = run.pace;
    println!(
        "| {led} / {all} | {batch}, {pause} ms | {} ms | {} ms | {:?} | {:?} | {} | {} | {} | {} |",
        run.noticed_ms, run.moved_ms, run.by, run.shares, run.lookups, run.longest_us, run.wrong, run.machine
    );
    Ok(())
}
