//! Praefect's scenarios for the HealthManager: the view of each supervisor, the quorum's verdict, and whether a change
//! is published.

use super::lab::{Kind, LIMIT, Lab, PROFILES, node, on_both, supervisor};
use actix::{Actor, Addr, AsyncContext, Context};
use quorate::{
    Config,
    actors::{
        HealthManager, HealthManagerConfig, NodeActor, NodeSpec, NodeState, Notifier, Relay, SharedState, Subscribers,
        WatchedNode,
    },
    messages::{
        consensus::{ConsensusChanged, Subscribe},
        health::{CheckHealth, GetHealthyNodes, Tick},
    },
    rules::{
        epoch::Revision,
        health::{
            consensus::Opinion,
            evidence::{Evidence, Hard},
            voter::SettingsInForce,
        },
        ids::NodeId,
        settings::{Profile, Settings},
    },
    store::{HealthStore, StoreError, StoreErrorKind, VoteBatch},
    testing::{
        inbox::{Inbox, Received},
        probe::ScriptedNode,
        wait,
    },
    transport::TrafficErrors,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::task::JoinHandle;

/// A node, and whether its probe by this supervisor succeeds.
type View = &'static [(&'static str, &'static str, bool)];
/// The healthy nodes by virtual storage.
type Healthy = &'static [(&'static str, &'static [&'static str])];

struct Step {
    /// Seconds by which all timestamps are first moved into the past.
    shift: u64,
    who: &'static str,
    view: View,
    /// The consensus and whether `ConsensusChanged` is sent, as in Praefect.
    praefect: (Healthy, bool),
    /// The same in the profiles `default` and `lan`.
    ours: (Healthy, bool),
}

const fn same(shift: u64, who: &'static str, view: View, healthy: Healthy, signal: bool) -> Step {
    Step { shift, who, view, praefect: (healthy, signal), ours: (healthy, signal) }
}

/// One supervisor with real actors and scripted nodes. The test triggers its rounds.
struct Peer {
    shared: Arc<SharedState>,
    manager: Addr<HealthManager>,
    /// Runs the manager.
    task: JoinHandle<()>,
    nodes: BTreeMap<NodeId, (ScriptedNode, Addr<NodeActor>)>,
    told: Received<ConsensusChanged>,
    heard: usize,
}

async fn peer(lab: &Lab, name: &str, settings: &Settings, watched: BTreeSet<NodeId>) -> Peer {
    let shared = SharedState::new(SettingsInForce { revision: Revision(1), settings: settings.clone() });
    let (reports, rounds) = (Relay::vacant(), Relay::vacant());
    let (mut nodes, mut watching) = (BTreeMap::new(), Vec::new());
    for node in watched {
        let script = ScriptedNode::default();
        let actor = NodeActor::new(NodeSpec {
            node: node.clone(),
            probe: Arc::new(script.clone()),
            thresholds: Config::new(settings.profile, "sqlite:unused").health.thresholds,
            patience: Duration::from_secs(1).into(),
            interval: None,
            bootstrap_interval: Duration::from_millis(100),
            watch: false,
            reports: reports.clone(),
            rounds: rounds.clone(),
            errors: None,
            traffic: TrafficErrors::default(),
            latency: Arc::new(()),
            cell: NodeState::default(),
        })
        .start();
        watching.push(WatchedNode { node: node.clone(), probe: Relay::to(&actor), round: Relay::to(&actor) });
        nodes.insert(node, (script, actor));
    }
    let actor = HealthManager::new(HealthManagerConfig {
        recusal: quorate::rules::health::recusal::Limits::default(),
        name: supervisor(name),
        address: None,
        heartbeat: None,
        store_timeout: LIMIT,
        round_timeout: Duration::from_secs(1),
        store: lab.store.clone(),
        cells: shared.clone(),
        nodes: watching,
    });
    let context = Context::new();
    let manager = context.address();
    let task = actix_rt::spawn(context.into_future(actor));
    reports.set(manager.clone().recipient());
    rounds.set(manager.clone().recipient());
    let (inbox, told) = Inbox::<ConsensusChanged>::start();
    let notifier = Notifier::new(shared.clone(), Subscribers::default()).start();
    assert!(notifier.send(Subscribe(inbox.recipient())).await.unwrap());
    Peer { shared, manager, task, nodes, told, heard: 0 }
}

fn up(view: View) -> BTreeMap<String, Vec<String>> {
    let mut by_vs = BTreeMap::<String, Vec<String>>::new();
    for (vs, name, _) in view.iter().filter(|(_, _, up)| *up) {
        by_vs.entry((*vs).to_owned()).or_default().push((*name).to_owned());
    }
    by_vs
}

fn named(healthy: Healthy) -> BTreeMap<String, Vec<String>> {
    healthy.iter().map(|(vs, names)| ((*vs).to_owned(), names.iter().map(|n| (*n).to_owned()).collect())).collect()
}

impl Peer {
    /// The last consensus published by this supervisor.
    fn consensus(&self) -> BTreeMap<String, Vec<String>> {
        let known = self.shared.consensus.borrow().clone();
        let healthy = known.map(|known| known.healthy()).unwrap_or_default();
        healthy
            .into_iter()
            .map(|(vs, names)| (vs.to_string(), names.iter().map(ToString::to_string).collect()))
            .collect()
    }

    /// Starts a heartbeat, and waits for all that follows from it. A tick during an earlier heartbeat would start none.
    async fn tick(&self, lab: &Lab, what: &str) {
        let reads = lab.store.reads();
        self.manager.send(Tick).await.unwrap();
        wait::until(&format!("{what}: read back"), LIMIT, || lab.store.reads() > reads && lab.store.is_idle()).await;
    }

    /// Runs one round: every node is probed, the votes are stored, and all votes are read.
    async fn round(&mut self, lab: &Lab, profile: Profile, view: View, what: &str) {
        for (vs, name, up) in view {
            let evidence = if *up { Evidence::Serving } else { Evidence::Hard(Hard::NotServing) };
            self.nodes[&node(vs, name)].0.answers(evidence);
        }
        self.tick(lab, what).await;
        if profile == Profile::Praefect {
            return;
        }
        // A supervisor whose registration expired has registered again, and probes before it votes. A node needs `rise`
        // successes to return.
        let (me, wanted) = (self.shared.voter.borrow().clone(), view);
        wait::until_async(&format!("{what}: voted"), LIMIT, async || {
            // Repeated, because a supervisor that only now detects the expiry drops its probe results, and the test has
            // no automatic probes.
            for (_, actor) in self.nodes.values() {
                actor.send(CheckHealth).await.unwrap();
            }
            let stored = lab.store.inner.health_facts().await.unwrap().facts.votes;
            let now = self.shared.voter.borrow().clone();
            wanted.iter().all(|(vs, name, up)| {
                let opinion = if *up { Opinion::Up } else { Opinion::Down };
                stored.iter().any(|vote| {
                    Some(&vote.supervisor) == me.as_ref().map(|me| &me.name)
                        && vote.incarnation == now.as_ref().map(|now| now.incarnation)
                        && vote.node == node(vs, name)
                        && vote.opinion == Some(opinion)
                })
            })
        })
        .await;
        self.tick(lab, what).await;
    }
}

async fn play(kind: Kind, steps: &'static [Step]) {
    for profile in PROFILES {
        let settings = Settings::of(profile);
        let lab = Lab::new(kind, &settings).await;
        let mut peers: BTreeMap<&str, Peer> = BTreeMap::new();
        for (number, step) in steps.iter().enumerate() {
            let what = format!("{kind:?} {profile:?} step {}", number + 1);
            if step.shift > 0 {
                // Ends the other supervisors, or a late heartbeat would register them again.
                peers.iter().filter(|(name, _)| **name != step.who).for_each(|(_, peer)| peer.task.abort());
                lab.shift(step.shift).await;
            }
            if !peers.contains_key(step.who) {
                let watched = step.view.iter().map(|(vs, name, _)| node(vs, name)).collect();
                peers.insert(step.who, peer(&lab, step.who, &settings, watched).await);
            }
            let peer = peers.get_mut(step.who).unwrap();
            peer.round(&lab, profile, step.view, &what).await;
            let (healthy, signal) = if profile == Profile::Praefect { step.praefect } else { step.ours };
            let expected = named(healthy);
            wait::until(&format!("{what}: {expected:?}, known is {:?}", peer.consensus()), LIMIT, || {
                peer.consensus() == expected
            })
            .await;
            let local = peer.manager.send(GetHealthyNodes).await.unwrap().0;
            let local: BTreeMap<String, Vec<String>> = local
                .into_iter()
                .map(|(vs, names)| (vs.to_string(), names.iter().map(ToString::to_string).collect()))
                .collect();
            assert_eq!(local, up(step.view), "{what}: the local view");
            wait::until(&format!("{what}: subscribers have the last one"), LIMIT, || {
                let last = peer.shared.consensus.borrow().as_ref().map(|known| known.revision);
                peer.told.last().map(|told| told.0.revision) == last
            })
            .await;
            assert_eq!(peer.told.count() > peer.heard, signal, "{what}: published {:?}", peer.told.all());
            if profile == Profile::Praefect {
                assert!(peer.told.count() - peer.heard <= 1, "{what}: at most one notification per round");
            }
            peer.heard = peer.told.count();
        }
    }
}

macro_rules! tables {
    ($($name:ident: $steps:expr;)*) => {
        $(on_both!($name, |kind| super::play(kind, { use super::*; const STEPS: &[Step] = $steps; STEPS }));)*
    };
}

const G1_UP: View = &[("v1", "g1", true)];
const G1_DOWN: View = &[("v1", "g1", false)];
const G1: Healthy = &[("v1", &["g1"])];
const NOBODY: Healthy = &[];

tables! {
    single_voter_basics: &[same(0, "p1",
        &[("v1", "g1", true), ("v1", "g2", true), ("v2", "g1", true), ("v2", "g2", false), ("v3", "g1", false), ("v3", "g2", false)],
        &[("v1", &["g1", "g2"]), ("v2", &["g1"])], true)];
    own_vote_turns_healthy: &[same(0, "p1", G1_DOWN, NOBODY, true), same(0, "p1", G1_UP, G1, true)];
    // In profile `default` a down vote counts at once. In Praefect a failed check leaves the last success, which
    // expires after ten seconds.
    own_healthy_vote_still_counts_before_timeout: &[
        same(0, "p1", G1_UP, G1, true),
        Step { shift: 0, who: "p1", view: G1_DOWN, praefect: (G1, false), ours: (NOBODY, true) }];
    own_healthy_vote_discounted_after_timeout: &[same(0, "p1", G1_UP, G1, true), same(10, "p1", G1_DOWN, NOBODY, true)];
    inactive_praefects_leave_the_quorum: &[
        same(0, "p1", G1_DOWN, NOBODY, true), same(0, "p2", G1_DOWN, NOBODY, true), same(61, "p3", G1_UP, G1, true)];
    // A supervisor without a node has no vote on it. In Praefect a missing vote counts as a down vote.
    unconfigured_node_in_minority: &[
        same(0, "p1", &[("v1", "configured", true)], &[("v1", &["configured"])], true),
        same(0, "p2", &[("v1", "configured", true)], &[("v1", &["configured"])], true),
        Step { shift: 0, who: "p3", view: &[("v1", "configured", true), ("v1", "unconfigured", true)],
            praefect: (&[("v1", &["configured"])], true), ours: (&[("v1", &["configured", "unconfigured"])], true) }];
    // One of two is not a majority. In Praefect it is enough.
    majority_healthy: &[
        same(0, "p1", G1_DOWN, NOBODY, true),
        Step { shift: 0, who: "p2", view: G1_UP, praefect: (G1, true), ours: (NOBODY, true) },
        same(0, "p3", G1_UP, G1, true)];
    majority_unhealthy: &[
        same(0, "p1", G1_UP, G1, true),
        Step { shift: 0, who: "p2", view: G1_DOWN, praefect: (G1, true), ours: (NOBODY, true) },
        same(0, "p3", G1_DOWN, NOBODY, true)];
    first_check_signals_even_if_all_down: &[same(0, "p1", G1_DOWN, NOBODY, true), same(0, "p1", G1_DOWN, NOBODY, false)];
    node_becoming_healthy: &[
        same(0, "p1", &[("v1", "g1", true), ("v1", "g2", false)], G1, true),
        same(0, "p1", &[("v1", "g1", true), ("v1", "g2", true)], &[("v1", &["g1", "g2"])], true)];
    same_set_does_not_signal: &[same(0, "p1", G1_UP, G1, true), same(0, "p1", G1_UP, G1, false)];
}

/// A round whose write waits for a lock is aborted and logged, and the next one continues.
async fn database_timeout(kind: Kind) {
    let settings = Settings::of(Profile::Praefect);
    let lab = Lab::new(kind, &settings).await;
    let mut p1 = peer(&lab, "p1", &settings, [node("v1", "g1")].into()).await;
    p1.round(&lab, Profile::Praefect, G1_UP, "the first round").await;
    let lock = lab.lock_votes().await;
    // Repeated, because a heartbeat that has waited behind the write clears the complaint at once.
    wait::until_async("the write is aborted", LIMIT, async || {
        p1.manager.send(Tick).await.unwrap();
        p1.shared.complaint.borrow().is_some()
    })
    .await;
    let complaint = p1.shared.complaint.borrow().clone().unwrap();
    assert!(complaint.contains("locked"), "{complaint}");
    lock.release().await;
    // The heartbeat may have failed first while the write still waits. Then a later tick writes again.
    let reads = lab.store.reads();
    wait::until_async("a later round is read back", LIMIT, async || {
        p1.manager.send(Tick).await.unwrap();
        lab.store.reads() > reads
    })
    .await;
    assert_eq!(p1.consensus(), named(G1));
}
on_both!(database_timeout_is_an_error_and_not_the_end, super::database_timeout);

/// Many concurrent writes of one supervisor in opposite order cause no deadlock.
async fn ordered_writes(kind: Kind) {
    let settings = Settings::of(Profile::Praefect);
    let lab = Lab::new(kind, &settings).await;
    // With few rows, a write on a busy machine locks them all before another gets a core.
    let nodes = || (1..=32).map(|number| node("v1", &format!("g{number}")));
    let p1 = peer(&lab, "p1", &settings, nodes().collect()).await;
    p1.nodes.values().for_each(|(probe, _)| probe.answers(Evidence::Serving));
    p1.tick(&lab, "the first round").await;
    let voter = p1.shared.voter.borrow().clone().unwrap();
    let all: Vec<_> = nodes().map(|node| (node, Opinion::Up)).collect();
    let batches: Vec<VoteBatch> = (0..400)
        .map(|number| {
            let mut votes = all.clone();
            if number % 2 == 0 {
                votes.reverse();
            }
            VoteBatch { number: 100 + number, votes }
        })
        .collect();
    // Only a few run at the same time, so many are needed for two of them to overlap.
    for wave in batches.chunks(40) {
        let writes = futures_util::future::join_all(wave.iter().map(|batch| lab.store.votes_write(&voter, batch)));
        // On SQLite they take turns, and the speed of the disk must not decide whether the last one times out.
        let written = match kind {
            Kind::Sqlite => quorate_test_support::clock::at_once(writes).await,
            Kind::Postgres => writes.await,
        };
        let has_waited = |error: &StoreError| kind == Kind::Sqlite && matches!(error.kind(), StoreErrorKind::Locked);
        assert!(written.iter().all(|one| one.as_ref().err().is_none_or(has_waited)), "{written:?}");
        assert!(written.iter().any(Result::is_ok), "{written:?}");
    }
}
on_both!(ordered_writes_do_not_deadlock, super::ordered_writes);

/// A Praefect counts voters with an attempt within a minute and a success within ten seconds. So while a supervisor
/// votes its timestamps must stay current, and after it has stopped they must not change.
async fn beside_a_praefect(kind: Kind) {
    let patient = Duration::from_secs(60);
    let settings = Settings { voter_ttl: patient, vote_ttl: patient, ..Settings::of(Profile::Default) };
    let lab = Lab::new(kind, &settings).await;
    let mut s1 = peer(&lab, "s1", &settings, [node("v", "g1"), node("v", "g2")].into()).await;
    s1.round(&lab, Profile::Default, &[("v", "g1", true), ("v", "g2", false)], "the first round").await;
    let tick = async || {
        let reads = lab.store.reads();
        s1.manager.send(Tick).await.unwrap();
        wait::until("read back", LIMIT, || lab.store.reads() > reads).await;
    };
    // Number of rows written within the last 15 seconds: both with an attempt, and the healthy one with a success.
    let young = async || {
        let votes = lab.store.inner.health_facts().await.unwrap().facts.votes;
        let is_young = |age: Option<quorate::rules::time::Age>| age.is_some_and(|age| age.is_within(patient / 4));
        let mine = votes.iter().filter(|vote| vote.supervisor == supervisor("s1"));
        mine.filter(|vote| is_young(vote.contact_age) && (vote.opinion != Some(Opinion::Up) || is_young(vote.seen_age)))
            .count()
    };
    for praefect_votes in [false, true, true, true, false] {
        if praefect_votes {
            lab.foreign_probe("g1", true).await;
        } else {
            lab.sql("DELETE FROM node_status WHERE praefect_name = 'praefect'").await;
        }
        tick().await;
        tick().await;
        let written_since = async || {
            for column in ["last_contact_attempt_at", "last_seen_active_at"] {
                lab.age("node_status", column, 30, "praefect_name = 's1'").await;
            }
            for _ in 0..3 {
                tick().await;
            }
            young().await
        };
        let written = written_since().await;
        if praefect_votes {
            wait::until_async("both rows are stamped", LIMIT, async || young().await == 2).await;
        } else {
            // On a busy machine a write that was due before may have come late.
            assert!(written == 0 || written_since().await == 0, "at rest nothing is written");
        }
    }
}
on_both!(while_a_praefect_votes_every_round_stamps_every_row, super::beside_a_praefect);
