//! The nodes of a test's supervisor, as a value for `Config::virtual_storages`: one virtual storage, named `v`.

use crate::config::{NodeConfig, VirtualStorageConfig};
use std::{fmt::Display, str::FromStr};

pub(super) fn name<T: FromStr<Err: Display>>(text: &str) -> T {
    text.parse().unwrap_or_else(|error| panic!("{error}"))
}

/// Nodes with these names and addresses.
pub fn at(nodes: impl IntoIterator<Item = (impl AsRef<str>, impl Display)>) -> Vec<VirtualStorageConfig> {
    let nodes =
        nodes.into_iter().map(|(storage, address)| NodeConfig::new(name(storage.as_ref()), address.to_string()));
    vec![VirtualStorageConfig { nodes: nodes.collect(), ..VirtualStorageConfig::new(name("v")) }]
}

/// Nodes at `tcp://NAME:1`, for a [`ScriptedTransport`](super::probe::ScriptedTransport).
pub fn scripted(names: impl IntoIterator<Item = impl Display>) -> Vec<VirtualStorageConfig> {
    at(names.into_iter().map(|name| (name.to_string(), format!("tcp://{name}:1"))))
}
