//! Asks supervisors over their HTTP API.

use super::{
    exit::{Exit, Trouble},
    print::note,
    tls::TlsFlags,
};
use base64::{Engine, prelude::BASE64_STANDARD as STANDARD};
use futures_util::FutureExt as _;
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::{
    HeaderMap, Request, Response, StatusCode,
    body::{Bytes, Incoming},
    client::conn::http1,
    header,
};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use quorate::config::{Secret, Watched};
use quorate_server::access::{SUDO_USER_HEADER, TOKEN_HEADER};
use quorate_server::{
    model::{Failure, TIMEOUT_HEADER},
    words::millis,
};
use rustls::pki_types::ServerName;
use serde::Serialize;
use std::{
    path::PathBuf,
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_rustls::TlsConnector;

/// After this time the next address is tried, if there is one and this supervisor is silent.
const NEXT_AFTER: Duration = Duration::from_secs(1);
/// How long a supervisor may take to say that it lives. It reads memory only.
const ALIVE_WITHIN: Duration = Duration::from_millis(300);

/// Time without an event after which a stream counts as broken.
const SILENCE: Duration = Duration::from_secs(10);
/// Pause before a broken stream of events is opened again.
pub(crate) const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
/// Where the API listens by default.
pub(crate) const SOCKET: &str = "/run/quorate/quorate.sock";

/// How to reach a supervisor.
#[derive(Debug, clap::Args)]
pub(crate) struct Connection {
    /// Address of a supervisor: the path of its socket, or http(s)://HOST:PORT. Several are tried in turn
    #[arg(long, global = true, env = "QUORATE_SERVER", value_delimiter = ',', value_name = "ADDRESS", default_value = SOCKET)]
    server: Vec<String>,
    /// File whose first line is a token, for remote addresses. Or put the token itself into QUORATE_TOKEN
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsFlags,
    /// Request timeout: seconds, or a time such as 20s or 2m
    #[arg(long, global = true, default_value = "3", value_parser = parse_timeout, value_name = "SECONDS")]
    timeout: Duration,
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => humantime::parse_duration(text).ok(),
    };
    let allowed = timeout.filter(|timeout| !timeout.is_zero() && *timeout <= Duration::from_secs(3_600));
    allowed.ok_or_else(|| format!("{text:?} is not allowed: it must be above 0 and at most 1h, as in 20 or 20s"))
}

pub(crate) type Body = UnsyncBoxBody<Bytes, std::io::Error>;

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Asks the first supervisor that answers.
pub(crate) struct Client {
    servers: Vec<String>,
    token: Option<Secret>,
    /// `None` without an `https://` address.
    tls: Option<Watched<TlsConnector>>,
    limit: Duration,
    /// Position of the server that answered last. It is asked first.
    last: AtomicUsize,
}

impl Client {
    pub(crate) fn new(connection: &Connection) -> Result<Client, Trouble> {
        let usage = |text: String| Trouble::new(Exit::Usage, text);
        let token = match &connection.token_file {
            None => std::env::var("QUORATE_TOKEN").ok().map(Secret::new),
            Some(file) => match Secret::from_file(file) {
                Ok(token) => Some(token),
                // Scripts pass an empty file where the socket or a certificate authenticates them.
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Some(Secret::new("")),
                Err(error) => return Err(usage(format!("--token-file {}: {error}", file.display()))),
            },
        };
        let limit = connection.timeout;
        let has_tls = connection.server.iter().any(|server| server.starts_with("https://"));
        let tls = has_tls.then(|| connection.tls.connector()).transpose().map_err(|error| usage(error.to_string()))?;
        let is_allowed = |server: &&String| {
            !server.is_empty()
                && match server.split_once("://") {
                    Some((scheme, _)) => ["http", "https", "unix"].contains(&scheme),
                    // `host:port` is no path.
                    None => server.contains('/') || !server.contains(':'),
                }
        };
        if let Some(server) = connection.server.iter().find(|server| !is_allowed(server)) {
            let server = without_credentials(server);
            let allowed = "the path of a socket, http://HOST:PORT or https://HOST:PORT";
            return Err(usage(format!("--server {server:?} is not allowed: it must be {allowed}")));
        }
        Ok(Client { servers: connection.server.clone(), token, tls, limit, last: AtomicUsize::new(0) })
    }

    /// For servers of this process's own.
    pub(crate) fn local(servers: Vec<String>, limit: Duration) -> Client {
        Client { servers, token: None, tls: None, limit, last: AtomicUsize::new(0) }
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Bytes, Trouble> {
        self.whole("GET", path, Bytes::new(), "").await
    }

    pub(crate) async fn post(&self, path: &str, body: &impl Serialize) -> Result<Bytes, Trouble> {
        self.submit(path, body, "").await
    }

    /// Sends a change. Repeated with the same key it acts once.
    pub(crate) async fn submit(&self, path: &str, body: &impl Serialize, key: &str) -> Result<Bytes, Trouble> {
        let body = serde_json::to_vec(body).map_err(|error| Trouble::new(Exit::Usage, error.to_string()))?;
        self.whole("POST", path, Bytes::from(body), key).await
    }

    async fn whole(&self, method: &str, path: &str, body: Bytes, key: &str) -> Result<Bytes, Trouble> {
        let deadline = Instant::now() + self.limit;
        // Boxed, or this large future would be part of every command's.
        let response = self.open(method, path, body, key).boxed().await?;
        let body = timeout_at(deadline, response.into_body().collect()).await.ok().and_then(Result::ok);
        let body = body.ok_or_else(|| Trouble::new(Exit::Unreachable, "the answer stopped before its end"))?;
        Ok(body.to_bytes())
    }

    /// Returns the response of the first supervisor that answers, and names those that do not.
    pub(crate) async fn open(
        &self,
        method: &str,
        path: &str,
        body: Bytes,
        key: &str,
    ) -> Result<Response<Incoming>, Trouble> {
        let deadline = Instant::now() + self.limit;
        let mut headers = HeaderMap::new();
        if !key.is_empty() {
            let invalid = |_| Trouble::new(Exit::Usage, format!("the idempotency key {key:?} is not allowed"));
            headers.insert("idempotency-key", key.parse().map_err(invalid)?);
        }
        let mut failures: Vec<String> = Vec::new();
        let servers =
            self.servers.iter().enumerate().cycle().skip(self.last.load(Ordering::Relaxed)).take(self.servers.len());
        for (asked, (position, server)) in (0u32..).zip(servers) {
            // Split the remaining time among the supervisors not yet tried.
            let others = u32::try_from(self.servers.len()).unwrap_or(u32::MAX).saturating_sub(asked + 1);
            let left = deadline.saturating_duration_since(Instant::now());
            let share = if others == 0 { left } else { NEXT_AFTER.min(left / (others + 1)) };
            let until = Instant::now() + share;
            headers.insert(TIMEOUT_HEADER, millis(left).into());
            let path = format!("/api/v1/{path}");
            let body = Body::new(Full::new(body.clone()).map_err(|never| match never {}));
            let mut sent = pin!(self.send(server, (method, &path), body, headers.clone()));
            let mut answer = timeout_at(until, &mut sent).await;
            // A slow answer would be as slow elsewhere.
            if answer.is_err() && others > 0 && self.is_alive(server, ALIVE_WITHIN).await {
                answer = timeout_at(deadline, sent).await;
            }
            let server = without_credentials(server);
            match answer {
                // It starts or stops, and another one may answer. If all are like this, the last one says why.
                Ok(Ok(response)) if response.status() == StatusCode::SERVICE_UNAVAILABLE && others > 0 => {
                    failures.push(format!("{server} cannot answer now"));
                }
                Ok(Ok(response)) => {
                    failures.iter().for_each(|failure| note(failure));
                    self.last.store(position, Ordering::Relaxed);
                    return accepted(response, self.limit).await;
                }
                Ok(Err(error)) => failures.push(format!("{server}: {error}")),
                Err(_) => failures.push(format!("{server} does not answer")),
            }
        }
        let text = format!("no supervisor can be reached: {}", failures.join("; "));
        Err(Trouble::new(Exit::Unreachable, text))
    }

    /// Sends or fetches a snapshot at the supervisor that answered last. That has the deadlines, so this waits as long as it lives.
    /// Without its verdict, the error is [`Exit::Unknown`].
    pub(crate) async fn transfer(
        &self,
        method: &str,
        path: &str,
        headers: HeaderMap,
        body: Body,
    ) -> Result<Response<Incoming>, Trouble> {
        let (server, path) = (&self.servers[self.last.load(Ordering::Relaxed)], format!("/api/v1/{path}"));
        let silent = async {
            sleep(SILENCE).await;
            while self.is_alive(server, SILENCE).await {
                sleep(SILENCE).await;
            }
        };
        let response = tokio::select! {
            response = self.send(server, (method, &path), body, headers) => response,
            () = silent => Err("it does not answer".into()),
        };
        let response = response
            .map_err(|error| Trouble::new(Exit::Unknown, format!("{}: {error}", without_credentials(server))))?;
        let is_server_error = response.status().is_server_error();
        match accepted(response, self.limit).await {
            Err(why) if is_server_error && !why.retryable => Err(Trouble::new(Exit::Unknown, why.text)),
            response => response,
        }
    }

    async fn is_alive(&self, server: &str, within: Duration) -> bool {
        let answer = timeout(within, self.send(server, ("GET", "/livez"), Body::default(), HeaderMap::new())).await;
        answer.is_ok_and(|answer| answer.is_ok_and(|answer| answer.status().is_success()))
    }

    async fn send(
        &self,
        server: &str,
        (method, path): (&str, &str),
        body: Body,
        headers: HeaderMap,
    ) -> Result<Response<Incoming>, Box<dyn std::error::Error + Send + Sync>> {
        let Connected { io, host, prefix, proxy } = connect(server, self.tls.as_ref()).await?;
        let is_socket = !server.starts_with("http");
        let (mut sender, connection) = http1::handshake(TokioIo::new(io)).await?;
        tokio::spawn(connection);
        let mut request =
            Request::builder().method(method).uri(format!("{prefix}{path}")).header(header::HOST, host).header(
                header::CONTENT_TYPE,
                if method == "PUT" { "application/octet-stream" } else { "application/json" },
            );
        request = match (self.token.as_ref().map(Secret::current), proxy) {
            (None, None) => request,
            (Some(token), None) => request.header(header::AUTHORIZATION, format!("Bearer {token}")),
            (token, Some(credentials)) => {
                // The proxy takes this header for itself.
                let request = request.header(header::AUTHORIZATION, format!("Basic {}", STANDARD.encode(credentials)));
                token.iter().fold(request, |request, token| request.header(TOKEN_HEADER, token.as_str()))
            }
        };
        for (name, value) in &headers {
            request = request.header(name, value);
        }
        if let Some(person) =
            std::env::var("SUDO_USER").or_else(|_| std::env::var("DOAS_USER")).ok().filter(|_| is_socket)
        {
            request = request.header(SUDO_USER_HEADER, person);
        }
        Ok(sender.send_request(request.body(body)?).await?)
    }
}

struct Connected {
    io: Box<dyn Io>,
    host: String,
    /// Path under which the API is, as in `/quorate`.
    prefix: String,
    /// Name and password for a proxy before the supervisor.
    proxy: Option<String>,
}

/// The address without the name and the password of a proxy.
fn without_credentials(server: &str) -> String {
    match server.split_once("://") {
        Some((scheme, rest)) => {
            let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
            format!("{scheme}://{host}{path}")
        }
        None => server.to_owned(),
    }
}

/// Connects to `/path/of/a/socket`, `http://host:port/prefix` or `https://name:password@…`.
async fn connect(
    server: &str,
    tls: Option<&Watched<TlsConnector>>,
) -> Result<Connected, Box<dyn std::error::Error + Send + Sync>> {
    let local = |socket: UnixStream| Connected {
        io: Box::new(socket),
        host: "localhost".to_owned(),
        prefix: String::new(),
        proxy: None,
    };
    let (is_tls, rest) = match server.split_once("://") {
        Some(("http", rest)) => (false, rest),
        Some(("https", rest)) => (true, rest),
        Some(("unix", path)) => return Ok(local(UnixStream::connect(path).await?)),
        None => return Ok(local(UnixStream::connect(server).await?)),
        _ => {
            return Err("is no address of a supervisor".into());
        }
    };
    let (authority, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let (proxy, authority) = match authority.rsplit_once('@') {
        Some((credentials, authority)) => {
            (Some(percent_decode_str(credentials).decode_utf8_lossy().into_owned()), authority)
        }
        None => (None, authority),
    };
    let prefix = if prefix.is_empty() { String::new() } else { format!("/{}", prefix.trim_end_matches('/')) };
    let has_port = authority.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let port = if is_tls { 443 } else { 80 };
    let address = if has_port { authority.to_owned() } else { format!("{authority}:{port}") };
    let tcp = TcpStream::connect(&address).await?;
    if !is_tls {
        return Ok(Connected { io: Box::new(tcp), host: authority.to_owned(), prefix, proxy });
    }
    let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned())?;
    let tls = tls.ok_or("TLS is not set up")?.settled().connect(name, tcp).await?;
    Ok(Connected { io: Box::new(tls), host: authority.to_owned(), prefix, proxy })
}

/// Percent-encodes a part of a URL.
pub(crate) fn encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// The query string of the parameters that have a value.
pub(crate) fn query<const N: usize>(parameters: [(&str, Option<String>); N]) -> String {
    let set = parameters.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", encoded(&value?))));
    set.collect::<Vec<_>>().join("&")
}

/// The lines of the next event. `text` has what was received and not returned yet.
pub(crate) async fn next_event(body: &mut Incoming, text: &mut Vec<u8>) -> Result<String, Trouble> {
    let lost = |why: &str| Trouble::new(Exit::Unreachable, format!("the events stopped: {why}"));
    loop {
        if let Some(end) = text.windows(2).position(|pair| pair == b"\n\n") {
            let event: Vec<u8> = text.drain(..end + 2).collect();
            return Ok(String::from_utf8_lossy(&event).into_owned());
        }
        let frame = timeout(SILENCE, body.frame()).await.map_err(|_| lost("the supervisor is silent"))?;
        let frame = frame.ok_or_else(|| lost("the supervisor ended"))?.map_err(|error| lost(&error.to_string()))?;
        text.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
}

/// Turns an error of the API into that of this program.
async fn accepted(response: Response<Incoming>, limit: Duration) -> Result<Response<Incoming>, Trouble> {
    let status = response.status();
    if status.is_success() || status == StatusCode::NOT_MODIFIED {
        return Ok(response);
    }
    let body =
        timeout(limit, response.into_body().collect()).await.ok().and_then(Result::ok).map(|body| body.to_bytes());
    let failure = body.and_then(|body| serde_json::from_slice::<Failure>(&body).ok());
    let retryable = failure.as_ref().is_some_and(|failure| failure.retryable);
    let text = failure.map_or_else(|| format!("the supervisor answered {status}"), |failure| failure.error);
    let exit = match status.as_u16() {
        400 | 404 => Exit::Usage,
        401 | 403 | 409 => Exit::Refused,
        _ => Exit::Wrong,
    };
    Err(Trouble { retryable, ..Trouble::new(exit, text) })
}
