//! Operations on zones.

use super::{
    drain::{Drained, drain_all, undrain_all},
    requests::{Context, Prepared, Request, Terms, done, parsed},
};
use crate::{
    access::Role,
    model::{ZoneOperation, ZoneRequest},
    refusal::Refusal,
    target,
    words::{quoted, short_duration},
};
use quorate::{
    Supervisor,
    rules::{
        ids::NodeId,
        labels::{LabelChange, Zone},
    },
};

impl Request for ZoneRequest {
    fn role(&self) -> Role {
        Role::Operator
    }

    fn terms(&self) -> Terms<'_> {
        Terms { reason: self.reason.as_deref(), expect: None, dry_run: self.dry_run }
    }

    async fn prepare<C: Clone + Send + Sync + 'static>(self, context: Context<C>) -> Result<Prepared, Refusal> {
        prepare(context, &self.operation).await
    }

    fn recorded(&self) -> String {
        match &self.operation {
            ZoneOperation::Assign { node, virtual_storage, zone } => {
                let zone = zone.as_ref().map_or_else(|| "--none".to_owned(), |zone| quoted(zone));
                let within = virtual_storage.as_ref().map(|name| format!(" --virtual-storage {}", quoted(name)));
                format!("zone {} {zone}{}", quoted(node), within.unwrap_or_default())
            }
            ZoneOperation::Drain { zone, for_ms } => {
                let lasting = for_ms.map(|ms| format!(" --for {}", short_duration(ms))).unwrap_or_default();
                format!("drain --zone {}{lasting}", quoted(zone))
            }
            ZoneOperation::Undrain { zone } => format!("undrain --zone {}", quoted(zone)),
        }
    }
}

/// The nodes of a zone; refuses one without any.
fn nodes_of<C: Clone + Send + Sync + 'static>(zone: &str, at: &Supervisor<C>) -> Result<Vec<NodeId>, Refusal> {
    let (labels, name) = (at.labels(), parsed::<Zone>("zone", zone)?);
    let nodes: Vec<NodeId> = labels.nodes_in(&name).into_iter().filter(|node| at.node(node).is_some()).collect();
    if nodes.is_empty() {
        return Err(no_zone(zone, labels.zones.values()));
    }
    Ok(nodes)
}

/// The error for a zone without nodes.
pub(crate) fn no_zone<'a>(zone: &str, known: impl Iterator<Item = &'a Zone>) -> Refusal {
    let mut known: Vec<&str> = known.map(Zone::as_str).collect();
    known.sort_unstable();
    known.dedup();
    let known = if known.is_empty() {
        "no node has one; `quorate zone NODE ZONE` sets it".to_owned()
    } else {
        format!("there are {}", known.join(", "))
    };
    Refusal::missing(format!("zone {zone:?} has no node: {known}"))
}

async fn prepare<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    operation: &ZoneOperation,
) -> Result<Prepared, Refusal> {
    let (node, virtual_storage, zone) = match operation {
        ZoneOperation::Assign { node, virtual_storage, zone } => (node, virtual_storage, zone),
        ZoneOperation::Drain { zone, for_ms } => {
            let nodes = nodes_of(zone, &context.supervisor)?;
            return drain_all(context, Drained::zone(zone, nodes), *for_ms).await;
        }
        ZoneOperation::Undrain { zone } => {
            let nodes = nodes_of(zone, &context.supervisor)?;
            return undrain_all(context, Drained::zone(zone, nodes)).await;
        }
    };
    let supervisor = context.supervisor;
    let node = target::node(node, virtual_storage.as_deref(), &supervisor)?;
    let zone = zone.as_deref().map(|zone| parsed::<Zone>("zone", zone)).transpose()?;
    let storage = node.storage.clone();
    let before = supervisor.labels().zones.get(&node).cloned();
    let place = |zone: Option<&Zone>| zone.map_or_else(|| "in no zone".to_owned(), |zone| format!("in zone {zone}"));
    if before == zone {
        return Ok(Prepared::nothing(format!("{storage} is {} already.", place(zone.as_ref()))));
    }
    let text = format!("{storage} is {} and will be {}. No data moves.", place(before.as_ref()), place(zone.as_ref()));
    Ok(Prepared::new(text, place(before.as_ref()), async move {
        let after = place(zone.as_ref());
        supervisor.label_set(&LabelChange::Zone(node, zone)).await?;
        Ok(done(format!("{storage} is {after}."), after))
    }))
}
