//! Reading whole files, and every kind of mistake in them.

use super::MINIMAL;
use crate::config::*;

#[test]
fn a_minimal_file_is_one_virtual_storage_with_its_nodes() {
    let config = Config::from_toml(MINIMAL).unwrap();
    let nodes: Vec<_> = config.nodes().map(|(id, node)| (id.to_string(), node.address.clone())).collect();
    assert_eq!(nodes, vec![("default/g1".to_owned(), "tcp://127.0.0.1:2305".to_owned())]);
    assert_eq!(config.settings, Settings::of(Profile::Default));
}

#[test]
fn failover_is_enabled_per_repository_by_default() {
    let read = |text: &str| Config::from_toml(&format!("{MINIMAL}\n{text}")).unwrap().failover;
    let failover =
        |enabled, election_strategy| FailoverConfig { enabled, election_strategy, ..FailoverConfig::default() };
    assert_eq!(read(""), failover(true, ElectionStrategy::PerRepository));
    assert_eq!(read("[failover]\nenabled = false"), failover(false, ElectionStrategy::PerRepository));
    for strategy in [ElectionStrategy::PerRepository, ElectionStrategy::Sql, ElectionStrategy::Local] {
        let text = format!("[failover]\nelection_strategy = {:?}", strategy.as_str());
        assert_eq!(read(&text), failover(true, strategy));
    }
}

#[test]
fn every_problem_is_reported_at_once_with_key_value_and_what_is_allowed() {
    let text = r#"
        heartbeat = 5
        colour = "red"
        listen_addr = "0.0.0.0:2305"
        [database]
        url = "mysql://root:hunter2@db/x"
        pool_size = 0
        [health]
        timeout = "6s"
        fall = 20
        intervall = "1s"
        [consensus]
        without_candidate = "panic"
        [failover]
        enabled = "yes"
        election_strategy = "raft"
        monitor_interval = "3s"
        [[virtual_storage]]
        name = "default"
        [[virtual_storage.node]]
        storage = "g1"
        address = "tcp://a:1"
        [[virtual_storage.node]]
        storage = "g1"
        address = 7
        [[virtual_storage.node]]
        storage = "g2"
        [[virtual_storage.node]]
        storage = "g1"
        address = "tcp://b:1"
        [[virtual_storage]]
        name = "default"
    "#;
    let error = Config::from_toml(text).unwrap_err();
    let keys: Vec<&str> = error.problems.iter().map(|problem| problem.key.as_str()).collect();
    for key in [
        "heartbeat",
        "colour",
        "listen_addr",
        "database.pool_size",
        "database.url",
        "health.timeout",
        "health.timeout × health.fall",
        "health.fall",
        "health.intervall",
        "consensus.without_candidate",
        "failover.enabled",
        "failover.election_strategy",
        "failover.monitor_interval",
        "virtual_storage[0].node[1].address",
        "virtual_storage[0].node[2].address",
        "virtual_storage[0].node[1].storage",
        "virtual_storage[1].name",
        "virtual_storage[1].node",
        "name",
    ] {
        assert!(keys.contains(&key), "{key} is missing in\n{error}");
    }
    let shown = error.to_string();
    assert!(shown.contains("6s must be below consensus.vote_ttl = 5s"), "{shown}");
    assert!(shown.contains("\"panic\" is not allowed: it must be one of \"keep\", \"demote\""), "{shown}");
    let strategies = "\"raft\" is not allowed: it must be one of \"per_repository\", \"sql\", \"local\"";
    assert!(shown.contains(strategies), "{shown}");
    assert!(
        shown.contains("unknown key, perhaps meant as `interval`; allowed here: interval, bootstrap_interval, timeout"),
        "{shown}"
    );
    assert!(shown.contains("monitor_interval: is a Praefect key: use `health.interval`"), "{shown}");
    assert!(!shown.contains("hunter2"), "{shown}");
}

#[test]
fn a_syntax_error_is_one_problem_with_line_and_key_but_without_the_value() {
    for (text, expected) in [
        ("name = ", "line 1, key name: "),
        ("name = \"a\"\n[database]\nurl = postgres://u:hunter2@h/d", "line 3, key url: string values must be quoted"),
        ("name = \"a\"\r\n\r\nhunter2 = \"x\r\n", "line 3: "),
        ("name = \"a\"\n[health\ninterval = 5", "line 2: unclosed table"),
        ("name = \"a\"\nname = \"b\"", "line 2, key name: duplicate key"),
        ("name = “a”", "the line contains '“' (U+201C): use plain quotes and spaces"),
        ("name\u{a0}= \"a\"", "(U+00A0): use plain quotes and spaces"),
        ("name = \"a\"\rlisten = \"b\"\r", "has line ends of the old Mac OS (CR)"),
    ] {
        let error = Config::from_toml(text).unwrap_err();
        assert_eq!((error.problems.len(), error.problems[0].key.as_str()), (1, "(file)"), "{error}");
        assert!(error.to_string().contains(expected) && !error.to_string().contains("hunter2"), "{text:?}: {error}");
    }
}

#[test]
fn a_misspelt_key_is_one_problem_and_says_what_was_meant() {
    for (from, to, key, meant) in [
        ("database.url", "databse.url", "databse", "database"),
        ("database.url", "database.ulr", "database.ulr", "url"),
        ("[[virtual_storage", "[[virtual_storages", "virtual_storages", "virtual_storage"),
        ("virtual_storage.node]]", "virtual_storage.nodes]]", "virtual_storage[0].nodes", "node"),
        ("address =", "adress =", "virtual_storage[0].node[0].adress", "address"),
    ] {
        let error = Config::from_toml(&MINIMAL.replace(from, to)).unwrap_err();
        assert_eq!((error.problems.len(), error.problems[0].key.as_str()), (1, key), "{error}");
        assert!(
            error.to_string().contains(&format!("unknown key, perhaps meant as `{meant}`; allowed here: ")),
            "{error}"
        );
        assert_eq!(format!("{error:?}"), error.to_string(), "as a `main` prints it");
    }
}

/// Nothing is reported about the default that stands in place of a refused value.
#[test]
fn a_wrong_type_is_one_problem() {
    let storage = MINIMAL.split_once("[[virtual_storage]]").unwrap().1;
    for (text, key, expected) in [
        (MINIMAL.replace("name = \"s1\"", "name = 7"), "name", "7 is not allowed: it must be text in quotes"),
        (
            MINIMAL.replace("database.url = \"sqlite:quorate.db\"", "database = \"postgres://u:hunter2@h/d\""),
            "database",
            "this string is not allowed: it must be a table, written [database], with any of url, ",
        ),
        (MINIMAL.replace("\"sqlite:quorate.db\"", "7"), "database.url", "this integer is not allowed: it must be text"),
        (
            MINIMAL.replace("[[virtual_storage]]", "[virtual_storage]"),
            "virtual_storage",
            "it must be an array of tables, written [[virtual_storage]]",
        ),
        (
            MINIMAL.replace("[[virtual_storage.node]]", "[virtual_storage.node]"),
            "virtual_storage[0].node",
            "it must be an array of tables, written [[virtual_storage.node]]",
        ),
        (MINIMAL.replace("name = \"default\"", ""), "virtual_storage[0].name", "is missing"),
        (
            format!("{}\n[[virtual_storage]]{}", MINIMAL.replace("name = \"default\"", ""), storage.replace("g1", "")),
            "virtual_storage[0].name, virtual_storage[1].node[0].storage",
            "is missing",
        ),
    ] {
        let error = Config::from_toml(&text).unwrap_err();
        let keys: Vec<&str> = error.problems.iter().map(|problem| problem.key.as_str()).collect();
        assert_eq!(keys.join(", "), key, "{error}");
        assert!(error.to_string().contains(expected) && !error.to_string().contains("hunter2"), "{error}");
    }
}

#[test]
fn praefects_rule_of_three_can_be_configured_and_first_is_limited_by_the_window() {
    let rule = format!("{MINIMAL}\n[health]\nfall = 1\nrise = 3\nfirst = 3\nwindow = 3");
    assert_eq!(Config::from_toml(&rule).unwrap().health.thresholds, Thresholds::LAST_THREE);
    let error = Config::from_toml(&rule.replace("first = 3", "first = 4")).unwrap_err();
    assert!(
        error.to_string().contains("health.first: 4 is not allowed: it must be from 1 to health.window = 3"),
        "{error}"
    );
}

#[test]
fn restart_grace_and_adaptive_timeouts_are_off_by_default_and_refused_in_profile_praefect() {
    let with = |keys: &str| Config::from_toml(&format!("{MINIMAL}\n[health]\n{keys}"));
    let ms = Duration::from_millis;
    let patience = |keys: &str| with(keys).unwrap().health.probe_timeouts();
    assert_eq!(patience(""), ProbeTimeouts { timeout: ms(300), timeout_floor: ms(300), restart_grace: ms(0) });
    let keys_set = "timeout_floor = \"100ms\"\nrestart_grace = \"4s\"";
    assert_eq!(
        patience(keys_set),
        ProbeTimeouts { timeout: ms(300), timeout_floor: ms(100), restart_grace: ms(4_000) }
    );
    let refused = |keys: &str| with(keys).unwrap_err().to_string();
    let error = refused("timeout_floor = \"301ms\"\nrestart_grace = \"5s\"");
    assert!(error.contains("health.timeout_floor: 301ms must not be above health.timeout = 300ms"), "{error}");
    assert!(error.contains("health.restart_grace: 5s must be below consensus.voter_ttl = 5s"), "{error}");
    let error = Config::from_toml(&format!("profile = \"praefect\"\n{MINIMAL}\n[health]\n{keys_set}")).unwrap_err();
    let keys: Vec<&str> = error.problems.iter().map(|problem| problem.key.as_str()).collect();
    assert_eq!(keys, ["health.timeout_floor", "health.restart_grace"], "{error}");
    assert!(error.to_string().contains("has no effect in profile praefect"), "{error}");
}

#[test]
fn a_client_certificate_needs_its_key_and_a_key_its_certificate() {
    let with = |keys: &str| Config::from_toml(&format!("{keys}\n{MINIMAL}"));
    for (one, missing) in [("cert", "health.tls_key"), ("key", "health.tls_cert")] {
        let error = with(&format!("health.tls_{one} = \"one.pem\"")).unwrap_err();
        assert_eq!(error.problems.iter().map(|problem| problem.key.as_str()).collect::<Vec<_>>(), [missing]);
        assert!(error.to_string().contains("one.pem"), "{error}");
    }
    let both = with("health.tls_cert = \"c.pem\"\nhealth.tls_key = \"k.pem\"\nhealth.tls_server_name = \"g\"").unwrap();
    assert_eq!(both.health.tls_server_name.as_deref(), Some("g"));
    assert!(with("health.tls_server_name = 7").is_err());
}

#[test]
fn a_replication_factor_above_the_nodes_in_the_file_gets_a_warning() {
    let text = MINIMAL.replace("name = \"default\"", "name = \"default\"\ndefault_replication_factor = 2");
    let config = Config::from_toml(&text).unwrap();
    assert_eq!(config.warnings().len(), 1, "the database may have more nodes");
    assert_eq!(config.warnings()[0].key, "virtual_storage[0].default_replication_factor");
    assert!(Config::from_toml(&text.replace("factor = 2", "factor = 1")).unwrap().warnings().is_empty());
}

#[test]
fn a_malformed_address_is_refused_when_the_file_is_read() {
    let with = |address: &str| Config::from_toml(&MINIMAL.replace("tcp://127.0.0.1:2305", address));
    for (address, problem) in
        [("localhost:2305", "its scheme is unknown"), ("g1", "it has no scheme"), ("tcp://g1", "it has no port")]
    {
        let error = with(address).unwrap_err();
        assert_eq!(error.problems.len(), 1, "{error}");
        assert_eq!(error.problems[0].key, "virtual_storage[0].node[0].address");
        assert!(error.problems[0].what.contains(&format!("{address:?} is not allowed: {problem}")), "{error}");
    }
    assert_eq!(
        with("unix:/run/my nodes/g1.sock").unwrap().virtual_storages[0].nodes[0].address,
        "unix:/run/my nodes/g1.sock"
    );
}

#[test]
fn pings_are_off_or_no_faster_than_ten_a_second() {
    let with = |value: &str| Config::from_toml(&format!("{MINIMAL}\n[health]\nkeepalive = {value:?}"));
    for (value, allowed) in [("0s", true), ("1ms", false), ("99ms", false), ("100ms", true), ("20s", true)] {
        let problems = with(value).err().map(|error| error.to_string()).unwrap_or_default();
        assert_eq!(problems.is_empty(), allowed, "{problems}");
        assert!(allowed || problems.contains("health.keepalive: ") && problems.contains("0s (no PINGs)"), "{problems}");
    }
}
