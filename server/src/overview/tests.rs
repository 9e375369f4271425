use super::build;
use crate::{
    facts::{Facts, NodeFacts, Timed},
    model::{Level, Membership, NodeLoad, Placement, Source, Verdict},
};
use quorate::{
    ClusterStatus,
    rules::{
        election::StorageAttributes,
        health,
        ids::NodeId,
        inspection::{RepositoryState, SlowWork, StateCount},
        load::{Overload, Resource},
        quorum::WriteQuorum,
        settings::{Profile, Settings},
        sidecar::{Details, Programs},
    },
};
use std::{collections::BTreeSet, time::Duration};

fn node(name: &str, verdict: health::Verdict) -> NodeFacts {
    NodeFacts {
        node: NodeId::new("default".parse().unwrap(), name.parse().unwrap()),
        address: format!("tcp://{name}:9999"),
        verdict,
        since: Some(Duration::from_secs(252)),
        local: None,
        penalty: Duration::ZERO,
    }
}

/// Repositories with replicas on g1, g2 and g3.
fn placement(primary: &str, up_to_date: &[&str], repositories: u64) -> StateCount {
    let storages = |names: &[&str]| names.iter().map(|name| name.parse().unwrap()).collect::<BTreeSet<_>>();
    let others = &storages(&["g1", "g2", "g3"]) - &storages(up_to_date);
    (RepositoryState::new("default".parse().unwrap(), primary.parse().ok(), storages(up_to_date), others), repositories)
}

fn facts(states: Vec<StateCount>) -> Facts {
    Facts {
        name: "s1".to_owned(),
        nodes: vec![
            node("g1", health::Verdict::Unhealthy),
            node("g2", health::Verdict::Healthy),
            node("g3", health::Verdict::Healthy),
        ],
        cluster: Some(Timed { value: ClusterStatus::default(), age: Duration::ZERO }),
        settings: Some(Settings::of(Profile::Default)),
        states: Some(Timed { value: states.into(), age: Duration::from_secs(2) }),
        failover: true,
        ..Facts::default()
    }
}

#[test]
fn the_headline_says_whether_users_are_affected() {
    let all = facts(vec![placement("g2", &["g1", "g2", "g3"], 120_332), placement("g1", &["g1"], 12)]);
    let status = build(&all).data.overview.status;
    assert_eq!(status.headline, "12 of 120,344 repositories cannot be written. All others are served.");
    assert_eq!(status.level, Level::Critical);
    let down = status.problems.iter().find(|problem| problem.text.starts_with("g1 ")).unwrap();
    assert_eq!((down.text.as_str(), down.command.as_deref()), ("g1 is down for 4m 12s.", Some("quorate node g1")));
}

#[test]
fn a_node_that_is_down_does_not_affect_users_if_others_have_the_data() {
    let status = build(&facts(vec![placement("g2", &["g1", "g2", "g3"], 5)])).data.overview.status;
    assert_eq!((status.headline.as_str(), status.level), ("5 repositories can be written.", Level::Warning));
    assert_eq!((status.nodes_healthy, status.nodes), (2, 3));
}

#[test]
fn without_failover_repositories_of_a_dead_primary_cannot_be_written() {
    let known = facts(vec![placement("g1", &["g1", "g2"], 7), placement("g2", &["g1", "g2", "g3"], 5)]);
    assert_eq!(
        build(&known).data.overview.status.headline,
        "12 repositories can be written.",
        "they fail over at once"
    );
    let status = build(&Facts { failover: false, ..known }).data.overview.status;
    assert_eq!(status.headline, "7 of 12 repositories cannot be written. All others are served.");
    let waiting = status.problems.iter().find(|problem| problem.text.starts_with("7 repositories")).unwrap();
    assert_eq!(waiting.text, "7 repositories are unavailable: no usable primary, and no automatic failover.");
    assert_eq!((status.level, waiting.level), (Level::Critical, Level::Critical));
}

#[test]
fn primaries_that_may_have_moved_are_not_counted() {
    let known = facts(vec![placement("g1", &["g1", "g2"], 7)]);
    assert_eq!(build(&known).data.overview.nodes[0].primaries, Some(7));
    let moved = Facts { states_outdated: true, ..known };
    assert_eq!(build(&moved).data.overview.nodes[0].primaries, None);
}

#[test]
fn without_a_database_the_answer_says_so_and_keeps_what_is_known() {
    let known = facts(vec![placement("g2", &["g2"], 5)]);
    let built = build(&Facts { database_error: Some("connect: refused".to_owned()), ..known });
    assert_eq!(built.source, Source::Failsafe);
    assert!(
        built.data.overview.status.headline.starts_with("No write is acknowledged"),
        "{:?}",
        built.data.overview.status
    );
    assert_eq!(built.data.overview.status.repositories.map(|counted| counted.total), Some(5));
}

#[test]
fn a_database_server_that_is_out_of_date_is_named() {
    let server = "10.0.0.1:5432: it is still on timeline 1".to_owned();
    let known = Facts { outdated_servers: vec![server.clone()], ..facts(vec![placement("g2", &["g2", "g3"], 5)]) };
    let data = build(&known).data;
    assert_eq!(data.outdated_database_servers, [server.as_str()]);
    let named = data.overview.status.problems.iter().find(|problem| problem.text.contains(&server)).unwrap();
    assert_eq!(named.level, Level::Warning);
}

#[test]
fn nodes_with_problems_come_first_and_the_worst_forecast_too() {
    let mut known = facts(vec![placement("g2", &["g2"], 5), placement("g3", &["g2", "g3"], 9)]);
    known.nodes.reverse();
    let overview = build(&known).data.overview;
    assert_eq!((overview.nodes[0].storage.as_str(), overview.nodes[0].verdict), ("g1", Verdict::Unhealthy));
    let worst = &overview.what_if[0];
    assert_eq!((worst.storage.as_str(), worst.unavailable, worst.primaries), ("g2", 5, 5));
}

#[test]
fn repositories_on_two_of_three_copies_are_a_warning_although_all_nodes_are_healthy() {
    let mut known = facts(vec![placement("g2", &["g2", "g3"], 28), placement("g2", &["g1", "g2", "g3"], 4)]);
    known.nodes[0].verdict = health::Verdict::Healthy;
    let status = build(&known).data.overview.status;
    assert_eq!((status.level, &*status.problems[0].text), (Level::Warning, "28 repositories are under-replicated."));
    known.cluster.as_mut().unwrap().value.demands.setting = Some(WriteQuorum::Majority);
    let text = &build(&known).data.overview.status.problems[0].text;
    assert_eq!(text, "28 repositories are under-replicated; the next failure can stop the writes of 28.");
}

#[test]
fn nothing_is_called_writable_before_the_write_quorum_is_known() {
    let known = Facts { cluster: None, ..facts(vec![placement("g2", &["g2"], 5)]) };
    assert_eq!(build(&known).data.overview.status.repositories, None);
}

#[test]
fn a_removed_node_is_not_draining() {
    let mut known = facts(Vec::new());
    let draining = StorageAttributes { draining: true, ..StorageAttributes::default() };
    let storages = ["g2", "g9"].map(|name| (node(name, health::Verdict::Healthy).node, draining));
    known.cluster.as_mut().unwrap().value.storages = storages.into();
    let problems = build(&known).data.overview.status.problems;
    let drains: Vec<&str> =
        problems.iter().map(|problem| &*problem.text).filter(|text| text.contains("draining")).collect();
    assert_eq!(drains, ["g2 is draining."]);
}

#[test]
fn a_brief_overview_has_the_load_of_each_node_that_it_shows() {
    let mut many = facts(Vec::new());
    many.nodes = (0..150).map(|number| node(&format!("g{number}"), health::Verdict::Healthy)).collect();
    many.nodes.push(node("last", health::Verdict::Unhealthy));
    let load = |of: &NodeFacts| NodeLoad {
        virtual_storage: "default".to_owned(),
        storage: of.node.storage.to_string(),
        zone: None,
        membership: Membership::Active,
        replicas: 1,
        primaries: 0,
        bytes: None,
        disk_percent: None,
        deletions: 0,
    };
    let mut built = build(&many);
    built.data.placement = Some(Placement { nodes: many.nodes.iter().map(load).collect(), ..Placement::default() });

    let brief = built.brief();
    let shown: BTreeSet<_> = brief.overview.nodes.into_iter().map(|node| node.storage).collect();
    assert!(shown.contains("last"));
    assert_eq!(brief.placement.unwrap().nodes.into_iter().map(|load| load.storage).collect::<BTreeSet<_>>(), shown);
}

#[test]
fn a_drain_that_was_read_long_ago_is_shown_with_its_age_and_not_beyond_its_end() {
    let id = node("g2", health::Verdict::Healthy).node;
    let mut value = ClusterStatus::default();
    value.storages.insert(id.clone(), StorageAttributes { draining: true, ..StorageAttributes::default() });
    value.maintenance.drains.insert(id, Duration::from_secs(50));
    for (seconds, expected) in [
        (4, Some("g2 is draining for another 46s.")),
        (20, Some("g2 is draining for another 30s. That was 20s ago.")),
        (50, None),
    ] {
        let cluster = Some(Timed { value: value.clone(), age: Duration::from_secs(seconds) });
        let problems = build(&Facts { cluster, ..facts(Vec::new()) }).data.overview.status.problems;
        assert_eq!(problems.iter().map(|problem| &*problem.text).find(|text| text.contains("draining")), expected);
    }
}

#[test]
fn a_slow_export_pauses_writes_and_is_a_warning_after_a_minute() {
    for (seconds, level) in [(2, Level::Ok), (600, Level::Warning)] {
        let age = Duration::from_secs(seconds);
        let mut details = Details::own();
        details.slow_work.push(SlowWork {
            path: "a".into(),
            work: "export".into(),
            awaited: "the service".into(),
            age,
        });
        let sidecar_details = [(node("g2", health::Verdict::Healthy).node, details)].into();
        let facts = Facts { sidecar_details, ..facts(vec![placement("g2", &["g2", "g3"], 5)]) };
        let status = build(&facts).data.overview.status;
        assert_eq!(status.headline, "Writes to 1 of 5 repositories pause for an export.");
        let shown = status.problems.iter().find(|problem| problem.text.starts_with("The export of a on g2 has waited"));
        assert_eq!(shown.unwrap().level, level);
    }
}

#[test]
fn the_status_says_what_is_saturated_and_what_causes_it() {
    let mut details = Details::own();
    let lasting = Duration::from_secs(12);
    details.overloads.push(Overload {
        resource: Resource::Service,
        lasting,
        refused: 1_200,
        repositories: vec!["hot".into()],
    });
    details.straggler = "g3".parse().ok();
    let slow_methods = [("/a.B/Work".to_owned(), Duration::from_millis(700))].into();
    details.programs = Some(Programs { slow_methods, ..Programs::default() });
    let sidecar_details = [(node("g2", health::Verdict::Healthy).node, details)].into();
    let facts = Facts { sidecar_details, ..facts(vec![placement("g2", &["g2", "g3"], 5)]) };

    let status = build(&facts).data.overview.status;
    assert_eq!(status.headline, "Some calls are refused because of overload.");
    for text in [
        "The service on g2 is saturated: 1,200 calls were refused in 12s, the most for hot.",
        "g3 keeps pausing",
        "for 700 ms, so that it is applied exactly once. With --long /a.B/Work",
    ] {
        assert!(status.problems.iter().any(|problem| problem.text.contains(text)), "{text}: {:?}", status.problems);
    }
}

#[test]
fn a_node_on_the_machine_of_the_database_is_named_in_its_forecast() {
    let config = quorate::Config::from_toml(
        "name = 's1'
         database.url = 'postgres://q@db1.example,db2.example/q'
         [[virtual_storage]]
         name = 'default'
         node = [{ storage = 'g2', address = 'tls://db2.example:2305' }, { storage = 'g3', address = 'tcp://g3.example:2305' }]",
    );
    let beside_database = crate::facts::beside_database(&config.unwrap());
    let built = build(&Facts { beside_database, ..facts(vec![placement("g2", &["g2", "g3"], 5)]) });
    assert_eq!(built.data.nodes_beside_database, ["g2"]);
    let marked = built.what_if.iter().map(|one| (one.what_if.storage.as_str(), one.is_beside_database));
    assert_eq!(BTreeSet::from_iter(marked), [("g2", true), ("g3", false)].into());
}
