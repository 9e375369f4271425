//! One run of a repository's program, from the write that opens it to the end of its processes (rules 3 and 12).
//!
//! | file | job |
//! |---|---|
//! | `leads` | which repositories this node leads; starts their runs, one after the other |
//! | `driver`, `ticket` | the gate's I/O; the side of the calls |
//! | `cuts` | submits cuts to the engine |
//! | `plans` | gives way to a planned change, or to an operator's tool |
//! | `probe` | whether the program is ready, and whether it hangs |

mod cuts;
mod driver;
mod leads;
mod plans;
mod probe;
#[cfg(test)]
mod tests;
mod ticket;

pub(crate) use leads::Leads;
pub use plans::ToolFailure;
pub(crate) use plans::handover_max;
pub(crate) use ticket::{Run, Ticket};

use crate::{
    gate::Input,
    image::{Images, Reader},
    options::{Fsync, Options},
    program::{Launcher, Program, Tool, Versions},
    view::{Loss, View},
};
use cuts::Cuts;
use driver::Driver;
use futures_util::stream::FuturesUnordered;
use plans::Plans;
use probe::Probe;
use quorate::rules::epoch::Epoch;
use quorate_sidecar::{
    Error, connect,
    front::Primary,
    protocol::{Claim, Refusal},
};
use std::{collections::HashMap, convert::Infallible, io, sync::Arc, time::Duration};
use ticket::{Event, Phase};
use tokio::{
    sync::{Semaphore, watch},
    time::timeout,
};

/// How long a takeover may take, and the opening of a run. The next call or wake-up tries again.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of programs on a node.
const PROGRAMS_MAX: usize = 256;

/// Why a run has ended, or has not begun.
#[derive(Debug, Clone, thiserror::Error)]
enum End {
    #[error("the primary has changed")]
    Fenced(Claim),
    #[error("the node is no longer the primary, or takes over again")]
    Interrupted,
    #[error("too few replicas have confirmed the program's files in time")]
    Unconfirmed,
    #[error("no write quorum confirms the node as primary")]
    NoQuorum,
    #[error("the repository's files were replaced, or are damaged on this node")]
    Replaced,
    #[error(transparent)]
    Lost(Loss),
    #[error("the sidecar stops")]
    Stopped,
    #[error("the program was stopped as planned")]
    Planned,
    /// The program has ended, or hangs.
    #[error("{0}")]
    Crashed(String),
    /// This node cannot run it.
    #[error("{0}")]
    Failed(String),
}

impl From<Error> for End {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(Refusal::Fenced(claim)) => Self::Fenced(claim),
            Error::Refused(_) => Self::Interrupted,
            Error::Unconfirmed => Self::Unconfirmed,
            error => Self::Failed(error.to_string()),
        }
    }
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    quorate::elsewhere(work).await?
}

/// What a run is for.
enum Job<'a> {
    /// The function is called when the program serves.
    Program(&'a Plans, &'a mut (dyn FnMut(Arc<Run>) + Send)),
    Tool(Tool),
}

/// What the runs of a node share.
pub(crate) struct Runner {
    options: Options,
    images: Arc<Images>,
    launcher: Launcher,
    versions: Arc<Versions>,
    programs: Semaphore,
}

impl Runner {
    pub(crate) fn new(options: Options, images: Arc<Images>, launcher: Launcher, versions: Arc<Versions>) -> Self {
        Self { options, images, launcher, versions, programs: Semaphore::new(PROGRAMS_MAX) }
    }

    /// Returns after its processes have ended, so end it by `revoked`. Sets `has_cut` if it may have changed the replicated files.
    async fn run(
        &self,
        primary: watch::Receiver<Primary>,
        revoked: impl Future<Output = End>,
        job: Job<'_>,
        has_cut: &mut bool,
    ) -> Result<Infallible, End> {
        let epoch = primary.borrow().claim().epoch;
        let (serving, tool) = match job {
            Job::Program(plans, on_ready) => (Some((plans, on_ready)), None),
            Job::Tool(tool) => (None, Some(tool)),
        };
        let too_many = |_| End::Failed(format!("the node runs {PROGRAMS_MAX} programs, and no more are allowed"));
        let _permit = self.programs.try_acquire().map_err(too_many)?;
        let mut revoked = std::pin::pin!(revoked);
        let (cuts, image, view, program) = tokio::select! {
            biased;
            end = &mut revoked => return Err(end),
            started = self.start(primary, tool) => started?,
        };

        let address = format!("tcp://{}", program.addresses().main).parse().map_err(io::Error::other)?;
        let (run, events) = Run::new(connect(address).map_err(io::Error::other)?, program.addresses().clone(), image);
        let mut driver = Driver {
            cuts,
            image: &run.image,
            view: &view,
            program: &program,
            events,
            waiting: HashMap::new(),
            work: FuturesUnordered::new(),
        };
        let work = async {
            let Some((plans, on_ready)) = serving else {
                program.until_exited().await;
                return plans::stop(&run, &program, None).await;
            };
            tokio::select! {
                started = self.until_ready(&run, &program, epoch) => started?,
                () = plans.until_tool() => return Ok(()),
            }
            on_ready(Arc::clone(&run));
            tokio::select! {
                end = self.until_hanging(&run, &view) => Err(end),
                () = plans.until_stop(&run, &self.options) => Ok(()),
            }?;
            plans::stop(&run, &program, self.options.stop_timeout).await
        };
        let end = tokio::select! {
            biased;
            end = revoked => end,
            () = run.image.until_expired() => End::Replaced,
            why = program.until_ended() => End::Crashed(why),
            error = program.retire_idle_files() => End::Crashed(error.to_string()),
            ended = work => ended.err().unwrap_or(End::Planned),
            Err(end) = driver.drive(self.options.settle) => end,
        };
        let end = match (end, view.last_refusal()) {
            (End::Crashed(why), Some(refusal)) => End::Crashed(format!("{why}. Before that, {refusal}")),
            (end, _) => end,
        };

        _ = run.end.set(end.clone());
        *has_cut = driver.cuts.has_cut();
        drop(driver);
        program.kill().await;
        Err(end)
    }

    async fn start(
        &self,
        primary: watch::Receiver<Primary>,
        tool: Option<Tool>,
    ) -> Result<(Cuts, Reader, View, Program), End> {
        let path = Arc::clone(primary.borrow().path());
        let cuts = timeout(OPEN_TIMEOUT, Cuts::open(primary)).await.map_err(|_| End::NoQuorum)??;
        let open_view = {
            let images = Arc::clone(&self.images);
            let path = Arc::clone(&path);
            let run = cuts.run;
            // A tool acts on no other system, and its changes count only as a whole.
            let fsync = if tool.is_some() { Fsync::Defer } else { self.options.fsync };
            move || images.reader(&path, run).and_then(|image| Ok((View::open(image.clone(), fsync)?, image)))
        };
        let (view, image) = blocking(open_view).await?;
        let program = self.launcher.start(&path, &view, tool).await?;
        Ok((cuts, image, view, program))
    }

    async fn until_ready(&self, run: &Run, program: &Program, epoch: Epoch) -> Result<(), End> {
        let versions = Arc::clone(&self.versions);
        let version = tokio::task::spawn_blocking(move || (versions.installed(), versions));
        let start_timeout = self.options.start_timeout;
        let mut obstacle = String::new();
        let started = async {
            Probe::of(run, &self.options).until_ready(run.addresses.main, &mut obstacle).await;
            obstacle = "--after-start has not ended".to_owned();
            program.after_start().await
        };
        let Ok(started) = timeout(start_timeout, started).await else {
            let why = format!("the program has not started within {start_timeout:?}: {obstacle}; see --start-timeout");
            return Err(End::Failed(why));
        };
        started?;
        _ = run.events.send(Event::Input(Input::Ready));
        run.phase.send_replace(Phase::Serving);
        // No call waits for a large executable to be read.
        tokio::spawn(async move {
            if let Ok((version, versions)) = version.await {
                _ = quorate::elsewhere(move || versions.record_served(version, epoch)).await;
            }
        });
        Ok(())
    }

    async fn until_hanging(&self, run: &Run, view: &View) -> End {
        let hang_timeout = self.options.hang_timeout;
        let is_excused = || view.take_has_waited() || run.last_response.is_within(hang_timeout / 2);
        Probe::of(run, &self.options).until_silent(hang_timeout, is_excused).await;
        End::Crashed(format!("the program has not responded for {hang_timeout:?}; see --hang-timeout"))
    }
}
