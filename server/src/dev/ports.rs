//! The loopback ports that a cluster chooses for itself.

use super::wait::Failure;
use std::{
    net::{Ipv4Addr, TcpListener, UdpSocket},
    ops::Range,
};

/// Below the ephemeral range, so that no outgoing connection takes the port of a dead node.
const PORTS: Range<u16> = 10_000..19_000;

/// TCP ports that no other cluster takes while the value lives, even if their node is dead.
#[derive(Default)]
pub(super) struct Ports {
    /// The UDP ports of the same numbers. Holding a TCP port itself would keep the node from listening.
    locks: Vec<UdpSocket>,
}

impl Ports {
    pub(super) fn reserve(&mut self) -> Result<u16, Failure> {
        let start = (std::process::id() as usize * 31) % PORTS.len();
        for port in PORTS.cycle().skip(start).take(PORTS.len()) {
            let address = (Ipv4Addr::LOCALHOST, port);
            if let Ok(lock) = UdpSocket::bind(address)
                && TcpListener::bind(address).is_ok()
            {
                self.locks.push(lock);
                return Ok(port);
            }
        }
        Err("no port is free".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_on_which_nothing_listens_goes_to_no_other_cluster() {
        let mut first = Ports::default();
        assert_ne!(first.reserve().unwrap(), Ports::default().reserve().unwrap());
    }
}
