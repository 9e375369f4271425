//! Nodes and their data move to a new database.

use crate::tenants::TenantSite;
use aws_lc_rs::digest::{SHA256, digest};
use prost::Message as _;
use quorate::{
    Config,
    rules::{ids::RepositoryId, settings::Profile},
    store::{NewRepository, Outcome},
};
use quorate_test_postgres::server::Server;
use quorate_test_rig::{run, until};
use std::{fs, thread, time::Instant};

const NODES: [&str; 3] = ["g1", "g2", "g3"];

/// Three sidecars under s1. The file of s2 has another database.
fn site(url: Option<&str>) -> TenantSite {
    let site = TenantSite::default();
    NODES.iter().for_each(|node| site.sidecar(node));
    site.configure("s1", url, &NODES);
    site.configure("s2", None, &NODES);
    site.supervisor("s1");
    site.until_says("s1", "status", "3 of 3 healthy");
    site
}

fn add_fourth_node(site: &TenantSite) {
    site.sidecar("g4");
    site.change("s1", "settings watermark=100");
    site.change("s1", &format!("add-node g4 tcp://{}", site.address("g4")));
    site.until_says("s1", "status", "4 of 4 healthy");
}

/// The router of s2 would create an unknown repository, perhaps on the wrong data.
fn assert_not_created(site: &TenantSite, tenants: &[String]) {
    assert_eq!(site.try_write("s2", tenants, "too early").len(), tenants.len());
    assert_eq!(site.ask("s2", "primary tenant-0").0, 2);
}

/// `TENANTS` sets its size.
#[test]
fn drill_lagging_and_moving_tenants_come_back_with_every_write() {
    let count = std::env::var("TENANTS").map_or(12, |count| count.parse().expect("TENANTS must be a number"));
    let site = site(None);
    let mut tenants = site.add_tenants("s1", count + 1);
    let removed = tenants.pop().unwrap();
    site.change("s1", &format!("repo remove {removed}"));
    add_fourth_node(&site);
    site.kill("g3");
    site.write("s1", &tenants[..count / 4], "without g3");
    for tenant in tenants.iter().rev().take((count / 4).min(50)) {
        site.change("s1", &format!("repo move {tenant} --from=g1 --to=g4 --no-wait"));
    }
    until("data arrives on g4", || fs::read_dir(site.path("g4")).unwrap().count() > 1);
    site.write("s1", &tenants[count - count / 10..], "while moving");
    site.kill("s1");
    site.sidecar("g3");

    let mut database = Server::new();
    database.control("start");
    site.configure("s2", Some(&database.url()), &NODES);
    let began = Instant::now();
    let said = site.recover("s2", 0, &["--yes"]);
    println!("{said}recovered after {:?}", began.elapsed());
    site.supervisor("s2");
    site.assert_complete("s2", &tenants);
    println!("{count} tenants were written and read after {:?}", began.elapsed());
    site.until_in_sync("s2");
    println!("all replicas were in sync after {:?}", began.elapsed());

    assert!(said.contains("Removed: 1.") && !said.contains(", 0 with lagging"), "{said}");
    assert_eq!(site.ask("s2", &format!("primary {removed}")).0, 2);
    site.until_says("s2", "status", "4 of 4 healthy");
    until("nothing is reported", || site.ask("s2", "status").0 == 0);
    site.change("s2", "repo add another");
}

#[test]
fn no_repository_is_added_to_the_empty_replacement_of_a_lost_database() {
    let site = site(None);
    let tenants = site.add_tenants("s1", 1);
    site.write("s1", &tenants, "before");
    site.stop("s1");
    site.supervisor("s2");
    site.until_says("s2", "node g1", "belongs to another cluster");
    let (code, said) = site.ask("s2", "repo add tenant-0 --yes --reason=test");
    assert!(code == 4 && said.contains("quorate recover"), "{said}");

    site.stop("s2");
    // In its first seconds a fence reports the log of its start, which is older than the one that a recovery records.
    site.recover("s2", 0, &["--yes"]);
    site.supervisor("s2");
    site.assert_complete("s2", &tenants);
}

#[test]
fn a_supervisor_of_the_lost_database_is_fenced_even_if_that_returns() {
    let mut database = Server::new();
    database.control("start");
    let site = site(Some(&database.url()));
    let tenants = site.add_tenants("s1", 3);
    assert!(site.recover("s1", 4, &["--yes"]).contains("no node belongs to another database"));
    assert!(site.recover("s2", 4, &["--dry-run"]).contains("a supervisor with a working database"));

    site.write("s1", &tenants, "before");
    database.control("stop");
    until("the supervisor notices", || run(&["recover", "--dry-run", "--config", &site.file("s2")]).0 == 0);
    thread::scope(|scope| {
        let recovery = scope.spawn(|| site.recover("s2", 0, &["--yes"]));
        for key in (0..u64::MAX).take_while(|_| !recovery.is_finished()) {
            site.try_write("s1", &tenants, &key.to_string());
        }
    });
    database.control("start");
    site.until_says("s1", "node g1", "belongs to another cluster");
    assert_eq!(site.try_write("s1", &tenants, "too late").len(), tenants.len());
    site.stop("s1");
    assert!(site.recover("s1", 4, &["--yes"]).contains("recover into an empty one"));

    site.supervisor("s2");
    site.assert_complete("s2", &tenants);
}

#[test]
fn an_interrupted_recovery_keeps_its_nodes_down_until_it_is_run_again() {
    let site = site(None);
    let tenants = site.add_tenants("s1", 3);
    site.stop("s1");
    site.supervisor("s2");
    site.until_says("s2", "node g1", "quorate recover");
    let (code, said) = site.ask("s2", "repair --yes --reason=test");
    assert!(code == 4 && said.contains("quorate recover"), "{said}");
    site.stop("s2");

    // g3 cannot store that it is fenced.
    let obstacle = site.path("g3/quorate/recovery.new");
    fs::create_dir(&obstacle).unwrap();
    assert!(site.recover("s2", 1, &["--yes"]).contains("Fenced nodes stay down"));
    fs::remove_dir(obstacle).unwrap();
    site.kill("g1");
    site.sidecar("g1");
    site.supervisor("s2");
    site.until_says("s2", "node g1", "does not serve");
    assert_not_created(&site, &tenants);
    assert!(site.recover("s2", 4, &["--yes"]).contains("stop the supervisors"));
    site.stop("s2");

    // Another run has ended between the creation of a repository and that of its replicas.
    site.runtime.block_on(async {
        let config = Config::new(Profile::Default, format!("sqlite:{}", site.path("s2.db").display()));
        let store = quorate::open_store(&config).await.unwrap();
        let mut new = NewRepository::new("default".parse().unwrap(), tenants[0].parse().unwrap(), Vec::new());
        new.id = Some(RepositoryId(1));
        assert!(matches!(store.repository_create(&new).await.unwrap(), Outcome::Done(_)));
        store.close().await.unwrap();
    });
    assert!(site.recover("s2", 0, &["--yes"]).contains("Recovered 3 repositories"));
    site.supervisor("s2");
    site.assert_complete("s2", &tenants);
    site.change("s2", "repo remove tenant-0");
    assert!(site.recover("s2", 0, &["--yes"]).contains("Known already: 2. Removed: 1."));
    site.assert_complete("s2", &tenants[1..]);
}

#[test]
fn a_lagging_replica_is_not_recovered_while_the_others_are_down() {
    let site = site(None);
    let tenants = site.add_tenants("s1", 3);
    site.kill("g3");
    site.write("s1", &tenants, "without g3");
    ["s1", "g1", "g2"].iter().for_each(|name| site.kill(name));
    site.sidecar("g3");

    let said = site.recover("s2", 1, &["--yes"]);
    assert!(said.contains("tenant-0 of default: later writes may be on g1, g2"), "{said}");
    assert!(said.contains("start the missing nodes"), "{said}");
    site.supervisor("s2");
    assert_not_created(&site, &tenants);
    assert!(site.recover("s2", 4, &["--yes", "--without=g9"]).contains("cannot be given up"));

    site.sidecar("g2");
    site.recover("s2", 0, &["--yes", "--without=g1"]);
    site.assert_complete("s2", &tenants);
    site.change("s2", "repo add another");

    site.sidecar("g1");
    site.recover("s2", 0, &["--yes"]);
    site.until_says("s2", "explain tenant-0", "Copies: 3 of 3");
    site.change("s2", "switchover tenant-0 --to=g1");
    site.assert_complete("s2", &tenants);
}

#[test]
fn what_a_recovery_leaves_is_reported_until_an_operator_has_decided() {
    let site = site(None);
    let tenants = site.add_tenants("s1", 2);
    for name in ["s1", "g1", "g2"] {
        site.stop(name);
    }
    for node in ["g1", "g2"] {
        fs::remove_dir_all(site.path(node)).unwrap();
        site.sidecar(node);
    }
    let said = site.recover("s2", 1, &["--yes"]);
    assert!(said.contains("Left untouched: 2.") && !said.contains("missing"), "{said}");

    site.supervisor("s2");
    site.until_says("s2", "status", "3 of 3 healthy");
    site.until_says("s2", "status", "not recovered, such as tenant-0, tenant-1.");
    assert_eq!(site.ask("s2", "status").0, 1);
    site.until_says("s2", "check -otsv", "database records\tWRONG");

    site.change("s2", "repo add tenant-0 --replica=g3");
    site.assert_complete("s2", &tenants[..1]);
    site.until_says("s2", "status", "not recovered, such as tenant-1.");
    site.change("s2", "repo remove tenant-0");
    // The stored inventory still has the removed path.
    site.stop("s2");
    site.supervisor("s2");
    site.until_says("s2", "status", "not recovered, such as tenant-1.");

    site.recover("s2", 0, &["--yes", "--without=g1", "--without=g2"]);
    site.assert_complete("s2", &tenants[1..]);
    until("nothing is reported", || site.ask("s2", "status").0 == 0);
}

#[test]
fn a_retired_node_can_leave_the_file() {
    let site = site(None);
    add_fourth_node(&site);
    site.change("s1", "decommission g1");
    site.change("s1", "remove-node g1");
    site.stop("s1");

    site.configure("s1", None, &["g2"]);
    let (code, _, errors) = run(&["serve", "--config", &site.file("s1")]);
    assert!(code == 2 && errors.contains("3 is not allowed: it must be from 0 to 2"), "{errors}");
    site.configure("s1", None, &["g2", "g3"]);
    site.supervisor("s1");
    site.add_tenants("s1", 1);
    site.until_says("s1", "explain tenant-0", "Copies: 3 of 3");
}

/// The name under which the plain service keeps a tenant.
fn file_of(tenant: &str) -> String {
    quorate_server::checksum::hex(digest(&SHA256, tenant.as_bytes()).as_ref())
}

/// The steps of docs/guides/library-to-sidecars.md. One replica lags, which must do no harm.
#[test]
fn a_service_moves_from_the_library_to_sidecars() {
    let site = TenantSite::default();
    NODES.iter().for_each(|node| site.library_node(node));
    site.configure("s1", None, &NODES);
    site.supervisor("s1");
    site.until_says("s1", "status", "3 of 3 healthy");
    let tenants = site.add_tenants("s1", 3);
    site.kill("g1");
    site.write("s1", &tenants[..2], "without g1");

    for node in ["g2", "g3"] {
        site.stop(node);
    }
    site.until_says("s1", "status", "0 of 3 healthy");
    let (_, list) = site.ask("s1", "repo list -o jsonl");
    fs::write(site.path("list.jsonl"), &list).unwrap();
    site.stop("s1");

    // Each node converts its own data: with the library the service finds it by id, and behind a sidecar by path.
    for node in NODES {
        let store = site.runtime.block_on(quorate_blobs::Store::open(&site.path(node).join("blobs"))).unwrap();
        for row in list.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect(line)) {
            let blobs = store.list(row["repository"].as_i64().expect(&list)).unwrap();
            let file = file_of(row["path"].as_str().expect(&list));
            let bytes: Vec<u8> = blobs.iter().flat_map(|blob| blob.encode_length_delimited_to_vec()).collect();
            fs::write(site.path(node).join(file), bytes).unwrap();
        }
        site.sidecar(node);
    }
    site.configure("s2", None, &NODES);
    site.supervisor("s2");
    site.until_says("s2", "status", "3 of 3 healthy");
    site.change("s2", &format!("repo import {}", site.path("list.jsonl").display()));
    // Its exit code depends on timing: a primary goes on without a replica whose digest is late.
    site.ask("s2", "verify");
    until("all nodes have the same data", || {
        tenants.iter().all(|tenant| {
            let [first, others @ ..] = NODES.map(|node| fs::read(site.path(node).join(file_of(tenant))).ok());
            first.is_some() && others.iter().all(|other| *other == first)
        })
    });

    site.until_in_sync("s2");
    site.change("s2", "switchover tenant-0 --to=g1");
    site.assert_complete("s2", &tenants);
    until("no loss is reported", || site.ask("s2", "dataloss").0 == 0);
}

#[test]
fn no_replica_moves_off_the_nodes_whose_writes_a_restored_database_lacks() {
    let site = site(None);
    let tenants = site.add_tenants("s1", 1);
    add_fourth_node(&site);
    site.change("s1", "switchover tenant-0 --to=g1");
    site.write("s1", &tenants, "on all nodes");
    site.until_in_sync("s1");
    site.stop("s1");
    fs::copy(site.path("s1.db"), site.path("backup.db")).unwrap();

    site.kill("g3");
    site.supervisor("s1");
    site.write("s1", &tenants, "without g3");
    site.stop("s1");
    site.kill("g1");
    site.kill("g2");
    fs::copy(site.path("backup.db"), site.path("s1.db")).unwrap();

    site.sidecar("g3");
    site.supervisor("s1");
    site.change("s1", "repair");
    until("g3 is elected", || site.ask("s1", "primary tenant-0").1.starts_with("g3"));
    site.until_says("s1", "repo move tenant-0 --from=g1 --to=g4 --yes --reason=test", "waits for g1, g2");
    site.sidecar("g1");
    site.sidecar("g2");
    site.assert_complete("s1", &tenants);
    site.until_in_sync("s1");
    assert!(!site.ask("s1", "check").1.contains("are lost"));
}
