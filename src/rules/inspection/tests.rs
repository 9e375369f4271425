use super::{Elections::*, Obstacle::*, *};
use crate::rules::{
    election::StorageAttributes,
    health::Verdict,
    ids::{NodeId, Storage},
    quorum::{Access::*, WriteQuorum},
    settings::{Profile, Settings},
};
use std::collections::BTreeSet;

/// One storage for each digit.
fn set(digits: &str) -> BTreeSet<Storage> {
    digits.chars().map(|digit| format!("g{digit}").parse().unwrap()).collect()
}

fn nodes(digits: &str) -> BTreeSet<NodeId> {
    set(digits).into_iter().map(|storage| NodeId::new("v".parse().unwrap(), storage)).collect()
}

fn state(primary: &str, up_to_date: &str, outdated: &str, assigned: &str) -> RepositoryState {
    RepositoryState::new("v".parse().unwrap(), set(primary).pop_first(), set(up_to_date), set(outdated))
        .with_assignments(set(assigned), BTreeSet::new())
}

/// One letter for each of g1, g2, …: `+` healthy, `-` down, `?` undecided, `0` priority 0, `d` draining. Writes need a majority.
fn cluster(letters: &str) -> Conditions {
    let named = || nodes("123456789").into_iter().zip(letters.chars());
    let verdict = |letter| match letter {
        '-' => Verdict::Unhealthy,
        '?' => Verdict::Undecided,
        _ => Verdict::Healthy,
    };
    let attributes =
        |letter| StorageAttributes { priority: i32::from(letter != '0'), draining: letter == 'd', penalised: false };
    let storages = named().map(|(node, letter)| (node, attributes(letter))).collect();
    let mut conditions = Conditions::new(
        named().map(|(node, letter)| (node, verdict(letter))),
        &storages,
        &Settings::of(Profile::Default),
    );
    conditions.demands.setting = Some(WriteQuorum::Majority);
    conditions
}

#[test]
fn a_repository_is_writable_only_with_a_write_quorum_and_a_primary() {
    for (letters, elections, primary, access, obstacle) in [
        ("+++", All, "1", Writable, None),
        ("-++", All, "1", Writable, None),
        ("+--", All, "1", ReadableOnly, Some(NoQuorum)),
        ("---", All, "1", Unavailable, Some(NoCopy)),
        ("+-+", Planned, "1", Writable, None),
        ("-++", Planned, "1", Unavailable, Some(NoFailover)),
        ("+++", Planned, "", Writable, None),
        ("-++", Off, "1", Unavailable, Some(NoFailover)),
        ("+++", Off, "", Unavailable, Some(NoFailover)),
        ("000", All, "1", Writable, None),
        ("-00", All, "1", Unavailable, Some(NoCandidate)),
        ("000", All, "", Unavailable, Some(NoCandidate)),
        ("--0", All, "1", Unavailable, Some(NoCandidate)),
        ("?++", All, "1", Unavailable, Some(PrimaryUndecided)),
    ] {
        let mut conditions = cluster(letters);
        conditions.elections = elections;
        let found = conditions.assess(&state(primary, "123", "", ""));
        assert_eq!((found.access, found.obstacle), (access, obstacle), "{letters} {elections:?} {primary:?}");
    }
}

#[test]
fn a_stale_database_leaves_reads_of_repositories_with_a_healthy_primary() {
    let mut conditions = cluster("-++");
    conditions.is_database_unusable = true;
    for (primary, access) in [("1", Unavailable), ("2", ReadableOnly), ("", Unavailable)] {
        let found = conditions.assess(&state(primary, "123", "", ""));
        assert_eq!((found.access, found.obstacle), (access, Some(Database)), "{primary:?}");
    }
}

#[test]
fn the_strictest_router_decides_for_each_repository_and_the_setting_only_without_routers() {
    let mut conditions = cluster("+++++");
    conditions.demands.setting = Some(WriteQuorum::AtLeast(4));
    let needed = |conditions: &Conditions| ["1", "12345"].map(|on| conditions.assess(&state("1", on, "", on)).needed);
    assert_eq!(needed(&conditions), [4, 4]);
    conditions.demands.routers.insert("s1".parse().unwrap(), [WriteQuorum::Majority].into());
    conditions.demands.routers.insert("s2".parse().unwrap(), [WriteQuorum::AtLeast(2)].into());
    assert_eq!(needed(&conditions), [2, 3]);
    conditions.demands = WriteDemands::default();
    assert_eq!(needed(&conditions), [1, 1]);
}

#[test]
fn a_write_quorum_is_majority_or_a_positive_number() {
    for text in ["majority", "1", "3"] {
        assert_eq!(text.parse::<WriteQuorum>().unwrap().to_string(), text);
    }
    for text in ["", "0", "-1", "most", "1.5"] {
        assert!(text.parse::<WriteQuorum>().is_err(), "{text}");
    }
}

#[test]
fn each_storage_has_one_role() {
    use ReplicaRole::*;
    let roles = cluster("++++").roles(&state("1", "15", "24", "1236"));
    assert_eq!(roles.into_values().collect::<Vec<_>>(), [UpToDate, Outdated, Learner, Unassigned, Removed, Removed]);
}

#[test]
fn two_of_three_copies_are_under_replicated_and_one_by_choice_is_not() {
    let states = [(state("1", "12", "3", ""), 28), (state("1", "123", "", ""), 4), (state("1", "1", "2", "1"), 1)];
    let counts = cluster("+++").counts(&states);
    assert_eq!((counts.writable, counts.under_replicated, counts.at_risk, counts.total()), (33, 28, 28, 33));
}

#[test]
fn a_forecast_equals_the_counts_after_the_failure() {
    let states = [
        (state("1", "123", "", ""), 1),
        (state("1", "12", "3", ""), 10),
        (state("2", "2", "13", ""), 100),
        (state("3", "3", "", "3"), 1_000),
        (state("1", "2", "1", "12"), 10_000),
        // Intact ones share their assessments.
        (state("1", "12", "", "12"), 100_000),
        (state("3", "23", "", "23"), 1_000_000),
        (state("", "13", "", "13"), 10_000_000),
        (state("1", "1", "", "1"), 100_000_000),
    ];
    for (letters, elections) in [("+++", All), ("++-", All), ("+00", All), ("+++", Planned)] {
        let mut conditions = cluster(letters);
        conditions.elections = elections;
        let (before, mut assess) = (conditions.counts(&states), conditions.assessor());
        assert!(states.iter().all(|(state, _)| assess(state) == conditions.assess(state)));
        for (node, impact) in conditions.impacts(&states) {
            let failing = [node].into();
            assert_eq!(impact, conditions.impact(&failing, &states));
            let after = conditions.clone().with_verdict(&failing, Verdict::Unhealthy).counts(&states);
            assert_eq!(after.unavailable, before.unavailable + impact.unavailable, "{letters} {failing:?}");
            assert_eq!(after.under_replicated, before.under_replicated + impact.under_replicated);
            assert!((impact.readable_only..=impact.affected()).contains(&(before.writable - after.writable)));
        }
    }
}

#[test]
fn primaries_move_only_to_nodes_that_an_election_would_choose() {
    let moves = |conditions: Conditions| conditions.impact(&nodes("1"), &[(state("1", "1234", "", ""), 5)]).moves;
    assert_eq!(moves(cluster("++++")).into_values().collect::<Vec<_>>(), [2, 2, 1]);
    assert_eq!(moves(cluster("+0d+")), [("g4".parse().unwrap(), 5)].into());
    let mut paused = cluster("++++");
    paused.elections = Planned;
    assert!(moves(paused).is_empty());
}

#[test]
fn a_node_cannot_be_stopped_while_a_write_quorum_or_a_last_copy_depends_on_it() {
    let all = state("1", "123", "", "");
    for (what, letters, state, after) in [
        ("all is well", "+++", all.clone(), None),
        ("another node is down", "++-", all.clone(), Some(ReadableOnly)),
        ("another replica is outdated", "+++", state("1", "12", "3", ""), Some(ReadableOnly)),
        ("another node is draining", "++d", all.clone(), Some(ReadableOnly)),
        ("a learner counts for nothing", "+++", state("1", "12", "", ""), Some(ReadableOnly)),
        ("it is a learner that would be needed", "++", state("1", "1", "", ""), Some(ReadableOnly)),
        ("it is a learner beside two members", "+++", state("1", "13", "", ""), None),
        ("it may still be serving", "+?-", all.clone(), Some(ReadableOnly)),
        ("the primary has no verdict", "?+-", all.clone(), Some(Unavailable)),
        ("no node has a verdict", "???", all.clone(), Some(Unavailable)),
        ("the other replica has no verdict", "-+?", all.clone(), Some(Unavailable)),
        ("the last copy", "-+-", all.clone(), Some(Unavailable)),
        ("it is down already", "+--", all, None),
        ("only the other draining node is needed", "++d", state("1", "123", "", "13"), None),
    ] {
        let harm = PlannedStop::new(cluster(letters), nodes("2")).harm(&state);
        assert_eq!(harm.map(|[_, after]| after.access), after, "{what}");
    }
}

#[test]
fn a_pause_does_not_hide_that_a_stop_takes_the_write_quorum() {
    let mut conditions = cluster("-++");
    conditions.elections = Planned;
    assert_eq!(PlannedStop::new(conditions, nodes("2")).impact(&[(state("1", "123", "", ""), 7)]).readable_only, 7);
}
