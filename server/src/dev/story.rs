//! `quorate dev --story`: a cluster under load loses its primary twice, gets its nodes back, and is then checked.

use super::{
    cluster::Cluster,
    plan::Plan,
    traffic::write_directly,
    wait::{Failure, until},
};
use crate::cli::{
    Exit,
    print::{note, say},
};
use quorate_server::model::{Acknowledgement, Primary, Verdict};
use serde::Serialize;
use std::time::Duration;
use tokio::time::Instant;

/// Timeout of each step, with a reserve for a busy machine.
const STEP_MAX: Duration = Duration::from_secs(60);
/// Number of writes between two faults, each of which is also read.
const WRITES_BETWEEN: usize = 40;

/// What `--json` prints.
#[derive(Default, Serialize)]
struct Summary {
    failovers: Vec<Failover>,
    writes_acknowledged: usize,
    writes_lost: usize,
    stale_writes_refused: u64,
    stale_writes_acknowledged: u64,
    reads_verified: u64,
    replicas_verified: usize,
    supervisors: u16,
    database: &'static str,
    duration_ms: f64,
    /// The expectations that were not met.
    failed: Vec<String>,
}

#[derive(Serialize)]
struct Failover {
    kind: &'static str,
    from: String,
    to: String,
    epoch: String,
    /// From the fault until a supervisor reports the verdict.
    detect_ms: f64,
    /// From the fault until a lookup returns another primary.
    elect_ms: f64,
    /// Between the last acknowledged write before the fault and the first after it.
    write_gap_ms: f64,
}

struct Story {
    began: Instant,
    json: bool,
    summary: Summary,
}

/// Plays the story. Exits with 0 if all expectations were met.
pub(crate) async fn tell(plan: &Plan, json: bool) -> Result<Exit, Failure> {
    let database =
        if plan.database.as_ref().is_some_and(|url| url.starts_with("postgres")) { "postgres" } else { "sqlite" };
    let summary = Summary { supervisors: plan.supervisors, database, ..Summary::default() };
    let mut story = Story { began: Instant::now(), json, summary };
    Cluster::run(plan, async |cluster| {
        story.say(
            "cluster",
            &format!("starting three storage nodes and {} supervisors on {database}", plan.supervisors),
        );
        cluster.start(plan).await?;
        // A new path for each run, in case the database is kept.
        cluster.start_traffic(&format!("story-{}.git", uuid::Uuid::new_v4()), 0).await?;
        if let Err(error) = story.play(cluster).await {
            story.summary.failed.push(format!("the run was aborted: {error}"));
        }
        story.finish()
    })
    .await
}

impl Story {
    async fn play(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
        for kind in ["kill", "freeze"] {
            self.settle(cluster).await?;
            let old = self.fail_over(cluster, kind).await?;
            cluster.node(&old.storage)?.start().await?;
            self.say(&old.storage, "runs again, and has not heard of the failover");
            self.write_stale(cluster, old).await?;
        }
        self.settle(cluster).await?;
        for node in &cluster.nodes {
            let name = node.storage.as_str();
            let (acknowledged, lost) = until(STEP_MAX, "the replica is read", async || {
                let verified = cluster.verify(name).await?;
                // A replica that has just missed a write does not claim to have it.
                if verified.1 > 0 { cluster.in_sync(name).await.and(cluster.verify(name).await) } else { Ok(verified) }
            })
            .await?;
            self.say(name, &format!("has {} of {acknowledged} acknowledged writes", acknowledged - lost));
            self.expect("no acknowledged write is lost", lost == 0);
            let summary = &mut self.summary;
            (summary.writes_acknowledged, summary.writes_lost) = (acknowledged, summary.writes_lost.max(lost));
            summary.replicas_verified += 1;
        }
        Ok(())
    }

    /// Reads further writes, and waits until all replicas are in sync.
    async fn settle(&mut self, cluster: &Cluster) -> Result<(), Failure> {
        let traffic = cluster.traffic()?;
        let first = traffic.written();
        for number in first..first + WRITES_BETWEEN {
            let is_right = until(STEP_MAX, "a write is acknowledged and read", async || {
                if traffic.written() > number {
                    traffic.read(number).await
                } else {
                    Err("it is not acknowledged".into())
                }
            });
            self.expect("reads return the data that was written", is_right.await?);
            self.summary.reads_verified += 1;
        }
        for node in &cluster.nodes {
            until(STEP_MAX, "all replicas are in sync", async || cluster.in_sync(node.storage.as_str()).await).await?;
        }
        self.say("client", &format!("writes to {}; all replicas are in sync", traffic.primary()?));
        Ok(())
    }

    /// Makes the primary fail, and times the failover. Returns the old primary.
    async fn fail_over(&mut self, cluster: &mut Cluster, kind: &'static str) -> Result<Primary, Failure> {
        let old = until(STEP_MAX, "there is a primary", async || cluster.lookup().await).await?;
        let from = old.storage.clone();
        self.say(
            &from,
            if kind == "kill" { "is killed (SIGKILL)" } else { "is frozen (SIGSTOP), with its connections open" },
        );
        cluster.traffic()?.take_recent();
        let (fault, node) = (Instant::now(), cluster.node(&from)?);
        if kind == "kill" {
            node.kill().await?
        } else {
            node.freeze()?
        }
        until(STEP_MAX, "the node is voted down", async || cluster.verdict(&from, Verdict::Unhealthy).await).await?;
        let detect_ms = millis(fault.elapsed());
        self.say("quorum", &format!("votes {from} down"));
        let elected = async || {
            Some(cluster.lookup().await?).filter(|new| new.storage != from).ok_or_else(|| "it is unchanged".into())
        };
        let new = until(STEP_MAX, "another primary is elected", elected).await?;
        let (elect_ms, to, epoch) = (millis(fault.elapsed()), new.storage, new.epoch.unwrap_or_default());
        self.say("quorum", &format!("elects {to} under epoch {epoch}"));
        let traffic = cluster.traffic()?;
        until(STEP_MAX, "another node takes a write", async || traffic.successor_of(&from)).await?;
        let write_gap_ms = millis(traffic.take_recent().longest_gap);
        self.say("client", &format!("writes again after {write_gap_ms} ms"));
        self.summary.failovers.push(Failover { kind, from, to, epoch, detect_ms, elect_ms, write_gap_ms });
        Ok(old)
    }

    /// Overwrites a blob on the old primary under its epoch. Whatever the node does, the database must not acknowledge it, and the final
    /// check must find the original.
    async fn write_stale(&mut self, cluster: &mut Cluster, old: Primary) -> Result<(), Failure> {
        let (name, address) = (old.storage.clone(), cluster.node(&old.storage)?.address);
        let outcome = write_directly(address, &old).await.map_or("refuses", |()| "applies");
        self.say(&name, &format!("{outcome} a write under its old epoch"));
        let request = Acknowledgement { primary: old, acknowledged: vec![name] };
        let is_refused = until(STEP_MAX, "the database decides", async || {
            match cluster.client.post("acknowledge", &request).await {
                Err(trouble) if trouble.exit != Exit::Refused => Err(trouble.into()),
                decided => Ok(decided.is_err()),
            }
        })
        .await?;
        self.say("database", if is_refused { "does not acknowledge it" } else { "acknowledges it" });
        self.expect("no write is acknowledged under an outdated epoch", is_refused);
        self.summary.stale_writes_refused += u64::from(is_refused);
        self.summary.stale_writes_acknowledged += u64::from(!is_refused);
        Ok(())
    }

    fn say(&self, who: &str, what: &str) {
        if !self.json {
            say(&format!("{:>10.1} ms  {who:<10}{what}", millis(self.began.elapsed())));
        }
    }

    fn expect(&mut self, expectation: &str, is_met: bool) {
        if !is_met {
            self.summary.failed.push(expectation.to_owned());
        }
    }

    fn finish(&mut self) -> Result<Exit, Failure> {
        self.summary.duration_ms = millis(self.began.elapsed());
        let Summary { failovers, writes_acknowledged, writes_lost, reads_verified, failed, .. } = &self.summary;
        failed.iter().for_each(|expectation| note(&format!("expectation failed: {expectation}")));
        if self.json {
            say(&serde_json::to_string_pretty(&self.summary)?);
            return Ok(Exit::well_if(failed.is_empty()));
        }
        say("\n  fault   from  to    epoch     detected    elected  write gap");
        for Failover { kind, from, to, epoch, detect_ms, elect_ms, write_gap_ms } in failovers {
            say(&format!(
                "  {kind:<7} {from:<5} {to:<5} {epoch:<6} {detect_ms:>8.1} ms {elect_ms:>7.1} ms {write_gap_ms:>7.1} ms"
            ));
        }
        say(&format!(
            "\n  {writes_acknowledged} writes acknowledged, {writes_lost} lost; {reads_verified} reads verified"
        ));
        say(if failed.is_empty() { "  No acknowledged write was lost." } else { "  Some expectations were not met." });
        Ok(Exit::well_if(failed.is_empty()))
    }
}

/// Milliseconds with one decimal.
fn millis(time: Duration) -> f64 {
    (time.as_secs_f64() * 10_000.0).round() / 10.0
}
