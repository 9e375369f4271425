//! One machine of a new cluster: its configuration and its commands.

use super::{database::Database, hosts::Host};
use crate::dev::Listener;
use toml::Value;

pub(super) const SIDECAR_PORT: u16 = 2305;
pub(super) const API_PORT: u16 = 8470;
pub(super) const PROBES_PORT: u16 = 8471;
pub(super) const ROUTER_PORT: u16 = 8480;
const REPLICATION_FACTOR: usize = 3;

pub(super) fn sidecar_address(host: &Host) -> String {
    format!("tls://{}:{SIDECAR_PORT}", host.in_url())
}

/// What the configurations of all supervisors share.
pub(super) struct Cluster<'a> {
    pub(super) machines: &'a [Machine<'a>],
    pub(super) database: &'a Database,
    pub(super) admin_hash: String,
    /// Whether its sidecars run with `--files`.
    pub(super) has_files: bool,
    pub(super) listeners: &'a [Listener],
    /// Whether the listeners do without client certificates.
    pub(super) program_authenticates: bool,
}

pub(super) struct Machine<'a> {
    pub(super) host: &'a Host,
    /// The name of its supervisor, if it runs one.
    pub(super) supervisor: Option<String>,
    /// The name of its sidecar, if it runs one.
    pub(super) node: Option<String>,
    /// Where its processes find their files.
    pub(super) directory: String,
    /// The sidecar's `--data`.
    pub(super) data: String,
}

impl Machine<'_> {
    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }

    pub(super) fn configuration(&self, name: &str, cluster: &Cluster<'_>) -> String {
        let Cluster { machines, database, admin_hash, has_files, listeners, program_authenticates } = cluster;
        let default_path = if *has_files { "default_path = \"main\"\n" } else { "" };
        let file = |name: &str| Value::from(self.path(name));
        let [ca, certificate, key, token] = ["ca.pem", "tls.pem", "tls.key", "token"].map(file);
        let [api, probes, router] = [API_PORT, PROBES_PORT, ROUTER_PORT].map(|port| self.host.listen(port));
        // Supervisors on one machine cannot share the default socket.
        let socket = if self.host.is_loopback() { "socket = \"\"\n" } else { "" };
        let supervisors = machines.iter().filter(|machine| machine.supervisor.is_some()).count();

        let access = if *program_authenticates { "program_authenticates = true\n" } else { "tls = true\n" };
        let listeners: String = listeners.iter().map(|listener| listener.table(router.ip()) + access).collect();

        let mut database_keys = format!("url = {}\n", Value::from(database.url.as_str()));
        if database.adds_verification {
            database_keys += "sslmode = \"verify-full\"\n";
        }
        database_keys.extend(database.files.iter().map(|own| format!("{} = {}\n", own.key, file(own.name))));

        let mut nodes = Vec::new();
        for Machine { host, node, .. } in *machines {
            let Some(node) = node else { continue };
            let address = sidecar_address(host);
            nodes.push(format!("    {{ storage = \"{node}\", address = \"{address}\", token_file = {token} }},\n"));
        }
        let replication_factor = nodes.len().min(REPLICATION_FACTOR);
        let nodes = nodes.concat();

        format!(
            r#"name = "{name}"
consensus.expected_supervisors = {supervisors}
# It waits for the database and the other machines.
start_timeout = "1h"

[database]
{database_keys}
[health]
tls_ca = {ca}
tls_cert = {certificate}
tls_key = {key}

[router]
listen = "{router}"
{default_path}tls_certificate = {certificate}
tls_key = {key}
tls_client_ca = {ca}
{listeners}
[[virtual_storage]]
name = "default"
default_replication_factor = {replication_factor}
node = [
{nodes}]

[server]
{socket}listen = "{api}"
probes = "{probes}"
tls_certificate = {certificate}
tls_key = {key}

[[server.token]]
name = "admin"
role = "admin"
sha256 = "{admin_hash}"
"#
        )
    }

    /// The words of each command that must keep running. Without the address of a service, the sidecar replicates files.
    pub(super) fn commands(
        &self,
        service: Option<&str>,
        flags: &[String],
        service_command: &[String],
    ) -> Vec<Vec<String>> {
        let mut commands = Vec::new();
        if let Some(name) = &self.node {
            let mut words = vec!["quorate".to_owned(), "sidecar".to_owned()];
            for (flag, value) in [
                ("--name", name.clone()),
                ("--listen", self.host.listen(SIDECAR_PORT).to_string()),
                ("--node-token-file", self.path("token")),
                ("--tls-certificate", self.path("tls.pem")),
                ("--tls-key", self.path("tls.key")),
                ("--tls-ca", self.path("ca.pem")),
                ("--data", self.data.clone()),
            ] {
                words.extend([flag.to_owned(), value]);
            }
            match service {
                Some(address) => words.extend(["--service".to_owned(), self.host.fill(address)]),
                None => words.push("--files".to_owned()),
            }
            words.extend_from_slice(flags);
            if !service_command.is_empty() {
                words.push("--".to_owned());
                words.extend(service_command.iter().map(|word| self.host.fill(word)));
            }
            commands.push(words);
        }
        if self.supervisor.is_some() {
            commands.push(["quorate", "serve", "--config", &self.path("quorate.toml")].map(str::to_owned).into());
        }
        commands
    }
}
