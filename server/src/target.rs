//! Which repository a request is about.

use crate::{
    model::{self, Lookup},
    refusal::Refusal,
};
use quorate::{
    Supervisor,
    rules::{
        election::{Primary, Target},
        ids::{NodeId, RepositoryId, VirtualStorage},
    },
};

impl Lookup {
    /// The repository; with a path and without a virtual storage the only one that is configured.
    pub(crate) fn target<C: Clone + Send + Sync + 'static>(&self, at: &Supervisor<C>) -> Result<Target, Refusal> {
        match (self.id, &self.path) {
            (Some(_), Some(_)) => Err(Refusal::invalid("`id` and `path` exclude each other")),
            (None, None) => Err(Refusal::invalid("`path` or `id` is missing")),
            (Some(id), None) => Ok(Target::Id(RepositoryId(id))),
            (None, Some(path)) => {
                let path = path.parse().map_err(|error| Refusal::invalid(format!("path {path:?}: {error}")))?;
                Ok(Target::Path(virtual_storage(self.virtual_storage.as_deref(), at)?, path))
            }
        }
    }
}

/// The virtual storage of this name, or the only one that is configured.
pub(crate) fn virtual_storage<C: Clone + Send + Sync + 'static>(
    name: Option<&str>,
    at: &Supervisor<C>,
) -> Result<VirtualStorage, Refusal> {
    let config = at.config();
    let names: Vec<&str> = config.virtual_storages.iter().map(|configured| configured.name.as_str()).collect();
    match (name, config.virtual_storages.as_slice()) {
        (None, [only]) => Ok(only.name.clone()),
        (None, _) => Err(Refusal::invalid(format!("`virtual_storage` is missing: it must be {}", names.join(" or ")))),
        (Some(name), all) => {
            let known = all.iter().find(|configured| configured.name.as_str() == name);
            let what = || format!("virtual storage {name:?} does not exist: it must be {}", names.join(" or "));
            known.map(|configured| configured.name.clone()).ok_or_else(|| Refusal::missing(what()))
        }
    }
}

/// The configured node with this storage name. Its virtual storage is only needed if several have such a node.
pub(crate) fn node<C: Clone + Send + Sync + 'static>(
    name: &str,
    virtual_storage: Option<&str>,
    at: &Supervisor<C>,
) -> Result<NodeId, Refusal> {
    let nodes = at.nodes();
    let all = nodes.iter().map(|node| node.node());
    let is_meant = |node: &&NodeId| {
        node.storage.as_str() == name && virtual_storage.is_none_or(|of| node.virtual_storage.as_str() == of)
    };
    let found: Vec<&NodeId> = all.clone().filter(is_meant).collect();
    match found.as_slice() {
        [one] => Ok((*one).clone()),
        [] => {
            let known: Vec<String> = all.take(20).map(|node| node.storage.to_string()).collect();
            Err(Refusal::missing(format!("node {name:?} does not exist; there are {}", known.join(", "))))
        }
        several => {
            let of: Vec<&str> = several.iter().map(|node| node.virtual_storage.as_str()).collect();
            Err(Refusal::invalid(format!("`virtual_storage` is missing: {name} is in {}", of.join(" and "))))
        }
    }
}

/// The error for a node that is not in the repository's virtual storage.
pub(crate) fn no_node<C: Clone + Send + Sync + 'static>(name: &str, at: &Supervisor<C>) -> Refusal {
    let refused = node(name, None, at).err();
    refused.unwrap_or_else(|| {
        Refusal::missing(format!("node {name:?} does not exist in the repository's virtual storage"))
    })
}

/// A primary with the address of its node.
pub(crate) fn primary<C: Clone + Send + Sync + 'static>(of: &Primary, at: &Supervisor<C>) -> model::Primary {
    let node = at.node(&NodeId::new(of.virtual_storage.clone(), of.storage.clone()));
    model::Primary { address: node.map(|node| node.address().to_string()), ..of.into() }
}
