//! The sidecar's end of the control streams. The supervisors are scripts.

use super::{Settings, Sidecar, control::accept};
use bytes::Bytes;
use futures_util::{FutureExt as _, stream};
use quorate::{
    rules::{
        ids::RepositoryId,
        sidecar::{
            Check, CheckKind, Details, FromSidecar, Hello, Roster, SidecarMessage, SupervisorMessage, ToSidecar,
            Versions,
        },
    },
    transport::grpc::BytesCodec,
};
use serde::{Serialize, de::DeserializeOwned};
use std::{convert::Infallible, path::Path, sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::{sync::mpsc, time::advance};
use tonic::{Streaming, body::Body};

pub(super) fn open(name: &str, directory: &Path) -> Sidecar {
    let service = tower::service_fn(async |_| Ok::<_, Infallible>(http::Response::new(Body::empty())));
    Sidecar::open(Settings::new(name.parse().unwrap(), directory.into()), service, None).unwrap()
}

fn sidecar() -> (Sidecar, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    (open("g1", directory.path()), directory)
}

pub(super) fn hello(addresses: &[(&str, &str)]) -> Hello {
    Hello {
        cluster: "c".parse().unwrap(),
        virtual_storage: "v".parse().unwrap(),
        storage: "g1".parse().unwrap(),
        addresses: addresses.iter().map(|(name, at)| (name.parse().unwrap(), (*at).to_owned())).collect(),
    }
}

fn doubt(sidecar: &Sidecar, repository: i64) -> Check {
    let check = Check { repository: RepositoryId(repository), kind: CheckKind::Confirm };
    sidecar.node.engine.parts.checks.add(check.repository, check.kind);
    check
}

pub(super) struct Supervisor {
    outgoing: mpsc::UnboundedSender<Bytes>,
    incoming: Streaming<Bytes>,
}

impl Supervisor {
    pub(super) async fn connect(sidecar: &Sidecar, first: impl Serialize) -> Self {
        let (outgoing, mut queue) = mpsc::unbounded_channel();
        let service = tower::service_fn(|request| accept(Arc::clone(&sidecar.node), request).map(Ok::<_, Infallible>));
        let request = tonic::Request::new(stream::poll_fn(move |context| queue.poll_recv(context)));
        let method = http::uri::PathAndQuery::from_static(ToSidecar::METHOD);
        let response = tonic::client::Grpc::new(service).streaming(request, method, BytesCodec).await.unwrap();
        let supervisor = Self { outgoing, incoming: response.into_inner() };
        supervisor.send(first);
        supervisor
    }

    pub(super) async fn speaking(sidecar: &Sidecar, versions: Versions) -> Self {
        Self::connect(
            sidecar,
            SupervisorMessage::Hello { hello: hello(&[]), versions, roster: Roster::default(), watched: None },
        )
        .await
    }

    pub(super) fn send(&self, message: impl Serialize) {
        self.outgoing.send(serde_json::to_vec(&message).unwrap().into()).unwrap();
    }

    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> T {
        serde_json::from_slice(&self.incoming.message().await.unwrap().unwrap()).unwrap()
    }

    /// Returns the checks that have arrived up to the report.
    pub(super) async fn heartbeat(&mut self, is_deciding: bool) -> (Vec<Check>, Details) {
        self.send(ToSidecar::Heartbeat { is_deciding });
        let mut checks = Vec::new();
        loop {
            match self.next().await {
                SidecarMessage::Checks(more) => checks.extend(more),
                SidecarMessage::Report { details, .. } => return (checks, *details),
                other => panic!("{other:?}"),
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_supervisor_with_an_outdated_list_of_nodes_cuts_no_sidecar_off() {
    let (sidecar, _directory) = sidecar();
    let address = |name: &str| sidecar.node.membership.peer(&name.parse().unwrap()).unwrap().0.to_string();
    let connect = |addresses| Supervisor::connect(&sidecar, ToSidecar::Hello(hello(addresses)));
    let mut current = connect(&[("g2", "tcp://127.0.0.2:1"), ("g3", "tcp://127.0.0.3:1")]).await;
    current.heartbeat(true).await;
    let mut outdated = connect(&[("g2", "tcp://127.0.0.4:1")]).await;
    outdated.heartbeat(false).await;
    assert_eq!(address("g3"), "tcp://127.0.0.3:1");
    current.heartbeat(true).await;
    outdated.heartbeat(false).await;
    assert_eq!(address("g2"), "tcp://127.0.0.2:1");
}

#[tokio::test(start_paused = true)]
async fn a_supervisor_of_version_1_gets_only_messages_that_it_can_read() {
    let (sidecar, _directory) = sidecar();
    doubt(&sidecar, 1);
    let mut former = Supervisor::connect(&sidecar, ToSidecar::Hello(hello(&[]))).await;
    for _ in 0..2 {
        former.send(ToSidecar::Heartbeat { is_deciding: true });
        assert!(matches!(former.next().await, FromSidecar::Report(_)));
    }
}

#[test]
fn a_sidecar_of_version_1_reads_the_handshake() {
    let sent = serde_json::to_vec(&SupervisorMessage::Hello {
        hello: hello(&[]),
        versions: Versions::OWN,
        roster: Roster::default(),
        watched: None,
    })
    .unwrap();
    assert_eq!(serde_json::from_slice::<ToSidecar>(&sent).unwrap(), ToSidecar::Hello(hello(&[])));
}

#[tokio::test(start_paused = true)]
async fn a_supervisor_without_a_common_version_is_told_both_ranges() {
    let (sidecar, _directory) = sidecar();
    let mut later = Supervisor::speaking(&sidecar, Versions { min: 7, max: 9 }).await;
    assert_eq!(
        later.incoming.message().await.unwrap_err().message(),
        "it speaks versions 1 to 2 of the control stream, and the supervisor 7 to 9: upgrade the sidecar"
    );
}

#[tokio::test(start_paused = true)]
async fn many_doubts_clear_without_waiting_for_heartbeats() {
    let (sidecar, _directory) = sidecar();
    for repository in 0..10_000 {
        doubt(&sidecar, repository);
    }
    sidecar.node.engine.parts.service.digests.set_offered(false);
    let mut supervisor = Supervisor::speaking(&sidecar, Versions::OWN).await;
    let (mut checks, details) = supervisor.heartbeat(true).await;
    assert_eq!((checks.len(), details.doubts.total, details.doubts.listed.len()), (128, 10_000, 1_000));
    assert_eq!(details.has_digest, Some(false));
    for _ in 0..10_000 {
        if checks.is_empty() {
            let SidecarMessage::Checks(more) = supervisor.next().await else { panic!("no checks") };
            checks = more;
        }
        supervisor.send(SupervisorMessage::Checked(checks.pop().unwrap()));
    }
    assert_eq!(supervisor.heartbeat(true).await.1.doubts.total, 0);
}

#[tokio::test(start_paused = true)]
async fn doubts_that_are_stuck_back_off_and_leave_room_for_a_new_one() {
    let (sidecar, _directory) = sidecar();
    let stuck: Vec<Check> = (0..500).map(|repository| doubt(&sidecar, repository)).collect();
    let mut supervisor = Supervisor::speaking(&sidecar, Versions::OWN).await;
    let first = supervisor.heartbeat(true).await.0;
    for check in &stuck {
        supervisor.send(SupervisorMessage::CheckFailed(*check));
    }
    assert_eq!([first, supervisor.heartbeat(true).await.0].concat(), stuck);

    advance(Duration::from_secs(1)).await;
    assert_eq!(supervisor.heartbeat(true).await.0.len(), 64);
    let new = doubt(&sidecar, 500);
    assert_eq!(supervisor.heartbeat(true).await.0, [new]);
}

#[tokio::test(start_paused = true)]
async fn a_doubt_that_returns_during_its_check_is_checked_again() {
    let (sidecar, _directory) = sidecar();
    let check = doubt(&sidecar, 1);
    let mut supervisor = Supervisor::speaking(&sidecar, Versions::OWN).await;
    assert_eq!(supervisor.heartbeat(true).await.0, [check]);
    sidecar.node.engine.parts.checks.forget(check.repository, check.kind);
    doubt(&sidecar, 1);
    supervisor.send(SupervisorMessage::Checked(check));
    assert_eq!(supervisor.heartbeat(true).await.1.doubts.total, 1);
    advance(Duration::from_secs(1)).await;
    assert_eq!(supervisor.heartbeat(true).await.0, [check]);
}

#[tokio::test(start_paused = true)]
async fn a_check_goes_to_one_deciding_supervisor_and_to_another_when_that_has_left() {
    let (sidecar, _directory) = sidecar();
    let check = doubt(&sidecar, 1);
    let mut first = Supervisor::speaking(&sidecar, Versions::OWN).await;
    let mut second = Supervisor::speaking(&sidecar, Versions::OWN).await;
    assert_eq!(second.heartbeat(false).await.0, []);
    assert_eq!(first.heartbeat(true).await.0, [check]);
    assert_eq!(second.heartbeat(true).await.0, []);
    drop(first.outgoing);
    first.incoming.message().await.unwrap_err();
    advance(Duration::from_secs(1)).await;
    assert_eq!(second.heartbeat(true).await.0, [check]);
}

#[tokio::test]
async fn a_node_connects_to_its_peers_before_it_has_a_message_and_reports_no_failure_of_that() {
    let (sidecar, _directory) = sidecar();
    let peer = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("tcp://{}", peer.local_addr().unwrap());
    let mut supervisor = Supervisor::connect(&sidecar, ToSidecar::Hello(hello(&[("g2", &address)]))).await;
    let two_attempts = async {
        for _ in 0..2 {
            while peer.accept().now_or_never().is_none() {
                supervisor.heartbeat(true).await;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), two_attempts).await.unwrap();
    assert!(sidecar.node.engine.findings().0.iter().all(|finding| finding.storage.as_str() != "g2"));
}
