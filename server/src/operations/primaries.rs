//! Operations that move single primaries, spread them, or keep them from moving.

use super::requests::{Context, Prepared, Progress, done, parsed, primary_of};
use crate::{
    model::Lookup,
    refusal::Refusal,
    target,
    words::{count, duration, millis, number},
};
use quorate::{
    Error, MovedPrimaries,
    rules::{election::check_switchover, ids::Storage},
};
use std::time::{Duration, Instant};

pub(super) async fn switchover<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    repository: &Lookup,
    to: &str,
) -> Result<Prepared, Refusal> {
    let (target, to) = (repository.target(&context.supervisor)?, parsed::<Storage>("to", to)?);
    let read = context.supervisor.repository(&target).await?;
    let (facts, settings) = (&read.facts, &read.settings.settings);
    let (path, before) = (facts.relative_path.clone(), primary_of(facts));
    if facts.primary.as_ref() == Some(&to) {
        return Ok(Prepared::nothing(format!("{path}: {before} is primary already.")));
    }
    context.check_epoch(facts)?;
    let proposer = context.supervisor.voter().ok_or(Error::Stopped)?;
    check_switchover(facts, settings, &proposer, &to)
        .map_err(|why| Error::SwitchoverRefused { to: to.clone(), why })?;
    let text = format!("{path}: the primary moves from {before} to {to}.");
    Ok(Prepared::new(text, before, async move {
        let began = Instant::now();
        let primary = context.supervisor.switchover_from(read, &to, context.expect).await?;
        let epoch = primary.epoch.map(|epoch| epoch.to_string());
        let now = format!("{to} (epoch {})", epoch.as_deref().unwrap_or("none"));
        let mut report = done(format!("{path}: {now} is primary, after {}.", took(began)), now);
        report.epoch = epoch;
        Ok(report)
    }))
}

pub(super) fn pause<C: Clone + Send + Sync + 'static>(context: Context<C>, for_ms: u64) -> Result<Prepared, Refusal> {
    let lasts = duration(for_ms);
    let text = format!(
        "No failed primary is replaced for {lasts}: if a node fails, its repositories cannot be written. Planned changes \
         still work."
    );
    Ok(Prepared::new(text, None, async move {
        context.supervisor.pause_failover(Duration::from_millis(for_ms), &context.actor, &context.reason).await?;
        let mut report = done(format!("Automatic failover is paused for {lasts}."), format!("paused for {lasts}"));
        report.next = Some("quorate resume".to_owned());
        Ok(report)
    }))
}

pub(super) async fn resume<C: Clone + Send + Sync + 'static>(context: Context<C>) -> Result<Prepared, Refusal> {
    let supervisor = context.supervisor;
    let Some(pause) = supervisor.maintenance().await?.pause else {
        return Ok(Prepared::nothing("Automatic failover is not paused.".to_owned()));
    };
    let before = format!("paused by {}: {}", pause.actor, pause.reason);
    let text = format!("Automatic failover was {before}. Failed primaries are replaced again.");
    Ok(Prepared::new(text, before, async move {
        supervisor.resume_failover().await?;
        Ok(done("Automatic failover is on.".to_owned(), "on".to_owned()))
    }))
}

pub(super) async fn balance<C: Clone + Send + Sync + 'static>(
    context: Context<C>,
    virtual_storage: Option<&str>,
) -> Result<Prepared, Refusal> {
    let supervisor = context.supervisor;
    let of = target::virtual_storage(virtual_storage, &supervisor)?;
    let planned = supervisor.plan_balance(&of).await?;
    let total: u64 = planned.values().sum();
    if total == 0 {
        return Ok(Prepared::nothing(format!("The primaries of {of} are spread already.")));
    }
    let details = planned.iter().map(|((from, to), moves)| format!("{from} → {to}: {}", number(*moves))).collect();
    let text = format!("{} of {of} move, slowly.", count(total, "primary", "primaries"));
    let work = async move {
        let began = Instant::now();
        let moved = supervisor.balance(&of, report_moves(context.progress, 0)).await?;
        let mut text = format!("{} moved in {}.", count(moved.moved, "primary", "primaries"), took(began));
        if moved.interrupted {
            text += " A node failed, so the others stay.";
        } else if moved.remaining > 0 {
            text += &format!(" {} stay: their replicas changed meanwhile.", number(moved.remaining));
        }
        let mut report = done(text, None);
        report.next = (moved.interrupted || moved.remaining > 0).then(|| "quorate balance".to_owned());
        Ok(report)
    };
    Ok(Prepared::new(text, None, work).with_details(details))
}

/// `before`: the number of primaries that moved already.
pub(super) fn report_moves(
    progress: Option<std::sync::Arc<tokio::sync::watch::Sender<Progress>>>,
    before: u64,
) -> impl FnMut(&MovedPrimaries) + Send {
    move |moved| {
        if let Some(progress) = &progress {
            progress.send_replace(Progress::Running(format!("{} moved", number(before + moved.moved))));
        }
    }
}

pub(super) fn took(began: Instant) -> String {
    duration(millis(began.elapsed()))
}
