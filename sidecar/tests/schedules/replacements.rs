//! The copies that precede an import or a deletion, and what a primary needs in order to go on.

use crate::{
    drills::{READ, WRITE, cluster},
    service::Values,
    world::{World, ms},
};
use quorate_sidecar::protocol::{Event, Input};

/// The first two nodes serve from older disks. The third is down, and has the returned writes.
fn after_a_rollback_of_two() -> (World, Values) {
    let mut world = cluster();
    let older = [0, 1].map(|node| world.nodes[node].disk.clone());
    world.completes(WRITE, ms(100)).unwrap();
    world.run_for(ms(2_000));
    world.records.served = Some(Vec::new());
    world.kill(2, false, ms(600_000));
    for (node, disk) in older.into_iter().enumerate() {
        world.kill(node, true, ms(1));
        world.nodes[node].disk = disk;
        world.nodes[node].has_lost_data = true;
    }
    world.nodes[2].has_lost_data = true;
    world.elect(1);
    world.completes(WRITE, ms(5_000)).unwrap();
    world.deliver(1, Input::Trim { expired: 0, excess: u64::MAX });
    let acknowledged = world.records.shown().clone();
    (world, acknowledged)
}

#[test]
fn a_replica_with_a_write_that_the_primary_lacks_stays_until_there_is_room_for_a_copy() {
    for is_moved in [false, true] {
        let (mut world, acknowledged) = after_a_rollback_of_two();
        if is_moved {
            world.reassign(2);
        }
        world.nodes[2].is_down = false;
        world.nodes[2].has_no_room = true;
        world.run_for(ms(20_000));
        assert_eq!(world.nodes[2].disk.data.values, acknowledged, "data goes without a copy");

        world.nodes[2].has_no_room = false;
        assert!(world.run_until(ms(60_000), |world| world.nodes[2].disk.data.values != acknowledged));
        assert_eq!(world.nodes[2].kept, [acknowledged]);
    }
}

#[test]
fn an_accepted_loss_needs_no_copy() {
    let (mut world, _) = after_a_rollback_of_two();
    world.elect(1);
    world.deliver(1, Event::AcceptLoss(world.claim()));
    world.nodes[2].is_down = false;
    world.nodes[2].has_no_room = true;
    assert!(world.run_until(ms(60_000), World::is_quiet), "a replica waits for room after its loss was accepted");
}

#[test]
fn a_replica_that_only_lags_needs_no_copy_after_failovers_and_trimming() {
    let mut world = cluster();
    world.kill(2, false, ms(5_000));
    for primary in [1, 0] {
        world.elect(primary);
        world.completes(WRITE, ms(1_000)).unwrap();
        world.deliver(primary, Input::Trim { expired: 0, excess: u64::MAX });
    }
    assert!(world.run_until(ms(60_000), World::is_quiet));
    assert!(world.nodes[2].kept.is_empty(), "a loss is claimed where there is none");
}

#[test]
fn a_replica_that_differs_one_against_one_keeps_a_copy() {
    let mut world = cluster();
    world.kill(2, false, ms(60_000));
    world.nodes[0].disk.data.noise = world.number();
    world.completes(WRITE, ms(5_000)).unwrap();
    assert_eq!(world.nodes[1].kept.len(), 1, "the primary wins without a copy");
}

#[test]
fn a_replica_that_can_neither_replay_nor_export_is_repaired_by_the_only_other_one() {
    let mut world = cluster();
    world.kill(2, false, ms(60_000));
    world.nodes[1].disk.data.is_corrupt = true;
    assert!(world.completes(WRITE, ms(20_000)).is_some());
}

/// The third node has missed a write, and is back.
fn leave_the_third_behind(world: &mut World) {
    world.kill(2, false, ms(2_000));
    world.database.copying_until[2] = world.now.after(ms(2_100));
    world.completes(WRITE, ms(1_000)).unwrap();
    world.run_until(ms(2_000), |world| !world.nodes[2].is_down);
}

#[test]
fn a_restarted_primary_needs_no_other_in_sync_replica_if_a_supervisor_remembers_its_disk() {
    let mut world = cluster();
    leave_the_third_behind(&mut world);
    world.kill(0, false, ms(60_000));
    world.kill(1, true, ms(1));
    assert!(world.completes(WRITE, ms(5_000)).is_some(), "a remembered disk waits for a witness");
}

#[test]
fn an_older_database_elects_no_replica_past_one_that_has_joined_since() {
    let mut world = cluster();
    leave_the_third_behind(&mut world);
    let older = world.database.rows.clone();
    assert!(world.run_until(ms(60_000), World::is_quiet));
    world.kill(1, false, ms(1_000));
    world.completes(WRITE, ms(500)).unwrap();

    world.kill(0, false, ms(60_000));
    world.kill(2, true, ms(1));
    world.database.rows = older;
    world.nodes[1].has_lost_data = true;
    assert_eq!(world.completes(READ, ms(10_000)), None);
    assert!(world.nodes[1].memory.obstacle.is_some());
}
