//! The units, as `systemd-analyze` judges them.

use super::{need, read, run};
use std::{collections::BTreeSet, fs, process::Command};

const UNIT: &str = "packaging/systemd/quorate.service";
const INSTALL: &str = "apt-get install systemd";

/// Runs `systemd-analyze` on a copy of the unit that starts a program which exists here.
fn analyze(unit: &str, arguments: &[&str]) -> Result<String, String> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let copy = folder.path().join("quorate.service");
    fs::write(&copy, unit.replace("/usr/bin/quorate", "/bin/sh")).expect("a copy of the unit");
    run(Command::new("systemd-analyze").args(arguments).arg(&copy), INSTALL)
}

/// What systemd says about the unit itself, without what it says about the machine's other units.
fn complaints(unit: &str) -> Vec<String> {
    let (Ok(printed) | Err(printed)) = analyze(unit, &["verify", "--man=no"]);
    printed.lines().filter(|line| line.contains("quorate.service:")).map(str::to_owned).collect()
}

#[test]
fn systemd_accepts_the_unit_where_it_is_installed() {
    let unit = read(UNIT);
    let found = complaints(&unit);
    assert_eq!(found, [""; 0]);
    let found = complaints(&unit.replace("ProtectHome=yes", "ProtectHome=perhaps"));
    assert!(!found.is_empty(), "a wrong value is reported");
}

#[test]
fn the_unit_is_hardened_where_systemd_is_installed() {
    // The tool's scale ends with 100. Units without any protection have 96.
    let limit = ["security", "--offline=true", "--no-pager", "--threshold=20"];
    let result = analyze(&read(UNIT), &limit);
    result.unwrap_or_else(|exposed| panic!("{exposed}"));
    let exposed = read(UNIT).replace("SystemCallFilter=", "# ").replace("CapabilityBoundingSet=", "# ");
    assert!(analyze(&exposed, &limit).is_err(), "missing protection is reported");
}

#[test]
fn a_restart_follows_only_where_it_helps() {
    let unit = read(UNIT);
    for line in ["Restart=on-failure", "RestartPreventExitStatus=2 6", "StartLimitIntervalSec=0"] {
        assert!(unit.lines().any(|found| found == line), "{UNIT} has no line {line}");
    }
}

#[test]
fn the_sidecar_stops_before_its_service_and_systemd_accepts_its_unit() {
    let unit = read("packaging/systemd/quorate-sidecar.service");
    assert!(unit.lines().any(|line| line == "KillMode=mixed"));
    // The copy is named quorate.service, and cannot be ordered after itself.
    assert_eq!(complaints(&unit.replace("After=quorate.service", "")), [""; 0]);
}

#[test]
fn systemd_accepts_the_unit_of_backups() {
    let unit = read("packaging/systemd/quorate-backup.service");
    assert_eq!(complaints(&unit.replace("After=quorate.service", "")), [""; 0]);
}

#[test]
fn systemd_accepts_the_drop_in_for_files_and_allows_the_keepers_system_calls() {
    let unit = read("packaging/systemd/quorate-sidecar.service") + &read("packaging/systemd/files.conf");
    let found = complaints(&unit.replace("After=quorate.service", ""));
    assert_eq!(found, [""; 0]);
    let allowed: BTreeSet<String> =
        unit.lines().filter_map(|line| line.strip_prefix("SystemCallFilter=")).flat_map(members).collect();
    for call in ["unshare", "mount", "umount2", "pivot_root", "capget", "capset", "prctl"] {
        assert!(allowed.contains(call), "{call}");
    }
}

#[test]
fn systemd_accepts_the_drop_in_for_low_ports() {
    let unit = read(UNIT) + &read("packaging/systemd/low-ports.conf");
    assert_eq!(complaints(&unit), [""; 0]);
}

/// System calls of `quorate serve` with SQLite, its API and a reload, as `strace -f` printed them.
const CALLS: &str = "accept4 access arch_prctl bind brk clock_nanosleep clone3 close connect epoll_create1 epoll_ctl \
    epoll_wait eventfd2 execve exit exit_group faccessat2 fcntl fsync ftruncate futex geteuid getpeername getpid \
    getpriority getrandom getsockname getsockopt gettid ioctl listen lseek madvise mkdir mmap mprotect munmap \
    newfstatat openat poll prctl pread64 prlimit64 pwrite64 read recvfrom rseq rt_sigaction rt_sigprocmask \
    rt_sigreturn sched_getaffinity sched_yield sendto set_robust_list set_tid_address setpriority setsockopt shutdown \
    sigaltstack socket socketpair statfs statx umask uname unlink write";

/// The system calls of a group such as `@resources`; for a single call that one.
fn members(name: &str) -> BTreeSet<String> {
    if !name.starts_with('@') {
        return BTreeSet::from([name.to_owned()]);
    }
    let listed = need(Command::new("systemd-analyze").args(["syscall-filter", name]), INSTALL);
    let names = listed.lines().skip(1).map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    names.flat_map(members).collect()
}

#[test]
fn the_filter_allows_every_system_call_of_the_program() {
    let unit = read(UNIT);
    let mut allowed = BTreeSet::new();
    for filter in unit.lines().filter_map(|line| line.strip_prefix("SystemCallFilter=")) {
        let names = filter.trim_start_matches('~').split_whitespace().flat_map(members);
        if filter.starts_with('~') {
            let denied: BTreeSet<String> = names.collect();
            allowed.retain(|name| !denied.contains(name));
        } else {
            allowed.extend(names);
        }
    }
    let forbidden: Vec<&str> = CALLS.split_whitespace().filter(|call| !allowed.contains(*call)).collect();
    assert_eq!(forbidden, [""; 0]);
}

#[test]
fn a_database_with_a_relative_path_is_in_the_writable_folder() {
    let unit = read(UNIT);
    let value = |key: &str| {
        let found = unit.lines().find_map(|line| line.strip_prefix(key));
        found.unwrap_or_else(|| panic!("{UNIT} has no {key}"))
    };
    assert_eq!(value("WorkingDirectory="), format!("/var/lib/{}", value("StateDirectory=")));
}
