//! One supervisor without a working node, for tests of the daemon and the CLI.

use crate::{Output, Process, Site, cli, until};
use rustix::process::Signal;
use std::{fs, net::TcpListener, path::PathBuf, process::Stdio, sync::Arc, time::Duration};

/// `quorate serve` as `s1`, with SQLite in `q.db` and the node `g1`, at whose address nothing listens.
pub struct Program {
    site: Arc<Site>,
    /// The name of its process and its log in the site.
    process: &'static str,
    /// The name of its configuration and its socket, which a replacement shares.
    files: &'static str,
}

impl Program {
    /// `server` are lines of the table `server`. `PORT` in them is replaced by the port of [`Program::http`].
    pub fn start(server: &str, variables: &[(&str, &str)]) -> Self {
        Self::first().launch(server, variables, None)
    }

    /// Starts one whose log goes elsewhere.
    pub fn start_with_log(log: Stdio) -> Self {
        Self::first().launch("", &[], Some(log))
    }

    /// Starts another process with the same supervisor's name and database.
    pub fn successor(&self) -> Self {
        Self { site: Arc::clone(&self.site), process: "second", files: "second" }.launch("", &[], None)
    }

    /// Stops it, and starts another process on its socket before it has ended.
    pub fn replaced(&self) -> Self {
        self.site.signal(self.process, Signal::TERM);
        until("the socket is free", || !self.socket().exists());
        Self { site: Arc::clone(&self.site), process: "second", files: self.files }.launch("", &[], None)
    }

    fn first() -> Self {
        Self { site: Arc::default(), process: "first", files: "first" }
    }

    fn launch(self, server: &str, variables: &[(&str, &str)], log: Option<Stdio>) -> Self {
        let site = &self.site;
        let text = format!(
            "name = 's1'\nprofile = 'lan'\ndatabase.url = 'sqlite:{}'\n{}[server]\nsocket = {:?}\n{}",
            site.path("q.db").display(),
            site.virtual_storage("default", &["g1"]),
            self.socket(),
            server.replace("PORT", &site.address(self.process).port().to_string()),
        );
        fs::write(self.file(), text).unwrap();

        let mut command = site.serve_command(&site.file(self.files));
        let log = log.unwrap_or_else(|| site.log_file(self.process).into());
        command.envs(variables.iter().copied()).stdout(Stdio::null()).stderr(log);
        site.adopt(self.process, Process::spawn(&mut command));
        site.until_ready(self.process, || self.socket().exists() && !self.ask(&["status"]).1.is_empty());
        self
    }

    /// Runs the CLI against its socket.
    pub fn ask(&self, arguments: &[&str]) -> Output {
        self.site.run(self.files, arguments)
    }

    /// Runs the CLI with other outputs. Returns the exit code, and stderr if it is piped.
    pub fn ask_into(&self, stdout: Stdio, stderr: Stdio, arguments: &[&str]) -> (i32, String) {
        let mut command = cli::command(self.site.binary());
        command.env("QUORATE_SERVER", self.socket()).args(arguments).stdout(stdout).stderr(stderr);
        let (code, _, errors) = cli::output(&mut command);
        (code, errors)
    }

    pub fn site(&self) -> &Site {
        &self.site
    }

    pub fn socket(&self) -> PathBuf {
        self.site.socket(self.files).into()
    }

    pub fn file(&self) -> PathBuf {
        self.site.file(self.files).into()
    }

    pub fn http(&self) -> String {
        format!("http://{}", self.site.address(self.process))
    }

    pub fn log(&self) -> String {
        self.site.log(self.process)
    }

    /// The CPU time of its event loop, and of all its threads, ended ones too.
    pub fn cpu_times(&self) -> [Duration; 2] {
        let nanos = self.site.proc_file(self.process, "schedstat").split(' ').next().unwrap().parse().unwrap();
        let stat = self.site.proc_file(self.process, "stat");
        // The name of the program, in brackets, may contain spaces. The times are in hundredths of a second.
        let times = stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2);
        let ticks: u64 = times.map(|time| time.parse::<u64>().unwrap()).sum();
        [Duration::from_nanos(nanos), Duration::from_millis(ticks * 10)]
    }

    pub fn hang_up(&self) {
        self.site.signal(self.process, Signal::HUP);
    }

    /// Waits until it ends by itself, and returns its exit code.
    pub fn ended(&self) -> Option<i32> {
        self.site.wait(self.process)
    }

    /// Sends SIGTERM, and returns the exit code.
    pub fn stop(&self) -> Option<i32> {
        self.site.stop(self.process)
    }
}

/// A port that accepts connections and never responds.
pub struct SilentNode(TcpListener);

impl SilentNode {
    pub fn start() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").unwrap())
    }

    pub fn address(&self) -> String {
        format!("tcp://{}", self.0.local_addr().unwrap())
    }
}
