//! Makes a sidecar whose service is the image, and whose calls go to the gate.

use crate::{
    call::{Calls, Tunnels},
    image::{Images, Scrubber},
    options::Options,
    program::{Launcher, Outputs, Versions},
    run::{Leads, Runner, handover_max},
    tools,
};
use futures_util::future::BoxFuture;
use http::{Request, Response};
use quorate::{
    rules::{
        epoch::Epoch,
        ids::{ClusterId, RepositoryId},
        sidecar::Programs,
    },
    transport::grpc::tunnel,
};
use quorate_sidecar::{
    Body, Error, ServiceLife, Settings, Sidecar,
    front::{Attempt, Front, Primary},
};
use std::{
    fs::{self, File, TryLockError},
    io,
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::task::JoinSet;
use tonic::Status;

/// Opens or creates the files of a sidecar that runs a program. Blocks, and must be called inside a tokio runtime.
pub fn open(mut settings: Settings, options: Options) -> io::Result<Sidecar> {
    let directory = &settings.directory;
    let _lock =
        lock(directory).map_err(|error| io::Error::other(format!("--data {}: {error}", directory.display())))?;
    let images = Images::open(&directory.join("images"))?;
    let launcher = Launcher::open(directory, &options)?;
    let calls = Arc::new(Calls::new(options.settle, options.long.clone(), settings.upload_timeout));
    let outputs = Arc::clone(&launcher.outputs);
    let versions = Arc::new(Versions::open(directory, options.clone()));
    let leads =
        Arc::new(Leads::new(Runner::new(options.clone(), Arc::clone(&images), launcher, Arc::clone(&versions))));
    let mut tasks = JoinSet::new();
    match tools::listen(directory, Arc::clone(&leads)) {
        Ok(serving) => _ = tasks.spawn(serving),
        // Any user can take the socket's name, and must not keep the node down by that.
        Err(error) => tracing::warn!(%error, "`quorate exec` cannot reach this sidecar"),
    }
    let files = Arc::new(Files {
        calls,
        tunnels: Arc::new(Tunnels::new(options.is_tcp, &options.exposed)),
        leads,
        outputs,
        versions,
        options,
        _tasks: tasks,
        scrubber: OnceLock::new(),
        _lock,
    });
    settings.front = Some(Arc::<Files>::clone(&files));
    // To the engine the service is the image, and not the program.
    settings.options.service_life = ServiceLife::InProcess;

    let snapshots = images.snapshots();
    let served = Arc::clone(&images);
    let service = tower::service_fn(move |request| Arc::clone(&served).respond(request));
    // This replaces the periodic verification of the engine, which would read at full speed. Each cut compares the digests anyway.
    let scrub_interval = settings.options.verify_interval.take();
    let sidecar = Sidecar::open(settings, service, Some(snapshots))?;

    // Only now does the engine listen for damage.
    if let Some(interval) = scrub_interval {
        _ = files.scrubber.set(Scrubber::start(images, interval)?);
    }
    Ok(sidecar)
}

/// The images are opened before the log, whose lock would come too late for them.
fn lock(directory: &Path) -> io::Result<File> {
    fs::create_dir_all(directory)?;
    let lock = File::open(directory)?;
    match lock.try_lock() {
        Err(TryLockError::WouldBlock) => Err(io::Error::other("another sidecar uses it")),
        locked => Ok(locked.map(|()| lock)?),
    }
}

struct Files {
    calls: Arc<Calls>,
    tunnels: Arc<Tunnels>,
    leads: Arc<Leads>,
    outputs: Arc<Outputs>,
    versions: Arc<Versions>,
    options: Options,
    _tasks: JoinSet<()>,
    scrubber: OnceLock<Scrubber>,
    _lock: File,
}

impl Front for Files {
    fn call(
        &self,
        primary: Primary,
        write: Option<Attempt>,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, Error>> {
        if request.uri().path() == tunnel::METHOD {
            // Before a planned change it waits like a write, because the change would reset it.
            return Box::pin(Arc::clone(&self.tunnels).open(self.leads.wake(primary, true), request));
        }
        if self.options.is_tcp {
            // The program would read the call's bytes as its own protocol, from a client that no listener has admitted.
            let refusal = Status::unimplemented("the program does not speak gRPC: connect to a `[[router.tcp]]`");
            return Box::pin(std::future::ready(Ok(refusal.into_http())));
        }
        let caller = primary.identify(request.headers());
        Box::pin(Arc::clone(&self.calls).serve(self.leads.wake(primary, write.is_some()), write, caller, request))
    }

    fn wake(&self, primary: Primary) {
        drop(self.leads.wake(primary, false));
    }

    fn forget(&self, path: &str) {
        self.leads.forget_failure(path);
        self.outputs.forget(path);
    }

    fn prepare_change(&self, repository: RepositoryId, epoch: Epoch, within: Duration) -> BoxFuture<'static, ()> {
        Box::pin(self.leads.prepare_change(repository, epoch, within))
    }

    fn prepare_stop(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.leads.prepare_stop())
    }

    fn output(&self, path: &str) -> Vec<String> {
        self.outputs.last_lines(path)
    }

    fn report(&self, cluster: &ClusterId) -> Programs {
        let (installed, served) = self.versions.report(cluster);
        Programs {
            installed,
            served,
            handover_max: Some(handover_max(&self.options)),
            is_tcp: self.options.is_tcp,
            exposed: self.options.exposed.clone(),
            lacks_probe: self.options.is_tcp && self.options.ready.is_none(),
            runs: self.leads.report(),
            long_methods: self.calls.long().learnt(),
            slow_methods: self.calls.slow().report(self.calls.now()),
        }
    }

    fn stop(&self) -> BoxFuture<'static, ()> {
        Box::pin(Arc::clone(&self.leads).stop())
    }
}
