//! What supervisors make of sidecars' reports. The sidecars are scripts.

use crate::{LIMIT, World};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use quorate::{
    Error,
    config::Secret,
    replication::{Replication, ReplicationOptions, TransferError},
    rules::{
        election::Target,
        epoch::EpochLog,
        health::{Evidence, Hard, error_tracker::Traffic},
        ids::{EpochLogId, NodeId, RepositoryId},
        quorum::WriteQuorum,
        sidecar::{
            BackupCall, Check, CheckKind, Claim, Command, Condition, Details, Doubts, ExportStart, Finding,
            FromSidecar, Report, Roster, SidecarMessage, Sightings, SupervisorMessage, ToSidecar, Versions,
        },
    },
    store::{Refused, memory::MemoryStore},
    testing::{probe::ScriptedTransport, wait},
    transport::{DialError, Link, NodeAddress, Transport},
};
use quorate_server::{Caller, Role};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

const EXPORT: &str = r#"{"nonce":0,"start":"Unchanged"}"#;

#[derive(Default)]
struct Script {
    details: Details,
    /// Sent after the next heartbeat.
    checks: Vec<Check>,
    seen: Roster,
    commands: Vec<Command>,
    sizes: Vec<(RepositoryId, u64)>,
    results: Vec<SupervisorMessage>,
    needed: Vec<String>,
    findings: Vec<Finding>,
    blocked: BTreeSet<RepositoryId>,
    accepted_losses: Vec<(String, Claim)>,
    /// The error in response to an accepted loss.
    refusal: Option<String>,
}

#[derive(Clone, Default)]
struct Sidecars {
    nodes: ScriptedTransport,
    scripts: Arc<Mutex<BTreeMap<String, Script>>>,
}

fn log(name: &str) -> EpochLogId {
    format!("sidecar-{name}").parse().unwrap()
}

impl Script {
    fn respond(&mut self, name: &str, message: SupervisorMessage) -> Vec<SidecarMessage> {
        match message {
            SupervisorMessage::Heartbeat { .. } => {
                let report = Report {
                    log: log(name),
                    problem: None,
                    findings: self.findings.clone(),
                    totals: Default::default(),
                    blocked: self.blocked.clone(),
                    usage: Default::default(),
                };
                let checks = SidecarMessage::Checks(std::mem::take(&mut self.checks));
                let seen = SidecarMessage::Seen(self.seen.clone());
                return vec![seen, SidecarMessage::Report { report, details: self.details.clone().into() }, checks];
            }
            SupervisorMessage::V1(ToSidecar::Command(_, number, command)) => {
                self.commands.push(command);
                return vec![SidecarMessage::V1(FromSidecar::Done(number, Ok(())))];
            }
            SupervisorMessage::V1(ToSidecar::Measure(number)) => {
                return [FromSidecar::Sizes(number, self.sizes.clone()), FromSidecar::Done(number, Ok(()))]
                    .map(SidecarMessage::V1)
                    .into();
            }
            SupervisorMessage::AcceptLoss(path, number, claim) => {
                self.accepted_losses.push((path, claim));
                return vec![SidecarMessage::V1(FromSidecar::Done(number, self.refusal.clone().map_or(Ok(()), Err)))];
            }
            SupervisorMessage::Needed(path) => self.needed.push(path),
            SupervisorMessage::Checked(_) | SupervisorMessage::CheckFailed(_) => self.results.push(message),
            _ => {}
        }
        Vec::new()
    }
}

impl Transport for Sidecars {
    type Connection = u64;

    fn open(&self, address: &NodeAddress, token: Option<&Secret>) -> Result<Link<u64>, DialError> {
        self.nodes.open(address, token)
    }

    /// As version 1, which knows no conditions. The export looks like a response to one.
    fn backup(
        &self,
        _: &u64,
        _: &BackupCall,
        _: BoxStream<'static, Vec<u8>>,
    ) -> BoxStream<'static, Result<Vec<u8>, String>> {
        stream::iter([Ok(EXPORT.into()), Ok(Vec::new())]).boxed()
    }

    fn control_stream(
        &self,
        _: &u64,
        messages: BoxStream<'static, SupervisorMessage>,
    ) -> BoxStream<'static, Result<SidecarMessage, String>> {
        let sidecars = self.clone();
        let mut name = String::new();
        let respond = move |message| {
            if let SupervisorMessage::Hello { hello, .. } = &message {
                name = hello.storage.to_string();
            }
            stream::iter(sidecars.with(&name, |script| script.respond(&name, message)))
        };
        messages.flat_map(respond).map(Ok).boxed()
    }
}

impl Sidecars {
    /// With the repository `a`, whose primary is `g1`.
    async fn start() -> (Self, World, RepositoryId) {
        let sidecars = Self::default();
        for name in ["g1", "g2", "g3"] {
            let node = sidecars.nodes.node(&format!("tcp://{name}:1"));
            node.epoch_log(None, EpochLog { id: Some(log(name)), highest: None });
        }
        let store = Arc::new(MemoryStore::default());
        let world = World::over(store.clone(), "s1", sidecars.nodes.clone(), sidecars.clone()).await;
        let access = Arc::new(|_: &_| Some(Caller { name: "operator".to_owned(), role: Role::Admin }));
        let world = World { api: world.api.clone().with_access(access), store, ..world };
        world.supervisor.demand_write_quorum(WriteQuorum::Majority);
        wait::until("all report", LIMIT, || world.supervisor.sidecar_details().len() == 3).await;
        let repository = RepositoryId(world.create("a").await);
        (sidecars, world, repository)
    }

    fn with<T>(&self, name: &str, change: impl FnOnce(&mut Script) -> T) -> T {
        change(self.scripts.lock().unwrap().entry(name.to_owned()).or_default())
    }

    /// Whether the check passes.
    async fn check(&self, name: &str, repository: RepositoryId, kind: CheckKind) -> bool {
        let check = Check { repository, kind };
        self.with(name, |script| script.checks.push(check));
        wait::until("the check ends", LIMIT, || self.with(name, |script| !script.results.is_empty())).await;
        self.with(name, |script| script.results.pop()) == Some(SupervisorMessage::Checked(check))
    }
}

async fn plan_drain(world: &World) -> Value {
    let request = json!({ "operation": { "do": "drain", "node": "g3" }, "dry_run": true });
    world.operate("", &request).await.1["data"].take()
}

#[actix_web::test]
async fn nodes_show_the_release_of_each_sidecar() {
    let (sidecars, world, _) = Sidecars::start().await;
    sidecars.with("g1", |script| {
        script.details.release = "7.0.0".to_owned();
        script.details.has_digest = Some(false);
    });
    let nodes = world.until("/api/v1/nodes", |nodes| nodes[0]["version"] == "7.0.0").await["data"].take();
    assert_eq!(nodes[0]["has_digest"], false);
    assert_eq!((&nodes[1]["version"], &nodes[1]["has_digest"]), (&json!("0.1.0"), &Value::Null));
}

#[actix_web::test]
async fn a_drain_does_not_rely_on_a_sidecar_without_a_control_stream() {
    let (sidecars, world, _) = Sidecars::start().await;
    assert!(plan_drain(&world).await["next"].is_null());
    sidecars.with("g2", |script| script.details.versions = Versions { min: 7, max: 9 });
    world.until("/api/v1/status", |status| status.to_string().contains("upgrade the supervisor")).await;
    let plan = plan_drain(&world).await;
    assert!(plan["next"].is_string() && plan.to_string().contains("g2 has no control stream"), "{plan}");
}

#[actix_web::test]
async fn replicas_in_doubt_are_reported_and_a_drain_does_not_rely_on_them() {
    let (sidecars, world, repository) = Sidecars::start().await;
    world.create("b").await;
    for (seconds, level) in [(1, "ok"), (9, "warning")] {
        let doubts = Doubts { total: 1, listed: [repository].into(), age: Duration::from_secs(seconds) };
        sidecars.with("g2", |script| script.details.doubts = doubts);
        let is_reported = |status: &Value| status.to_string().contains("1 replica on g2 is in doubt");
        world.until("/api/v1/status", |status| is_reported(status) && status["level"] == level).await;
    }
    assert!(world.get("/api/v1/explain?path=a").await.to_string().contains("a on g2 is in doubt"));
    assert!(!world.get("/api/v1/explain?path=b").await.to_string().contains("doubt"));
    assert!(plan_drain(&world).await["next"].is_string());
}

#[actix_web::test]
async fn a_stall_lasts_at_the_next_primary_until_a_write_is_served() {
    let (sidecars, world, repository) = Sidecars::start().await;
    let (target, successor) = (Target::Id(repository), NodeId::new("v".parse().unwrap(), "g2".parse().unwrap()));
    let step = || world.supervisor.step_at_sidecar(&target, &successor, repository);
    sidecars.with("g2", |script| {
        script.details.versions = Versions { min: 1, max: 2 };
        script.details.slow_writes = [repository].into();
    });
    let has_write = || !world.supervisor.sidecar_details()[&successor].slow_writes.is_empty();
    wait::until("g2 has the write", LIMIT, has_write).await;
    assert_eq!(step(), None, "it may just take long");

    let is_kept = || {
        world.supervisor.note_unserved_call(&target, Traffic::Write, "wait for the former primary");
        step().is_some()
    };
    wait::until("the stall goes on at g2", LIMIT, is_kept).await;
    world.supervisor.note_served_call(&target, Traffic::Write);
    assert_eq!(step(), None);
}

#[actix_web::test]
async fn a_replica_is_told_before_its_catch_up_if_the_write_quorum_needs_it() {
    for (dead, needed) in [(None, false), (Some("g2"), true)] {
        let (sidecars, world, _) = Sidecars::start().await;
        sidecars.with("g3", |script| script.details = Details::own());
        let has_version_2 = || world.supervisor.sidecar_details().values().any(|details| details.versions.max > 1);
        wait::until("g3 has reported", LIMIT, has_version_2).await;
        world.write("a", &["g1", "g2"]).await;
        if let Some(dead) = dead {
            world.dies(dead);
            wait::until("it is down", LIMIT, || world.supervisor.quorum_healthy().len() == 2).await;
        }

        let transfer = |_: Replication<u64>| async { Ok::<_, TransferError>(()) };
        world.supervisor.start_replication(Arc::new(transfer), ReplicationOptions::default()).await.unwrap();
        wait::until("g3 has its order", LIMIT, || sidecars.with("g3", |script| !script.commands.is_empty())).await;
        assert_eq!(sidecars.with("g3", |script| !script.needed.is_empty()), needed);
    }
}

#[actix_web::test]
async fn a_primary_checks_only_replicas_on_which_the_database_counts() {
    let (sidecars, world, repository) = Sidecars::start().await;
    world.write("a", &["g1", "g2"]).await;
    assert!(sidecars.check("g3", repository, CheckKind::Confirm).await);
    assert!(sidecars.check("g2", RepositoryId(999), CheckKind::Confirm).await);
    assert!(sidecars.check("g2", repository, CheckKind::Verify).await);
    assert!(sidecars.check("g2", repository, CheckKind::Confirm).await);

    world.dies("g2");
    world.dies("g3");
    world.until("/api/v1/status", |status| status["nodes_healthy"] == 1).await;
    assert!(!sidecars.check("g1", repository, CheckKind::Confirm).await);
    let commands = sidecars.with("g1", |script| script.commands.clone());
    assert!(matches!(commands[..], [Command::Verify(_), Command::Confirm(_)]), "{commands:?}");
}

async fn accept_dataloss(world: &World, key: &str, keep: &str) -> String {
    let operation = json!({ "do": "accept-dataloss", "repository": { "path": "a" }, "keep": keep });
    world.operate(key, &json!({ "operation": operation, "reason": "a test" })).await.1.to_string()
}

#[actix_web::test]
async fn an_accepted_loss_reaches_the_chosen_sidecar_each_time_under_a_new_epoch() {
    let (sidecars, world, repository) = Sidecars::start().await;
    let facts = async || world.supervisor.repository(&Target::Id(repository)).await.unwrap().facts;
    sidecars.with("g1", |script| script.details.accepts_loss = true);
    let is_announced = || world.supervisor.sidecar_details().values().any(|details| details.accepts_loss);
    wait::until("g1 has reported", LIMIT, is_announced).await;

    // g2 runs an earlier release.
    for (key, keep, is_told) in [("first", "g1", true), ("again", "g1", true), ("older", "g2", false)] {
        let before = facts().await;
        let response = accept_dataloss(&world, key, keep).await;
        let after = facts().await;
        assert!(after.epoch > before.epoch, "{response}");
        assert_eq!(after.up_to_date(), [keep.parse().unwrap()].into());
        let expected = is_told.then(|| ("a".to_owned(), Claim::of(&after).unwrap()));
        assert_eq!(sidecars.with(keep, |script| script.accepted_losses.pop()), expected);
    }

    sidecars.with("g1", |script| script.refusal = Some("a disk error".to_owned()));
    assert!(accept_dataloss(&world, "refused", "g1").await.contains("a disk error"));
    world.dies("g1");
    wait::until("g1 is down", LIMIT, || world.supervisor.quorum_healthy().len() == 2).await;
    assert!(accept_dataloss(&world, "down", "g1").await.contains(") is primary."));
}

#[actix_web::test]
async fn a_blocked_repository_is_unavailable_with_the_reason_of_its_sidecar() {
    let (sidecars, world, repository) = Sidecars::start().await;
    let why = "it waits for g2, which may have later writes. ".repeat(10);
    sidecars.with("g1", |script| {
        let condition = Condition::Blocked(why.clone());
        script.findings = vec![Finding { path: "a".into(), storage: "g1".parse().unwrap(), condition, age: LIMIT }];
        script.blocked = [repository].into();
    });
    let has_reason = |data: &Value| data.to_string().contains(&why);
    world.until("/api/v1/status", |status| status["level"] == "critical" && has_reason(status)).await;
    world.until("/api/v1/explain?path=a", |explained| explained["writable"] == false && has_reason(explained)).await;
    world.until("/api/v1/repositories?state=unavailable", |list| list["repositories"][0]["path"] == "a").await;
}

async fn create(world: &World, path: &str) -> Result<(), Error> {
    let new = world.supervisor.empty_repository(&"v".parse().unwrap(), path.parse().unwrap())?;
    world.supervisor.repository_create(&new).await.map(drop)
}

fn waits_for(created: &Result<(), Error>, node: &str) -> bool {
    matches!(created, Err(Error::DataUnreported { storage, .. }) if storage.as_str() == node)
}

#[actix_web::test]
async fn in_a_new_era_creations_wait_until_each_node_has_reported_once() {
    let (sidecars, world, _) = Sidecars::start().await;
    world.dies("g3");
    world.until("/api/v1/status", |status| status["nodes_healthy"] == 2).await;
    create(&world, "b").await.unwrap();
    world.supervisor.repair("a restore").await.unwrap();
    wait::until_async("only g3 is missing", LIMIT, async || waits_for(&create(&world, "c").await, "g3")).await;
    assert!(matches!(create(&world, "b").await, Err(Error::Refused(Refused::PathTaken))));

    sidecars.nodes.node("tcp://g3:1").answers(Evidence::Serving);
    wait::until_async("it is created", LIMIT, async || create(&world, "c").await.is_ok()).await;
    world.supervisor.stop().await;
    world.dies("g3");
    let restarted = World::over(world.store.clone(), "s1", sidecars.nodes.clone(), sidecars).await;
    create(&restarted, "d").await.unwrap();
}

#[actix_web::test]
async fn creations_wait_for_a_node_that_the_database_has_forgotten_until_it_is_removed() {
    let (sidecars, world, _) = Sidecars::start().await;
    sidecars.with("g1", |script| script.seen = Roster::of("g4".parse().unwrap(), Sightings::default()));
    world.supervisor.repair("a restore").await.unwrap();
    // The report has arrived when the check has.
    sidecars.check("g1", RepositoryId(999), CheckKind::Confirm).await;
    wait::until_async("g4 is missed", LIMIT, async || waits_for(&create(&world, "b").await, "g4")).await;
    let request = json!({ "operation": { "do": "remove-node", "node": "g4" }, "reason": "it is gone" });
    let (status, response) = world.submit("/api/v1/placement", "1", &request).await;
    assert!(status.is_success(), "{response}");
    wait::until_async("it is created", LIMIT, async || create(&world, "b").await.is_ok()).await;
}

#[actix_web::test]
async fn an_empty_node_whose_service_still_starts_delays_no_creation() {
    let (sidecars, world, _) = Sidecars::start().await;
    world.supervisor.repair("a restore").await.unwrap();
    let added = sidecars.nodes.node("tcp://g4:1");
    added.epoch_log(None, EpochLog { id: Some(log("g4")), highest: None });
    added.answers(Evidence::Hard(Hard::NotServing));
    let node = NodeId::new("v".parse().unwrap(), "g4".parse().unwrap());
    world.supervisor.add_node(&node, "tcp://g4:1", None).await.unwrap();
    wait::until("it reports", LIMIT, || world.supervisor.sidecar_details().contains_key(&node)).await;
    wait::until_async("it is created", LIMIT, async || create(&world, "b").await.is_ok()).await;
}

#[actix_web::test]
async fn an_operator_acknowledges_for_sidecars_but_no_application() {
    use actix_web::http::Method;

    let (_sidecars, world, repository) = Sidecars::start().await;
    let access = |role| Arc::new(move |_: &actix_web::HttpRequest| Some(Caller { name: "caller".to_owned(), role }));
    let world = World { api: world.api.clone().with_access(access(Role::Application)), ..world };
    let mut primary = world.send(Method::POST, "/api/v1/lookup", Some(&json!({ "path": "a" }))).await.1["data"].take();
    let target = quorate::rules::election::Target::Id(repository);
    let generation = async || world.supervisor.repository(&target).await.unwrap().facts.generation;
    let before = generation().await;
    for claimed in ["another", "v"] {
        primary["virtual_storage"] = claimed.into();
        let written = json!({ "primary": primary, "acknowledged": [primary["storage"]] });
        let (status, refused) = world.send(Method::POST, "/api/v1/acknowledge", Some(&written)).await;
        assert!(status == 409 && refused.to_string().contains("on sidecars"), "{refused}");
    }
    assert_eq!(generation().await, before);

    let world = World { api: world.api.clone().with_access(access(Role::Operator)), ..world };
    let written = json!({ "primary": primary, "acknowledged": ["g1", "g2", "g3"] });
    let (status, response) = world.send(Method::POST, "/api/v1/acknowledge", Some(&written)).await;
    assert_eq!(status, 200, "{response}");
}

#[actix_web::test]
async fn a_sidecar_of_version_1_is_always_exported() {
    let (_sidecars, world, repository) = Sidecars::start().await;
    let target = quorate::rules::election::Target::Id(repository);
    let (start, chunks) = world.supervisor.backup_unless(&target, Some("known".to_owned())).await.unwrap();
    assert_eq!(start, ExportStart::Data { version: None });
    assert_eq!(chunks.map(Result::unwrap).concat().await, EXPORT.as_bytes());
}

#[actix_web::test]
async fn the_largest_repositories_leave_out_those_without_a_record() {
    let (sidecars, world, small) = Sidecars::start().await;
    let large = RepositoryId(world.create("b").await);
    world.until("/api/v1/status", |status| status["nodes_healthy"] == 3).await;
    sidecars.with("g2", |script| script.sizes = vec![(small, 5), (large, 70), (RepositoryId(999), 900)]);
    let sized = |path, bytes| json!({"virtual_storage": "v", "path": path, "bytes": bytes});
    world.until("/api/v1/activity", |activity| activity["largest"] == json!([sized("b", 70), sized("a", 5)])).await;
}
