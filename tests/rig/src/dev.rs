//! A cluster of `quorate dev`, apart from one that the developer may be running.

use crate::{
    Output, Process, Site, binary, find_processes, is_running, ports, process::send_signal,
    site::print_logs_of_failure, until, with, within,
};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

/// The name of the process in the site, and of the log with its stderr.
const DEV: &str = "dev";
/// The log with its stdout.
const STDOUT: &str = "dev-stdout";
/// The deadline of a start. `dev` has a shorter one for each step, and says which has failed.
const START_MAX: Duration = Duration::from_secs(300);

/// The nodes `g1` to `g3`, and by default three supervisors.
pub struct Cluster {
    /// Has the control socket of `dev`, and processes that a test adds.
    pub site: Site,
    /// What `dev` has printed at its start.
    pub introduction: String,
    /// The port of the first supervisor's API.
    pub port: u16,
    /// The sockets of all supervisors, separated by commas.
    servers: String,
}

impl Cluster {
    /// Starts the built-in service, with a client that writes all the time and a few idle repositories.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// Like [`Cluster::start`], with further options.
    pub fn start_with(options: &[&str]) -> Self {
        Self::launch(&[], &[&["--repositories=9"], options].concat())
    }

    /// Starts sidecars around the blob service, without a client or a repository.
    pub fn empty(variables: &[(&str, &str)], options: &[&str]) -> Self {
        let service = ["--sidecar", "--", binary(), "storage", "--plain", "--name", "any"];
        Self::launch(variables, &[options, &service].concat())
    }

    /// Starts `quorate dev` with only these options, and reserved ports.
    pub fn launch(variables: &[(&str, &str)], options: &[&str]) -> Self {
        let site = Site::new();
        let port = ports::reserve_block();
        let mut command = site.command(&format!("quorate dev --port={port}"));
        command.args(options).envs(variables.iter().copied()).env("XDG_RUNTIME_DIR", site.path(""));
        site.adopt(DEV, Process::spawn(command.stdout(site.log_file(STDOUT)).stderr(site.log_file(DEV))));
        within(START_MAX, "the cluster starts", || {
            assert!(!site.has_ended(DEV), "the cluster did not start");
            site.log(STDOUT).contains("Ctrl-C")
        });

        let introduction = site.log(STDOUT);
        let servers = introduction.lines().find_map(|line| line.split_once("QUORATE_SERVER=")).unwrap().1.to_owned();
        Self { site, introduction, port, servers }
    }

    /// Runs a command such as `dev kill g1`.
    pub fn run(&self, arguments: &[&str]) -> Output {
        with(&[("XDG_RUNTIME_DIR", self.site.path("").to_str().unwrap())], arguments)
    }

    /// Runs the CLI against all supervisors.
    pub fn ask(&self, arguments: &[&str]) -> Output {
        with(&[("QUORATE_SERVER", &self.servers)], arguments)
    }

    /// Runs the CLI against the first supervisor alone, which knows the effect of its last command.
    pub fn ask_first(&self, arguments: &[&str]) -> Output {
        with(&[("QUORATE_SERVER", self.socket())], arguments)
    }

    /// Like [`Cluster::ask`], for a command that must succeed. Returns its stdout.
    #[track_caller]
    pub fn well(&self, arguments: &[&str]) -> String {
        let (code, said, errors) = self.ask(arguments);
        assert_eq!(code, 0, "{arguments:?}: {said}{errors}");
        said
    }

    /// The value for `QUORATE_SERVER`.
    pub fn servers(&self) -> &str {
        &self.servers
    }

    /// The socket of the first supervisor.
    pub fn socket(&self) -> &str {
        self.servers.split(',').next().unwrap()
    }

    /// The address of a router. The first has the index 0.
    pub fn router(&self, index: u16) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port + 10 + index).into()
    }

    /// The directory that `dev` has created for its processes.
    pub fn folder(&self) -> PathBuf {
        Path::new(self.socket()).parent().unwrap().to_owned()
    }

    /// The last process that has this path in [`Cluster::folder`] as an argument.
    fn process(&self, file: &str) -> Option<Pid> {
        let file = self.folder().join(file).display().to_string();
        find_processes(|arguments, _| arguments.contains(&file.as_str())).pop()
    }

    pub fn has_process(&self, file: &str) -> bool {
        self.process(file).is_some()
    }

    /// Kills a storage node. Returns whether it ran.
    pub fn kill_node(&self, name: &str) -> bool {
        self.process(name).is_some_and(|process| kill_process(process, Signal::KILL).is_ok())
    }

    pub fn signal_service(&self, name: &str, signal: Signal) {
        self.signal(name, signal);
    }

    pub fn signal_sidecar(&self, name: &str, signal: Signal) {
        self.signal(&format!("{name}/quorate"), signal);
    }

    pub fn signal_supervisor(&self, number: u32, signal: Signal) {
        self.signal(&format!("s{number}.toml"), signal);
    }

    fn signal(&self, file: &str, signal: Signal) -> Pid {
        let process = self.process(file).unwrap_or_else(|| panic!("no process uses {file}"));
        send_signal(process, signal);
        process
    }

    pub fn kill_supervisor(&self, number: u32) {
        self.end_supervisor(number, Signal::KILL);
    }

    /// Stops a supervisor as a service manager does.
    pub fn stop_supervisor(&self, number: u32) {
        self.end_supervisor(number, Signal::TERM);
    }

    fn end_supervisor(&self, number: u32, signal: Signal) {
        let process = self.signal(&format!("s{number}.toml"), signal);
        until("the supervisor ends", || !is_running(process));
    }

    /// Starts a supervisor again, and waits until it votes.
    pub fn start_supervisor(&self, number: u32) {
        let name = format!("s{number}");
        let stem = self.folder().join(&name).display().to_string();
        self.site.spawn(&name, &mut self.site.serve_command(&format!("{stem}.toml")));
        self.site.until_ready(&name, || with(&[("QUORATE_SERVER", &format!("{stem}.sock"))], &["supervisors"]).0 == 0);
    }

    /// Sends Ctrl-C, and returns the exit code.
    pub fn interrupt(&self) -> Option<i32> {
        self.site.signal(DEV, Signal::INT);
        self.site.wait(DEV)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        print_logs_of_failure(&self.folder());
        if !self.site.has_ended(DEV) {
            self.site.kill(DEV);
            // The next `dev` removes what a dying process still writes.
            _ = fs::remove_dir_all(self.folder());
        }
    }
}
