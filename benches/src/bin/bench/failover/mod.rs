//! Times failovers of the real thing: `quorate serve` with routers, nodes of the blob service, and a client that writes all the time.
//!
//! `cargo run --profile dist -p quorate-benches -- failover target/dist/quorate --help`

mod client;
mod network;
mod scene;

use clap::{Parser, ValueEnum};
use client::Writer;
use futures_util::future::try_join_all;
use quorate_benches::{
    Result,
    sample::{Samples, machine},
};
use rustix::process::Signal;
use scene::{NODES, Scene, supervisor_name, until};
use std::{
    path::PathBuf,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// Calls that begin within this time after a fault belong to it.
const AFTERMATH: Duration = Duration::from_millis(200);
/// After a shorter silence a node gets a longer timeout, which the next trial would measure.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Prints, for each fault, the milliseconds until every supervisor names a new primary, and the longest call of the client. Fails if an
/// acknowledged write is lost.
#[derive(Parser)]
struct Options {
    /// The binary `quorate`
    program: PathBuf,
    /// Trials of each fault
    #[arg(long, default_value_t = 20)]
    trials: usize,
    #[arg(long, value_delimiter = ',', default_value = "kill,freeze,restart,switchover,supervisor,router")]
    faults: Vec<Fault>,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    supervisors: u16,
    #[arg(long, default_value = "default", value_parser = ["default", "lan"])]
    profile: String,
    /// Use SQLite instead of a PostgreSQL server with fsync
    #[arg(long)]
    sqlite: bool,
    /// Number of idle repositories
    #[arg(long, default_value_t = 10_000)]
    repositories: usize,
    /// Start the supervisors from this earlier binary, and upgrade one before each of the first trials
    #[arg(long, value_name = "PROGRAM")]
    earlier: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Fault {
    /// SIGKILL of the primary
    Kill,
    /// SIGSTOP of the primary
    Freeze,
    /// The primary is killed and started again at once
    Restart,
    /// All packets to the primary are lost. Needs root and iproute2
    Drop,
    /// An operator moves the primary
    Switchover,
    /// SIGKILL of a supervisor that the client does not use
    Supervisor,
    /// SIGKILL of the supervisor whose router the client uses
    Router,
    /// PostgreSQL crashes and restarts
    Database,
}

// One thread, because the kernel kills the child processes when the thread that started them ends.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() -> Result<()> {
    let options = Options::parse_from(std::env::args().skip(1));
    quorate_test_rig::use_binary(&options.program);
    let mut scene = Scene::start(&options).await?;
    let writer = Writer::start(&scene.routers)?;
    println!("{}; {} trials of each fault; milliseconds, p50 / p99", machine(), options.trials);
    println!("| fault | every supervisor names a new primary | longest call | failed calls |\n|---|---|---|---|");
    for &fault in &options.faults {
        let (mut elected, mut longest, mut failed) = (Samples::default(), Samples::default(), 0);
        for _ in 0..options.trials {
            scene.upgrade_one().await?;
            until("the cluster has recovered", async || scene.recovered().await.and(writer.reaches_all())).await?;
            let (primary, router) = (scene.primary(0).await?, writer.router());
            writer.take_calls();
            let began = Instant::now();
            let has_deposed = inflict(fault, &mut scene, primary, router).await?;
            if has_deposed {
                let scene = &scene;
                try_join_all((0..scene.routers.len()).map(|supervisor| {
                    until("there is a new primary", async move || {
                        if scene.primary(supervisor).await? == primary { Err("it is unchanged".into()) } else { Ok(()) }
                    })
                }))
                .await?;
                elected.push(began.elapsed());
            }
            sleep(AFTERMATH).await;
            until("writes go on", async || writer.has_written_since(began + AFTERMATH)).await?;
            let calls = writer.take_calls();
            longest.push(calls.longest);
            failed += calls.failed;
            writer.verify().await?;
            if matches!(fault, Fault::Freeze | Fault::Drop) {
                sleep(PAUSE_MAX).await;
            }
            scene.heal(primary).await?;
        }
        println!("| {fault:?} | {} | {} | {failed} |", cell(&elected), cell(&longest));
    }
    println!("{} writes were acknowledged, and none is lost", writer.verify().await?);
    Ok(())
}

/// Returns whether the fault calls for another primary.
async fn inflict(fault: Fault, scene: &mut Scene, primary: usize, router: usize) -> Result<bool> {
    match fault {
        Fault::Kill => scene.signal(NODES[primary], Signal::KILL),
        Fault::Freeze => scene.signal(NODES[primary], Signal::STOP),
        Fault::Restart => {
            scene.signal(NODES[primary], Signal::KILL);
            scene.revive().await?;
        }
        Fault::Drop => scene.drop_packets(primary)?,
        Fault::Switchover => scene.switchover((primary + 1) % NODES.len()).await?,
        Fault::Supervisor | Fault::Router if scene.routers.len() < 2 => {
            return Err("it is the only supervisor".into());
        }
        Fault::Supervisor => scene.signal(&supervisor_name((router + 1) % scene.routers.len()), Signal::KILL),
        Fault::Router => scene.signal(&supervisor_name(router), Signal::KILL),
        Fault::Database => scene.restart_database().await?,
    }
    Ok(matches!(fault, Fault::Kill | Fault::Freeze | Fault::Drop | Fault::Switchover))
}

fn cell(samples: &Samples) -> String {
    let summary = samples.summary();
    if summary.count == 0 {
        "-".to_owned()
    } else {
        format!("{:.1} / {:.1}", summary.median_us / 1e3, summary.p99_us / 1e3)
    }
}
