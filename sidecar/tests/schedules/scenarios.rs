//! Schedules that the search meets seldom or never. `records` checks each response here, too.

use crate::{
    client::Wish,
    disk::Disk,
    drills::{READ, WRITE, cluster, recovers},
    service::Method,
    world::{World, ms},
};
use quorate_sidecar::protocol::{CallId, Claim, Input, Retry, State};

fn write(takes: u64) -> Wish {
    Wish::Write { method: Method::Append, takes: ms(takes) }
}

/// Three replicas with data, and a fourth node that is a host but has not been copied to.
fn with_blank_learner() -> World {
    let mut world = World::new(1, 4, false, false);
    world.reassign(3);
    world.completes(WRITE, ms(5_000)).unwrap();
    world.run_for(ms(5_000));
    world.database.copying_until[3] = world.now.after(ms(600_000));
    world
}

fn is_elected_with(world: &mut World, disk: Disk) {
    world.reassign(3);
    world.kill(1, true, ms(1));
    (world.nodes[1].disk, world.nodes[1].has_lost_data) = (disk, true);
    world.run_for(ms(100));
    assert_eq!(world.nodes[3].state(), State::Blank);
    world.elect(1);
    for slow in [0, 2] {
        world.nodes[slow].frozen_until = world.now.after(ms(300));
    }
    world.completes(READ, ms(5_000)).unwrap();
}

#[test]
fn a_blank_learner_does_not_vouch_for_a_primary_with_an_empty_disk() {
    is_elected_with(&mut with_blank_learner(), Disk::default());
}

#[test]
fn a_blank_learner_does_not_vouch_for_a_primary_with_an_older_disk() {
    let mut world = with_blank_learner();
    let older = world.nodes[1].disk.clone();
    world.completes(WRITE, ms(5_000)).unwrap();
    world.run_for(ms(5_000));
    is_elected_with(&mut world, older);
}

#[test]
fn a_stall_of_the_primary_does_not_lengthen_later_timeouts() {
    let mut world = cluster();
    world.nodes[0].slower_by = ms(20_000);
    world.completes(WRITE, ms(60_000)).unwrap();
    world.nodes[0].slower_by = ms(0);
    world.nodes[2].frozen_until = world.now.after(ms(100_000));
    assert!(world.completes(WRITE, ms(250)).is_some());
}

#[test]
fn an_outdated_route_does_not_raise_the_write_quorum_of_other_calls() {
    let mut world = World::new(1, 5, false, false);
    recovers(&mut world);
    let outdated = world.database.routes.last().unwrap().clone();
    (2..5).for_each(|node| world.kill(node, false, ms(600_000)));
    (3..5).for_each(|node| world.reassign(node));
    world.completes(WRITE, ms(5_000)).unwrap();
    let running = world.begin(write(20), ms(20_000));
    world.run_for(ms(5));
    world.database.routes.push(outdated);
    world.begin(READ, ms(10));
    assert!(world.run_until(ms(100), |world| world.clients.took.contains_key(&running)));
}

/// Makes these of five nodes the hosts, without any call.
fn moves_to(world: &mut World, hosts: &[usize]) {
    let before = world.database.rows.hosts.clone();
    for node in hosts.iter().copied().filter(|node| !before.contains(node)) {
        world.reassign(node);
        assert!(world.run_until(ms(10_000), |world| world.is_in_sync(node)));
    }
    before.into_iter().filter(|node| !hosts.contains(node)).for_each(|node| world.reassign(node));
    assert!(world.run_until(ms(10_000), |world| world.database.deleting.is_empty()));
}

/// The last call has the route from before a change of the hosts, as a slow upload has.
fn is_confirmed_with_an_outdated_route(meanwhile: impl Fn(&mut World)) {
    let changes: [(&[usize], &[usize]); 4] =
        [(&[0, 1, 2], &[0, 3, 4]), (&[0], &[0, 1, 2]), (&[0, 1], &[0, 1, 2, 3, 4]), (&[0, 1, 2], &[0])];
    for ((before, after), is_written) in changes.into_iter().flat_map(|change| [(change, false), (change, true)]) {
        let mut world = World::new(1, 5, false, false);
        world.completes(WRITE, ms(5_000)).unwrap();
        moves_to(&mut world, before);
        world.completes(WRITE, ms(5_000)).unwrap();
        let outdated = world.database.routes.last().unwrap().clone();
        moves_to(&mut world, after);
        if is_written {
            world.completes(WRITE, ms(5_000)).unwrap();
        }
        meanwhile(&mut world);
        world.database.routes.push(outdated);
        let call = world.begin(WRITE, ms(5_000));
        let is_confirmed = world.run_until(ms(1_500), |world| world.clients.took.contains_key(&call));
        assert!(is_confirmed, "from {before:?} to {after:?}, {is_written}");
        let having = after.iter().filter(|node| world.nodes[**node].disk.data.values.contains(&call));
        assert!(having.count() > after.len() / 2);
    }
}

#[test]
fn an_idle_primary_confirms_a_write_that_began_before_its_replicas_moved() {
    is_confirmed_with_an_outdated_route(|world| {
        world.run_for(ms(60_000));
        // After each input an idle node may be evicted, and then forgets its route.
        (0..50).for_each(|_| world.deliver(0, Input::Timer));
    });
}

#[test]
fn a_write_that_began_before_replicas_moved_is_confirmed_after_a_comparison() {
    is_confirmed_with_an_outdated_route(|world| world.deliver(0, Input::Comparison));
}

#[test]
fn a_primary_takes_over_with_a_route_from_before_its_replicas_moved() {
    is_confirmed_with_an_outdated_route(|world| {
        world.run_for(ms(5_000));
        let others: Vec<_> = (1..5).filter(|node| !world.database.rows.hosts.contains(node)).collect();
        others.into_iter().for_each(|node| world.kill(node, false, ms(600_000)));
        world.kill(0, false, ms(0));
        world.run_for(ms(1));
    });
}

#[test]
fn a_replica_that_is_no_host_any_more_gets_no_data() {
    let mut world = cluster();
    world.reassign(2);
    assert!(world.run_until(ms(5_000), |world| world.database.deleting.is_empty()));
    world.completes(WRITE, ms(100)).unwrap();
    world.run_for(ms(60_000));
    assert!(world.nodes[2].disk.data.values.is_empty());
}

/// A restore within the era undoes the removal of a replica, while the primary has a write.
fn joins_after_a_restore(before: impl FnOnce(&mut World)) {
    let mut world = cluster();
    world.database.commits += 100;
    world.reassign(2);
    assert!(world.run_until(ms(5_000), |world| world.database.deleting.is_empty()));
    before(&mut world);
    // An idle primary would forget its route.
    world.begin(write(500), ms(5_000));
    world.run_for(ms(100));
    world.database.commits -= 100;
    world.deliver(0, Input::Comparison);
    world.reassign(2);
    saturated(&mut world, 200, 5, |world| world.is_in_sync(2));
    assert!(world.is_in_sync(2));
}

#[test]
fn a_replica_that_a_restore_makes_a_host_again_joins_within_the_same_era() {
    joins_after_a_restore(|_| {});
}

#[test]
fn a_replica_that_a_restore_makes_a_host_again_joins_a_primary_that_was_taking_over() {
    joins_after_a_restore(|world| {
        world.kill(0, false, ms(1));
        world.kill(1, false, ms(400));
        world.run_for(ms(50));
    });
}

#[test]
fn a_retry_is_not_executed_again_after_the_only_log_was_lost() {
    let mut world = World::new(1, 1, false, false);
    recovers(&mut world);
    let call = world.begin(write(20), ms(5_000));
    world.run_until(ms(100), |world| world.nodes[0].disk.data.values.contains(&call));
    world.kill(0, false, ms(1));
    let data = std::mem::take(&mut world.nodes[0].disk).data;
    world.nodes[0].disk.data = data;
    world.run_for(ms(5_000));
    assert_eq!(world.records.counted("unknown outcomes"), 1);
    recovers(&mut world);
}

#[test]
fn a_late_failure_of_an_export_does_not_end_a_write() {
    let mut world = cluster();
    let call = world.begin(write(20), ms(5_000));
    world.run_for(ms(10));
    world.deliver(0, Input::ExportFixed(CallId(1)));
    assert!(world.run_until(ms(100), |world| world.clients.took.contains_key(&call)));
}

#[test]
fn a_replica_that_is_as_fast_as_the_primary_rejoins_between_long_writes() {
    for seed in 0..10 {
        let mut world = World::new(seed, 3, false, false);
        recovers(&mut world);
        world.kill(2, false, ms(100));
        world.database.copying_until[2] = world.now.after(ms(7_000));
        world.completes(WRITE, ms(5_000)).unwrap();
        world.run_for(ms(5_000));
        (0..120).for_each(|_| _ = world.begin(write(500), ms(200_000)));
        assert!(!world.is_in_sync(2) && world.run_until(ms(5_000), |world| world.is_in_sync(2)), "{seed}");
    }
}

/// Sixteen clients write without a pause. Returns the number of their writes.
fn saturated(world: &mut World, takes: u64, seconds: u64, is_over: impl Fn(&World) -> bool) -> usize {
    let (end, before) = (world.now.after(ms(seconds * 1_000)), world.clients.took.len());
    let mut calls: Vec<u64> = (0..16).map(|_| world.begin(write(takes), ms(60_000))).collect();
    while world.now < end && !is_over(world) {
        world.run_for(ms(5));
        for call in &mut calls {
            if world.clients.took.contains_key(call) {
                *call = world.begin(write(takes), ms(60_000));
            }
        }
    }
    world.clients.took.len() - before
}

#[test]
fn a_replica_that_is_no_faster_than_the_primary_rejoins_while_writes_never_pause() {
    for (takes, within) in [(10, 20), (600, 30)] {
        let mut world = cluster();
        world.nodes[2].slower_by = ms(1);
        world.kill(2, false, ms(4_000));
        saturated(&mut world, takes, 4, |_| false);
        assert!(!world.is_in_sync(2));
        saturated(&mut world, takes, within, |world| world.is_in_sync(2));
        assert!(world.is_in_sync(2), "writes of {takes} ms");
    }
}

#[test]
fn the_primary_does_not_slow_down_for_a_replica_that_cannot_catch_up() {
    let mut world = cluster();
    world.nodes[2].slower_by = ms(30);
    assert!(saturated(&mut world, 10, 8, |_| false) > 750);
}

#[test]
fn an_outvoted_primary_fails_no_write_and_alone_imports() {
    let mut world = cluster();
    let imports = world.records.counted("imports");
    world.nodes[0].disk.data.noise = world.number();
    let calls = [0; 3].map(|_| world.begin(WRITE, ms(5_000)));
    world.run_for(ms(5_000));
    assert_eq!(world.records.counted("outvoted primaries"), 1);
    assert!(calls.iter().all(|call| world.clients.took.contains_key(call)));
    recovers(&mut world);
    assert_eq!(world.records.counted("imports"), imports + 1);
}

#[test]
fn a_write_does_not_wait_for_a_replica_whose_service_is_gone() {
    let mut world = cluster();
    world.nodes[2].unreachable_until = world.now.after(ms(1_000));
    assert!(world.completes(WRITE, ms(50)).is_some());
}

#[test]
fn a_repository_that_a_restored_database_creates_again_keeps_its_last_write() {
    let mut world = cluster();
    world.network.cut_until[0][2] = world.now.after(ms(2_000));
    let last = world.begin(WRITE, ms(5_000));
    assert!(world.run_until(ms(1_000), |world| world.clients.took.contains_key(&last)));
    (0..3).for_each(|node| world.kill(node, false, ms(5_000)));
    world.keeps_data = true;
    world.restore();
    world.database.reports = None;
    world.create(2, 3);
    recovers(&mut world);
    assert!(world.nodes[2].disk.data.values.contains(&last));
}

#[test]
fn the_log_of_a_removed_repository_does_not_count_for_the_next_one_with_its_id() {
    let mut world = cluster();
    let claim = world.claim();
    world.deliver(1, Input::Fence(Claim { primary: None, ..claim.clone() }));
    world.deliver(1, Input::Fence(Claim { epoch: claim.epoch.next().unwrap(), ..claim }));
    assert_eq!(world.nodes[1].state(), State::Blank);
}

#[test]
fn a_replica_that_was_dropped_during_a_read_and_has_lost_its_log_catches_up_without_a_call() {
    let mut world = cluster();
    world.keeps_replicas = true;
    world.completes(READ, ms(500)).unwrap();
    world.kill(2, false, ms(1_000));
    world.nodes[2].disk = world.nodes[2].disk.without_log();
    world.completes(READ, ms(500)).unwrap();
    assert!(!world.is_in_sync(2));
    assert!(world.run_until(ms(10_000), |world| world.is_in_sync(2)));
}

#[test]
fn a_retry_from_before_a_restore_is_not_executed_because_the_backup_may_have_its_write() {
    let mut world = cluster();
    world.completes(Wish::Write { method: Method::Restore, takes: ms(1) }, ms(100)).unwrap();
    let call = world.number();
    world.records.began(call, world.claim().repository);
    let route = world.database.routes.last().unwrap().clone();
    world.deliver_late(call, route, Some(Retry { age: ms(1_000), crashes: 0 }));
    world.run_for(ms(100));
    assert!(!world.nodes[0].disk.data.values.contains(&call));
}
