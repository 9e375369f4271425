//! Reports are promises: in a quiet cluster each repository does what they say, and a forecast says what then happens.

use crate::{
    client::{list, put},
    faults::World,
    node::{lock, node_id},
    records::Ending,
};
use quorate::{
    Supervisor,
    rules::{election::Target, health::Verdict, ids::RepositoryId, quorum::Access},
};
use std::{collections::BTreeSet, error::Error, time::Duration};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

/// Number of changes, after each of which reports are checked.
const ROUNDS: usize = 4;
/// Time after a change in which all verdicts must be right.
const AGREED_WITHIN: Duration = Duration::from_secs(30);
/// Time after that in which elections and copies end, and routers forget the failed calls of the last round.
const QUIET_AFTER: Duration = Duration::from_secs(4);
/// How long a call may take that succeeds.
const PATIENCE: Duration = Duration::from_secs(1);

/// Changes the cluster a few times, and leaves it damaged.
pub(crate) async fn check(world: &World, seed: u64) -> Result<(), Box<dyn Error>> {
    let mut random = fastrand::Rng::with_seed(seed);
    until_quiet(world).await;
    for _ in 0..ROUNDS {
        let running = world.supervisors.all();
        let (_, asked) = random.choice(&running).ok_or("no supervisor runs")?;
        change(world, &asked.supervisor, &mut random).await?;
        for (path, repository) in world.repositories.iter() {
            let router = random.choice(world.routers.iter()).ok_or("no router")?;
            let reported = asked.supervisor.repository_access(&Target::Id(*repository)).await?;
            let seen = experience(world, router, path, *repository).await;
            // Without a primary some replicas still serve reads.
            let is_extra =
                seen == Access::ReadableOnly && reported.access == Access::Unavailable && reported.copies > 0;
            if seen != reported.access && !is_extra {
                world.records.broken(format_args!("{path} is {seen:?}, and is reported as {reported:?}"));
            }
        }
    }
    Ok(())
}

/// Waits until all supervisors know which nodes run, and then for what follows from that. A standby that has taken over can have old votes.
async fn until_quiet(world: &World) {
    let knows = |supervisor: &Supervisor| {
        let (nodes, known) = (lock(&world.nodes), supervisor.health_consensus());
        let is_up = |number| known.as_ref().is_some_and(|known| known.verdict(&node_id(number)) == Verdict::Healthy);
        (1..).zip(nodes.iter()).all(|(number, node)| is_up(number) == node.is_running())
    };
    let agreed = async {
        while !world.supervisors.all().iter().all(|(_, running)| knows(&running.supervisor)) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    if timeout(AGREED_WITHIN, agreed).await.is_err() {
        world.records.broken(format_args!("verdicts are wrong {AGREED_WITHIN:?} after the last change"));
    }
    sleep(QUIET_AFTER).await;
}

/// Returns when the cluster is quiet again.
async fn change(world: &World, at: &Supervisor, random: &mut fastrand::Rng) -> Result<(), Box<dyn Error>> {
    let nodes = world.count.1;
    let node = random.usize(1..=nodes);
    match random.u8(..8) {
        0 => {
            world.say("failover is paused");
            at.pause_failover(Duration::from_secs(600), "operator", "simulated").await?;
        }
        1 => {
            world.say(format!("g{node} gets priority 0"));
            at.storage_priority(&node_id(node), 0).await?;
        }
        2 | 3 => {
            let (path, repository) = random.choice(world.repositories.iter()).ok_or("no repository")?;
            let assigned = at.replication_factor_set(&Target::Id(*repository), u32::try_from(node)?).await;
            world.say(format!("{path} gets {node} replicas: {assigned:?}"));
        }
        4 => {
            world.say(format!("g{node} runs"));
            world.start_node(node);
        }
        _ => return fail(world, at, [node, random.usize(1..=nodes)].into()).await,
    }
    until_quiet(world).await;
    Ok(())
}

/// Kills nodes, and compares the forecast with what follows.
async fn fail(world: &World, at: &Supervisor, nodes: BTreeSet<usize>) -> Result<(), Box<dyn Error>> {
    let forecast = at.what_if(&nodes.iter().copied().map(node_id).collect()).await?;
    let before = at.access_counts().await?;
    world.say(format!("nodes {nodes:?} die: {before:?}, {forecast:?}"));
    for number in nodes {
        lock(&world.nodes)[number - 1].kill(&world.network)?;
    }
    until_quiet(world).await;
    let after = at.access_counts().await?;
    let predicted = (before.unavailable + forecast.unavailable, before.under_replicated + forecast.under_replicated);
    let is_right = (after.unavailable, after.under_replicated) == predicted
        && after.readable_only <= before.readable_only + forecast.readable_only
        && after.readable_only + forecast.unavailable >= before.readable_only + forecast.readable_only
        && after.writable + forecast.readable_only <= before.writable;
    if !is_right {
        world.records.broken(format_args!("{before:?} became {after:?}, and the forecast was {forecast:?}"));
    }
    Ok(())
}

async fn experience(world: &World, router: &Channel, path: &str, repository: RepositoryId) -> Access {
    let entry = world.records.sent(repository.0);
    let written = put(router.clone(), path, entry, (&format!("report {entry}"), None), PATIENCE).await;
    world.records.ended(entry, if written.is_ok() { Ending::Acknowledged } else { Ending::Unknown }, 1);
    // A default read from sidecars needs a write quorum.
    let from = world.records.has_sidecars().then_some("replica");
    let read = timeout(PATIENCE, list(router.clone(), path, from)).await.is_ok_and(|log| log.is_ok());
    world.say(format!("{path}: write {written:?}, read {read}"));
    match (written.is_ok(), read) {
        (true, true) => Access::Writable,
        (false, true) => Access::ReadableOnly,
        (false, false) => Access::Unavailable,
        (true, false) => {
            world.records.broken(format_args!("{path} can be written and not read"));
            Access::Writable
        }
    }
}
