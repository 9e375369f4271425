//! Planned work on a program: drains, new versions and tools.

use super::{Files, NODES, request};
use quorate_blobs::proto::Blob;
use quorate_test_rig::{binary, child_command, until};
use rustix::process::Signal;
use std::{fs, io::Write as _, process::Stdio, thread};

/// A process beside the program that saves a file at SIGTERM, and takes its time for that.
const SAVES_AT_SIGTERM: &str =
    "(trap 'sleep 0.3; echo $BLOBS_NODE >> $0/saved; exit' TERM; while :; do sleep 0.05; done) &";
/// It has migrated the files when it fails.
const BAD_VERSION: &str = "echo 2 > $0/schema; sleep 0.5; printf 'cannot use hunter2\\033[2J\\n' >&2; exit 17";

impl Files {
    fn serving(mut self) -> Self {
        self.start_all();
        self.write("first");
        self.until_well();
        self
    }

    /// One turn of the loop in docs/operations/upgrades.md, with the present command. Returns the result of `trial`.
    fn upgrade(&mut self, node: &str) -> (i32, String) {
        self.site.change("s1", &format!("drain {node} --wait"));
        self.site.stop(node);
        self.sidecar(node);
        until("the node is healthy", || self.site.ask("s1", &format!("node {node}")).0 == 0);
        self.site.change("s1", &format!("undrain {node}"));
        self.site.ask("s1", &format!("trial {node} --yes"))
    }

    /// Writes all the time, and checks that no write has failed, was lost or was applied twice.
    fn under_load(&mut self, work: impl FnOnce(&mut Self)) {
        let (stop, mut stopped) = tokio::sync::oneshot::channel();
        let mut client = self.client();
        let writer = self.site.runtime.spawn(async move {
            let mut written = String::new();
            for number in (0_u64..).take_while(|_| stopped.try_recv().is_err()) {
                let line = format!("{number}\n");
                client.put(request(Blob { key: "load".to_owned(), data: line.clone().into() })).await.unwrap();
                written += &line;
            }
            written
        });
        work(self);
        _ = stop.send(());
        let written = self.site.runtime.block_on(writer).unwrap();
        assert_eq!(self.read("load"), Some(written));
    }

    /// The exit code and all output of `quorate exec`.
    fn exec(&self, node: &str, script: &str, input: &str) -> (Option<i32>, String) {
        let mut command = child_command(binary());
        command.args(["exec", "main", "--data"]).arg(self.site.path(node).join("quorate"));
        command.args(["--", "sh", "-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut exec = command.spawn().unwrap();
        _ = exec.stdin.take().unwrap().write_all(input.as_bytes());
        let output = exec.wait_with_output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }
}

#[test]
fn a_drain_lets_a_running_write_finish_for_longer_than_other_nodes_get() {
    let files = Files::new(&["--drain-timeout=25s"]).serving();
    let drained = files.primary();
    let script = "sh:touch $BLOBS_DIR/lock; echo >>began; until test -e go; do sleep 0.05; done; sleep 6; \
                  rm $BLOBS_DIR/lock";
    thread::scope(|scope| {
        let write = scope.spawn(|| files.put(script, b""));
        until("the write runs", || files.site.path("began").exists());
        scope.spawn(|| files.site.change("s1", &format!("drain {drained} --wait")));
        files.site.until_says("s1", &format!("node {drained}"), "draining");
        fs::write(files.site.path("go"), "").unwrap();
        write.join().unwrap().unwrap();
    });
    assert_ne!(files.primary(), drained);
    assert_eq!(files.read("lock"), None);
    assert_eq!(fs::read_to_string(files.site.path("began")).unwrap(), "\n", "the write was killed, and ran again");
}

#[test]
fn what_a_program_writes_at_sigterm_is_replicated_in_a_switchover_and_a_stop_but_not_after_a_failover() {
    let mut files = Files::with_prelude(SAVES_AT_SIGTERM);
    files.flags.push("--stop-timeout=20s".to_owned());
    let files = files.serving();
    let line = |node: &str| format!("{}\n", files.site.path(node).display());

    let first = files.primary();
    let second = files.follower();
    files.site.change("s1", &format!("switchover main --to={second} --wait"));
    assert_eq!(files.read("saved"), Some(line(first)));

    files.until_well();
    files.signal(second, Signal::STOP);
    until("another node is elected", || files.primary() != second);
    files.signal(second, Signal::CONT);
    until("the deposed program has ended", || files.programs(second).is_empty());
    files.until_well();

    let third = files.primary();
    assert_eq!(files.site.stop(third), Some(0));
    assert_eq!(files.read("saved"), Some(line(first) + &line(third)));
}

#[test]
fn a_bad_version_stops_at_the_first_node_and_a_good_one_rolls_out_without_a_failed_call() {
    let mut files = Files::start(&["--stop-timeout=5s"]);
    files.until_well();
    let version = |prelude| Files::with_prelude(prelude).command;
    files.under_load(|files| {
        let first = files.follower();
        let (code, said) = files.upgrade(first);
        assert!(code == 0 && said.contains("has served last"), "{said}");

        files.command = version(BAD_VERSION);
        let (code, said) = files.upgrade(first);
        assert!(code == 1 && said.contains("exit status: 17") && said.contains("main is back on"), "{said}");
        assert_eq!(files.read("schema"), None);
        files.site.until_says("s1", "status", &format!("{first} would start the program program-"));
        for report in ["status", "explain main", "nodes -o json", "history"] {
            assert!(!files.site.ask("s1", report).1.contains("hunter2"), "{report}");
        }
        let (_, output) = files.site.ask("s1", "output main");
        assert!(output.contains("cannot use hunter2") && !output.contains('\u{1b}'), "{output:?}");

        files.command = version("echo 3 > $0/schema");
        let (code, said) = files.upgrade(first);
        assert!(code == 0 && said.contains(&format!("serves main on {first}")), "{said}");
        for node in NODES.into_iter().filter(|node| *node != first) {
            let (code, said) = files.upgrade(node);
            assert!(code == 0 && said.contains("has served last"), "{said}");
        }
    });
    assert_eq!(files.read("schema").unwrap(), "3\n");
    files.site.until_says("s1", "explain main", "Its program on g1, g2, g3 is program-");
}

#[test]
fn a_trial_switches_back_from_a_start_that_hangs_and_does_not_wait_if_nothing_serves() {
    let mut files = Files::with_prelude("test ! -e broken || exit 17").serving();
    let good = std::mem::replace(&mut files.command, Files::with_prelude("sleep 600").command);
    let former = files.primary();
    let changed = files.follower();
    files.site.stop(changed);
    files.sidecar(changed);
    let (code, said) = files.site.ask("s1", &format!("trial {changed} --within=2s --yes"));
    assert!(
        code == 1 && said.contains("not started within 2") && said.contains(&format!("back on {former}")),
        "{said}"
    );
    files.write("back");

    files.command = [good, vec!["--quiet".to_owned()]].concat();
    files.site.stop(changed);
    files.sidecar(changed);
    fs::write(files.site.path("broken"), "").unwrap();
    _ = files.put("exit:3", b"");
    files.site.until_says("s1", "status", "The program of main has failed on");
    let (code, said) = files.site.ask("s1", &format!("trial {changed} --yes"));
    assert!(code == 0 && said.contains("was not tried"), "{said}");
}

#[test]
fn a_tool_runs_in_place_of_the_program_and_its_changes_count_only_if_it_succeeds() {
    let mut files = Files::start(&["--fsync=wait"]);
    files.until_well();
    let primary = files.primary();
    let (code, said) = files.exec(files.follower(), "touch other", "");
    assert!(code == Some(4) && said.contains("not the primary"), "{said}");
    let (code, said) = files.exec(primary, "rm first; sync .; sleep 0.3; exit 3", "");
    assert!(code == Some(4) && said.contains("exit status: 3. Nothing was changed"), "{said}");
    let (code, said) = files.exec(primary, "rm first; sleep 600 >/dev/null 2>&1 &", "");
    assert!(code == Some(4) && said.contains("has left processes"), "{said}");
    files.assert_written_once("first");

    let script = "cat > {dir}/edited; cat first; ! pgrep -x 'program-.*'";
    assert_eq!(files.exec(primary, script, "by hand"), (Some(0), "first".to_owned()));
    files.kill(primary);
    assert_eq!(files.read("edited").unwrap(), "by hand");
}

#[test]
fn a_tool_repairs_the_files_of_a_program_that_cannot_start() {
    let files = Files::with_prelude("test ! -e $0/lock || exit 17").serving();
    files.site.change("s1", "pause --for=10m");
    files.write("lock");
    _ = files.put("exit:3", b"");
    files.site.until_says("s1", "status", "exit status: 17");
    assert_eq!(files.exec(files.primary(), "rm lock", ""), (Some(0), String::new()));
    files.write("repaired");
}

#[test]
fn a_cancelled_tool_says_whether_it_has_changed_anything() {
    let files = Files::new(&[]).serving();
    let data = format!("--data={}/quorate", files.primary());
    for (megabytes, code) in [(1, 4), (70, 5)] {
        let done = files.site.path(&format!("wrote-{megabytes}"));
        let script = format!("head -c {megabytes}M /dev/zero > large; touch {}; sleep 600", done.display());
        files.site.spawn("exec", files.site.command(&format!("quorate exec main {data} -- sh -c")).arg(script));
        until("the tool has written", || done.exists());
        files.site.signal("exec", Signal::INT);
        assert_eq!(files.site.wait("exec"), Some(code));
    }
}

#[test]
fn a_trial_says_if_the_version_had_served_and_the_former_one_cannot_go_on() {
    let mut files = Files::with_prelude("test ! -e $0/schema || exit 17").serving();
    let changed = files.follower();
    files.command = Files::with_prelude("touch $0/schema").command;
    files.site.stop(changed);
    files.sidecar(changed);
    // It crashes as soon as its files are replicated.
    let (code, said) = thread::scope(|scope| {
        let trial = scope.spawn(|| files.site.ask("s1", &format!("trial {changed} --within=15s --yes")));
        until("it serves", || files.read("schema").is_some());
        while !trial.is_finished() && files.primary() == changed {
            _ = files.put("exit:3", b"");
        }
        trial.join().unwrap()
    });
    assert!(code == 1 && said.contains("had begun to serve") && said.contains("No other node serves"), "{said}");
}
