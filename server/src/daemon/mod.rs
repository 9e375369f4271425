//! `quorate serve`: a supervisor as a process of its own.

mod access;
mod copier;
pub(crate) mod expiry;
mod listeners;
pub(crate) mod log;
mod otlp;
mod settings;
mod tls;
pub(crate) mod token;

pub(crate) use settings::{LogFormat, load_checked};
pub(crate) use tls::ClientCertificate;

use crate::cli::{Exit, Trouble, end_with_parent};
use access::Shared;
use actix_web::rt::{System, spawn, time::interval};
use futures_util::future::OptionFuture;
use listeners::Listeners;
use log::Log;
use quorate::{
    Config, Error, Supervisor,
    telemetry::{
        Meter,
        prometheus::{Prometheus, Registry},
    },
};
use quorate_server::{Api, Router, RouterOptions, certificate::Certificate};
use sd_notify::{NotifyState, notify};
use settings::{Settings, load};
use std::{
    collections::BTreeSet,
    fmt::Display,
    path::Path,
    pin::pin,
    sync::{Arc, PoisonError, RwLock},
    thread,
    time::Duration,
};
use tokio::{
    signal::unix::{self, SignalKind, signal},
    sync::oneshot,
    time::{sleep, timeout},
};

/// Maximum age of the repositories' counts in the metrics.
const COUNT_EVERY: Duration = Duration::from_secs(60);
/// Maximum time to read the configuration again.
const READ_MAX: Duration = Duration::from_secs(60);
/// Time in which calls through the router usually end.
const SHORT_CALLS: Duration = Duration::from_millis(200);
/// How long a start may keep systemd waiting.
const BOOT_DELAY_MAX: Duration = Duration::from_secs(15);
/// Maximum length of a problem in the status that systemd shows.
const STATUS_MAX: usize = 1_000;

/// Runs until a signal, or until the supervisor ends.
pub(crate) fn run(file: &Path, with_parent: bool) -> Result<Exit, Trouble> {
    if with_parent {
        end_with_parent()?;
    }
    let (config, settings) = load(file).map_err(|error| Trouble::new(Exit::Usage, error.to_string()))?;
    let log = log::start(settings.log, "quorate-router");
    let ended = System::new().block_on(serve(file, config, settings, &log));
    if let Err(why) = &ended {
        // Through the log's queue, because its reader may have stopped reading.
        log.say(&format!("quorate: {why}"));
        tell(&[NotifyState::Status(&why.text)]);
    }
    log.end();
    Ok(ended.map_or_else(|why| why.exit, |()| Exit::Well))
}

/// Runs until the supervisor ends.
async fn serve(file: &Path, config: Config, settings: Settings, log: &Log) -> Result<(), Trouble> {
    let failed = |exit: Exit, why: &dyn Display| Err(Trouble::new(exit, why.to_string()));
    let listeners = Listeners::open(&settings).map_err(|(exit, problem)| Trouble::new(exit, problem))?;
    let router = settings.router.clone().map(RouterOptions::open).transpose();
    let router = router.map_err(|problem| Trouble::new(Exit::Wrong, problem))?;
    let signals = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()), signal(SignalKind::hangup()));
    let (Ok(mut terminated), Ok(mut interrupted), Ok(hangup)) = signals else {
        return failed(Exit::Wrong, &"the signals cannot be received");
    };
    let (starting, certificate) = (listeners.answer_while_starting(), listeners.certificate());
    let mut registry = Registry::default();
    let meter = Meter::new(Prometheus::register(&mut registry));
    let mut is_cancelled = false;
    let cancelled = async {
        tokio::select! {
            _ = terminated.recv() => {}
            _ = interrupted.recv() => {}
        }
        is_cancelled = true;
    };
    let watchdog = spawn(watchdog());
    let releasing = spawn(release_boot());
    let started = Supervisor::start_until(cancelled, config, meter.clone(), |transport| transport).await;
    releasing.abort();
    starting.end().await;
    let supervisor = match started {
        Ok(supervisor) => supervisor,
        Err(_) if is_cancelled => return Ok(()),
        Err(error @ Error::Config(_)) => return failed(Exit::Usage, &error),
        Err(error @ (Error::NameInUse { .. } | Error::Superseded { .. })) => {
            return failed(Exit::Superseded, &error);
        }
        Err(error) => return failed(Exit::Wrong, &error),
    };
    if let Err(error) = copier::start(&supervisor, &settings.copier).await {
        supervisor.stop().await;
        return failed(Exit::Wrong, &error);
    }
    let settings: Shared = Arc::new(RwLock::new(settings));
    let router = match router.map(|port| Router::start(supervisor.clone(), port)).transpose() {
        Ok(router) => router,
        Err(error) => {
            supervisor.stop().await;
            return failed(Exit::Usage, &error);
        }
    };
    let api = Api::new(supervisor.clone()).map(|api| {
        let api = api.with_metrics(Arc::new(registry)).with_access(access::access(Arc::clone(&settings)));
        if let Some(router) = &router { api.with_router(router) } else { api }
    });
    let serving = match api.and_then(|api| listeners.serve(&api, Arc::clone(&settings))) {
        Ok(serving) => serving,
        Err(error) => {
            supervisor.stop().await;
            return failed(Exit::Wrong, &error);
        }
    };
    let beside = [
        spawn(count(supervisor.clone())),
        spawn(expiry::export(supervisor.clone(), Arc::clone(&settings), meter)),
        watchdog,
        spawn(log.report_dropped()),
        spawn(reload(hangup, supervisor.clone(), file.to_owned(), settings, certificate)),
    ];
    tell(&[NotifyState::Ready, NotifyState::Status("running")]);
    let mut ended = pin!(supervisor.until_ended());
    let ended = tokio::select! {
        _ = terminated.recv() => None,
        _ = interrupted.recv() => None,
        reason = &mut ended => Some(reason),
    };
    tell(&[NotifyState::Stopping]);
    tracing::info!("stopping");
    beside.iter().for_each(|task| task.abort());
    // Short calls end before the supervisor stops to answer their lookups.
    let mut routed = pin!(OptionFuture::from(router.map(Router::stop)));
    let has_ended = timeout(SHORT_CALLS, &mut routed).await.is_ok();
    // The votes end before the long ones, so that other supervisors do not wait for them to expire. Requests in progress may still
    // read the database.
    supervisor.leave().await;
    if !has_ended {
        routed.await;
    }
    serving.stop().await;
    let closed = supervisor.close().await;
    match ended {
        None => closed.or_else(|error| failed(Exit::Wrong, &error)),
        Some(reason @ Error::Superseded { .. }) => failed(Exit::Superseded, &reason),
        Some(reason) => failed(Exit::Wrong, &reason),
    }
}

/// Tells systemd. Fails only without systemd, where nothing has to be told.
fn tell(state: &[NotifyState<'_>]) {
    let _ = notify(state);
}

/// Lets systemd go on after a while. The sidecar's unit and the end of a boot wait for this unit, and need no database.
async fn release_boot() {
    sleep(BOOT_DELAY_MAX).await;
    tell(&[NotifyState::Ready, NotifyState::Status("starting: it waits for the database or the other supervisors")]);
}

/// Counts all repositories regularly. Scrapes never do, because it reads the whole table.
async fn count(supervisor: Supervisor) {
    let mut due = interval(COUNT_EVERY);
    loop {
        due.tick().await;
        // A failure is logged, and the metrics are absent until the next count.
        let _ = supervisor.repositories_count().await;
    }
}

/// Tells systemd's watchdog that the event loop runs, if the unit has one.
async fn watchdog() {
    let Some(limit) = sd_notify::watchdog_enabled() else { return };
    let mut due = interval((limit / 3).max(Duration::from_millis(100)));
    loop {
        due.tick().await;
        tell(&[NotifyState::Watchdog]);
    }
}

/// Reads the configuration again at each SIGHUP. After a problem the old one stays.
async fn reload(
    mut hangup: unix::Signal,
    supervisor: Supervisor,
    file: std::path::PathBuf,
    settings: Shared,
    certificate: Option<Arc<Certificate>>,
) {
    while hangup.recv().await.is_some() {
        if let Ok(now) = NotifyState::monotonic_usec_now() {
            tell(&[NotifyState::Reloading, now]);
        }
        let status = match apply(&supervisor, &file, &settings, certificate.as_deref()).await {
            Ok(changes) if changes.is_empty() => {
                tracing::info!("configuration read again: nothing has changed");
                "running".to_owned()
            }
            Ok(changes) => {
                tracing::info!(changes = changes.join("; "), "configuration read again");
                "running".to_owned()
            }
            Err(problem) => {
                tracing::error!(%problem, "configuration not changed");
                // systemd takes no message of more than about 200 KiB.
                let problem: String = problem.chars().take(STATUS_MAX).collect();
                format!("running with the old configuration: {}", problem.replace('\n', " "))
            }
        };
        tell(&[NotifyState::Ready, NotifyState::Status(&status)]);
    }
}

/// What a reload found in the file.
struct Reread {
    config: Config,
    settings: Settings,
    certificate: Option<Certificate>,
    changes: Vec<String>,
}

impl Reread {
    /// Reads on a thread of its own. With thousands of nodes that takes long, and the event loop must go on probing and
    /// voting; a file system may also not answer at all.
    async fn of(file: &Path, before: Arc<Config>) -> Result<Reread, String> {
        let (file, (sender, read)) = (file.to_owned(), oneshot::channel());
        let late = format!("{} cannot be read within {READ_MAX:?}", file.display());
        let reading = thread::Builder::new().name("quorate-reload".to_owned());
        let reading = reading.spawn(move || drop(sender.send(Self::read(&file, &before))));
        reading.map_err(|error| error.to_string())?;
        timeout(READ_MAX, read).await.ok().and_then(Result::ok).unwrap_or(Err(late))
    }

    fn read(file: &Path, before: &Config) -> Result<Reread, String> {
        let (config, settings) = load(file).map_err(|error| error.to_string())?;
        let certificate = settings.certificate()?;
        let names = |config: &Config| -> BTreeSet<String> {
            config.nodes().map(|(node, config)| format!("{node} at {}", config.address)).collect()
        };
        let (old, new) = (names(before), names(&config));
        let added = new.difference(&old).map(|node| format!("added node {node}"));
        let removed = old.difference(&new).map(|node| format!("removed node {node}"));
        let mut changes: Vec<String> = added.chain(removed).collect();
        if changes.is_empty() && *before != config {
            changes.push("settings of the supervisor".to_owned());
        }
        Ok(Reread { config, settings, certificate, changes })
    }
}

async fn apply(
    supervisor: &Supervisor,
    file: &Path,
    settings: &Shared,
    certificate: Option<&Certificate>,
) -> Result<Vec<String>, String> {
    let Reread { config, settings: new, certificate: loaded, mut changes } =
        Reread::of(file, supervisor.file_config().await).await?;
    // Everything that can fail comes before the first change.
    supervisor.reload(config).await.map_err(|error| error.to_string())?;
    let has_new_files = certificate.is_some() && loaded.is_some();
    let renewed = certificate.zip(loaded).is_some_and(|(certificate, new)| certificate.replace(new));
    if renewed {
        changes.push("certificate of the API".to_owned());
    }
    let mut known = settings.write().unwrap_or_else(PoisonError::into_inner);
    if known.token != new.token || known.local_viewers != new.local_viewers {
        changes.push("access to the API".to_owned());
    }
    if (known.socket(), known.listen, known.probes) != (new.socket(), new.listen, new.probes) {
        changes.push("addresses of the API, from the next start on".to_owned());
    }
    if known.router != new.router {
        changes.push("router, from the next start on".to_owned());
    }
    if known.copier != new.copier {
        changes.push("copier, from the next start on".to_owned());
    }
    if has_new_files {
        known.tls_certificate = new.tls_certificate;
        known.tls_key = new.tls_key;
    }
    known.tls_client_ca = new.tls_client_ca;
    (known.token, known.local_viewers, known.client_authorities) =
        (new.token, new.local_viewers, new.client_authorities);
    Ok(changes)
}
