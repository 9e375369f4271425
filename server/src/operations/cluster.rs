//! Operations on nodes, supervisors and settings.

use super::{
    requests::{Context, Prepared, done, foreign_nodes, parsed},
    zones::no_zone,
};
use crate::{
    refusal::Refusal,
    target,
    words::{duration, millis, parse_duration},
};
use quorate::rules::{
    ids::SupervisorName, labels::LabelChange, placement::PlacementSettings, quorum::WriteQuorum, settings::Settings,
};
use serde_json::{Map, Value, json};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{sleep, timeout};

/// How long a change of settings waits until this supervisor uses them.
const TAKEN_OVER_MAX: Duration = Duration::from_secs(2);

pub(super) async fn priority<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    node: &str,
    virtual_storage: Option<&str>,
    priority: u16,
) -> Result<Prepared, Refusal> {
    let supervisor = context.supervisor;
    let node = target::node(node, virtual_storage, &supervisor)?;
    let before = supervisor.cluster_status().await?.storages.get(&node).copied().unwrap_or_default().priority;
    let storage = node.storage.clone();
    if before == i32::from(priority) {
        return Ok(Prepared::nothing(format!("The priority of {storage} is {priority} already.")));
    }
    let effect = if priority == 0 { " Its primaries move at their next lookup." } else { "" };
    let text = format!("The priority of {storage} changes from {before} to {priority}.{effect}");
    Ok(Prepared::new(text, before.to_string(), async move {
        supervisor.storage_priority(&node, priority).await?;
        Ok(done(format!("The priority of {storage} is {priority}."), priority.to_string()))
    }))
}

pub(super) fn clear_penalty<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    node: &str,
    virtual_storage: Option<&str>,
) -> Result<Prepared, Refusal> {
    let supervisor = context.supervisor;
    let node = target::node(node, virtual_storage, &supervisor)?;
    let storage = node.storage.clone();
    let Some(left) = supervisor.penalties().get(&node).copied() else {
        return Ok(Prepared::nothing(format!("{storage} has no penalty.")));
    };
    let left = duration(millis(left));
    let text =
        format!("{storage} was to be avoided in elections for another {left}. It is elected like the others again.");
    Ok(Prepared::new(text, format!("penalty for {left}"), async move {
        supervisor.clear_penalty(&node).await?;
        Ok(done(format!("{storage} has no penalty."), "no penalty".to_owned()))
    }))
}

pub(super) async fn repair<C: Clone + Send + Sync + 'static>(context: Context<C>) -> Result<Prepared, Refusal> {
    let stale = context.supervisor.stale_database().map(|stale| stale.to_string());
    // A single wrong address must not stand in the way of a stale database.
    if stale.is_none()
        && let Some(node) = foreign_nodes(&context.supervisor).await.first()
    {
        return Err(Refusal::conflict(format!(
            "{node} belongs to another cluster, which a new era does not change. Check its address and `database.url`. \
             If the database was lost, restore its backup or run `quorate recover`"
        )));
    }
    let text = match &stale {
        Some(why) => format!(
            "The database is an older backup: {why}. It is used from now on, and what only newer backups have is given up."
        ),
        None => "The database is not known to be stale. A new era does no harm, and is needed only after a restore."
            .to_owned(),
    };
    Ok(Prepared::new(text, stale, async move {
        let why = format!("{}: {}", context.actor, context.reason);
        let era = context.supervisor.repair(&why).await?;
        Ok(done(format!("Era {} has begun. Primaries are elected and writes acknowledged.", era.0), era.0.to_string()))
    }))
}

/// The name of the cluster and the preferred zone are set like settings.
const CLUSTER_NAME: &str = "cluster_name";
const PREFERRED_ZONE: &str = "preferred_zone";
/// The write quorum that reports assume while no router runs.
const WRITE_QUORUM: &str = "write_quorum";

/// A change of one of these names. `null` removes it.
fn label(field: &str, value: &Value) -> Result<LabelChange, Refusal> {
    let text = match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        // The command line takes `2` for a number.
        other => Some(other.to_string()),
    };
    let text = text.as_deref();
    Ok(if field == CLUSTER_NAME {
        LabelChange::Name(text.map(|name| parsed(field, name)).transpose()?)
    } else {
        LabelChange::PreferredZone(text.map(|zone| parsed(field, zone)).transpose()?)
    })
}

/// Names and values of all settings. Times are in milliseconds.
fn listed(settings: &impl serde::Serialize) -> Result<Map<String, Value>, Refusal> {
    match serde_json::to_value(settings) {
        Ok(Value::Object(all)) => Ok(all),
        Ok(_) => Err(Refusal::invalid("the settings cannot be listed")),
        Err(error) => Err(Refusal::invalid(error)),
    }
}

/// The settings of placement with some other values.
fn overlaid(settings: &PlacementSettings, changed: &Map<String, Value>) -> Result<PlacementSettings, Refusal> {
    changed.iter().try_fold(settings.clone(), |settings, (name, value)| {
        let mut all = listed(&settings)?;
        all.insert(name.clone(), value.clone());
        serde_json::from_value(Value::Object(all))
            .map_err(|error| Refusal::invalid(format!("{name} = {value} is not allowed: {error}")))
    })
}

pub(super) async fn settings<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    set: BTreeMap<String, Value>,
) -> Result<Prepared, Refusal> {
    let supervisor = context.supervisor;
    let current = supervisor.settings();
    let mut all = listed(&current)?;
    let placement = supervisor.placement_settings();
    let mut of_placement = listed(&placement)?;
    // `quorate rebalance` sets it.
    of_placement.remove("rebalance_once");
    all.extend(of_placement.clone());
    let labels = supervisor.labels();
    let names = [(CLUSTER_NAME, json!(labels.name)), (PREFERRED_ZONE, json!(labels.preferred_zone))];
    let demands = match supervisor.write_demands().await {
        // The other settings are in memory.
        Err(_) if !set.contains_key(WRITE_QUORUM) => None,
        read => Some(read?),
    };
    if set.is_empty() {
        let listed = names.iter().map(|(name, value)| (*name, value));
        let listed = listed.chain(all.iter().map(|(name, value)| (name.as_str(), value)));
        let quorum = demands.map(|demands| format!("{WRITE_QUORUM} = {}", demands.without_routers()));
        let details = listed.map(|(name, value)| format!("{name} = {value}")).chain(quorum).collect();
        return Ok(
            Prepared::nothing("The settings of the cluster, times in milliseconds:".to_owned()).with_details(details)
        );
    }
    let (mut details, mut renamed, mut quorum) = (Vec::new(), Vec::new(), None);
    for (name, value) in set {
        if let Some(demands) = demands.as_ref().filter(|_| name == WRITE_QUORUM) {
            let wanted: WriteQuorum = parsed(&name, &value.as_str().map_or_else(|| value.to_string(), str::to_owned))?;
            if wanted != demands.without_routers() {
                let unused = if demands.routers.is_empty() { "" } else { " (unused while routers run)" };
                details.push(format!("{name}: {} → {wanted}{unused}", demands.without_routers()));
                quorum = Some(wanted);
            }
            continue;
        }
        if let Some((_, known)) = names.iter().find(|(known, _)| *known == name) {
            if *known != value {
                let change = label(&name, &value)?;
                if let LabelChange::PreferredZone(Some(zone)) = &change
                    && labels.nodes_in(zone).is_empty()
                {
                    return Err(no_zone(zone.as_str(), labels.zones.values()));
                }
                renamed.push(change);
                details.push(format!("{name}: {known} → {value}"));
            }
            continue;
        }
        let names = [CLUSTER_NAME, PREFERRED_ZONE, WRITE_QUORUM].into_iter().chain(all.keys().map(String::as_str));
        let names = names.collect::<Vec<_>>().join(", ");
        let Some(known) = all.get_mut(&name) else {
            return Err(Refusal::invalid(format!("setting {name:?} does not exist: there are {names}")));
        };
        // Times may have a unit, as in configuration files.
        let value = match &value {
            Value::String(text)
                if known.is_number() && (name == "rebuild_delay" || !of_placement.contains_key(&name)) =>
            {
                let time = parse_duration(text).map_err(|error| Refusal::invalid(format!("{name}: {error}")))?;
                millis(time).into()
            }
            _ => value,
        };
        if *known != value {
            details.push(format!("{name}: {known} → {value}"));
            *known = value;
        }
    }
    let moved: Map<_, _> = of_placement
        .into_iter()
        .filter_map(|(name, old)| all.remove_entry(&name).filter(|(_, new)| *new != old))
        .collect();
    let problems = overlaid(&placement, &moved)?.problems();
    if !problems.is_empty() {
        return Err(Refusal::invalid(problems.join("; ")));
    }
    let wanted: Settings = serde_json::from_value(Value::Object(all)).map_err(Refusal::invalid)?;
    if details.is_empty() {
        return Ok(Prepared::nothing("The settings have these values already.".to_owned()));
    }
    let changed = details.join(", ");
    let work = async move {
        for change in &renamed {
            supervisor.label_set(change).await?;
        }
        if let Some(quorum) = quorum {
            supervisor.write_quorum_set(quorum).await?;
        }
        if !moved.is_empty() {
            let change =
                |known: &mut PlacementSettings| overlaid(known, &moved).into_iter().for_each(|new| *known = new);
            supervisor.placement_settings_update(change).await?;
        }
        if supervisor.settings() != wanted {
            supervisor.settings_update(&wanted).await?;
        }
        // The next request is planned from the settings in memory.
        let is_used = async {
            while supervisor.settings() != wanted {
                sleep(Duration::from_millis(20)).await;
            }
        };
        let _ = timeout(TAKEN_OVER_MAX, is_used).await;
        Ok(done("The settings are changed. All supervisors use them within seconds.".to_owned(), changed))
    };
    let text = "These settings change for the whole cluster:".to_owned();
    Ok(Prepared::new(text, None, work).with_details(details))
}

pub(super) async fn remove_supervisor<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    name: &str,
) -> Result<Prepared, Refusal> {
    let (supervisor, name) = (context.supervisor, parsed::<SupervisorName>("name", name)?);
    let known = supervisor.cluster_status().await?.supervisors;
    let Some(found) = known.iter().find(|one| one.name == name) else {
        return Ok(Prepared::nothing(format!("There is no supervisor {name}.")));
    };
    if found.is_live {
        return Err(Refusal::conflict(format!("supervisor {name} is running: stop it first, or it registers again")));
    }
    let text = format!("Supervisor {name} and its votes are removed. Elections no longer wait for its return.");
    Ok(Prepared::new(text, None, async move {
        supervisor.supervisor_remove(&name).await?;
        Ok(done(format!("Supervisor {name} is removed."), None))
    }))
}
