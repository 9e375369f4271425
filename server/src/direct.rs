//! Reads a cluster's state from its database, while no supervisor answers.

use crate::{
    facts::{DAY, Facts, NodeFacts, Timed, outdated_servers},
    model::{Answer, FullOverview, Level, Overview, Problem, Source, VERSION},
    overview,
};
use quorate::{
    ClusterStatus, Config, Error,
    rules::{health::consensus::tally, labels::ClusterLabels},
    store::{OperationSearch, Store},
};
use std::time::{Duration, Instant};

const UNSEEN: &str =
    "This is the database's view: it lacks what sidecars report, and the stalls of routers that cannot reach it.";

/// Reads everything that the database knows. Writes nothing. Verdicts count only votes of live supervisors.
pub async fn read(config: &Config) -> Result<Answer<Overview>, Error> {
    let Answer { v, from, source, age_ms, data } = read_all(config).await?;
    Ok(Answer { v, from, source, age_ms, data: data.overview })
}

/// Like [`read`], with the fields that were added since.
pub async fn read_all(config: &Config) -> Result<Answer<FullOverview>, Error> {
    let mut config = config.clone();
    config.database.migrate = false;
    let store = quorate::open_store(&config).await?;
    let answer = read_from(store.as_ref(), &config).await;
    // Nothing was changed, so the answer is right even if this fails.
    let _ = store.close().await;
    answer
}

async fn read_from(store: &dyn Store, config: &Config) -> Result<Answer<FullOverview>, Error> {
    const UNSUPPORTED: Error = Error::Unsupported("this database has no data for operators");
    let (config, began) = (&quorate::placement::with_stored_nodes(store, config).await?, Instant::now());
    let inspection = store.inspection_store().ok_or(UNSUPPORTED)?;
    let cluster = ClusterStatus::read(store).await?.ok_or(UNSUPPORTED)?;
    let health = store.health_facts().await?;
    let latency = began.elapsed();
    let (facts, settings) = (&health.facts, &health.settings.settings);
    let nodes = config.nodes().map(|(node, of)| {
        let counted = tally(&node, &facts.votes, &facts.supervisors, &[], settings);
        let verdict = counted.verdict(settings.policy);
        NodeFacts { address: of.address.clone(), verdict, since: None, local: None, penalty: Duration::ZERO, node }
    });
    let mut stalls = Vec::new();
    if let Some(operations) = store.operation_store() {
        stalls.extend(operations.router_stalls().await?.into_values().flatten());
        stalls.sort_by_key(|stall| std::cmp::Reverse(stall.age));
    }
    let state = Facts {
        name: "(none)".to_owned(),
        nodes: nodes.collect(),
        cluster: Some(fresh(cluster)),
        settings: Some(settings.clone()),
        states: Some(fresh(quorate::read_repository_states(inspection, config).await?.into())),
        changes: Some(fresh(inspection.recent_changes(DAY).await?)),
        operations: match store.operation_store() {
            Some(operations) => operations.operations_search(&OperationSearch::new(DAY, 100).without_records()).await?,
            None => Vec::new(),
        },
        labels: match store.operation_store() {
            Some(operations) => operations.labels().await?,
            None => ClusterLabels::default(),
        },
        database_latency: Some(latency),
        outdated_servers: outdated_servers(store.outdated_servers()),
        failover: config.failover.enabled,
        stalls,
        ..Facts::default()
    };
    let mut built = overview::build(&state);
    built.data.overview.status.problems.push(Problem { level: Level::Ok, text: UNSEEN.to_owned(), command: None });
    Ok(Answer { v: VERSION, from: built.from, source: Source::Database, age_ms: 0, data: built.data })
}

fn fresh<T>(value: T) -> Timed<T> {
    Timed { value, age: Duration::ZERO }
}
