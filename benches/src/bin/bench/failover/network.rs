//! A network that can lose packets: the nodes run behind their own link.
//!
//! Packets are lost because of a wrong entry in the ARP table, which sends them to a station that does not exist.
//! Nothing is refused or reset, and no kernel module is needed, unlike with a packet filter or `netem`.

use quorate_benches::Error as Failure;
use std::{net::Ipv4Addr, process::Command};

/// The address of the first node. The others follow.
pub(crate) const OUTSIDE: Ipv4Addr = Ipv4Addr::new(10, 199, 0, 11);
const NAME: &str = "quorate-bench";
const HERE: &str = "quorate-b0";
const THERE: &str = "quorate-b1";
/// A hardware address that does not exist.
const MISSING_STATION: &str = "02:00:00:00:00:01";
/// One for each node.
const ADDRESSES: u32 = 3;

/// The namespace and its link, removed when dropped.
pub(crate) struct Network(());

impl Network {
    /// Creates the network. The error says which permission is missing.
    pub(crate) fn new() -> Result<Network, Failure> {
        // Removes what a killed run left behind.
        drop(Network(()));
        run(&["netns", "add", NAME])?;
        let network = Network(());
        run(&["link", "add", HERE, "type", "veth", "peer", "name", THERE])?;
        run(&["link", "set", THERE, "netns", NAME])?;
        let first = u32::from(OUTSIDE);
        run(&["addr", "add", &format!("{}/24", Ipv4Addr::from(first.saturating_sub(10))), "dev", HERE])?;
        run(&["link", "set", HERE, "up"])?;
        for offset in 0..ADDRESSES {
            let address = format!("{}/24", Ipv4Addr::from(first.saturating_add(offset)));
            run(&["-n", NAME, "addr", "add", &address, "dev", THERE])?;
        }
        for link in [THERE, "lo"] {
            run(&["-n", NAME, "link", "set", link, "up"])?;
        }
        Ok(network)
    }

    pub(crate) fn name(&self) -> &'static str {
        NAME
    }

    /// Drops all packets to this address.
    pub(crate) fn drop_to(&self, address: std::net::IpAddr) -> Result<(), Failure> {
        let address = address.to_string();
        run(&["neigh", "replace", &address, "lladdr", MISSING_STATION, "dev", HERE, "nud", "permanent"])
    }

    /// Delivers packets to this address again.
    pub(crate) fn heal(&self, address: std::net::IpAddr) -> Result<(), Failure> {
        run(&["neigh", "del", &address.to_string(), "dev", HERE])
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // The link may already be gone with the namespace.
        let _ = run(&["link", "del", HERE]);
        let _ = run(&["netns", "del", NAME]);
    }
}

fn run(words: &[&str]) -> Result<(), Failure> {
    let output = Command::new("ip").args(words).output().map_err(|error| format!("ip (iproute2): {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("ip {}: {}", words.join(" "), String::from_utf8_lossy(&output.stderr).trim()).into())
}
