//! Tests the three main actors one at a time, by the messages that their neighbours would send: `cargo run --example message_injection`.

use quorate::{
    messages::{
        consensus::ConsensusChanged,
        election::GetPrimary,
        health::{GetNodeHealth, NodeReport, ProbeNow},
    },
    rules::health::{Evidence, Hard, Opinion, Verdict},
    testing::{
        actors::{TestBed, node, node_actor},
        probe::ScriptedNode,
    },
};

type Outcome = Result<(), Box<dyn std::error::Error>>;

const REFUSED: Evidence = Evidence::Hard(Hard::Refused);

async fn a_node_actor_reports_a_refused_connection() -> Outcome {
    let script = ScriptedNode::default();
    let (actor, reports) = node_actor("g1", &script);
    actor.send(ProbeNow).await?;
    reports.until(|report| report.opinion == Opinion::Up).await;

    script.answers(REFUSED);
    actor.send(ProbeNow).await?;
    let report = reports.until(|report| report.opinion == Opinion::Down).await;
    assert_eq!(actor.send(GetNodeHealth).await?.window, [true, false]);
    println!("node actor: {} is down: {}", report.node, report.evidence.as_str());
    Ok(())
}

async fn the_health_manager_stores_a_vote_and_broadcasts_the_verdict() -> Outcome {
    let bed = TestBed::start(&["g1", "g2"]).await;
    let report = NodeReport { node: node("g1"), opinion: Opinion::Down, evidence: REFUSED, host: None };
    bed.health_manager.send(report).await?;

    let change = bed.changes.until(|ConsensusChanged(known)| known.verdict(&node("g1")) == Verdict::Unhealthy).await;
    assert!(bed.store.stored_votes().iter().any(|vote| vote.opinion == Some(Opinion::Down)));
    println!("HealthManager: g1 is unhealthy in revision {}", change.0.revision.0);
    Ok(())
}

async fn the_elector_replaces_an_unhealthy_primary() -> Outcome {
    let bed = TestBed::start(&["g1", "g2"]).await;
    let lookup = GetPrimary::of(bed.repository("tenant-7", "g1").await);
    let elector = bed.elector();
    let old = elector.send(lookup.clone()).await??;

    bed.vote("g1", Opinion::Down).await;
    let new = elector.send(lookup).await??;
    assert!(new.storage.as_str() == "g2" && new.epoch > old.epoch);
    println!("elector: {} follows {} under a later epoch", new.storage, old.storage);
    Ok(())
}

#[actix::main]
async fn main() -> Outcome {
    // The clock jumps whenever all actors wait, so no result depends on the machine's speed. That needs tokio's feature `test-util`.
    tokio::time::pause();
    a_node_actor_reports_a_refused_connection().await?;
    the_health_manager_stores_a_vote_and_broadcasts_the_verdict().await?;
    the_elector_replaces_an_unhealthy_primary().await
}

#[test]
fn each_actor_responds_to_injected_messages() {
    main().unwrap();
}
