//! A PostgreSQL server that a test stops and starts. It ends when dropped, and with the test's process.

use crate::{GUARDED, chown_to_postgres, server_program, shell_words};
use quorate_test_rig::ports;
use std::{
    io::{BufRead, BufReader, Write},
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Child, ChildStdout, Command, Stdio},
};

/// A shell that runs the commands it reads. When its input ends, it stops the server and removes its files.
pub struct Server {
    port: u16,
    data: PathBuf,
    /// Lines for `postgresql.conf`.
    settings: String,
    /// `None` after [`Server::into_shell`].
    shell: Option<Child>,
    answers: BufReader<ChildStdout>,
}

impl Server {
    /// Creates a server without starting it. Every role can connect; only `guarded` needs a password.
    #[allow(clippy::new_without_default, reason = "it runs initdb")]
    pub fn new() -> Server {
        Server::create("fsync = off\nmax_connections = 100")
    }

    /// Like [`Server::new`], with connections for a whole suite or a benchmark.
    pub fn for_many_clients(fsync: bool) -> Server {
        // Autovacuum would start a process every minute for each of a suite's hundreds of databases.
        let settings = if fsync { "" } else { "fsync = off\nfull_page_writes = off\nautovacuum_naptime = '1d'" };
        Server::create(&format!("{settings}\nmax_connections = 300"))
    }

    fn create(settings: &str) -> Server {
        let data = home().join("data");
        let options = ["-A", "trust", "-U", "postgres", "-N", "-E", "UTF8", "--locale=C.UTF-8", "-D"];
        run(server_program("initdb").args(options).arg(&data));
        let rules = format!("host all {GUARDED} 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust\n");
        std::fs::write(data.join("pg_hba.conf"), rules).unwrap();
        Server::at(data, settings)
    }

    /// Copies this server, which must be stopped. Use [`Server::recover`] to start the copy as a standby.
    pub fn copy(&self) -> Server {
        let data = home().join("data");
        run(Command::new("cp").arg("-a").arg(&self.data).arg(&data));
        Server::at(data, &self.settings)
    }

    fn at(data: PathBuf, settings: &str) -> Server {
        let port = ports::reserve();
        let words = shell_words(&server_program("pg_ctl"));
        let script = format!(
            "trap : PIPE; cd {home}; control() {{ {words} -D {data} -l {home}/log -w \"$@\" >/dev/null 2>&1 </dev/null; }}; \
             while read -r order; do control $order; echo $?; done; control stop -m immediate; rm -rf {home}",
            home = data.parent().unwrap().display(),
            data = data.display(),
        );
        let all = format!("port = {port}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = ''\n{settings}\n");
        std::fs::write(data.join("postgresql.auto.conf"), all).unwrap();

        // In its own process group, the shell survives the test's Ctrl-C and stops the server.
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(script).process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        let answers = BufReader::new(shell.stdout.take().unwrap());
        Server { port, data, settings: settings.to_owned(), shell: Some(shell), answers }
    }

    /// Leaves the server running until the returned shell is dropped.
    pub(crate) fn into_shell(mut self) -> Option<Child> {
        self.shell.take()
    }

    /// Runs a `pg_ctl` command and waits until it is done.
    pub fn control(&mut self, order: &str) {
        let orders = self.shell.as_mut().and_then(|shell| shell.stdin.as_mut()).unwrap();
        writeln!(orders, "{order}").unwrap();
        let mut answer = String::new();
        self.answers.read_line(&mut answer).unwrap();
        let log = || std::fs::read_to_string(self.data.with_file_name("log")).unwrap_or_default();
        assert_eq!(answer.trim(), "0", "pg_ctl {order}: {}", log());
    }

    /// Starts it as a server that recovers: it answers, and rejects every client until it is promoted.
    pub fn recover(&mut self) {
        std::fs::write(self.data.join("standby.signal"), "").unwrap();
        self.control("start -o -chot_standby=off");
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port)
    }
}

/// A new folder that belongs to the server's user.
fn home() -> PathBuf {
    let home = tempfile::Builder::new().prefix("quorate-pg-").tempdir().unwrap().keep();
    chown_to_postgres(&home);
    home
}

fn run(program: &mut Command) {
    let ran = program.current_dir("/").output().unwrap();
    assert!(ran.status.success(), "{program:?}: {}", String::from_utf8_lossy(&ran.stderr));
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(shell) = &mut self.shell {
            // `wait` closes the shell's input first.
            let _ = shell.wait();
        }
    }
}
