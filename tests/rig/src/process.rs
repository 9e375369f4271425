//! Child processes, and other processes as `/proc` shows them.

use crate::until;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs,
    path::Path,
    process::{Child, Command},
};

/// A child process, which is killed when the value is dropped.
pub struct Process {
    child: Child,
    /// The signal that it gets when the value is dropped.
    last_signal: Signal,
}

impl Process {
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Self {
        match command.spawn() {
            Ok(child) => Self { child, last_signal: Signal::KILL },
            Err(error) => panic!("{:?} cannot be started: {error}", command.get_program()),
        }
    }

    /// Ends it with SIGTERM instead of SIGKILL, for a program that has to stop its own children.
    pub fn stop_on_drop(mut self) -> Self {
        self.last_signal = Signal::TERM;
        self
    }

    pub fn id(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Sends a signal. The process must still run.
    pub fn signal(&mut self, signal: Signal) {
        assert_eq!(self.child.try_wait().unwrap(), None, "the process has ended before {signal:?}");
        send_signal(self.id(), signal);
    }

    pub fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    /// Waits for its end, and returns its exit code. `None`: a signal has ended it.
    #[track_caller]
    pub fn wait(&mut self) -> Option<i32> {
        until("the process ends", || self.has_ended());
        self.child.wait().unwrap().code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if !self.has_ended() {
            _ = kill_process(self.id(), self.last_signal);
        }
        _ = self.child.wait();
    }
}

/// The processes that match by their arguments and their directory in `/proc`.
pub fn find_processes(matches: impl Fn(&[&str], &Path) -> bool) -> Vec<Pid> {
    let matching = |entry: fs::DirEntry| {
        let process = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let line = fs::read_to_string(entry.path().join("cmdline")).ok()?;
        matches(&line.split('\0').collect::<Vec<_>>(), &entry.path()).then_some(process)
    };
    fs::read_dir("/proc").unwrap().flatten().filter_map(matching).collect()
}

/// After SIGSTOP it returns when the process is frozen. Until one thread gets a core and takes that signal, the others go on serving.
pub(crate) fn send_signal(process: Pid, signal: Signal) {
    kill_process(process, signal).unwrap();
    if signal == Signal::STOP {
        until("the process is frozen", || thread_states(process).any(|state| state == 'T'));
    }
}

/// Whether any thread of a process still runs, and so holds its ports. Zombies do not count.
pub fn is_running(process: Pid) -> bool {
    thread_states(process).any(|state| !matches!(state, 'Z' | 'X'))
}

/// The letters that `ps` shows.
fn thread_states(process: Pid) -> impl Iterator<Item = char> {
    let threads = fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero()));
    threads.into_iter().flatten().flatten().filter_map(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).ok()?;
        stat.rsplit_once(") ")?.1.chars().next()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_frozen_when_the_signal_returns() {
        let mut process = Process::spawn(Command::new("sh").args(["-c", "while :; do :; done"]));
        for _ in 0..50 {
            process.signal(Signal::STOP);
            assert_eq!(String::from_iter(thread_states(process.id())), "T");
            process.signal(Signal::CONT);
        }
    }
}
