//! How `quorate dev kill g1` reaches the running cluster: one JSON value there, one back.

use super::{actions::Action, cluster::Cluster, wait::Failure};
use crate::cli::{
    Exit,
    print::{note, say},
};
use std::{fs, io, path::PathBuf, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
    time::timeout,
};

/// Longer than any action takes.
const LIMIT: Duration = Duration::from_secs(60);

/// One cluster for each user.
fn socket() -> PathBuf {
    let folder = std::env::var_os("XDG_RUNTIME_DIR").map_or_else(std::env::temp_dir, PathBuf::from);
    folder.join(format!("quorate-dev-{}.sock", rustix::process::getuid().as_raw()))
}

/// The socket, whose file is removed at the end.
pub(super) struct Listener(UnixListener);

impl Drop for Listener {
    fn drop(&mut self) {
        let _ = fs::remove_file(socket());
    }
}

pub(super) fn listen() -> Result<Listener, Failure> {
    let path = socket();
    if std::os::unix::net::UnixStream::connect(&path).is_ok() {
        return Err("`quorate dev` runs already; end it with Ctrl-C first".into());
    }
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        _ => {}
    }
    let before = rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o177));
    let listener = UnixListener::bind(&path);
    rustix::process::umask(before);
    Ok(Listener(listener?))
}

pub(super) async fn serve(listener: &Listener, cluster: &mut Cluster) -> Result<Exit, Failure> {
    loop {
        let (read, mut write) = listener.0.accept().await?.0.into_split();
        let Ok(Ok(Some(line))) = timeout(Duration::from_secs(1), BufReader::new(read).lines().next_line()).await else {
            continue;
        };
        let outcome = async { serde_json::from_str::<Action>(&line)?.apply(cluster).await };
        let outcome = outcome.await.map_err(|error| error.to_string());
        say(outcome.as_ref().unwrap_or_else(|error| error));
        // The command may have been interrupted.
        let _ = write.write_all(&serde_json::to_vec(&outcome)?).await;
    }
}

/// Says so if no cluster runs.
pub(super) async fn is_reachable() -> bool {
    let connected = UnixStream::connect(socket()).await;
    connected.inspect_err(|_| note("no cluster runs; start one with `quorate dev`")).is_ok()
}

/// Has the running cluster carry out an action, and returns what followed.
pub(super) async fn request(action: &Action, limit: Duration) -> Result<String, Failure> {
    let mut stream = UnixStream::connect(socket()).await?;
    stream.write_all((serde_json::to_string(action)? + "\n").as_bytes()).await?;
    let mut outcome = String::new();
    timeout(limit, stream.read_to_string(&mut outcome)).await??;
    Ok(serde_json::from_str::<Result<String, String>>(&outcome)??)
}

/// Sends an action to the running cluster and prints what followed.
pub(crate) async fn send(action: &Action) -> Result<Exit, Failure> {
    if !is_reachable().await {
        return Ok(Exit::Unreachable);
    }
    say(&request(action, LIMIT).await?);
    Ok(Exit::Well)
}
