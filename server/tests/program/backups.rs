//! `repo backup` and `repo restore`, with real sidecars.

use crate::{
    process::{Cluster, until},
    sidecars::{Client, PATH, cluster, data},
};
use std::{
    fs,
    io::{self, Write as _},
    os::unix::{fs::PermissionsExt as _, net::UnixStream},
    path::{Path, PathBuf},
};
use tonic::Code;

const OTHER: [(&str, &str); 1] = [("quorate-path", "other")];

/// The exit code, and all output.
fn repo(cluster: &Cluster, command: &str, directory: &Path, more: &[&str]) -> (i32, String) {
    let flags: &[&str] = if command == "backup" { &["--to"] } else { &["--yes", "--reason", "a test", "--from"] };
    let (code, said, errors) = cluster.ask(&[&["repo", command], flags, &[directory.to_str().unwrap()], more].concat());
    (code, said + &errors)
}

#[track_caller]
fn assert_ends((code, said): (i32, String), expected: i32, text: &str) {
    assert!(code == expected && said.contains(text), "{code}: {said}");
}

/// A backup of [`PATH`] with the key `first`, and of `other` with `second`. Both then get the key `later`.
fn backed_up() -> (Cluster, Client, PathBuf) {
    let cluster = cluster(&[]);
    let (client, directory) = (Client::of(&cluster, 0), cluster.folder().join("backup"));
    client.put("second", &OTHER).unwrap();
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
    let cluster = cluster(&[]);
    let (client, directory, before) = (Client::of(&cluster, 0), cluster.folder().join("backup"), data(&cluster, "g1"));
    assert_ends(repo(&cluster, "backup", &directory, &[PATH]), 0, "Backed up 1 repository");
    assert_eq!(file_with(&directory, "<first>").metadata().unwrap().permissions().mode() & 0o077, 0);
    client.put("later", &[]).unwrap();
    assert_ends(repo(&cluster, "restore", &directory, &[PATH]), 0, "Restored 1 repository");
    assert_eq!(client.get("later", &[]).unwrap_err().code(), Code::NotFound);
    until("all nodes have it", || ["g1", "g2", "g3"].iter().all(|node| data(&cluster, node) == before));
    assert!(cluster.ask(&["history", "--type", "repository"]).1.contains("repo restore"));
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

    let mut socket = UnixStream::connect(cluster.servers().split(',').next().unwrap()).unwrap();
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
    let [begin, other] = ["begin", "\"other\""].map(|text| manifest.lines().find(|line| line.contains(text)).unwrap());
    fs::write(directory.join("manifest.jsonl"), format!("{begin}\n{other}\n{{\"snaps")).unwrap();
    assert_ends(repo(&cluster, "restore", &directory, &["--all"]), 4, "incomplete");
    assert_ends(repo(&cluster, "backup", &directory, &[PATH, "--resume"]), 4, "other repositories");
    assert_ends(repo(&cluster, "backup", &directory, &["--all", "--resume"]), 0, "Backed up 2");

    client.put("last", &[]).unwrap();
    let (done, progress) = (other.replacen("snapshot", "restored", 1), directory.join("restore.jsonl"));
    for (text, why) in
        [(format!("{{\"cluster\":\"another\"}}\n{done}\n"), "this cluster"), ("notes".into(), "not written")]
    {
        fs::write(&progress, &text).unwrap();
        assert_ends(repo(&cluster, "restore", &directory, &["--all", "--resume"]), 4, why);
        assert_eq!(fs::read_to_string(&progress).unwrap(), text);
    }
    let primary: serde_json::Value = serde_json::from_str(&cluster.ask(&["primary", PATH, "-o", "json"]).1).unwrap();
    fs::write(&progress, format!("{{\"cluster\":{}}}\n{done}\n", primary["data"]["cluster"])).unwrap();
    assert_ends(repo(&cluster, "restore", &directory, &["--all"]), 4, "a restore is unfinished");
    assert_ends(repo(&cluster, "restore", &directory, &["--all", "--resume"]), 0, "Restored 1 repository");
    assert!(
        client.get("later", &[]).is_ok() && client.get("last", &[]).is_err() && client.get("later", &OTHER).is_ok()
    );
    assert_ends(repo(&cluster, "restore", &directory, &["--all", "--resume"]), 4, "no restore is unfinished");
}
