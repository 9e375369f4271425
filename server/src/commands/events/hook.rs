//! `events --run`: runs a program for each change, at least once and in order.

use super::{
    program,
    watchdog::{Watchdog, end_group},
};
use crate::cli::{
    Exit, Trouble,
    client::{Client, RECONNECT_PAUSE, encoded, next_event},
    print::note,
};
use hyper::body::Bytes;
use rustix::{io::Errno, process::Pid};
use std::{
    io::{ErrorKind, Write},
    path::Path,
    process::Stdio,
    time::Duration,
};
use tokio::{
    io::AsyncWriteExt,
    process::{Child, Command},
    signal::unix::{SignalKind, signal},
    time::{sleep, timeout},
};

/// Time after which a program that still runs is ended and run again.
const RUN_MAX: Duration = Duration::from_secs(300);
/// The backoff after the hook has failed.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Errors of a start that may pass: the program is being replaced, or the machine is short of something.
const TRANSIENT: [Errno; 5] = [Errno::TXTBSY, Errno::AGAIN, Errno::NOMEM, Errno::MFILE, Errno::NFILE];

/// Runs the program until it is interrupted. The file has the position after the last change that it took.
pub(super) async fn run(program: &Path, position: &Path, client: &Client) -> Result<Exit, Trouble> {
    let named = |error| file_error(position, &error);
    let busy = || Trouble::new(Exit::Usage, format!("{}: another `quorate events --run` uses it", position.display()));
    // Held until the end of this process.
    let lock = std::fs::File::create(beside(position, ".lock")).map_err(named)?;
    lock.try_lock().map_err(|_| busy())?;
    program::check(program).map_err(|text| Trouble::new(Exit::Usage, text))?;
    let watchdog = Watchdog::start(std::fs::File::create(beside(position, ".running")).map_err(named)?).await;
    let mut hook = Hook { program, watchdog: watchdog.map_err(no_watchdog)?, running: None };
    let listen = |kind| signal(kind).map_err(|error| Trouble::new(Exit::Wrong, error.to_string()));
    let (mut terminate, mut interrupt) = (listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?);
    let ended = tokio::select! {
        ended = follow(&mut hook, position, client) => ended,
        _ = terminate.recv() => Ok(Exit::Well),
        _ = interrupt.recv() => Ok(Exit::Well),
    };
    hook.end().await;
    ended
}

fn file_error(position: &Path, error: &std::io::Error) -> Trouble {
    Trouble::new(Exit::Usage, format!("{}: {error}", position.display()))
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn no_watchdog(error: std::io::Error) -> Trouble {
    Trouble::new(Exit::Wrong, format!("the process that ends the program together with this command failed: {error}"))
}

fn beside(position: &Path, suffix: &str) -> std::ffi::OsString {
    let mut name = position.as_os_str().to_owned();
    name.push(suffix);
    name
}

async fn follow(hook: &mut Hook<'_>, position: &Path, client: &Client) -> Result<Exit, Trouble> {
    let named = |error| file_error(position, &error);
    let mut after = match std::fs::read_to_string(position) {
        Ok(stored) => stored.trim().to_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => "now".to_owned(),
        Err(error) => return Err(named(error)),
    };
    // Fails now and not after the first change.
    store(position, &after).map_err(named)?;
    loop {
        let path = format!("changes?after={}", encoded(&after));
        let mut body = match client.open("GET", &path, Bytes::new(), "").await {
            Ok(response) => response.into_body(),
            Err(trouble) if trouble.retryable => {
                note(&trouble.text);
                sleep(RECONNECT_PAUSE).await;
                continue;
            }
            Err(trouble) => return Err(trouble),
        };
        let mut text = Vec::new();
        loop {
            match next_event(&mut body, &mut text).await {
                Ok(event) => {
                    let field = |name: &str| event.lines().find_map(|line| line.strip_prefix(name));
                    let (Some(id), Some(data)) = (field("id: "), field("data: ")) else { continue };
                    // A first event only says where the stream begins.
                    if after != "now" || !data.contains("\"missed\"") {
                        hook.deliver(data).await?;
                    }
                    id.clone_into(&mut after);
                    store(position, &after).map_err(named)?;
                }
                Err(trouble) => {
                    note(&trouble.text);
                    break;
                }
            }
        }
        sleep(RECONNECT_PAUSE).await;
    }
}

/// Stores the position so that a crash leaves the old one or the new one.
fn store(position: &Path, after: &str) -> std::io::Result<()> {
    let name = beside(position, ".new");
    let mut file = std::fs::File::create(&name)?;
    file.write_all(after.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&name, position)
}

/// The program, which runs once at a time.
struct Hook<'a> {
    program: &'a Path,
    watchdog: Watchdog,
    /// The current run, and its process group.
    running: Option<(Child, Pid)>,
}

impl Hook<'_> {
    /// Runs the program with this change on its standard input until it succeeds.
    async fn deliver(&mut self, change: &str) -> Result<(), Trouble> {
        let mut pause = BACKOFF_MIN;
        loop {
            let why = match timeout(RUN_MAX, self.attempt(change)).await {
                Ok(attempt) => attempt?.err(),
                Err(_) => Some(format!("it was ended after {} s", RUN_MAX.as_secs())),
            };
            let Some(why) = why else {
                // What a successful run leaves in the background, such as a service that it started, goes on.
                self.running = None;
                self.end().await;
                return Ok(());
            };
            self.end().await;
            note(&format!("{} failed and is run again in {} s: {why}", self.program.display(), pause.as_secs()));
            sleep(pause).await;
            pause = (pause * 2).min(BACKOFF_MAX);
        }
    }

    /// Runs the program once. The inner error says why the run failed.
    async fn attempt(&mut self, change: &str) -> Result<Result<(), String>, Trouble> {
        let mut child = match Command::new(self.program).process_group(0).stdin(Stdio::piped()).spawn() {
            Ok(child) => child,
            Err(error) if Errno::from_io_error(&error).is_some_and(|errno| TRANSIENT.contains(&errno)) => {
                return Ok(Err(error.to_string()));
            }
            Err(error) => {
                let why = program::check(self.program).err();
                let text = why.unwrap_or_else(|| format!("{} cannot be run: {error}", self.program.display()));
                return Err(Trouble::new(Exit::Usage, text));
            }
        };
        let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let (Some(group), Some(mut input)) = (group, child.stdin.take()) else {
            return Ok(Err("it has no process".to_owned()));
        };
        let (child, _) = self.running.insert((child, group));
        self.watchdog.watch(Some(group)).map_err(no_watchdog)?;
        // A program that does not read its input may succeed all the same.
        let _ = input.write_all(format!("{change}\n").as_bytes()).await;
        drop(input);
        Ok(match child.wait().await {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(status.to_string()),
            Err(error) => Err(error.to_string()),
        })
    }

    /// Ends what is left of the current run.
    async fn end(&mut self) {
        if let Some((child, group)) = &mut self.running {
            end_group(*group, || drop(child.try_wait())).await;
        }
        self.running = None;
        // A service manager may have ended the watchdog first. The next run notices that it is gone.
        let _ = self.watchdog.watch(None);
    }
}
