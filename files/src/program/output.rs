//! Passes the output of programs on to the sidecar's own, and keeps its end for operators.

use rustix::fs::{Mode, fchmod};
use std::{
    collections::VecDeque,
    fs::File,
    io::{self, PipeWriter, Read as _, Write as _},
    os::fd::{AsFd as _, BorrowedFd},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
};

/// How much is kept of one repository's program.
const BYTES_MAX: usize = 16 << 10;
const LINES_MAX: usize = 100;
/// The output of so many repositories is kept, those that were started last.
const PATHS_MAX: usize = 512;

type Tail = Arc<Mutex<VecDeque<u8>>>;

#[derive(Default)]
pub(crate) struct Outputs(Mutex<VecDeque<(String, Tail)>>);

fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Outputs {
    /// The standard output and error for a start of this repository's program.
    pub(super) fn capture(&self, path: &str) -> io::Result<[PipeWriter; 2]> {
        let tail = self.take(path).unwrap_or_default();
        let mut all = lock(&self.0);
        all.push_front((path.to_owned(), Arc::clone(&tail)));
        all.truncate(PATHS_MAX);
        Ok([pass_on(io::stdout().as_fd(), Arc::clone(&tail))?, pass_on(io::stderr().as_fd(), tail)?])
    }

    fn take(&self, path: &str) -> Option<Tail> {
        let mut all = lock(&self.0);
        let place = all.iter().position(|(known, _)| known == path)?;
        all.remove(place).map(|(_, tail)| tail)
    }

    pub(crate) fn forget(&self, path: &str) {
        self.take(path);
    }

    pub(crate) fn last_lines(&self, path: &str) -> Vec<String> {
        let all = lock(&self.0);
        let Some((_, tail)) = all.iter().find(|(known, _)| known == path) else { return Vec::new() };
        let mut lines: Vec<_> =
            String::from_utf8_lossy(lock(tail).make_contiguous()).lines().map(str::to_owned).collect();
        lines.split_off(lines.len().saturating_sub(LINES_MAX))
    }
}

/// Its thread ends with the last process that has the pipe.
fn pass_on(own: BorrowedFd, tail: Tail) -> io::Result<PipeWriter> {
    let mut own = File::from(own.try_clone_to_owned()?);
    let (mut reader, writer) = io::pipe()?;
    // A program of another user may open it as /dev/stderr.
    fchmod(&writer, Mode::from_raw_mode(0o622))?;
    thread::Builder::new().name("output".to_owned()).spawn(move || {
        let mut chunk = [0; BYTES_MAX];
        loop {
            let length = match reader.read(&mut chunk) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Ok(0) | Err(_) => return,
                Ok(length) => length,
            };
            let mut kept = lock(&tail);
            let excess = (kept.len() + length).saturating_sub(BYTES_MAX);
            kept.drain(..excess);
            kept.extend(&chunk[..length]);
            drop(kept);
            _ = own.write_all(&chunk[..length]);
        }
    })?;
    Ok(writer)
}
