//! Opens connections: connects, logs in, checks the server's version and that it accepts writes, and sets limits so
//! that no statement, lock or forgotten transaction blocks others for long.
//!
//! The socket is opened here and passed to the driver, so that connection errors keep their codes and `wire` can read
//! the stream. Which server is used is decided in `servers`.

use super::{
    address::{Address, Schema, ServerSocket},
    encryption::{Encryption, TlsIsOff},
    newest::{ConnectedServer, ServerAnswer},
    socket::{ReadRequest, Socket, Stream},
    wire::{AlreadyMade, Observed, ObservedStream},
};
use crate::store::postgres::{PostgresOptions, errors};
use crate::store::{StoreError, StoreErrorKind, StoreOp};
use diesel_async::AsyncPgConnection;
use futures_util::future::join;
use std::{
    future::poll_fn,
    net::SocketAddr,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};
use tokio::{
    net::{TcpStream, UnixStream},
    sync::mpsc,
};
use tokio_postgres::{
    AsyncMessage, Client, Connection, SimpleQueryMessage,
    config::{ChannelBinding, SslMode, SslNegotiation},
};

/// The oldest supported server: 14, for `CREATE OR REPLACE TRIGGER`.
const MIN_VERSION: u32 = 140_000;
/// Time without data after which TCP keepalive probes start; the driver's default is two hours.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_RETRIES: u32 = 3;
/// Time after which unacknowledged data closes the connection.
const USER_TIMEOUT: Duration = Duration::from_secs(10);
/// The driver's value for "not set".
const DRIVER_KEEPALIVE_IDLE: Duration = Duration::from_secs(2 * 60 * 60);

impl Address {
    /// The session settings, as SQL.
    pub(crate) fn session_settings(&self, options: &PostgresOptions) -> String {
        format!("{}; {}", options.session_settings(), self.schema.search_path("SET"))
    }

    fn keepalive(&self, stream: &TcpStream) -> std::io::Result<()> {
        stream.set_nodelay(true)?;
        let socket = socket2::SockRef::from(stream);
        if self.config.get_keepalives() {
            let idle = self.config.get_keepalives_idle();
            let keepalive = socket2::TcpKeepalive::new()
                .with_time(if idle == DRIVER_KEEPALIVE_IDLE { KEEPALIVE_IDLE } else { idle })
                .with_interval(self.config.get_keepalives_interval().unwrap_or(KEEPALIVE_INTERVAL))
                .with_retries(self.config.get_keepalives_retries().unwrap_or(KEEPALIVE_RETRIES));
            socket.set_tcp_keepalive(&keepalive)?;
        }
        #[cfg(target_os = "linux")]
        socket.set_tcp_user_timeout(Some(self.config.get_tcp_user_timeout().copied().unwrap_or(USER_TIMEOUT)))?;
        Ok(())
    }

    async fn open(&self, host: &ServerSocket, address: Option<SocketAddr>) -> std::io::Result<Stream> {
        let stream = match (host, address) {
            (ServerSocket::Unix(path), _) => return Ok(Stream::Unix(UnixStream::connect(path).await?)),
            (ServerSocket::Tcp { .. }, Some(address)) => TcpStream::connect(address).await?,
            (ServerSocket::Tcp { host, port, .. }, None) => TcpStream::connect((host.as_str(), *port)).await?,
        };
        self.keepalive(&stream)?;
        Ok(Stream::Tcp(stream))
    }

    /// Opens a session for migrations, which diesel runs.
    pub(crate) async fn establish(&self, options: &PostgresOptions) -> Result<Session, StoreError> {
        let DrivenConnection { client, observed, driver, .. } = self.connect_driven(options, None).await?;
        let connection = AsyncPgConnection::try_from(client)
            .await
            .map_err(|error| StoreError::with_source(StoreOp::Connect, StoreErrorKind::ConnectionLost, error))?;
        Ok(Session { connection, observed, driver })
    }

    /// Opens a session driven by a task of the current runtime. It ends when its notification queue is full.
    pub(crate) async fn connect_driven(
        &self,
        options: &PostgresOptions,
        notifications: Option<NotificationSender>,
    ) -> Result<DrivenConnection, StoreError> {
        let Opened { client, wire, observed, server, .. } = self.connect(options).await?;
        let driver = Driver::of(tokio::spawn(drive(wire, notifications)));
        Ok(DrivenConnection { client, observed, driver, server })
    }

    /// Connects to one address of a host.
    pub(crate) async fn connect_to(
        &self,
        host: &ServerSocket,
        address: Option<SocketAddr>,
        options: &PostgresOptions,
    ) -> Result<Opened, StoreError> {
        let LoggedIn { client, connection, observed, read_request } = self.log_in(host, address).await?;
        let failed = |error| errors::of_connect(error, observed.take(), true);
        let mut wire = Wire::of(connection);
        let answer = drive_while(&mut wire, client.simple_query(SERVER_INFO)).await.map_err(failed)?;
        let row = answer.iter().find_map(|message| {
            let SimpleQueryMessage::Row(row) = message else { return None };
            Some((row.get(0), row.get(1), row.get(2), row.get(3)))
        });
        let (number, version, read_only, process) = row.unwrap_or((None, None, None, None));
        check_version(number.unwrap_or_default(), version.unwrap_or_default())?;
        if read_only == Some("t") {
            return Err(StoreError::new(StoreOp::Connect, StoreErrorKind::ReadOnly));
        }
        let pooled = process.and_then(|process| process.parse().ok()) != observed.process();
        let set = async {
            if !pooled {
                client.batch_execute(&self.session_settings(options)).await?;
            }
            Ok(())
        };
        // Both are sent at once.
        let (set, answer) = drive_while(&mut wire, join(set, ServerAnswer::read(&client, &self.schema))).await;
        let server = set.and(answer).map_err(failed)?;
        let server = ConnectedServer::new(&self.newest, host, server)?;
        let (host, schema) = (host.clone(), self.schema.clone());
        Ok(Opened { client, wire, observed, read_request, pooled, schema, host, address, server })
    }
}

/// Login with TLS, without it, or one after the other, as `sslmode` demands.
impl Address {
    async fn log_in(&self, host: &ServerSocket, address: Option<SocketAddr>) -> Result<LoggedIn, StoreError> {
        let mut refusal: Option<Refused> = None;
        for wanted in self.tls.attempts(host) {
            let refused = match self.attempt(host, address, *wanted).await {
                Ok(logged_in) => return Ok(logged_in),
                Err(refused) => refused,
            };
            let ends = !refused.otherwise;
            // A rejection by `pg_hba.conf` says less than the error of the other attempt.
            refusal = Some(match refusal {
                Some(earlier) if !earlier.by_rule => earlier,
                Some(_) | None => refused,
            });
            if ends {
                break;
            }
        }
        Err(refusal
            .map_or_else(|| StoreError::new(StoreOp::Connect, StoreErrorKind::Unreachable), |refusal| refusal.error))
    }

    async fn attempt(
        &self,
        server: &ServerSocket,
        address: Option<SocketAddr>,
        wanted: Encryption,
    ) -> Result<LoggedIn, Refused> {
        let refused = |otherwise| move |error| Refused { error: errors::of_stream(error), by_rule: false, otherwise };
        let read_request = ReadRequest::default();
        let socket = Socket::new(self.open(server, address).await.map_err(refused(false))?, read_request.clone());
        let secured = self.tls.secure(Box::new(socket), server, wanted).await;
        let opened = secured.map_err(refused(wanted == Encryption::IfOffered))?;
        let is_plain = opened.binding.is_none();
        let mut config = self.login();
        // `Direct`, because TLS is already set up and the driver must not request it.
        config.ssl_negotiation(SslNegotiation::Direct);
        config.ssl_mode(if is_plain { SslMode::Disable } else { SslMode::Require });
        let observed = Arc::new(Observed::default());
        let stream = ObservedStream::new(opened, Arc::clone(&observed));
        match config.connect_raw(stream, AlreadyMade).await {
            Ok((client, connection)) => Ok(LoggedIn { client, connection, observed, read_request }),
            Err(error) => {
                let code = observed.take();
                let by_rule = errors::is_by_rule(&error);
                // A server without TLS was already tried without it.
                let otherwise =
                    code.is_some_and(|code| code.starts_with(b"28")) && (wanted == Encryption::Never || !is_plain);
                let error = if by_rule && self.tls.is_off() && matches!(server, ServerSocket::Tcp { .. }) {
                    StoreError::with_source(StoreOp::Connect, StoreErrorKind::Other, TlsIsOff(error))
                } else {
                    // The driver reports missing channel binding without an error code.
                    let has_proof =
                        config.get_password().is_some() && config.get_channel_binding() != ChannelBinding::Require;
                    errors::of_connect(error, code, has_proof)
                };
                Err(Refused { error, by_rule, otherwise })
            }
        }
    }
}

/// A client after a successful login.
struct LoggedIn {
    client: Client,
    connection: Connection<ObservedStream, ObservedStream>,
    observed: Arc<Observed>,
    read_request: ReadRequest,
}

/// Why a login failed.
struct Refused {
    error: StoreError,
    /// Whether `pg_hba.conf` rejects the client, whatever the password.
    by_rule: bool,
    /// Whether the other kind of connection, with or without TLS, may succeed.
    otherwise: bool,
}

/// Reads the server's version and state, and the id of its process.
const SERVER_INFO: &str = "SELECT current_setting('server_version_num'), current_setting('server_version'), \
                   pg_is_in_recovery() OR current_setting('transaction_read_only')::boolean, pg_backend_pid()";

/// Receives notifications: channel and payload.
pub(crate) type NotificationSender = mpsc::Sender<(String, String)>;

/// An open connection, ready for use.
pub(crate) struct Opened {
    pub(crate) client: Client,
    pub(crate) wire: Wire,
    observed: Arc<Observed>,
    pub(crate) read_request: ReadRequest,
    /// Whether a pooler is in between: another process answers than the one that the login named. Other clients may
    /// then share the session, so nothing was set in it.
    pub(crate) pooled: bool,
    pub(crate) schema: Schema,
    pub(crate) host: ServerSocket,
    /// The address of the host's name.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) server: ConnectedServer,
}

impl Opened {
    /// Ends the session. Otherwise the server would log a lost connection.
    pub(crate) fn end(self) {
        let Opened { client, mut wire, .. } = self;
        drop(client);
        let _ = wire.drive_once(&mut Context::from_waker(Waker::noop()));
    }
}

/// An open connection that is driven by its own task.
pub(crate) struct DrivenConnection {
    pub(crate) client: Client,
    pub(crate) observed: Arc<Observed>,
    pub(crate) driver: Driver,
    pub(crate) server: ConnectedServer,
}

type Poller = dyn FnMut(&mut Context<'_>) -> Poll<Option<Result<AsyncMessage, tokio_postgres::Error>>> + Send;

/// Drives a connection while it is polled; `None` once the connection has ended.
#[derive(Default)]
pub(crate) struct Wire(Option<Box<Poller>>);

impl Wire {
    fn of(mut connection: Connection<ObservedStream, ObservedStream>) -> Wire {
        Wire(Some(Box::new(move |cx| connection.poll_message(cx))))
    }

    /// Returns the next message that the server sent without a request; `None` at the end. Dropping the connection then
    /// wakes all callers that wait for an answer.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<AsyncMessage>> {
        let Some(connection) = &mut self.0 else { return Poll::Ready(None) };
        match connection(cx) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Some(Ok(message))) => Poll::Ready(Some(message)),
            Poll::Ready(Some(Err(_)) | None) => {
                self.0 = None;
                Poll::Ready(None)
            }
        }
    }

    /// Sends and receives what is possible now. Ready once the connection has ended.
    pub(crate) fn drive_once(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match self.poll(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(_)) => {}
                Poll::Ready(None) => return Poll::Ready(()),
            }
        }
    }
}

/// Runs `work` and drives its connection meanwhile.
pub(crate) async fn drive_while<T>(wire: &mut Wire, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|cx| {
        if let Poll::Ready(done) = work.as_mut().poll(cx) {
            return Poll::Ready(done);
        }
        // The data that arrived may be the answer, or the end of the connection.
        let _ = wire.drive_once(cx);
        work.as_mut().poll(cx)
    })
    .await
}

/// Drives a connection until it ends.
async fn drive(mut wire: Wire, notifications: Option<NotificationSender>) {
    while let Some(message) = poll_fn(|cx| wire.poll(cx)).await {
        if let (AsyncMessage::Notification(notification), Some(notifications)) = (message, &notifications)
            && notifications.try_send((notification.channel().to_owned(), notification.payload().to_owned())).is_err()
        {
            return;
        }
    }
}

fn check_version(number: &str, version: &str) -> Result<(), StoreError> {
    if number.parse().unwrap_or(0) >= MIN_VERSION {
        return Ok(());
    }
    let needed = format!("PostgreSQL {}", MIN_VERSION / 10_000);
    let found = format!("PostgreSQL {version}");
    Err(StoreError::new(StoreOp::Connect, StoreErrorKind::TooOld { found, needed }))
}

/// A session for migrations, with the data needed to explain errors.
pub(crate) struct Session {
    pub(crate) connection: AsyncPgConnection,
    pub(crate) observed: Arc<Observed>,
    pub(crate) driver: Driver,
}

impl Session {
    /// Whether the connection has ended. Sends nothing.
    pub(crate) fn is_closed(&mut self) -> bool {
        use diesel_async::pooled_connection::PoolableConnection;
        self.connection.is_broken()
    }
}

/// The task that drives a connection.
pub(crate) struct Driver {
    task: tokio::task::AbortHandle,
    /// Set while a statement runs. If it is set before the next one, the previous caller did not wait for its answer.
    pub(crate) in_use: bool,
}

impl Driver {
    fn of(task: tokio::task::JoinHandle<()>) -> Driver {
        Driver { task: task.abort_handle(), in_use: false }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // An idle session ends properly when its client is dropped. During a statement the server may be silent for
        // good, so the socket is closed at once.
        if self.in_use {
            self.task.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_an_old_server_names_its_version() {
        let error = check_version("130014", "13.14").unwrap_err();
        assert_eq!(
            *error.kind(),
            StoreErrorKind::TooOld { found: "PostgreSQL 13.14".into(), needed: "PostgreSQL 14".into() }
        );
        assert!(check_version("140000", "14.0").is_ok());
    }
}
