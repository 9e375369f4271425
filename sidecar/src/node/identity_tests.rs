//! Sidecars on copies of one disk, with real streams to a peer.

use super::{
    Sidecar,
    control_tests::{Supervisor, hello, open},
};
use crate::peers::link::Stream;
use quorate::rules::{
    ids::EpochLogId,
    sidecar::{Hello, Roster, Stamp, SupervisorMessage, ToSidecar, Versions},
};
use std::{fs, io, process::Command, sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::{
    io::AsyncReadExt as _,
    net::TcpListener,
    time::{Instant, interval, timeout},
};

/// Less than a peer waits for the first frame of a stream, after which it ends that anyway.
const ENDS_WITHIN: Duration = Duration::from_secs(8);

async fn until(what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    let mut polls = interval(Duration::from_millis(20));
    while !holds() {
        assert!(polls.tick().await < began + Duration::from_secs(30), "{what}");
    }
}

struct Process {
    sidecar: Arc<Sidecar>,
    disk: TempDir,
}

impl Process {
    /// Greeted by a supervisor that has `seen` this of its name, and has `g2` at the address `peer`.
    async fn start(name: &str, disk: TempDir, peer: &str, seen: Option<Stamp>) -> Self {
        let sidecar = Arc::new(open(name, disk.path()));
        let hello = Hello { storage: name.parse().unwrap(), ..hello(&[("g2", peer)]) };
        let roster = seen.map(|stamp| Roster::of(hello.storage.clone(), stamp.into())).unwrap_or_default();
        sidecar.node.membership.join(&hello, &roster).await.unwrap();
        Self { sidecar, disk }
    }

    async fn first(peer: &str) -> Self {
        Self::start("g1", TempDir::new().unwrap(), peer, None).await
    }

    /// `g2`, with its address.
    async fn peer() -> (Self, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("tcp://{}", listener.local_addr().unwrap());
        let peer = Self::start("g2", TempDir::new().unwrap(), &address, None).await;
        let sidecar = Arc::clone(&peer.sidecar);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(sidecar.serve(socket));
            }
        });
        (peer, address)
    }

    fn copy(&self) -> TempDir {
        let copy = TempDir::new().unwrap();
        assert!(
            Command::new("cp").arg("-R").arg(self.disk.path().join(".")).arg(copy.path()).status().unwrap().success()
        );
        copy
    }

    fn log(&self) -> EpochLogId {
        self.sidecar.node.membership.log()
    }

    fn stamp(&self) -> Option<Stamp> {
        self.sidecar.node.membership.identity.holder().ok()
    }

    /// A stamp that no copy made so far has.
    fn later_stamp(&self) -> Option<Stamp> {
        self.stamp().map(|now| Stamp { tick: now.tick + 2, ..now })
    }

    async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        self.sidecar.node.engine.parts.peers.network.connect(&"g2".parse().unwrap()).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_keeps_its_epoch_log_unless_it_is_outdated_or_its_lineage_is_damaged() {
    let original = Process::first("").await;
    let outdated = original.copy();
    let later = original.later_stamp();
    until("it goes on", || original.stamp() >= later).await;
    let seen = original.stamp();
    assert_eq!(Process::start("g1", original.copy(), "", seen).await.log(), original.log());

    let clone = Process::start("g1", outdated, "", seen).await;
    assert_ne!(clone.log(), original.log());
    assert_eq!(Process::start("g1", clone.copy(), "", seen).await.log(), clone.log());

    let damaged = original.copy();
    let mut bytes = fs::read(damaged.path().join("lineage")).unwrap();
    bytes[30] ^= 1;
    fs::write(damaged.path().join("lineage"), bytes).unwrap();
    assert_ne!(Process::start("g1", damaged, "", None).await.log(), original.log());
}

#[tokio::test]
async fn a_peer_exposes_a_clone_whose_original_no_supervisor_has_seen() {
    let (peer, address) = Process::peer().await;
    let original = Process::first(&address).await;
    let mut stream = original.connect().await.unwrap();
    let copy = original.copy();
    let later = original.later_stamp();
    let witnessed = || peer.sidecar.node.membership.identity.introduce(&"g1".parse().unwrap()).unwrap().seen.holder();
    until("the peer sees later stamps", || witnessed() >= later).await;

    let clone = Process::start("g1", copy, &address, None).await;
    assert!(clone.connect().await.is_err());
    timeout(ENDS_WITHIN, stream.read_u8()).await.unwrap().unwrap_err();
    until("the clone forks", || clone.log() != original.log()).await;
    assert!(clone.connect().await.is_ok());
    assert!(original.connect().await.is_err() && original.stamp().is_none());
}

#[tokio::test]
async fn the_streams_to_a_peer_end_when_its_address_changes() {
    let (_peer, address) = Process::peer().await;
    let process = Process::first(&address).await;
    let supervisor = Supervisor::connect(&process.sidecar, ToSidecar::Hello(hello(&[("g2", &address)]))).await;
    let mut stream = process.connect().await.unwrap();
    supervisor.send(ToSidecar::Hello(hello(&[("g2", "tcp://127.0.0.1:1")])));
    timeout(ENDS_WITHIN, stream.read_u8()).await.unwrap().unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_displaced_process_takes_its_name_back_only_for_a_supervisor_with_the_database_and_as_another_disk() {
    let process = Process::first("").await;
    let log = process.log();
    let rival = Stamp { term: process.stamp().unwrap().term + 1, ..Stamp::default() };
    let supervisor = Supervisor::speaking(&process.sidecar, Versions::OWN).await;
    supervisor.send(SupervisorMessage::Seen(Roster::of("g1".parse().unwrap(), rival.into())));

    let mut heartbeats = interval(ToSidecar::HEARTBEAT);
    for (has_database, count, holds_name) in [(true, 6, false), (false, 20, false), (true, 3, true)] {
        for _ in 0..count {
            supervisor.send(SupervisorMessage::Heartbeat { is_deciding: false, has_database, highest: None });
            heartbeats.tick().await;
        }
        assert_eq!(process.sidecar.node.membership.serves("v").is_ok(), holds_name);
    }
    assert!(process.stamp() > Some(rival) && process.log() != log);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_sidecar_remembers_the_nodes_and_the_highest_epoch() {
    let process = Process::first("").await;
    let highest = "1.9".parse().ok();
    let supervisor = Supervisor::speaking(&process.sidecar, Versions::OWN).await;
    supervisor.send(SupervisorMessage::Seen(Roster::of("g9".parse().unwrap(), Stamp::default().into())));
    supervisor.send(SupervisorMessage::Heartbeat { is_deciding: true, has_database: true, highest });
    let later = process.later_stamp();
    until("it is stored", || process.stamp() >= later).await;

    let restarted = Process::start("g1", process.copy(), "", None).await;
    let mut supervisor = Supervisor::speaking(&restarted.sidecar, Versions::OWN).await;
    assert_eq!(supervisor.next::<serde_json::Value>().await, serde_json::json!({ "Seen": { "g9": [] } }));
    assert_eq!(supervisor.heartbeat(true).await.1.highest, highest);
}
