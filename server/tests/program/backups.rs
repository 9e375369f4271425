//! `repo backup` and `repo restore`, with real sidecars.

use crate::{
    copies::up_to_date,
    sidecars::{Client, PATH, data, dev, small_cluster, with_first_write},
};
use quorate_test_rig::{Cluster, binary, output, until};
use std::{
    fs,
    io::{self, Write as _},
    os::unix::{
        fs::{MetadataExt as _, PermissionsExt as _},
        net::UnixStream,
    },
    path::{Path, PathBuf},
    process::Command,
};
use tonic::Code;

const OTHER: [(&str, &str); 1] = [("quorate-path", "other")];

fn well(cluster: &Cluster, arguments: &[&str]) -> String {
    let (code, said, errors) = cluster.ask_first(arguments);
    assert_eq!(code, 0, "{arguments:?}: {said}{errors}");
    said
}

/// The exit code, and all output.
fn repo(cluster: &Cluster, command: &str, directory: &Path, more: &[&str]) -> (i32, String) {
    let flags: &[&str] = if command == "backup" { &["--to"] } else { &["--yes", "--reason", "a test", "--from"] };
    let (code, said, errors) =
        cluster.ask_first(&[&["repo", command], flags, &[directory.to_str().unwrap()], more].concat());
    (code, said + &errors)
}

#[track_caller]
fn assert_ends((code, said): (i32, String), expected: i32, text: &str) {
    assert!(code == expected && said.contains(text), "{code}: {said}");
}

/// A backup of [`PATH`] with the key `first`, and of `other` with `second`. Both then get the key `later`.
fn backed_up() -> (Cluster, Client, PathBuf) {
    let cluster = small_cluster();
    let (client, directory) = (Client::of(&cluster, 0), cluster.folder().join("backup"));
    client.put("second", &OTHER).unwrap();
    up_to_date(&cluster);
    assert_ends(repo(&cluster, "backup", &directory, &["--all"]), 0, "Backed up 2 repositories");
    client.put("later", &[]).and(client.put("later", &OTHER)).unwrap();
    (cluster, client, directory)
}

fn file_with(directory: &Path, key: &str) -> PathBuf {
    let mut files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    files.find(|file| String::from_utf8_lossy(&fs::read(file).unwrap()).contains(key)).unwrap()
}

#[test]
fn a_restore_replaces_the_data_on_all_nodes_and_adds_a_missing_repository() {
    let cluster = small_cluster();
    let (client, directory, before) = (Client::of(&cluster, 0), cluster.folder().join("backup"), data(&cluster, "g1"));
    assert_ends(repo(&cluster, "backup", &directory, &[PATH]), 0, "Backed up 1 repository");
    assert_eq!(file_with(&directory, "<first>").metadata().unwrap().permissions().mode() & 0o077, 0);
    client.put("later", &[]).unwrap();
    assert_ends(repo(&cluster, "restore", &directory, &[PATH]), 0, "Restored 1 repository");
    assert_eq!(client.get("later", &[]).unwrap_err().code(), Code::NotFound);
    until("all nodes have it", || ["g1", "g2", "g3"].iter().all(|node| data(&cluster, node) == before));
    assert!(cluster.ask_first(&["history", "--type", "repository"]).1.contains("repo restore"));
    assert_ends(repo(&cluster, "restore", &directory, &[PATH, "--as", "other"]), 0, "Restored");
    client.get("first", &OTHER).unwrap();
}

#[test]
fn a_damaged_backup_changes_nothing() {
    let (cluster, client, directory) = backed_up();
    let file = file_with(&directory, "<second>");
    let intact = fs::read(&file).unwrap();
    fs::copy(file_with(&directory, "<first>"), &file).unwrap();
    assert_ends(repo(&cluster, "restore", &directory, &["--all"]), 4, "another snapshot than the manifest names");
    fs::write(&file, &intact[1..]).unwrap();
    assert_ends(repo(&cluster, "restore", &directory, &["--all"]), 4, "checksum does not match");

    let mut socket = UnixStream::connect(cluster.socket()).unwrap();
    let head = "PUT /api/v1/snapshot?path=other&reason=x HTTP/1.1\r\nHost: localhost\r\nConnection: close";
    write!(socket, "{head}\r\nContent-Length: {}\r\n\r\n", intact.len() - 1)
        .and(socket.write_all(&intact[1..]))
        .unwrap();
    let response = io::read_to_string(socket).unwrap();
    assert!(response.starts_with("HTTP/1.1 400") && response.contains("checksum does not match"), "{response}");
    client.get("later", &[]).and(client.get("later", &OTHER)).unwrap();

    assert_ends(repo(&cluster, "restore", &directory, &["--all", "--partial"]), 0, "Restored 1 repository");
    assert!(client.get("later", &[]).is_err() && client.get("later", &OTHER).is_ok());
    fs::remove_file(file_with(&directory, "<first>")).unwrap();
    assert_ends(repo(&cluster, "restore", &directory, &["--all", "--partial"]), 4, "2 snapshots are unusable");
}

#[test]
fn a_resumed_backup_replaces_the_files_that_were_damaged_meanwhile() {
    let (cluster, _, directory) = backed_up();
    let manifest = fs::read_to_string(directory.join("manifest.jsonl")).unwrap();
    fs::write(directory.join("manifest.jsonl"), manifest.replace("{\"end\":{\"snapshots\":2}}", "")).unwrap();
    fs::remove_file(file_with(&directory, "<second>")).unwrap();
    assert_ends(repo(&cluster, "backup", &directory, &["--all", "--resume"]), 0, "Backed up 2");
    assert_ends(repo(&cluster, "restore", &directory, &["--all", "--dry-run"]), 0, "Checked 2");
}

#[test]
fn interrupted_backups_and_restores_continue_only_when_they_are_told_to() {
    let (cluster, client, directory) = backed_up();
    assert_ends(repo(&cluster, "backup", &directory, &["--all"]), 4, "is not empty");
    assert_ends(repo(&cluster, "backup", &directory, &["--all", "--resume"]), 4, "has a complete backup");
    let manifest = fs::read_to_string(directory.join("manifest.jsonl")).unwrap();
    fs::write(directory.join("manifest.jsonl"), manifest.trim_end()).unwrap();
    assert_ends(repo(&cluster, "backup", &directory, &["--all", "--resume"]), 4, "has a complete backup");
    let [begin, other] = ["begin", "\"other\""].map(|text| manifest.lines().find(|line| line.contains(text)).unwrap());
    fs::write(directory.join("manifest.jsonl"), format!("{begin}\n{other}\n{{\"snaps")).unwrap();
    assert_ends(repo(&cluster, "restore", &directory, &["--all"]), 4, "incomplete");
    assert_ends(repo(&cluster, "backup", &directory, &[PATH, "--resume"]), 4, "other repositories");
    assert_ends(repo(&cluster, "backup", &directory, &["--all", "--resume"]), 0, "Backed up 2");

    client.put("last", &[]).unwrap();
    let done = other.replacen("snapshot", "restored", 1).replace("etag", "ignored");
    let progress = directory.join("restore.jsonl");
    for (text, why) in
        [(format!("{{\"cluster\":\"another\"}}\n{done}\n"), "this cluster"), ("notes".into(), "not written")]
    {
        fs::write(&progress, &text).unwrap();
        assert_ends(repo(&cluster, "restore", &directory, &["--all", "--resume"]), 4, why);
        assert_eq!(fs::read_to_string(&progress).unwrap(), text);
    }
    let primary: serde_json::Value =
        serde_json::from_str(&cluster.ask_first(&["primary", PATH, "-o", "json"]).1).unwrap();
    fs::write(&progress, format!("{{\"cluster\":{}}}\n{done}\n", primary["data"]["cluster"])).unwrap();
    assert_ends(repo(&cluster, "restore", &directory, &["--all"]), 4, "a restore is unfinished");
    assert_ends(repo(&cluster, "restore", &directory, &["--all", "--resume"]), 0, "Restored 1 repository");
    assert!(
        client.get("later", &[]).is_ok() && client.get("last", &[]).is_err() && client.get("later", &OTHER).is_ok()
    );
    assert_ends(repo(&cluster, "restore", &directory, &["--all", "--resume"]), 4, "no restore is unfinished");
}

/// The next backup of a series that keeps one: its directory, and the number of unchanged repositories.
fn next_backup(cluster: &Cluster) -> (PathBuf, u64) {
    let parent = cluster.folder().join("series");
    let said = well(cluster, &["repo", "backup", "--all", "--keep=1", "-ojson", "--under", parent.to_str().unwrap()]);
    let total: serde_json::Value = serde_json::from_str(&said).unwrap();
    (total["directory"].as_str().unwrap().into(), total["unchanged"].as_u64().unwrap())
}

#[test]
fn a_backup_skips_only_what_is_unchanged_and_outlives_the_previous_one() {
    let (cluster, client, oldest) = backed_up();
    let inode = |directory: &Path| file_with(directory, "<second>").metadata().unwrap().ino();
    let (previous, _) = next_backup(&cluster);
    let linked = inode(&previous);
    cluster.ask_first(&["verify", "other", "--yes"]);
    client.put("third", &[]).unwrap();
    let (directory, unchanged) = next_backup(&cluster);
    assert!(!previous.exists() && file_with(&directory, "<third>").exists());
    assert_eq!((unchanged, inode(&directory)), (1, linked), "a verification is no change, and a write is one");

    // Neither a damaged file nor one from before a restore is taken.
    fs::write(file_with(&next_backup(&cluster).0, "<second>"), "rot").unwrap();
    assert_ends(repo(&cluster, "restore", &oldest, &[PATH]), 0, "Restored");
    assert_eq!(next_backup(&cluster).1, 0);

    client.put("fourth", &[]).unwrap();
    up_to_date(&cluster);
    dev(&cluster, "kill", well(&cluster, &["primary", PATH]).split(' ').next().unwrap());
    client.get("fourth", &[]).and(client.get("second", &OTHER)).unwrap();
    next_backup(&cluster);
    assert_ends(repo(&cluster, "restore", &next_backup(&cluster).0, &["--all"]), 0, "Restored 2");
    client.get("fourth", &[]).and(client.get("second", &OTHER)).unwrap();
    assert_eq!(client.get("third", &[]).unwrap_err().code(), Code::NotFound);
}

#[test]
fn zones_and_settings_are_restored_on_request() {
    let cluster = with_first_write(Cluster::empty(&[("QUORATE_CONSENSUS__VOTER_TTL", "6s")], &["--supervisors=1"]));
    let set = |zone: &str, priority, watermark: &str| {
        well(&cluster, &["zone", "g1", zone, "--yes"]);
        well(&cluster, &["priority", "g2", priority, "--yes"]);
        well(&cluster, &["settings", &format!("preferred_zone={zone}"), watermark, "--yes", "--reason=a test"]);
        until("it is shown", || {
            let nodes = cluster.ask_first(&["nodes", "-ojson"]).1;
            let settings = well(&cluster, &["settings"]);
            settings.contains(zone)
                && settings.contains(&watermark.replace('=', " = "))
                && nodes.contains(zone)
                && nodes.contains(&format!("\"priority\":{priority}"))
        });
    };
    set("rack-a", "70", "watermark=99");
    let settings = well(&cluster, &["settings"]);
    let (directory, _) = next_backup(&cluster);
    assert!(settings.contains("voter_ttl = 6000"), "`dev` passes timeouts on: {settings}");
    set("rack-b", "80", "watermark=98");
    assert_ends(repo(&cluster, "restore", &directory, &["--all"]), 0, "only --settings restores");
    let unwritable = ["--all", "--settings", "--progress=/dev/null/progress"];
    assert_ends(repo(&cluster, "restore", &directory, &unwritable), 4, "nothing was changed");
    assert_ends(repo(&cluster, "restore", &directory, &["--all", "--settings"]), 0, "priority of g2: 80 → 70");
    until("the settings are back", || well(&cluster, &["settings"]) == settings);
    until("g1 is in its zone", || cluster.ask_first(&["nodes"]).1.contains("rack-a"));

    let file = directory.join("cluster.json");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("rack-a", "rack-c")).unwrap();
    assert_ends(repo(&cluster, "restore", &directory, &["--all", "--settings"]), 4, "its checksum");
    assert_ends(repo(&cluster, "restore", &directory, &["--all"]), 0, "Restored 1");
}

/// Runs the CLI below a wrapper, and returns the exit code and all output.
fn wrapped(cluster: &Cluster, wrapper: &[&str], arguments: &[&str]) -> (i32, String) {
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(binary()).args(arguments).current_dir(cluster.folder());
    command.env("QUORATE_SERVER", cluster.socket()).env("XDG_STATE_HOME", cluster.folder().join("state"));
    let (code, said, errors) = output(&mut command);
    (code, said + &errors)
}

const RESTORE_SERIES: [&str; 6] = ["repo", "restore", "--all", "--from=series", "--yes", "--reason=a test"];

#[test]
fn a_share_needs_no_locks_links_modes_truncation_or_synced_directories() {
    let (cluster, client, _) = backed_up();
    let share = [
        "strace",
        "--follow-forks",
        "--output=/dev/null",
        "--inject=flock:error=ENOLCK",
        "--inject=?link,linkat,?chmod,fchmod,fchmodat:error=EPERM",
        "--inject=fsync:error=EINVAL",
        "--inject=ftruncate,copy_file_range:error=EOPNOTSUPP",
    ];
    let backup = ["repo", "backup", "--all", "--under=series", "--keep=1"];
    assert_ends(wrapped(&cluster, &share, &backup), 0, "has no locks");
    assert_ends(wrapped(&cluster, &share, &backup), 0, "2 of them unchanged");
    client.put("last", &[]).unwrap();
    assert_ends(wrapped(&cluster, &share, &RESTORE_SERIES), 0, "Restored 2");
    assert!(client.get("later", &[]).is_ok() && client.get("last", &[]).is_err());

    let without_fsync = [share.as_slice(), &["--inject=fdatasync:error=EINVAL"]].concat();
    assert_eq!(wrapped(&cluster, &without_fsync, &backup).0, 1, "success would promise that it is on disk");
}

#[test]
fn a_backup_is_restored_from_a_read_only_mount() {
    let (cluster, client, _) = backed_up();
    next_backup(&cluster);
    client.put("last", &[]).unwrap();
    let read_only = ["unshare", "-rm", "sh", "-c", "mount --bind -o ro series series && exec \"$@\"", "sh"];
    assert_ends(wrapped(&cluster, &read_only, &RESTORE_SERIES), 0, "Restored 2");
    assert!(client.get("later", &[]).is_ok() && client.get("last", &[]).is_err());
    assert_eq!(fs::read_dir(cluster.folder().join("state/quorate")).unwrap().count(), 0);
}

pub(crate) fn get(cluster: &Cluster, path: &str) -> String {
    let mut socket = UnixStream::connect(cluster.socket()).unwrap();
    write!(socket, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    io::read_to_string(socket).unwrap()
}

#[test]
fn only_a_backup_of_everything_counts_in_the_check_and_the_metrics() {
    let cluster = small_cluster();
    let checks = |flags: &[&str], expected: &str| {
        until(expected, || cluster.ask_first(&[&["check", "-otsv"], flags].concat()).1.contains(expected))
    };
    let time = || {
        let metrics = get(&cluster, "/metrics");
        let line = metrics.lines().find(|line| line.starts_with("quorate_last_backup_timestamp_seconds{")).unwrap();
        line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()
    };
    assert_ends(repo(&cluster, "backup", &cluster.folder().join("one"), &[PATH]), 0, "Backed up");
    checks(&[], "\nbackup\tunknown\twarning: none");
    checks(&["--backup-max-age=1d"], "\nbackup\tWRONG");
    assert_eq!(time(), 0.0);

    next_backup(&cluster);
    checks(&["--backup-max-age=1d"], "\nbackup\tok");
    checks(&["--backup-max-age=1ms"], "\nbackup\tWRONG");
    assert!((std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64() - time()).abs() < 600.0);
}

#[test]
fn a_restore_to_a_path_that_the_service_rejects_says_so_and_leaves_nothing() {
    let cluster = small_cluster();
    let (directory, _) = next_backup(&cluster);
    // The service cannot keep this path in its file.
    let file = quorate_server::checksum::hex(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, b"bad").as_ref());
    for node in ["g1", "g2", "g3"] {
        fs::create_dir(cluster.folder().join(node).join(&file)).unwrap();
    }
    let ended = repo(&cluster, "restore", &directory, &[PATH, "--as", "bad"]);
    assert_ends(ended, 4, "rejects this path: the service's Export has failed");
    assert_ends(repo(&cluster, "backup", &cluster.folder().join("later"), &["--all"]), 0, "Backed up 1 repository");
}
