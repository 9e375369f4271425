//! The container image and the Kubernetes manifests. Neither Docker nor Kubernetes is needed: names, ports and paths
//! must agree with each other.

use super::{list, read, text, yaml};
use serde_json::{Value, json};

const DOCKERFILE: &str = "packaging/docker/Dockerfile";

/// The value of a key in a table of a simple TOML text; `""` is the top level.
fn setting<'a>(toml: &'a str, table: &str, key: &str) -> &'a str {
    let mut current = "";
    for line in toml.lines() {
        match line.split_once(" = ") {
            Some((name, value)) if current == table && name == key => return value.trim_matches('"'),
            Some(_) => {}
            None if line.starts_with('[') => current = line.trim_matches(['[', ']']),
            None => {}
        }
    }
    panic!("[{table}] has no {key}:\n{toml}")
}

fn port(address: &str) -> u64 {
    address.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or_else(|| panic!("no port: {address}"))
}

/// The named item of a list.
fn named<'a>(items: &'a [Value], name: &str) -> &'a Value {
    items.iter().find(|item| item["name"] == name).unwrap_or_else(|| panic!("no {name} in {items:#?}"))
}

struct Manifests {
    all: Vec<Value>,
}

impl Manifests {
    fn read() -> Self {
        Self { all: yaml("packaging/kubernetes/quorate.yaml") }
    }

    fn of_kind<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a Value> {
        self.all.iter().filter(move |manifest| manifest["kind"] == kind)
    }

    fn one<'a>(&'a self, kind: &'a str) -> &'a Value {
        self.of_kind(kind).next().unwrap_or_else(|| panic!("no {kind}"))
    }

    fn config(&self) -> &str {
        text(self.one("ConfigMap"), "/data/quorate.toml")
    }

    fn container(&self) -> &Value {
        &list(self.one("StatefulSet"), "/spec/template/spec/containers")[0]
    }
}

#[test]
fn ports_are_those_of_the_configuration() {
    let manifests = Manifests::read();
    let container = manifests.container();
    let ports = list(container, "/ports");
    let [api, probes] = ["listen", "probes"].map(|key| port(setting(manifests.config(), "server", key)));
    assert_eq!(named(ports, "api")["containerPort"], api);
    assert_eq!(named(ports, "probes")["containerPort"], probes);
    let template = &manifests.one("StatefulSet")["spec"]["template"];
    let annotations = &template["metadata"]["annotations"];
    assert_eq!(annotations["prometheus.io/port"], json!(probes.to_string()));
    assert_eq!(annotations["prometheus.io/path"], "/metrics");
    assert_eq!(manifests.of_kind("Service").count(), 2);
    for service in manifests.of_kind("Service") {
        assert_eq!(service["spec"]["selector"], template["metadata"]["labels"]);
        for port in list(service, "/spec/ports") {
            assert_eq!(port["port"], named(ports, text(port, "/targetPort"))["containerPort"], "{port}");
        }
    }
}

#[test]
fn only_a_dead_event_loop_restarts_a_supervisor() {
    let manifests = Manifests::read();
    let container = manifests.container();
    for (probe, path) in [("livenessProbe", "/livez"), ("readinessProbe", "/readyz")] {
        assert_eq!(container[probe]["httpGet"], json!({ "path": path, "port": "probes" }), "{probe}");
    }
    assert_eq!(container["startupProbe"], Value::Null, "a start waits for the database");
}

#[test]
fn the_supervisors_have_stable_names_and_their_files() {
    let manifests = Manifests::read();
    let (set, container) = (manifests.one("StatefulSet"), manifests.container());
    let expected = setting(manifests.config(), "consensus", "expected_supervisors");
    assert_eq!(set["spec"]["replicas"].to_string(), expected);
    let labels = &set["spec"]["template"]["metadata"]["labels"];
    assert_eq!(set["spec"]["selector"]["matchLabels"], *labels);
    assert_eq!(manifests.one("PodDisruptionBudget")["spec"]["selector"]["matchLabels"], *labels);
    assert!(manifests.of_kind("Service").any(|service| service["metadata"]["name"] == set["spec"]["serviceName"]));

    let variables = list(container, "/env");
    assert_eq!(text(named(variables, "QUORATE_NAME"), "/valueFrom/fieldRef/fieldPath"), "metadata.name");
    text(named(variables, "QUORATE_DATABASE__URL"), "/valueFrom/secretKeyRef/name");

    let mounts = list(container, "/volumeMounts");
    for mount in mounts {
        named(list(set, "/spec/template/spec/volumes"), text(mount, "/name"));
    }
    let certificate = setting(manifests.config(), "server", "tls_certificate");
    for file in [certificate, "/etc/quorate/quorate.toml", "/run/quorate/quorate.sock"] {
        let folder = file.rsplit_once('/').expect("a path").0;
        assert!(mounts.iter().any(|mount| mount["mountPath"] == folder), "{file} is in no volume");
    }
}

#[test]
fn the_image_has_the_binary_of_the_profile_for_packages() {
    let dockerfile = read(DOCKERFILE);
    assert!(read("Cargo.toml").contains("\n[profile.dist]\n"));
    assert!(dockerfile.contains(" --profile dist "));
    assert!(dockerfile.contains("/target/dist/quorate "));
}

#[test]
fn the_image_runs_the_daemon_without_root() {
    let dockerfile = read(DOCKERFILE);
    let last = |instruction: &str| {
        let found = dockerfile.lines().rev().find_map(|line| line.strip_prefix(instruction));
        found.unwrap_or_else(|| panic!("{DOCKERFILE} has no{instruction}")).trim()
    };
    let command = [last("ENTRYPOINT "), last("CMD ")].map(|list| {
        serde_json::from_str::<Vec<String>>(list).unwrap_or_else(|error| panic!("{list} is not the exec form: {error}"))
    });
    let unit = read("packaging/systemd/quorate.service");
    assert!(unit.contains(&format!("\nExecStart={}\n", command.concat().join(" "))), "{command:?}");

    let user = last("USER ").split(':').next().and_then(|user| user.parse::<u64>().ok());
    assert!(user.is_some_and(|user| user > 0), "Kubernetes checks only numbers");
    let manifests = Manifests::read();
    assert_eq!(manifests.one("StatefulSet")["spec"]["template"]["spec"]["securityContext"]["runAsUser"], json!(user));

    // A relative path of a database begins there.
    assert_eq!(last("WORKDIR "), last("VOLUME "));

    let workspace = read("Cargo.toml");
    let rust = setting(&workspace, "workspace.package", "rust-version");
    assert!(dockerfile.contains(&format!("\nFROM rust:{rust}-")), "the workspace needs Rust {rust}");
}
