//! A PostgreSQL server for one cluster, which can be restarted.

use quorate_benches::{Error as Failure, postgres};
use std::{
    path::PathBuf,
    process::{Child, Command},
};

pub(crate) struct Server {
    pub(crate) url: String,
    data: PathBuf,
    _shell: Option<Child>,
}

impl Server {
    /// Starts a server with fsync.
    pub(crate) async fn start() -> Result<Server, Failure> {
        let (url, shell) = tokio::task::spawn_blocking(|| postgres::launch(true)).await?;
        let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        let data: String = client.query_one("SHOW data_directory", &[]).await?.get(0);
        Ok(Server { url, data: data.into(), _shell: shell })
    }

    /// Stops the server immediately, like a crash, and starts it again with the same arguments. Returns when it accepts
    /// connections.
    pub(crate) async fn restart(&self) -> Result<(), Failure> {
        let mut command = postgres::server_program("pg_ctl");
        let data = self.data.clone();
        let restarted = tokio::task::spawn_blocking(move || {
            // Logs to a file, because a server that inherits a pipe would keep it open.
            let log = std::fs::File::create(data.join("restart.log"))?;
            command.current_dir(&data).args(["restart", "-s", "-w", "-t", "30", "-m", "immediate", "-D"]).arg(&data);
            command.stdin(std::process::Stdio::null()).stdout(log.try_clone()?).stderr(log).status()
        });
        let status = restarted.await??;
        if !status.success() {
            return Err(format!("pg_ctl restart: {status}").into());
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // After a restart the server is no longer a child process.
        let mut command: Command = postgres::server_program("pg_ctl");
        let _ = command.current_dir("/").args(["stop", "-s", "-m", "immediate", "-D"]).arg(&self.data).status();
    }
}
