//! Loopback ports for programs.

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    ops::RangeInclusive,
    os::{linux::net::SocketAddrExt as _, unix::net as unix},
};
use tokio::net::TcpSocket;

/// Below the node ports of Kubernetes, and below the ephemeral range, where an outgoing connection could take the port first.
const PORTS: RangeInclusive<u16> = 19_000..=19_999;

/// Where one run of a program listens.
#[derive(Clone)]
pub(crate) struct Addresses {
    /// That of `{port}`.
    pub(crate) main: SocketAddr,
    /// By the `NAME` of each `{port:NAME}`.
    pub(crate) named: BTreeMap<String, SocketAddr>,
}

impl Addresses {
    /// The text for a placeholder. `None`: it names no port.
    pub(super) fn value(&self, placeholder: &str) -> Option<String> {
        Some(match placeholder {
            "listen" => self.main.to_string(),
            "port" => self.main.port().to_string(),
            _ => self.named.get(placeholder.strip_prefix("port:")?)?.port().to_string(),
        })
    }
}

/// A free port that no sidecar in this network namespace gives to another program while the value lives.
pub(super) struct Port {
    pub(super) address: SocketAddr,
    /// An abstract socket, which the kernel releases even after SIGKILL. Holding the port itself would keep the program from binding it.
    _lock: unix::UnixDatagram,
}

impl Port {
    pub(super) fn reserve() -> io::Result<Self> {
        let first = uuid::Uuid::new_v4().as_u128() as usize % PORTS.len();
        for port in PORTS.cycle().skip(first).take(PORTS.len()) {
            match Self::try_reserve(port) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                reserved => return reserved,
            }
        }
        Err(io::Error::other(format!("no port from {} to {} is free", PORTS.start(), PORTS.end())))
    }

    fn try_reserve(port: u16) -> io::Result<Self> {
        let name = unix::SocketAddr::from_abstract_name(format!("quorate-port-{port}"))?;
        let lock = unix::UnixDatagram::bind_addr(&name)?;
        let address = (Ipv4Addr::LOCALHOST, port).into();
        // Without SO_REUSEADDR, which the program may not set either.
        TcpSocket::new_v4()?.bind(address)?;
        Ok(Self { address, _lock: lock })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_is_reserved_or_in_use_goes_to_no_other_program() {
        let reserved = Port::reserve().unwrap();
        let address = reserved.address;
        assert!(Port::try_reserve(address.port()).is_err());
        let _program = std::net::TcpListener::bind(address).unwrap();
        drop(reserved);
        assert!(Port::try_reserve(address.port()).is_err());
    }
}
