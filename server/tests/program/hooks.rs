//! `quorate events --run`.

use quorate_test_rig::{Cluster, Process, Program, binary, child_command, until, with};
use rustix::process::Signal;
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Stdio},
};

/// `quorate events --run`.
fn hook_command(script: &Path, position: &Path, server: &str) -> Command {
    let mut command = child_command(binary());
    command.args(["events", "--run"]).arg(script).arg("--position").arg(position).env("QUORATE_SERVER", server);
    command
}

fn start_hook(script: &Path, position: &Path, server: &str) -> Process {
    Process::spawn(hook_command(script, position, server).stderr(Stdio::null()))
}

#[test]
fn a_program_is_run_for_each_change_also_for_those_while_it_was_stopped() {
    let program = Program::start("", &[]);
    let [script, position, seen, failed] = ["hook", "position", "seen", "failed"].map(|name| program.site().path(name));
    // It fails once, and gets the same change again.
    let text = format!(
        "#!/bin/sh\nif [ ! -e {failed} ]; then touch {failed}; exit 1; fi\ncat >> {seen}\n",
        failed = failed.display(),
        seen = seen.display()
    );
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let server = program.socket().display().to_string();
    // A change may arrive twice if the hook is killed just after the program has ended. Only a pause that began says until when.
    let arrived = |begins: bool| {
        let text = fs::read_to_string(&seen).unwrap_or_default();
        text.lines().any(|line| line.contains("\"what\":\"pause\"") && line.contains("\"until\"") == begins)
    };
    let operate = |arguments: &[&str]| {
        let (code, said, errors) = with(&[("QUORATE_SERVER", &server)], arguments);
        assert_eq!(code, 0, "{said}{errors}");
    };
    let hook = start_hook(&script, &position, &server);
    until("it knows where it begins", || fs::read_to_string(&position).is_ok_and(|text| text.contains('{')));
    let run = ["events", "--run", script.to_str().unwrap(), "--position", position.to_str().unwrap()];
    let (code, _, errors) = with(&[("QUORATE_SERVER", &server)], &run);
    assert!(code == 2 && errors.contains("another"), "two would run it twice: {errors}");
    operate(&["pause", "--for", "1h", "--yes"]);
    until("the change arrives at the second attempt", || arrived(true) && failed.exists());
    drop(hook);
    operate(&["resume", "--yes"]);
    let _hook = start_hook(&script, &position, &server);
    until("the change of the time between arrives", || arrived(false));
}

#[test]
fn a_program_learns_that_a_node_is_down_before_the_primaries_that_left_it() {
    // With all its repositories, so that many failovers compete with the verdict.
    let cluster = Cluster::launch(&[], &[]);
    let primary = cluster.well(&["primary", "group/busy.git"]);
    let folder = tempfile::tempdir().unwrap();
    let [script, position, seen] = ["hook", "position", "seen"].map(|name| folder.path().join(name));
    fs::write(&script, format!("#!/bin/sh\ncat >> {}\n", seen.display())).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let _hook = start_hook(&script, &position, cluster.servers());
    until("it knows where it begins", || fs::read_to_string(&position).is_ok_and(|text| text.contains('{')));
    assert!(cluster.kill_node(primary.split(' ').next().unwrap()));
    let order = || {
        let text = fs::read_to_string(&seen).unwrap_or_default();
        (text.find("\"what\":\"node\""), text.find("\"what\":\"primary\""))
    };
    until("both are reported", || matches!(order(), (Some(_), Some(_))));
    let (node, moved) = order();
    assert!(node < moved, "{node:?} {moved:?}");
    assert_eq!(cluster.interrupt(), Some(0));
}

fn executable(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Starts a hook whose first run has a child that ignores SIGTERM, and then does `then`. Ends the command with this signal, and
/// starts it again. Returns what the second run saw of that child.
fn second_run(then: &str, signal: Option<Signal>) -> String {
    let program = Program::start("", &[]);
    let [script, position, child, seen] = ["hook", "position", "child", "seen"].map(|name| program.site().path(name));
    let text = r#"#!/bin/sh
cd "$(dirname "$0")"
if [ -e child ]; then
    if grep -qs '^State:.[^Z]' "/proc/$(cat child)/status"; then echo running; else echo ended; fi >> seen
    exit
fi
read -r change
trap '' TERM
sleep 100 &
trap - TERM
echo $! > child.new && mv child.new child
"#;
    executable(&script, &format!("{text}{then}\n"));
    let server = program.socket().display().to_string();
    let mut hook = start_hook(&script, &position, &server);
    until("it knows where it begins", || fs::read_to_string(&position).is_ok_and(|text| text.contains('{')));
    assert_eq!(program.ask(&["pause", "--for", "1h", "--yes"]).0, 0);
    until("the first run has begun", || child.exists());
    if let Some(signal) = signal {
        hook.signal(signal);
        hook.wait();
        hook = start_hook(&script, &position, &server);
    }
    until("the second run has ended", || fs::read_to_string(&seen).is_ok_and(|text| text.contains('\n')));
    drop(hook);
    fs::read_to_string(&seen).unwrap().lines().next().unwrap().to_owned()
}

#[test]
fn no_process_of_a_run_outlives_the_command_into_the_next_run() {
    for signal in [Signal::TERM, Signal::KILL] {
        assert_eq!(second_run("wait", Some(signal)), "ended", "{signal:?}");
    }
}

#[test]
fn no_process_of_a_failed_run_is_left_at_its_retry() {
    assert_eq!(second_run("exit 1", None), "ended");
}

#[test]
fn a_program_that_cannot_be_started_is_reported_before_the_first_change() {
    let program = Program::start("", &[]);
    let [script, position, errors] = ["hook", "position", "errors"].map(|name| program.site().path(name));
    for (text, expected) in [
        ("#!/no/such/shell\n", "\"/no/such/shell\""),
        ("#!/bin/sh\r\n", "Windows line endings"),
        ("#!/usr/bin/env no-such-python\n", "\"no-such-python\""),
        ("echo hello\n", "#!/bin/sh"),
    ] {
        executable(&script, text);
        let mut command = hook_command(&script, &position, program.socket().to_str().unwrap());
        let mut hook = Process::spawn(command.stderr(fs::File::create(&errors).unwrap()));
        until("it ends, or begins to follow the changes", || hook.has_ended() || position.exists());
        let said = fs::read_to_string(&errors).unwrap();
        assert!(said.contains(expected), "{text:?}: {said}");
        assert_eq!(hook.wait(), Some(2));
    }
}
