//! The consequences that `docs/guarantees.md` states for assumptions which no replica can check.

use crate::{
    drills::{READ, WRITE, cluster, recovers},
    world::{World, ms},
};
use quorate_sidecar::protocol::{Retry, TRANSIT_MAX};

#[test]
#[should_panic = "a write is applied twice"]
fn a_retry_that_is_in_transit_for_too_long_is_applied_again_after_the_request_table_was_lost() {
    let mut world = World::new(1, 1, false, false);
    recovers(&mut world);
    let call = world.begin(WRITE, ms(100));
    world.run_for(ms(100));
    world.kill(0, true, ms(1));
    recovers(&mut world);
    world.run_for(TRANSIT_MAX * 2);
    let route = world.database.routes.last().unwrap().clone();
    world.deliver_late(call, route, Some(Retry { age: ms(100), crashes: 0 }));
    world.run_for(ms(100));
    world.check_disks();
}

#[test]
#[should_panic = "a response lacks a write that was shown before its call began"]
fn a_majority_with_older_disks_that_no_supervisor_notices_serves_older_data() {
    let mut world = cluster();
    let older = [0, 1].map(|node| world.nodes[node].disk.clone());
    world.completes(WRITE, ms(100)).unwrap();
    world.kill(2, false, ms(60_000));
    for (node, disk) in older.into_iter().enumerate() {
        world.kill(node, true, ms(1));
        world.nodes[node].disk = disk;
        world.nodes[node].has_lost_data = true;
    }
    world.completes(READ, ms(5_000));
}
