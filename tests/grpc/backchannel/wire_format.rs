//! A peer that writes yamux frames by hand, to check that the wire format is that of Praefect and Gitaly, and that
//! invalid input ends a session soon.
//!
//! A frame: version 0, type (0 data, 1 window, 2 ping, 3 goaway), flags (1 SYN, 2 ACK, 4 FIN, 8 RST), the stream's
//! number and the length; everything after the first two bytes in network order.

use super::world::{LONG, Node, SHORT, called_back, channel, dial, say};
use quorate::{
    rules::health::{
        evidence::{Evidence, Hard, Misconfigured, Soft},
        prober::Via,
    },
    testing::wait,
    transport::grpc::backchannel::{Limits, SIDECHANNEL_KEY, Sidechannels},
};
use quorate_test_support::clock;
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tonic::Request;

const DATA: u8 = 0;
const PING: u8 = 2;
const GOODBYE: u8 = 3;
const NEW: u16 = 1;
const ACKNOWLEDGED: u16 = 2;
const END: u16 = 4;
const RESET: u16 = 8;

struct Frame {
    flags: u16,
    stream: u32,
    payload: Vec<u8>,
}

fn header(kind: u8, flags: u16, stream: u32, length: u32) -> Vec<u8> {
    [&[0, kind][..], &flags.to_be_bytes(), &stream.to_be_bytes(), &length.to_be_bytes()].concat()
}

async fn send(socket: &mut (impl AsyncWrite + Unpin), flags: u16, stream: u32, payload: &[u8]) {
    let head = header(DATA, flags, stream, u32::try_from(payload.len()).unwrap());
    socket.write_all(&[&head[..], payload].concat()).await.unwrap();
}

async fn receive(socket: &mut (impl AsyncRead + Unpin)) -> Frame {
    let mut head = [0; 12];
    socket.read_exact(&mut head).await.unwrap();
    let [version, kind, f0, f1, s0, s1, s2, s3, l0, l1, l2, l3] = head;
    assert_eq!(version, 0);
    let length = u32::from_be_bytes([l0, l1, l2, l3]);
    let mut payload = vec![0; if kind == DATA { length as usize } else { 0 }];
    socket.read_exact(&mut payload).await.unwrap();
    Frame { flags: u16::from_be_bytes([f0, f1]), stream: u32::from_be_bytes([s0, s1, s2, s3]), payload }
}

/// Reads the frames of a stream until its data contains `wanted`. Returns the data and all flags.
async fn hear(socket: &mut (impl AsyncRead + Unpin), stream: u32, wanted: &[u8]) -> (Vec<u8>, u16) {
    let (mut heard, mut flags) = (Vec::new(), 0);
    let hearing = async {
        while !heard.windows(wanted.len()).any(|window| window == wanted) {
            let frame = receive(socket).await;
            if frame.stream == stream {
                flags |= frame.flags;
                heard.extend_from_slice(&frame.payload);
            }
        }
    };
    wait::within("the stream says it", LONG, hearing).await;
    (heard, flags)
}

#[tokio::test]
async fn the_bytes_match_those_of_praefect_and_gitaly() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let awaited = Sidechannels::default();
    let backchannel = called_back(42).sidechannels(awaited.clone());
    let link = dial(listener.local_addr().unwrap(), backchannel);
    let expected = awaited.expect().unwrap();
    let mut call = Request::new(());
    expected.attach(call.metadata_mut());
    let id: u64 = call.metadata().get(SIDECHANNEL_KEY).unwrap().to_str().unwrap().parse().unwrap();
    let calling = tokio::spawn({
        let channel = channel(&link);
        async move { say(&channel, "").await }
    });

    // The magic bytes without a terminator, then the first stream of the dialling end with HTTP/2.
    let (mut node, _) = wait::within("it dials", LONG, listener.accept()).await.unwrap();
    let mut magic = [0; 11];
    node.read_exact(&mut magic).await.unwrap();
    assert_eq!(&magic, b"backchannel");
    let (http2, flags) = hear(&mut node, 1, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    assert!(http2.starts_with(b"PRI"), "{http2:?}");
    assert_eq!(flags & NEW, NEW);

    // The node's first stream has an even number. It contains the magic bytes and the id, and the answer is `ok`.
    send(&mut node, NEW, 2, &[&b"sidechannel"[..], &id.to_be_bytes()].concat()).await;
    let (answer, flags) = hear(&mut node, 2, b"ok").await;
    assert_eq!(answer, b"ok");
    assert_eq!(flags & ACKNOWLEDGED, ACKNOWLEDGED);
    send(&mut node, 0, 2, b"pack").await;
    send(&mut node, END, 2, b"").await;
    let mut sidechannel = expected.opened(LONG).await.unwrap();
    let mut received = Vec::new();
    wait::within("all of it", LONG, sidechannel.read_to_end(&mut received)).await.unwrap();
    assert_eq!(received, b"pack");
    sidechannel.write_all(b"thanks").await.unwrap();
    assert_eq!(hear(&mut node, 2, b"thanks").await.0, b"thanks");

    // Without the magic bytes the node's stream is a connection to the application's server.
    send(&mut node, NEW, 4, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await;
    // A SETTINGS frame: its type, without a stream.
    hear(&mut node, 4, &[4, 0, 0, 0, 0, 0]).await;
    calling.abort();
}

/// A node that reads the magic bytes, sends `what` and waits, or closes the connection if `what` is empty. Returns the
/// number of connections.
async fn saying(what: Vec<u8>) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, count) = (listener.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&count);
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            counted.fetch_add(1, Ordering::SeqCst);
            let what = what.clone();
            tokio::spawn(async move {
                let mut magic = [0; 11];
                if socket.read_exact(&mut magic).await.is_err() || what.is_empty() {
                    return;
                }
                let _ = socket.write_all(&what).await;
                let _ = tokio::io::copy(&mut socket, &mut tokio::io::sink()).await;
            });
        }
    });
    (address, count)
}

#[tokio::test]
async fn the_end_of_a_session_is_reported_at_once() {
    let foreign = Evidence::Misconfigured(Misconfigured::Tls);
    let dead = Evidence::Hard(Hard::Reset);
    for (name, what, expected) in [
        ("hangs up", Vec::new(), dead),
        ("says goodbye", header(GOODBYE, 0, 0, 0), dead),
        ("speaks HTTP/1.1", b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n".to_vec(), foreign),
        ("speaks TLS", b"\x15\x03\x01\x00\x02\x02\x46 and so on".to_vec(), foreign),
        ("has another version", vec![0xff; 64], foreign),
        ("knows another type", header(77, 0, 0, 0), foreign),
        // Announces four gigabytes without sending them. The reader must not wait for them.
        ("announces too much", header(DATA, 0, 1, u32::MAX), dead),
    ] {
        let (address, _) = saying(what).await;
        for via in [Via::Kept, Via::Fresh] {
            let link = dial(address, called_back(42));
            let evidence = link.probe.check(via, LONG).await;
            assert!(evidence == expected || (expected == dead && evidence == foreign), "{name} {via:?}: {evidence:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_answering_after_the_magic_bytes_times_out() {
    let (address, _) = saying(header(PING, NEW, 0, 7)).await;
    for via in [Via::Kept, Via::Fresh] {
        let link = dial(address, called_back(42));
        let evidence = clock::ends_after(SHORT, link.probe.check(via, SHORT)).await;
        assert_eq!(evidence, Evidence::Soft(Soft::Timeout), "{via:?}");
    }
}

#[tokio::test]
async fn a_busy_caller_causes_few_connections_to_a_node_that_ends_every_session() {
    let (address, count) = saying(header(GOODBYE, 0, 0, 0)).await;
    let link = dial(address, called_back(42));
    let began = tokio::time::Instant::now();
    let mut calls = 0;
    while began.elapsed() < SHORT * 4 {
        say(&channel(&link), "").await.unwrap_err();
        calls += 1;
        tokio::task::yield_now().await;
    }
    // Attempts after 0, 50, 150, 350, 750 and 1550 ms. A call may have used a session that had not ended yet.
    let connections = count.load(Ordering::SeqCst);
    assert!(connections <= 6 && calls > 2 * connections, "{connections} connections for {calls} calls");
}

#[tokio::test]
async fn a_client_with_invalid_data_after_the_magic_bytes_is_dropped_at_once() {
    let node = Node::plain().await;
    for what in [vec![0xff; 64], header(DATA, 0, 1, u32::MAX), header(GOODBYE, 0, 0, 0)] {
        let mut wrong = TcpStream::connect(node.address).await.unwrap();
        wrong.write_all(&[&b"backchannel"[..], &what].concat()).await.unwrap();
        clock::at_once(wrong.read_to_end(&mut Vec::new())).await.ok();
    }
    wait::until("no session is left", LONG, || node.backchannels.count() == 0).await;
    assert_eq!(say(&channel(&dial(node.address, called_back(42))), "back").await.unwrap(), 42);
}

#[tokio::test]
async fn thousands_of_excess_streams_are_refused_without_ending_the_session() {
    const FLOOD: u32 = 5000;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let awaited = Sidechannels::default();
    let limits = Limits { streams: 4.try_into().unwrap(), setup_timeout: SHORT * 4, ..Limits::default() };
    let backchannel = called_back(42).sidechannels(awaited.clone()).limits(limits);
    let link = dial(listener.local_addr().unwrap(), backchannel);
    let calling = tokio::spawn({
        let channel = channel(&link);
        async move { say(&channel, "").await }
    });
    let (node, _) = wait::within("it dials", LONG, listener.accept()).await.unwrap();
    let (mut from, mut to) = node.into_split();
    from.read_exact(&mut [0; 11]).await.unwrap();

    // Each stream is new, sends nothing and stays open.
    let flood: Vec<u8> = (1..=FLOOD).flat_map(|number| header(DATA, NEW, number * 2, 0)).collect();
    let flooding = tokio::spawn(async move {
        to.write_all(&flood).await.unwrap();
        to
    });
    let mut next_refused = async |count: u32| {
        let mut streams = Vec::new();
        while streams.len() < count as usize {
            let frame = receive(&mut from).await;
            if frame.stream > 0 && frame.stream.is_multiple_of(2) && frame.flags & RESET == RESET {
                streams.push(frame.stream);
            }
        }
        streams.sort_unstable();
        streams
    };
    clock::at_once(next_refused(FLOOD - 4)).await;
    // The four allowed streams stay open until the deadline for their first bytes.
    assert_eq!(wait::within("every stream ends", LONG, next_refused(4)).await, [2, 4, 6, 8]);

    let mut to = flooding.await.unwrap();
    let expected = awaited.expect().unwrap();
    let mut call = Request::new(());
    expected.attach(call.metadata_mut());
    let id: u64 = call.metadata().get(SIDECHANNEL_KEY).unwrap().to_str().unwrap().parse().unwrap();
    let next = FLOOD * 2 + 2;
    send(&mut to, NEW, next, &[&b"sidechannel"[..], &id.to_be_bytes()].concat()).await;
    assert_eq!(hear(&mut from, next, b"ok").await.0, b"ok");
    calling.abort();
}
