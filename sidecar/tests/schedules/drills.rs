//! What holds once the faults have ended. Each history ends with one drill, and each is a test on a new cluster.

use crate::{
    client::Wish,
    service::Method,
    world::{ROUTER, World, ms},
};
use quorate_sidecar::protocol::{Input, State, TRANSIT_MAX};
use std::time::Duration;

pub const WRITE: Wish = Wish::Write { method: Method::Append, takes: ms(1) };
pub const READ: Wish = Wish::Read { messages: 1 };

macro_rules! drills {
    ($($drill:ident),* $(,)?) => {
        pub const ALL: &[fn(&mut World)] = &[$($drill),*];

        mod on_a_new_cluster {
            $(#[test]
            fn $drill() {
                let mut world = super::cluster();
                super::$drill(&mut world);
                super::recovers(&mut world);
            })*
        }
    };
}

drills![
    calls_succeed_while_the_database_is_down_for_five_minutes,
    writes_are_pipelined,
    a_long_write_drops_no_replica,
    a_slow_replica_costs_few_timeouts,
    a_restart_replays_only_the_missed_writes,
    a_failover_takes_the_write_that_only_one_replica_has_and_copies_nothing,
    a_write_runs_to_its_end_without_its_client,
    an_empty_disk_costs_one_snapshot_while_writes_go_on,
    a_disk_that_is_full_for_a_moment_costs_no_snapshot,
    uncertain_replicas_wait_for_a_certain_one,
    a_corrupt_replica_is_repaired,
    a_corrupt_primary_is_outvoted,
    a_write_that_crashes_the_service_spares_the_third_node,
    a_majority_serves_after_a_power_cut,
    a_majority_serves_after_the_primary_is_lost_during_a_write_with_a_clock,
    a_majority_whose_data_differs_waits_for_the_rest,
    a_majority_with_damaged_logs_waits_for_the_rest,
    an_older_disk_does_not_win_against_uncertain_replicas,
    a_position_spares_a_killed_replica_its_snapshot,
    a_service_that_has_lost_a_write_imports,
    a_write_that_has_failed_stays_so_if_a_power_cut_takes_its_entry,
];

pub fn cluster() -> World {
    let mut world = World::new(1, 3, false, false);
    recovers(&mut world);
    world
}

impl World {
    /// How long the call took, if it got a response.
    pub fn completes(&mut self, wish: Wish, deadline: Duration) -> Option<Duration> {
        let call = self.begin(wish, deadline);
        self.run_until(deadline, |world| world.clients.took.contains_key(&call));
        self.clients.took.get(&call).copied()
    }

    /// Twenty writes a second. Returns how long each took.
    fn writes_for(&mut self, seconds: u32) -> Vec<Duration> {
        let write = |_| {
            self.run_for(ms(50));
            self.begin(WRITE, ms(5_000))
        };
        let calls: Vec<u64> = (0..seconds * 20).map(write).collect();
        self.run_until(ms(5_000), |world| world.clients.are_done());
        calls.iter().map(|call| *self.clients.took.get(call).expect("a write fails in a drill")).collect()
    }

    pub fn is_quiet(&self) -> bool {
        let first = &self.nodes[0];
        let is_whole = self.is_deciding() && self.database.rows.in_sync().count() == self.nodes.len();
        is_whole
            && self.clients.are_done()
            && self.nodes.iter().all(|node| node.is_idle() && !node.is_down && node.disk.data == first.disk.data)
            && matches!(first.state(), State::At(_))
            && self.nodes.iter().all(|node| node.state() == first.state())
    }

    /// The primary and two replicas.
    fn roles(&self) -> [usize; 3] {
        let primary = self.primary().unwrap();
        [0, 1, 2].map(|next| (primary + next) % self.nodes.len())
    }

    fn imports(&self) -> u64 {
        self.records.counted("imports")
    }
}

/// Writes succeed, and then all replicas become in sync, equal and idle.
pub fn recovers(world: &mut World) {
    // Until every fault and every delayed message is over.
    world.run_for(ms(10_000));
    world.check_disks();
    for _ in 0..2 {
        assert!((0..3).any(|_| world.completes(WRITE, ms(10_000)).is_some()), "writes do not resume");
        assert!(world.run_until(ms(120_000), World::is_quiet), "replicas do not become in sync, equal and idle");
    }
}

fn calls_succeed_while_the_database_is_down_for_five_minutes(world: &mut World) {
    world.database.down_until = world.now.after(ms(300_000));
    for wish in [WRITE, READ, WRITE, READ] {
        world.run_for(ms(70_000));
        assert!(world.completes(wish, ms(50)).is_some(), "a call needs the database");
    }
    world.database.down_until = world.now;
}

fn writes_are_pipelined(world: &mut World) {
    world.network.latency = ms(20);
    let calls: Vec<u64> = (0..30).map(|_| world.begin(WRITE, ms(5_000))).collect();
    world.run_for(ms(200));
    assert!(calls.iter().all(|call| world.clients.took.contains_key(call)), "writes wait for each other's round trips");
    world.network.latency = ms(0);
}

fn a_long_write_drops_no_replica(world: &mut World) {
    let generation = world.database.rows.generation;
    let long = world.begin(Wish::Write { method: Method::Append, takes: ms(5_000) }, ms(20_000));
    let behind = [READ, WRITE].map(|wish| world.begin(wish, ms(20_000)));
    world.run_until(ms(11_000), |world| world.clients.are_done());
    assert!(behind.iter().chain([&long]).all(|call| world.clients.took.contains_key(call)), "a long write fails");
    assert!(world.database.rows.generation == generation, "a long write drops a replica");
}

fn a_slow_replica_costs_few_timeouts(world: &mut World) {
    let [_, slow, _] = world.roles();
    world.nodes[slow].slower_by = ms(300);
    let took = world.writes_for(5);
    assert!(took[20..].iter().all(|took| *took < ms(20)), "a slow replica delays writes for more than a second");
    // With a write a second it catches up between them.
    let sparse = (0..20).filter(|_| {
        world.run_for(ms(1_000));
        world.completes(WRITE, ms(5_000)).is_none_or(|took| took > ms(20))
    });
    assert!(sparse.count() <= 6, "a slow replica flaps");
    world.nodes[slow].slower_by = ms(0);
}

#[test]
fn the_primary_of_a_busy_cluster_waits_longer_for_silent_replicas() {
    for (grace, silence, is_isolated) in [(200, 4_000, true), (2_000, 4_000, false), (2_000, 8_000, true)] {
        let mut world = cluster();
        let [primary, replicas @ ..] = world.roles();
        world.patience.grace = ms(grace);
        for replica in replicas {
            world.network.cut_until[replica][primary] = world.now.after(ms(silence));
        }
        world.begin(WRITE, ms(20_000));
        world.run_for(ms(silence));
        assert_eq!(world.records.counted("isolated primaries") > 0, is_isolated, "grace {grace}, silence {silence}");
    }
}

fn a_restart_replays_only_the_missed_writes(world: &mut World) {
    let ([_, replica, _], imports) = (world.roles(), world.imports());
    world.kill(replica, true, ms(10_000));
    assert!(world.writes_for(11).iter().all(|took| *took < ms(100)), "a restart delays a write");
    let is_back = world.run_until(ms(35_000), |world| world.is_in_sync(replica));
    assert!(is_back && world.imports() == imports, "a restarted replica does not catch up by replay");
}

fn a_failover_takes_the_write_that_only_one_replica_has_and_copies_nothing(world: &mut World) {
    let ([primary, ahead, next], imports) = (world.roles(), world.imports());
    for other in (0..world.nodes.len()).filter(|other| *other != ahead) {
        world.network.cut_until[primary][other] = world.now.after(ms(20));
    }
    let write = world.begin(WRITE, ms(5_000));
    world.run_for(ms(15));
    world.kill(primary, false, ms(500));
    world.elect(next);
    let is_done = world.run_until(ms(100), |world| world.clients.took.contains_key(&write));
    assert!(is_done, "a write takes more than 100 ms after an election");
    assert!(world.primary() == Some(next), "a failover needs a second election");
    world.run_until(ms(35_000), World::is_quiet);
    assert!(world.imports() == imports, "a failover costs a snapshot");
}

fn a_write_runs_to_its_end_without_its_client(world: &mut World) {
    let write = world.begin(Wish::Write { method: Method::Append, takes: ms(300) }, ms(100));
    world.run_for(ms(1_000));
    assert!(
        world.nodes.iter().all(|node| node.disk.data.values.contains(&write)),
        "an abandoned write is not replicated"
    );
}

fn an_empty_disk_costs_one_snapshot_while_writes_go_on(world: &mut World) {
    let ([_, replica, _], imports) = (world.roles(), world.imports());
    world.kill(replica, true, ms(500));
    (world.nodes[replica].disk, world.nodes[replica].has_lost_data) = (Default::default(), true);
    assert!(world.writes_for(3).iter().all(|took| *took < ms(250)), "a snapshot delays a write");
    assert!(
        world.run_until(ms(35_000), World::is_quiet) && world.imports() == imports + 1,
        "an empty disk needs more than one snapshot"
    );
}

fn a_disk_that_is_full_for_a_moment_costs_no_snapshot(world: &mut World) {
    let ([primary, replica, _], imports) = (world.roles(), world.imports());
    world.nodes[replica].full_until = world.now.after(ms(2_000));
    assert!(world.writes_for(1).iter().all(|took| *took < ms(250)), "a full disk delays writes");
    world.deliver(primary, Input::Trim { expired: u64::MAX, excess: 0 });
    world.writes_for(14);
    assert!(
        world.run_until(ms(35_000), World::is_quiet) && world.imports() == imports,
        "a failed write costs a snapshot"
    );
}

fn uncertain_replicas_wait_for_a_certain_one(world: &mut World) {
    world.service.has_position = false;
    let [_, certain, _] = world.roles();
    world.run_for(TRANSIT_MAX);
    world.completes(WRITE, ms(100)).expect("a write fails in a drill");
    for node in 0..world.nodes.len() {
        world.kill(node, node != certain, ms(if node == certain { 3_000 } else { 1 }));
    }
    world.completes(WRITE, ms(20_000)).expect("a write fails in a drill");
    assert!(world.primary() == Some(certain), "a new history passes over a certain replica");
}

fn is_repaired(world: &mut World, node: usize) {
    let right = world.nodes[node].disk.data.noise;
    world.nodes[node].disk.data.noise = world.number();
    world.completes(WRITE, ms(5_000));
    world.nodes.iter_mut().for_each(|node| node.slower_by = ms(0));
    recovers(world);
    assert!(world.nodes[node].disk.data.noise == right, "corrupt data spreads");
}

fn a_corrupt_replica_is_repaired(world: &mut World) {
    is_repaired(world, world.roles()[1]);
}

fn a_corrupt_primary_is_outvoted(world: &mut World) {
    let [primary, slow, _] = world.roles();
    world.nodes[slow].slower_by = ms(2_000);
    is_repaired(world, primary);
}

fn a_write_that_crashes_the_service_spares_the_third_node(world: &mut World) {
    // Right after a new history no retry is executed.
    world.run_for(TRANSIT_MAX);
    let crashes = world.records.counted("crashes of the service");
    world.clients.is_poison_active = true;
    assert_eq!(world.completes(Wish::Write { method: Method::Poison, takes: ms(1) }, ms(20_000)), None);
    world.clients.is_poison_active = false;
    assert!(world.records.counted("crashes of the service") == crashes + 2, "a write crashes a third node");
}

/// Longer than a majority in doubt waits.
const AWAY: Duration = ms(40_000);

fn a_majority_serves_after_a_power_cut(world: &mut World) {
    let lost = world.random.usize(..world.nodes.len());
    world.writes_for(1);
    for node in 0..world.nodes.len() {
        world.kill(node, true, if node == lost { AWAY } else { ms(1) });
    }
    assert!(world.completes(READ, ms(20_000)).is_some(), "a majority does not serve after a power cut");
    world.run_for(AWAY);
}

/// Kills the primary once all replicas have dissented, and before one has imported.
fn loses_its_primary_after_dissent(world: &mut World) {
    let [primary, ..] = world.roles();
    world.database.down_until = world.now.after(ms(100));
    world.run_for(ms(50));
    world.kill(primary, true, AWAY);
}

fn a_majority_serves_after_the_primary_is_lost_during_a_write_with_a_clock(world: &mut World) {
    world.begin(Wish::Write { method: Method::AppendWithClock, takes: ms(1) }, ms(40));
    loses_its_primary_after_dissent(world);
    assert!(world.completes(READ, ms(20_000)).is_some(), "a majority does not serve after an unconfirmed write");
    world.run_for(AWAY);
}

fn a_majority_whose_data_differs_waits_for_the_rest(world: &mut World) {
    let [primary, ..] = world.roles();
    for node in (0..world.nodes.len()).filter(|node| *node != primary) {
        world.nodes[node].disk.data.noise = world.number();
    }
    world.verify();
    loses_its_primary_after_dissent(world);
    assert!(world.completes(READ, ms(20_000)).is_none(), "damaged data is served");
    world.run_for(AWAY);
}

fn a_majority_with_damaged_logs_waits_for_the_rest(world: &mut World) {
    let [intact, ..] = world.roles();
    world.kill(intact, false, AWAY);
    for node in (0..world.nodes.len()).filter(|node| *node != intact) {
        world.kill(node, false, ms(1));
        world.nodes[node].disk = world.nodes[node].disk.without_log();
    }
    assert!(world.completes(READ, ms(20_000)).is_none(), "replicas with damaged logs pass over an intact one");
    world.run_for(AWAY);
}

fn an_older_disk_does_not_win_against_uncertain_replicas(world: &mut World) {
    let [_, replica, _] = world.roles();
    let older = world.nodes[replica].disk.clone();
    world.records.count("replaced disks");
    world.writes_for(1);
    world.run_for(ms(2_000));
    world.writes_for(1);
    (0..world.nodes.len()).for_each(|node| world.kill(node, true, ms(1)));
    world.nodes[replica].disk = older;
    world.nodes[replica].has_lost_data = true;
    world.completes(READ, ms(20_000)).expect("a read fails in a drill");
}

/// The replica's service has applied a write that its log lacks, or was about to.
fn is_killed_during_a_write(world: &mut World, replica: usize, with_machine: bool) {
    world.service.has_position = true;
    world.writes_for(1);
    world.begin(Wish::Write { method: Method::Push, takes: ms(20) }, ms(5_000));
    world.run_for(ms(32));
    world.kill(replica, with_machine, ms(500));
}

fn a_position_spares_a_killed_replica_its_snapshot(world: &mut World) {
    let ([_, replica, _], imports) = (world.roles(), world.imports());
    for with_machine in [false, true] {
        is_killed_during_a_write(world, replica, with_machine);
        let is_back = world.run_until(ms(35_000), World::is_quiet);
        assert!(is_back && world.imports() == imports, "a replica with a position imports");
    }
}

fn a_service_that_has_lost_a_write_imports(world: &mut World) {
    let [_, replica, _] = world.roles();
    world.service.has_position = true;
    world.writes_for(1);
    let older = world.nodes[replica].disk.data.clone();
    is_killed_during_a_write(world, replica, false);
    world.nodes[replica].disk.data = older;
    world.nodes[replica].has_lost_data = true;
    recovers(world);
}

fn a_write_that_has_failed_stays_so_if_a_power_cut_takes_its_entry(world: &mut World) {
    let [primary, ..] = world.roles();
    let route = world.database.routes.last().unwrap().clone();
    world.service.has_position = true;
    world.writes_for(1);
    world.run_for(TRANSIT_MAX);

    // The router misses the error, and retries.
    world.nodes[primary].full_until = world.now.after(ms(10));
    world.network.cut_until[primary][ROUTER] = world.now.after(ms(10));
    world.clients.impatient = 1_000;
    let call = world.begin(WRITE, ms(5_000));
    world.clients.impatient = 0;
    world.run_for(ms(10));

    (0..world.nodes.len()).for_each(|node| world.kill(node, true, ms(1)));
    world.run_for(ms(2));
    world.deliver_late(call, route, None);
    recovers(world);
}
