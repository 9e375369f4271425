//! Writes to shared mappings, which the kernel would keep to itself for half a minute.

use super::Files;
use quorate_test_rig::until;
use rustix::process::{Pid, Signal, kill_process};
use std::{fs, io::Write as _};

/// Whether each thread of the process is in one of these states of `ps`.
fn is_in_state(process: Pid, states: &[char]) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", process.as_raw_pid())).into_iter().flatten().flatten();
    let mut stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    stats.all(|stat| stat.rsplit_once(") ").unwrap().1.starts_with(states))
}

#[test]
fn acknowledged_writes_to_mappings_survive_whatever_happens_to_processes_and_names() {
    let mut files = Files::start(&[]);
    // The children come first, because a fork that ends writes all its mappings back.
    let keys = [
        "child:",
        "killed:",
        "open:",
        "open:a\nb \\012 (deleted)",
        "protected:",
        "unmapped:",
        "unmapping:",
        "renamed:",
        "linked:",
        "unreadable:",
    ];
    for key in keys.into_iter().chain(["deleted:"]) {
        files.put(key, key.as_bytes()).unwrap();
    }
    let primary = files.primary();
    files.put("open:again", b"old").unwrap();
    files.put("open:again", b"new").unwrap();
    files.kill(primary);

    let lost: Vec<_> = keys.into_iter().filter(|key| files.read(key).as_deref() != Some(key)).collect();
    assert_eq!(lost, [""; 0]);
    assert_eq!(files.read("open:again").unwrap(), "new");
    assert_eq!(files.read("deleted:"), None);
}

#[test]
fn more_files_are_flushed_than_the_keeper_may_open() {
    let mut files = Files::new(&["--fsync=wait"]);
    files.binary.splice(..0, ["prlimit", "--nofile=256"].map(str::to_owned));
    files.start_all();
    files.write("first");
    files.site.until_in_sync("s1");
    let primary = files.primary();
    files.put("many:300", b"data").unwrap();
    files.kill(primary);
    for key in ["0", "150", "299"] {
        assert_eq!(files.read(key).unwrap(), "data");
    }
}

#[test]
fn idle_open_files_leave_the_flushes_and_their_next_write_survives() {
    let mut files = Files::start(&[]);
    let primary = files.primary();
    let keepers = files.processes(primary, "quorate-keeper");
    // The keeper holds each file that it flushes open.
    let descriptors = |keeper: &Pid| fs::read_dir(format!("/proc/{}/fd", keeper.as_raw_pid())).unwrap().count();
    let flushed = || keepers.iter().map(descriptors).max().unwrap();

    files.put("kept:300", b"one").unwrap();
    until("the idle files are no longer flushed", || (100..200).contains(&flushed()));
    files.put("kept:300", b"two").unwrap();
    files.kill(primary);
    for key in ["0", "150", "299"] {
        assert_eq!(files.read(key).unwrap(), "onetwo");
    }
}

#[test]
fn nothing_is_acknowledged_on_top_of_the_lost_write_of_a_killed_worker() {
    let files = Files::start(&[]);
    let primary = files.primary();
    // `sleep` keeps the file open, so the worker's end sends no request.
    let script = "sh:mkfifo jobs; exec >$BLOBS_DIR/log 2>&1; sleep 600 & /bin/dd if=jobs bs=1 &";
    files.put(script, b"").unwrap();
    let mut jobs = fs::File::options().write(true).open(files.site.path("jobs")).unwrap();
    jobs.write_all(b"a").unwrap();
    until("the worker writes", || files.read("log").unwrap() == "a");
    let program = files.programs(primary)[0];
    let worker = files.processes(primary, "/bin/dd")[0];
    let sidecar = files.processes(primary, &files.binary[0])[0];

    files.signal(primary, Signal::STOP);
    until("the view reads no request", || is_in_state(sidecar, &['T']));
    jobs.write_all(b"b").unwrap();
    until("the write is queued", || is_in_state(worker, &['S', 'D']));
    kill_process(worker, Signal::KILL).unwrap();
    until("the worker has ended", || is_in_state(worker, &['Z']));
    files.signal(primary, Signal::CONT);

    files.put("sh:true", b"").unwrap();
    assert!(files.primary() != primary || !files.programs(primary).contains(&program), "the run goes on");
    assert_eq!(files.read("log").unwrap(), "a");
}
