//! Carries a TCP connection over one bidirectional call. The router runs one end at the client's socket, and a sidecar the other at the
//! program's. `files/README.md` has the rules.
//!
//! Each end takes all messages at once, so that no acknowledgement waits behind data. The sender's window bounds what that buffers.

mod message;
mod socket;
#[cfg(test)]
mod tests;
mod window;

pub use socket::{SharedWriter, close, connect, prepare, until_broken};
pub use window::Budget;

use crate::transport::LastResponse;
use futures_util::{Stream, StreamExt as _, future::select};
use message::{DATA_MAX, Message, Violation};
use std::{
    future::poll_fn,
    io,
    mem::{self, MaybeUninit},
    pin::{Pin, pin},
    sync::{Mutex, MutexGuard, PoisonError},
    task::{Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf},
    sync::mpsc,
    time::{sleep, timeout},
};
use tonic::codegen::Bytes;
use window::{WINDOW_MAX, WINDOW_MIN, Window};

/// The call's method. Routers refuse it from gRPC clients.
pub const METHOD: &str = "/quorate.node.v1.Tunnel/Open";
/// Metadata of the call: the `NAME` of the program's `{port:NAME}`. Without it the tunnel leads to `{port}`.
pub const PORT_KEY: &str = "quorate-port";
/// The capacity for the channel of outgoing messages: a whole window.
pub const QUEUE_MAX: usize = WINDOW_MAX / DATA_MAX;
/// How long a broken tunnel tries to pass on the bytes that it has. They often say why the connection ends.
pub const LAST_BYTES_TIMEOUT: Duration = Duration::from_secs(5);
/// A client that stays silent for this time after the program's close loses its connection, as it would by Linux's `tcp_fin_timeout`.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(60);

/// Whose socket an end has.
#[derive(Debug, Clone, Copy)]
pub enum Side<'a> {
    /// A client's.
    Client,
    /// The program's. Bytes that follow a client's count as its response.
    Program(&'a LastResponse),
}

/// What a socket has got when its tunnel ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// All that the other socket's peer has sent, and its close.
    Complete,
    /// Perhaps less.
    Truncated,
}

/// The message with which a sidecar accepts a tunnel.
#[must_use]
pub fn opening() -> Bytes {
    Message::Open.encode()
}

/// One end of a tunnel.
pub struct Tunnel<'a> {
    side: Side<'a>,
    outgoing: mpsc::Sender<Bytes>,
    state: Mutex<State>,
}

struct State {
    /// The bytes that wait for the socket.
    inbox: Vec<u8>,
    /// What follows them, once that is known.
    inbox_end: Option<Ending>,
    window: Window,
    /// Whether a write has consumed the socket's error. A read then finds what looks like a close.
    is_reset: bool,
    /// Whether data has arrived since the socket last sent any.
    awaits_response: bool,
    /// Whether the socket has sent data since the last check for [`HALF_CLOSED_TIMEOUT`].
    was_active: bool,
}

impl<'a> Tunnel<'a> {
    /// `outgoing` leads to the other end.
    #[must_use]
    pub fn new(side: Side<'a>, outgoing: mpsc::Sender<Bytes>, budget: Budget) -> Self {
        let state = State {
            inbox: Vec::new(),
            inbox_end: None,
            window: Window::new(budget),
            is_reset: false,
            awaits_response: false,
            was_active: false,
        };
        Self { side, outgoing, state: Mutex::new(state) }
    }

    /// Connects the halves of a socket with the other end, until both directions are closed or one breaks.
    pub async fn carry(
        self,
        reader: impl AsyncRead + Unpin,
        writer: impl AsyncWrite + Unpin,
        incoming: impl Stream<Item = Bytes>,
    ) -> Ending {
        let mut receive = pin!(self.receive(incoming));
        let mut deliver = pin!(self.deliver(writer));
        let mut send = pin!(self.send(reader));
        let mut delivered = None;
        let mut is_sent = false;

        while delivered.is_none() || !is_sent {
            let awaits_client_close = delivered.is_some() && matches!(self.side, Side::Client);
            tokio::select! {
                biased;
                _ = &mut receive => {
                    self.state().inbox_end.get_or_insert(Ending::Truncated);
                    if delivered.is_none() {
                        delivered = timeout(LAST_BYTES_TIMEOUT, deliver).await.ok().and_then(Result::ok);
                    }
                    break;
                }
                result = &mut deliver, if delivered.is_none() => match result {
                    Ok(ending) => delivered = Some(ending),
                    Err(_) if is_sent => break,
                    Err(error) => {
                        // EPIPE means that the peer had closed before the reset.
                        self.state().is_reset = error.kind() != io::ErrorKind::BrokenPipe;
                        _ = timeout(LAST_BYTES_TIMEOUT, select(receive, send)).await;
                        break;
                    }
                },
                result = &mut send, if !is_sent => match result {
                    Ok(()) => is_sent = true,
                    Err(_) => break,
                },
                () = sleep(HALF_CLOSED_TIMEOUT), if awaits_client_close => {
                    let mut state = self.state();
                    if !mem::take(&mut state.was_active) {
                        break;
                    }
                }
            }
        }
        delivered.unwrap_or(Ending::Truncated)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a state that a message of the other end brings about. It needs no waker, because [`carry`](Self::carry) always polls
    /// `receive` first, in the same task. A waker would schedule that task again for each message.
    async fn until_received<T>(&self, mut check: impl FnMut(&mut State) -> Option<T>) -> T {
        poll_fn(|_| check(&mut self.state()).map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Takes the messages of the other end, until that has gone.
    async fn receive(&self, incoming: impl Stream<Item = Bytes>) -> Result<(), Violation> {
        let mut incoming = pin!(incoming);
        let mut buffer = Vec::new();
        while let Some(frame) = incoming.next().await {
            buffer.extend_from_slice(&frame);
            let mut rest = buffer.as_slice();
            while let Some(message) = Message::decode(&mut rest)? {
                self.accept(message)?;
            }
            if rest.len() < buffer.len() {
                // An idle tunnel keeps no buffer.
                buffer = rest.to_vec();
            }
        }
        Ok(())
    }

    fn accept(&self, message: Message<'_>) -> Result<(), Violation> {
        let mut state = self.state();
        match message {
            Message::Open => {}
            Message::Data(data) if state.inbox.len() + data.len() > WINDOW_MAX => return Err(Violation),
            Message::Data(data) => {
                state.inbox.extend_from_slice(data);
                state.awaits_response = true;
            }
            Message::Close => state.inbox_end = Some(Ending::Complete),
            Message::Acknowledge(bytes) => state.window.record_acknowledged(bytes as usize)?,
        }
        Ok(())
    }

    /// Writes the inbox to the socket.
    async fn deliver(&self, mut writer: impl AsyncWrite + Unpin) -> io::Result<Ending> {
        let mut unacknowledged = 0;
        loop {
            let take = |state: &mut State| {
                let has_news = !state.inbox.is_empty() || state.inbox_end.is_some();
                has_news.then(|| (mem::take(&mut state.inbox), state.inbox_end))
            };
            let (data, end) = self.until_received(take).await;
            writer.write_all(&data).await?;
            writer.flush().await?;
            unacknowledged += data.len();

            match end {
                Some(Ending::Truncated) => return Ok(Ending::Truncated),
                Some(Ending::Complete) => {
                    writer.shutdown().await?;
                    self.acknowledge(unacknowledged + 1).await;
                    return Ok(Ending::Complete);
                }
                // Less leaves the sender room, so small requests need no message in return.
                None if unacknowledged >= WINDOW_MIN / 2 => self.acknowledge(mem::take(&mut unacknowledged)).await,
                None => {}
            }
        }
    }

    async fn acknowledge(&self, bytes: usize) {
        self.post(Message::Acknowledge(u32::try_from(bytes).unwrap_or(u32::MAX)).encode()).await;
    }

    async fn post(&self, message: Bytes) {
        // If the other end has gone, `receive` finds out.
        _ = self.outgoing.send(message).await;
    }

    /// Sends what the socket has. Returns when the other end has delivered the close.
    async fn send(&self, mut reader: impl AsyncRead + Unpin) -> io::Result<()> {
        loop {
            let room = self.until_received(|state| Some(state.window.room()).filter(|room| *room > 0)).await;
            let Some(message) = self.read(&mut reader, room).await? else { break };
            self.post(message).await;
        }

        if self.state().is_reset {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        self.state().window.record_sent(1);
        self.post(Message::Close.encode()).await;
        self.until_received(|state| state.window.is_empty().then_some(())).await;
        Ok(())
    }

    /// Reads one message of data. `None`: the socket has reached its end.
    async fn read(&self, reader: &mut (impl AsyncRead + Unpin), room: usize) -> io::Result<Option<Bytes>> {
        poll_fn(|context| {
            // On the stack, so that a tunnel which waits has no buffer.
            let mut space = [const { MaybeUninit::uninit() }; DATA_MAX];
            let mut buffer = ReadBuf::uninit(space.split_at_mut(room.min(DATA_MAX)).0);
            ready!(Pin::new(&mut *reader).poll_read(context, &mut buffer))?;
            let data = buffer.filled();
            if data.is_empty() {
                return Poll::Ready(Ok(None));
            }

            let mut state = self.state();
            state.window.record_sent(data.len());
            state.was_active = true;
            if let Side::Program(last_response) = self.side
                && mem::take(&mut state.awaits_response)
            {
                last_response.record();
            }
            Poll::Ready(Ok(Some(Message::Data(data).encode())))
        })
        .await
    }
}
