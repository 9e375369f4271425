//! `quorate sidecar`: a [`Sidecar`] as a process of its own, with its port, its signals and the process of its service.

mod init;
mod liveness;
mod service;

use crate::{
    cli::{Exit, How, Trouble, change::report, client::Client},
    daemon::{
        LogFormat,
        expiry::{self, Expiry, TlsFiles},
        log,
    },
};
use futures_util::future::OptionFuture;
use quorate::{rules::backoff::Backoff, transport::NodeAddress};
use quorate_router::port::{Acceptor, secured, watched_acceptor};
use quorate_server::model::{JOIN_REASON, PlacementOperation};
use quorate_sidecar::{CommandLines, Commands, Settings, Sidecar, Snapshots, connect};
use sd_notify::{NotifyState, notify};
use service::Service;
use std::{convert::Infallible, ffi::OsString, fmt::Display, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    net::TcpListener,
    signal::unix::{Signal, SignalKind, signal},
    time::sleep,
};

/// Pause after a connection could not be accepted, as without free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The time for which the sidecar outlives its service, to tell routers which write has crashed it.
const LAST_WORDS: Duration = Duration::from_millis(250);

const JOIN_RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// What to run.
pub(crate) struct Plan {
    pub(crate) settings: Settings,
    pub(crate) listen: SocketAddr,
    pub(crate) probes: Option<SocketAddr>,
    pub(crate) mode: Mode,
    pub(crate) json_log: bool,
    /// The request that adds the node, and where to send it.
    pub(crate) join: Option<(Client, PlacementOperation)>,
}

/// What is replicated.
pub(crate) enum Mode {
    Reexecution(Reexecution),
    #[cfg(target_os = "linux")]
    Files(quorate_files::Options),
}

/// A service that executes each write on every replica.
pub(crate) struct Reexecution {
    pub(crate) service: NodeAddress,
    /// `None`: the service has the methods.
    pub(crate) snapshots: Option<CommandLines>,
    /// The command for the applied position, if there is one.
    pub(crate) position: Vec<OsString>,
    /// Empty: something else starts the service.
    pub(crate) command: Vec<OsString>,
}

impl Reexecution {
    async fn open(self, settings: Settings) -> Result<(Sidecar, Option<Service>), Trouble> {
        let Self { service, snapshots, position, command } = self;
        let commands = snapshots.map(|lines| Commands::open(settings.directory.join("imports"), lines));
        let snapshots = commands
            .transpose()
            .map_err(failed)?
            .map(|commands| Arc::new(commands.with_position(position)) as Arc<dyn Snapshots>);
        let lock = settings.directory.join("service.lock");
        let sidecar = Sidecar::open(settings, connect(service).map_err(failed)?, snapshots).map_err(failed)?;
        let service = if command.is_empty() { None } else { Some(Service::start(command, lock).await?) };
        Ok((sidecar, service))
    }
}

fn failed(why: impl Display) -> Trouble {
    Trouble::new(Exit::Wrong, why.to_string())
}

/// Takes half of the cores. The service needs the others, and threads without enough work spend their time waking each other.
fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        builder.worker_threads(std::thread::available_parallelism().map_or(1, usize::from).div_ceil(2));
    }
    builder.enable_all().build()
}

/// One thread, on which probes do not queue behind calls.
fn runtime_for_probes() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_name("quorate-probes").enable_time().build()
}

/// Runs until a signal, or until the service ends.
pub(crate) fn run(mut plan: Plan) -> Result<Exit, Trouble> {
    if rustix::process::getpid().is_init() {
        std::process::exit(init::run().map_err(failed)?);
    }
    let log = log::start(if plan.json_log { LogFormat::Json } else { LogFormat::Text }, "quorate-sidecar");
    let runtime = runtime().map_err(failed)?;
    runtime.spawn(log.report_dropped());
    let probes = runtime_for_probes().map_err(failed)?;
    plan.settings.probes = Some(probes.handle().clone());
    // On this thread, because the service is killed when the thread that started it ends.
    let ended = runtime.block_on(serve(plan));
    probes.shutdown_background();
    runtime.shutdown_timeout(Duration::from_secs(5));
    if let Err(why) = &ended {
        log.say(&format!("quorate: {why}"));
    }
    log.end();
    Ok(ended.map_or_else(|why| why.exit, |()| Exit::Well))
}

async fn serve(Plan { settings, listen, probes, mode, join, .. }: Plan) -> Result<(), Trouble> {
    let (mut terminated, mut interrupted) =
        (signal(SignalKind::terminate()).map_err(failed)?, signal(SignalKind::interrupt()).map_err(failed)?);
    tokio::spawn(log_hangups(signal(SignalKind::hangup()).map_err(failed)?));
    if let Some(probes) = probes {
        let service = match &mode {
            Mode::Reexecution(plan) => Some(plan.service.clone()),
            // The sidecar itself restarts a program that hangs.
            #[cfg(target_os = "linux")]
            Mode::Files(_) => None,
        };
        liveness::start(probes, service).await?;
    }
    let identity = settings.dial.tls_identity.as_ref();
    let tls_files = identity.map(|own| TlsFiles {
        certificate: ("--tls-certificate", Some(own.certificate.clone())),
        key: Some(own.key.clone()),
        authorities: ("--tls-ca", settings.dial.tls_ca.clone()),
    });
    let tls =
        identity.map(|own| watched_acceptor("sidecar", &own.certificate, &own.key, settings.dial.tls_ca.as_deref()));
    let tls = tls.transpose().map_err(|why| Trouble::new(Exit::Usage, why))?;
    let listener = TcpListener::bind(listen).await.map_err(|error| failed(format!("--listen {listen}: {error}")))?;
    std::fs::create_dir_all(&settings.directory)
        .map_err(|error| failed(format!("--data {}: {error}", settings.directory.display())))?;
    let name = settings.name.clone();
    let (sidecar, mut service) = match mode {
        Mode::Reexecution(plan) => plan.open(settings).await?,
        #[cfg(target_os = "linux")]
        Mode::Files(options) => (quorate_files::open(settings, options).map_err(failed)?, None),
    };
    let sidecar = Arc::new(sidecar);
    if let Some(files) = tls_files {
        tokio::spawn(report_expiry(files, Arc::clone(&sidecar)));
    }
    tokio::spawn(accept(listener, tls, Arc::clone(&sidecar)));
    tracing::info!(%name, address = %listen, "the sidecar is served");
    _ = notify(&[NotifyState::Ready]);
    tokio::select! {
        _ = terminated.recv() => {}
        _ = interrupted.recv() => {}
        never = add_node(join) => match never {},
        Some(why) = OptionFuture::from(service.as_mut().map(|service| service.until_ended(&sidecar))) => {
            sidecar.fail(why.clone());
            sleep(LAST_WORDS).await;
            return Err(failed(why));
        }
    }
    _ = notify(&[NotifyState::Stopping]);
    sidecar.stop().await;
    OptionFuture::from(service.as_mut().map(Service::stop)).await.transpose().map(drop)
}

/// The service does not get the signal: most would exit.
async fn log_hangups(mut hangups: Signal) {
    while hangups.recv().await.is_some() {
        tracing::info!("SIGHUP: credential files that have changed are reloaded within a second");
    }
}

/// Tries until a supervisor has accepted or refused it. The sidecar runs either way: an expired token must not stop a node that has joined.
async fn add_node(join: Option<(Client, PlacementOperation)>) -> Infallible {
    if let Some((client, operation)) = join {
        let change =
            How { reason: Some(JOIN_REASON.to_owned()), expect: None, yes: true, dry_run: false }.placement(operation);
        let (mut retry, attempt) = (JOIN_RETRY, async || match report(&change.plan(&client).await?)?.changes {
            true => change.submit(&client).await.map(drop),
            false => Ok(()),
        });
        loop {
            match attempt().await {
                Ok(()) => break tracing::info!("the node is in the cluster"),
                Err(why) if why.retryable || why.exit == Exit::Unknown => {
                    tracing::warn!(error = %why, "the node cannot join yet")
                }
                Err(why) => break tracing::error!(error = %why, "the node may not join"),
            }
            sleep(retry.pause()).await;
        }
    }
    std::future::pending().await
}

async fn report_expiry(files: TlsFiles, sidecar: Arc<Sidecar>) -> Infallible {
    let mut expiry = Expiry::new();
    loop {
        files.clone().update(&mut expiry).await;
        sidecar.set_certificate_expiry(expiry.clone());
        sleep(expiry::INTERVAL).await;
    }
}

async fn accept(listener: TcpListener, tls: Option<Acceptor>, sidecar: Arc<Sidecar>) -> Infallible {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => {
                // Nagle's algorithm would delay small messages.
                _ = socket.set_nodelay(true);
                let (tls, sidecar) = (tls.clone(), Arc::clone(&sidecar));
                tokio::spawn(async move {
                    if let Ok(socket) = secured(socket, tls.map(|tls| tls.settled())).await {
                        sidecar.serve(socket).await;
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "the sidecar could not accept a connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
