//! Verifies the replicas of a built-in service, and passes on the damage that it finds.

use crate::{
    driver::{error::Error, mailbox::Event, parts::Parts},
    payload::Comparison,
    protocol::{Input, Route},
    service::snapshots::built_in::BuiltIn,
};
use futures_util::StreamExt as _;
use quorate::rules::sidecar::Condition;
use std::sync::Arc;

/// The entry starts a scrub on each replica. Only the primary's is awaited: the others take about as long, and report by themselves.
pub(super) async fn verify(parts: &Arc<Parts>, service: &dyn BuiltIn, path: &str, route: Route) -> Result<(), Error> {
    let check_intact = async || service.position(path).await.map(drop).map_err(|damage| Error::Service(damage.into()));
    // A damaged primary may have no write quorum, for which the entry would wait.
    check_intact().await?;
    let scrubbed = async {
        service.scrub(path).await;
        check_intact().await
    };
    tokio::try_join!(parts.compare(path, route, Comparison::Verification), scrubbed).map(drop)
}

/// Reports damage, and wakes the repository's task, so that no repair waits for a call.
pub(super) fn watch_damage(parts: &Arc<Parts>) {
    let Some(mut damage) = parts.service.snapshots.built_in().map(BuiltIn::damage) else { return };
    let engine = Arc::clone(parts);
    parts.tasks.spawn(async move {
        while let Some((path, why)) = damage.next().await {
            engine.findings.set_damaged(&path, &engine.name, &why);
            engine.findings.set(&path, &engine.name, Condition::Diverged { method: None });
            engine.mailbox(&path).post(Event::Input(Input::Timer));
        }
    });
}
