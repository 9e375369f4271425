//! Calls on their way through a run. Each test plays the gate and the program.

use super::{
    End, Run,
    probe::Probe,
    ticket::{Event, Phase},
};
use crate::{
    call::{Calls, Tunnels},
    cut::{Cut, Row},
    gate::{Input, Verdict},
    image::Images,
    program::Addresses,
};
use bytes::Bytes;
use futures_util::{FutureExt as _, stream};
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use quorate::{
    rules::sidecar::{STREAM_KEY, WHOLE_KEY},
    transport::grpc::grpc_timeout,
};
use quorate_sidecar::{Body, Error, NotSent, front::Attempt, protocol::RequestId};
use std::{sync::Arc, time::Duration};
use tokio::{
    io::AsyncWriteExt as _,
    net::TcpListener,
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::{Instant, advance, timeout},
};
use tonic::Status;
use tower::{BoxError, util::BoxCloneSyncService};

const SETTLE: Duration = Duration::from_secs(1);
const MESSAGE: &[u8] = b"\0\0\0\0\x02hi";
const ID: RequestId = RequestId(7);

type Frames = mpsc::UnboundedSender<Result<Frame<Bytes>, BoxError>>;
type Responder = oneshot::Sender<Result<Response<Body>, BoxError>>;
type Client = JoinHandle<Result<Response<Body>, Error>>;

fn open_body(data: &[u8]) -> (Frames, Body) {
    let (frames, mut queue) = mpsc::unbounded_channel();
    frames.send(Ok(Frame::data(Bytes::copy_from_slice(data)))).unwrap();
    (frames, Body::new(StreamBody::new(stream::poll_fn(move |context| queue.poll_recv(context)))))
}

fn body(data: &[u8]) -> Body {
    open_body(data).1
}

fn ok(data: &[u8]) -> Response<Body> {
    let (frames, body) = open_body(data);
    frames.send(Ok(Frame::trailers(HeaderMap::from_iter([(Status::GRPC_STATUS, 0.into())])))).unwrap();
    Response::new(body)
}

async fn apply(images: &Arc<Images>, sequence: u64, rows: Vec<(RequestId, Row)>) {
    let cut = Cut { run: 1, sequence, elapsed: Duration::ZERO, operations: Vec::new(), rows };
    Arc::clone(images).respond(cut.to_request("main").unwrap()).await.unwrap();
}

struct Stage {
    calls: Arc<Calls>,
    run: Arc<Run>,
    images: Arc<Images>,
    gate: mpsc::UnboundedReceiver<Event>,
    program: mpsc::UnboundedReceiver<(Request<Body>, Responder)>,
    /// Where the program takes TCP connections.
    port: TcpListener,
    _directory: tempfile::TempDir,
}

impl Stage {
    async fn new() -> Self {
        let _directory = tempfile::tempdir().unwrap();
        let images = Images::open(&_directory.path().join("images")).unwrap();
        apply(&images, 0, Vec::new()).await;

        let (requests, program) = mpsc::unbounded_channel();
        let service = BoxCloneSyncService::new(tower::service_fn(move |request| {
            let (responder, response) = oneshot::channel();
            _ = requests.send((request, responder));
            async move { response.await? }
        }));
        let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = Addresses { main: port.local_addr().unwrap(), named: [].into() };
        let (run, gate) = Run::new(service, addresses, images.reader("main", 1).unwrap());
        Self { calls: Arc::new(Calls::new(SETTLE, Vec::new(), SETTLE)), run, images, gate, program, port, _directory }
    }

    /// Returns whether the write has arrived as a long one.
    async fn write(&mut self, caller: u64, body: Body, verdict: Verdict) -> (Client, bool) {
        let request = Request::post("/a.B/Put").header("grpc-timeout", "500m").body(body).unwrap();
        let run = std::future::ready(Ok(Arc::clone(&self.run)));
        let attempt = Some(Attempt { id: ID, retry: None });
        let client = tokio::spawn(Arc::clone(&self.calls).serve(run, attempt, caller, request));
        let Some(Event::Arrived { is_long, reply, .. }) = self.gate.recv().await else { panic!("no write arrives") };
        reply.send(verdict).unwrap();
        (client, is_long)
    }

    async fn admit(&mut self, data: &[u8]) -> (Client, Responder) {
        let (client, _) = self.write(1, body(data), Verdict::Admit).await;
        let (request, responder) = self.program.recv().await.unwrap();
        assert!(request.into_body().collect().await.unwrap().to_bytes() == data);
        (client, responder)
    }

    /// Releases the next output, and returns its row.
    async fn release(&mut self) -> Option<Row> {
        let Some(Event::Asked { input, reply, .. }) = self.gate.recv().await else { panic!("no output waits") };
        reply.send(Verdict::Release).unwrap();
        if let Input::Ended(_, row) = input { Some(row) } else { None }
    }

    async fn until_cancelled(&mut self) {
        assert!(matches!(self.gate.recv().await, Some(Event::Input(Input::Ended(_, Row::Begun)))));
    }
}

#[tokio::test(start_paused = true)]
async fn no_header_and_no_status_leaves_before_its_release() {
    let mut stage = Stage::new().await;
    for (response, has_body) in [(ok(MESSAGE), true), (Status::not_found("").into_http(), false)] {
        let (mut client, responder) = stage.admit(MESSAGE).await;
        _ = responder.send(Ok(response));
        assert!(timeout(SETTLE * 10, &mut client).await.is_err());
        assert!(matches!(stage.release().await, Some(Row::Responded(_))));
        assert_eq!(client.await.unwrap().unwrap().headers().contains_key(WHOLE_KEY), has_body);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_outlives_its_router_and_only_the_same_request_of_the_same_caller_gets_its_response() {
    for request in [MESSAGE, &[0; 1 << 20]] {
        let mut stage = Stage::new().await;
        let (client, mut responder) = stage.admit(request).await;
        client.abort();
        assert!(timeout(SETTLE / 2, responder.closed()).await.is_err());
        _ = responder.send(Ok(ok(MESSAGE)));
        let row = stage.release().await.unwrap();
        apply(&stage.images, 1, vec![(ID, row)]).await;

        let (retry, _) = stage.write(1, body(request), Verdict::Replay).await;
        assert_eq!(retry.await.unwrap().unwrap().collect().await.unwrap().to_bytes(), MESSAGE);
        for (caller, request) in [(2, request), (1, &request[1..])] {
            let (other, _) = stage.write(caller, body(request), Verdict::Replay).await;
            assert!(matches!(other.await.unwrap(), Err(Error::RequestIdReused)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_deadline_does_not_cancel_a_write_in_the_program() {
    let mut stage = Stage::new().await;
    let _client = stage.write(1, body(MESSAGE), Verdict::Admit).await;
    assert!(grpc_timeout(stage.program.recv().await.unwrap().0.headers()).unwrap() > SETTLE);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_or_large_response_is_recorded_as_begun_and_its_retry_has_an_unknown_outcome() {
    let mut stage = Stage::new().await;
    for response in [Status::deadline_exceeded("").into_http(), ok(&vec![0; 2 << 20])] {
        let (_client, responder) = stage.admit(MESSAGE).await;
        _ = responder.send(Ok(response));
        assert!(stage.release().await == Some(Row::Begun));
    }
    apply(&stage.images, 1, vec![(ID, Row::Begun)]).await;
    let (retry, _) = stage.write(1, body(MESSAGE), Verdict::Replay).await;
    assert!(matches!(retry.await.unwrap(), Err(Error::Begun)));
}

#[tokio::test(start_paused = true)]
async fn early_headers_and_a_large_message_make_no_stream_of_a_unary_response() {
    let mut stage = Stage::new().await;
    let (client, responder) = stage.admit(MESSAGE).await;
    let (frames, response) = open_body(&[]);
    _ = responder.send(Ok(Response::new(response)));
    assert!(timeout(SETTLE / 2, stage.gate.recv()).await.is_err());

    frames.send(Ok(Frame::data([&[0, 1, 0, 0, 0][..], &vec![7; 1 << 24]].concat().into()))).unwrap();
    frames.send(Ok(Frame::trailers(HeaderMap::new()))).unwrap();
    stage.release().await;
    assert!(client.await.unwrap().unwrap().headers().contains_key(WHOLE_KEY));
}

#[tokio::test(start_paused = true)]
async fn a_method_that_has_outlasted_the_settling_is_long_and_ends_with_its_client() {
    let mut stage = Stage::new().await;
    for is_known in [false, true] {
        let (client, mut responder) = stage.admit(MESSAGE).await;
        if !is_known {
            assert!(timeout(SETTLE * 2, responder.closed()).await.is_err());
        }
        let left = Instant::now();
        client.abort();
        stage.until_cancelled().await;
        assert!(responder.is_closed() && left.elapsed().is_zero());
        assert_eq!(stage.calls.long().learnt(), ["/a.B/Put".to_owned()].into());
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_passes_in_whole_messages_and_ends_with_its_run() {
    let mut stage = Stage::new().await;
    let (_requests, request) = open_body(MESSAGE);
    let (client, is_long) = stage.write(1, request, Verdict::Admit).await;
    let (request, responder) = stage.program.recv().await.unwrap();
    assert!(is_long && grpc_timeout(request.headers()).unwrap() < SETTLE / 2);

    let (responses, response) = open_body(&[MESSAGE, &MESSAGE[..3]].concat());
    _ = responder.send(Ok(Response::new(response)));
    assert!(stage.release().await.is_none());
    let mut response = client.await.unwrap().unwrap();
    assert!(response.headers().contains_key(STREAM_KEY));
    assert_eq!(response.frame().await.unwrap().unwrap().into_data().unwrap(), MESSAGE);

    responses.send(Ok(Frame::data(MESSAGE[3..].into()))).unwrap();
    assert!(timeout(SETTLE, response.frame()).await.is_err());
    stage.release().await;
    assert_eq!(response.frame().await.unwrap().unwrap().into_data().unwrap(), MESSAGE);

    stage.run.end.set(End::Unconfirmed).unwrap();
    stage.gate.close();
    assert_eq!(response.frame().await.unwrap().unwrap_err().to_string(), End::Unconfirmed.to_string());
}

#[tokio::test(start_paused = true)]
async fn an_upload_that_breaks_off_does_not_look_complete_to_the_program() {
    let mut stage = Stage::new().await;
    let (requests, request) = open_body(MESSAGE);
    let _client = stage.write(1, request, Verdict::Admit).await;
    requests.send(Err("reset".into())).unwrap();
    assert!(stage.program.recv().await.unwrap().0.collect().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_broken_call_is_begun_only_if_the_program_has_received_it_and_lives_on() {
    let mut stage = Stage::new().await;
    let (client, responder) = stage.admit(MESSAGE).await;
    _ = responder.send(Err(NotSent("refused".into()).into()));
    assert!(matches!(stage.gate.recv().await, Some(Event::Input(Input::Withdrawn(_)))));
    assert!(matches!(client.await.unwrap(), Err(Error::Refused(_))));

    let (client, responder) = stage.admit(MESSAGE).await;
    drop(responder);
    assert!(timeout(SETTLE / 10, stage.gate.recv()).await.is_err(), "the program may have crashed");
    stage.until_cancelled().await;
    assert!(matches!(client.await.unwrap(), Err(Error::Service(_))));
}

#[tokio::test(start_paused = true)]
async fn a_program_is_ready_by_its_response_and_not_by_its_open_port() {
    let mut stage = Stage::new().await;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, service) = (listener.local_addr().unwrap(), stage.run.service.clone());
    let ready = tokio::spawn(async move { Probe::Grpc(service).until_ready(address, &mut String::new()).await });
    let not_serving = ok(&[0, 0, 0, 0, 2, 8, 2]);
    for response in [Status::unavailable("").into_http(), not_serving, Status::unimplemented("").into_http()] {
        advance(SETTLE).await;
        assert!(!ready.is_finished());
        _ = stage.program.recv().await.unwrap().1.send(Ok(response));
    }
    ready.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_program_that_waits_for_cuts_does_not_hang() {
    let stage = Stage::new().await;
    let began = Instant::now();
    Probe::Grpc(stage.run.service.clone()).until_silent(SETTLE * 10, || began.elapsed() < SETTLE * 30).await;
    assert_eq!(began.elapsed().as_secs(), 33);
}

#[tokio::test]
async fn the_opening_the_bytes_and_the_close_of_a_tunnel_each_wait_for_the_gate_as_a_read() {
    /// Fails if the output leaves first, or if the gate is asked to admit or record a write.
    async fn gated<T>(stage: &mut Stage, output: impl Future<Output = T>) -> T {
        let mut output = std::pin::pin!(output);
        let event = tokio::select! {
            _ = &mut output => panic!("it has passed the gate"),
            event = stage.gate.recv() => event,
        };
        let Some(Event::Asked { input: Input::Output(_), reply, .. }) = event else { panic!("it is no read") };
        assert!(output.as_mut().now_or_never().is_none());
        reply.send(Verdict::Release).unwrap();
        output.await
    }

    let mut stage = Stage::new().await;
    stage.run.phase.send_replace(Phase::Serving);
    let (_client, request) = open_body(b"");
    let run = std::future::ready(Ok(Arc::clone(&stage.run)));
    let opening = Arc::new(Tunnels::new(true, &[].into())).open(run, Request::new(request));
    let mut body = gated(&mut stage, opening).await.unwrap().into_body();
    let mut next = async || body.frame().await.unwrap().unwrap().into_data().unwrap();
    assert_eq!(next().await, [0; 5][..]);

    let mut program = stage.port.accept().await.unwrap().0;
    program.write_all(b"hi").await.unwrap();
    assert_eq!(gated(&mut stage, next()).await, b"\0\0\0\0\x03\x01hi"[..]);
    drop(program);
    assert_eq!(gated(&mut stage, next()).await, b"\0\0\0\0\x01\x02"[..]);
}
