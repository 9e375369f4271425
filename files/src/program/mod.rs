//! The program's processes, their mount, and the flush of their mappings.
//!
//! Each run has a keeper: a process that mounts, starts the program, and flushes. The sidecar only serves the FUSE connection. If it accessed
//! the mount itself, a thread could wait for its own process, which not even SIGKILL would end.

mod exit;
pub(crate) mod flush;
mod fusermount;
mod keeper;
mod launcher;
pub(crate) mod messages;
mod namespaces;
mod output;
mod ports;
mod probe_command;
mod version;

pub use keeper::run_keeper;
pub(crate) use launcher::{Launcher, Tool};
pub(crate) use output::Outputs;
pub(crate) use ports::Addresses;
pub(crate) use probe_command::ProbeCommand;
pub(crate) use version::Versions;

use crate::view::View;
use launcher::Keeper;
use messages::{Event, Request};
use ports::Port;
use rustix::process::{Pid, Signal, kill_process_group};
use std::{
    fmt::Display,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncWriteExt as _, BufReader},
    net::UnixStream,
    process::Child,
    sync::{mpsc, oneshot, watch},
    time::{sleep, timeout},
};

/// A flush can wait for several forced cuts.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);
const RETIRE_INTERVAL: Duration = Duration::from_millis(250);
/// How long the program's processes may take to end after SIGKILL.
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// The keeper and the mount also end when the program does. The keeper's last event, which has that cause, gets this time to arrive.
const CAUSE_WAIT: Duration = Duration::from_millis(100);
const KEEPER_ENDED: &str = "the program's keeper process has ended";
/// Further requests to the keeper wait.
const REQUESTS_MAX: usize = 8;

/// One start of the program. Dropping it closes the view, kills its processes and ends the mount, without waiting. Its methods can run
/// concurrently.
pub(crate) struct Program {
    addresses: Addresses,
    /// Reserved until the gate can no longer connect and the processes have ended.
    _ports: Arc<[Port]>,
    view: View,
    after_start: Option<Request>,
    requests: mpsc::Sender<Request>,
    next_flush: AtomicU64,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    /// The highest number of a finished flush.
    flushed: u64,
    /// The number of batches of files that were retired.
    retired: u64,
    has_after_start_succeeded: bool,
    has_exited: bool,
    /// The first cause.
    ended: Option<String>,
    is_cleaned_up: bool,
}

impl Program {
    fn new(
        Keeper { mut process, socket, directory, .. }: Keeper,
        session: fuser::Session<impl fuser::Filesystem>,
        view: View,
        addresses: Addresses,
        ports: Arc<[Port]>,
        after_start: Option<Request>,
    ) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let socket = UnixStream::from_std(socket)?;
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let state = watch::Sender::new(State::default());
        let program = Self {
            addresses,
            _ports: Arc::clone(&ports),
            view: view.clone(),
            after_start,
            requests,
            next_flush: AtomicU64::new(1),
            state: state.clone(),
        };

        let (unmounted, until_unmounted) = oneshot::channel();
        std::thread::Builder::new().name("view".to_owned()).spawn(move || unmounted.send(session.run()))?;
        tokio::spawn(async move {
            let cause = tokio::select! {
                biased;
                cause = exchange(socket, queue, &state) => cause.unwrap_or_else(|_| KEEPER_ENDED.to_owned()),
                cause = until_broken(&mut process, until_unmounted) => cause,
            };
            state.send_modify(|state| state.ended = Some(cause));
            // A process that waits for the view cannot be killed.
            view.close();
            if !wait_for_keeper(process).await {
                _ = tokio::task::spawn_blocking(move || fusermount::clear_abandoned(&directory)).await;
            }
            drop(ports);
            state.send_modify(|state| state.is_cleaned_up = true);
        });
        Ok(program)
    }

    /// No other run has them while this value lives.
    pub(crate) fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Runs `--after-start`, if there is one. Its failure ends the program.
    pub(crate) async fn after_start(&self) -> io::Result<()> {
        let Some(request) = self.after_start.clone() else { return Ok(()) };
        self.request(request, |state| state.has_after_start_succeeded).await
    }

    /// Sends SIGTERM, and returns when all its processes have ended.
    pub(crate) async fn terminate(&self) -> io::Result<()> {
        self.request(Request::Terminate, |state| state.has_exited).await
    }

    /// For a tool: returns when it has succeeded, and all its processes have ended.
    pub(crate) async fn until_exited(&self) {
        _ = self.state.subscribe().wait_for(|state| state.has_exited).await;
    }

    /// Returns when the view has all that the program wrote to shared mappings before this call (rule 15).
    pub(crate) async fn flush(&self) -> io::Result<()> {
        // The number is taken before the list, so a flush with a higher number covers this one.
        let number = self.next_flush.fetch_add(1, Ordering::SeqCst);
        let request = Request::Flush { number, files: self.view.writable(), has_writers: self.view.has_writers() };
        self.request_flush(request, |state| state.flushed >= number).await
    }

    /// Keeps flushes short, by taking idle files out of them. Returns only after a failure.
    pub(crate) async fn retire_idle_files(&self) -> io::Error {
        loop {
            let files = self.view.begin_retiring(Instant::now());
            if files.is_empty() {
                sleep(RETIRE_INTERVAL).await;
                continue;
            }
            let before = self.state.borrow().retired;
            if let Err(error) = self.request_flush(Request::Retire(files), |state| state.retired > before).await {
                return error;
            }
        }
    }

    async fn request_flush(&self, request: Request, is_done: impl Fn(&State) -> bool) -> io::Result<()> {
        let flushed = timeout(FLUSH_TIMEOUT, self.request(request, is_done)).await;
        flushed
            .map_err(|_| io::Error::other(format!("the program's files were not flushed within {FLUSH_TIMEOUT:?}")))?
    }

    async fn request(&self, request: Request, is_done: impl Fn(&State) -> bool) -> io::Result<()> {
        // If the queue is closed, the state gets the cause.
        _ = self.requests.send(request).await;
        _ = self.state.subscribe().wait_for(|state| state.ended.is_some() || is_done(state)).await;
        self.state.borrow().ended.clone().map_or(Ok(()), |cause| Err(io::Error::other(cause)))
    }

    /// Returns the cause, as a sentence for operators, when the program or its mount has ended.
    pub(crate) async fn until_ended(&self) -> String {
        _ = self.state.subscribe().wait_for(|state| state.ended.is_some()).await;
        self.state.borrow().ended.clone().unwrap_or_default()
    }

    /// Kills all its processes, and waits for their end, up to a deadline.
    pub(crate) async fn kill(self) {
        let mut state = self.state.subscribe();
        drop(self);
        _ = timeout(2 * END_TIMEOUT, state.wait_for(|state| state.is_cleaned_up)).await;
    }
}

/// Passes requests and events on, and returns why the run has ended.
async fn exchange(
    mut socket: UnixStream,
    mut requests: mpsc::Receiver<Request>,
    state: &watch::Sender<State>,
) -> io::Result<String> {
    let (events, mut writer) = socket.split();
    let send = async {
        while let Some(request) = requests.recv().await {
            // After another error than a timeout, the events have the cause.
            _ = timeout(FLUSH_TIMEOUT, writer.write_all(&messages::encode(&request)?)).await?;
        }
        Ok("the program was stopped".to_owned())
    };
    let receive = async {
        let mut events = BufReader::new(events);
        loop {
            match messages::next_event(&mut events).await? {
                Event::Flushed(number) => state.send_modify(|state| state.flushed = state.flushed.max(number)),
                Event::Retired => state.send_modify(|state| state.retired += 1),
                Event::AfterStartSucceeded => state.send_modify(|state| state.has_after_start_succeeded = true),
                Event::Exited => state.send_modify(|state| state.has_exited = true),
                Event::Ended(cause) => return Ok(cause),
                Event::Ready(_) => {}
            }
        }
    };
    tokio::select! {
        cause = send => cause,
        cause = receive => cause,
    }
}

async fn until_broken(keeper: &mut Child, unmounted: oneshot::Receiver<io::Result<()>>) -> String {
    let cause = tokio::select! {
        _ = keeper.wait() => KEEPER_ENDED.to_owned(),
        served = unmounted => match served {
            Ok(Err(error)) => format!("the program's mount has failed: {error}"),
            _ => "the program's mount was aborted or unmounted".to_owned(),
        },
    };
    sleep(CAUSE_WAIT).await;
    cause
}

/// Its socket must be closed. Returns whether it has cleaned up.
async fn wait_for_keeper(mut keeper: Child) -> bool {
    if let Some(group) = keeper.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
        // It may be frozen.
        _ = kill_process_group(group, Signal::CONT);
        if timeout(END_TIMEOUT, keeper.wait()).await.is_err() {
            tracing::warn!("the program's processes have not ended within {END_TIMEOUT:?} after SIGKILL");
            _ = kill_process_group(group, Signal::KILL);
        }
    }
    keeper.wait().await.is_ok_and(|status| status.success())
}

/// Puts what has failed before an error's text.
trait Context<T> {
    fn context(self, what: impl Display) -> io::Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, what: impl Display) -> io::Result<T> {
        self.map_err(|error| io::Error::other(format!("{what}: {}", error.into())))
    }
}
