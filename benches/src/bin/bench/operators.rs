//! How fast are the answers for operators, with many repositories, while a node dies?
//! `cargo run --profile dist -p quorate-benches -- operators target/dist/quorate [REPOSITORIES]`; default 1000000.
//!
//! PostgreSQL, 30 nodes, one supervisor. Every question is asked without pause by a client of its own: before the death of a node,
//! and from it on. Milliseconds, median / 99 of 100 / longest.

use futures_util::future::join_all;
use quorate::rules::settings::Profile;
use quorate_benches::{
    Result,
    database::{BenchDatabase, Kind},
    idle_nodes::{Node, virtual_storage},
    sample::machine,
};
use quorate_test_rig::{Site, http::Client, use_binary};
use std::{
    path::Path,
    time::{Duration, Instant},
};
use tokio::time::sleep;

const NODES: usize = 30;
/// Duration of each part.
const LASTING: Duration = Duration::from_secs(30);
/// Number of repositories that `repo import` adds at the end.
const IMPORTED: usize = 100_000;
/// Pause of a client between two questions.
const PAUSE: Duration = Duration::from_millis(100);
const QUESTIONS: [(&str, &str); 10] = [
    ("`status`", "/api/v1/status"),
    ("`nodes`", "/api/v1/nodes"),
    ("`explain`", "/api/v1/explain?id=77"),
    ("`history`", "/api/v1/history"),
    ("page", "/api/v1/overview"),
    ("`dataloss`", "/api/v1/repositories?state=at_risk"),
    ("`repo list`", "/api/v1/repositories/by-path"),
    ("`dataloss`, a later page", "/api/v1/repositories?state=at_risk&after=500000"),
    ("`repo list`, a later page", "/api/v1/repositories/by-path?after=@hashed/5"),
    ("`repo list '*77*'`", "/api/v1/repositories/by-path?pattern=*77*"),
];

#[actix_rt::main]
pub(crate) async fn main() -> Result<()> {
    let arguments: Vec<String> = crate::arguments().collect();
    let (program, repositories) = match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        [program] => (Path::new(*program), 1_000_000),
        [program, repositories] => (Path::new(*program), repositories.parse()?),
        _ => return Err("usage: operators PROGRAM [REPOSITORIES]".into()),
    };
    let ground = BenchDatabase::new(Kind::PostgreSQL, Profile::Default).await?;
    ground.fill(NODES, repositories, &format!("'g' || ((i - 1) % {NODES} + 1)")).await?;
    let mut nodes = (0..NODES).map(|_| Node::start()).collect::<Result<Vec<_>>>()?;
    use_binary(program);
    let site = Site::new();
    site.configure_with("s1", Some(ground.url()), &virtual_storage(&site, &nodes));
    site.supervisor("s1");
    let before = memory(&site)?;
    let began = Instant::now();
    let mut client = Client::connect(&site.socket("s1")).await?;
    while client.ask("GET", "/api/v1/repositories?state=at_risk", "").await?.0 != 200
        || !String::from_utf8_lossy(&client.ask("GET", "/api/v1/status", "").await?.1).contains("\"total\":")
    {
        sleep(PAUSE).await;
    }
    println!("{}; {repositories} repositories on {NODES} nodes.", machine());
    println!(
        "Counted for the first time after {:.1} s. Memory: {before} MiB before, {} MiB after.\n",
        began.elapsed().as_secs_f64(),
        memory(&site)?
    );
    let at_rest = ask_all(&site).await?;
    nodes.pop();
    let failing = ask_all(&site).await?;
    println!("| question | at rest | one node dies |\n|---|---|---|");
    for ((name, _), (rest, dying)) in QUESTIONS.iter().zip(at_rest.iter().zip(&failing)) {
        println!("| {name} | {rest} | {dying} |");
    }
    println!("\nMemory at the end: {} MiB.", memory(&site)?);
    let list: String = (0..IMPORTED).map(|number| format!("imported/{number}.git\n")).collect();
    std::fs::write(site.path("list"), list)?;
    let began = Instant::now();
    let replicas = ["--replica", "g1", "--replica", "g2", "--replica", "g3"];
    let arguments = [["repo", "import", "list", "--yes"].as_slice(), &replicas].concat();
    let (code, said, errors) = site.run("s1", &arguments);
    if code != 0 {
        return Err(errors.into());
    }
    print!("{said}");
    println!("{:.0} a second.", IMPORTED as f64 / began.elapsed().as_secs_f64());
    Ok(())
}

/// The resident memory of the supervisor, in MiB.
fn memory(site: &Site) -> Result<u64> {
    let status = site.proc_file("s1", "status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or("no VmRSS")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? / 1_024)
}

/// Asks all questions for a while, each on a connection of its own.
async fn ask_all(site: &Site) -> Result<Vec<String>> {
    let until = Instant::now() + LASTING;
    let asked = QUESTIONS.iter().map(async |(name, path)| {
        let (mut client, mut times) = (Client::connect(&site.socket("s1")).await?, Vec::new());
        while Instant::now() < until {
            let began = Instant::now();
            let (status, answer) = client.ask("GET", path, "").await?;
            times.push(began.elapsed().as_secs_f64() * 1e3);
            if status != 200 {
                return Err(format!("{name}: {status} {}", String::from_utf8_lossy(&answer)).into());
            }
            sleep(PAUSE).await;
        }
        times.sort_by(f64::total_cmp);
        let at = |hundredths: usize| times.get((times.len() - 1) * hundredths / 100).copied().unwrap_or_default();
        Ok(format!("{:.0} / {:.0} / {:.0}", at(50), at(99), at(100)))
    });
    join_all(asked).await.into_iter().collect()
}
