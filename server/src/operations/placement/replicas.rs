//! Moves, adds and deletes replicas.

use super::{extent, lines};
use crate::{
    model::{Lookup, operations::OperationReport},
    operations::requests::{Context, Prepared, done, parsed},
    refusal::Refusal,
    target,
    words::{count, size},
};
use quorate::{
    Error, Supervisor,
    rules::{election::Target, ids::Storage, placement::MoveReason},
    store::RepositorySearch,
};
use std::collections::BTreeSet;

fn started(text: String) -> OperationReport {
    OperationReport { next: Some("quorate moves".to_owned()), ..done(text, None) }
}

pub(super) async fn rebalance<C: Clone + Send + Sync + 'static>(
    at: Supervisor<C>,
    continuous: Option<bool>,
) -> Result<Prepared, Refusal> {
    let (mut plans, settings) = (Vec::new(), at.placement_report().await?.settings);
    if continuous == Some(settings.rebalance) {
        return Ok(Prepared::nothing(format!(
            "Continuous rebalancing is {} already.",
            if settings.rebalance { "on" } else { "off" }
        )));
    }
    for of in at.config().virtual_storages.iter().filter(|_| continuous != Some(false)) {
        plans.push(at.plan_rebalance(&of.name).await?);
    }
    let (extent, is_even) = (extent(&plans, &settings), plans.iter().all(|plan| plan.moves.is_empty()));
    let text = match continuous {
        None if is_even && plans.iter().all(|plan| plan.handovers.is_empty()) => {
            return Ok(Prepared::nothing("Replicas and primaries are as even as they can be.".to_owned()));
        }
        None => format!("{extent}. Then the primaries are spread."),
        Some(true) => format!("Replicas and primaries are kept even from now on. At first {extent}."),
        Some(false) => "Replicas and primaries are no longer kept even. Moves that have started go on.".to_owned(),
    };
    let report = if continuous == Some(false) { done(text.clone(), None) } else { started(text.clone()) };
    let work = async move {
        at.placement_settings_update(|settings| match continuous {
            Some(is_on) => settings.rebalance = is_on,
            None => settings.rebalance_once = true,
        })
        .await?;
        Ok(report)
    };
    Ok(Prepared::new(text, None, work).with_details(lines(&plans)))
}

pub(super) async fn move_one<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    repository: &Lookup,
    from: &str,
    to: &str,
) -> Result<Prepared, Refusal> {
    let (at, target) = (context.supervisor.clone(), repository.target(&context.supervisor)?);
    let facts = at.repository(&target).await?.facts;
    context.check_epoch(&facts)?;
    let (of, path) = (facts.virtual_storage, facts.relative_path);
    let (from, to) = (parsed::<Storage>("from", from)?, target::node(to, Some(of.as_str()), &at)?.storage);
    let planned = at.plan_move(&target, &from, &to).await?;
    let zones = at.labels().zones_of(&of);
    let shares =
        |host: &Storage| facts.assignments.iter().any(|other| *other != from && zones.get(other) == zones.get(host));
    let warning = if shares(&to) && !shares(&from) { " The repository is in one zone less then." } else { "" };
    let bytes = if planned.bytes > 0 { format!(", with {}", size(planned.bytes)) } else { String::new() };
    let text = format!("The replica of {path} moves from {from} to {to}{bytes}.{warning}");
    Ok(Prepared::new(text.clone(), from.to_string(), async move {
        at.start_moves(&of, &[planned]).await?;
        Ok(started(text))
    }))
}

pub(super) async fn factor<C: Clone + Send + Sync + 'static>(
    at: Supervisor<C>,
    pattern: String,
    virtual_storage: Option<&str>,
    factor: u32,
) -> Result<Prepared, Refusal> {
    let of = target::virtual_storage(virtual_storage, &at)?;
    let (mut search, mut chosen) = (RepositorySearch::new(of.clone(), 1_000), BTreeSet::new());
    search.pattern = Some(pattern.clone());
    loop {
        let page = at.repositories_search(&search).await?;
        chosen.extend(page.iter().map(|one| one.repository));
        let Some(last) = page.last() else { break };
        search.after = Some(last.relative_path.clone());
    }
    if chosen.is_empty() {
        return Err(Refusal::missing(format!("no repository of {of} matches {pattern:?}")));
    }
    let repositories = count(chosen.len() as u64, "repository", "repositories");
    let plans = [at.plan_replication_factor(&of, chosen, factor).await?];
    if plans[0].moves.is_empty() {
        return Ok(Prepared::nothing(format!("The replication factor of {repositories} is {factor} already.")));
    }
    let text = format!(
        "The replication factor of {repositories} becomes {factor}: {}.",
        extent(&plans, &at.placement_settings())
    );
    let details = lines(&plans);
    let prepared = Prepared::new(text.clone(), None, async move {
        at.start_moves(&of, &plans[0].moves).await?;
        Ok(started(text))
    });
    Ok(prepared.with_details(details))
}

pub(super) async fn erase<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    repository: &Lookup,
) -> Result<Prepared, Refusal> {
    let (at, target) = (context.supervisor.clone(), repository.target(&context.supervisor)?);
    let facts = match (at.repository(&target).await, &target) {
        (Err(Error::RepositoryNotFound), Target::Path(of, path)) => {
            let left = at.erasures(of, path).await?;
            if left.is_empty() {
                return Ok(Prepared::nothing(format!(
                    "There is no repository {path}, and no deletion of its data is pending. If it was removed without --data, the nodes \
                     still have that: add it again first."
                )));
            }
            let line = |(storage, error): (Storage, Option<String>)| {
                error.map_or_else(|| storage.to_string(), |error| format!("{storage}: {error}"))
            };
            let mut prepared =
                Prepared::nothing(format!("{path} is removed, and these nodes have not deleted its data yet:"));
            prepared.plan.next = Some("quorate moves".to_owned());
            return Ok(prepared.with_details(left.into_iter().map(line).collect()));
        }
        (read, _) => read?.facts,
    };
    context.check_epoch(&facts)?;
    let (path, id) = (facts.relative_path, facts.repository);
    let text = format!("{path} is removed, and its data is deleted on every node. That cannot be undone.");
    Ok(Prepared::new(text, format!("id {id}"), async move {
        at.repository_erase(&Target::Id(id)).await?;
        Ok(started(format!("{path} is removed. Nodes delete its data within a minute, or when they return.")))
    }))
}

pub(super) async fn cancel<C: Clone + Send + Sync + 'static>(at: Supervisor<C>) -> Result<Prepared, Refusal> {
    let report = at.placement_report().await?;
    let is_needed = |reason| matches!(reason, MoveReason::Rebuild | MoveReason::Decommission | MoveReason::Rollback);
    let moves = report.counts.iter().filter(|of| !is_needed(of.reason)).map(|of| of.moves).sum();
    if moves == 0 && !report.settings.rebalance_once {
        return Ok(Prepared::nothing(
            "No move can be cancelled. `quorate decommission NODE --cancel` ends a decommission.".to_owned(),
        ));
    }
    let again = if report.settings.rebalance { " Continuous rebalancing plans its own again." } else { "" };
    let text =
        format!("{} given up, and those that copy are rolled back.{again}", count(moves, "move is", "moves are"));
    Ok(Prepared::new(text.clone(), None, async move {
        at.cancel_moves().await?;
        Ok(done(text, None))
    }))
}
