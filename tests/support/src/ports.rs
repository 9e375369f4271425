//! Ports that do not race.

use std::net::{Ipv4Addr, SocketAddr};
use tokio::net::TcpSocket;

/// A loopback address that the kernel gives to no other socket until this process ends.
///
/// It refuses connections, except while a server listens on it. A server of any process can, if it sets `SO_REUSEADDR`, as nearly all do.
pub fn reserve() -> SocketAddr {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    // Only Linux lets a server bind beside this socket.
    if cfg!(target_os = "linux") {
        std::mem::forget(socket);
    }
    address
}
