//! Sockets and ports. All are opened before the supervisor starts, so that a wrong address is reported at once.

use super::{
    access::{self, Shared},
    settings::Settings,
    tls,
};
use crate::cli::Exit;
use actix_web::{
    App, HttpResponse, HttpServer,
    dev::{Server, ServerHandle},
    rt::spawn,
    web,
};
use quorate_server::{Api, certificate::Certificate};
use rustix::{fs::Mode, process::umask};
use serde_json::json;
use std::{
    fs::{self, Metadata},
    io,
    net::{SocketAddr, TcpListener},
    os::unix::{
        fs::MetadataExt,
        net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

/// Threads that serve the API.
const WORKERS: usize = 2;
/// How long open requests may take at a stop, in seconds. Event streams never end by themselves.
const STOP_SECS: u64 = 2;
/// How long an idle connection stays open. Load balancers close theirs first, so that no request meets a closing one: the
/// longest of their usual idle times is ten minutes.
const IDLE_MAX: Duration = Duration::from_secs(620);
/// Maximum number of connections of one worker. Further ones wait.
const CONNECTIONS_MAX: usize = 4_096;

pub(super) struct Listeners {
    socket: Option<(UnixListener, SocketFile)>,
    tcp: Option<(TcpListener, Option<Arc<Certificate>>)>,
    probes: Option<TcpListener>,
}

/// Removes the socket's file at the end, unless another process has put its own in its place.
struct SocketFile {
    path: PathBuf,
    file: Option<FileId>,
}

/// Device, number and creation time. A number alone may be used again.
type FileId = (u64, u64, Option<SystemTime>);

fn file_id(path: &Path) -> Option<FileId> {
    let id = |file: Metadata| (file.dev(), file.ino(), file.created().ok());
    fs::symlink_metadata(path).ok().map(id)
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if file_id(&self.path) == self.file {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Servers that run until they are stopped.
pub(super) struct Serving {
    servers: Vec<ServerHandle>,
    file: Option<SocketFile>,
}

impl Serving {
    pub(super) async fn stop(self) {
        // First, so that a new process can open its own while the last requests end here.
        drop(self.file);
        for server in &self.servers {
            server.stop(true).await;
        }
    }

    /// Ends without waiting for open requests.
    pub(super) async fn end(self) {
        for server in &self.servers {
            server.stop(false).await;
        }
    }
}

impl Listeners {
    /// Opens everything. An address in use is worth another try, a wrong certificate is not.
    pub(super) fn open(settings: &Settings) -> Result<Listeners, (Exit, String)> {
        let certificate = settings.certificate().map_err(|problem| (Exit::Usage, problem))?;
        Self::bind(settings, certificate.map(Arc::new)).map_err(|problem| (Exit::Wrong, problem))
    }

    fn bind(settings: &Settings, certificate: Option<Arc<Certificate>>) -> Result<Listeners, String> {
        let tcp = |key: &str, address: SocketAddr| {
            let listener = TcpListener::bind(address).map_err(|error| format!("server.{key} {address}: {error}"))?;
            listener.set_nonblocking(true).map_err(|error| error.to_string())?;
            Ok::<_, String>(listener)
        };
        Ok(Listeners {
            socket: settings.socket().map(unix).transpose()?,
            tcp: settings
                .listen
                .map(|listen| tcp("listen", listen))
                .transpose()?
                .map(|listener| (listener, certificate)),
            probes: settings.probes.map(|probes| tcp("probes", probes)).transpose()?,
        })
    }

    /// The certificate of the API, which a reload may renew.
    pub(super) fn certificate(&self) -> Option<Arc<Certificate>> {
        self.tcp.as_ref().and_then(|(_, certificate)| certificate.clone())
    }

    /// Answers until the supervisor has started: the process lives, and is not ready.
    pub(super) fn answer_while_starting(&self) -> Serving {
        let probes = self.probes.as_ref().and_then(|probes| probes.try_clone().ok());
        let socket = self.socket.as_ref().and_then(|(socket, _)| socket.try_clone().ok());
        let app = || {
            App::new()
                .route("/livez", web::get().to(|| async { HttpResponse::Ok().body("ok") }))
                .route("/readyz", web::get().to(|| async { HttpResponse::ServiceUnavailable().body("starting") }))
                .default_service(web::to(|| async {
                    let error =
                        "the supervisor is starting: it waits for the database or probes its nodes; see its log";
                    let failure = json!({ "error": error, "retryable": true, "code": "unavailable" });
                    HttpResponse::ServiceUnavailable().json(failure)
                }))
        };
        let server = HttpServer::new(app).workers(1).disable_signals();
        let server = match probes {
            Some(probes) => server.listen(probes),
            None => Ok(server),
        };
        let server = server.and_then(|server| match socket {
            Some(socket) => server.listen_uds(socket),
            None => Ok(server),
        });
        Serving { servers: server.ok().map(|server| start(server.run())).into_iter().collect(), file: None }
    }

    pub(super) fn serve<C: Clone + Send + Sync + 'static>(self, api: &Api<C>, settings: Shared) -> io::Result<Serving> {
        let mut servers = Vec::new();
        let app = api.clone();
        let mut server = HttpServer::new(move || App::new().service(app.scope("")))
            .workers(WORKERS)
            .shutdown_timeout(STOP_SECS)
            .disable_signals()
            .keep_alive(IDLE_MAX)
            .max_connections(CONNECTIONS_MAX)
            .on_connect(move |connection, extensions| access::connected(&settings, connection, extensions));
        let socket = self.socket.as_ref().map(|(_, file)| file.path.display().to_string());
        let listen = self.tcp.as_ref().and_then(|(tcp, _)| tcp.local_addr().ok()).map(|address| address.to_string());
        let mut file = None;
        if let Some((socket, path)) = self.socket {
            server = server.listen_uds(socket)?;
            file = Some(path);
        }
        server = match self.tcp {
            Some((listener, Some(certificate))) => {
                server.listen_rustls_0_23(listener, tls::server_config(certificate)?)?
            }
            Some((listener, None)) => server.listen(listener)?,
            None => server,
        };
        servers.push(start(server.run()));
        tracing::info!(socket = socket.as_deref(), listen, "the API is served");
        if let Some(listener) = self.probes {
            let app = api.clone();
            let server = HttpServer::new(move || App::new().service(app.probes())).keep_alive(IDLE_MAX);
            servers
                .push(start(server.workers(1).shutdown_timeout(STOP_SECS).disable_signals().listen(listener)?.run()));
        }
        Ok(Serving { servers, file })
    }
}

fn start(server: Server) -> ServerHandle {
    let handle = server.handle();
    spawn(server);
    handle
}

/// Opens a socket that its owner and group may use. Replaces the file of a process that has died.
fn unix(path: &Path) -> Result<(UnixListener, SocketFile), String> {
    let refused = |error: io::Error| {
        let advice = match error.kind() {
            io::ErrorKind::PermissionDenied => ": set another path, or let this user write there",
            _ => "",
        };
        format!("server.socket {}: {error}{advice}", path.display())
    };
    if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
        fs::create_dir_all(folder).map_err(refused)?;
    }
    if path.exists() {
        if UnixStream::connect(path).is_ok() {
            return Err(format!("server.socket {} is used by another process", path.display()));
        }
        fs::remove_file(path).map_err(refused)?;
    }
    // Set before the file exists, so that no other user can open it in between.
    let before = umask(Mode::from_raw_mode(0o117));
    let listener = UnixListener::bind(path);
    umask(before);
    let listener = listener.map_err(refused)?;
    listener.set_nonblocking(true).map_err(refused)?;
    Ok((listener, SocketFile { path: path.to_owned(), file: file_id(path) }))
}
