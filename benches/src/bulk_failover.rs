//! Duration of a bulk failover, and its effect on lookups.
//!
//! Three supervisors, each with its own store and thread, share one PostgreSQL database. One of three nodes dies. One
//! second later, lookups of random repositories by path begin on all supervisors.

use crate::{
    Result,
    database::{BenchDatabase, Kind, REPLICAS, SUPERVISORS, node, postgres_at},
    sample::{Samples, Summary, machine},
};
use actix::Arbiter;
use quorate::{
    Config, Ports, Supervisor,
    rules::{
        election::{Primary, Target},
        health::{
            Verdict,
            evidence::{Evidence, Hard},
            stream::HealthStreamEvent,
        },
        ids::{RelativePath, VirtualStorage},
        settings::Profile,
    },
    testing::{cluster, probe::ScriptedTransport},
};
use serde::Serialize;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// Time limit of every step.
const TIME_LIMIT: Duration = Duration::from_secs(300);
/// Time between the death and the first lookup.
const LOOKUP_DELAY: Duration = Duration::from_secs(1);

/// What to measure.
#[derive(Debug, Clone, Copy)]
pub struct Order {
    /// Number of repositories whose primary is the dead node.
    pub led: usize,
    /// Number of all repositories.
    pub repositories: usize,
    /// Repositories per batch; 0 turns bulk failover off.
    pub batch: u32,
    /// Pause between two batches.
    pub pause: Duration,
    /// Number of lookups in all tasks.
    pub lookups: usize,
    /// Number of tasks with lookups.
    pub tasks: usize,
}

/// The results.
#[derive(Debug, Clone, Serialize)]
pub struct Measured {
    /// Number of repositories whose primary the dead node was, and of all.
    pub repositories: [usize; 2],
    /// Repositories per batch, and the pause between two batches in milliseconds.
    pub pace: [u64; 2],
    /// Milliseconds from the death until a supervisor's consensus reported it.
    pub noticed_ms: u128,
    /// Milliseconds from the death until the node was primary of no repository.
    pub moved_ms: u128,
    /// Repositories failed over by each supervisor.
    pub by: Vec<u64>,
    /// New primaries per node.
    pub shares: Vec<(String, i64)>,
    /// Duration of lookups during the failover.
    pub lookups: Summary,
    /// The longest lookup in microseconds.
    pub longest_us: u128,
    /// Number of lookups that returned the dead node, an error, or an impossible result.
    pub wrong: usize,
    /// The machine's load.
    pub machine: String,
}

struct Cluster {
    ground: BenchDatabase,
    transport: ScriptedTransport,
    supervisors: Vec<Supervisor<u64>>,
    _arbiters: Vec<Arbiter>,
}

async fn start(order: Order) -> Result<Cluster> {
    let ground = BenchDatabase::new(Kind::PostgreSQL, Profile::Default).await?;
    // The first node is the primary of the first `led` repositories. If that is not all of them, the others are
    // distributed evenly.
    let primary = if order.led == order.repositories { "'g1'" } else { "'g' || ((i - 1) % 3 + 1)" };
    ground.fill(REPLICAS, order.repositories, primary).await?;
    let transport = ScriptedTransport::default();
    let (mut supervisors, mut arbiters) = (Vec::new(), Vec::new());
    for number in 1..=SUPERVISORS {
        let arbiter = Arbiter::new();
        supervisors.push(supervisor(&arbiter, number, &ground, &transport, order).await?);
        arbiters.push(arbiter);
    }
    Ok(Cluster { ground, transport, supervisors, _arbiters: arbiters })
}

/// Drains the node instead, without lookups. Returns the number of moved primaries and the milliseconds.
///
/// # Errors
/// Any error of the database or a supervisor.
pub async fn drain(order: Order) -> Result<(u64, u128)> {
    let cluster = start(order).await?;
    let (node, began) = (node(0)?, Instant::now());
    let supervisor = cluster.supervisors.first().ok_or("there is no supervisor")?;
    supervisor.drain(&node).await?;
    let moved = supervisor.move_primaries(&node, |_| {}).await?;
    Ok((moved.moved, began.elapsed().as_millis()))
}

/// Measures the death of one node.
///
/// # Errors
/// Any error of the database or a supervisor; if it takes too long.
pub async fn run(order: Order) -> Result<Measured> {
    let Cluster { ground, transport, supervisors, _arbiters } = start(order).await?;
    let dead = node(0)?;
    // Like a killed process: its port refuses connections and its health streams end.
    transport.node("tcp://g1:1").answers(Evidence::Hard(Hard::Refused));
    transport.node("tcp://g1:1").says(HealthStreamEvent::Ended(Evidence::Hard(Hard::Reset)));
    let died = Instant::now();
    let noticed = async {
        let mut consensus = supervisors[0].consensus();
        let down = |known: &Option<_>| {
            known.as_ref().is_some_and(|known: &Arc<quorate::rules::health::consensus::Consensus>| {
                known.verdict(&dead) == Verdict::Unhealthy
            })
        };
        consensus.wait_for(down).await.map(|_| died.elapsed())
    };
    let asking = async {
        tokio::time::sleep_until((died + LOOKUP_DELAY).into()).await;
        let share = order.lookups / order.tasks.max(1);
        let mut tasks = Vec::new();
        for task in 0..order.tasks {
            let supervisor = supervisors[task % SUPERVISORS].clone();
            tasks.push(tokio::spawn(ask(supervisor, order.repositories, share, task)));
        }
        let mut answers = Vec::new();
        for task in tasks {
            answers.extend(task.await?);
        }
        Result::Ok(answers)
    };
    let moved = async {
        let client = ground.raw().await;
        // Each check continues where the last one found a repository, because no repository gets a dead primary.
        // Starting at the beginning would read all finished rows and slow down the measurement.
        let left = "SELECT repository_id FROM repositories WHERE repository_id >= $1 AND virtual_storage = 'v' \
                    AND \"primary\" = 'g1' ORDER BY repository_id LIMIT 1";
        let left = client.prepare(left).await?;
        let mut first = 0_i64;
        // Without bulk failover only the lookups are measured.
        while order.batch > 0
            && let Some(row) = client.query_opt(&left, &[&first]).await?
        {
            first = row.get(0);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Result::Ok(died.elapsed())
    };
    let all = async { tokio::join!(noticed, asking, moved) };
    let (noticed, answers, moved) = tokio::time::timeout(TIME_LIMIT, all).await?;
    let (noticed, answers, moved) = (noticed?, answers?, moved?);
    let (times, mut wrong) = (samples(&answers), 0);
    let client = ground.raw().await;
    let elected = client.prepare("SELECT current FROM primary_changes WHERE epoch = $1 AND repository_id = $2").await?;
    for (_, answer) in &answers {
        let Ok(primary) = answer else {
            eprintln!("wrong: {answer:?}");
            wrong += 1;
            continue;
        };
        let (epoch, id) = (primary.epoch.map(|epoch| epoch.to_i64()), primary.repository.map(|id| id.0));
        let current = client.query_opt(&elected, &[&epoch, &id]).await?.and_then(|row| row.get::<_, Option<String>>(0));
        if current.as_deref() != Some(primary.storage.as_str()) || primary.storage == dead.storage {
            eprintln!("wrong: {primary:?}, recorded was {current:?}");
            wrong += 1;
        }
    }
    let shares =
        "SELECT current, count(*) FROM primary_changes WHERE previous = 'g1' GROUP BY current ORDER BY current";
    let shares = client.query(shares, &[]).await?;
    let by = supervisors.iter().map(|supervisor| {
        let known = supervisor.bulk_failover().borrow().clone();
        known.get(&dead).map_or(0, |progress| progress.settled)
    });
    Ok(Measured {
        repositories: [order.led, order.repositories],
        pace: [u64::from(order.batch), u64::try_from(order.pause.as_millis())?],
        noticed_ms: noticed.as_millis(),
        moved_ms: moved.as_millis(),
        by: by.collect(),
        shares: shares.iter().map(|row| (row.get(0), row.get(1))).collect(),
        lookups: times.summary(),
        longest_us: answers.iter().map(|(took, _)| took.as_micros()).max().unwrap_or(0),
        wrong,
        machine: machine(),
    })
}

type Answer = (Duration, std::result::Result<Primary, quorate::Error>);

async fn ask(supervisor: Supervisor<u64>, repositories: usize, lookups: usize, task: usize) -> Vec<Answer> {
    let mut answers = Vec::new();
    let mut random = 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(task as u64 + 1);
    for _ in 0..lookups {
        // xorshift, for random repositories.
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        let number = random % repositories as u64 + 1;
        let (Ok(of), Ok(path)) = (VirtualStorage::new("v"), RelativePath::new(format!("@hashed/{number}"))) else {
            continue;
        };
        let target = Target::Path(of, path);
        let began = Instant::now();
        let answer = supervisor.primary(&target).await;
        answers.push((began.elapsed(), answer));
    }
    answers
}

fn samples(answers: &[Answer]) -> Samples {
    let mut samples = Samples::default();
    answers.iter().for_each(|(took, _)| samples.push(*took));
    samples
}

/// A supervisor on its own thread.
async fn supervisor(
    arbiter: &Arbiter,
    number: usize,
    ground: &BenchDatabase,
    transport: &ScriptedTransport,
    order: Order,
) -> Result<Supervisor<u64>> {
    let mut config = Config::new(Profile::Default, "");
    config.name = Some(format!("s{number}").parse()?);
    config.failover.settle_batch = order.batch;
    config.failover.settle_pause = order.pause;
    config.virtual_storages = cluster::scripted((1..=REPLICAS).map(|number| format!("g{number}")));
    let ports = Ports::new(Arc::new(postgres_at(ground.url()).await?), transport.clone());
    let (answer, started) = oneshot::channel();
    arbiter.spawn(async move {
        let _ = answer.send(Supervisor::assemble(config, ports).await);
    });
    Ok(started.await??)
}
