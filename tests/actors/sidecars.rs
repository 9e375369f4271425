//! The supervisor's end of the control streams. The sidecars are scripts.

use crate::world::{LIMIT, World, ms, path, storage, vs};
use futures_util::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use quorate::{
    Ports, Supervisor,
    config::Secret,
    rules::{
        epoch::log::EpochLog,
        health::evidence::{Evidence, LocalFault},
        settings::Profile,
        sidecar::{Claim, FromSidecar, Order, Reply, Report, Request, RequestKind, ToSidecar},
    },
    store::{
        NewRepository, StoreErrorKind, StoreOp,
        memory::{Passing, StoreLink},
    },
    testing::{probe::ScriptedTransport, wait},
    transport::{DialError, Link, NodeAddress, Transport},
};
use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering},
};

const LOG: &str = "sidecar-1";

/// `g1` is a sidecar that sends the request after each heartbeat, and keeps the replies.
#[derive(Clone)]
struct Sidecar {
    nodes: ScriptedTransport,
    request: Request,
    replies: Arc<Mutex<Vec<Reply>>>,
}

impl Transport for Sidecar {
    type Connection = u64;

    fn open(&self, address: &NodeAddress, token: Option<&Secret>) -> Result<Link<u64>, DialError> {
        self.nodes.open(address, token)
    }

    fn control(
        &self,
        _: &u64,
        messages: BoxStream<'static, ToSidecar>,
    ) -> BoxStream<'static, Result<FromSidecar, String>> {
        let Self { request, replies, .. } = self.clone();
        let respond = move |message| match message {
            ToSidecar::Heartbeat { .. } => {
                let (problem, findings, totals, blocked) = Default::default();
                let report =
                    Report { log: LOG.parse().unwrap(), problem, findings, totals, blocked, usage: Default::default() };
                vec![FromSidecar::Report(report), FromSidecar::Request("r".to_owned(), request.clone())]
            }
            ToSidecar::Order(_, Order::Reply(_, reply)) => {
                replies.lock().unwrap().push(reply);
                Vec::new()
            }
            _ => Vec::new(),
        };
        messages.flat_map(move |message| stream::iter(respond(message))).map(Ok).boxed()
    }
}

impl Sidecar {
    /// The primary of a new repository. No supervisor runs afterwards.
    async fn asking_for(world: &World, kind: RequestKind) -> Self {
        world.node("g1").epoch_log(None, EpochLog { id: Some(LOG.parse().unwrap()), highest: None });
        let first = world.supervisor("s0").await;
        let mut new = NewRepository::new(vs(), "r".parse().unwrap(), ["g1", "g2", "g3"].map(storage).to_vec());
        new.primary = Some(storage("g1"));
        first.repository_create(&new).await.unwrap();
        let claim = Claim::of(&first.repository(&path("r")).await.unwrap().facts).unwrap();
        first.stop().await;
        Self { nodes: world.transport.clone(), request: Request { claim, id: 1, kind }, replies: Arc::default() }
    }

    fn was_served(&self) -> bool {
        self.replies.lock().unwrap().iter().any(|reply| *reply != Reply::Failed)
    }
}

#[actix::test]
async fn a_sidecar_gets_no_decision_before_the_database_was_compared_with_all_nodes() {
    let world = World::new(Profile::Default);
    let sidecar = Sidecar::asking_for(&world, RequestKind::InSync).await;
    world.node("g2").answers(Evidence::Ours(LocalFault::Stalled));
    let ports = Ports::new(world.store.clone(), sidecar.clone());
    let mut start = std::pin::pin!(Supervisor::assemble(world.config("s1"), ports));
    assert!(tokio::time::timeout(ms(1_200), &mut start).await.is_err());
    assert!(!sidecar.replies.lock().unwrap().is_empty() && !sidecar.was_served());
    world.node("g2").answers(Evidence::Serving);
    let _one = start.await.unwrap();
    wait::until("the request is carried out", LIMIT, || sidecar.was_served()).await;
}

#[actix::test]
async fn a_primary_that_asks_gets_the_present_route_for_its_write_quorum() {
    let world = World::new(Profile::Default);
    let sidecar = Sidecar::asking_for(&world, RequestKind::Route(Some(3))).await;
    let _one =
        Supervisor::assemble(world.config("s1"), Ports::new(world.store.clone(), sidecar.clone())).await.unwrap();
    wait::until("the request is carried out", LIMIT, || sidecar.was_served()).await;
    let Some(Reply::Route(route)) = sidecar.replies.lock().unwrap().pop() else { panic!("no route") };
    assert_eq!((route.claim, route.copies, route.demanded), (sidecar.request.claim, 3, Some(3)));
    assert_eq!(route.hosts, ["g1", "g2", "g3"].map(storage).into());
}

/// A connection to the database that panics in its first acknowledgement.
#[derive(Default)]
struct PanicsOnce(AtomicBool);

impl StoreLink for PanicsOnce {
    fn pass(&self, op: StoreOp, _: Passing) -> BoxFuture<'_, Result<(), StoreErrorKind>> {
        assert!(op != StoreOp::WritesAcknowledge || self.0.swap(true, Ordering::Relaxed), "a scripted panic");
        Box::pin(std::future::ready(Ok(())))
    }
}

#[actix::test]
async fn a_control_stream_is_opened_again_after_a_panic_in_a_request() {
    let world = World::new(Profile::Default);
    let acknowledge = RequestKind::Acknowledge(["g1", "g2"].map(storage).into(), None);
    let (sidecar, link) = (Sidecar::asking_for(&world, acknowledge).await, Arc::new(PanicsOnce::default()));
    let ports = Ports::new(Arc::new(world.store.over(link.clone())), sidecar.clone());
    let _one = Supervisor::assemble(world.config("s1"), ports).await.unwrap();
    wait::until("the request is carried out", LIMIT, || sidecar.was_served()).await;
    assert!(link.0.load(Ordering::Relaxed));
}

#[actix::test]
async fn an_election_that_a_standby_lacks_is_overruled_when_its_primary_asks() {
    let world = World::new(Profile::Default);
    let mut sidecar = Sidecar::asking_for(&world, RequestKind::InSync).await;
    let forgotten = sidecar.request.claim.epoch.next().unwrap();
    sidecar.request.claim.epoch = forgotten;
    world.store.replace_database();
    let ports = Ports::new(world.store.clone(), sidecar);
    let one = Supervisor::assemble(world.config("s1"), ports).await.unwrap();
    let is_later = async || one.repository(&path("r")).await.unwrap().facts.epoch > Some(forgotten);
    wait::until_async("a later epoch", LIMIT, is_later).await;
}
