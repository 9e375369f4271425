//! How calls, messages and orders reach the task of a repository, and what callers get back.

use super::error::Error;
use crate::{
    log::Trim,
    payload::Payload,
    protocol::{self, Call, CallId, Entry, Input, Message, Refusal, Standing, Survivor},
    reports::progress::Progress,
    snapshot::{Export, Fetched},
};
use quorate::rules::ids::{RepositoryId, Storage};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// Maximum number of messages from other nodes in a mailbox. Each other event answers an effect or belongs to a call.
const MESSAGES_MAX: usize = 1_024;

pub(crate) enum Event {
    Input(Input<Payload>),
    /// The result of the service's work.
    Done(protocol::Event<Payload>),
    Message {
        message: protocol::Event<Payload>,
        _permit: OwnedSemaphorePermit,
    },
    Call(CallId, Call<Payload>, mpsc::UnboundedSender<Result<Notice, Error>>),
    Fetched(u64, Option<Box<Fetched>>),
    Trim(Trim),
    /// A digest has taken this long, which is too long for samples.
    SlowDigest(Duration),
    /// The task must end, so that the log can be replaced.
    LogDamaged,
    /// The sender is told when the input's effects are on disk.
    Awaited(protocol::Event<Payload>, oneshot::Sender<()>),
    /// Another node is about to delete its replica. The sender is dropped unless this one is certain of that repository.
    Describe(RepositoryId, oneshot::Sender<Survivor>),
    /// The sender is dropped when the replica is at rest.
    Rest(oneshot::Sender<()>),
}

/// What a caller is told.
pub(crate) enum Notice {
    /// The read may begin, its message may pass, or the order is carried out.
    Proceed,
    Response(Payload),
    Export(Box<Export>),
}

#[derive(Clone)]
pub(crate) struct Mailbox {
    /// Boxed, because the queue cycles through 32 places, which would not stay in the cache.
    events: mpsc::UnboundedSender<Box<Event>>,
    messages: Arc<Semaphore>,
    pub(crate) progress: Arc<Progress>,
}

/// A call in progress, which ends when this is dropped.
pub(crate) struct Caller {
    id: CallId,
    notices: mpsc::UnboundedReceiver<Result<Notice, Error>>,
    mailbox: Mailbox,
}

impl Drop for Caller {
    fn drop(&mut self) {
        // The task drops its sender when it has ended the call itself.
        if !self.notices.is_closed() {
            self.mailbox.input(Input::Ended(self.id));
        }
    }
}

impl Caller {
    pub(crate) async fn next(&mut self) -> Result<Notice, Error> {
        self.notices.recv().await.unwrap_or(Err(Error::Refused(Refusal::Interrupted)))
    }

    /// Waits until what the read has got from the service may leave.
    pub(crate) async fn confirm(&mut self) -> Result<(), Error> {
        self.mailbox.input(Input::Seen(self.id));
        self.next().await.map(drop)
    }
}

impl Mailbox {
    pub(crate) fn new() -> (Self, mpsc::UnboundedReceiver<Box<Event>>) {
        let (events, receiver) = mpsc::unbounded_channel();
        (Self { events, messages: Arc::new(Semaphore::new(MESSAGES_MAX)), progress: Arc::default() }, receiver)
    }

    pub(crate) fn post(&self, event: Event) {
        // If the task has failed, callers learn it from their closed channel.
        let _ = self.events.send(Box::new(event));
    }

    pub(crate) fn input(&self, input: Input<Payload>) {
        self.post(Event::Input(input));
    }

    /// Fails if the log does.
    pub(crate) fn awaited(&self, input: protocol::Event<Payload>) -> oneshot::Receiver<()> {
        let (told, done) = oneshot::channel();
        self.post(Event::Awaited(input, told));
        done
    }

    #[inline(never)] // `benches/etcd` counts its calls.
    pub(crate) fn message(&self, from: Storage, message: Message<Vec<Entry<Payload>>>, standing: Option<Standing>) {
        let message = match standing {
            Some(standing) => protocol::Event::Message(from, message, standing),
            None => Input::Message(from, message).into(),
        };
        if let Ok(_permit) = Arc::clone(&self.messages).try_acquire_owned() {
            self.post(Event::Message { message, _permit });
        }
    }

    pub(crate) fn call(self, call: Call<Payload>) -> Caller {
        static CALLS: AtomicU64 = AtomicU64::new(0);
        let id = CallId(CALLS.fetch_add(1, Ordering::Relaxed));
        let (sender, notices) = mpsc::unbounded_channel();
        self.post(Event::Call(id, call, sender));
        Caller { id, notices, mailbox: self }
    }
}
