//! The socket at one end of a tunnel.

use super::{Ending, LAST_BYTES_TIMEOUT};
use socket2::{SockRef, TcpKeepalive};
use std::{
    io,
    net::{Shutdown, SocketAddr},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncWrite, Interest},
    net::{TcpSocket, TcpStream},
    time::sleep,
};

/// The idle time after which the kernel probes the peer.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// What the kernel buffers for a peer that does not read. By default that is megabytes, and a few hundred such peers would use up the
/// machine's memory for TCP, which probes and replication need, too.
const KERNEL_BUFFER: u32 = 128 << 10;
/// The kernel sizes the program's send buffer in segments, which on loopback have 64 KiB.
const LOOPBACK_SEGMENT: u32 = 4 << 10;

/// Opens a [prepared](prepare) socket to a program on this machine.
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(KERNEL_BUFFER)?;
    SockRef::from(&socket).set_tcp_mss(LOOPBACK_SEGMENT)?;
    let socket = socket.connect(address).await?;
    prepare(&socket)?;
    Ok(socket)
}

/// Sets a new socket up. Unless it gets to [`close`] as complete, it is reset, even if this process is killed.
pub fn prepare(socket: &TcpStream) -> io::Result<()> {
    let options = SockRef::from(socket);
    options.set_linger(Some(Duration::ZERO))?;
    options.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL))?;
    #[cfg(target_os = "linux")]
    options.set_tcp_notsent_lowat(KERNEL_BUFFER)?;
    socket.set_nodelay(true)
}

/// Closes a socket so that a truncated transfer never looks complete.
pub fn close(socket: TcpStream, ending: Ending) {
    if ending == Ending::Complete {
        // The kernel goes on to send what it has.
        _ = SockRef::from(&socket).set_linger(None);
    }
}

/// Returns after a reset or a failed keepalive, once the last bytes have had their time. The tunnel cannot notice either while it does
/// not read, which is after a half-close and while its window is full.
pub async fn until_broken(socket: &TcpStream) {
    _ = socket.ready(Interest::ERROR).await;
    sleep(LAST_BYTES_TIMEOUT).await;
}

/// Writes to a socket without an exclusive borrow, so that [`until_broken`] can watch it meanwhile.
#[derive(Debug)]
pub struct SharedWriter<'a>(pub &'a TcpStream);

impl AsyncWrite for SharedWriter<'_> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.0.poll_write_ready(context))?;
            match self.0.try_write(data) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(SockRef::from(self.0).shutdown(Shutdown::Write))
    }
}
