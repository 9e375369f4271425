//! Notices the program's exit before `wait` does. The kernel first closes a dying process's sockets, which looks like the program's own
//! close, and must not pass the gate (rule 22).

use rustix::process::Pid;
use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    thread,
    time::{Duration, Instant},
};

/// The kernel's flag for a thread that has begun to exit.
const PF_EXITING: u32 = 4;
/// If the process outlasts its main thread by this time, that thread has ended alone.
const EXIT_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Has the `stat` file of the program's main thread.
#[derive(Default)]
pub(super) struct ExitWatch(Option<File>);

impl ExitWatch {
    pub(super) fn of(program: Pid) -> Self {
        let id = program.as_raw_nonzero();
        Self(File::open(format!("/proc/{id}/task/{id}/stat")).ok())
    }

    /// Waits for an exit that has begun. Another thread must reap the process.
    pub(super) fn has_exited(&mut self) -> bool {
        let Some(stat) = &self.0 else { return false };
        let began = Instant::now();
        let mut line = [0; 256];
        while began.elapsed() < EXIT_MAX {
            let Ok(length) = stat.read_at(&mut line, 0) else { return true };
            if flags(&line[..length]).is_none_or(|flags| flags & PF_EXITING == 0) {
                return false;
            }
            thread::sleep(POLL_INTERVAL);
        }
        self.0 = None;
        false
    }
}

/// The seventh field after the process's name, which is in parentheses and may contain any byte.
fn flags(stat: &[u8]) -> Option<u32> {
    let after_name = stat.rsplit(|byte| *byte == b')').next()?;
    str::from_utf8(after_name).ok()?.split_whitespace().nth(6)?.parse().ok()
}
