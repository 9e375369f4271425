//! Asks the program whether it serves (rule 24).

use super::{Run, ticket::Service};
use crate::{
    options::{Options, Ready},
    program::ProbeCommand,
};
use bytes::Bytes;
use futures_util::FutureExt as _;
use http::{Request, Version, header};
use http_body_util::{BodyExt as _, Full, Limited};
use quorate::rules::backoff::Backoff;
use quorate_sidecar::Body;
use std::{net::SocketAddr, time::Duration};
use tokio::{
    io::{self, AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, sleep, timeout},
};
use tonic::{Code, Status};
use tower::{BoxError, ServiceExt as _};

/// These pauses are a part of each failover.
const START_RETRY: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(10));
const INTERVAL: Duration = Duration::from_secs(1);
/// A command that fails later than this may have run into a timeout of its own.
const PROMPT: Duration = Duration::from_millis(900);
const EMPTY_MESSAGE: &[u8] = &[0; 5];
const NOT_SERVING: &[u8] = &[0, 0, 0, 0, 2, 8, 2];
const RESPONSE_MAX: usize = 64 << 10;

pub(super) enum Probe {
    /// A health check. The program needs no health service: any status shows that it runs.
    Grpc(Service),
    Http {
        address: SocketAddr,
        path: String,
    },
    Command {
        address: SocketAddr,
        command: ProbeCommand,
    },
    /// The program is taken to serve once its port is open.
    None,
}

/// The result of one probe. The texts complete a sentence about the program.
enum Health {
    Serving,
    /// It has responded, so it does not hang.
    NotServing(String),
    Silent(String),
}

impl Probe {
    pub(super) fn of(run: &Run, options: &Options) -> Self {
        match &options.ready {
            Some(Ready::Http(path)) => Self::Http { address: run.addresses.main, path: path.clone() },
            Some(Ready::Command(_)) => {
                Self::Command { address: run.addresses.main, command: ProbeCommand::new(options, &run.addresses) }
            }
            None if options.is_tcp => Self::None,
            None => Self::Grpc(run.service.clone()),
        }
    }

    /// What it means if the probe gets no response.
    fn silence(&self) -> String {
        match self {
            Self::Grpc(_) => "it does not respond to gRPC without TLS on {listen}; other protocols need --tcp",
            Self::Http { .. } => "it does not respond to HTTP without TLS on {listen}",
            Self::Command { .. } | Self::None => "--ready has not ended",
        }
        .to_owned()
    }

    async fn check(&self) -> Health {
        match self {
            Self::Grpc(service) => match is_serving(service.clone()).await {
                Ok(true) => Health::Serving,
                Ok(false) => Health::NotServing("its health check says that it does not serve".to_owned()),
                Err(_) => Health::Silent(self.silence()),
            },
            Self::Http { address, path } => match http_status(*address, path).await {
                Ok(200..400) => Health::Serving,
                Ok(status) => Health::NotServing(format!("it responds to the path of --ready with {status}")),
                Err(_) => Health::Silent(self.silence()),
            },
            Self::Command { address, command } => run_command(command, *address).await,
            Self::None => Health::Serving,
        }
    }

    /// An open port is not enough: servers listen before they have read their files. `obstacle` says what it waits for.
    pub(super) async fn until_ready(&self, address: SocketAddr, obstacle: &mut String) {
        let mut retry = START_RETRY;
        "it does not listen on {listen}".clone_into(obstacle);
        // The connection pool would pause for longer after a refusal.
        while TcpStream::connect(address).await.is_err() {
            sleep(retry.pause()).await;
        }

        *obstacle = self.silence();
        let listens_since = Instant::now();
        while let Health::NotServing(why) | Health::Silent(why) = self.check().await {
            *obstacle = why;
            // A command costs a process each time, so a long start gets fewer probes. That adds 1% to it at most.
            sleep(retry.pause().max(listens_since.elapsed() / 100).min(INTERVAL)).await;
        }
    }

    /// Returns when the program has not responded to a check for this time. A check may be queued behind other calls. And a program with
    /// a single thread cannot respond while it waits for a cut, which has a deadline of its own.
    pub(super) async fn until_silent(&self, limit: Duration, mut is_excused: impl FnMut() -> bool) {
        loop {
            sleep(INTERVAL).await;
            let responded = async {
                while let Health::Silent(_) = self.check().await {
                    sleep(INTERVAL / 4).await;
                }
            };
            let is_silent = timeout(limit, responded).await.is_err();
            let is_excused = is_excused();
            if is_silent && !is_excused {
                return;
            }
        }
    }
}

/// Fails unless the program responds.
async fn is_serving(service: Service) -> Result<bool, BoxError> {
    let request = Request::post("/grpc.health.v1.Health/Check")
        .version(Version::HTTP_2)
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .body(Body::new(Full::new(Bytes::from_static(EMPTY_MESSAGE)).map_err(Into::into)))?;
    let (head, body) = service.oneshot(request).boxed().await?.into_parts();
    let body = Limited::new(body, RESPONSE_MAX).collect().boxed().await?;
    let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers));
    let is_unavailable = status.map_or(head.status.is_server_error(), |status| status.code() == Code::Unavailable);
    Ok(!is_unavailable && body.to_bytes() != NOT_SERVING)
}

async fn run_command(command: &ProbeCommand, address: SocketAddr) -> Health {
    let began = Instant::now();
    let why = match command.run().await {
        Ok(status) if status.success() => return Health::Serving,
        Ok(status) => format!("--ready has ended with {status}"),
        Err(error) => format!("--ready cannot be started: {error}"),
    };
    // A server that is full refuses the probe at once. A restart would only reset the clients that it has.
    let has_refused = began.elapsed() < PROMPT && TcpStream::connect(address).await.is_ok();
    if has_refused { Health::NotServing(why) } else { Health::Silent(why) }
}

async fn http_status(address: SocketAddr, path: &str) -> Result<u16, BoxError> {
    let mut socket = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nUser-Agent: quorate\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await?;
    let mut start = [0; "HTTP/1.1 200".len()];
    socket.read_exact(&mut start).await?;

    // Unread bytes would reset the connection, which servers log as an error.
    tokio::spawn(timeout(
        INTERVAL,
        async move { io::copy(&mut socket.take(RESPONSE_MAX as u64), &mut io::sink()).await },
    ));
    match str::from_utf8(&start)?.split_once(' ') {
        Some(("HTTP/1.0" | "HTTP/1.1", status)) => Ok(status.parse()?),
        _ => Err("the response is not HTTP".into()),
    }
}
