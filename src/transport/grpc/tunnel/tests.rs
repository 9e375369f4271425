//! Both ends of a tunnel, between pipes.

use super::{window::BUDGET, *};
use futures_util::stream;
use std::sync::Arc;
use tokio::{
    io::{AsyncReadExt as _, DuplexStream, duplex, split},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
    time::Instant,
};

/// The capacity of each pipe.
const PIPE: usize = 4_096;
const SECOND: Duration = Duration::from_secs(1);

struct Pair {
    client: DuplexStream,
    program: DuplexStream,
    at_client: JoinHandle<Ending>,
    at_program: JoinHandle<Ending>,
    last_response: Arc<LastResponse>,
}

/// Splits each message inside its prefix, as HTTP/2 may.
fn frames(mut messages: mpsc::Receiver<Bytes>) -> impl Stream<Item = Bytes> {
    stream::poll_fn(move |context| messages.poll_recv(context))
        .flat_map(|message| stream::iter([message.slice(..3), message.slice(3..)]))
}

/// The budget is that of the program's bytes.
fn pair(budget: &Budget) -> Pair {
    let (up, from_client) = mpsc::channel(QUEUE_MAX);
    let (down, from_program) = mpsc::channel(QUEUE_MAX);
    let (client, socket) = duplex(PIPE);
    let (reader, writer) = split(socket);
    let at_client = Tunnel::new(Side::Client, up, Budget::default()).carry(reader, writer, frames(from_program));

    let (program, socket) = duplex(PIPE);
    let (reader, writer) = split(socket);
    let last_response = Arc::<LastResponse>::default();
    let shared = Arc::clone(&last_response);
    let budget = budget.clone();
    let at_program = async move {
        Tunnel::new(Side::Program(&shared), down, budget).carry(reader, writer, frames(from_client)).await
    };
    Pair { client, program, at_client: tokio::spawn(at_client), at_program: tokio::spawn(at_program), last_response }
}

/// Returns how many bytes the pipe takes until it blocks.
async fn fill(pipe: &mut DuplexStream) -> usize {
    let mut total = 0;
    while let Ok(written) = timeout(SECOND, pipe.write(&[7; PIPE])).await {
        total += written.unwrap();
    }
    total
}

async fn transfer(from: &mut DuplexStream, to: &mut DuplexStream, data: &[u8]) {
    let mut received = Vec::new();
    let send = async { from.write_all(data).await.and(from.shutdown().await) };
    timeout(SECOND, async { tokio::try_join!(send, to.read_to_end(&mut received)) }).await.unwrap().unwrap();
    assert!(received == data);
}

#[tokio::test(start_paused = true)]
async fn a_program_may_respond_long_after_the_half_close_of_its_client() {
    let mut pair = pair(&Budget::default());
    let data: Vec<u8> = (0..=250).cycle().take(3 * WINDOW_MAX).collect();
    transfer(&mut pair.client, &mut pair.program, &data).await;
    sleep(10 * HALF_CLOSED_TIMEOUT).await;
    transfer(&mut pair.program, &mut pair.client, &data).await;
    assert_eq!([pair.at_client.await.unwrap(), pair.at_program.await.unwrap()], [Ending::Complete; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_blocked_direction_does_not_block_the_other() {
    let mut pair = pair(&Budget::default());
    fill(&mut pair.client).await;
    transfer(&mut pair.program, &mut pair.client, &vec![1; 3 * WINDOW_MAX]).await;
}

#[tokio::test(start_paused = true)]
async fn clients_that_stop_reading_share_one_budget_and_stall_no_other() {
    let budget = Budget::default();
    let mut stalled: Vec<_> = (0..100).map(|_| pair(&budget)).collect();
    let mut buffered = 0;
    for pair in &mut stalled {
        buffered += fill(&mut pair.program).await;
    }
    assert!(buffered <= BUDGET + 100 * (WINDOW_MIN + 3 * PIPE), "{buffered}");
    assert!(Window::new(budget.clone()).room() >= WINDOW_MAX / 4, "they leave a share for others");
    let mut other = pair(&budget);
    transfer(&mut other.program, &mut other.client, &vec![1; 3 * WINDOW_MAX]).await;

    drop(stalled);
    sleep(2 * LAST_BYTES_TIMEOUT).await;
    assert!(fill(&mut pair(&budget).program).await >= WINDOW_MAX, "the budget is free again");
}

#[tokio::test(start_paused = true)]
async fn transfers_go_on_with_a_small_window_while_the_budget_is_used_up() {
    let budget = Budget::default();
    let mut others = Window::new(budget.clone());
    others.record_sent(WINDOW_MIN + BUDGET);

    let buffered = fill(&mut pair(&budget).program).await;
    assert!((WINDOW_MIN..=WINDOW_MIN + 3 * PIPE).contains(&buffered), "{buffered}");
    let mut pair = pair(&budget);
    transfer(&mut pair.program, &mut pair.client, &vec![1; 3 * WINDOW_MAX]).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_never_closes_loses_its_connection_once_it_is_silent() {
    let mut pair = pair(&Budget::default());
    transfer(&mut pair.program, &mut pair.client, b"bye").await;
    for _ in 0..5 {
        sleep(HALF_CLOSED_TIMEOUT - SECOND).await;
        pair.client.write_all(b"x").await.unwrap();
    }
    let silent_since = Instant::now();
    assert_eq!(timeout(2 * HALF_CLOSED_TIMEOUT, pair.at_client).await.unwrap().unwrap(), Ending::Complete);
    assert!(silent_since.elapsed() >= HALF_CLOSED_TIMEOUT);
    assert_eq!(pair.at_program.await.unwrap(), Ending::Truncated);
}

#[tokio::test(start_paused = true)]
async fn only_bytes_that_follow_a_request_show_that_the_program_responds() {
    let mut pair = pair(&Budget::default());
    for has_request in [false, true, false] {
        sleep(2 * SECOND).await;
        if has_request {
            pair.client.write_u8(1).await.unwrap();
            pair.program.read_u8().await.unwrap();
        }
        pair.program.write_u8(2).await.unwrap();
        pair.client.read_u8().await.unwrap();
        assert_eq!(pair.last_response.is_within(SECOND), has_request);
    }
}

#[tokio::test(start_paused = true)]
async fn an_end_that_breaks_the_protocol_truncates_the_connection() {
    let flood = Message::Data(&[0; DATA_MAX]).encode().repeat(QUEUE_MAX + 1);
    for wrong in [&b"\0\0\0\0\x01\x09"[..], b"\0\xff\0\0\0", b"\x01\0\0\0\0", &Message::Acknowledge(1).encode(), &flood]
    {
        let (outgoing, _sent) = mpsc::channel(QUEUE_MAX);
        let (_client, socket) = duplex(PIPE);
        let incoming = stream::iter([Bytes::copy_from_slice(wrong), Message::Close.encode()]);
        let tunnel = Tunnel::new(Side::Client, outgoing, Budget::default());
        assert_eq!(tunnel.carry(socket, tokio::io::sink(), incoming).await, Ending::Truncated);
    }
}

#[tokio::test]
async fn a_reset_that_a_write_has_found_is_not_passed_on_as_a_close() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let mut peer = listener.accept().await.unwrap().0;
    prepare(&peer).unwrap();
    assert!(socket2::SockRef::from(&peer).keepalive().unwrap());
    peer.write_all(b"half").await.unwrap();
    drop(peer);
    socket.ready(tokio::io::Interest::ERROR).await.unwrap();

    let (outgoing, mut sent) = mpsc::channel(QUEUE_MAX);
    let (reader, writer) = socket.split();
    let incoming = stream::iter([Message::Data(b"request").encode()]).chain(stream::pending());
    Tunnel::new(Side::Client, outgoing, Budget::default()).carry(reader, writer, incoming).await;
    assert_eq!([sent.recv().await, sent.recv().await], [Some(Message::Data(b"half").encode()), None]);
}
