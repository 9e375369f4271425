//! Plays every combination of what three replicas can have suffered while all processes were down, with each primary, and with a current
//! and an older database. No supervisor remembers a disk, or repairs the database.

use crate::{
    disk::Disk,
    drills::{READ, WRITE},
    gate::Files,
    service::{Data, Service, Values},
    world::{World, ms},
};
use Fate::*;
use quorate_sidecar::protocol::{Event, Input, Refusal};
use quorate_test_support::sized;
use std::{collections::BTreeMap, panic::catch_unwind};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Intact,
    /// It was down during the later writes.
    Lagging,
    /// Its log has lost the later writes with the power.
    EndLost,
    /// The same, and the service's record of the last write is unreadable.
    Torn,
    /// Its entries are unreadable, and were trimmed.
    LogDamaged,
    LogMissing,
    /// The service has lost the later writes. An image has a wrong checksum instead.
    DataDamaged,
    /// A copy from before the later writes.
    OlderDisk,
    Empty,
    /// Intact, but it returns only after the others have had their time.
    Absent,
}

const FATES: [Fate; 10] =
    [Intact, Lagging, EndLost, Torn, LogDamaged, LogMissing, DataDamaged, OlderDisk, Empty, Absent];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Files,
    Positions,
    /// Re-execution without positions.
    Digests,
}

#[derive(Debug, Clone, Copy)]
struct Combination {
    mode: Mode,
    fates: [Fate; 3],
    primary: usize,
    is_database_older: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Serves,
    Waits,
    ServesOlderData,
}

impl Combination {
    fn count(&self, fates: &[Fate]) -> usize {
        self.fates.iter().filter(|fate| fates.contains(fate)).count()
    }

    /// Whether the replicas that respond look like a cluster that never had the lost writes. `docs/guarantees.md` lists these.
    fn hides_writes(&self) -> bool {
        let is_outvoted = self.mode == Mode::Digests
            && self.count(&[LogMissing, EndLost]) == 1
            && self.count(&[Lagging, OlderDisk]) == 2;
        is_outvoted || self.count(&[Lagging, Torn, OlderDisk, Empty, Absent]) == 3
    }

    /// Whether a service without positions has lost writes under its log.
    fn has_silent_damage(&self) -> bool {
        self.mode == Mode::Digests && self.count(&[Torn, DataDamaged]) > 0
    }

    /// The cluster as it starts again. `None`: the combination cannot occur.
    fn set_up(&self, seed: u64) -> Option<World> {
        // No write is acknowledged on one of three.
        if self.count(&[Lagging]) > 1 {
            return None;
        }
        let mut world = World::new(seed, 3, false, std::env::var_os("COMBINATION").is_some());
        world.service = Service { has_digest: true, has_position: self.mode != Mode::Digests };
        if self.mode == Mode::Files {
            world.files = Files::random(&mut world.random);
        }
        let write = |world: &mut World| {
            assert!((0..2).all(|_| world.completes(WRITE, ms(5_000)).is_some()), "a write fails before the faults");
            // The timers of a program would write more.
            (0..3).for_each(|node| world.end_run(node, Refusal::Interrupted));
            world.run_for(ms(50));
            [0, 1, 2].map(|node| world.nodes[node].disk.clone())
        };
        write(&mut world);
        assert!(world.run_until(ms(60_000), World::is_quiet));
        let older = [0, 1, 2].map(|node| world.nodes[node].disk.clone());
        let older_rows = world.database.rows.clone();

        for node in (0..3).filter(|node| self.fates[*node] == Lagging) {
            world.kill(node, false, ms(600_000));
        }
        let before_last = write(&mut world);
        let unsynced = write(&mut world);
        for node in (0..3).filter(|node| self.fates[*node] == LogDamaged) {
            world.deliver(node, Input::Trim { expired: 0, excess: u64::MAX });
        }
        world.run_for(ms(2_000));

        world.records.served = Some(Vec::new());
        world.records.count("replaced disks");
        world.forgets_disks = true;
        if self.is_database_older {
            world.database.rows = older_rows;
        }
        for (node, fate) in self.fates.into_iter().enumerate() {
            world.kill(node, false, ms(if fate == Absent { 600_000 } else { 100 }));
            world.nodes[node].has_lost_data = true;
            let disk = &mut world.nodes[node].disk;
            match fate {
                Intact | Lagging | LogDamaged | Absent => {}
                EndLost | Torn => {
                    *disk = unsynced[node].clone();
                    disk.lose_power(disk.unsynced);
                    if fate == Torn {
                        disk.data = before_last[node].data.clone();
                    }
                }
                LogMissing => *disk = disk.without_log(),
                DataDamaged if self.mode == Mode::Files => disk.data.is_corrupt = true,
                DataDamaged => disk.data = older[node].data.clone(),
                OlderDisk => *disk = older[node].clone(),
                // Supervisors notice that its epoch log is another one.
                Empty => {
                    *disk = Disk::default();
                    world.database.rows.replicas.insert(node, -1);
                }
            }
        }

        if !world.is_in_sync(self.primary) {
            return None;
        }
        if self.is_database_older || world.primary() != Some(self.primary) {
            world.elect(self.primary);
        }
        world.run_for(ms(100));
        Some(world)
    }

    fn play(&self, mut world: World) -> Outcome {
        let acknowledged = world.records.shown().clone();
        let survived = survivors(&world, &acknowledged);

        let outcome = self.observe(&mut world, &acknowledged);
        let has_quorum = self.count(&[Intact, LogDamaged]) >= 2
            || (self.count(&[Intact, LogDamaged, EndLost]) >= 2 && !self.has_silent_damage());
        assert!(!has_quorum || outcome == Outcome::Serves, "an intact write quorum does not serve");
        assert!(
            outcome != Outcome::ServesOlderData || self.hides_writes() || self.has_silent_damage(),
            "older data is served"
        );

        // No replica replays what it lacks from here on.
        for node in 0..3 {
            world.deliver(node, Input::Trim { expired: 0, excess: u64::MAX });
            world.nodes[node].is_down = false;
        }
        let later = self.observe(&mut world, &acknowledged);
        assert!(outcome != Outcome::Serves || later == Outcome::Serves, "a replica that returns stops the repository");
        assert!(
            outcome != Outcome::Waits
                || self.count(&[Absent]) == 0
                || self.has_silent_damage()
                || later == Outcome::Serves,
            "the awaited replica does not help"
        );
        world.run_until(ms(10_000), World::is_quiet);
        // Two services have lost the same writes under intact logs, and the third replica merely lags.
        let is_undetectable = self.has_silent_damage() && self.count(&[DataDamaged]) == 2 && self.count(&[Absent]) == 1;
        assert!(is_undetectable || survivors(&world, &survived) == survived, "an acknowledged write is destroyed");
        assert!(self.count(&[Intact]) < 2 || world.records.counted("kept copies") == 0, "a single fault needs a copy");

        if !world.is_quiet() {
            accepts_loss(&mut world);
        }
        outcome
    }

    fn observe(&self, world: &mut World, acknowledged: &Values) -> Outcome {
        if self.mode != Mode::Files {
            // As after each start of a sidecar.
            world.verify();
            world.run_until(ms(5_000), |world| world.clients.are_done());
        }
        world.completes(READ, ms(8_000));
        match world.records.served.replace(Vec::new()).unwrap().last() {
            Some(seen) if seen.starts_with(acknowledged) => Outcome::Serves,
            Some(_) => Outcome::ServesOlderData,
            None => {
                let primary = &world.nodes[world.primary().unwrap()];
                let names_obstacle =
                    primary.memory.obstacle.as_ref().is_some_and(|(at, _)| world.now.since(*at) < ms(1_000));
                // Supervisors report the nodes that are down, and an image reports its damage.
                let is_reported = primary.is_down
                    || self.count(&[Absent]) > 1
                    || world.nodes.iter().any(|node| node.disk.data.is_corrupt);
                assert!(names_obstacle || is_reported, "a repository waits, and does not say what for");
                Outcome::Waits
            }
        }
    }
}

/// The acknowledged writes that any replica, or any copy that it keeps, can still read.
fn survivors(world: &World, acknowledged: &[u64]) -> Vec<u64> {
    let readable = world.nodes.iter().filter(|node| !node.disk.data.is_corrupt);
    let copies = Vec::from_iter(readable.flat_map(|node| node.kept.iter().chain([&node.disk.data.values])));
    acknowledged.iter().copied().filter(|write| copies.iter().any(|copy| copy.contains(write))).collect()
}

/// The command that operators are offered makes the repository whole, unless it needs a backup.
fn accepts_loss(world: &mut World) {
    let Some(chosen) = (0..3).find(|node| !world.nodes[*node].disk.data.is_corrupt) else { return };
    let rows = &mut world.database.rows;
    rows.generation += 1;
    rows.replicas.insert(chosen, rows.generation);
    world.elect(chosen);
    world.deliver(chosen, Event::AcceptLoss(world.claim()));
    assert!(world.completes(READ, ms(20_000)).is_some(), "the repository does not serve after its loss was accepted");
    assert!(world.run_until(ms(60_000), World::is_quiet), "replicas stay behind after the loss was accepted");
}

/// The short tests take every 29th combination. `COMBINATION` shows the events of one.
fn enumerate(mode: Mode) {
    let numbers = match crate::variable("COMBINATION") {
        Some(only) => vec![only],
        None => (0..6_000).step_by(sized(29, 1)).collect(),
    };
    let mut outcomes = BTreeMap::<Outcome, usize>::new();
    for &number in &numbers {
        let [first, second, third, rest] = [1, 10, 100, 1_000].map(|place| (number / place % 10) as usize);
        let fates = [first, second, third].map(|digit| FATES[digit]);
        let combination = Combination { mode, fates, primary: rest % 3, is_database_older: rest >= 3 };
        let played = catch_unwind(|| combination.set_up(number).map(|world| combination.play(world)));
        let played = played.unwrap_or_else(|panic| {
            panic!(
                "history {number}: {}\n{combination:?}\nCOMBINATION={number} shows its events",
                crate::promise(&*panic)
            )
        });
        if let Some(outcome) = played {
            *outcomes.entry(outcome).or_default() += 1;
        }
    }
    println!("{mode:?}: {outcomes:?}");
    for (outcome, share) in [(Outcome::Serves, 3), (Outcome::Waits, 10)] {
        assert!(
            outcomes.get(&outcome).copied().unwrap_or(0) >= numbers.len() / share,
            "too few combinations: {outcomes:?}"
        );
    }
}

/// Plays one combination under the first node, with the current database.
fn outcome_of(mode: Mode, fates: [Fate; 3]) -> Outcome {
    let combination = Combination { mode, fates, primary: 0, is_database_older: false };
    combination.play(combination.set_up(1).unwrap())
}

#[test]
fn an_unreadable_last_record_is_taken_from_the_replicas_that_have_it() {
    for mode in [Mode::Files, Mode::Positions, Mode::Digests] {
        assert_eq!(outcome_of(mode, [Torn, EndLost, EndLost]), Outcome::Serves, "{mode:?}");
    }
}

#[test]
fn a_service_that_a_power_cut_has_emptied_or_corrupted_loses_against_two_intact_ones() {
    let harms: [fn(&mut Data); 2] = [|data| *data = Data::default(), |data| data.values = [].into()];
    for (mode, others) in
        [Mode::Positions, Mode::Digests].into_iter().flat_map(|mode| [(mode, Intact), (mode, EndLost)])
    {
        for harm in harms {
            let combination =
                Combination { mode, fates: [EndLost, others, others], primary: 0, is_database_older: false };
            let mut world = combination.set_up(1).unwrap();
            harm(&mut world.nodes[0].disk.data);
            assert_eq!(combination.play(world), Outcome::Serves, "{combination:?}");
        }
    }
}

#[test]
fn an_image_without_its_log_repairs_a_damaged_one() {
    assert_eq!(outcome_of(Mode::Files, [DataDamaged, LogMissing, Lagging]), Outcome::Serves);
}

#[test]
fn a_restarted_primary_waits_for_the_other_in_sync_replica() {
    for fate in [OlderDisk, Intact] {
        assert_eq!(outcome_of(Mode::Files, [fate, Absent, Lagging]), Outcome::Waits, "{fate:?}");
    }
}

#[test]
fn no_combination_of_faults_destroys_the_better_image() {
    enumerate(Mode::Files);
}

#[test]
fn no_combination_of_faults_destroys_the_better_copy_of_a_service_with_positions() {
    enumerate(Mode::Positions);
}

#[test]
fn no_combination_of_faults_destroys_the_better_copy_of_a_service_with_digests() {
    enumerate(Mode::Digests);
}
