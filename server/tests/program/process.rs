//! Starts the program, and storage nodes for it.

use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs,
    io::{BufRead, BufReader, Read},
    net::TcpListener,
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU16, Ordering},
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// Set for a test that runs again in a mount namespace.
pub(crate) const IS_INSIDE: &str = "QUORATE_TEST_IN_MOUNT_NAMESPACE";
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate");
/// For a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

/// Waits for a condition.
pub(crate) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < LIMIT, "not within {LIMIT:?}: {what}");
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

/// Runs a command. Returns exit code, output and errors.
pub(crate) fn run(arguments: &[&str]) -> (i32, String, String) {
    with(&[], arguments)
}

pub(crate) fn with(variables: &[(&str, &str)], arguments: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(PROGRAM);
    let command = command.env_remove("QUORATE_SERVER").env_remove("QUORATE_TOKEN").envs(variables.iter().copied());
    let done = command.args(arguments).stdin(Stdio::null()).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (done.status.code().unwrap_or(-1), text(&done.stdout), text(&done.stderr))
}

/// Asks a running program over its socket.
pub(crate) fn ask(program: &Program, arguments: &[&str]) -> (i32, String, String) {
    with(&[("QUORATE_SERVER", program.socket().to_str().unwrap())], arguments)
}

fn signal(child: &Child, signal: Signal) {
    let id = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
    kill_process(id, signal).unwrap();
}

fn wait(child: &mut Child) -> Option<i32> {
    until("the process ends", || child.try_wait().unwrap().is_some());
    child.wait().unwrap().code()
}

/// `quorate serve`, with SQLite in a temporary folder and a node that refuses connections.
pub(crate) struct Program {
    child: Child,
    name: String,
    folder: std::sync::Arc<TempDir>,
    port: u16,
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A free port. Another process could take it before its use, which the test would report.
fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

impl Program {
    /// `server` are lines of the table `server`; `PORT` in it is replaced by a free port.
    pub(crate) fn start(server: &str, variables: &[(&str, &str)]) -> Program {
        let folder = std::sync::Arc::new(tempfile::tempdir().unwrap());
        Self::start_in(folder, "first", server, variables, None)
    }

    /// The same with a log that goes elsewhere.
    pub(crate) fn start_with_log(log: Stdio) -> Program {
        Self::start_in(std::sync::Arc::new(tempfile::tempdir().unwrap()), "first", "", &[], Some(log))
    }

    fn start_in(
        folder: std::sync::Arc<TempDir>,
        name: &str,
        server: &str,
        variables: &[(&str, &str)],
        log: Option<Stdio>,
    ) -> Program {
        let (port, at) = (free_port(), folder.path());
        let file = at.join(format!("{name}.toml"));
        let text = format!(
            "name = \"s1\"\nprofile = \"lan\"\ndatabase.url = \"sqlite:{}\"\n\n[[virtual_storage]]\nname = \"default\"\n\
             node = [{{ storage = \"g1\", address = \"tcp://127.0.0.1:1\" }}]\n\n[server]\nsocket = \"{}\"\n{}",
            at.join("q.db").display(),
            at.join(format!("{name}.sock")).display(),
            server.replace("PORT", &port.to_string()),
        );
        fs::write(&file, text).unwrap();
        let log = log.unwrap_or_else(|| fs::File::create(at.join(format!("{name}.log"))).unwrap().into());
        let mut command = Command::new(PROGRAM);
        command.args(["serve", "--with-parent", "--config"]).arg(&file).envs(variables.iter().copied());
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let mut program = Program { child, name: name.to_owned(), folder, port };
        until("the program answers", || {
            if let Some(ended) = program.child.try_wait().unwrap() {
                panic!("{ended}: {}", program.log());
            }
            // While it starts, it answers that it does.
            !ask(&program, &["status"]).1.is_empty()
        });
        program
    }

    /// Another process with the same supervisor's name and database.
    pub(crate) fn successor(&self) -> Program {
        Self::start_in(self.folder.clone(), "second", "", &[], None)
    }

    /// Stops it, and starts it anew before it has ended.
    pub(crate) fn replaced(&self) -> Program {
        signal(&self.child, Signal::TERM);
        until("the socket is free", || !self.socket().exists());
        Self::start_in(self.folder.clone(), "first", "", &[], None)
    }

    /// Asks it with other outputs. Returns the exit code, and the errors if they are piped.
    pub(crate) fn ask_into(&self, output: Stdio, errors: Stdio, arguments: &[&str]) -> (i32, String) {
        let mut command = Command::new(PROGRAM);
        let command = command.env("QUORATE_SERVER", self.socket()).env_remove("QUORATE_TOKEN").args(arguments);
        let child = command.stdin(Stdio::null()).stdout(output).stderr(errors).spawn().unwrap();
        let done = child.wait_with_output().unwrap();
        (done.status.code().unwrap_or(-1), String::from_utf8_lossy(&done.stderr).into_owned())
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.folder.path().join(format!("{}.sock", self.name))
    }
    pub(crate) fn file(&self) -> PathBuf {
        self.folder.path().join(format!("{}.toml", self.name))
    }
    /// Keeps the folder after the program's end.
    pub(crate) fn folder(&self) -> std::sync::Arc<TempDir> {
        self.folder.clone()
    }
    pub(crate) fn http(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join(format!("{}.log", self.name))).unwrap()
    }
    /// The processor time of its event loop and of all its threads, ended ones too.
    pub(crate) fn work(&self) -> [Duration; 2] {
        let read = |file: &str| fs::read_to_string(format!("/proc/{}/{file}", self.child.id())).unwrap();
        let nanos = read("schedstat").split(' ').next().unwrap().parse().unwrap();
        let stat = read("stat");
        // The name of the program, in brackets, may contain spaces. The times are in hundredths of a second.
        let ticks =
            stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2).map(|time| time.parse::<u64>().unwrap());
        [Duration::from_nanos(nanos), Duration::from_millis(ticks.sum::<u64>() * 10)]
    }
    pub(crate) fn hang_up(&self) {
        signal(&self.child, Signal::HUP);
    }
    /// Waits until it ends by itself.
    pub(crate) fn ended(mut self) -> Option<i32> {
        wait(&mut self.child)
    }
    pub(crate) fn stop(mut self) -> Option<i32> {
        signal(&self.child, Signal::TERM);
        wait(&mut self.child)
    }
}

/// A port that accepts connections and never answers.
pub(crate) struct Node(TcpListener);

impl Node {
    pub(crate) fn start() -> Node {
        Node(TcpListener::bind("127.0.0.1:0").unwrap())
    }
    pub(crate) fn address(&self) -> String {
        format!("tcp://{}", self.0.local_addr().unwrap())
    }
}

/// `quorate dev`, apart from one that a developer may be running.
pub(crate) struct Cluster {
    child: Child,
    pub(crate) runtime: TempDir,
    /// The output of its start.
    pub(crate) introduction: String,
    /// The sockets of all supervisors, separated by commas.
    socket: String,
    /// The port of the first page.
    pub(crate) port: u16,
    /// Supervisors that a test started again.
    restarted: Vec<Child>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.restarted.iter_mut().chain([&mut self.child]) {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Cluster {
    pub(crate) fn start() -> Cluster {
        Cluster::start_with(&[])
    }
    pub(crate) fn start_with(options: &[&str]) -> Cluster {
        Cluster::start_in(&[], options)
    }
    pub(crate) fn start_in(variables: &[(&str, &str)], options: &[&str]) -> Cluster {
        let runtime = tempfile::tempdir().unwrap();
        // Ports for three supervisors and their routers, apart from those of tests that run at the
        // same time, and below those that the system gives to connections.
        static CLUSTERS: AtomicU16 = AtomicU16::new(0);
        // A test in a process of its own does not share that counter.
        let is_apart = std::env::var_os(IS_INSIDE).is_some();
        let range = if is_apart { 12 } else { CLUSTERS.fetch_add(1, Ordering::Relaxed) % 12 };
        let first = 20_000 + 1_000 * range;
        let port = (first..first + 1_000)
            .step_by(20)
            .find(|port| (0..20).all(|next| TcpListener::bind(("127.0.0.1", port + next)).is_ok()));
        let mut command = Command::new(PROGRAM);
        command
            .args(["dev", "--port", &port.unwrap().to_string()])
            .args(options)
            .envs(variables.iter().copied())
            .env("XDG_RUNTIME_DIR", runtime.path());
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (mut said, mut socket) = (String::new(), None);
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        while let Some(Ok(line)) = lines.next() {
            if let Some((_, path)) = line.split_once("QUORATE_SERVER=") {
                socket = Some(path.to_owned());
            }
            said += &format!("{line}\n");
            if line.contains("Ctrl-C") {
                break;
            }
        }
        // Later lines are read, so that the cluster does not wait for it.
        std::thread::spawn(move || lines.for_each(drop));
        let Some(socket) = socket else {
            let mut errors = String::new();
            child.stderr.take().unwrap().read_to_string(&mut errors).unwrap();
            panic!("the cluster did not start: {said}{errors}");
        };
        Cluster { child, runtime, introduction: said, socket, port: port.unwrap(), restarted: Vec::new() }
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> (i32, String, String) {
        with(&[("XDG_RUNTIME_DIR", self.runtime.path().to_str().unwrap())], arguments)
    }
    pub(crate) fn ask(&self, arguments: &[&str]) -> (i32, String, String) {
        with(&[("QUORATE_SERVER", &self.socket)], arguments)
    }
    /// The sockets of all supervisors.
    pub(crate) fn servers(&self) -> String {
        self.socket.clone()
    }
    pub(crate) fn folder(&self) -> PathBuf {
        PathBuf::from(self.socket.split(',').next().unwrap()).parent().unwrap().to_owned()
    }
    /// The process with this argument, a path below the cluster's folder.
    fn process(&self, file: &str) -> Option<Pid> {
        let file = self.folder().join(file).display().to_string();
        let all = fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| {
            let id = entry.file_name().to_str()?.parse::<i32>().ok()?;
            let command = fs::read_to_string(entry.path().join("cmdline")).ok()?;
            command.split('\0').any(|word| word == file).then_some(id)
        });
        Pid::from_raw(all.last()?)
    }
    /// The process of a supervisor, by its configuration file.
    fn supervisor(&self, number: u32) -> Pid {
        self.process(&format!("s{number}.toml")).expect("the supervisor runs")
    }
    /// Kills a storage node, if it runs.
    pub(crate) fn kill_node(&self, name: &str) -> bool {
        self.process(name).is_some_and(|process| kill_process(process, Signal::KILL).is_ok())
    }
    pub(crate) fn has_process(&self, file: &str) -> bool {
        self.process(file).is_some()
    }
    pub(crate) fn signal_service(&self, name: &str, signal: Signal) {
        kill_process(self.process(name).unwrap(), signal).unwrap();
    }
    pub(crate) fn signal_sidecar(&self, name: &str, signal: Signal) {
        kill_process(self.process(&format!("{name}/quorate")).unwrap(), signal).unwrap();
    }
    pub(crate) fn kill_supervisor(&self, number: u32) {
        self.end_supervisor(number, Signal::KILL);
    }
    pub(crate) fn signal_supervisor(&self, number: u32, signal: Signal) {
        kill_process(self.supervisor(number), signal).unwrap();
    }
    /// Stops it as a service manager does.
    pub(crate) fn stop_supervisor(&mut self, number: u32) {
        self.end_supervisor(number, Signal::TERM);
    }
    /// Its ports are in use until its last thread has ended. Its parent may not collect it.
    fn end_supervisor(&self, number: u32, signal: Signal) {
        let process = self.supervisor(number);
        kill_process(process, signal).unwrap();
        until("the supervisor ends", || {
            let threads = fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero()));
            let mut states =
                threads.into_iter().flatten().flatten().map(|it| fs::read_to_string(it.path().join("stat")));
            states.all(|state| state.is_err() || state.is_ok_and(|state| state.contains(") Z")))
        });
    }
    pub(crate) fn start_supervisor(&mut self, number: u32) {
        let mut command = Command::new(PROGRAM);
        command.args(["serve", "--with-parent", "--config"]).arg(self.folder().join(format!("s{number}.toml")));
        let log = self.runtime.path().join(format!("s{number}.log"));
        self.restarted.push(command.stdin(Stdio::null()).stderr(fs::File::create(&log).unwrap()).spawn().unwrap());
        let socket = self.folder().join(format!("s{number}.sock")).display().to_string();
        until("the supervisor votes", || {
            let ended = self.restarted.last_mut().unwrap().try_wait().unwrap();
            assert_eq!(ended, None, "{}", fs::read_to_string(&log).unwrap());
            with(&[("QUORATE_SERVER", &socket)], &["supervisors"]).0 == 0
        });
    }
    pub(crate) fn interrupt(mut self) -> Option<i32> {
        signal(&self.child, Signal::INT);
        wait(&mut self.child)
    }
}
