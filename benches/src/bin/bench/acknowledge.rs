//! How many writes a second can be acknowledged?
//! `cargo run --profile dist -p quorate-benches -- acknowledge target/dist/quorate [SECONDS]`
//!
//! PostgreSQL with fsync, three replicas for each repository. Callers acknowledge without pause, in Rust and over HTTP. The reference
//! commits a changed row of a small table with as many sessions.

use futures_util::future::join_all;
use quorate::{
    Config, Supervisor,
    rules::{
        election::{Primary, Target},
        ids::{RelativePath, Storage, VirtualStorage},
        settings::Profile,
    },
};
use quorate_benches::{
    Result,
    database::{BenchDatabase, Kind},
    idle_nodes::{Node, virtual_storage},
    postgres,
    sample::{Samples, machine},
};
use quorate_test_rig::{Site, http::Client, use_binary};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    path::Path,
    time::{Duration, Instant},
};

const NODES: usize = 3;
const REPOSITORIES: usize = 1_000;
/// Repositories and callers.
const SCENES: [(usize, usize); 4] = [(1, 1), (1, 64), (REPOSITORIES, 1), (REPOSITORIES, 64)];

#[actix_rt::main]
pub(crate) async fn main() -> Result<()> {
    let arguments: Vec<String> = crate::arguments().collect();
    let (program, seconds) = match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        [program] => (Path::new(*program), 5),
        [program, seconds] => (Path::new(*program), seconds.parse()?),
        _ => return Err("usage: acknowledge PROGRAM [SECONDS]".into()),
    };
    let lasting = Duration::from_secs(seconds);
    let ground = BenchDatabase::new(Kind::PostgreSQL, Profile::Default).await?;
    ground.fill(NODES, REPOSITORIES, &format!("'g' || ((i - 1) % {NODES} + 1)")).await?;
    ground.sql("CREATE TABLE plain (id bigint PRIMARY KEY, n bigint)").await?;
    ground.sql(&format!("INSERT INTO plain SELECT i, 0 FROM generate_series(1, {REPOSITORIES}) i")).await?;
    let nodes = (0..NODES).map(|_| Node::start()).collect::<Result<Vec<_>>>()?;
    use_binary(program);
    let site = Site::new();
    site.configure_with("s1", Some(ground.url()), &virtual_storage(&site, &nodes));
    site.supervisor("s1");
    let inside = format!("name = 'inside'\ndatabase.url = {:?}\n{}", ground.url(), virtual_storage(&site, &nodes));
    let supervisor = Supervisor::start(Config::from_toml(&inside)?).await?;
    let mut primaries = Vec::new();
    for number in 1..=REPOSITORIES {
        let path = RelativePath::new(format!("@hashed/{number}"))?;
        primaries.push(supervisor.primary(&Target::Path(VirtualStorage::new("v")?, path)).await?);
    }
    println!("{}; writes a second, median / 99 of 100 in µs.\n", machine());
    println!("| repositories | callers | commit of one row | Rust | HTTP |\n|---|---|---|---|---|");
    for (repositories, callers) in SCENES {
        let primaries = &primaries[..repositories];
        let reference = reference(&ground, repositories, callers, lasting).await?;
        let rust = rust(&supervisor, primaries, callers, lasting).await?;
        let http = http(&site, primaries, callers, lasting).await?;
        println!("| {repositories} | {callers} | {reference} | {rust} | {http} |");
    }
    supervisor.stop().await;
    Ok(())
}

fn cell(all: Vec<Result<Samples>>, lasting: Duration) -> Result<String> {
    let mut samples = Samples::default();
    for one in all {
        samples.extend(one?);
    }
    let summary = samples.summary();
    Ok(format!("{:.0}, {summary}", summary.count as f64 / lasting.as_secs_f64()))
}

/// The repository that a caller writes next.
fn next(caller: usize, turn: usize, callers: usize, repositories: usize) -> usize {
    (caller + turn * callers) % repositories
}

async fn reference(ground: &BenchDatabase, repositories: usize, callers: usize, lasting: Duration) -> Result<String> {
    let sessions = join_all((0..callers).map(|_| postgres::raw(ground.url()))).await;
    let until = Instant::now() + lasting;
    let write = |(caller, session): (usize, tokio_postgres::Client)| async move {
        let (mut samples, mut turn) = (Samples::default(), 0);
        let update = session.prepare("UPDATE plain SET n = n + 1 WHERE id = $1").await?;
        while Instant::now() < until {
            let id = i64::try_from(next(caller, turn, callers, repositories) + 1)?;
            samples.time(session.execute(&update, &[&id])).await?;
            turn += 1;
        }
        Ok(samples)
    };
    cell(join_all(sessions.into_iter().enumerate().map(write)).await, lasting)
}

async fn rust(at: &Supervisor, primaries: &[Primary], callers: usize, lasting: Duration) -> Result<String> {
    let applied: BTreeSet<Storage> =
        (1..=NODES).map(|number| Storage::new(format!("g{number}"))).collect::<std::result::Result<_, _>>()?;
    let until = Instant::now() + lasting;
    let write = async |caller| {
        let (mut samples, mut turn) = (Samples::default(), 0);
        while Instant::now() < until {
            let primary = &primaries[next(caller, turn, callers, primaries.len())];
            samples.time(at.acknowledge(primary, &applied)).await?;
            turn += 1;
        }
        Ok(samples)
    };
    cell(join_all((0..callers).map(write)).await, lasting)
}

async fn http(site: &Site, primaries: &[Primary], callers: usize, lasting: Duration) -> Result<String> {
    let mut client = Client::connect(&site.socket("s1")).await?;
    let mut bodies = Vec::new();
    for primary in primaries {
        let path = format!("/api/v1/primary?path={}", primary.relative_path);
        let answer: Value = serde_json::from_slice(&client.ask("GET", &path, "").await?.1)?;
        bodies.push(json!({ "primary": answer["data"], "acknowledged": ["g1", "g2", "g3"] }).to_string());
    }
    let until = Instant::now() + lasting;
    let write = async |caller| {
        let (mut client, mut samples, mut turn) = (Client::connect(&site.socket("s1")).await?, Samples::default(), 0);
        while Instant::now() < until {
            let body = &bodies[next(caller, turn, callers, bodies.len())];
            let (status, answer) = samples.time(client.ask("POST", "/api/v1/acknowledge", body)).await?;
            if status != 200 {
                return Err(format!("{status}: {}", String::from_utf8_lossy(&answer)).into());
            }
            turn += 1;
        }
        Ok(samples)
    };
    cell(join_all((0..callers).map(write)).await, lasting)
}
