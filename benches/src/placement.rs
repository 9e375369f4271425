//! The cost of a plan for many repositories; and the time to rebuild a dead node, with the effect on lookups and failovers.

use crate::{
    Result,
    database::{BenchDatabase, REPLICAS, node},
    replication::{Order, TIME_LIMIT, look_up, supervisor, transfer},
    sample::{Samples, Summary, machine},
};
use actix::Arbiter;
use futures_util::FutureExt as _;
use quorate::{
    Supervisor,
    replication::ReplicationOptions,
    rules::{
        election::Target,
        health::{
            Verdict,
            evidence::{Evidence, Hard},
        },
        ids::{RepositoryId, Storage, VirtualStorage},
        inspection::RepositoryState,
        placement::{self, Goal, NodeCondition, NodeConditions, PlacementFacts},
        settings::Profile,
    },
    testing::probe::ScriptedTransport,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeFrom,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

const ZONES: usize = 5;
const FAILOVER_PAUSE: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// One plan.
#[derive(Debug, Clone)]
pub struct Planned {
    /// What has happened to the cluster.
    pub case: &'static str,
    /// The number of its moves.
    pub moves: usize,
    /// Its time.
    pub took: Duration,
    /// The most memory that the process has had so far, with the sizes of the repositories.
    pub peak_megabytes: u64,
}

/// Plans for repositories of unequal sizes, with three replicas on random nodes in different zones.
///
/// # Errors
/// Without `/proc`.
pub fn plan(repositories: i64, nodes: usize) -> Result<[Planned; 3]> {
    let (of, ids) = (VirtualStorage::new("v")?, || (1..=repositories).map(RepositoryId));
    let names = (0..nodes).map(|number| Ok(format!("g{number}").parse()?)).collect::<Result<Vec<Storage>>>()?;
    let mut random = fastrand::Rng::with_seed(1);
    let sizes: BTreeMap<_, _> = ids().map(|id| (id, random.u64(1..1 << 10) << random.u32(10..20))).collect();
    let run = |case, used: usize, dead: usize, rebalance| -> Result<Planned> {
        let mut conditions = NodeConditions::new();
        for (number, name) in names.iter().enumerate() {
            let mut node = NodeCondition::default();
            (node.is_configured, node.is_up, node.is_dead) = (true, number >= dead, number < dead);
            node.zone = Some(format!("z{}", number % ZONES).parse()?);
            conditions.insert(name.clone(), node);
        }
        let mut random = fastrand::Rng::with_seed(2);
        let states = ids().map(|id| {
            let zone = random.usize(..ZONES);
            let host = |next: usize| names[random.usize(..used / ZONES) * ZONES + (zone + next) % ZONES].clone();
            (id, RepositoryState::new(of.clone(), None, (0..REPLICAS).map(host).collect(), BTreeSet::new()))
        });
        let (facts, began) =
            (PlacementFacts { nodes: &conditions, watermark: 85, sizes: &sizes, running: &[] }, Instant::now());
        let moves = placement::plan(facts, Goal { rebuild: true, rebalance, factor: None }, states).moves.len();
        let (took, status) = (began.elapsed(), std::fs::read_to_string("/proc/self/status")?);
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).ok_or("no VmHWM")?;
        Ok(Planned {
            case,
            moves,
            took,
            peak_megabytes: peak.trim_end_matches("kB").trim().parse::<u64>()? * 1_024 / 1_000_000,
        })
    };
    Ok([
        run("nothing", nodes, 0, false)?,
        run("a node is dead", nodes, 1, false)?,
        run("twice the nodes", nodes / 2, 0, true)?,
    ])
}

/// The results of a rebuild. Each pair is from before it, and from meanwhile.
#[derive(Debug, Clone)]
pub struct Rebuilt {
    /// Until the dead node has no replica that can move.
    pub took: Duration,
    /// Lookups that read the database.
    pub lookups: [Summary; 2],
    /// Lookups that elect a new primary.
    pub failovers: [Summary; 2],
    /// The machine's load.
    pub machine: String,
}

/// Has the replicas of g3 rebuilt on g4. As many other repositories are on all four, and have their primary on g3 until it is looked up.
///
/// # Errors
/// Any error of the database or the supervisor; if it takes too long.
pub async fn rebuild(order: Order) -> Result<Rebuilt> {
    let (ground, count) = (BenchDatabase::new(order.database, Profile::Default).await?, order.repositories);
    ground.fill(REPLICAS, 2 * count, &format!("CASE WHEN i <= {count} THEN 'g1' ELSE 'g3' END")).await?;
    for (table, column, value) in [("storage_repositories", ", generation", ", 0"), ("repository_assignments", "", "")]
    {
        let into = format!("INSERT INTO {table} (virtual_storage, relative_path, storage, repository_id{column})");
        let others = format!("FROM repositories WHERE repository_id > {count}");
        ground.sql(&format!("{into} SELECT 'v', relative_path, 'g4', repository_id{value} {others}")).await?;
    }
    let (transport, arbiter) = (ScriptedTransport::default(), Arbiter::new());
    let one = supervisor(&arbiter, &ground, &transport).await?;
    one.placement_settings_update(|of| (of.rebuild, of.rebuild_delay) = (false, Duration::from_secs(1))).await?;
    one.add_node(&node(3)?, "tcp://g4:1", None).await?;
    let progress = one.start_replication(Arc::new(transfer), ReplicationOptions::default()).await?.progress();
    one.start_mover()?;
    transport.node("tcp://g3:1").answers(Evidence::Hard(Hard::Refused));
    let (mut consensus, dead) = (one.consensus(), node(2)?);
    let is_dead = consensus.wait_for(|now| now.as_ref().is_some_and(|now| now.verdict(&dead) == Verdict::Unhealthy));
    timeout(TIME_LIMIT, is_dead).await??;

    let mut orphans = i64::try_from(count)? + 1..;
    let before = measured(&one, count, &mut orphans, sleep(order.before).map(Ok)).await?;
    let began = Instant::now();
    let rebuilt = async {
        one.placement_settings_update(|of| of.rebuild = true).await?;
        let store = ground.store();
        let store = store.placement_store().ok_or("no placement")?;
        // The last step of a move leaves a deletion, which waits for the dead node. Counting them all along would add load.
        let all = u64::try_from(count)?;
        while progress.borrow().copied < all || store.placement().await?.deletions.values().sum::<u64>() < all {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    let meanwhile = timeout(TIME_LIMIT, measured(&one, count, &mut orphans, rebuilt)).await??;
    let took = began.elapsed();
    one.stop().await;
    Ok(Rebuilt { took, lookups: [before.0, meanwhile.0], failovers: [before.1, meanwhile.1], machine: machine() })
}

/// Lookups and failovers until `end`.
async fn measured(
    one: &Supervisor<u64>,
    count: usize,
    orphans: &mut RangeFrom<i64>,
    end: impl Future<Output = Result<()>>,
) -> Result<(Summary, Summary)> {
    let ((stop, stopped), mut failovers) = (watch::channel(false), Samples::default());
    let (lookups, last) = (tokio::spawn(look_up(one.clone(), count, stopped)), i64::try_from(2 * count)?);
    let fail_over = async {
        for id in orphans.take_while(|id| *id <= last) {
            failovers.time(one.primary(&Target::Id(RepositoryId(id)))).await?;
            sleep(FAILOVER_PAUSE).await;
        }
        std::future::pending::<Result<()>>().await
    };
    tokio::select! {
        ended = end => ended?,
        failed = fail_over => failed?,
    }
    stop.send_replace(true);
    Ok((lookups.await??.summary(), failovers.summary()))
}
