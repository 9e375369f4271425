//! What a release sends. With `STORE_RELEASE=1.2.0` these tests write it to `tests/stored/1.2.0/wire`.
//! The crate's own tests read the streams, because their decoder is private.

use super::*;
use quorate::rules::{
    epoch::Generation,
    ids::RepositoryId,
    sidecar::{
        BackupCall, Condition, Doubt, Finding, FromSidecar, Hello, Order, Position, Reply, Report, Request,
        RequestKind, Route, State, ToSidecar, Totals, Usage,
    },
};
use quorate_sidecar::protocol::Message;
use serde::{Serialize, de::DeserializeOwned};
use std::{fmt::Debug, fs, path::PathBuf, sync::Mutex};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, DuplexStream};

const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored");

pub(crate) fn store(name: &str, bytes: &[u8]) {
    if let Ok(release) = std::env::var("STORE_RELEASE") {
        let directory = PathBuf::from_iter([STORED, &release, "wire"]);
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(name), bytes).unwrap();
    }
}

/// The text of this file in each release that has it.
pub(crate) fn lines_of_releases(name: &str) -> Vec<String> {
    let files = fs::read_dir(STORED).unwrap().map(|release| release.unwrap().path().join("wire").join(name));
    let recorded: Vec<String> = files.filter_map(|file| fs::read_to_string(file).ok()).collect();
    assert!(!recorded.is_empty());
    recorded
}

/// The bytes of one stream, as its opener sees them.
#[derive(Default)]
struct Tapped {
    sent: Mutex<Vec<u8>>,
    received: Mutex<Vec<u8>>,
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, seen: &Mutex<Vec<u8>>) {
    let mut chunk = [0; 4_096];
    while let Ok(length @ 1..) = from.read(&mut chunk).await {
        seen.lock().unwrap().extend(&chunk[..length]);
        _ = to.write_all(&chunk[..length]).await;
    }
}

async fn tap(opener: DuplexStream, acceptor: DuplexStream, tapped: Arc<Tapped>) {
    let (from_opener, to_opener) = tokio::io::split(opener);
    let (from_acceptor, to_acceptor) = tokio::io::split(acceptor);
    tokio::select! {
        () = copy(from_opener, to_acceptor, &tapped.sent) => {}
        () = copy(from_acceptor, to_opener, &tapped.received) => {}
    }
}

async fn play_every_message(cluster: &Arc<Cluster>) {
    let unread = |node: usize| cluster.nodes[node].unread.lock().unwrap();
    let kill = |node| {
        *unread(node) = None;
        cluster.kill(node);
    };
    let restart = async |node| {
        cluster.restart(node).await;
        *unread(node) = Some(Vec::new());
    };
    cluster.append("a", "first").await;
    cluster.settle("a").await;

    // A replica replays a large body, and joins.
    kill(2);
    cluster.append("a", &"x".repeat(66_000)).await;
    restart(2).await;
    cluster.settle("a").await;

    // A new primary takes the tail of the log, and the former one is superseded.
    kill(1);
    *cluster.is_database_down.lock().unwrap() = true;
    timeout(Duration::from_secs(1), cluster.append("a", "tail")).await.unwrap_err();
    let former = cluster.route("a");
    kill(0);
    restart(1).await;
    cluster.elect("a", &cluster.nodes[1].name);
    *cluster.is_database_down.lock().unwrap() = false;
    cluster.read("a").await;
    until("the replicas rest", async || cluster.engine(1).active() == 0).await;
    restart(0).await;
    *cluster.is_database_down.lock().unwrap() = true;
    cluster.engine(0).command("a", Command::Confirm(former)).await.unwrap_err();
    *cluster.is_database_down.lock().unwrap() = false;
    cluster.settle("a").await;

    // The replicas outvote the primary, which imports a snapshot with a large response.
    cluster.attempt(1, None, request("Large", "a", text("large"))).await.unwrap();
    cluster.nodes[1].service.lists.lock().unwrap().clear();
    cluster.engine(1).command("a", Command::Verify(cluster.route("a"))).await.unwrap_err();
    cluster.settle("a").await;
    until_idle(cluster).await;
}

/// The messages in a stream, as text.
fn messages(mut stream: &[u8]) -> String {
    let mut text = String::new();
    // The offer has neither the complement of its length nor a checksum.
    let (mut before, mut after) = (4, 0);
    while let Some(length) = stream.first_chunk().map(|length| u32::from_be_bytes(*length) as usize)
        && let Some(frame) = stream.split_off(..before + length + after)
    {
        if let Ok(("a", message)) = postcard::from_bytes::<(&str, Message<u64>)>(&frame[before..]) {
            text += &format!("{message:?}");
        }
        (before, after) = (8, 8);
    }
    text
}

/// All streams of a new cluster.
async fn streams_during(history: impl AsyncFnOnce(&Arc<Cluster>)) -> Vec<Arc<Tapped>> {
    let cluster = Cluster::start(|_| {}).await;
    for node in &cluster.nodes {
        *node.unread.lock().unwrap() = Some(Vec::new());
    }
    let mut streams = Vec::<Arc<Tapped>>::new();
    let network = until("the history ends", async || {
        for (number, node) in cluster.nodes.iter().enumerate() {
            for opener in node.unread.lock().unwrap().iter_mut().flat_map(std::mem::take) {
                let (acceptor, there) = tokio::io::duplex(1 << 20);
                cluster.engine(number).accept(Box::new(there));
                streams.push(Arc::default());
                tokio::spawn(tap(opener, acceptor, Arc::clone(streams.last().unwrap())));
            }
        }
        false
    });
    tokio::select! {
        () = network => {}
        () = history(&cluster) => {}
    }
    streams
}

#[tokio::test(start_paused = true)]
async fn each_replica_acknowledges_a_write_once() {
    let streams = streams_during(async |cluster| {
        for _ in 0..200 {
            cluster.append("a", "line").await;
        }
    })
    .await;
    let all: String = streams.iter().map(|stream| messages(&stream.sent.lock().unwrap())).collect();
    let statuses = all.matches("Status {").count();
    assert!((400..500).contains(&statuses), "{statuses}");
}

#[tokio::test(start_paused = true)]
async fn the_recorded_history_has_every_kind_of_message() {
    let streams = streams_during(play_every_message).await;
    // The shortest stream with each of these is enough.
    let with = |text: &str, direction: fn(&Tapped) -> &Mutex<Vec<u8>>| {
        let all = streams.iter().map(|stream| direction(stream).lock().unwrap().clone());
        all.filter(|bytes| String::from_utf8_lossy(bytes).contains(text) || messages(bytes).contains(text))
            .min_by_key(Vec::len)
            .expect(text)
    };
    let kinds =
        ["Recover", "Append", "Joined", "Upheld", "Status", "Tail", "route", "Superseded", "Export", "xxxxxxxx"];
    let shortest = std::collections::BTreeSet::from(kinds.map(|kind| with(kind, |stream| &stream.sent)));
    for (number, bytes) in shortest.iter().enumerate() {
        store(&format!("{number}.messages"), bytes);
    }
    store("a.snapshot", &with("tail\nlarge\n", |stream| &stream.received));
}

/// Add new samples at the end: the lines of earlier releases are compared with the first ones.
fn assert_releases_agree<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, samples: &[T]) {
    let lines: String = samples.iter().map(|sample| serde_json::to_string(sample).unwrap() + "\n").collect();
    store(name, lines.as_bytes());
    for (number, line) in lines_of_releases(name).iter().flat_map(|text| text.lines().enumerate()) {
        assert_eq!(serde_json::from_str::<T>(line).unwrap(), samples[number]);
        assert_eq!(serde_json::to_string(&samples[number]).unwrap(), line);
    }
}

fn to_sidecar(route: &Route) -> Vec<ToSidecar> {
    let claim = || route.claim.clone();
    let position = Position { epoch: route.claim.epoch, index: 5, run: u64::MAX };
    let states = [Doubt::Outvoted, Doubt::Diverged, Doubt::Uncertain].map(State::Doubtful);
    let states = states.into_iter().chain([State::Blank, State::Inherited(position), State::At(position)]);
    let replies = [
        Reply::Route(route.clone()),
        Reply::Acknowledged { generation: Generation(3), in_sync: route.hosts.clone(), copies: 2 },
        Reply::InSync(Generation(3), route.hosts.clone()),
        Reply::Failed,
    ];
    let mut orders = vec![Order::Fence(claim())];
    orders.extend(states.map(|state| Order::Import(claim(), state)));
    orders.extend(replies.map(|reply| Order::Reply(7, reply)));
    let mut commands = vec![Command::Remove(claim()), Command::Fence(claim()), Command::Resync];
    commands.extend([Command::CatchUp, Command::Verify, Command::Confirm].map(|command| command(route.clone())));

    let mut messages = vec![
        ToSidecar::Hello(Hello {
            cluster: "blue".parse().unwrap(),
            virtual_storage: "default".parse().unwrap(),
            storage: "g0".parse().unwrap(),
            addresses: route.hosts.iter().map(|host| (host.clone(), format!("tcp://{host}:2305"))).collect(),
        }),
        ToSidecar::Heartbeat { is_deciding: true },
        ToSidecar::Silent("g2".parse().unwrap()),
        ToSidecar::Measure(7),
        ToSidecar::Cancel(7),
    ];
    messages.extend(orders.into_iter().map(|order| ToSidecar::Order("a".into(), order)));
    messages.extend(commands.into_iter().map(|command| ToSidecar::Command("a".into(), 7, command)));
    messages
}

fn from_sidecar(route: &Route) -> Vec<FromSidecar> {
    let replica = || "g2".parse().unwrap();
    let conditions = [
        Condition::Blocked("why".into()),
        Condition::Failing("why".into()),
        Condition::Outvoted { method: None },
        Condition::Diverged { method: Some("/t.List/Clock".into()) },
        Condition::Importing { bytes: 1 },
        Condition::Lagging { writes: 2, bytes: 3 },
    ];
    let finding = |condition| Finding { path: "a".into(), storage: replica(), condition, age: Duration::from_secs(4) };
    let requests = [
        RequestKind::Acknowledge(route.hosts.clone(), Some(2)),
        RequestKind::InSync,
        RequestKind::HandOver(replica()),
        RequestKind::Isolated,
        RequestKind::Import { replica: replica(), replaces: State::Blank },
        RequestKind::Lost,
        RequestKind::Route(None),
    ];

    let mut messages = vec![
        FromSidecar::Report(Report {
            log: "sidecar-1".parse().unwrap(),
            problem: Some("it starts".into()),
            findings: conditions.map(finding).into(),
            totals: Totals::default(),
            blocked: [RepositoryId(1)].into(),
            usage: Usage { bytes: Some(5), space: None },
        }),
        FromSidecar::Sizes(7, vec![(RepositoryId(1), 5)]),
        FromSidecar::Done(7, Ok(())),
        FromSidecar::Done(7, Err("why".into())),
    ];
    let request = |kind| FromSidecar::Request("a".into(), Request { claim: route.claim.clone(), id: 7, kind });
    messages.extend(requests.map(request));
    messages
}

#[tokio::test]
async fn the_control_messages_of_every_release_are_read_and_written_alike() {
    let route = Cluster::start(|_| {}).await.route("a");
    assert_releases_agree("to-sidecar.jsonl", &to_sidecar(&route));
    assert_releases_agree("from-sidecar.jsonl", &from_sidecar(&route));
    let call = BackupCall { log: "sidecar-1".parse().unwrap(), path: "a".into(), route, restores: true };
    assert_releases_agree("backup-call.jsonl", &[call]);
}
