//! Streams, long polls and standard calls through the router, from clients that name no repository.

use super::{Files, NODES};
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, Full};
use hyper::{
    HeaderMap,
    body::{Bytes, Incoming},
    server::conn::http2,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate::transport::grpc::BytesCodec;
use quorate_test_rig::until;
use rustix::process::Signal;
use std::{
    convert::Infallible,
    env, fs,
    time::{Duration, Instant},
};
use tokio::{net::TcpListener, task::JoinHandle, time::timeout};
use tonic::{Code, Request, Status, Streaming, body::Body, client::Grpc, transport::Endpoint};

const LIMIT: Duration = Duration::from_secs(30);

/// As a test it does nothing.
#[tokio::test]
async fn program() {
    let Ok(listen) = env::var("BLOBS_LISTEN") else { return };
    let listener = TcpListener::bind(listen).await.unwrap();
    while let Ok((socket, _)) = listener.accept().await {
        socket.set_nodelay(true).unwrap();
        tokio::spawn(
            http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(socket), service_fn(respond)),
        );
    }
}

/// Unknown methods echo.
async fn respond(request: hyper::Request<Incoming>) -> Result<hyper::Response<Body>, Infallible> {
    let body = match request.uri().path() {
        "/t.T/Fail" => return Ok(Status::internal("as asked").into_http()),
        "/t.T/GetId" | "/t.T/Listed" => {
            Body::new(Full::new(Bytes::from([&[0, 0, 0, 0, 16][..], uuid::Uuid::new_v4().as_bytes()].concat())))
        }
        path if path.starts_with("/t.T/Poll") => {
            fs::write(format!("{}/polled", env::var("BLOBS_DIR").unwrap()), path).unwrap();
            fs::write(&path["/t.T/".len()..], "").unwrap();
            std::future::pending().await
        }
        _ => Body::new(request.into_body()),
    };
    let ok = HeaderMap::from_iter([(Status::GRPC_STATUS, 0.into())]);
    let body = Body::new(body.with_trailers(std::future::ready(Some(Ok(ok)))));
    Ok(hyper::Response::builder().header("content-type", "application/grpc").body(body).unwrap())
}

#[derive(Clone, Copy, PartialEq)]
enum Requests {
    One,
    Open,
}

impl Files {
    fn with_echo(flags: &[&str]) -> Self {
        let mut files = Self::new(flags);
        for word in &mut files.command {
            *word = word.replace("files::program::main", "files::routing::program");
        }
        NODES.into_iter().for_each(|node| files.sidecar(node));
        files.site.configure("s1", None, &NODES);
        let config = fs::read_to_string(files.site.file("s1")).unwrap().replace("router.create = true", "");
        fs::write(
            files.site.file("s1"),
            format!("router.default_path = 'main'\nrouter.reads = ['/t.T/Listed']\n{config}"),
        )
        .unwrap();
        files.site.supervisor("s1");
        files.site.change("s1", "repo add main");
        files.until_well();
        files
    }

    /// Returns with the first response. The request is a health check that names a service.
    fn begin(
        &self,
        method: &str,
        requests: Requests,
        metadata: &[(&'static str, &str)],
    ) -> JoinHandle<Result<(Bytes, Streaming<Bytes>), Status>> {
        let rest = stream::pending().take(usize::from(requests == Requests::Open));
        let mut request = Request::new(stream::iter([Bytes::from_static(b"\n\x03t.T")]).chain(rest));
        for (key, value) in metadata {
            request.metadata_mut().insert(*key, value.parse().unwrap());
        }
        let router = Endpoint::new(format!("http://{}", self.site.address("s1"))).unwrap();
        let method = method.parse().unwrap();
        self.site.runtime.spawn(async move {
            let mut client = Grpc::new(router.connect().await.unwrap());
            client.ready().await.unwrap();
            let mut responses = client.streaming(request, method, BytesCodec).await?.into_inner();
            Ok((responses.message().await?.unwrap(), responses))
        })
    }

    fn within_limit<T>(&self, work: impl Future<Output = T>) -> T {
        self.site.runtime.block_on(async { timeout(LIMIT, work).await }).unwrap()
    }

    fn unary(&self, method: &str, metadata: &[(&'static str, &str)]) -> Result<Bytes, Status> {
        Ok(self.within_limit(self.begin(method, Requests::One, metadata)).unwrap()?.0)
    }

    /// A stream with a response, one without, and a long poll must all end as unknown, and the streams so that clients reconnect.
    fn assert_cuts_off(&mut self, what: &str, fault: impl FnOnce(&mut Self)) {
        let polls = [(Requests::Open, Code::Unavailable), (Requests::One, Code::Aborted)].map(|(requests, code)| {
            let method = format!("Poll{what}{code:?}");
            let poll = self.begin(&format!("/t.T/{method}"), requests, &[]);
            until("the program has the poll", || self.site.path(&method).exists());
            (poll, code)
        });
        // Its response follows a cut that has the polls as begun.
        let (_, mut chat) = self.within_limit(self.begin("/t.T/Chat", Requests::Open, &[])).unwrap().unwrap();

        fault(self);
        let chat = (self.within_limit(chat.message()).unwrap_err(), Code::Unavailable);
        let polls = polls.map(|(poll, code)| (self.within_limit(poll).unwrap().unwrap_err(), code));
        for (status, code) in polls.into_iter().chain([chat]) {
            assert_eq!(status.code(), code, "{what}: {status:?}");
            assert!(String::from_utf8_lossy(status.details()).contains("OUTCOME_UNKNOWN"), "{what}: {status:?}");
        }
    }
}

#[test]
fn streams_hold_nothing_up_and_end_so_that_clients_reconnect() {
    let mut files = Files::with_echo(&["--long=/t.T/Poll*", "--long=/t.T/Chat"]);
    files.assert_cuts_off("Switchover", |files| {
        let to = files.follower();
        files.site.change("s1", &format!("switchover main --to={to}"));
    });

    files.until_well();
    let frozen = files.primary();
    files.assert_cuts_off("Freeze", |files| files.signal(frozen, Signal::STOP));
    files.signal(frozen, Signal::CONT);

    files.until_well();
    files.assert_cuts_off("Kill", |files| files.kill(files.primary()));
    files.assert_cuts_off("Stop", |files| {
        assert_eq!(files.site.stop("s1"), Some(0));
    });

    // A switchover and a stop also succeed after they have waited in vain, but then log that writes have outlasted them.
    let log = files.site.log("s1");
    assert!(log.contains("primary node changed") && !log.contains("writes have outlasted"), "{log}");
    assert!(NODES.iter().all(|node| !files.log(node).contains("writes have outlasted")));
}

#[test]
fn all_calls_reach_the_primary_and_only_listed_ones_are_reads() {
    let files = Files::with_echo(&[]);
    for method in ["/grpc.health.v1.Health/Check", "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"] {
        assert!(files.unary(method, &[]).unwrap().ends_with(b"t.T"), "{method}");
    }
    assert_eq!(files.unary("/t.T/Listed", &[("quorate-path", "other")]).unwrap_err().code(), Code::NotFound);

    let retry = [("quorate-path", "other"), ("quorate-request-id", "0"), ("quorate-request-age", "1")];
    assert_eq!(
        files.unary("/t.T/Put", &retry).unwrap_err().code(),
        Code::Aborted,
        "a request that no node has read is no stream"
    );

    // Only a write gets its recorded response.
    let call = |method| files.unary(method, &[("quorate-request-id", "1"), ("quorate-read", "replica")]).unwrap();
    assert_eq!(call("/t.T/GetId"), call("/t.T/GetId"));
    assert_ne!(call("/t.T/Listed"), call("/t.T/Listed"));
    let (_, checked) = files.site.ask("s1", "check");
    assert!(checked.contains("backup") && !checked.contains("guessed") && !checked.contains("digest"), "{checked}");
}

#[test]
fn long_polls_are_no_stall_and_the_programs_errors_cause_no_failover() {
    let files = Files::with_echo(&["--settle=100ms"]);
    let primary = files.primary();
    let began = Instant::now();
    until("errors have lasted for longer than a router tolerates", || {
        assert_eq!(files.unary("/t.T/Fail", &[]).unwrap_err().message(), "as asked");
        assert_eq!(files.primary(), primary);
        began.elapsed() > Duration::from_secs(2)
    });

    let _poll = files.begin("/t.T/Poll", Requests::One, &[]);
    let began = Instant::now();
    files.site.until_says("s1", "status", "--long /t.T/Poll");
    files.site.until_says("s1", &format!("node {primary}"), "--long /t.T/Poll");
    until("it is writable, with a poll that is older than a stall", || {
        began.elapsed() > Duration::from_secs(3) && files.site.ask("s1", "explain main").0 == 0
    });
}
