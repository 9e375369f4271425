//! The handshake and the checksums between engines. The test takes the place of `g2`, or of the network in front of it.

use super::*;
use ciborium::{Value, cbor};
use quorate_sidecar::protocol::Message;
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncReadExt as _, DuplexStream},
    time::Instant,
};

fn encode(value: &Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes).unwrap();
    bytes
}

fn sealed(value: &Value) -> Vec<u8> {
    [encode(value), xxhash_rust::xxh3::xxh3_64(&encode(value)).to_be_bytes().into()].concat()
}

async fn write_frame(stream: &mut DuplexStream, bytes: &[u8]) {
    stream.write_u32(bytes.len() as u32).await.unwrap();
    stream.write_all(bytes).await.unwrap();
}

async fn read_frame<T: DeserializeOwned>(stream: &mut DuplexStream) -> Option<T> {
    let mut bytes = vec![0; stream.read_u32().await.ok()? as usize];
    stream.read_exact(&mut bytes).await.unwrap();
    ciborium::from_reader(&bytes[..]).ok()
}

/// An idle cluster whose next streams to `g2` go to [`next_stream`].
async fn intercepted() -> Arc<Cluster> {
    let cluster = cluster().await;
    *cluster.nodes[2].unread.lock().unwrap() = Some(Vec::new());
    cluster.restart(2).await;
    until_idle(&cluster).await;
    cluster
}

async fn next_stream(cluster: &Cluster) -> DuplexStream {
    let mut stream = None;
    until("a stream is opened", async || {
        stream = cluster.nodes[2].unread.lock().unwrap().as_mut().unwrap().pop();
        stream.is_some()
    })
    .await;
    stream.unwrap()
}

fn connect(cluster: &Cluster, node: usize) -> DuplexStream {
    let (here, there) = tokio::io::duplex(1 << 20);
    cluster.engine(node).accept(Box::new(there));
    here
}

#[derive(Debug, PartialEq, serde::Deserialize)]
enum HelloOfVersion1 {
    Messages { from: String },
}

#[tokio::test(start_paused = true)]
async fn a_peer_of_version_1_gets_the_first_message_without_a_timeout_and_can_be_upgraded() {
    let cluster = intercepted().await;
    let peer = async {
        let began = Instant::now();
        assert_eq!(read_frame::<HelloOfVersion1>(&mut next_stream(&cluster).await).await, None);
        let mut stream = next_stream(&cluster).await;
        assert_eq!(read_frame(&mut stream).await, Some(HelloOfVersion1::Messages { from: "g0".to_owned() }));
        let (path, message): (String, Message<u64>) = read_frame(&mut stream).await.unwrap();
        message.map(|entries| assert_eq!((path.as_str(), entries), ("a", 1)));
        assert!(began.elapsed() < Duration::from_millis(20));
        *cluster.nodes[2].unread.lock().unwrap() = None;
    };
    tokio::join!(cluster.append("a", "second"), peer);
    cluster.settle("a").await;
    assert_eq!(imports(&cluster), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn beside_a_peer_of_version_1_a_write_that_the_position_shows_is_not_logged_as_failed() {
    let cluster = intercepted().await;
    let habits = &cluster.nodes[0].service.habits;
    habits.lock().unwrap().tells_position = true;
    let mut former = connect(&cluster, 0);
    write_frame(&mut former, &encode(&cbor!({"Messages" => {"from" => "g2"}}).unwrap())).await;
    cluster.append("a", "second").await;
    habits.lock().unwrap().fails_after = Some(13);
    let ended = cluster.attempt(1, None, request("Push", "a", text("x"))).await;
    assert!(matches!(ended, Err(Error::Refused(Refusal::ServiceCrashed))), "{ended:?}");
}

#[tokio::test(start_paused = true)]
async fn only_a_peer_of_version_1_may_skip_the_offer_and_it_gets_no_byte_back() {
    let cluster = cluster().await;
    let mut former = connect(&cluster, 0);
    write_frame(&mut former, &encode(&cbor!({"Messages" => {"from" => "g2"}}).unwrap())).await;
    assert!(timeout(LIMIT, former.read_u8()).await.is_err());

    let mut current = connect(&cluster, 0);
    let hello = cbor!({"Messages" => {"from" => "g2", "versions" => {"min" => 1, "max" => 2}}}).unwrap();
    write_frame(&mut current, &encode(&hello)).await;
    assert!(timeout(LIMIT, current.read_u8()).await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn versions_without_a_common_one_are_reported_on_both_sides() {
    let cluster = intercepted().await;
    let later = cbor!({"min" => 8, "max" => 9}).unwrap();
    let peer = async {
        write_frame(&mut next_stream(&cluster).await, &sealed(&later)).await;
        until("the opener reports it", async || {
            reports(&cluster, 0, "g2 speaks protocol versions 8 to 9, and g0 1 to")
        })
        .await;
    };
    tokio::join!(cluster.append("a", "second"), peer);

    let mut stream = connect(&cluster, 1);
    write_frame(&mut stream, &sealed(&cbor!({"Offer" => {"from" => "g2", "versions" => later}}).unwrap())).await;
    assert!(read_frame::<Value>(&mut stream).await.is_some() && stream.read_u8().await.is_err());
    assert!(reports(&cluster, 1, "g2 speaks protocol versions 8 to 9, and g1 1 to"));
}

#[tokio::test(start_paused = true)]
async fn a_bit_that_flips_in_transit_is_reported_and_reaches_no_service() {
    for length in [8, 100_000] {
        let cluster = intercepted().await;
        let network = async {
            let (mut from_primary, mut to_primary) = tokio::io::split(next_stream(&cluster).await);
            *cluster.nodes[2].unread.lock().unwrap() = None;
            let (mut from_replica, mut to_replica) = tokio::io::split(connect(&cluster, 2));
            let flipping = async {
                let mut last = 0;
                while let Ok(byte) = from_primary.read_u8().await {
                    last = last << 8 | u64::from(byte);
                    _ = to_replica.write_u8(byte ^ u8::from(last.to_be_bytes() == *b"xxxxxxxx")).await;
                }
            };
            tokio::select! {
                () = flipping => {}
                _ = tokio::io::copy(&mut from_replica, &mut to_primary) => {}
            }
            assert!(reports(&cluster, 2, "the checksum of a frame does not match"));
        };
        let write = cluster.attempt(1, None, request("Push", "a", text(&"x".repeat(length))));
        timeout(LIMIT, async { tokio::join!(write, network) }).await.unwrap().0.unwrap();
        cluster.settle("a").await;
        assert_eq!(imports(&cluster), [0; 3]);
    }
}
