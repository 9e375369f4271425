//! Counts the HTTP/2 connections to a node, and detects GOAWAY and the limit of streams on them.

use super::{
    advertised::Advertised, frames::Frames, handshake::RawConnection, mismatch::Mismatch,
    write_coalescer::WriteCoalescer,
};
use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::watch,
};

/// A connector's connections that accept new calls. Counted here because a socket may outlive its HTTP/2 connection.
#[derive(Clone, Default)]
pub(super) struct OpenConnections(Arc<State>);

#[derive(Default)]
struct State {
    connections: AtomicUsize,
    /// Number of connections that have ended or got GOAWAY.
    closings: AtomicUsize,
    /// Number of times that new calls were moved to another connection.
    retired: watch::Sender<u64>,
}

impl OpenConnections {
    pub(super) fn any(&self) -> bool {
        self.0.connections.load(Ordering::Acquire) > 0
    }

    pub(super) fn closings(&self) -> u64 {
        self.0.closings.load(Ordering::Acquire) as u64
    }

    /// Moves new calls to another connection. Calls in progress stay.
    pub(super) fn retire(&self) {
        self.0.retired.send_modify(|times| *times = times.wrapping_add(1));
    }

    /// Changes when new calls are moved to another connection.
    pub(super) fn retired(&self) -> watch::Receiver<u64> {
        self.0.retired.subscribe()
    }
}

/// One counted connection. It counts until it ends or the server sends GOAWAY.
pub(super) struct CountedConnection {
    raw: WriteCoalescer<RawConnection>,
    frames: Frames,
    advertised: Arc<Advertised>,
    counted: Option<OpenConnections>,
    mismatch: Mismatch,
    /// Whether the peer has sent anything.
    has_read: bool,
}

impl CountedConnection {
    pub(super) fn new(
        raw: RawConnection,
        open: OpenConnections,
        mismatch: Mismatch,
        advertised: Arc<Advertised>,
    ) -> Self {
        open.0.connections.fetch_add(1, Ordering::AcqRel);
        Self {
            raw: WriteCoalescer::new(raw),
            frames: Frames::default(),
            advertised,
            counted: Some(open),
            mismatch,
            has_read: false,
        }
    }

    /// Stops counting the connection.
    fn stop_counting(&mut self) -> Option<OpenConnections> {
        let open = self.counted.take()?;
        open.0.connections.fetch_sub(1, Ordering::AcqRel);
        open.0.closings.fetch_add(1, Ordering::AcqRel);
        Some(open)
    }

    /// After a write to a closed connection with nothing read yet, reads what the peer has sent, which may be an alert: HTTP/2
    /// does not read after a failed write. A closed connection is soon readable, and the write is then tried again.
    ///
    /// After GOAWAY a server closes as soon as it has sent its last response. Writes then count as `complete`, so that this is read.
    fn explain_failed_write<T>(
        &mut self,
        cx: &mut Context<'_>,
        result: io::Result<T>,
        complete: T,
    ) -> Poll<io::Result<T>> {
        let is_closed = result.as_ref().is_err_and(|error| {
            [io::ErrorKind::BrokenPipe, io::ErrorKind::ConnectionReset, io::ErrorKind::ConnectionAborted]
                .contains(&error.kind())
        });
        if is_closed && self.counted.is_none() {
            return Poll::Ready(Ok(complete));
        }
        if is_closed && !self.has_read {
            let mut bytes = [0; 16];
            let read = ready!(Pin::new(&mut self.raw).poll_read(cx, &mut ReadBuf::new(&mut bytes)));
            let _ = read.inspect_err(|error| self.mismatch.record_late_error(error));
            self.has_read = true;
        }
        Poll::Ready(result)
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.stop_counting();
    }
}

impl AsyncRead for CountedConnection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut this.raw).poll_read(cx, buffer));
        read.inspect_err(|error| this.mismatch.record_late_error(error))?;
        this.has_read = true;
        // Before HTTP/2 handles it and refuses calls. A server may send GOAWAY twice.
        let found = this.frames.read(buffer.filled().get(before..).unwrap_or_default());
        if let Some(limit) = found.max_streams {
            this.advertised.set_max_streams(limit);
        }
        if found.goaway {
            this.stop_counting().iter().for_each(OpenConnections::retire);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for CountedConnection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = ready!(Pin::new(&mut this.raw).poll_write_vectored(cx, slices));
        this.explain_failed_write(cx, written, slices.iter().map(|slice| slice.len()).sum())
    }
    fn is_write_vectored(&self) -> bool {
        self.raw.is_write_vectored()
    }
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let flushed = ready!(Pin::new(&mut this.raw).poll_flush(cx));
        this.explain_failed_write(cx, flushed, ())
    }
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().raw).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn only_after_a_goaway_is_a_closed_connection_read_to_its_end_despite_writes() {
        for (kind, is_goaway) in [(7, true), (6, false)] {
            let (near, mut server) = tokio::io::duplex(64);
            let mut connection = CountedConnection::new(
                Box::new(near),
                OpenConnections::default(),
                Mismatch::new("h:1"),
                Arc::default(),
            );
            server.write_all(&[0, 0, 8, kind, 0, 0, 0, 0, 0]).await.unwrap();
            connection.read_exact(&mut [0; 9]).await.unwrap();
            drop(server);
            connection.write_all(b"a window update").await.unwrap();
            assert_eq!(connection.flush().await.is_ok(), is_goaway);
        }
    }

    #[test]
    fn a_connection_counts_until_it_is_dropped() {
        let (open, other) = (OpenConnections::default(), OpenConnections::default());
        let connect = || {
            CountedConnection::new(Box::new(tokio::io::duplex(1).0), open.clone(), Mismatch::new("h:1"), Arc::default())
        };
        assert!(!open.any());
        let (one, two) = (connect(), connect());
        drop(one);
        assert!(open.any(), "the second is left");
        drop(two);
        assert!(!open.any());
        let three = connect();
        assert!(open.any() && !other.any(), "each count is its own");
        drop(three);
        assert_eq!(open.0.connections.load(Ordering::Acquire), 0);
    }

    #[tokio::test]
    async fn a_connection_with_goaway_no_longer_counts_but_stays_usable() {
        let open = OpenConnections::default();
        let (near, mut far) = tokio::io::duplex(64);
        let (mut carried, mut retired) = (
            CountedConnection::new(Box::new(near), open.clone(), Mismatch::new("h:1"), Arc::default()),
            open.retired(),
        );
        let (settings, goaway) = ([0, 0, 0, 4, 0, 0, 0, 0, 0], [0, 0, 0, 7, 0, 0, 0, 0, 0]);
        let mut bytes = [0; 9];
        for (frame, is_open) in [(settings, true), (goaway, false), (goaway, false)] {
            far.write_all(&frame).await.unwrap();
            carried.read_exact(&mut bytes).await.unwrap();
            assert_eq!((bytes, open.any()), (frame, is_open));
        }
        assert_eq!(*retired.borrow_and_update(), 1, "once for each connection");
        drop(carried);
        assert_eq!(open.0.connections.load(Ordering::Acquire), 0);
        assert!(!retired.has_changed().unwrap());
    }
}
