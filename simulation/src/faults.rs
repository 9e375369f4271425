//! Carries a plan out: faults, losses of data, and operators.

use crate::{
    disk::Disk,
    network::{Machine, Network},
    node::{Node, lock, node_id, virtual_storage},
    placement::Change,
    plan::{Event, Loss, Outage, Phase, Step},
    records::Records,
    removal::Life,
    seeded,
    supervisor::Supervisors,
};
use futures_util::{FutureExt as _, future::join_all};
use quorate::{
    rules::{cache::lookup::Freshness, election::Target, ids::RepositoryId},
    store::memory::MemoryStore,
};
use std::{
    error::Error,
    fmt::Display,
    panic::AssertUnwindSafe,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

/// How long a loss of data waits until all replicas are up to date, before it is left out.
pub(crate) const WHOLE_WITHIN: Duration = Duration::from_secs(30);
/// Time after the loss of a disk in which nothing else goes wrong.
const AFTER_DISK: Duration = Duration::from_secs(2);
/// The same for the database: nodes are asked what it has forgotten.
const AFTER_DATABASE: Duration = Duration::from_secs(12);
/// Time in which supervisors notice a promoted standby, and restore what it lacks.
const COMPARED_WITHIN: Duration = Duration::from_secs(2);
/// How often an operator looks, twice a second, whether a database must be repaired whose backup was put back.
const REPAIR_TRIES: usize = 10;
/// How often at most, if no supervisor runs yet. A start waits while the backup has a live supervisor of that name.
const REPAIR_TRIES_MAX: usize = 60;
/// How far a clock is set forward or back.
const CLOCK_STEP: Duration = Duration::from_secs(30);
/// Maximum number of switchovers in a row.
const MOVES_MAX: usize = 20;
/// Number of lookups that come at once to fill a mailbox.
const CROWD: usize = 3_000;

/// The cluster of a history.
pub(crate) struct World {
    pub(crate) network: Network,
    pub(crate) records: Records,
    pub(crate) database: Arc<MemoryStore>,
    /// Milliseconds by which the database's clock was changed.
    pub(crate) stepped: Arc<AtomicI64>,
    pub(crate) nodes: Mutex<Vec<Node>>,
    pub(crate) supervisors: Supervisors,
    pub(crate) repositories: Arc<[(String, RepositoryId)]>,
    /// The repository that was created later, unless its removal has failed.
    pub(crate) life: Mutex<Option<Life>>,
    /// Whether any step has begun, apart from the removal of that repository.
    pub(crate) is_disturbed: AtomicBool,
    pub(crate) routers: Arc<[Channel]>,
    /// Numbers of supervisors and nodes.
    pub(crate) count: (usize, usize),
    pub(crate) has_moves: bool,
}

impl World {
    /// `is_last`: no other one follows.
    pub(crate) async fn play(&self, phase: &Phase, is_last: bool) -> Result<(), Box<dyn Error>> {
        let backup = self.database.backup();
        let disks = match phase.loss {
            Some((_, Loss::OldDisk(node))) => {
                let mut nodes = lock(&self.nodes);
                let node = &mut nodes[node - 1];
                let folder = node.next_folder();
                Some(node.disk.copy(folder)?)
            }
            _ => None,
        };
        self.records.allow_single_copies(phase.loss.is_none());
        join_all(phase.steps.iter().map(|step| self.step(step))).await;
        let Some((_, loss)) = phase.loss else { return Ok(()) };
        self.settle_nodes().await;
        if timeout(WHOLE_WITHIN, self.until_whole(false)).await.is_err() {
            self.say(format!("{loss:?} is left out: {}", self.not_whole(false).await.unwrap_or_default()));
            return Ok(());
        }
        let mut recorded = None;
        if let Loss::OldDisk(node) = loss {
            // The epochs of a node are recorded from five seconds after its start on, and each within two seconds.
            sleep(Duration::from_secs(5)).await;
            recorded = Some(lock(&self.nodes)[node - 1].disk.last_epoch());
            sleep(Duration::from_secs(2)).await;
        }
        self.say(format!("{loss:?}"));
        self.records.count("data losses");
        self.is_disturbed.store(true, Ordering::Relaxed);
        match loss {
            Loss::Violation(violation) => self.violate(violation).await,
            Loss::Confusion(confusion) => self.confuse(confusion).await,
            Loss::EmptyDisk(node) | Loss::OldDisk(node) => {
                let is_noticed = {
                    let mut nodes = lock(&self.nodes);
                    let node = &mut nodes[node - 1];
                    node.kill(&self.network)?;
                    let (folder, last) = (node.next_folder(), node.disk.last_epoch());
                    node.disk = disks.map_or_else(|| Disk::empty(folder), Ok)?;
                    node.disk.last_epoch() != recorded.unwrap_or(last)
                };
                // Another disk is not put in before the node was missed.
                sleep(phase.away + Duration::from_secs(1)).await;
                // As the documentation demands of operators.
                if !is_noticed {
                    self.say(format!("an operator records the loss of g{node}"));
                }
                while !is_noticed && !self.record_loss(node).await {
                    sleep(Duration::from_millis(500)).await;
                }
                lock(&self.nodes)[node - 1].start(&self.network, &self.records)?;
                // It must not take over from any other one now.
                sleep(phase.away).await;
                for other in (1..=self.count.1).filter(|other| *other != node) {
                    self.kill_node(other, phase.away).await;
                }
            }
            Loss::PromotedStandby { outdated } => {
                let standby = self.database.backup();
                // What it lacks.
                if self.has_moves {
                    self.change_placement(Change::Move { repository: 0, turn: 0, is_cancelled: true }, phase.away)
                        .await;
                }
                self.miss_writes(outdated).await?;
                for number in 0..self.repositories.len() {
                    self.operate(&Event::Move { repository: number, to: number % self.count.1 + 1 }, Duration::ZERO)
                        .await;
                }
                sleep(Duration::from_millis(20)).await;
                self.network.kill(Machine::Database);
                self.database.restore(&standby);
                self.database.replace_database();
                sleep(phase.away).await;
                _ = self.network.start(Machine::Database);
                if outdated.is_some() {
                    self.records.allow_old_reads(COMPARED_WITHIN);
                }
                self.try_as_primary(outdated).await;
            }
            Loss::RestoredBackup { outdated } => {
                self.miss_writes(outdated).await?;
                (1..=self.count.0).for_each(|number| self.network.kill(Machine::Supervisor(number)));
                sleep(Duration::from_millis(100)).await;
                self.database.restore(&backup);
                self.records.forget_unused_epochs();
                if phase.steps.iter().any(|step| step.what == Event::Remove) {
                    lock(&self.life).iter_mut().for_each(Life::end);
                }
                self.start_supervisors();
                // As the documentation demands: first the nodes that the backup lacks.
                let repair = async {
                    self.settle_nodes().await;
                    self.repair().await;
                };
                tokio::join!(repair, self.try_as_primary(outdated));
            }
        }
        if !is_last {
            sleep(if matches!(loss, Loss::EmptyDisk(_) | Loss::OldDisk(_)) { AFTER_DISK } else { AFTER_DATABASE })
                .await;
        }
        Ok(())
    }

    /// Kills a node, and lets the clients write without it.
    async fn miss_writes(&self, node: Option<usize>) -> Result<(), std::io::Error> {
        let Some(number) = node else { return Ok(()) };
        lock(&self.nodes)[number - 1].kill(&self.network)?;
        sleep(Duration::from_millis(300)).await;
        Ok(())
    }

    /// Starts a node that has missed writes, and moves all primaries there as soon as that is allowed.
    async fn try_as_primary(&self, node: Option<usize>) {
        let Some(to) = node else { return };
        self.start_node(to);
        for pause in [10, 50, 250, 500] {
            sleep(Duration::from_millis(pause)).await;
            for repository in 0..self.repositories.len() {
                self.operate(&Event::Move { repository, to }, Duration::ZERO).await;
            }
        }
    }

    pub(crate) fn say(&self, what: impl Display) {
        self.records.say(format_args!("-- {what}"));
    }

    pub(crate) fn start_supervisors(&self) {
        for number in 1..=self.count.0 {
            if self.network.is_dead(Machine::Supervisor(number)) {
                actix_rt::spawn(self.supervisors.clone().run(number));
            }
        }
    }

    /// Begins a new era when a supervisor finds that the database is behind its nodes. At last does so anyway, for the follower.
    pub(crate) async fn repair(&self) {
        for attempt in 1..=REPAIR_TRIES_MAX {
            sleep(Duration::from_millis(500)).await;
            for (number, running) in self.supervisors.all() {
                if running.supervisor.stale_database().is_some() || attempt >= REPAIR_TRIES {
                    let repaired = running.supervisor.repair("a backup was put back").await;
                    self.say(format!("s{number} repairs the database: {repaired:?}"));
                    if repaired.is_ok() {
                        return;
                    }
                }
            }
        }
        self.records.broken(format_args!("no supervisor repairs the database after a backup was put back"));
    }

    /// Tells a supervisor that a node has lost data. Returns whether it has recorded that.
    async fn record_loss(&self, node: usize) -> bool {
        let Some((_, running)) = self.supervisors.all().into_iter().next() else { return false };
        running.supervisor.storage_lost(&node_id(node)).await.is_ok()
    }

    pub(crate) fn all_machines(&self) -> Vec<Machine> {
        let nodes = (1..=self.count.1).map(Machine::Node);
        nodes.chain((1..=self.count.0).map(Machine::Supervisor)).chain([Machine::Database, Machine::Clients]).collect()
    }

    pub(crate) fn start_node(&self, number: usize) {
        let node = &mut lock(&self.nodes)[number - 1];
        if !node.is_running()
            && let Err(error) = node.start(&self.network, &self.records)
        {
            self.records.broken(format_args!("g{number} cannot start: {error}"));
        }
    }

    async fn step(&self, step: &Step) {
        let replacement =
            if let Event::LoseData(node, harm) = step.what { self.prepare_disk(node, harm) } else { Ok(None) };
        sleep(step.at).await;
        self.network.stir();
        self.say(format!("{}: {:?} for {:?}", step.number, step.what, step.lasting));
        self.records.count("faults and operations");
        self.is_disturbed.fetch_or(step.what != Event::Remove, Ordering::Relaxed);
        let over = || sleep(step.lasting);
        let network = &self.network;
        match step.what {
            Event::KillNode(number) => self.kill_node(number, step.lasting).await,
            Event::FreezeNode(number) => self.freeze(Machine::Node(number), step.lasting).await,
            Event::FreezeSupervisor(number) => self.freeze(Machine::Supervisor(number), step.lasting).await,
            Event::Roll { first, outage } => {
                for number in (0..self.count.1).map(|turn| (first + turn) % self.count.1 + 1) {
                    let (number, machine) = (number, Machine::Node(number));
                    match outage {
                        Outage::Kill => self.kill_node(number, step.lasting).await,
                        Outage::Freeze => self.freeze(machine, step.lasting).await,
                        Outage::Isolate => self.isolate(machine, step.lasting).await,
                    }
                }
            }
            Event::KillSupervisor(number) => {
                network.kill(Machine::Supervisor(number));
                over().await;
                self.start_supervisors();
            }
            Event::StopSupervisor(number) => {
                if let Some(running) = self.supervisors.get(number) {
                    running.supervisor.stop().await;
                }
                network.kill(Machine::Supervisor(number));
                over().await;
                self.start_supervisors();
            }
            Event::Cut(from, to) => {
                network.cut(from, to, true);
                over().await;
                network.cut(from, to, false);
            }
            Event::Isolate(machine) => self.isolate(machine, step.lasting).await,
            Event::Slow(from, to) => {
                network.slow(from, to, Duration::from_millis(300));
                over().await;
                network.slow(from, to, Duration::ZERO);
            }
            Event::ElectionRace { repository, node } => self.race_elections(repository, node, step.lasting).await,
            Event::CopyRace { repository, supervisor } => self.race_copies(repository, supervisor).await,
            Event::Sequence(sequence) => self.play_sequence(sequence).await,
            Event::MixUpAddresses => self.mix_up_addresses(step.lasting).await,
            Event::AmbiguousStatuses(number) => self.send_ambiguous_statuses(number, step.lasting).await,
            Event::LoseData(node, _) => {
                if let Err(error) = self.lose_data(node, replacement, step.lasting).await {
                    self.records.broken(format_args!("the disk of g{node} cannot be replaced: {error}"));
                }
            }
            Event::Remove => self.remove_and_create().await,
            Event::Placement(change) => self.change_placement(change, step.lasting).await,
            Event::DatabaseDown => self.stop_database(step.lasting).await,
            Event::Storm(number) => {
                let silent = self.freeze(Machine::Node(number), step.lasting);
                let dead = self.kill_node(number % self.count.1 + 1, step.lasting);
                tokio::join!(self.stop_database(step.lasting), silent, dead);
            }
            Event::LoseAnswers(number) => {
                network.lose_answers(Machine::Supervisor(number), 5);
                over().await;
                network.lose_answers(Machine::Supervisor(number), 0);
            }
            Event::PanicInActor(number, op) => network.panic(Machine::Supervisor(number), op),
            Event::FillMailbox(number) => self.crowd(number).await,
            Event::StepClock { back } => seeded::step_wall_clock(CLOCK_STEP, back),
            Event::StepDatabaseClock { back } => {
                let by = i64::try_from(CLOCK_STEP.as_millis()).unwrap_or(i64::MAX);
                self.stepped.fetch_add(if back { -by } else { by }, Ordering::Relaxed);
                if !back {
                    self.records.add_clock_step(CLOCK_STEP);
                }
            }
            Event::Drain(_) | Event::PauseFailover | Event::Move { .. } | Event::Balance | Event::Reload(_) => {
                self.operate(&step.what, step.lasting).await;
            }
        }
        self.network.stir();
        self.say(format!("{} is over", step.number));
    }

    pub(crate) async fn kill_node(&self, number: usize, lasting: Duration) {
        // Sometimes with its machine.
        lock(&self.nodes)[number - 1].disk.boot += u32::from(lasting.as_millis().is_multiple_of(3));
        if let Err(error) = lock(&self.nodes)[number - 1].kill(&self.network) {
            self.records.broken(format_args!("the disk of g{number} cannot be copied: {error}"));
        }
        sleep(lasting).await;
        self.start_node(number);
    }

    async fn stop_database(&self, lasting: Duration) {
        self.network.kill(Machine::Database);
        self.database.cut_listeners();
        sleep(lasting).await;
        _ = self.network.start(Machine::Database);
    }

    /// Cuts a machine off from all others.
    async fn isolate(&self, machine: Machine, lasting: Duration) {
        for is_cut in [true, false] {
            for other in self.all_machines().into_iter().filter(|other| *other != machine) {
                self.network.cut(machine, other, is_cut);
                self.network.cut(other, machine, is_cut);
            }
            if is_cut {
                sleep(lasting).await;
            }
        }
    }

    async fn freeze(&self, machine: Machine, lasting: Duration) {
        self.network.freeze(machine, true);
        sleep(lasting).await;
        self.network.freeze(machine, false);
    }

    async fn crowd(&self, number: usize) {
        let Some(running) = self.supervisors.get(number) else { return };
        let target = Target::Id(self.repositories[0].1);
        let lookups = (0..CROWD).map(|_| running.supervisor.lookup(&target, Freshness::Latest));
        let refused = join_all(lookups).await.into_iter().filter(Result::is_err).count();
        self.say(format!("s{number} refuses {refused} of {CROWD} lookups"));
    }

    /// An operator does something by the first supervisor that runs.
    pub(crate) async fn operate(&self, what: &Event, lasting: Duration) {
        // A panic that was meant for an actor may hit the operator's call.
        _ = AssertUnwindSafe(self.command(what, lasting)).catch_unwind().await;
    }

    async fn command(&self, what: &Event, lasting: Duration) {
        let running = self.supervisors.all();
        let Some((_, first)) = running.first() else { return };
        let supervisor = &first.supervisor;
        let result = match *what {
            Event::Drain(number) => {
                let node = node_id(number);
                let drained = supervisor.drain(&node).await;
                let moved = supervisor.move_primaries(&node, |_| {}).await;
                sleep(lasting).await;
                // The supervisor may have died meanwhile, and `heal` ends the drain at last.
                format!("{drained:?}, {moved:?}, {:?}", supervisor.undrain(&node).await)
            }
            Event::PauseFailover => {
                let paused =
                    supervisor.pause_failover(lasting.max(Duration::from_secs(1)), "operator", "simulated").await;
                sleep(lasting).await;
                format!("{paused:?}, {:?}", supervisor.resume_failover().await)
            }
            Event::Move { repository, to } => {
                let (until, target) = (Instant::now() + lasting, Target::Id(self.repositories[repository].1));
                let mut results = Vec::new();
                for to in (to - 1..).map(|turn| turn % self.count.1 + 1) {
                    self.network.stir();
                    let moved = supervisor.switchover(&target, &node_id(to).storage, None).await;
                    results.push(moved.map_or_else(|error| error.to_string(), |primary| primary.storage.to_string()));
                    if Instant::now() >= until || results.len() == MOVES_MAX {
                        break;
                    }
                    sleep(Duration::from_millis(20)).await;
                }
                results.join("; ")
            }
            Event::Balance => format!("{:?}", supervisor.balance(&virtual_storage(), |_| {}).await),
            Event::Reload(number) => {
                let Some(running) = self.supervisors.get(number) else { return };
                let mut config = quorate::Config::clone(&running.supervisor.config());
                config.health.interval = if config.health.interval > Duration::from_millis(500) {
                    Duration::from_millis(500)
                } else {
                    Duration::from_millis(750)
                };
                format!("{:?}", running.supervisor.reload(config).await)
            }
            _ => return,
        };
        self.say(result);
    }

    /// Ends all faults, and starts what is dead.
    pub(crate) async fn heal(&self) {
        self.network.heal();
        (1..=self.count.1).for_each(|number| self.start_node(number));
        self.start_supervisors();
        self.settle_nodes().await;
        let healed = async {
            loop {
                if let Some((_, running)) = self.supervisors.all().first() {
                    let mut done = running.supervisor.resume_failover().await.is_ok();
                    for number in 1..=self.count.1 {
                        done &= running.supervisor.undrain(&node_id(number)).await.is_ok();
                    }
                    if done {
                        return;
                    }
                }
                sleep(Duration::from_millis(200)).await;
            }
        };
        if timeout(Duration::from_secs(60), healed).await.is_err() {
            self.records.broken(format_args!("no supervisor ends drains and pauses within a minute after all faults"));
        }
    }
}
