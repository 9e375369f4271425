//! The processes between a sidecar and its program. Each is this binary, with the socket to the sidecar as its standard input.
//!
//! | stage | job |
//! |---|---|
//! | `namespaces` or `fusermount` | creates the PID namespace or the mount, and waits for the next stage |
//! | `keep` | starts and reaps processes, and flushes. When the socket closes, it ends with all its descendants |
//! | `exec` | gives up privileges, and becomes the program or `--after-start` |
//! | `tool` | the same for an operator's tool, whose standard input is the operator's, and for `--ready` |

use super::{
    Context as _,
    exit::ExitWatch,
    flush::Flusher,
    fusermount::{self, Mount},
    messages::{self, Event, Request},
    namespaces,
};
use rustix::{
    io::Errno,
    process::{self, Gid, Pid, Resource, Rlimit, Signal, Uid, WaitOptions, getpid},
    thread::{self, CapabilitySet},
};
use std::{
    env,
    ffi::{OsStr, OsString},
    io::{self, Write as _},
    net::Shutdown,
    os::{
        fd::AsFd as _,
        unix::{
            net::UnixStream,
            process::{CommandExt as _, ExitStatusExt as _},
        },
    },
    path::Path,
    process::{Command, ExitCode, ExitStatus, Stdio},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// The `argv[0]` of all stages.
const NAME: &str = "quorate-keeper";
/// The exit code of shells for that.
const NOT_STARTED: u8 = 127;
/// How long the processes of a tool may outlive it.
const LEFTOVERS_MAX: Duration = Duration::from_secs(5);

/// What a program of root keeps: enough to use its files and to change its user.
const KEPT_CAPABILITIES: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::KILL)
    .union(CapabilitySet::SETUID)
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::NET_BIND_SERVICE)
    .union(CapabilitySet::IPC_LOCK);

pub(super) fn command(stage: &str) -> Command {
    // Unlike the binary's path, the link outlives an upgrade of the package.
    let mut command = Command::new("/proc/self/exe");
    command.arg0(NAME).arg(stage);
    command
}

/// Does the work of a process that a sidecar has started for its program, or returns `None` in any other process. A binary that opens such a
/// sidecar must call this first, before it has threads.
#[must_use]
pub fn run_keeper() -> Option<ExitCode> {
    env::args_os().next().filter(|name| name == NAME)?;
    _ = thread::set_name(c"quorate-keeper");
    let arguments: Vec<OsString> = env::args_os().skip(1).collect();
    if let [stage, uid, gid, tool, arguments @ ..] = &arguments[..]
        && stage == "tool"
    {
        let error =
            drop_privileges(uid, gid).map_or_else(|error| error, |()| Command::new(tool).args(arguments).exec());
        _ = writeln!(io::stderr(), "quorate: {tool:?} cannot be started: {error}");
        return Some(ExitCode::from(NOT_STARTED));
    }
    let ended = io::stdin().as_fd().try_clone_to_owned().map(UnixStream::from).and_then(|socket| {
        run_stage(&socket, &arguments).inspect_err(|error| _ = (&socket).write_all(error.to_string().as_bytes()))
    });
    Some(if ended.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn run_stage(socket: &UnixStream, arguments: &[OsString]) -> io::Result<()> {
    match arguments {
        [stage, directory] if stage == "namespaces" => {
            namespaces::prepare()?;
            command("keep").arg(directory).status()?;
        }
        [stage, mount_point] if stage == "fusermount" => {
            process::set_child_subreaper(Some(getpid()))?;
            let _mount = Mount::new(mount_point.as_ref())?;
            command("keep").arg(mount_point).env(fusermount::MARKER, mount_point).status()?;
        }
        [stage, directory] if stage == "keep" && getpid().is_init() => {
            messages::send_descriptor(socket, namespaces::mount(directory.as_ref())?.as_fd())?;
            report(socket, keep(socket, namespaces::MOUNT_POINT.as_ref()));
        }
        [stage, mount_point] if stage == "keep" => {
            process::set_child_subreaper(Some(getpid()))?;
            report(socket, keep(socket, mount_point.as_ref()));
            fusermount::kill_descendants();
        }
        [stage, uid, gid, program, arguments @ ..] if stage == "exec" => {
            let failure = drop_privileges(uid, gid)
                .and_then(|()| Err(Command::new(program).args(arguments).stdin(Stdio::null()).exec()));
            report(socket, failure.context(format!("{program:?} cannot be started")));
        }
        _ => return Err(io::ErrorKind::InvalidInput.into()),
    }
    Ok(())
}

/// Ends the run. The sidecar gets only the first cause, and no flush succeeds after it.
fn report(socket: &UnixStream, outcome: io::Result<()>) {
    if let Err(cause) = outcome {
        _ = messages::send(socket, &Event::Ended(cause.to_string()));
    }
    _ = socket.shutdown(Shutdown::Both);
}

/// What the end of the first child means.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Expected {
    #[default]
    Serving,
    Stop,
    ToolSuccess,
}

#[derive(Default)]
struct Children {
    /// The program or the tool, and `--after-start` while that runs.
    started: Vec<Pid>,
    expected: Expected,
}

fn lock(children: &Mutex<Children>) -> MutexGuard<'_, Children> {
    children.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs on the main thread, whose id the view exempts.
fn keep(socket: &UnixStream, mount_point: &Path) -> io::Result<()> {
    let mut flusher = Flusher::new(mount_point)?;
    let children = Arc::<Mutex<Children>>::default();
    let mut program = ExitWatch::default();
    messages::send(socket, &Event::Ready(std::process::id()))?;
    loop {
        match messages::receive(socket)? {
            // The reaper reports the end of the run instead.
            Request::Flush { .. } if program.has_exited() => {}
            Request::Flush { number, files, has_writers } => {
                flusher.flush(&files, has_writers).context("the program's files cannot be flushed")?;
                messages::send(socket, &Event::Flushed(number))?;
            }
            Request::Retire(files) => {
                flusher.retire(&files).context("the program's idle files cannot be flushed")?;
                messages::send(socket, &Event::Retired)?;
            }
            Request::Start { command: words, uid, gid } => {
                start(socket, &children, command("exec").args([uid, gid].map(|id| id.to_string())).args(words))?;
                program = lock(&children).started.first().copied().map(ExitWatch::of).unwrap_or_default();
            }
            Request::StartTool { command: words, uid, gid } => {
                let [input, output, errors] = messages::receive_stdio(socket)?;
                let mut tool = command("tool");
                tool.args([uid, gid].map(|id| id.to_string())).args(words).current_dir(mount_point);
                lock(&children).expected = Expected::ToolSuccess;
                start(socket, &children, tool.stdin(input).stdout(output).stderr(errors))?;
            }
            Request::Terminate => {
                program = ExitWatch::default();
                let mut children = lock(&children);
                children.expected = Expected::Stop;
                // The whole group, because a wrapper script may not pass it on.
                let signalled = children.started.first().map(|group| process::kill_process_group(*group, Signal::TERM));
                signalled.transpose().context("the program cannot get SIGTERM; with --user that needs CAP_KILL")?;
            }
        }
    }
}

fn start(socket: &UnixStream, children: &Arc<Mutex<Children>>, command: &mut Command) -> io::Result<()> {
    // Locked first, so that the reaper knows a child that ends at once.
    let started = &mut lock(children).started;
    started.push(Pid::from_child(&command.process_group(0).spawn()?));
    if started.len() == 1 {
        // For flushes. Only now, so that the program has the limit that the operator has set.
        let maximum = process::getrlimit(Resource::Nofile).maximum;
        _ = process::setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });

        let socket = socket.try_clone()?;
        let children = Arc::clone(children);
        std::thread::Builder::new().spawn(move || {
            if let Err(cause) = reap(&socket, &children) {
                report(&socket, Err(cause));
            }
        })?;
    }
    Ok(())
}

/// Reaps orphans too, until all processes have ended as expected. After an error the run must end.
fn reap(socket: &UnixStream, children: &Arc<Mutex<Children>>) -> io::Result<()> {
    loop {
        let (child, status) = match process::wait(WaitOptions::empty()) {
            Ok(Some((child, status))) => (child, ExitStatus::from_raw(status.as_raw())),
            Ok(None) => continue,
            Err(Errno::CHILD) => {
                lock(children).expected = Expected::Stop;
                return messages::send(socket, &Event::Exited);
            }
            Err(error) => return Err(error.into()),
        };
        let Children { started, expected } = &mut *lock(children);
        let cause = match (started.iter().position(|known| *known == child), *expected) {
            (None, _) | (_, Expected::Stop) => continue,
            (Some(0), Expected::ToolSuccess) if status.success() => {
                fail_after_leftovers(socket.try_clone()?, Arc::clone(children))?;
                continue;
            }
            (Some(0), Expected::ToolSuccess) => format!("the tool has ended with {status}"),
            (Some(0), _) if status.success() => {
                format!("the program has ended with {status}; it must stay in the foreground")
            }
            (Some(0), _) => format!("the program has ended with {status}"),
            (Some(_), _) if status.success() => {
                started.pop();
                messages::send(socket, &Event::AfterStartSucceeded)?;
                continue;
            }
            (Some(_), _) => format!("--after-start has ended with {status}"),
        };
        return Err(io::Error::other(cause));
    }
}

/// Killing what a tool has left could replicate half of its work, and waiting for it keeps the program stopped.
fn fail_after_leftovers(socket: UnixStream, children: Arc<Mutex<Children>>) -> io::Result<()> {
    let watch = move || {
        std::thread::sleep(LEFTOVERS_MAX);
        if lock(&children).expected == Expected::ToolSuccess {
            let why = format!("the tool has left processes that still run after {LEFTOVERS_MAX:?}");
            report(&socket, Err(io::Error::other(why)));
        }
    };
    std::thread::Builder::new().spawn(watch).map(drop)
}

fn drop_privileges(uid: &OsStr, gid: &OsStr) -> io::Result<()> {
    let parse = |id: &OsStr| id.to_string_lossy().parse().map_err(io::Error::other);
    let uid = Uid::from_raw(parse(uid)?);
    let gid = Gid::from_raw(parse(gid)?);
    if uid != process::geteuid() || gid != process::getegid() {
        thread::set_thread_groups(&[])
            .and_then(|()| thread::set_thread_gid(gid))
            .and_then(|()| thread::set_thread_uid(uid))
            .context("--user needs CAP_SETUID and CAP_SETGID")?;
    }

    let mut sets = thread::capabilities(None)?;
    sets.effective &= KEPT_CAPABILITIES;
    sets.permitted &= KEPT_CAPABILITIES;
    sets.inheritable &= CapabilitySet::NET_BIND_SERVICE | CapabilitySet::IPC_LOCK;
    thread::set_capabilities(None, sets)?;
    // Otherwise root would get its capabilities back with `exec`, and others could mount by `fusermount3`.
    thread::set_no_new_privs(true)?;
    Ok(process::set_parent_process_death_signal(Some(Signal::KILL))?)
}
