use super::{
    Move, MoveReason, MovingRepository, NodeCondition, PlacementSettings, Stage, StoredMove, Survey,
    schedule::{Advanced, Effect, Input, Outlook, Schedule},
};
use crate::rules::{
    election::Fence,
    ids::{RepositoryId, Storage},
    time::Timestamp,
};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

fn at(millis: u64) -> Timestamp {
    Timestamp(Duration::from_millis(millis))
}

fn wake(has_moves: bool) -> Input {
    Input::Wake { outlook: Outlook::default(), may_move: true, has_moves }
}

/// g1 and g2 are up, and two moves may run at a time.
fn survey() -> Survey {
    let up = NodeCondition { is_configured: true, is_up: true, ..NodeCondition::default() };
    let nodes = ["g1", "g2"].map(|name| (name.parse().unwrap(), up.clone())).into();
    let settings = PlacementSettings { move_limit: 2, ..PlacementSettings::default() };
    Survey { settings, nodes: [("v".parse().unwrap(), nodes)].into(), ..Survey::default() }
}

fn waiting(id: i64) -> StoredMove {
    let g1: Storage = "g1".parse().unwrap();
    let (from, to) = (Some(g1.clone()), "g2".parse().ok());
    StoredMove {
        id,
        virtual_storage: "v".parse().unwrap(),
        planned: Move { repository: RepositoryId(id), from, to, reason: MoveReason::Operator, bytes: 0, copies: 1 },
        stage: Stage::Waiting,
        is_cancelled: false,
        has_deletion: false,
        age: Duration::ZERO,
        repository: Some(MovingRepository {
            relative_path: "r".parse().unwrap(),
            generation: None,
            fence: Some(Fence { epoch: "1.1".parse().unwrap(), primary: g1.clone() }),
            up_to_date: [g1.clone()].into(),
            assigned: [g1].into(),
        }),
    }
}

/// Plays a round with three waiting moves, up to the result of the lease.
fn round(schedule: &mut Schedule, now: Timestamp, has_lease: bool) -> Effect {
    assert_eq!(schedule.handle(now, wake(true)), Effect::Survey);
    assert!(matches!(schedule.handle(now, Input::Surveyed(survey())), Effect::ReadMoves { waiting: 2, .. }));
    assert_eq!(schedule.handle(now, Input::Moves([1, 2, 3].map(waiting).into())), Effect::Lease);
    schedule.handle(now, Input::Leased(has_lease))
}

fn advanced_ids(effect: Effect) -> Vec<i64> {
    let Effect::Advance(steps) = effect else { panic!("{effect:?}") };
    steps.iter().map(|(stored, _)| stored.id).collect()
}

#[test]
fn a_mover_without_work_or_without_a_trusted_view_reads_nothing() {
    for input in [wake(false), Input::Wake { outlook: Outlook::default(), may_move: false, has_moves: true }] {
        assert_eq!(Schedule::new().handle(at(0), input), Effect::Sleep(SECOND));
    }
}

#[test]
fn moves_start_only_under_the_lease_and_within_the_limit() {
    let mut schedule = Schedule::new();
    assert_eq!(round(&mut schedule, at(0), false), Effect::Sleep(SECOND));
    assert_eq!(advanced_ids(round(&mut schedule, at(1), true)), [1, 2]);
}

#[test]
fn a_move_that_has_given_way_to_a_long_write_rests_for_half_a_minute() {
    let mut schedule = Schedule::new();
    round(&mut schedule, at(0), true);
    schedule.handle(at(0), Input::Advanced(Advanced { has_failed: true, yielded: vec![1], ..Advanced::default() }));
    assert_eq!(advanced_ids(round(&mut schedule, at(29_000), true)), [2, 3]);
    schedule.handle(at(29_000), Input::Advanced(Advanced::default()));
    assert_eq!(advanced_ids(round(&mut schedule, at(30_000), true)), [1, 2]);
}

#[test]
fn a_step_that_fails_backs_off_and_leaves_its_slot_to_others() {
    let mut schedule = Schedule::new();
    for _ in 0..8 {
        schedule.handle(at(0), Input::Advanced(Advanced { failed: vec![1], ..Advanced::default() }));
    }
    assert_eq!(advanced_ids(round(&mut schedule, at(2_000), true)), [2, 3]);
    schedule.handle(at(2_000), Input::Advanced(Advanced::default()));
    assert_eq!(advanced_ids(round(&mut schedule, at(3_000), true)), [1, 2]);
}

#[test]
fn failures_back_off_whatever_wakes_the_mover() {
    let mut schedule = Schedule::new();
    for (now, pause) in [(0, 1), (1_000, 2), (3_000, 4), (7_000, 5)] {
        assert_eq!(schedule.handle(at(now), wake(true)), Effect::Survey);
        assert_eq!(schedule.handle(at(now), Input::Failed), Effect::Sleep(SECOND * pause));
        assert_eq!(schedule.handle(at(now + 500), wake(true)), Effect::Sleep(SECOND * pause - SECOND / 2));
    }
}

#[test]
fn plans_that_find_nothing_back_off_until_the_settings_change() {
    let mut schedule = Schedule::new();
    let mut planned_at = Vec::new();
    for second in 0..12 {
        let now = at(second * 1_000);
        let watermark = if second < 11 { 85 } else { 90 };
        let settings = PlacementSettings { rebalance: true, watermark, ..PlacementSettings::default() };
        let outlook = Outlook { settings, ..Outlook::default() };
        if schedule.handle(now, Input::Wake { outlook, may_move: true, has_moves: false }) == Effect::Survey {
            schedule.handle(now, Input::Surveyed(survey()));
            assert!(matches!(schedule.handle(now, Input::Moves(Vec::new())), Effect::Plan(order) if order.is_quiet));
            schedule.handle(now, Input::Planned { has_moves: false });
            planned_at.push(second);
        }
    }
    assert_eq!(planned_at, [0, 1, 3, 7, 11]);
}
