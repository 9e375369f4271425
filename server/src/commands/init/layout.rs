//! Which machine runs what. It is stored beside the credentials, so that a later host gets the same commands.

use super::{
    hosts::Host,
    machine::{API_PORT, Machine, PROBES_PORT, ROUTER_PORT, SIDECAR_PORT},
};
use crate::dev::Listener;
use quorate::rules::address::{AddressParts, NodeAddress};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub(super) const LAYOUT_FILE: &str = "layout.json";
/// Maximum number of hosts in each list.
const HOSTS_MAX: usize = 1_000;

/// The fields are the flags of `quorate init`.
#[derive(Serialize, Deserialize)]
pub(super) struct Layout {
    pub(super) hosts: Vec<Host>,
    /// A node is named by its place in this list.
    pub(super) nodes: Vec<Host>,
    pub(super) install: String,
    pub(super) data: String,
    /// `None`: sidecars replicate files.
    pub(super) service: Option<String>,
    /// Further flags of each sidecar.
    #[serde(default)]
    pub(super) flags: Vec<String>,
    pub(super) command: Vec<String>,
    #[serde(default)]
    pub(super) listeners: Vec<Listener>,
    #[serde(default)]
    pub(super) program_authenticates: bool,
    pub(super) systemd: bool,
}

impl Layout {
    /// Whether all processes run on this machine.
    pub(super) fn is_local(&self) -> bool {
        self.hosts.first().is_some_and(Host::is_loopback)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        for (flag, hosts) in [("hosts", &self.hosts), ("nodes", &self.nodes)] {
            if hosts.len() > HOSTS_MAX {
                return Err(format!("--{flag} names {} hosts: at most {HOSTS_MAX} are allowed", hosts.len()));
            }
            let mut seen = BTreeSet::new();
            if let Some(host) = hosts.iter().find(|host| !seen.insert(*host)) {
                return Err(format!("--{flag} names {host} twice: each needs its own address"));
            }
            if let Some(host) = hosts.iter().find(|host| host.is_loopback() != self.is_local()) {
                return Err(format!("--{flag} {host} is not allowed: all hosts must be on loopback, or none"));
            }
        }
        if self.systemd && self.is_local() {
            return Err("--systemd is not allowed with loopback hosts: a machine has one of each unit".to_owned());
        }
        if self.systemd && self.command.iter().chain(&self.flags).any(|word| word.contains(char::is_control)) {
            return Err("--systemd is not allowed with a control character in COMMAND: put it into a script".to_owned());
        }

        self.check_listeners()?;

        let Some(template) = &self.service else { return Ok(()) };
        for host in &self.nodes {
            let service = NodeAddress::new(host.fill(template)).map_err(|why| format!("--service: {why}"))?;
            // Several sidecars would apply each write to one service.
            if self.nodes.len() > 1 && !template.contains("{host}") && (host.is_loopback() || self.is_listed(&service))
            {
                let allowed = "each node needs its own, as with tcp://{host}:50051";
                return Err(format!("--service {template} is not allowed: {allowed}"));
            }
        }
        Ok(())
    }

    fn check_listeners(&self) -> Result<(), String> {
        let mut taken = BTreeSet::from([SIDECAR_PORT, API_PORT, PROBES_PORT, ROUTER_PORT]);
        for Listener { port, name } in &self.listeners {
            let flag = name.as_ref().map_or_else(|| format!("--tcp {port}"), |name| format!("--expose {name}={port}"));
            if self.service.is_some() {
                return Err(format!("{flag} needs --files"));
            }
            if !taken.insert(*port) {
                return Err(format!("{flag} is not allowed: quorate or another listener has that port"));
            }
            let placeholder = name.as_ref().map(|name| format!("{{port:{name}}}"));
            if let Some(missing) = placeholder.filter(|text| !self.command.iter().any(|word| word.contains(text))) {
                return Err(format!("{flag} is not allowed: COMMAND has no {missing}"));
            }
        }
        Ok(())
    }

    /// Whether the address names one of the machines.
    fn is_listed(&self, address: &NodeAddress) -> bool {
        let (AddressParts::Tcp { host, .. } | AddressParts::Tls { host, .. } | AddressParts::Dns { host, .. }) =
            address.place()
        else {
            return false;
        };
        host.parse().is_ok_and(|host| self.nodes.contains(&host) || self.hosts.contains(&host))
    }

    pub(super) fn machines(&self, out: &str) -> Vec<Machine<'_>> {
        let only_nodes = self.nodes.iter().filter(|node| !self.hosts.contains(node));
        let machines = self.hosts.iter().chain(only_nodes).map(|host| {
            let number_in = |hosts: &[Host]| Some(hosts.iter().position(|listed| listed == host)? + 1);
            Machine {
                host,
                supervisor: number_in(&self.hosts).map(|number| format!("s{number}")),
                node: number_in(&self.nodes).map(|number| format!("g{number}")),
                directory: if host.is_loopback() { format!("{out}/hosts/{host}") } else { self.install.clone() },
                data: if host.is_loopback() { format!("{out}/data/{host}") } else { self.data.clone() },
            }
        });
        machines.collect()
    }
}

pub(super) fn shell_line(words: &[impl AsRef<str>]) -> String {
    // Fails only for a NUL byte, which no argument has.
    shlex::try_join(words.iter().map(AsRef::as_ref)).unwrap_or_default() + "\n"
}
