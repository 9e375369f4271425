//! Adds, decommissions and removes nodes.

use super::{extent, lines};
use crate::{
    model::JOIN_REASON,
    operations::requests::{Prepared, done, parsed},
    refusal::Refusal,
    target,
    words::count,
};
use quorate::{
    Error, Supervisor,
    placement::{NodeUsage, PlacementError},
    rules::{
        health::Verdict,
        ids::{NodeId, Zone},
    },
};

pub(super) async fn add<C: Clone + Send + Sync + 'static>(
    at: Supervisor<C>,
    name: &str,
    virtual_storage: Option<&str>,
    address: String,
    zone: Option<&str>,
    reason: Option<&str>,
) -> Result<Prepared, Refusal> {
    let node = NodeId::new(target::virtual_storage(virtual_storage, &at)?, parsed("node", name)?);
    let (zone, storage) = (zone.map(|zone| parsed::<Zone>("zone", zone)).transpose()?, node.storage.clone());
    let is_changed = at.check_add_node(&node, &address).await?;
    if is_changed && reason == Some(JOIN_REASON) {
        at.check_join(&node, &address).await?;
    }
    if !is_changed && zone.as_ref().is_none_or(|zone| at.labels().zones.get(&node) == Some(zone)) {
        return Ok(Prepared::nothing(format!("{storage} is at {address} already.")));
    }
    let (before, place) = (
        at.node(&node).map(|known| known.address().to_string()),
        zone.as_ref().map(|zone| format!(", in zone {zone}")),
    );
    let text = format!("All supervisors use {storage} at {address}{}.", place.unwrap_or_default());
    let mut details = Vec::new();
    if before.is_none() {
        let states = at.repository_states().await?;
        let everywhere =
            states.iter().filter(|(state, _)| state.virtual_storage == node.virtual_storage && state.is_everywhere());
        let everywhere = Some(everywhere.map(|(_, many)| many).sum()).filter(|many| *many > 0);
        details.extend(everywhere.map(|many| {
            let have = count(many, "repository has", "repositories have");
            format!("{have} no replication factor, and so a replica on each new node: `quorate replication-factor --all` sets one")
        }));
    }
    let result = text.clone();
    let mut notes = details.clone();
    let work = async move {
        at.add_node(&node, &address, zone).await?;
        if at.health_consensus().is_none_or(|known| known.verdict(&node) != Verdict::Healthy) {
            notes.push(format!(
                "{storage} is not healthy yet, and gets no replica until it is: see `quorate node {storage}`"
            ));
        }
        let mut report = done(result, address);
        (report.details, report.next) = (notes, Some("quorate rebalance".to_owned()));
        Ok(report)
    };
    Ok(Prepared::refusable(text, before, work).with_details(details))
}

/// A configured node, or one that only the database still knows.
async fn known<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    name: &str,
    virtual_storage: Option<&str>,
) -> Result<(NodeId, Option<NodeUsage>), Refusal> {
    let node = match target::node(name, virtual_storage, at) {
        Ok(node) => node,
        Err(unknown) => {
            NodeId::new(target::virtual_storage(virtual_storage, at).map_err(|_| unknown)?, parsed("node", name)?)
        }
    };
    let usage = at.placement_report().await?.nodes.into_iter().find(|usage| usage.node == node);
    Ok((node, usage))
}

pub(super) async fn decommission<C: Clone + Send + Sync + 'static>(
    at: Supervisor<C>,
    name: &str,
    virtual_storage: Option<&str>,
    cancel: bool,
) -> Result<Prepared, Refusal> {
    let (node, usage) = known(&at, name, virtual_storage).await?;
    let (storage, is_leaving) = (node.storage.clone(), usage.as_ref().is_some_and(|usage| usage.condition.is_leaving));
    match (cancel, is_leaving) {
        (true, false) if usage.is_none() => Err(target::no_node(name, &at)),
        (true, false) => Ok(Prepared::nothing(format!("{storage} is not being decommissioned."))),
        (false, true) => Ok(Prepared::nothing(format!("{storage} is being decommissioned already."))),
        (true, true) => {
            let text = format!("{storage} stays. Replicas that have moved do not come back by themselves.");
            Ok(Prepared::new(text.clone(), "leaving".to_owned(), async move {
                at.cancel_decommission(&node).await?;
                Ok(done(text, "active".to_owned()))
            }))
        }
        (false, false) => {
            let plans = match at.plan_decommission(&node).await {
                Err(PlacementError::Failed(Error::NodeNotFound(_))) => {
                    return Err(target::no_node(name, &at));
                }
                planned => [planned?],
            };
            let text = format!("{storage} is emptied: {}.", extent(&plans, &at.placement_settings()));
            let work = async move {
                at.decommission(&node).await?;
                let mut report = done(format!("{storage} is being decommissioned."), "leaving".to_owned());
                report.next = Some("quorate moves".to_owned());
                Ok(report)
            };
            Ok(Prepared::refusable(text, "active".to_owned(), work).with_details(lines(&plans)))
        }
    }
}

pub(super) async fn remove<C: Clone + Send + Sync + 'static>(
    at: Supervisor<C>,
    name: &str,
    virtual_storage: Option<&str>,
) -> Result<Prepared, Refusal> {
    let (node, usage) = known(&at, name, virtual_storage).await?;
    match at.check_remove_node(&node).await {
        Err(PlacementError::Failed(Error::NodeNotFound(_))) => return Err(target::no_node(name, &at)),
        checked => checked?,
    }
    let left = match usage.map(|usage| usage.deletions) {
        None => " The database does not know this node: all data on it is given up.".to_owned(),
        Some(0) => String::new(),
        Some(left) => {
            format!(" The data of {} stays on its disk: wipe that.", count(left, "repository", "repositories"))
        }
    };
    let text = format!("All supervisors forget {}.{left}", node.storage);
    Ok(Prepared::refusable(text.clone(), "decommissioned".to_owned(), async move {
        at.remove_node(&node).await?;
        Ok(done(text, "removed".to_owned()))
    }))
}
