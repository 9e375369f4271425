//! The file system that the program sees: the image, plus the unconfirmed operations in memory.
//!
//! | module | job |
//! |---|---|
//! | this one | hands operations to cuts, and parks the requests that wait for a confirmation |
//! | `fuse`, `reply` | the kernel's requests and their replies |
//! | `gaps` | the requests that the kernel has dropped |
//! | `files`, `listing` | what system calls do to files and directories |
//! | `changes` | the net effect of the operations between two cuts |
//! | `writable`, `eviction` | the files that need a flush, and how idle ones leave that list |

mod changes;
mod eviction;
mod files;
mod fuse;
mod gaps;
mod listing;
mod reply;
#[cfg(test)]
#[cfg(feature = "mount-tests")]
mod tests;
mod writable;

use self::{
    files::{Files, Result},
    gaps::{Gaps, Numbering},
};
use crate::{
    image::Reader,
    options::Fsync,
    tree::{Ino, Operation},
};
use fuser::{Errno, ReplyEmpty, Request};
use std::{
    collections::VecDeque,
    io, mem,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::timeout};

pub(crate) use eviction::EVICT;
pub(crate) use fuse::alias;

/// From this weight of unconfirmed operations on, changes wait (rule 11). The last one before can exceed it by 1 MiB.
const UNCONFIRMED_BYTES_MAX: usize = 64 << 20;
/// How long a gap in the kernel's requests may wait for the [fallback](Numbering::Fallback) that explains it.
const GAP_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) use crate::gate::Pending;

/// No method but `open` waits for a disk or for the program.
#[derive(Clone)]
pub(crate) struct View {
    image: Reader,
    fsync: Fsync,
    state: Arc<Mutex<State>>,
}

/// The queues are bounded by the program's threads and the kernel's limit of background requests.
struct State {
    files: Files,
    /// Notifies when the last gap closes.
    gaps: watch::Sender<Gaps>,
    is_closed: bool,
    /// Whether a confirmation has let a request go on since [`View::take_has_waited`].
    has_waited: bool,
    exempt: Option<u32>,
    eviction: Option<eviction::Eviction>,
    /// Whether a write has met an eviction.
    has_lost_page: bool,
    pending: watch::Sender<Pending>,
    parked: VecDeque<Parked>,
    /// The calls of `fsync` that wait for the cut in flight.
    taken_syncs: Vec<ReplyEmpty>,
    /// The calls of `fsync` that wait for the next cut.
    pending_syncs: Vec<ReplyEmpty>,
}

/// A change that waits for room, and has had no effect yet.
type Parked = Box<dyn FnOnce(&mut State) + Send>;

/// Why the view may lack something that the program has written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Loss {
    #[error("the kernel has dropped a file operation of the program, as it does if the calling process is killed")]
    DroppedRequest,
    #[error("the program has written to an idle file while the kernel dropped its cached pages")]
    EvictedPage,
}

impl View {
    /// Blocks.
    pub(crate) fn open(image: Reader, fsync: Fsync) -> io::Result<Self> {
        let tree = image.tree()?;
        let state = State {
            files: Files::new(tree),
            gaps: watch::Sender::default(),
            is_closed: false,
            has_waited: false,
            exempt: None,
            eviction: None,
            has_lost_page: false,
            pending: watch::Sender::default(),
            parked: VecDeque::new(),
            taken_syncs: Vec::new(),
            pending_syncs: Vec::new(),
        };
        Ok(Self { image, fsync, state: Arc::new(Mutex::new(state)) })
    }

    /// For the view's only mount. All files belong to this user and group.
    pub(crate) fn filesystem(&self, uid: u32, gid: u32) -> impl fuser::Filesystem + use<> {
        fuse::Fuse::new(self.clone(), uid, gid)
    }

    /// The `fsync` of this thread never waits (rule 15). The id of a process is that of its main thread.
    pub(crate) fn exempt(&self, pid: u32) {
        self.state().exempt = Some(pid);
    }

    /// The named files that are open for writing and not idle. No other can have cached pages that the view lacks: the kernel releases
    /// a handle only after its mappings are gone and written back.
    pub(crate) fn writable(&self) -> Vec<Ino> {
        self.state().files.writable()
    }

    pub(crate) fn has_writers(&self) -> bool {
        self.state().files.has_writers()
    }

    /// The files that the keeper is to retire next.
    pub(crate) fn begin_retiring(&self, now: Instant) -> Vec<Ino> {
        self.state().files.writable.begin_retiring(now)
    }

    /// Checks that the view has all writes that were queued before its latest request (rule 16). If not, the run must end.
    pub(crate) async fn check_complete(&self) -> std::result::Result<(), Loss> {
        let mut gaps = self.state().gaps.subscribe();
        if !matches!(timeout(GAP_TIMEOUT, gaps.wait_for(Gaps::is_empty)).await, Ok(Ok(_))) {
            return Err(Loss::DroppedRequest);
        }
        if self.state().has_lost_page { Err(Loss::EvictedPage) } else { Ok(()) }
    }

    /// Changes before the program's system call returns, and is reset by [`View::take`].
    pub(crate) fn pending(&self) -> watch::Receiver<Pending> {
        self.state().pending.subscribe()
    }

    /// The operations of the next cut: the net effect of all since the last one, which must have been confirmed.
    pub(crate) fn take(&self) -> Vec<Operation> {
        let mut state = self.state();
        let operations = state.files.take();
        state.taken_syncs = mem::take(&mut state.pending_syncs);
        state.publish();
        operations
    }

    /// The image has the operations that were taken last, and they are confirmed.
    pub(crate) fn confirm(&self) {
        let mut state = self.state();
        state.has_waited |= state.is_waiting();
        state.files.taken = changes::Changes::default();
        state.taken_syncs.drain(..).for_each(ReplyEmpty::ok);
        state.resume();
        state.publish();
    }

    /// Whether the program has waited for a cut since the last call.
    pub(crate) fn take_has_waited(&self) -> bool {
        let mut state = self.state();
        mem::take(&mut state.has_waited) || state.is_waiting()
    }

    /// The last file operation that was refused as unsupported or beyond a limit, with its file.
    pub(crate) fn last_refusal(&self) -> Option<String> {
        self.state().files.last_refusal.clone()
    }

    /// Fails all waiting and later file operations.
    pub(crate) fn close(&self) {
        let state = &mut *self.state();
        state.is_closed = true;
        state.end_eviction();
        for reply in state.taken_syncs.drain(..).chain(state.pending_syncs.drain(..)) {
            reply.error(Errno::EIO);
        }
        state.resume();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| {
            let mut state = poisoned.into_inner();
            state.is_closed = true;
            state
        })
    }

    /// Records a request's number, before the request has any effect.
    fn receive(&self, request: &Request, numbering: Numbering) {
        let state = self.state();
        state.gaps.send_if_modified(|gaps| {
            let had_gaps = !gaps.is_empty();
            gaps.record(request.request_id().0, numbering, state.files.has_writers());
            had_gaps && gaps.is_empty()
        });
    }

    /// Runs a request that never waits for room.
    fn access<T>(&self, request: impl FnOnce(&mut Files) -> Result<T>) -> Result<T> {
        self.state().run(request)
    }

    /// Runs a request as soon as there is room for its operations.
    fn change<T>(
        &self,
        reply: impl reply::Reply<T> + Send + 'static,
        request: impl FnOnce(&mut Files) -> Result<T> + Send + 'static,
    ) {
        let mut state = self.state();
        if state.is_full() {
            return state.parked.push_back(Box::new(|state| reply.send(state.run(request))));
        }
        let result = state.run(request);
        drop(state);
        reply.send(result);
    }

    fn read(&self, ino: Ino, offset: u64, length: u32) -> Result<Vec<u8>> {
        // The patches come first: a cut that is confirmed meanwhile is then in them, or was in the image before.
        let (length, patches) = self.access(|files| {
            files.writable.wake(ino);
            let length = files.size(ino)?.saturating_sub(offset).min(length.into());
            Ok((length as usize, files.patches(ino, offset..offset + length)))
        })?;
        let mut buffer = vec![0; length];
        self.image.read(ino, offset, &mut buffer).map_err(|_| Errno::EIO)?;
        for patch in patches {
            patch.apply(&mut buffer);
        }
        Ok(buffer)
    }

    /// Rule 10. The kernel has already written the file's dirty pages and waited for them. It also calls this for `O_SYNC` and `msync`.
    fn sync(&self, pid: u32, reply: ReplyEmpty) {
        if self.fsync == Fsync::Defer {
            // The kernel reports success, and stops asking.
            return reply.error(Errno::ENOSYS);
        }
        let mut state = self.state();
        if state.is_closed {
            reply.error(Errno::EIO);
        } else if state.exempt == Some(pid) {
            reply.ok();
        } else if !state.files.pending.is_empty() || !state.gaps.borrow().is_empty() {
            state.pending_syncs.push(reply);
            state.publish();
        } else if !state.files.taken.is_empty() {
            state.taken_syncs.push(reply);
        } else {
            reply.ok();
        }
    }
}

impl State {
    fn is_waiting(&self) -> bool {
        !(self.parked.is_empty() && self.taken_syncs.is_empty() && self.pending_syncs.is_empty())
    }

    fn is_full(&self) -> bool {
        !self.is_closed && self.files.taken.bytes() + self.files.pending.bytes() >= UNCONFIRMED_BYTES_MAX
    }

    fn run<T>(&mut self, request: impl FnOnce(&mut Files) -> Result<T>) -> Result<T> {
        if self.is_closed {
            return Err(Errno::EIO);
        }
        let result = request(&mut self.files);
        self.publish();
        result
    }

    fn resume(&mut self) {
        while !self.is_full()
            && let Some(change) = self.parked.pop_front()
        {
            change(self);
        }
    }

    fn publish(&self) {
        let pending = if self.files.pending.is_empty() && self.pending_syncs.is_empty() {
            Pending::Nothing
        } else if self.is_full() || !self.pending_syncs.is_empty() {
            Pending::Forced
        } else {
            Pending::Operations
        };
        self.pending.send_if_modified(|published| mem::replace(published, pending) != pending);
    }
}
