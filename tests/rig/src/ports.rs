//! TCP ports on loopback that stay reserved until this process ends, also while their server is stopped.
//!
//! The lock of a TCP port is the UDP port of the same number. It holds between processes and users, does not keep a server
//! from listening, and is released by the kernel even after SIGKILL.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    ops::Range,
    sync::Mutex,
};
use tokio::net::TcpSocket;

/// Above the ports that `quorate dev` and files mode choose, and below those of outgoing connections and of port 0.
const PORTS: Range<u16> = 20_000..32_000;
/// The number of ports in a block. Only its first port is locked, which saves file descriptors.
pub const BLOCK: u16 = 20;

/// The locks of this process's blocks.
static LOCKS: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
/// The rest of the block from which single ports are taken.
static SPARE: Mutex<Range<u16>> = Mutex::new(0..0);

/// Reserves one port.
pub fn reserve() -> u16 {
    let mut spare = SPARE.lock().unwrap();
    if spare.is_empty() {
        let first = reserve_block();
        *spare = first..first + BLOCK;
    }
    spare.next().unwrap()
}

/// Reserves one port of 127.0.0.1.
pub fn address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, reserve()).into()
}

/// Reserves loopback addresses, for servers whose ports are fixed.
pub fn hosts<const N: usize>() -> [Ipv4Addr; N] {
    let [high, low] = reserve().to_be_bytes();
    std::array::from_fn(|index| Ipv4Addr::new(127, high, low, u8::try_from(index + 1).unwrap()))
}

/// Reserves [`BLOCK`] consecutive ports, and returns the first.
pub fn reserve_block() -> u16 {
    let blocks = PORTS.step_by(BLOCK.into());
    let count = blocks.len();
    // Each process starts elsewhere, so that it rarely meets the last clients of one that has just ended.
    for first in blocks.cycle().skip(std::process::id() as usize % count).take(count) {
        if let Ok(lock) = try_lock(first) {
            LOCKS.lock().unwrap().push(lock);
            return first;
        }
    }
    panic!("no {BLOCK} consecutive ports in {PORTS:?} are free");
}

fn try_lock(first: u16) -> io::Result<UdpSocket> {
    let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, first))?;
    (first..first + BLOCK).try_for_each(check_unused)?;
    Ok(lock)
}

/// Fails if a server that takes no lock has the port. The probe never listens, so a copy in a forked child blocks nothing.
fn check_unused(port: u16) -> io::Result<()> {
    let probe = TcpSocket::new_v4()?;
    probe.set_reuseaddr(true)?;
    probe.bind((Ipv4Addr::LOCALHOST, port).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{collections::BTreeSet, net::TcpListener};

    #[test]
    fn a_block_stays_locked_after_its_server_has_stopped() {
        let first = reserve_block();
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, first)).unwrap();
        assert!(check_unused(first).is_err());
        drop(server);
        assert!(try_lock(first).is_err());
    }

    #[test]
    fn no_port_is_reserved_twice() {
        let ports: BTreeSet<u16> = (0..50).map(|_| reserve()).collect();
        assert_eq!(ports.len(), 50);
    }
}
