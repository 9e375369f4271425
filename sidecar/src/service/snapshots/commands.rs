//! Snapshots by commands, so that the service's code stays untouched.

use super::{Data, Snapshots};
use crate::{
    payload::{CHUNK, Spool},
    service::process_group::ProcessGroup,
};
use bytes::{Bytes, BytesMut};
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use std::{
    env,
    ffi::OsString,
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _},
    process::Command,
};
use tokio_util::io::StreamReader;
use xxhash_rust::xxh3::Xxh3;

/// Far above the length of a position.
const POSITION_MAX: u64 = 1_024;
/// The exit code with which a command rejects a path.
const EX_USAGE: i32 = 64;

/// Each is a program with its arguments, and finds the repository in the environment variable `QUORATE_PATH`. No shell is involved.
#[derive(Debug, Clone)]
pub struct CommandLines {
    /// Writes the repository to its standard output, and exits with 0.
    pub export: Vec<OsString>,
    /// Replaces the repository by its standard input, which is a file with the complete export, and exits with 0.
    pub import: Vec<OsString>,
    /// Deletes the repository if it exists, and exits with 0.
    pub remove: Vec<OsString>,
    /// Writes anything that is equal exactly if the data is, and exits with 0. It may be long. Empty: replicas cannot be verified.
    pub digest: Vec<OsString>,
    /// Writes a line for each repository, with its bytes, a tab or a space, and its path; and exits with 0. Empty: sizes are unknown.
    pub sizes: Vec<OsString>,
}

/// Runs [`CommandLines`].
///
/// A command outlives a sidecar that is killed. So `import` and `remove` hold a lock on their standard input, which they must not close,
/// and the next sidecar does not start beside them.
pub struct Commands {
    lines: CommandLines,
    position: Vec<OsString>,
    inputs: Arc<Spool>,
}

impl Commands {
    /// `directory` is for their inputs alone, and needs room for the imports in progress. Fails with
    /// [`io::ErrorKind::ResourceBusy`] while a command of an earlier process runs.
    pub fn open(directory: PathBuf, lines: CommandLines) -> io::Result<Self> {
        for input in fs::read_dir(&directory).into_iter().flatten() {
            let input = input?.path();
            match File::open(&input)?.try_lock() {
                Err(TryLockError::WouldBlock) => {
                    let why =
                        format!("a snapshot command of an earlier process still runs, and reads {}", input.display());
                    return Err(io::Error::new(io::ErrorKind::ResourceBusy, why));
                }
                locked => locked?,
            }
        }
        Ok(Self { lines, position: Vec::new(), inputs: Arc::new(Spool::open(directory)?) })
    }

    /// Adds a command that writes the stored `quorate-position` or nothing, and exits with 0.
    #[must_use]
    pub fn with_position(self, position: Vec<OsString>) -> Self {
        Self { position, ..self }
    }

    /// Runs a command that changes the repository, once its input is complete.
    fn change(&self, words: &[OsString], path: &str, mut data: Data) -> BoxFuture<'static, io::Result<()>> {
        let (inputs, words, path) = (Arc::clone(&self.inputs), words.to_vec(), path.to_owned());
        Box::pin(async move {
            let file = inputs.create().await?;
            while let Some(chunk) = data.try_next().await? {
                file.write(chunk).await?;
            }
            let input = File::open(file.name.path())?;
            input.try_lock()?;
            Running::start(&words, &path, input.into(), Stdio::null())?.succeeds().await
        })
    }
}

/// A snapshot command that was started.
struct Running {
    group: ProcessGroup,
    name: String,
}

impl Running {
    fn start(words: &[OsString], path: &str, stdin: Stdio, stdout: Stdio) -> io::Result<Self> {
        let (program, arguments) =
            words.split_first().ok_or_else(|| io::Error::other("a snapshot command is empty"))?;
        let (mut command, name) = (Command::new(program), program.to_string_lossy().into_owned());
        crate::service::environment::withhold_credentials(&mut command);
        match ProcessGroup::spawn(command.args(arguments).env("QUORATE_PATH", path).stdin(stdin).stdout(stdout)) {
            Ok(group) => Ok(Self { group, name }),
            Err(error) => Err(io::Error::new(error.kind(), format!("{name:?} cannot be started: {error}"))),
        }
    }

    async fn succeeds(&mut self) -> io::Result<()> {
        let status = self.group.leader.wait().await?;
        if status.success() {
            Ok(())
        } else {
            let kind = if status.code() == Some(EX_USAGE) { io::ErrorKind::InvalidInput } else { io::ErrorKind::Other };
            Err(io::Error::new(kind, format!("{:?} has ended with {status}", self.name)))
        }
    }
}

fn output(words: &[OsString], path: &str) -> Data {
    let running = match Running::start(words, path, Stdio::null(), Stdio::piped()) {
        Ok(running) => running,
        Err(error) => return stream::iter([Err(error)]).boxed(),
    };
    Box::pin(stream::try_unfold(running, async |mut running| {
        let mut chunk = BytesMut::with_capacity(CHUNK);
        if running.group.leader.stdout.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.read_buf(&mut chunk).await? == 0 {
            return running.succeeds().await.map(|()| None);
        }
        Ok(Some((chunk.freeze(), running)))
    }))
}

/// Takes paths as `du` and `find` write them. `None`: an empty line, or the total of the directory.
fn parse_size(line: &str) -> io::Result<Option<(String, u64)>> {
    if line.trim().is_empty() {
        return Ok(None);
    }
    let size = line.trim_start().split_once(['\t', ' ']).and_then(|(bytes, path)| Some((path, bytes.parse().ok()?)));
    let Some((path, bytes)) = size else {
        let why = format!("the command for sizes wrote {line:.80?}: a line must be bytes, a tab, and a path");
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    };
    let path = path.trim_end_matches('/');
    Ok((path != ".").then(|| (path.strip_prefix("./").unwrap_or(path).to_owned(), bytes)))
}

/// Whether a program is there, by its path or in `PATH`.
fn is_found(program: &OsString) -> bool {
    let (program, paths) = (Path::new(program), env::var_os("PATH").unwrap_or_default());
    match program.components().count() {
        1 => env::split_paths(&paths).any(|directory| directory.join(program).is_file()),
        _ => program.is_file(),
    }
}

impl Snapshots for Commands {
    fn runs_commands(&self) -> bool {
        true
    }

    fn check(&self) -> BoxFuture<'static, io::Result<()>> {
        let CommandLines { export, import, remove, digest, sizes } = &self.lines;
        let mut programs =
            [export, import, remove, digest, sizes, &self.position].into_iter().filter_map(|words| words.first());
        let missing =
            programs.find(|program| !is_found(program)).map(|program| format!("there is no program {program:?}"));
        Box::pin(async { missing.map_or(Ok(()), |why| Err(io::Error::new(io::ErrorKind::NotFound, why))) })
    }

    fn export(&self, path: &str) -> Data {
        output(&self.lines.export, path)
    }

    fn remove(&self, path: &str) -> BoxFuture<'static, io::Result<()>> {
        self.change(&self.lines.remove, path, stream::empty().boxed())
    }

    fn digest(&self, path: &str) -> BoxFuture<'static, io::Result<Bytes>> {
        if self.lines.digest.is_empty() {
            return Box::pin(async {
                Err(io::Error::new(io::ErrorKind::Unsupported, "there is no command for digests"))
            });
        }
        let (mut data, mut hash) = (output(&self.lines.digest, path), Xxh3::new());
        Box::pin(async move {
            while let Some(chunk) = data.try_next().await? {
                hash.update(&chunk);
            }
            Ok(hash.digest128().to_be_bytes().to_vec().into())
        })
    }

    fn position(&self, path: &str) -> BoxFuture<'static, io::Result<String>> {
        if self.position.is_empty() {
            return Box::pin(async { Err(io::ErrorKind::Unsupported.into()) });
        }
        let mut output = StreamReader::new(output(&self.position, path)).take(POSITION_MAX);
        Box::pin(async move {
            let mut position = String::new();
            output.read_to_string(&mut position).await?;
            Ok(position)
        })
    }

    fn sizes(&self) -> BoxStream<'static, io::Result<(String, u64)>> {
        if self.lines.sizes.is_empty() {
            return stream::iter([Err(io::ErrorKind::Unsupported.into())]).boxed();
        }
        let lines = StreamReader::new(output(&self.lines.sizes, "")).lines();
        Box::pin(stream::try_unfold(lines, async |mut lines| {
            while let Some(line) = lines.next_line().await? {
                if let Some(size) = parse_size(&line)? {
                    return Ok(Some((size, lines)));
                }
            }
            Ok(None)
        }))
    }

    fn import(&self, path: &str, data: Data) -> BoxFuture<'static, io::Result<()>> {
        self.change(&self.lines.import, path, data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_understood_as_du_writes_them() {
        for line in ["7\ta b", "7\t./a b", " 7 a b/"] {
            assert_eq!(parse_size(line).unwrap(), Some(("a b".to_owned(), 7)), "{line:?}");
        }
        for line in ["", "7\t."] {
            assert_eq!(parse_size(line).unwrap(), None, "{line:?}");
        }
        assert_eq!(parse_size("7M\ta").unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
