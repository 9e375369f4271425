//! Runs PgBouncer in front of a test's database, on the loopback interface. It ends with the process that started it.

use crate::{as_postgres, chown_to_postgres, shell_words};
use quorate_test_rig::ports;
use std::{
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

pub struct Pooler {
    /// URL of the database through the pooler.
    pub url: String,
    /// URL of the database itself.
    server: url::Url,
    port: u16,
    home: PathBuf,
    /// Ends the pooler when dropped.
    shell: Child,
}

impl Drop for Pooler {
    fn drop(&mut self) {
        drop(self.shell.stdin.take());
        let _ = self.shell.wait();
    }
}

fn program() -> &'static Path {
    // Debian's folder is not always in PATH.
    let known = Path::new("/usr/sbin/pgbouncer");
    if known.exists() { known } else { Path::new("pgbouncer") }
}

impl Pooler {
    /// Switches to another `pool_mode`, also for existing clients.
    pub fn change(&self, mode: &str, more: &str) {
        configure(&self.home, &self.server, self.port, mode, more);
        let process = std::fs::read_to_string(self.home.join("pid")).unwrap();
        assert!(Command::new("kill").args(["-HUP", process.trim()]).status().unwrap().success());
    }
}

fn configure(home: &Path, server: &url::Url, port: u16, mode: &str, more: &str) {
    let settings = format!(
        "[databases]\n* = host=127.0.0.1 port={} user={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n\
         unix_socket_dir =\nauth_type = any\npool_mode = {mode}\nlogfile = {}/log\n{more}\n",
        server.port().unwrap(),
        server.username(),
        home.display(),
    );
    std::fs::write(home.join("pgbouncer.ini"), settings).unwrap();
}

/// Starts a pooler in transaction mode with at most `servers` connections to the database at `url`.
pub fn pooler(url: &str, servers: usize) -> Pooler {
    pooler_in("transaction", url, &format!("default_pool_size = {servers}\nserver_round_robin = 1"))
}

/// Starts a pooler in this `pool_mode`, with additional lines for `pgbouncer.ini`.
pub fn pooler_in(mode: &str, url: &str, more: &str) -> Pooler {
    let mut url = url::Url::parse(url).unwrap();
    let home = tempfile::Builder::new().prefix("quorate-pooler-").tempdir().unwrap().keep();
    let port = ports::reserve();
    let server = url.clone();
    configure(&home, &server, port, mode, more);
    chown_to_postgres(&home);
    let words = shell_words(&as_postgres(program()));
    let script = format!(
        "cd {0} || exit; {words} -q pgbouncer.ini >/dev/null 2>&1 & pooler=$!; echo $pooler >{0}/pid; read -r _; \
         kill -KILL $pooler 2>/dev/null; wait $pooler; rm -rf {0}",
        home.display()
    );
    let shell = Command::new("sh").arg("-c").arg(script).stdin(Stdio::piped()).spawn().unwrap();
    for attempt in 0.. {
        match std::net::TcpStream::connect(("127.0.0.1", port)) {
            Ok(_) => break,
            Err(error) => assert!(
                attempt < 200,
                "PgBouncer does not listen ({error}): is it installed? {:?}",
                std::fs::read_to_string(home.join("log"))
            ),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    url.set_port(Some(port)).unwrap();
    Pooler { url: url.to_string(), server, port, home, shell }
}
