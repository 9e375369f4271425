//! Time until a returned node has all data that it missed, and the effect on lookups.
//!
//! One supervisor with its own thread. The node is down while the first lookups are measured, and returns then. A
//! transfer takes a millisecond.

use crate::{
    Result,
    database::{BenchDatabase, Kind, REPLICAS, node},
    sample::{Samples, Summary, machine},
};
use actix::Arbiter;
use quorate::{
    Config, Ports, Supervisor,
    replication::{Replication, ReplicationOptions, TransferError},
    rules::{
        cache::lookup::Freshness,
        election::Target,
        health::{
            Verdict,
            evidence::{Evidence, Hard},
        },
        ids::RepositoryId,
        settings::Profile,
    },
    testing::{cluster, probe::ScriptedTransport},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::{oneshot, watch};

/// Time limit of every step.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(300);
/// Duration of a transfer.
const TRANSFER: Duration = Duration::from_millis(1);
/// Pause between two lookups, so that they do not fill the processor themselves.
const LOOKUP_PAUSE: Duration = Duration::from_millis(1);

/// What to measure.
#[derive(Debug, Clone, Copy)]
pub struct Order {
    /// The kind of database.
    pub database: Kind,
    /// Number of repositories, all outdated on the returned node.
    pub repositories: usize,
    /// How long lookups are measured before the node returns.
    pub before: Duration,
}

/// The results.
#[derive(Debug, Clone)]
pub struct Replicated {
    /// Time from the return of the node until all its replicas are up to date.
    pub took: Duration,
    /// Lookups that read the database, before the return.
    pub before: Summary,
    /// The same while replicas are copied.
    pub meanwhile: Summary,
    /// The machine's load.
    pub machine: String,
}

/// Measures the return of one node.
///
/// # Errors
/// Any error of the database or the supervisor; if it takes too long.
pub async fn run(order: Order) -> Result<Replicated> {
    let ground = BenchDatabase::new(order.database, Profile::Default).await?;
    ground.fill(REPLICAS, order.repositories, "'g1'").await?;
    ground.sql("UPDATE repositories SET generation = 1").await?;
    ground.sql("UPDATE storage_repositories SET generation = 1 WHERE storage <> 'g3'").await?;
    let transport = ScriptedTransport::default();
    let returning = transport.node("tcp://g3:1");
    returning.answers(Evidence::Hard(Hard::Refused));
    let arbiter = Arbiter::new();
    let supervisor = supervisor(&arbiter, &ground, &transport).await?;
    let replication = supervisor.start_replication(Arc::new(transfer), ReplicationOptions::default()).await?;
    let (mut progress, all) = (replication.progress(), u64::try_from(order.repositories)?);
    let waits = progress.wait_for(|now| now.queued.values().sum::<u64>() == all);
    tokio::time::timeout(TIME_LIMIT, waits).await??;

    let (stop, stopped) = watch::channel(false);
    let before = tokio::spawn(look_up(supervisor.clone(), order.repositories, stopped.clone()));
    tokio::time::sleep(order.before).await;
    stop.send_replace(true);
    let before = before.await??;

    stop.send_replace(false);
    let meanwhile = tokio::spawn(look_up(supervisor.clone(), order.repositories, stopped));
    let returned = Instant::now();
    returning.answers(Evidence::Serving);
    let healthy = node(2)?;
    let mut consensus = supervisor.consensus();
    let is_back =
        consensus.wait_for(|known| known.as_ref().is_some_and(|known| known.verdict(&healthy) == Verdict::Healthy));
    tokio::time::timeout(TIME_LIMIT, is_back).await??;
    let copied = progress.wait_for(|now| now.copied == all);
    let failed = tokio::time::timeout(TIME_LIMIT, copied).await??.failed;
    let took = returned.elapsed();
    stop.send_replace(true);
    let meanwhile = meanwhile.await??;
    if failed > 0 {
        return Err(format!("{failed} transfers failed").into());
    }
    let target = Target::Id(RepositoryId(1));
    let up_to_date = ground.store().up_to_date(&target).await?.map_or(0, |known| known.storages.len());
    if up_to_date != REPLICAS {
        return Err(format!("only {up_to_date} replicas of the first repository are up to date").into());
    }
    supervisor.stop().await;
    Ok(Replicated { took, before: before.summary(), meanwhile: meanwhile.summary(), machine: machine() })
}

pub(crate) async fn transfer(_: Replication<u64>) -> std::result::Result<(), TransferError> {
    tokio::time::sleep(TRANSFER).await;
    Ok(())
}

/// Looks up random repositories in the database until it is stopped.
pub(crate) async fn look_up(
    supervisor: Supervisor<u64>,
    repositories: usize,
    stopped: watch::Receiver<bool>,
) -> Result<Samples> {
    let mut samples = Samples::default();
    while !*stopped.borrow() {
        let target = Target::Id(RepositoryId(i64::try_from(fastrand::usize(1..=repositories))?));
        samples.time(supervisor.lookup(&target, Freshness::Latest)).await?;
        tokio::time::sleep(LOOKUP_PAUSE).await;
    }
    Ok(samples)
}

/// A supervisor on its own thread.
pub(crate) async fn supervisor(
    arbiter: &Arbiter,
    ground: &BenchDatabase,
    transport: &ScriptedTransport,
) -> Result<Supervisor<u64>> {
    let mut config = Config::new(Profile::Default, "");
    config.name = Some("s1".parse()?);
    // Each failover is then part of a lookup.
    config.failover.settle_batch = 0;
    config.virtual_storages = cluster::scripted((1..=REPLICAS).map(|number| format!("g{number}")));
    let ports = Ports::new(ground.store(), transport.clone());
    let (answer, started) = oneshot::channel();
    arbiter.spawn(async move {
        let _ = answer.send(Supervisor::assemble(config, ports).await);
    });
    Ok(started.await??)
}
