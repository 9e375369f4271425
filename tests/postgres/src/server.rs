//! A PostgreSQL server that a test stops and starts. It ends when dropped, and with the test's process.

use crate::{chown_to_postgres, server_program};
use std::{
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
};

/// A shell that runs the commands it reads. When its input ends, it stops the server and removes its files.
pub struct Server {
    port: u16,
    data: PathBuf,
    shell: Child,
    orders: Option<ChildStdin>,
    answers: BufReader<ChildStdout>,
}

impl Server {
    /// Creates a server without starting it. Every role can connect; only `guarded` needs a password.
    #[allow(clippy::new_without_default, reason = "it runs initdb")]
    pub fn new() -> Server {
        let data = home().join("data");
        let options = ["-A", "trust", "-U", "postgres", "-N", "-E", "UTF8", "--locale=C.UTF-8", "-D"];
        run(server_program("initdb").args(options).arg(&data));
        let rules = "host all guarded 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust\n";
        std::fs::write(data.join("pg_hba.conf"), rules).unwrap();
        Server::at(data)
    }

    /// Copies this server, which must be stopped. Use [`Server::recover`] to start the copy as a standby.
    pub fn copy(&self) -> Server {
        let data = home().join("data");
        run(Command::new("cp").arg("-a").arg(&self.data).arg(&data));
        Server::at(data)
    }

    fn at(data: PathBuf) -> Server {
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let control = server_program("pg_ctl");
        let words: Vec<_> = std::iter::once(control.get_program()).chain(control.get_args()).collect();
        let words = words.iter().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" ");
        let script = format!(
            "cd {home}; control() {{ {words} -D {data} -l {home}/log -w \"$@\" >/dev/null 2>&1 </dev/null; }}; \
             while read -r order; do control $order; echo $?; done; control stop -m immediate; rm -rf {home}",
            home = data.parent().unwrap().display(),
            data = data.display(),
        );
        let settings = format!(
            "port = {port}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = ''\nfsync = off\nmax_connections = 100\n"
        );
        std::fs::write(data.join("postgresql.auto.conf"), settings).unwrap();
        let mut shell =
            Command::new("sh").arg("-c").arg(script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (orders, answers) = (shell.stdin.take(), BufReader::new(shell.stdout.take().unwrap()));
        Server { port, data, shell, orders, answers }
    }

    /// Runs a `pg_ctl` command and waits until it is done.
    pub fn control(&mut self, order: &str) {
        writeln!(self.orders.as_mut().unwrap(), "{order}").unwrap();
        let mut answer = String::new();
        self.answers.read_line(&mut answer).unwrap();
        assert_eq!(answer.trim(), "0", "pg_ctl {order}");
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
    let home = tempfile::Builder::new().prefix("quorate-stop-").tempdir().unwrap().keep();
    chown_to_postgres(&home);
    home
}

fn run(program: &mut Command) {
    let ran = program.current_dir("/").output().unwrap();
    assert!(ran.status.success(), "{program:?}: {}", String::from_utf8_lossy(&ran.stderr));
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.orders.take());
        let _ = self.shell.wait();
    }
}
