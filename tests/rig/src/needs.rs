//! Tools and privileges. A test that lacks one fails and names it; no test is skipped.

use std::{env, fs::File, process::Command, thread};

/// Set for a test that runs again in a namespace. A supervisor would take `QUORATE_…` for a setting.
const IS_INSIDE: &str = "TEST_IN_MOUNT_NAMESPACE";

pub fn root() {
    assert!(rustix::process::geteuid().is_root(), "this test needs root");
}

pub fn fuse() {
    File::options().read(true).write(true).open("/dev/fuse").expect("this test needs access to /dev/fuse");
}

/// Fails unless the command `probe` succeeds.
pub fn command(what: &str, probe: &[&str]) {
    let output = Command::new(probe[0]).args(&probe[1..]).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "this test needs {what}: {output:?}");
}

/// Runs the whole body of a test in a mount namespace, by starting the test binary again for this test alone. Users other than
/// root also get a user namespace.
pub fn mount_namespace(body: impl FnOnce()) {
    if env::var_os(IS_INSIDE).is_some() {
        return body();
    }
    let flags: &[&str] =
        if rustix::process::geteuid().is_root() { &["--mount"] } else { &["--map-root-user", "--mount"] };
    command("unshare, and root or user namespaces", &[&["unshare"], flags, &["true"]].concat());

    // Removed from outside, where nothing is mounted in it.
    let directory = tempfile::tempdir().unwrap();
    let mut inner = crate::child_command("unshare");
    inner.args(flags).arg(env::current_exe().unwrap()).args(["--exact", thread::current().name().unwrap()]);
    let (code, said, errors) = crate::cli::output(inner.env(IS_INSIDE, "1").env("TMPDIR", directory.path()));
    assert!(code == 0 && said.contains("ok. 1 passed"), "{said}{errors}");
}
