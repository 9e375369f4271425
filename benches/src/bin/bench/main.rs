//! All benchmarks that print a table, in one binary: `cargo run --profile dist -p quorate-benches -- NAME [ARGUMENTS]`.

mod acknowledge;
mod adoption;
mod api_load;
mod bulk_failover;
mod failover;
mod false_alarms;
mod nodes;
mod operators;
mod placement;
mod primaries;
mod ratios;
mod replication;
mod router;
mod scale;

use quorate_benches::Result;

type Benchmark = fn() -> Result<()>;

const BENCHMARKS: &[(&str, Benchmark)] = &[
    ("acknowledge", acknowledge::main),
    ("adoption", adoption::main),
    ("api_load", api_load::main),
    ("bulk_failover", bulk_failover::main),
    ("failover", failover::main),
    ("false_alarms", false_alarms::main),
    ("nodes", nodes::main),
    ("operators", operators::main),
    ("placement", placement::main),
    ("primaries", primaries::main),
    ("ratios", ratios::main),
    ("replication", replication::main),
    ("router", router::main),
    ("scale", scale::main),
];

fn main() -> Result<()> {
    let wanted = std::env::args().nth(1).unwrap_or_default();
    if let Some((_, benchmark)) = BENCHMARKS.iter().find(|(name, _)| *name == wanted) {
        return benchmark();
    }
    let names: Vec<&str> = BENCHMARKS.iter().map(|(name, _)| *name).collect();
    Err(format!("usage: bench NAME [ARGUMENTS], where NAME is one of {}", names.join(", ")).into())
}

/// The arguments after the benchmark's name.
fn arguments() -> impl Iterator<Item = String> {
    std::env::args().skip(2)
}
