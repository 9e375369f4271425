//! The TCP listeners of this supervisor's router, compared with the ports that sidecars open.

use super::problem::{LISTED_MAX, problem};
use crate::{
    facts::Facts,
    model::{Level, Problem},
    words::{number, quoted},
};
use quorate::rules::sidecar::{Programs, flag_of_port};
use quorate_router::ListenerStatus;

pub(super) fn problems(facts: &Facts) -> Vec<Problem> {
    let listeners = facts.router.iter().flat_map(|router| &router.listeners);
    let mut all: Vec<_> =
        listeners.flat_map(|listener| [Some(state(listener)), closed_ports(listener, facts)]).flatten().collect();
    all.sort_by_key(|problem| std::cmp::Reverse(problem.level));
    all.truncate(LISTED_MAX);
    all
}

/// Whether the latest connection of any listener has not reached its program.
pub(super) fn are_refusing(facts: &Facts) -> bool {
    facts.router.iter().flat_map(|router| &router.listeners).any(|listener| listener.refusal.is_some())
}

fn state(listener: &ListenerStatus) -> Problem {
    let ListenerStatus { listen, path, .. } = listener;
    let port = listener.port.as_ref().map(|name| format!(", port {name},")).unwrap_or_default();
    let open = number(listener.connections.into());
    let limit = number(listener.connections_max.into());
    let text = format!("The TCP listener {listen} for {path}{port} has {open} of {limit} connections");
    match &listener.refusal {
        None => problem(Level::Ok, format!("{text}."), None),
        Some(why) => problem(
            Level::Warning,
            format!("{text}, and has refused the last: {why}."),
            format!("quorate explain {}", quoted(path)),
        ),
    }
}

/// Names the nodes that would refuse the listener's connections, before a failover finds them.
fn closed_ports(listener: &ListenerStatus, facts: &Facts) -> Option<Problem> {
    let port = listener.port.as_deref();
    let is_open = |programs: &Programs| port.map_or(programs.is_tcp, |name| programs.exposed.contains(name));
    let sidecars =
        facts.sidecar_details.iter().filter(|(node, _)| node.virtual_storage.as_str() == listener.virtual_storage);
    let closed = sidecars.filter(|(_, details)| !details.programs.as_ref().is_some_and(is_open));
    let nodes: Vec<_> = closed.map(|(node, _)| node.storage.as_str()).take(LISTED_MAX).collect();
    if nodes.is_empty() {
        return None;
    }
    let text = format!(
        "The TCP listener {} cannot reach a program on {}: the sidecar needs --files {}.",
        listener.listen,
        nodes.join(", "),
        flag_of_port(port)
    );
    Some(problem(Level::Warning, text, None))
}
