//! Reads the cluster's state for all clients together.
//!
//! One task reads, and every request is answered from its last result. So the load on the supervisor and on the database
//! does not depend on the number of requests. It has a thread of its own, with a lower priority than the supervisor's.

mod departures;
mod reader;
mod repeated;

use crate::{
    facts::Facts,
    model::{Answer, VERSION},
    overview::{self, Built},
    text,
    words::millis,
};
use actix_web::web::Bytes;
use quorate::Supervisor;
use quorate_router::{Waiting, background::Background};
pub(crate) use reader::WatchedRouter;
use reader::{Changed, Reader};
use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{Notify, Semaphore, watch},
    time::{Instant, sleep_until, timeout},
};

/// How far the priority of reads is below the supervisor's: they get half its share of a busy CPU. With much less, the
/// machine's other processes would starve the status and backups.
const NICE: i32 = 3;
/// Minimum time between two reads of the database.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time between two reads of the memory while no client needs them. The database is not read then.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);
/// Delay of a read after a verdict changed, so that it does not compete with the failover, and minimum time between two reads
/// after changes.
const AFTER_CHANGE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(300));
/// Maximum age of the votes in an answer, and of the other parts while they are read again, unless the database is slow.
const FRESH: Duration = Duration::from_millis(1_500);
/// How long a request waits for a newer state, and how long after an operation or an idle time, when the last state would mislead.
/// It gets the older state after that. Clients try the next supervisor after a second.
const PATIENCE: (Duration, Duration) = (Duration::from_millis(150), Duration::from_millis(600));
/// A state that is older was read before an idle time.
const IDLE_AGE: Duration = Duration::from_secs(3);

/// Maximum number of event streams. Further clients are refused, and try again.
const STREAMS_MAX: usize = 200;

/// The last state that was read.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) built: Built,
    pub(crate) at: Instant,
    /// As in [`Facts`].
    superseded_age: Duration,
    /// The whole state as JSON, written for the first client that needs it.
    json: OnceLock<Bytes>,
    brief_json: OnceLock<Bytes>,
}

impl Snapshot {
    fn of(facts: &Facts) -> Snapshot {
        Snapshot {
            built: overview::build(facts),
            at: Instant::now(),
            superseded_age: facts.superseded_age,
            json: OnceLock::new(),
            brief_json: OnceLock::new(),
        }
    }

    /// A part of the state as a response.
    pub(crate) fn answer<'a, T>(&'a self, data: &'a T) -> Answer<&'a T> {
        let age_ms = millis(self.built.age.saturating_add(self.at.elapsed()));
        Answer { v: VERSION, from: self.built.from.clone(), source: self.built.source, age_ms, data }
    }

    /// The whole state as a response in JSON.
    pub(crate) fn whole(&self) -> [Bytes; 3] {
        self.around(self.json.get_or_init(|| text::to_json(&self.built.data).unwrap_or_default().into()))
    }

    /// The state without most healthy nodes, so that it stays short in a large cluster.
    pub(crate) fn brief(&self) -> [Bytes; 3] {
        if !self.built.is_long() {
            return self.whole();
        }
        self.around(self.brief_json.get_or_init(|| text::to_json(&self.built.brief()).unwrap_or_default().into()))
    }

    /// A response with data that is serialized once for all clients.
    fn around(&self, data: &Bytes) -> [Bytes; 3] {
        let around = text::to_json(&self.answer(&())).unwrap_or_default();
        let before = around.strip_suffix("null}").unwrap_or_default().to_owned();
        [before.into(), data.clone(), Bytes::from_static(b"}")]
    }

    /// Whether this can answer a request of this time, after the cluster changed at `changed`.
    fn is_fresh(&self, asked: Instant, changed: Changed) -> bool {
        match self.built.complete_until {
            _ if self.is_partial() => false,
            Some(until) => {
                until.votes >= changed.verdict
                    && self.shows(changed.operation)
                    && self.at + FRESH >= asked + self.built.age.max(self.superseded_age)
            }
            // The database cannot be read, and the answer says so.
            None => self.at + FRESH >= asked,
        }
    }

    /// Whether parts are missing although the database responds.
    fn is_partial(&self) -> bool {
        self.built.data.overview.database.answers && !self.built.data.unread.is_empty()
    }

    fn is_from_before_idling(&self) -> bool {
        self.built.complete_until.is_some() && self.at.elapsed() + self.built.age > IDLE_AGE
    }

    /// Whether it shows the effects of an operation that ended at this time, or cannot for now.
    fn shows(&self, operation: Instant) -> bool {
        self.built.complete_until.is_none_or(|until| until.all >= operation)
    }
}

/// Answers from the last state. Clones share it.
#[derive(Clone)]
pub(crate) struct Observer {
    latest: watch::Receiver<Option<Arc<Snapshot>>>,
    wanted: Arc<Notify>,
    /// When the cluster last changed. What was read before is outdated.
    changed: Arc<watch::Sender<Changed>>,
    /// One permit for each event stream that may be opened.
    pub(crate) streams: Arc<Semaphore>,
    /// Where the database is read.
    pub(crate) reads: Background,
    pub(crate) router: WatchedRouter,
}

impl Observer {
    pub(crate) fn start<C: Clone + Send + Sync + 'static>(supervisor: Supervisor<C>) -> io::Result<Observer> {
        let (publish, latest) = watch::channel(None);
        let wanted = Arc::new(Notify::new());
        let now = Instant::now();
        let changed = Arc::new(watch::Sender::new(Changed { verdict: now, operation: now }));
        let reads = Background::start("quorate-reads", NICE)?;
        let router = WatchedRouter::default();
        let reader = Reader::new(supervisor, Arc::clone(&changed), Arc::clone(&router));
        reads.spawn(observe(reader, publish, Arc::clone(&wanted), changed.subscribe()));
        Ok(Observer { latest, wanted, changed, streams: Arc::new(Semaphore::new(STREAMS_MAX)), reads, router })
    }

    /// Returns a recent state, with all votes and changes since the cluster last changed. If reading one takes longer than
    /// [`PATIENCE`], returns the last one, and the next request gets the newer one. `None`: there is none yet.
    pub(crate) async fn recent(&self) -> Option<Arc<Snapshot>> {
        let asked = Instant::now();
        let is_fresh = |snapshot: &Option<Arc<Snapshot>>| {
            snapshot.as_ref().is_some_and(|it| it.is_fresh(asked, *self.changed.borrow()))
        };
        let mut latest = self.latest.clone();
        let (is_recent, patience) = {
            let last = latest.borrow();
            let shows_all = last.as_ref().is_some_and(|it| {
                it.shows(self.changed.borrow().operation) && !it.is_from_before_idling() && !it.is_partial()
            });
            (is_fresh(&last), if shows_all { PATIENCE.0 } else { PATIENCE.1 })
        };
        if !is_recent {
            self.wanted.notify_one();
            // Without a newer state the last one is returned, with its age.
            let _ = timeout(patience, latest.wait_for(is_fresh)).await;
        }
        latest.borrow().clone()
    }

    /// Says that the cluster was changed, so that later requests get the new state.
    pub(crate) fn set_changed(&self) {
        self.changed.send_modify(|changed| changed.operation = Instant::now());
    }

    /// Also shows what waits in a router. Only the first one is shown.
    pub(crate) fn watch_router(&self, waiting: Arc<Waiting>) {
        let _ = self.router.set(waiting);
    }

    /// All later states. The caller calls [`Observer::keep_fresh`] while it uses them.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Arc<Snapshot>>> {
        self.latest.clone()
    }

    pub(crate) fn keep_fresh(&self) {
        self.wanted.notify_one();
    }
}

async fn observe<C: Clone + Send + Sync + 'static>(
    mut reader: Reader<C>,
    publish: watch::Sender<Option<Arc<Snapshot>>>,
    wanted: Arc<Notify>,
    mut changed: watch::Receiver<Changed>,
) {
    let show = |facts: &Facts| {
        publish.send_replace(Some(Arc::new(Snapshot::of(facts))));
    };
    let (mut consensus, mut failover, finished) = (reader.consensus(), reader.bulk_failover(), reader.finished());
    // When the database is read next. `None`: when a client needs it.
    let mut due = Some(Instant::now());
    // No read before this time, and the time of the last one.
    let (mut free, mut last) = (Instant::now(), Instant::now());
    loop {
        tokio::select! {
            verdicts = consensus.changed() => {
                if verdicts.is_err() {
                    return;
                }
                // The verdicts are in memory. Their votes and the moved primaries follow with the next read.
                show(&reader.refresh().await);
            }
            // The primaries are moving, so the counts are outdated.
            Ok(()) = failover.changed() => reader.expire_counts(),
            Ok(()) = changed.changed() => {
                reader.expire();
                free = (Instant::now() + AFTER_CHANGE.0).max(last + AFTER_CHANGE.1);
                due = Some(free);
            }
            () = finished.notified() => show(&reader.collect(Duration::from_millis(1)).await),
            () = wanted.notified(), if due.is_none() => due = Some(free),
            () = sleep_until(due.unwrap_or_else(|| Instant::now() + IDLE_INTERVAL)) => {
                if due.take().is_some() {
                    last = Instant::now();
                    free = last + INTERVAL;
                    let facts = reader.read().await;
                    due = facts.complete_until.is_some_and(|until| until.all < changed.borrow().last()).then_some(free);
                    show(&facts);
                } else {
                    show(&reader.refresh().await);
                }
            }
        }
    }
}
