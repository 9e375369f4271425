//! Finds out how this node can mount, and starts keepers.

use super::{
    Context as _, Program, fusermount, keeper,
    messages::{self, Event, Request},
    namespaces,
    output::Outputs,
    ports::{Addresses, Port},
    version::find_executable,
};
use crate::{
    options::Options,
    placeholders::{expand, named_ports},
    view::View,
};
use fuser::{Session, SessionACL};
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    fs, io,
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::net::UnixStream,
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::process::{Child, Command};
use xxhash_rust::xxh3::xxh3_128;

/// How long a keeper may take to mount, which can include the end of its predecessor.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy)]
enum Mounting {
    Namespaces,
    Fusermount,
}

/// Starts the programs of one node.
#[derive(Clone)]
pub(crate) struct Launcher {
    directory: PathBuf,
    options: Options,
    named_ports: BTreeSet<String>,
    mounting: Mounting,
    pub(crate) outputs: Arc<Outputs>,
}

/// An operator's command, with the operator's standard input, output and error.
pub(crate) struct Tool {
    pub(crate) command: Vec<OsString>,
    pub(crate) stdio: [OwnedFd; 3],
}

/// A keeper that has mounted. It ends when its socket closes.
pub(super) struct Keeper {
    pub(super) process: Child,
    pub(super) socket: UnixStream,
    /// The launcher's.
    pub(super) directory: PathBuf,
    mount_point: PathBuf,
    /// As FUSE requests have it.
    pid: u32,
}

impl Launcher {
    /// Clears what a killed sidecar has left in its directory, and fails with the cause if this process could not
    /// mount. Blocks, and must be called inside a tokio runtime.
    pub(crate) fn open(directory: &Path, options: &Options) -> io::Result<Self> {
        let named_ports = named_ports(&options.command, &options.after_start).map_err(io::Error::other)?;
        for program in
            [&options.command, &options.after_start, options.ready_command()].into_iter().flat_map(<[_]>::first)
        {
            check_executable(program).context(format!("{program:?} cannot be started"))?;
        }
        fs::metadata("/dev/fuse")
            .context("--files needs FUSE: load the kernel module `fuse`, or give the container or unit /dev/fuse")?;
        let directory = directory.join("mounts");
        fs::create_dir_all(&directory).context(directory.display())?;
        let directory = directory.canonicalize()?;
        fusermount::clear_abandoned(&directory)?;

        // Decided once, so that `{dir}` is the same in each run.
        let mut launcher = Self {
            directory,
            options: options.clone(),
            named_ports,
            mounting: Mounting::Namespaces,
            outputs: Arc::default(),
        };
        let Err(cause) = launcher.mount("") else { return Ok(launcher) };
        // An overloaded machine is no reason for another `{dir}`.
        if cause.kind() == io::ErrorKind::TimedOut {
            return Err(cause);
        }
        if options.user.is_some() {
            return Err(cause).context("--user needs CAP_SYS_ADMIN and access to /dev/fuse");
        }
        launcher.mounting = Mounting::Fusermount;
        launcher.mount("").context(format!(
            "--files cannot mount: it needs access to /dev/fuse, and CAP_SYS_ADMIN, user namespaces or fusermount3. \
             With namespaces: {cause}. Without"
        ))?;
        tracing::warn!(%cause, "mounts use fusermount3 instead of namespaces, so {{dir}} depends on --data");
        Ok(launcher)
    }

    /// Mounts the view, and starts the program of this repository, or a tool in its place. It may not listen yet. Can be cancelled.
    pub(crate) async fn start(&self, path: &str, view: &View, tool: Option<Tool>) -> io::Result<Program> {
        let launcher = self.clone();
        let path = path.to_owned();
        let view = view.clone();
        tokio::task::spawn_blocking(move || launcher.start_blocking(&path, view, tool)).await?
    }

    fn start_blocking(&self, path: &str, view: View, tool: Option<Tool>) -> io::Result<Program> {
        let port = Port::reserve()?;
        let mut addresses = Addresses { main: port.address, named: BTreeMap::new() };
        let mut ports = vec![port];
        for name in self.named_ports.iter().filter_map(|placeholder| placeholder.strip_prefix("port:")) {
            let port = Port::reserve()?;
            addresses.named.insert(name.to_owned(), port.address);
            ports.push(port);
        }

        let (keeper, connection) = self.mount(path).context("the program's files cannot be mounted")?;
        let (uid, gid) = self.options.ids();
        view.exempt(keeper.pid);
        // The kernel decides who has access.
        let session =
            Session::from_fd(view.filesystem(uid, gid), connection, SessionACL::All, fuser::Config::default())?;

        let value =
            |name: &str| addresses.value(name).map_or_else(|| keeper.mount_point.clone().into(), OsString::from);
        let start = |command| Request::Start { command: expand(command, value), uid, gid };
        if let Some(Tool { command, stdio }) = tool {
            let only_dir = |name: &str| if name == "dir" { value(name) } else { format!("{{{name}}}").into() };
            messages::send(&keeper.socket, &Request::StartTool { command: expand(&command, only_dir), uid, gid })?;
            stdio.iter().try_for_each(|stream| messages::send_descriptor(&keeper.socket, stream.as_fd()))?;
        } else {
            messages::send(&keeper.socket, &start(&self.options.command))?;
        }
        let after_start = (!self.options.after_start.is_empty()).then(|| start(&self.options.after_start));
        Program::new(keeper, session, view, addresses, ports.into(), after_start)
    }

    /// Also returns the FUSE connection. No other process has it, so the kernel aborts the mount when this one dies.
    fn mount(&self, path: &str) -> io::Result<(Keeper, OwnedFd)> {
        let own = self.directory.join(format!("{:032x}", xxh3_128(path.as_bytes())));
        let (stage, argument, mount_point) = match self.mounting {
            Mounting::Namespaces => ("namespaces", &self.directory, namespaces::MOUNT_POINT.into()),
            Mounting::Fusermount => ("fusermount", &own, own.clone()),
        };
        let (socket, other_end) = UnixStream::pair()?;
        let process = {
            let mut command = Command::from(keeper::command(stage));
            quorate_sidecar::withhold_credentials(&mut command);
            let [output, errors] = self.outputs.capture(path)?;
            command.stdout(output).stderr(errors);
            // In a group of its own, so that the program outlives Ctrl-C until the sidecar has handed over.
            command.arg(argument).env("QUORATE_PATH", path).stdin(OwnedFd::from(other_end)).process_group(0).spawn()?
        };

        socket.set_read_timeout(Some(MOUNT_TIMEOUT))?;
        socket.set_write_timeout(Some(MOUNT_TIMEOUT))?;
        let name_timeout = |error: io::Error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                io::Error::new(io::ErrorKind::TimedOut, format!("a mount has taken more than {MOUNT_TIMEOUT:?}"))
            }
            _ => error,
        };
        let connection = messages::receive_descriptor(&socket).map_err(name_timeout)?;
        match messages::receive(&socket).map_err(name_timeout)? {
            Event::Ready(pid) => {
                Ok((Keeper { process, socket, directory: self.directory.clone(), mount_point, pid }, connection))
            }
            Event::Ended(cause) => Err(io::Error::other(cause)),
            Event::Flushed(_) | Event::Retired | Event::AfterStartSucceeded | Event::Exited => {
                Err(io::ErrorKind::InvalidData.into())
            }
        }
    }
}

/// A follower would otherwise find out in a failover.
fn check_executable(program: &OsStr) -> io::Result<()> {
    if program.to_string_lossy().contains("{dir}") {
        return Ok(());
    }
    find_executable(program).map(drop)
}
