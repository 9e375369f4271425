//! The socket at one end of a tunnel.

use super::Ending;
use socket2::{SockRef, TcpKeepalive};
use std::{io, net::SocketAddr, time::Duration};
use tokio::net::{TcpSocket, TcpStream};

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
