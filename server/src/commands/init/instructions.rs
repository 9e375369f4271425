//! What `quorate init` prints. Each line is a comment or a command.

use super::{
    layout::{Layout, shell_line},
    machine::{API_PORT, Machine, ROUTER_PORT, sidecar_address},
    systemd,
};

pub(super) struct Instructions<'a> {
    pub(super) layout: &'a Layout,
    /// The absolute path of `--out`.
    pub(super) out: &'a str,
}

impl Instructions<'_> {
    pub(super) fn for_new_cluster(&self) -> String {
        let out = self.out;
        let machines = self.layout.machines(out);
        let mut text = format!("# Keep {out} private: it has the CA's key and all tokens.\n");
        text += &self.copy(&machines);
        text += &self.start(&machines);
        if self.layout.service.is_none() {
            text += &self.cli(&["repo", "add", "main", "--yes", "--reason", "new cluster"]);
        }
        text += &self.cli(&["status"]);

        text += "\n";
        let tls = format!("by mutual TLS with the files in {out}/client");
        if self.layout.listeners.iter().all(|listener| listener.name.is_some()) {
            text += &format!("# Clients call port {ROUTER_PORT} of any supervisor, {tls}.\n");
        }
        let access = if self.layout.program_authenticates { "with the program's own credentials" } else { &tls };
        for listener in &self.layout.listeners {
            text += &format!("# Clients connect to port {} of any supervisor, {access}.\n", listener.port);
        }
        text
    }

    pub(super) fn for_new_node(&self, machine: &Machine<'_>) -> String {
        let machines = std::slice::from_ref(machine);
        let name = machine.node.as_deref().unwrap_or_default();
        let add = ["add-node", name, &sidecar_address(machine.host), "--reason", "new host"];
        [self.copy(machines), self.start(machines), self.cli(&add), self.cli(&["rebalance"])].concat()
    }

    pub(super) fn copy(&self, machines: &[Machine<'_>]) -> String {
        let source = |machine: &Machine<'_>| format!("{}/hosts/{}/", self.out, machine.host);
        if self.layout.is_local() {
            String::new()
        } else if self.layout.systemd {
            let lines = machines.iter().map(|machine| systemd::copy(machine, &source(machine)));
            format!(
                "\n# Copy each machine's files, after the package is installed there:\n{}",
                String::from_iter(lines)
            )
        } else {
            let target = |machine: &Machine<'_>| format!("{}:{}/", machine.host.in_url(), machine.directory);
            let lines =
                machines.iter().map(|machine| shell_line(&["rsync", "-rp", &source(machine), &target(machine)]));
            format!(
                "\n# Copy each machine's files, as the user that will run quorate there:\n{}",
                String::from_iter(lines)
            )
        }
    }

    fn start(&self, machines: &[Machine<'_>]) -> String {
        let Layout { service, flags, command, .. } = self.layout;
        let mut text = String::new();
        if self.layout.systemd {
            text += "\n# Start the units:\n";
            text.extend(machines.iter().map(|machine| systemd::start(self.layout, machine)));
        } else {
            for machine in machines {
                text += &format!("\n# Keep running on {}:\n", machine.host);
                text.extend(machine.commands(service.as_deref(), flags, command).iter().map(|words| shell_line(words)));
            }
        }
        text + "\n# Then, from here:\n"
    }

    fn cli(&self, command: &[&str]) -> String {
        let servers = self.layout.hosts.iter().map(|host| format!("https://{}:{API_PORT}", host.in_url()));
        let servers = Vec::from_iter(servers).join(",");
        let ca = format!("{}/client/ca.pem", self.out);
        let token = format!("{}/admin.token", self.out);
        shell_line(&[&["quorate", "--server", &servers, "--ca", &ca, "--token-file", &token], command].concat())
    }
}
