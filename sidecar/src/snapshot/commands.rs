//! Snapshots by commands, so that the service's code stays untouched.

use crate::{Data, Snapshots, payload::CHUNK};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use rustix::process::{Pid, Signal, kill_process_group};
use std::{ffi::OsString, io, process::Stdio};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, Command},
};
use xxhash_rust::xxh3::Xxh3;

/// Each is a program with its arguments, and finds the repository in the environment variable `QUORATE_PATH`. No shell is involved.
#[derive(Debug, Clone)]
pub struct Commands {
    /// Writes the repository to its standard output, and exits with 0.
    pub export: Vec<OsString>,
    /// Reads its standard input to the end, replaces the repository, and exits with 0. It is killed if the data is incomplete.
    pub import: Vec<OsString>,
    /// Deletes the repository if it exists, and exits with 0.
    pub remove: Vec<OsString>,
    /// Writes anything that is equal exactly if the data is, and exits with 0. It may be long. Empty: replicas cannot be verified.
    pub digest: Vec<OsString>,
}

/// A command with its children, which are killed if it is dropped before it has exited.
struct Running {
    child: Child,
    name: String,
}

impl Running {
    fn start(words: &[OsString], path: &str, stdin: Stdio, stdout: Stdio) -> io::Result<Self> {
        let (program, arguments) =
            words.split_first().ok_or_else(|| io::Error::other("a snapshot command is empty"))?;
        let (mut command, name) = (Command::new(program), program.to_string_lossy().into_owned());
        match command.args(arguments).env("QUORATE_PATH", path).stdin(stdin).stdout(stdout).process_group(0).spawn() {
            Ok(child) => Ok(Self { child, name }),
            Err(error) => Err(io::Error::new(error.kind(), format!("{name:?} cannot be started: {error}"))),
        }
    }

    fn kill(&self) {
        if let Some(group) = self.child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }

    async fn succeeds(&mut self) -> io::Result<()> {
        let status = self.child.wait().await?;
        if status.success() {
            Ok(())
        } else {
            Err(io::Error::other(format!("{:?} has ended with {status}", self.name)))
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.kill();
    }
}

fn output(words: &[OsString], path: &str) -> Data {
    let running = match Running::start(words, path, Stdio::null(), Stdio::piped()) {
        Ok(running) => running,
        Err(error) => return stream::iter([Err(error)]).boxed(),
    };
    Box::pin(stream::try_unfold(running, async |mut running| {
        let mut chunk = BytesMut::with_capacity(CHUNK);
        if running.child.stdout.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.read_buf(&mut chunk).await? == 0 {
            return running.succeeds().await.map(|()| None);
        }
        Ok(Some((chunk.freeze(), running)))
    }))
}

impl Snapshots for Commands {
    fn export(&self, path: &str) -> Data {
        output(&self.export, path)
    }

    fn remove(&self, path: &str) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(output(&self.remove, path).try_for_each(|_| std::future::ready(Ok(()))))
    }

    fn digest(&self, path: &str) -> BoxFuture<'static, io::Result<Bytes>> {
        if self.digest.is_empty() {
            return Box::pin(async {
                Err(io::Error::new(io::ErrorKind::Unsupported, "there is no command for digests"))
            });
        }
        let (mut data, mut hash) = (output(&self.digest, path), Xxh3::new());
        Box::pin(async move {
            while let Some(chunk) = data.try_next().await? {
                hash.update(&chunk);
            }
            Ok(hash.digest128().to_be_bytes().to_vec().into())
        })
    }

    fn import(&self, path: &str, mut data: Data) -> BoxFuture<'static, io::Result<()>> {
        let running = Running::start(&self.import, path, Stdio::piped(), Stdio::null());
        Box::pin(async move {
            // Its input closes only after the kill, also if this future is dropped: the command must not see an end.
            let mut running = running?;
            let input = running.child.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
            let fed = async {
                while let Some(chunk) = data.try_next().await? {
                    input.write_all(&chunk).await?;
                }
                Ok(())
            };
            let fed: io::Result<()> = fed.await;
            if fed.is_err() {
                running.kill();
            }
            let exited = running.succeeds().await;
            match fed {
                // The command's exit code says why it stopped reading.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => exited.and(Err(error)),
                fed => fed.and(exited),
            }
        })
    }
}
