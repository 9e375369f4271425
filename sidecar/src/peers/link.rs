//! Carries messages to another engine. The protocol survives their loss, so a link drops what it cannot send.

use super::{
    Peers,
    handshake::{self, CONNECT_WITHIN},
    wire::{Framed, Hello, MessageHead, Versions},
};
use crate::{
    log::Unreadable,
    payload::{Payload, Spool, damage::is_damage, disk::Need},
    protocol::{Entry, Message, Standing},
};
use futures_util::future::BoxFuture;
use quorate::rules::{backoff::Backoff, ids::Storage};
use std::{
    collections::BTreeMap,
    future::ready,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{Notify, mpsc},
    task::yield_now,
    time::Instant,
};

const QUEUE_MAX: usize = 4_096;
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));
/// After this time the keepalive has closed the streams to a silent node.
const SILENT_FOR: Duration = Duration::from_secs(5);

/// A reliable byte stream in both directions.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Opens streams to other engines, which pass them to [`Engine::accept`](crate::Engine::accept).
pub trait Network: Send + Sync + 'static {
    /// The stream must be authenticated.
    fn connect(&self, to: &Storage) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;
}

pub(crate) struct Outgoing {
    pub(crate) head: MessageHead,
    pub(crate) entries: Vec<Entry<Payload>>,
    /// The number of the log that has the entries.
    pub(crate) log: u64,
    /// Whether the limit for replay applies.
    pub(crate) is_throttled: bool,
}

/// The nodes that supervisors have reported as silent, and since when.
#[derive(Default)]
pub(crate) struct SilentPeers(Mutex<BTreeMap<Storage, Instant>>);

impl SilentPeers {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Storage, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, peer: Storage) {
        let mut all = self.all();
        all.retain(|_, since| since.elapsed() < SILENT_FOR);
        all.insert(peer, Instant::now());
    }

    pub(crate) fn contains(&self, peer: &Storage) -> bool {
        self.all().get(peer).is_some_and(|since| since.elapsed() < SILENT_FOR)
    }
}

#[derive(Default)]
struct Arrival {
    /// The messages that have begun to arrive.
    incomplete: usize,
    last: Option<Instant>,
}

/// When each peer's messages have arrived, for any repository.
#[derive(Default)]
pub(crate) struct Arrivals(Mutex<BTreeMap<Storage, Arrival>>);

impl Arrivals {
    fn with<T>(&self, peer: &Storage, access: impl FnOnce(&mut Arrival) -> T) -> T {
        access(self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(peer.clone()).or_default())
    }

    /// Whether a message is arriving, or has within this time.
    pub(crate) fn is_sending(&self, peer: &Storage, within: Duration) -> bool {
        self.with(peer, |arrival| arrival.incomplete > 0 || arrival.last.is_some_and(|last| last.elapsed() < within))
    }
}

/// One stream, opened when it is needed. It closes with the last clone.
#[derive(Clone)]
pub(crate) struct Link {
    queue: mpsc::Sender<Outgoing>,
    wanted: Arc<Notify>,
}

impl Link {
    pub(crate) fn to(peers: &Arc<Peers>, peer: Storage) -> Self {
        let (sender, queue) = mpsc::channel(QUEUE_MAX);
        let wanted = Arc::new(Notify::new());
        peers.tasks.spawn(run(Arc::clone(peers), peer, queue, Arc::clone(&wanted)));
        Self { queue: sender, wanted }
    }

    pub(crate) fn send(&self, message: Outgoing) {
        let _ = self.queue.try_send(message);
    }

    /// Tries once to open the stream without a message, so that a takeover does not wait for the handshakes.
    pub(crate) fn warm(&self) {
        self.wanted.notify_waiters();
    }
}

async fn run(peers: Arc<Peers>, peer: Storage, mut queue: mpsc::Receiver<Outgoing>, wanted: Arc<Notify>) {
    let (mut backoff, mut retry_at) = (RECONNECT, Instant::now());
    let hello = Hello::Messages { from: peers.name.clone(), versions: Versions::OWN };
    loop {
        let warmed = async {
            wanted.notified().await;
            handshake::open_unreported(&peers, &peer, &hello).await
        };
        // A message does not wait for that attempt, which may be from before a partition has healed.
        let (first, mut stream) = tokio::select! {
            biased;
            first = queue.recv() => match first {
                Some(first) => (Some(first), None),
                None => return,
            },
            warmed = warmed => (None, warmed.ok()),
        };

        let path = first.as_ref().map(|first| Arc::clone(&first.head.path));
        let began = Instant::now();
        let is_due = first.is_some() && began >= retry_at;
        if is_due {
            stream = handshake::open(&peers, &peer, &hello).await.ok();
        }
        if let Some(stream) = stream {
            let Err(error) = pump(&peers, stream, first, &mut queue).await else { return };
            tracing::debug!(%error, node = peer.as_str(), "a stream to a replica has ended");
            peers.disconnected(None, &peer);
            if began.elapsed() > CONNECT_WITHIN {
                backoff.reset();
            }
        }
        if is_due {
            retry_at = Instant::now() + backoff.pause();
        }
        if let Some(path) = path {
            peers.disconnected(Some(&path), &peer);
        }
    }
}

/// Messages that are queued meanwhile share a flush.
async fn pump(
    peers: &Arc<Peers>,
    mut stream: Framed,
    mut first: Option<Outgoing>,
    queue: &mut mpsc::Receiver<Outgoing>,
) -> io::Result<()> {
    loop {
        let next = tokio::select! {
            biased;
            Some(first) = ready(first.take()) => Some(first),
            next = queue.recv() => next,
            _ = stream.has_ended() => return Err(io::ErrorKind::ConnectionReset.into()),
        };
        let Some(Outgoing { head, entries, log, is_throttled }) = next else { return stream.shutdown().await };
        stream.write_message_head(&head).await?;
        for entry in entries {
            let index = entry.position.index;
            match stream.write_entry(entry, is_throttled.then_some(&peers.replay_rate)).await {
                Err(error) if is_damage(&error) => {
                    if let Some(observer) = peers.observer.upgrade() {
                        observer.unreadable(&head.path, Unreadable { log, index, error });
                    }
                    // The peer has a part of the body, which only the end of the stream takes back.
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
                written => written?,
            }
        }
        if queue.is_empty() {
            // Other repositories may be ready, too.
            yield_now().await;
        }
        if queue.is_empty() {
            stream.flush().await?;
        }
    }
}

/// Passes the messages of a stream to their repositories, until it fails or ends.
pub(crate) async fn receive(
    peers: &Peers,
    spool: &Spool,
    from: Storage,
    mut stream: Framed,
    deliver: impl Fn(&str, Message<Vec<Entry<Payload>>>, Option<Standing>),
) -> io::Result<()> {
    while !stream.has_ended().await? {
        peers.arrivals.with(&from, |arrival| arrival.incomplete += 1);
        let read = stream.read_message(spool).await;
        peers.arrivals.with(&from, |arrival| {
            arrival.incomplete -= 1;
            arrival.last = read.is_ok().then(Instant::now);
        });

        let (MessageHead { path, message, standing }, entries) = read?;
        if !entries.is_empty() {
            // A write that meets a full disk would leave its replica in doubt.
            spool.disk.room().check(Need::Serving, 0)?;
        }
        peers.silent.all().remove(&from);
        let comparable = |standing: Standing| match peers.service_versions.differs(&from) {
            true => standing.without_digest(),
            false => standing,
        };
        deliver(&path, message.map(|_| entries), standing.map(comparable));
    }
    Ok(())
}
