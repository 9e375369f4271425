//! Operations on nodes and on the places of replicas. Each ends when its change is stored; movers do the rest.

mod nodes;
mod replicas;

use super::requests::{Context, Prepared, Request, Terms, check_texts};
use crate::{
    access::Role,
    history,
    model::{PlacementOperation, PlacementRequest},
    refusal::Refusal,
    words::{count, duration, number, quoted, size},
};
use quorate::{
    placement::PlacementError,
    rules::{
        ids::Storage,
        placement::{PlacementSettings, Plan},
    },
};
use std::collections::BTreeMap;

/// Maximum number of lines in a plan.
const LINES_MAX: usize = 20;

impl Request for PlacementRequest {
    fn role(&self) -> Role {
        use PlacementOperation::{AddNode, Erase, RemoveNode};
        // A new node gets the nodes' token, and data.
        if matches!(self.operation, AddNode { .. } | RemoveNode { .. } | Erase { .. }) {
            Role::Admin
        } else {
            Role::Operator
        }
    }

    fn terms(&self) -> Terms<'_> {
        Terms { reason: self.reason.as_deref(), expect: self.expect.as_deref(), dry_run: self.dry_run }
    }

    fn check(&self) -> Result<(), String> {
        if self.expect.is_some()
            && !matches!(self.operation, PlacementOperation::Move { .. } | PlacementOperation::Erase { .. })
        {
            return Err(
                "expect is not allowed here: it is for operations on one repository, which has an epoch".to_owned()
            );
        }
        check_texts(self, self.reason.as_deref())
    }

    fn recorded(&self) -> String {
        let flag = |name: &str, value: &Option<String>| {
            value.as_ref().map(|value| format!(" --{name} {}", quoted(value))).unwrap_or_default()
        };
        let within = |of| flag("virtual-storage", of);
        match &self.operation {
            PlacementOperation::AddNode { node, virtual_storage, address, zone } => {
                format!(
                    "add-node {} {}{}{}",
                    quoted(node),
                    quoted(address),
                    flag("zone", zone),
                    within(virtual_storage)
                )
            }
            PlacementOperation::Decommission { node, virtual_storage, cancel } => {
                format!(
                    "decommission {}{}{}",
                    quoted(node),
                    if *cancel { " --cancel" } else { "" },
                    within(virtual_storage)
                )
            }
            PlacementOperation::RemoveNode { node, virtual_storage } => {
                format!("remove-node {}{}", quoted(node), within(virtual_storage))
            }
            PlacementOperation::Rebalance { continuous } => {
                format!("rebalance{}", continuous.map_or("", |is_on| if is_on { " --on" } else { " --off" }))
            }
            PlacementOperation::Move { repository, from, to } => {
                format!("repo move {} --from {} --to {}", history::repository(repository), quoted(from), quoted(to))
            }
            PlacementOperation::ReplicationFactor { pattern, virtual_storage, factor } => {
                format!("replication-factor --pattern {} --copies {factor}{}", quoted(pattern), within(virtual_storage))
            }
            PlacementOperation::Erase { repository } => {
                format!("repo remove {} --data", history::repository(repository))
            }
            PlacementOperation::CancelMoves => "cancel-moves".to_owned(),
        }
    }

    async fn prepare<C: Clone + Send + Sync + 'static>(self, context: Context<C>) -> Result<Prepared, Refusal> {
        match self.operation {
            PlacementOperation::AddNode { node, virtual_storage, address, zone } => {
                nodes::add(
                    context.supervisor,
                    &node,
                    virtual_storage.as_deref(),
                    address,
                    zone.as_deref(),
                    self.reason.as_deref(),
                )
                .await
            }
            PlacementOperation::Decommission { node, virtual_storage, cancel } => {
                nodes::decommission(context.supervisor, &node, virtual_storage.as_deref(), cancel).await
            }
            PlacementOperation::RemoveNode { node, virtual_storage } => {
                nodes::remove(context.supervisor, &node, virtual_storage.as_deref()).await
            }
            PlacementOperation::Rebalance { continuous } => replicas::rebalance(context.supervisor, continuous).await,
            PlacementOperation::Move { repository, from, to } => {
                replicas::move_one(context, &repository, &from, &to).await
            }
            PlacementOperation::ReplicationFactor { pattern, virtual_storage, factor } => {
                replicas::factor(context.supervisor, pattern, virtual_storage.as_deref(), factor).await
            }
            PlacementOperation::Erase { repository } => replicas::erase(context, &repository).await,
            PlacementOperation::CancelMoves => replicas::cancel(context.supervisor).await,
        }
    }
}

/// As in `12 replicas move, with 1.2 GB, in at least 12s`.
fn extent(plans: &[Plan], settings: &PlacementSettings) -> String {
    let moves = plans.iter().flat_map(|plan| &plan.moves).filter(|one| one.from != one.to).count() as u64;
    let bytes: u64 = plans.iter().map(Plan::bytes).sum();
    let moves = count(moves, "replica changes its place", "replicas change their places");
    match bytes / (u64::from(settings.move_rate.max(1)) << 20) {
        _ if bytes == 0 => moves,
        0 => format!("{moves}, and {} are copied", size(bytes)),
        seconds => format!("{moves}, and {} are copied in about {} or more", size(bytes), duration(seconds * 1_000)),
    }
}

/// The moves by source, target and reason, a line each.
fn lines(plans: &[Plan]) -> Vec<String> {
    let mut groups = BTreeMap::<_, (u64, u64)>::new();
    for one in plans.iter().flat_map(|plan| &plan.moves) {
        let (moves, bytes) = groups.entry((one.reason, &one.from, &one.to)).or_default();
        (*moves, *bytes) = (*moves + 1, *bytes + one.bytes);
    }
    let name =
        |storage: &Option<Storage>, otherwise: &str| storage.as_ref().map_or(otherwise, Storage::as_str).to_owned();
    let more = groups
        .len()
        .checked_sub(LINES_MAX)
        .filter(|more| *more > 0)
        .map(|more| format!("and {more} more pairs of nodes"));
    let lines = groups.into_iter().take(LINES_MAX).map(|((reason, from, to), (moves, bytes))| {
        let bytes = if bytes > 0 { format!(", {}", size(bytes)) } else { String::new() };
        match (from, to) {
            (None, None) => format!("stay where they are: {}", number(moves)),
            _ => format!(
                "{} → {}: {}{bytes} ({})",
                name(from, "new"),
                name(to, "deleted"),
                number(moves),
                reason.as_str()
            ),
        }
    });
    lines.chain(more).chain(unknown_sizes(plans)).collect()
}

fn unknown_sizes(plans: &[Plan]) -> Option<String> {
    let moves = plans.iter().flat_map(|plan| &plan.moves);
    let unknown = moves.filter(|planned| planned.to.is_some() && planned.bytes == 0).count() as u64;
    let replicas = count(unknown, "replica", "replicas");
    (unknown > 0).then(|| format!("no size is known for {replicas}, so the targets may lack the space"))
}

impl From<PlacementError> for Refusal {
    fn from(error: PlacementError) -> Refusal {
        match error {
            PlacementError::Failed(error) => error.into(),
            error => Refusal::conflict(error.to_string()),
        }
    }
}
