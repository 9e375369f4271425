use super::*;
use crate::{
    actors::{ChildSpec, Guardian, NodeList, operation::scripted::Calls},
    config::Secret,
    messages::{
        control::GetRestarts,
        sidecar::{Heartbeat, NodesChanged, Received, RoutesChanged},
    },
    rules::{
        cache::Scope,
        election::Target,
        epoch::EpochLog,
        health::voter::RegistrationProblem,
        ids::{Incarnation, NodeId, RepositoryId, Voter},
        sidecar::{Claim, FromSidecar, Order, Reply, Report, Request, RequestKind, SidecarMessage, ToSidecar},
    },
    store::{Answer, CasOutcome, ElectionSnapshot, ElectionStore, PrimaryChange, Proposal},
    testing::{
        MockNode,
        actors::{TestBed, node},
        probe::ScriptedNode,
        wait,
    },
    transport::{DialError, Link, NodeAddress, Transport},
};
use actix::prelude::*;
use futures_util::{
    FutureExt as _, StreamExt as _,
    stream::{self, BoxStream},
};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::{sync::watch, time::sleep};

const LOG: &str = "sidecar-1";

/// A sidecar that keeps what it gets, and sends only these messages at the start of a stream.
#[derive(Clone, Default)]
struct Recorder {
    sends: Vec<FromSidecar>,
    got: Arc<Mutex<Vec<ToSidecar>>>,
}

impl Transport for Recorder {
    type Connection = u64;

    fn open(&self, _: &NodeAddress, _: Option<&Secret>) -> Result<Link<u64>, DialError> {
        Ok(ScriptedNode::default().link())
    }

    fn control(
        &self,
        _: &u64,
        messages: BoxStream<'static, ToSidecar>,
    ) -> BoxStream<'static, Result<FromSidecar, String>> {
        let got = Arc::clone(&self.got);
        let record = move |message| {
            got.lock().unwrap().push(message);
            stream::empty()
        };
        stream::iter(self.sends.clone()).map(Ok).chain(messages.flat_map(record)).boxed()
    }
}

impl Recorder {
    async fn gets(&self, message: ToSidecar) {
        let has_arrived = || self.got.lock().unwrap().drain(..).any(|got| got == message);
        wait::until(&format!("{message:?}"), Duration::from_millis(10), has_arrived).await;
    }
}

type Requests = Calls<(NodeId, String, Request), Option<Order>>;

/// g1 is a sidecar, and g2 is none.
async fn config(sidecar: &Recorder) -> (Arc<ControlConfig<u64>>, Requests) {
    tokio::time::pause();
    let shared = TestBed::start(&["g1", "g2"]).await.shared;
    shared.epoch_logs.on_record([(node("g1"), EpochLog { id: LOG.parse().ok(), highest: None })].into());
    let nodes = NodeList::new(["g1", "g2"].map(|name| MockNode::start(node(name), 0).handle()).into());
    let (request, requests) = Calls::new();
    let config = ControlConfig {
        cluster: "c".parse().unwrap(),
        shared,
        sidecars: Arc::default(),
        nodes: watch::channel(nodes).1,
        transport: Arc::new(sidecar.clone()),
        meter: Default::default(),
        request,
        check: Calls::new().0,
        inventory: Calls::new().0,
    };
    (Arc::new(config), requests)
}

fn idle_actor(name: impl Into<String>) -> ChildSpec {
    ChildSpec::new(name, || Guardian::new(Vec::new()), |_| {})
}

async fn connect(config: &Arc<ControlConfig<u64>>) -> Addr<ControlStream<u64>> {
    config.sidecars.insert(node("g1"), idle_actor("unused").key());
    let actor = ControlStream::new(Arc::clone(config), config.nodes.borrow().all()[0].clone()).start();
    actor.send(Heartbeat).await.unwrap();
    actor
}

fn report(log: &str) -> FromSidecar {
    let (problem, findings, totals, blocked, usage) = Default::default();
    FromSidecar::Report(Report { log: log.parse().unwrap(), problem, findings, totals, blocked, usage })
}

fn request(id: u64) -> FromSidecar {
    let claim = Claim { repository: RepositoryId(1), epoch: "1.1".parse().unwrap(), primary: "g1".parse().ok() };
    FromSidecar::Request("r".to_owned(), Request { claim, id, kind: RequestKind::InSync })
}

async fn inject(actor: &Addr<ControlStream<u64>>, messages: [FromSidecar; 2]) {
    for message in messages {
        actor.send(Received(Ok(SidecarMessage::V1(message)))).await.unwrap();
    }
}

#[actix::test]
async fn a_request_is_carried_out_only_for_the_recorded_disk() {
    let sidecar = Recorder::default();
    let (config, mut requests) = config(&sidecar).await;
    let actor = connect(&config).await;
    inject(&actor, [report("sidecar-2"), request(1)]).await;
    sidecar.gets(ToSidecar::Order("r".to_owned(), Order::Reply(1, Reply::Failed))).await;

    inject(&actor, [report(LOG), request(2)]).await;
    assert_eq!(requests.next().await.unwrap().0.2.id, 2);
    actor.send(Heartbeat).await.unwrap();
    sidecar.gets(ToSidecar::Heartbeat { is_deciding: true }).await;
}

#[actix::test]
async fn a_broken_stream_ends_its_requests_and_commands_and_is_opened_again() {
    let sidecar = Recorder::default();
    let (config, mut requests) = config(&sidecar).await;
    let actor = connect(&config).await;
    inject(&actor, [report(LOG), request(1)]).await;
    let (_, mut result) = requests.next().await.unwrap();

    let g1 = node("g1");
    let broken = async {
        sidecar.gets(ToSidecar::Measure(1)).await;
        actor.send(Received(Err("reset".to_owned()))).await.unwrap();
        result.closed().await;
    };
    let ended = async { tokio::join!(config.sidecars.request(&g1, ToSidecar::Measure), broken) };
    assert!(wait::within("both end", Duration::from_millis(10), ended).await.0.is_err());
    assert_eq!(config.sidecars.failure(&g1).as_deref(), Some("reset"));
    actor.send(Heartbeat).await.unwrap();
    sidecar.gets(ToSidecar::Heartbeat { is_deciding: false }).await;
}

#[actix::test]
async fn requests_beyond_the_limit_wait_in_the_stream() {
    let sends = [report(LOG)].into_iter().chain((0..300).map(request)).collect();
    let (config, mut requests) = config(&Recorder { sends, ..Recorder::default() }).await;
    let _actor = connect(&config).await;
    let mut running = Vec::new();
    while let Some(call) = requests.next().await {
        running.push(call);
    }
    assert_eq!(running.len(), 256);
    running.pop();
    assert_eq!(requests.next().await.unwrap().0.2.id, 256);
}

fn start_watcher(
    config: &ControlConfig<u64>,
    store: Arc<dyn ElectionStore>,
    guardian: &Addr<Guardian>,
) -> Addr<SidecarWatcher<u64>> {
    SidecarWatcher {
        store,
        shared: config.shared.clone(),
        sidecars: config.sidecars.clone(),
        nodes: config.nodes.clone(),
        guardian: guardian.clone().recipient(),
        control_stream: Arc::new(|node| idle_actor(node.storage().as_str())),
        down: [].into(),
    }
    .start()
}

#[actix::test]
async fn only_sidecars_get_a_control_stream_and_only_while_the_supervisor_runs() {
    let (config, _) = config(&Recorder::default()).await;
    let guardian = Guardian::new(Vec::new()).start();
    let watcher = start_watcher(&config, Arc::new(crate::store::memory::MemoryStore::default()), &guardian);
    let streams = async || {
        watcher.send(NodesChanged).await.unwrap();
        Vec::from_iter(guardian.send(GetRestarts).await.unwrap().into_keys())
    };
    assert_eq!(streams().await, ["g1"]);
    config.shared.ended.send_replace(Some(RegistrationProblem::Lapsed));
    assert!(streams().await.is_empty());
}

/// A database whose warm-ups take so long. It counts them.
struct WarmUps(Duration, AtomicU32);

impl ElectionStore for WarmUps {
    fn warm_up<'a>(&'a self, _: &'a Voter) -> Answer<'a, ()> {
        self.1.fetch_add(1, Ordering::Relaxed);
        Box::pin(sleep(self.0).map(Ok))
    }
    fn election_facts<'a>(&'a self, _: &'a Target) -> Answer<'a, Option<ElectionSnapshot>> {
        unreachable!()
    }
    fn primary_cas<'a>(&'a self, _: &'a Proposal) -> Answer<'a, CasOutcome> {
        unreachable!()
    }
    fn primary_history(&self, _: RepositoryId, _: u32) -> Answer<'_, Vec<PrimaryChange>> {
        unreachable!()
    }
}

#[actix::test]
async fn a_slow_database_gets_fewer_warm_ups() {
    let (config, _) = config(&Recorder::default()).await;
    config.shared.voter.send_replace(Some(Voter { name: "s1".parse().unwrap(), incarnation: Incarnation(1) }));
    let stores = [0, 100].map(|millis| Arc::new(WarmUps(Duration::from_millis(millis), AtomicU32::new(0))));
    let guardian = Guardian::new(Vec::new()).start();
    let _watchers = stores.each_ref().map(|store| start_watcher(&config, store.clone(), &guardian));
    sleep(Duration::from_secs(10)).await;

    let [quick, slow] = stores.map(|store| store.1.load(Ordering::Relaxed));
    assert!(slow > 0 && 4 * slow < quick, "{slow} against {quick}");
}

#[actix::test]
async fn a_primary_is_woken_at_once_after_a_change_and_again_until_its_program_runs() {
    tokio::time::pause();
    let shared = TestBed::start(&["g1"]).await.shared;
    let (list, mut lists) = Calls::new();
    let (wake, mut wakes) = Calls::new();
    let waker =
        ProgramWaker::new(WakerConfig { shared: Arc::clone(&shared), subscribe: Calls::new().0, list, wake }).start();
    assert!(lists.next().await.is_none(), "no virtual storage replicates files");

    let of = node("g1").virtual_storage;
    shared.epoch_logs.of_files.send_replace([of.clone()].into());
    let mut is_woken = async |epoch: &str, is_running| {
        let target = Target::Path(of.clone(), "a".parse().unwrap());
        let program = Program { repository: RepositoryId(1), target, epoch: epoch.parse().ok(), is_running };
        lists.next().await.unwrap().1.send(vec![program]).unwrap();
        wakes.next().await.is_some()
    };
    assert!(is_woken("1.1", false).await);
    for (millis, epoch, is_running, expected) in
        [(500, "1.1", false, true), (500, "1.1", true, false), (3_000, "1.1", true, true), (500, "1.2", true, true)]
    {
        tokio::time::sleep(Duration::from_millis(millis)).await;
        assert_eq!(is_woken(epoch, is_running).await, expected, "{millis} {epoch} {is_running}");
    }
    waker.send(RoutesChanged(Scope::VirtualStorage(of.clone()))).await.unwrap();
    assert!(is_woken("1.2", true).await);
    waker.send(RoutesChanged(Scope::VirtualStorage("other".parse().unwrap()))).await.unwrap();
    assert!(lists.next().await.is_none());
}
