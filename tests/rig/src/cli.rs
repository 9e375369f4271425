//! Finds and runs the binary `quorate`.

use std::{
    env,
    ffi::OsStr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::OnceLock,
};

/// The exit code, stdout and stderr of a command. The code is -1 after a signal.
pub type Output = (i32, String, String);

static BINARY: OnceLock<String> = OnceLock::new();

/// The absolute path of `quorate`. By default it is the one that Cargo has built with the running test.
pub fn binary() -> &'static str {
    BINARY.get_or_init(|| {
        let beside_deps = || env::current_exe().unwrap().parent().unwrap().with_file_name("quorate");
        absolute(&env::var_os("CARGO_BIN_EXE_quorate").map_or_else(beside_deps, PathBuf::from))
    })
}

/// Chooses another [`binary`], before its first use.
pub fn use_binary(path: impl AsRef<Path>) {
    BINARY.set(absolute(path.as_ref())).expect("no binary is in use yet");
}

fn absolute(path: &Path) -> String {
    match path.canonicalize() {
        Ok(path) => path.display().to_string(),
        Err(error) => panic!("{}: {error}; build the package quorate-server", path.display()),
    }
}

/// A command whose process the kernel kills when the thread that has spawned it ends, so that a killed test leaves nothing.
pub fn child_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(binary());
    command.args(["with-parent", "--"]).arg(program).stdin(Stdio::null());
    command
}

/// Runs the CLI.
pub fn run(arguments: &[&str]) -> Output {
    with(&[], arguments)
}

/// Runs the CLI with these environment variables.
pub fn with(variables: &[(&str, &str)], arguments: &[&str]) -> Output {
    output(command(binary()).envs(variables.iter().copied()).args(arguments))
}

/// A CLI that does not inherit the address and the token of the developer's own cluster.
pub(crate) fn command(binary: &str) -> Command {
    let mut command = Command::new(binary);
    command.env_remove("QUORATE_SERVER").env_remove("QUORATE_TOKEN").stdin(Stdio::null());
    command
}

/// Runs any command to its end.
pub fn output(command: &mut Command) -> Output {
    let done = command.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (done.status.code().unwrap_or(-1), text(&done.stdout), text(&done.stderr))
}
