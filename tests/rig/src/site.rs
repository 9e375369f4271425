//! A temporary directory with named processes. `roles.rs` starts quorate's own in it.

use crate::{Process, binary, child_command, ports, until};
use rustix::process::{Pid, Signal};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    sync::{LazyLock, Mutex, MutexGuard, PoisonError},
};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// How much of each log a failed test prints.
const LOG_LINES: usize = 20;

/// Each name, such as `g1` or `s1`, has at most one process, an address, and the log `NAME.log`. Dropping the site kills the
/// processes and removes the directory.
pub struct Site {
    /// The `quorate` of another release, which nodes, supervisors and the CLI start from while it is set.
    pub other_binary: Option<String>,
    /// Runs the clients of a synchronous test.
    pub runtime: LazyLock<Runtime>,
    processes: Mutex<BTreeMap<String, Process>>,
    addresses: Mutex<BTreeMap<String, SocketAddr>>,
    directory: TempDir,
}

impl Default for Site {
    fn default() -> Self {
        Self::new()
    }
}

impl Site {
    pub fn new() -> Self {
        Self::with_prefix("site")
    }

    /// A site whose directory's name begins with `prefix`.
    pub fn with_prefix(prefix: &str) -> Self {
        Self {
            other_binary: None,
            runtime: LazyLock::new(|| Runtime::new().unwrap()),
            processes: Mutex::default(),
            addresses: Mutex::default(),
            directory: TempDir::with_prefix(prefix).unwrap(),
        }
    }

    pub(crate) fn binary(&self) -> &str {
        match &self.other_binary {
            Some(other) => other,
            None => binary(),
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The address of a name, reserved at its first use. That of a supervisor is for its router.
    pub fn address(&self, name: &str) -> SocketAddr {
        *self.addresses.lock().unwrap().entry(name.to_owned()).or_insert_with(ports::address)
    }

    /// Sets the address of a server that is not on loopback, or that listens already.
    pub fn set_address(&self, name: &str, address: SocketAddr) {
        self.addresses.lock().unwrap().insert(name.to_owned(), address);
    }

    /// What all processes of this name have printed.
    pub fn log(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.path(&format!("{name}.log"))).unwrap()).into_owned()
    }

    /// Opens a log for appending.
    pub fn log_file(&self, name: &str) -> File {
        File::options().append(true).create(true).open(self.path(&format!("{name}.log"))).unwrap()
    }

    /// A [`child_command`] in the site's directory. The line is split at spaces, and the word `quorate` is the site's binary.
    pub fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ').map(|word| if word == "quorate" { self.binary() } else { word });
        let mut command = child_command(words.next().unwrap());
        // Tests read the logs at their default level.
        command.args(words).current_dir(&self.directory).env_remove("RUST_LOG");
        command
    }

    /// Starts a process whose output goes to its log.
    pub fn spawn(&self, name: &str, command: &mut Command) {
        self.adopt(name, Process::spawn(command.stdout(self.log_file(name)).stderr(self.log_file(name))));
    }

    /// Takes over a process whose output goes elsewhere. An earlier process of this name is killed.
    pub fn adopt(&self, name: &str, process: Process) {
        self.processes().insert(name.to_owned(), process);
    }

    /// Like [`Site::spawn`], and waits until the process listens at its address.
    pub fn start(&self, name: &str, command: &mut Command) {
        self.spawn(name, command);
        self.until_ready(name, || TcpStream::connect(self.address(name)).is_ok());
    }

    /// Waits for a process to start, and fails at once if it ends instead.
    #[track_caller]
    pub fn until_ready(&self, name: &str, mut is_ready: impl FnMut() -> bool) {
        until(&format!("{name} is ready"), || {
            assert!(!self.has_ended(name), "{name} has ended with {:?}", self.wait(name));
            is_ready()
        });
    }

    pub fn id(&self, name: &str) -> Pid {
        self.processes().get(name).expect(name).id()
    }

    pub fn has_ended(&self, name: &str) -> bool {
        self.processes().get_mut(name).is_none_or(Process::has_ended)
    }

    pub fn signal(&self, name: &str, signal: Signal) {
        self.processes().get_mut(name).expect(name).signal(signal);
    }

    /// Sends SIGKILL to the process, not to its children, and waits for its end.
    pub fn kill(&self, name: &str) {
        self.processes().remove(name).expect(name);
    }

    /// Sends SIGTERM, and returns the exit code.
    pub fn stop(&self, name: &str) -> Option<i32> {
        self.signal(name, Signal::TERM);
        self.wait(name)
    }

    /// Waits until the process ends by itself, and returns its exit code.
    pub fn wait(&self, name: &str) -> Option<i32> {
        let mut process = self.processes().remove(name).expect(name);
        process.wait()
    }

    /// Reads a file of the process in `/proc`.
    pub fn proc_file(&self, name: &str, file: &str) -> String {
        fs::read_to_string(format!("/proc/{}/{file}", self.id(name).as_raw_nonzero())).unwrap()
    }

    fn processes(&self) -> MutexGuard<'_, BTreeMap<String, Process>> {
        self.processes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        print_logs_of_failure(self.directory.path());
    }
}

/// Prints the end of each log in a directory, if the test is failing.
pub(crate) fn print_logs_of_failure(directory: &Path) {
    if !std::thread::panicking() {
        return;
    }
    let files = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    for log in files.filter(|file| file.extension().is_some_and(|extension| extension == "log")) {
        let text = fs::read_to_string(&log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        eprintln!("{}:\n{}", log.display(), lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
    }
}
