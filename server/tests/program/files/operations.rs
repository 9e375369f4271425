//! What operators do with a cluster that replicates files.

use super::{Files, NODES};
use quorate_test_rig::{Site, run, until, within};
use std::{
    fs::{self, File},
    os::unix::{
        fs::{FileExt as _, symlink},
        net::UnixListener,
    },
    process::Command,
    time::Duration,
};

impl Files {
    /// The program runs, and all replicas are in sync.
    pub(super) fn until_well(&self) {
        self.site.until_says("s1", "explain main", "State: writable. Copies: 3 of 3");
    }

    pub(super) fn follower(&self) -> &'static str {
        let primary = self.primary();
        NODES.into_iter().find(|node| *node != primary).unwrap()
    }

    /// Each start of the program runs this script first, with the view as `$0`.
    pub(super) fn with_prelude(script: &str) -> Self {
        let mut files = Self::new(&[]);
        files.command.splice(..0, ["sh", "-c", &format!("{script}\nexec \"$@\""), "{dir}"].map(str::to_owned));
        files
    }
}

#[test]
fn timers_run_without_any_call_after_a_creation_a_failover_and_a_restart_of_all_nodes() {
    let timer = "while sleep 0.1; do echo >> $0/ticks && touch ticked; done &";
    let mut files = Files::with_prelude(timer);
    let until_ticks = |files: &Files| {
        _ = fs::remove_file(files.site.path("ticked"));
        until("the timer fires", || files.site.path("ticked").exists());
    };
    let kill = |files: &mut Files, node: &str| {
        files.kill(node);
        until("its processes have ended", || files.processes(node, "").is_empty());
    };
    files.start_all();
    until_ticks(&files);
    files.until_well();

    let first = files.primary();
    kill(&mut files, first);
    until_ticks(&files);

    files.site.kill("s1");
    NODES.into_iter().filter(|node| *node != first).for_each(|node| kill(&mut files, node));
    NODES.into_iter().for_each(|node| files.sidecar(node));
    files.site.supervisor("s1");
    until_ticks(&files);
}

#[test]
fn a_program_that_does_not_start_is_reported_and_moves_to_a_node_where_it_does() {
    let mut files = Files::with_prelude("test -e $BLOBS_NODE/works || exit 17");
    files.start_all();
    for command in ["status", "explain main"] {
        files.site.until_says("s1", command, "program does not run");
        files.site.until_says("s1", command, "The program of main has failed on");
    }
    let (code, said) = files.site.ask("s1", "explain main");
    assert!(code == 1 && said.contains(" 17"), "{said}");

    files.site.until_says("s1", "explain main", "its program failed");

    let fit = files.follower();
    fs::write(files.site.path(fit).join("works"), "").unwrap();
    files.site.until_says("s1", &format!("node {fit}"), "main is running");
    files.put("a", b"a").unwrap();
    assert_eq!(files.primary(), fit);
}

#[test]
fn the_failure_of_a_removed_repository_is_no_longer_reported() {
    let mut files = Files::with_prelude("exit 17");
    files.start_all();
    files.site.until_says("s1", "status", "The program of main has failed on");
    files.site.change("s1", "repo remove main");
    // A failure expires by itself after a minute.
    within(Duration::from_secs(40), "no report names it", || {
        !files.site.ask("s1", "status").1.contains("The program of main")
    });
}

#[test]
fn writes_outlast_a_drain_a_move_a_restore_and_a_recovery_until_their_removal() {
    let mut files = Files::start(&[]);
    files.site.until_says("s1", "status", "files mode in default");
    let drained = files.primary();
    files.site.change("s1", &format!("drain {drained} --wait"));
    until("the program has left", || files.programs(drained).is_empty());
    files.write("drained");
    files.site.change("s1", &format!("undrain {drained}"));

    files.sidecar("g4");
    files.site.change("s1", "settings watermark=100");
    files.site.change("s1", &format!("add-node g4 tcp://{}", files.site.address("g4")));
    files.site.change("s1", &format!("repo move main --from={} --to=g4", files.primary()));
    files.site.change("s1", "switchover main --to=g4");
    files.write("moved");
    files.site.well("s1", "verify main");

    let backup = files.site.path("backup");
    let (code, said) = files.site.ask("s1", &format!("repo backup main --to={}", backup.display()));
    assert_eq!(code, 0, "{said}");
    let mut snapshots = fs::read_dir(&backup).unwrap().map(|entry| entry.unwrap().path());
    let snapshot = snapshots.find(|file| file.file_name().unwrap().len() == 64).unwrap();
    tar::Archive::new(File::open(snapshot).unwrap()).unpack(files.site.path("unpacked")).unwrap();
    assert_eq!(fs::read(files.site.path("unpacked/moved")).unwrap(), b"moved");
    files.write("undone");
    files.site.change("s1", &format!("repo restore main --from={}", backup.display()));
    files.write("restored");

    files.site.kill("s1");
    let database = format!("sqlite:{}", files.site.path("new.db").display());
    files.site.configure("s1", Some(&database), &["g1", "g2", "g3", "g4"]);
    until("the nodes miss their supervisor", || {
        run(&["recover", "--dry-run", "--config", &files.site.file("s1")]).0 == 0
    });
    files.site.recover("s1", 0, &["--yes"]);
    // An erasure waits three times as long.
    let config = fs::read_to_string(files.site.file("s1")).unwrap();
    fs::write(files.site.file("s1"), config.replace("request_timeout = '30s'", "request_timeout = '3s'")).unwrap();
    files.site.supervisor("s1");
    files.until_well();
    for key in ["first", "drained", "moved", "restored"] {
        files.assert_written_once(key);
    }
    assert_eq!(files.read("undone"), None);

    files.site.change("s1", "repo remove main --data");
    until("no program runs", || ["g1", "g2", "g3", "g4"].iter().all(|node| files.programs(node).is_empty()));
    files.site.change("s1", &format!("repo add main --from-directory={}", files.site.path("unpacked").display()));
    files.assert_written_once("moved");
    assert_eq!(files.read("restored"), None);
}

#[test]
fn a_directory_is_imported_before_its_program_starts_and_replaces_nothing() {
    let mut files = Files::with_prelude("test -e $0/sub/file || touch began-empty");
    NODES.into_iter().for_each(|node| files.sidecar(node));
    files.site.configure("s1", None, &NODES);
    files.site.supervisor("s1");
    let old = files.site.path("old");
    fs::create_dir_all(old.join("sub")).unwrap();
    fs::write(old.join("sub/file"), "old").unwrap();
    fs::hard_link(old.join("sub/file"), old.join("hard")).unwrap();
    symlink("../hard", old.join("sub/soft")).unwrap();
    File::create(old.join("sparse")).unwrap().write_all_at(b"end", 1 << 30).unwrap();
    let add = format!("repo add main --from-directory={}", old.display());
    let assert_refused = |why: &str| {
        let (code, said) = files.site.ask("s1", &format!("{add} --yes"));
        assert!(code != 0 && said.contains(why), "{said}");
    };

    symlink("../outside", old.join("odd")).unwrap();
    assert_refused("odd: a link to ../outside");
    fs::remove_file(old.join("odd")).unwrap();
    UnixListener::bind(old.join("odd")).unwrap();
    assert_refused("odd: a socket");
    fs::remove_file(old.join("odd")).unwrap();

    for command in [&add, "repo add main --reason=test"] {
        let (code, said) = files.site.ask("s1", &format!("{command} --dry-run"));
        assert!(code == 0 && said.contains("nothing was changed"), "{said}");
    }
    assert!(files.site.ask("s1", &format!("{add} --dry-run")).1.contains("has 3 files"));
    files.site.change("s1", &add);
    files.until_well();
    files.put("sub/file", b", new").unwrap();
    assert_refused("recorded already");
    files.site.change("s1", "repo remove main");
    assert_refused("files of an earlier repository");
    files.site.change("s1", "repo add main");
    files.until_well();

    files.kill(files.primary());
    assert_eq!(files.read("sub/soft").unwrap(), "old, new");
    files.put("sh:test $(tail -c 3 $BLOBS_DIR/sparse) = end", b"").unwrap();
    assert!(!files.site.path("began-empty").exists());
}

#[test]
fn an_import_keeps_odd_names_exact_times_and_links() {
    let mut files = Files::new(&[]);
    NODES.into_iter().for_each(|node| files.sidecar(node));
    files.site.configure("s1", None, &NODES);
    files.site.supervisor("s1");
    let old = files.site.path("old");
    fs::create_dir_all(old.join("odd/sub")).unwrap();
    let list =
        r"list() { cd $1/odd && stat -c %a .. && find . -printf '%p %y %m %T@ %l\n' | sort && stat -c %h soft; }";
    let prepare = r"chmod 750 .. && echo > $(printf '\351%0120d' 0) && touch -d @-1.25 sub && ln -s ./sub//. soft && ln -P soft hard";
    let script = format!("{list}; {prepare} && list .. > ../expected");
    assert!(Command::new("sh").args(["-c", &script]).current_dir(old.join("odd")).status().unwrap().success());

    files.site.change("s1", &format!("repo add main --from-directory={}", old.display()));
    files.until_well();
    files.put(&format!("sh:{list}; list $BLOBS_DIR | diff -a - $BLOBS_DIR/expected"), b"").unwrap();
}

#[test]
fn a_node_of_the_other_mode_is_refused_and_replicas_serve_no_reads() {
    let mut files = Files::start(&[]);
    files.kill("g3");
    until("its processes have ended", || files.processes("g3", "").is_empty());
    fs::remove_dir_all(files.site.path("g3")).unwrap();
    files.site.sidecar("g3");
    files.site.until_says("s1", "status", "it runs without --files, and virtual storage default with");
    files.write("on two nodes");

    files.site.stop("g3");
    let said = String::from_utf8(files.sidecar_command("g3").output().unwrap().stderr).unwrap();
    assert!(said.contains("it was used without --files"), "{said}");
    files.kill("g2");
    let data = format!("--data={}", files.site.path("g2/quorate").display());
    let service = format!("--service=tcp://{}", files.site.address("g9"));
    let (_, _, said) = run(&["sidecar", "--name=g2", "--listen=127.0.0.1:0", &data, &service]);
    assert!(said.contains("it was used with --files"), "{said}");
    files.site.until_says("s1", "status", "1 repository is unavailable: too few");
}

#[test]
fn other_sidecars_take_no_directory() {
    let site = Site::new();
    site.sidecar("g1");
    site.configure("s1", None, &NODES);
    site.supervisor("s1");
    fs::create_dir(site.path("old")).unwrap();
    let (code, said) = site.ask("s1", &format!("repo add main --yes --from-directory={}", site.path("old").display()));
    assert!(code == 4 && said.contains("only sidecars with --files"), "{said}");
}
