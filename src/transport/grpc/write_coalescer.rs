//! Combines small writes into one.
//!
//! HTTP/2 flushes after a call's headers, and after each message. Each flush would cause a system call, a packet and a wake-up of the
//! peer. So a flush yields to the runtime, and again as long as that brings more data. No timer is involved. Nagle's algorithm would wait
//! for the peer's acknowledgement, which may take 40 ms.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum size of the buffer. The full frames of large messages bypass it.
const BUFFER_MAX: usize = 16 * 1_024;
/// Maximum number of turns for which a byte waits in the buffer.
const YIELDS_MAX: u8 = 16;

/// A connection that combines small writes.
pub struct WriteCoalescer<T> {
    inner: T,
    buffer: Vec<u8>,
    /// Whether the buffer has grown since a flush last yielded.
    has_grown: bool,
    /// How often flushes have yielded since the buffer was last sent.
    yields: u8,
}

impl<T: AsyncWrite + Unpin> WriteCoalescer<T> {
    /// Wraps a connection, outside its TLS.
    pub fn new(inner: T) -> Self {
        Self { inner, buffer: Vec::new(), has_grown: false, yields: 0 }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            let sent = ready!(Pin::new(&mut self.inner).poll_write(cx, &self.buffer))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.buffer.drain(..sent);
        }
        (self.has_grown, self.yields) = (false, 0);
        Poll::Ready(Ok(()))
    }

    fn fits(&self, more: usize) -> bool {
        self.buffer.len().saturating_add(more) <= BUFFER_MAX
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for WriteCoalescer<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_read(cx, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for WriteCoalescer<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let length = slices.iter().map(|slice| slice.len()).sum();
        if this.fits(length) {
            slices.iter().for_each(|slice| this.buffer.extend_from_slice(slice));
            this.has_grown = true;
            return Poll::Ready(Ok(length));
        }
        ready!(this.poll_send(cx))?;
        Pin::new(&mut this.inner).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if std::mem::take(&mut this.has_grown) && this.yields < YIELDS_MAX {
            this.yields += 1;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(this.poll_send(cx))?;
        Pin::new(&mut this.inner).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_send(cx))?;
        Pin::new(&mut this.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// Accepts a limited number of bytes per write, and records each write.
    struct Counted(usize, Vec<Vec<u8>>);

    impl AsyncWrite for Counted {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            let taken = bytes.len().min(self.0);
            self.1.push(bytes[..taken].to_vec());
            Poll::Ready(Ok(taken))
        }
        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn headers_and_message_are_one_write() {
        let mut connection = WriteCoalescer::new(Counted(usize::MAX, Vec::new()));
        connection.write_all(b"headers").await.unwrap();
        let flushed = poll_fn(|cx| Poll::Ready(Pin::new(&mut connection).poll_flush(cx).is_ready())).await;
        assert!(!flushed, "the message may come in this turn");
        connection.write_all(b" message").await.unwrap();
        connection.flush().await.unwrap();
        assert_eq!(connection.inner.1, [b"headers message"]);
        connection.write_all(b"alone").await.unwrap();
        connection.flush().await.unwrap();
        assert_eq!(connection.inner.1.len(), 2, "it waits for one turn and no longer");
    }

    #[tokio::test]
    async fn messages_of_consecutive_turns_are_one_write_but_do_not_wait_for_ever() {
        let mut connection = WriteCoalescer::new(Counted(usize::MAX, Vec::new()));
        for _ in 0..2 * (YIELDS_MAX + 1) {
            connection.write_all(b"m").await.unwrap();
            poll_fn(|cx| Poll::Ready(Pin::new(&mut connection).poll_flush(cx).is_ready())).await;
        }
        assert_eq!(connection.inner.1, [[b'm'; YIELDS_MAX as usize + 1]; 2]);
    }

    #[tokio::test]
    async fn large_writes_bypass_the_buffer_in_order() {
        let mut connection = WriteCoalescer::new(Counted(1_000, Vec::new()));
        let much = vec![7; BUFFER_MAX + 1];
        connection.write_all(b"little").await.unwrap();
        connection.write_all(&much).await.unwrap();
        connection.write_all(b"end").await.unwrap();
        connection.shutdown().await.unwrap();
        assert_eq!(connection.inner.1.concat(), [b"little".as_slice(), &much, b"end"].concat());
        assert!(connection.inner.1.iter().any(|write| write.len() == 1_000));
    }

    #[tokio::test]
    async fn a_connection_that_accepts_no_bytes_is_an_error() {
        let mut connection = WriteCoalescer::new(Counted(0, Vec::new()));
        connection.write_all(b"headers").await.unwrap();
        assert_eq!(connection.flush().await.unwrap_err().kind(), io::ErrorKind::WriteZero);
    }

    #[tokio::test]
    async fn reads_are_passed_through() {
        let (near, mut far) = tokio::io::duplex(64);
        let mut connection = WriteCoalescer::new(near);
        far.write_all(b"answer").await.unwrap();
        let mut answer = [0; 6];
        connection.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"answer");
    }
}
