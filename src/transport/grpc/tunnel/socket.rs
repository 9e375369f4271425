//! The socket at one end of a tunnel.

use super::Ending;
use socket2::{SockRef, TcpKeepalive};
use std::{io, time::Duration};
use tokio::net::TcpStream;

/// The idle time after which the kernel probes the peer.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Sets a new socket up. Unless it gets to [`close`] as complete, it is reset, even if this process is killed.
pub fn prepare(socket: &TcpStream) -> io::Result<()> {
    let options = SockRef::from(socket);
    options.set_linger(Some(Duration::ZERO))?;
    options.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL))?;
    socket.set_nodelay(true)
}

/// Closes a socket so that a truncated transfer never looks complete.
pub fn close(socket: TcpStream, ending: Ending) {
    if ending == Ending::Complete {
        // The kernel goes on to send what it has.
        _ = SockRef::from(&socket).set_linger(None);
    }
}
