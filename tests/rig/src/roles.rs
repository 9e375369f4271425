//! The nodes and supervisors of a [`Site`], and its CLI.

use crate::{Output, Site, cli, until, until_value};
use std::{fs, net::TcpStream, process::Command};

impl Site {
    /// Starts a sidecar with the blob service as its child. The service's data is in `NAME`, the sidecar's in `NAME/quorate`.
    pub fn sidecar(&self, name: &str) {
        self.sidecar_with(name, &[]);
    }

    /// The same with further flags of the sidecar.
    pub fn sidecar_with(&self, name: &str, flags: &[&str]) {
        let start = [&["quorate", "sidecar"], flags].concat().join(" ");
        fs::create_dir_all(self.path(name)).unwrap();
        let listen = self.address(name);
        let service = self.address(&format!("{name}-service"));
        until("the former service has ended", || TcpStream::connect(service).is_err());
        let line = format!(
            "{start} --name={name} --listen={listen} --data={name}/quorate --service=tcp://{service} \
             -- quorate storage --plain --name=any --listen={service} --data={name}"
        );
        self.start(name, &mut self.command(&line));
    }

    /// Starts the blob service on the node library, with its data in `NAME`.
    pub fn library_node(&self, name: &str) {
        fs::create_dir_all(self.path(name)).unwrap();
        let line = format!("quorate storage --name={name} --listen={} --data={name}", self.address(name));
        self.start(name, &mut self.command(&line));
    }

    /// Writes the file of a supervisor whose router creates repositories with three replicas.
    pub fn configure(&self, name: &str, url: Option<&str>, nodes: &[&str]) {
        let rest = format!(
            "router.listen = '{}'\nrouter.create = true\n{}default_replication_factor = 3\n",
            self.address(name),
            self.virtual_storage("default", nodes),
        );
        self.configure_with(name, url, &rest);
    }

    /// Writes a supervisor's file: its name, database and socket, and then `rest`. The default database is SQLite in `NAME.db`.
    pub fn configure_with(&self, name: &str, url: Option<&str>, rest: &str) {
        let sqlite = format!("sqlite:{}.db", self.path(name).display());
        let url = url.unwrap_or(&sqlite);
        let text = format!("name = '{name}'\ndatabase.url = {url:?}\nserver.socket = {:?}\n{rest}", self.socket(name));
        fs::write(self.file(name), text).unwrap();
    }

    /// The TOML table of a virtual storage with these nodes.
    pub fn virtual_storage(&self, name: &str, nodes: &[&str]) -> String {
        let entry = |node: &&str| format!("{{ storage = '{node}', address = 'tcp://{}' }},", self.address(node));
        format!("[[virtual_storage]]\nname = '{name}'\nnode = [{}]\n", nodes.iter().map(entry).collect::<String>())
    }

    /// The path of a supervisor's configuration.
    pub fn file(&self, supervisor: &str) -> String {
        format!("{}.toml", self.path(supervisor).display())
    }

    /// The path of a supervisor's API socket.
    pub fn socket(&self, supervisor: &str) -> String {
        format!("{}.sock", self.path(supervisor).display())
    }

    /// The command of a supervisor with this configuration file.
    pub fn serve_command(&self, file: &str) -> Command {
        let mut command = cli::command(self.binary());
        command.args(["serve", "--with-parent", "--config", file]).current_dir(self.path(""));
        command
    }

    /// Starts a configured supervisor, and waits for its first status.
    pub fn supervisor(&self, name: &str) {
        self.spawn(name, &mut self.serve_command(&self.file(name)));
        self.until_ready(name, || self.run(name, &["status"]).1.contains(" healthy"));
    }

    /// Runs the CLI against a supervisor, once and in the site's directory.
    pub fn run(&self, supervisor: &str, arguments: &[&str]) -> Output {
        let mut command = cli::command(self.binary());
        cli::output(command.args(arguments).env("QUORATE_SERVER", self.socket(supervisor)).current_dir(self.path("")))
    }

    fn run_line(&self, supervisor: &str, line: &str) -> Output {
        self.run(supervisor, &line.split(' ').collect::<Vec<_>>())
    }

    /// Runs the CLI with a line that is split at spaces. Returns the exit code, and stdout followed by stderr.
    pub fn ask(&self, supervisor: &str, line: &str) -> (i32, String) {
        let (code, said, errors) = self.run_line(supervisor, line);
        (code, said + &errors)
    }

    #[track_caller]
    pub fn until_says(&self, supervisor: &str, line: &str, text: &str) {
        until_value(&format!("`{line}` says {text:?}"), || self.ask(supervisor, line), |(_, said)| said.contains(text));
    }

    #[track_caller]
    pub fn until_in_sync(&self, supervisor: &str) {
        self.until_says(supervisor, "repo outdated", "No replica waits");
    }

    /// Like [`Site::ask`], for a command that must succeed.
    #[track_caller]
    pub fn well(&self, supervisor: &str, line: &str) {
        let (code, said) = self.ask(supervisor, line);
        assert_eq!(code, 0, "{line}: {said}");
    }

    /// Runs a command that changes the cluster, and must succeed.
    #[track_caller]
    pub fn change(&self, supervisor: &str, line: &str) {
        self.well(supervisor, &format!("{line} --yes --reason=test"));
    }

    /// Runs `quorate recover` with a supervisor's file, checks the exit code, and returns all output.
    #[track_caller]
    pub fn recover(&self, supervisor: &str, expected: i32, flags: &[&str]) -> String {
        let (code, said, errors) = cli::run(&[&["recover", "--config", &self.file(supervisor)], flags].concat());
        assert_eq!(code, expected, "{said}{errors}");
        said + &errors
    }
}
