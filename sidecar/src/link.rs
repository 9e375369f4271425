//! Carries messages to another engine. The protocol survives their loss, so a link drops what it cannot send.

use crate::{
    engine::Shared,
    findings::Kind,
    payload::Payload,
    protocol::{Entry, Message, WINDOW},
    store::payloads,
    wire::{self, Hello, unless_stalled},
};
use futures_util::future::{BoxFuture, OptionFuture};
use quorate::rules::{backoff::Backoff, ids::Storage, sidecar::Condition};
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufStream},
    sync::mpsc,
    task::yield_now,
    time::{Instant, timeout},
};

const QUEUE_MAX: usize = 4_096;
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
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

pub(crate) type Buffered = BufStream<Box<dyn Stream>>;

pub(crate) struct Outgoing {
    pub(crate) path: Arc<str>,
    pub(crate) message: Message<Vec<Entry<Payload>>>,
    /// Whether the limit for replay applies.
    pub(crate) is_throttled: bool,
}

pub(crate) async fn open(shared: &Shared, to: &Storage, hello: &Hello) -> io::Result<Buffered> {
    let connected = timeout(CONNECT_WITHIN, shared.network.connect(to)).await.map_err(io::Error::from).flatten();
    match &connected {
        Ok(_) => shared.findings.clear("", to, Kind::Failing),
        Err(error) => {
            shared.findings.set("", to, Condition::Failing(format!("{} cannot connect: {error}", shared.name)))
        }
    }
    let mut stream = BufStream::new(connected?);
    wire::write(&mut stream, hello).await?;
    unless_stalled(stream.flush()).await?;
    Ok(stream)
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

/// One stream, opened when it is needed. It closes with the last clone.
#[derive(Clone)]
pub(crate) struct Link(mpsc::Sender<Outgoing>);

impl Link {
    pub(crate) fn to(shared: &Arc<Shared>, peer: Storage) -> Self {
        let (sender, queue) = mpsc::channel(QUEUE_MAX);
        shared.spawn(run(Arc::clone(shared), peer, queue));
        Self(sender)
    }

    pub(crate) fn send(&self, message: Outgoing) {
        let _ = self.0.try_send(message);
    }
}

async fn run(shared: Arc<Shared>, peer: Storage, mut queue: mpsc::Receiver<Outgoing>) {
    let (mut backoff, mut retry_at) = (RECONNECT, Instant::now());
    while let Some(first) = queue.recv().await {
        let path = Arc::clone(&first.path);
        if Instant::now() >= retry_at {
            let began = Instant::now();
            if let Ok(stream) = open(&shared, &peer, &Hello::Messages { from: shared.name.clone() }).await {
                let Err(error) = pump(&shared, stream, first, &mut queue).await else { return };
                tracing::debug!(%error, node = peer.as_str(), "a stream to a replica has ended");
                shared.repositories.disconnected(None, &peer);
                if began.elapsed() > CONNECT_WITHIN {
                    backoff.reset();
                }
            }
            retry_at = Instant::now() + backoff.pause();
        }
        shared.repositories.disconnected(Some(&path), &peer);
    }
}

/// Messages that are queued meanwhile share a flush.
async fn pump(
    shared: &Shared,
    mut stream: Buffered,
    mut next: Outgoing,
    queue: &mut mpsc::Receiver<Outgoing>,
) -> io::Result<()> {
    loop {
        let Outgoing { path, message, is_throttled } = next;
        let (mut entries, rate) = (Vec::new(), is_throttled.then_some(&shared.replay_rate));
        let message = message.map(|of_message| {
            entries = of_message;
            entries.len() as u64
        });
        wire::write(&mut stream, &(&*path, message)).await?;
        for mut entry in entries {
            let frame = wire::encode(&entry)?;
            OptionFuture::from(rate.map(|rate| rate.pass(frame.len()))).await;
            wire::write_bytes(&mut stream, &frame).await?;
            for payload in payloads(&mut entry) {
                wire::write_body(&mut stream, payload, rate).await?;
            }
        }
        if queue.is_empty() {
            // Other repositories may be ready, too.
            yield_now().await;
        }
        if queue.is_empty() {
            unless_stalled(stream.flush()).await?;
        }
        next = tokio::select! {
            biased;
            next = queue.recv() => match next {
                Some(next) => next,
                None => return unless_stalled(stream.shutdown()).await,
            },
            _ = stream.read_u8() => return Err(io::ErrorKind::ConnectionReset.into()),
        };
    }
}

/// Passes the messages of a stream to their repositories, until it fails or ends.
pub(crate) async fn receive(shared: &Arc<Shared>, from: Storage, mut stream: Buffered) -> io::Result<()> {
    loop {
        let (path, message): (String, Message<u64>) = match wire::read(&mut stream).await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            frame => frame?,
        };
        let (mut count, mut entries) = (0, Vec::new());
        let message = message.map(|of_message| count = of_message);
        if count > WINDOW {
            return Err(wire::invalid(format!("a message has {count} entries, and {WINDOW} are allowed")));
        }
        for _ in 0..count {
            let mut entry = wire::read(&mut stream).await?;
            for payload in payloads(&mut entry) {
                wire::read_body(&mut stream, &shared.store.spool, payload).await?;
            }
            entries.push(entry);
        }
        shared.silent.all().remove(&from);
        shared.repositories.mailbox(shared, &path).message(from.clone(), message.map(|()| entries));
    }
}
