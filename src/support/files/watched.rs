//! Credential files for async threads, which a disk that hangs must not block.

use super::renewed::{Renewed, SETTLE};
use std::{
    fmt::{self, Display},
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        mpsc::{self, Receiver, RecvTimeoutError, SyncSender},
    },
    thread,
    time::{Duration, Instant},
};

/// No caller waits for a read that has taken this long.
const OVERDUE: Duration = Duration::from_millis(500);
/// Maximum number of threads that wait for a read. Further ones get the last good value.
const WAITING_MAX: usize = 256;

/// Asks for a read, and is dropped after it.
type Request = SyncSender<()>;

/// A [`Renewed`] value whose files a thread reads until this is dropped. It polls, so the value is also current after an idle time.
/// Without files there is no thread.
pub struct Watched<T> {
    shared: Arc<Shared<T>>,
    /// `None`: there is no thread, and callers read the files.
    requests: Option<SyncSender<Request>>,
}

struct Shared<T> {
    source: Renewed<T>,
    /// Never locked during a read.
    state: Mutex<State<T>>,
}

struct State<T> {
    value: T,
    /// By the real clock: a disk ignores the paused time of a test.
    reading_since: Option<Instant>,
    /// Whether the log says that reads are overdue.
    has_warned: bool,
}

impl<T: Clone + Send + 'static> Watched<T> {
    /// Makes the first value on the caller's thread. Fails if that is not possible.
    pub fn new<E: Display>(
        files: impl IntoIterator<Item = PathBuf>,
        make: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Self, E> {
        let source = Renewed::new(files, make)?;
        let state = Mutex::new(State { value: source.settled(), reading_since: None, has_warned: false });
        let shared = Arc::new(Shared { source, state });
        if shared.source.files().is_empty() {
            return Ok(Self { shared, requests: None });
        }

        let (requests, received) = mpsc::sync_channel(WAITING_MAX);
        let reader = Arc::clone(&shared);
        let spawned = thread::Builder::new().name("credentials".to_owned()).spawn(move || reader.poll(&received));
        if let Err(error) = &spawned {
            tracing::warn!(files = ?shared.source.files(), %error, "no thread can watch credentials; each use reads them");
        }
        Ok(Self { shared, requests: spawned.is_ok().then_some(requests) })
    }

    /// The last good value, which follows a change within 400 ms. Does not wait for the disk, and is safe for a list of tokens or CAs,
    /// whose first half looks valid while the second is being written.
    #[must_use]
    pub fn settled(&self) -> T {
        if self.requests.is_none() {
            return self.shared.source.settled();
        }
        let mut state = self.shared.state();
        if !state.has_warned && state.time_left().is_zero() {
            state.has_warned = true;
            tracing::warn!(files = ?self.shared.source.files(), "reading credentials hangs; the last good ones stay");
        }
        state.value.clone()
    }

    /// The value of the current files, for a new connection. If the disk hangs, calls in the first half second wait for the rest
    /// of it, and all get the last good value.
    #[must_use]
    pub fn get(&self) -> T {
        let Some(requests) = &self.requests else { return self.shared.source.get() };
        let time_left = self.shared.state().time_left();
        let (request, done) = mpsc::sync_channel(0);
        if !time_left.is_zero() && requests.try_send(request).is_ok() {
            _ = done.recv_timeout(time_left);
        }
        self.settled()
    }
}

impl<T: Clone> Shared<T> {
    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn poll(&self, requests: &Receiver<Request>) {
        loop {
            match requests.recv_timeout(SETTLE) {
                Ok(_request) => self.read(Renewed::get),
                Err(RecvTimeoutError::Timeout) => self.read(Renewed::settled),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    #[allow(clippy::disallowed_methods, reason = "this thread has no runtime")]
    fn read(&self, read: fn(&Renewed<T>) -> T) {
        self.state().reading_since = Some(Instant::now());
        let value = read(&self.source);

        let mut state = self.state();
        // A disk that stays slow is logged once.
        let has_warned = state.has_warned && state.time_left().is_zero();
        *state = State { value, reading_since: None, has_warned };
    }
}

impl<T> State<T> {
    /// Until the read in progress, or one that begins now, is overdue.
    fn time_left(&self) -> Duration {
        self.reading_since.map_or(OVERDUE, |since| OVERDUE.saturating_sub(since.elapsed()))
    }
}

impl<T> fmt::Debug for Watched<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Watched").field(&self.shared.source).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, io};

    const LIMIT: Duration = Duration::from_secs(60);

    #[test]
    fn a_read_that_hangs_stops_no_caller_and_changes_apply_without_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        let write = |text: &str| {
            fs::write(path.with_extension("new"), text).unwrap();
            fs::rename(path.with_extension("new"), &path).unwrap();
        };
        // Each read reports its text, and then hangs until it is released.
        let (report, reads) = mpsc::channel();
        let (release, released) = mpsc::channel();
        let released = Mutex::new(released);
        let source = path.clone();
        let read = move || {
            let text = fs::read_to_string(&source)?;
            report.send(text.clone()).unwrap();
            _ = released.lock().unwrap().recv_timeout(LIMIT);
            io::Result::Ok(text)
        };
        write("first");
        release.send(()).unwrap();
        let token = Watched::new([path.clone()], read).unwrap();
        assert_eq!(reads.recv_timeout(LIMIT).unwrap(), "first");

        write("second");
        assert_eq!(reads.recv_timeout(LIMIT).unwrap(), "second");
        assert_eq!([token.settled(), token.get()], ["first", "first"]);
        assert!(token.shared.state().time_left().is_zero(), "further connections would wait, too");

        write("third");
        release.send(()).unwrap();
        assert_eq!(reads.recv_timeout(LIMIT).unwrap(), "third");
        assert_eq!(token.settled(), "second");

        drop((token, release));
        assert_eq!(reads.recv_timeout(LIMIT), Err(RecvTimeoutError::Disconnected), "the thread ends");
    }
}
