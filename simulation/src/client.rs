//! Clients that write through the routers, and applications that ask a supervisor for the primary.

use crate::{
    network::{Machine, Process},
    node::{
        proto::{Blob, ListRequest, blobs_client::BlobsClient},
        read,
    },
    records::{Ending, Entry, Records},
    supervisor::{Running, Supervisors},
    upload::{self, Upload},
};
use hyper_util::rt::TokioIo;
use quorate::{
    fencing::{PRIMARY_LOG_KEY, attach},
    rules::{
        cache::{Source, lookup::Freshness},
        election::Target,
        epoch::Epoch,
        ids::{RepositoryId, Storage},
    },
    store::ElectionStore as _,
    transport::grpc::{Network as _, never_arrived},
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tonic::{
    Request, Status,
    transport::{Channel, Endpoint, Uri},
};
use tonic_types::StatusExt as _;
use tower::service_fn;

/// How long a client waits for the answer to a write.
const PATIENCE: Duration = Duration::from_secs(12);
/// Longest pause of a client between two calls while nothing happens, in milliseconds.
const PAUSE_IF_CALM: u64 = 2_000;
/// How old an answer of a replica may be: the time for which supervisors trust what they know.
const READ_AGE_MAX: Duration = Duration::from_secs(3);

/// A connection to the router of a supervisor, which is made again when needed.
pub(crate) fn connect(clients: &Process, supervisor: usize) -> Channel {
    let clients = clients.clone();
    let connector = service_fn(move |_: Uri| {
        let connecting = clients.connect(Machine::Supervisor(supervisor).address());
        async move { connecting.await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://router")
        .connect_timeout(Duration::from_secs(1))
        .connect_with_connector_lazy(connector)
}

/// One client or application.
pub(crate) struct Client {
    pub(crate) number: usize,
    pub(crate) random: fastrand::Rng,
    pub(crate) records: Records,
    pub(crate) supervisors: Supervisors,
    /// To the router of each supervisor.
    pub(crate) channels: Arc<[Channel]>,
    pub(crate) repositories: Arc<[(String, RepositoryId)]>,
    /// Longest pause between two calls, in milliseconds.
    pub(crate) pause: u64,
    /// How many nodes must have a write.
    pub(crate) majority: usize,
    /// Its last acknowledged write: repository, router, entry.
    pub(crate) last: Option<(usize, usize, Entry)>,
}

impl Client {
    /// Writes and reads until it shall stop.
    pub(crate) async fn run(mut self, mut stops: watch::Receiver<bool>) {
        loop {
            // Few calls while nothing happens, because each takes as long as a tenth of a simulated second.
            let most = if self.supervisors.network.is_calm() { self.pause.max(PAUSE_IF_CALM) } else { self.pause };
            let pause = Duration::from_millis(self.random.u64(1..=most));
            if timeout(pause, stops.wait_for(|stop| *stop)).await.is_ok() {
                return;
            }
            match self.random.u8(..) {
                0..120 => self.write().await,
                120..160 if self.records.has_sidecars() => self.read().await,
                120..160 => self.write_itself().await,
                160..200 => self.read().await,
                200.. => self.look_up().await,
            }
        }
    }

    async fn write(&mut self) {
        let number = self.random.usize(..self.repositories.len());
        let (path, repository) = self.repositories[number].clone();
        let entry = self.records.sent(repository.0);
        let upload = (self.random.u8(..) < 64).then(|| Upload::random(entry, &mut self.random));
        // The first attempt that may have been applied, with its time. Sidecars know a retry by that.
        let mut unknown: Option<(String, Instant)> = None;
        for attempt in 1.. {
            let router = self.random.usize(..self.channels.len());
            let (id, sent) = unknown.clone().unwrap_or_else(|| (format!("{entry}.{attempt}"), Instant::now()));
            let (channel, name) = (self.channels[router].clone(), (&*id, unknown.is_some().then(|| sent.elapsed())));
            let result = match upload {
                Some(upload) => self.upload(channel, &path, upload, name).await,
                None => put(channel, &path, entry, name, PATIENCE).await,
            };
            let ending = ending(&result);
            if ending == Ending::Refused && unknown.is_none() {
                self.records.attempt_refused(&id);
            } else if self.records.has_sidecars() {
                unknown = Some((id, sent));
            }
            self.records.say(format_args!(
                "c{} writes {entry}{} to {path} by s{}: {}",
                self.number,
                upload.map(|upload| format!(" as {upload:?}")).unwrap_or_default(),
                router + 1,
                result
                    .err()
                    .map_or_else(|| "ok".to_owned(), |status| format!("{:?}, {}", status.code(), status.message()))
            ));
            if ending == Ending::Acknowledged {
                self.last = Some((number, router, entry));
            }
            // A write of unknown outcome may be applied later, too, so a refusal of its repetition says nothing.
            if ending == Ending::Acknowledged || attempt > 2 || !self.records.repeats() {
                let is_known = attempt == 1 || ending == Ending::Acknowledged;
                self.records.ended(entry, if is_known { ending } else { Ending::Unknown }, self.majority);
                return;
            }
        }
    }

    /// Sends its parts with pauses, and sometimes gives up meanwhile.
    async fn upload(&mut self, router: Channel, path: &str, upload: Upload, name: Name<'_>) -> Result<(), Status> {
        let pause = Duration::from_millis(if self.random.bool() { 0 } else { self.random.u64(..200) });
        let patience = if self.random.u8(..) < 32 { pause * 2 } else { PATIENCE + Duration::from_secs(1) };
        let sending = send_upload(router, path, upload, name, pause);
        timeout(patience, sending).await.unwrap_or_else(|_| Err(Status::cancelled("it gives up")))
    }

    /// Writes as an application with a supervisor of its own: looks up the primary, calls it, and acknowledges the write.
    async fn write_itself(&mut self) {
        let (path, repository) = self.repositories[self.random.usize(..self.repositories.len())].clone();
        let number = self.random.usize(..self.channels.len()) + 1;
        let Some(Running { supervisor, .. }) = self.supervisors.get(number) else { return };
        let Ok(primary) = supervisor.primary(&Target::Id(repository)).await else { return };
        let nodes = supervisor.nodes();
        let Some(node) = nodes.iter().find(|node| *node.storage() == primary.storage) else { return };
        let copies = if self.records.allows_single_copies() && self.random.bool() { 1 } else { self.majority };
        let entry = self.records.sent(repository.0);
        let mut call = request(Blob { key: entry.to_string(), data: Vec::new() }, &path, PATIENCE);
        let address = |node: &str| node.trim_start_matches("tcp://").to_owned();
        let others = nodes.iter().filter(|other| other.storage() != node.storage());
        let others: Vec<_> =
            others.map(|node| format!("{}={}", node.storage(), address(&node.address().to_string()))).collect();
        let mut texts = vec![
            ("quorate-replicas", others.join(",")),
            ("quorate-copies", copies.to_string()),
            ("quorate-primary-address", address(&node.address().to_string())),
        ];
        texts.extend(supervisor.epoch_log(&primary).map(|log| (PRIMARY_LOG_KEY, log.to_string())));
        for (key, text) in texts {
            if let Ok(text) = text.parse() {
                call.metadata_mut().insert(key, text);
            }
        }
        // An application may let its calls go on after the node was voted down.
        let connection = if self.random.bool() { node.connection() } else { node.connection().surviving() };
        let written = async {
            attach(&primary, call.metadata_mut()).map_err(|error| error.to_string())?;
            let answer = timeout(PATIENCE, BlobsClient::new(connection).put(call)).await;
            let answer = answer.map_err(|error| error.to_string())?.map_err(|status| status.message().to_owned())?;
            let applied =
                answer.metadata().get("quorate-applied").and_then(|applied| applied.to_str().ok()).unwrap_or_default();
            let applied: BTreeSet<Storage> = applied.split(',').flat_map(str::parse).collect();
            if applied.len() < copies {
                return Err("too few nodes applied it".to_owned());
            }
            let later = self.epochs(repository, 1).await.pop().filter(|latest| Some(*latest) > primary.epoch);
            let mut acknowledged = supervisor.acknowledge(&primary, &applied).await;
            if acknowledged.is_err() || self.random.bool() {
                // Does no harm.
                acknowledged = supervisor.acknowledge(&primary, &applied).await.or(acknowledged);
            }
            // A standby may have taken over meanwhile that lacks the later epoch.
            if let Some(later) = later
                && acknowledged.is_ok()
                && self.epochs(repository, 100).await.contains(&later)
            {
                self.records
                    .broken(format_args!("write {entry} was acknowledged although epoch {later} had replaced its own"));
            }
            acknowledged.map_err(|error| error.to_string())
        };
        let result = written.await;
        let ending = if result.is_ok() { Ending::Acknowledged } else { Ending::Unknown };
        self.records.say(format_args!("c{} writes {entry} to {path} itself, with s{number}: {result:?}", self.number));
        self.records.ended(entry, ending, copies);
    }

    /// The latest epochs of a repository, straight from the database.
    async fn epochs(&self, repository: RepositoryId, limit: u32) -> Vec<Epoch> {
        let history = self.supervisors.database.primary_history(repository, limit).await.unwrap_or_default();
        history.into_iter().map(|change| change.epoch).collect()
    }

    async fn read(&mut self) {
        let any = (self.random.usize(..self.repositories.len()), self.random.usize(..self.channels.len()));
        // Often what was just written, by the same router.
        let (number, router) =
            self.last.filter(|_| self.random.bool()).map_or(any, |(number, router, _)| (number, router));
        let (path, repository) = self.repositories[number].clone();
        let sent = Instant::now();
        let (of_primary, shown) = (self.random.bool(), self.records.shown(repository.0));
        let from = of_primary.then_some("primary");
        let Ok(log) = list(self.channels[router].clone(), &path, from).await else { return };
        self.records.count("reads");
        if self.records.has_sidecars() {
            return self.records.read(repository.0, &log, sent, shown);
        }
        if self.records.allows_old_read(sent) {
            return;
        }
        let age = if of_primary { Duration::ZERO } else { READ_AGE_MAX };
        if let Some(entry) = sent.checked_sub(age).and_then(|before| self.records.missing(repository.0, &log, before)) {
            self.records.broken(format_args!("a read by s{} lacks the old write {entry} to {path}", router + 1));
        }
        let own =
            self.last.filter(|(repository, by, entry)| (*repository, *by) == (number, router) && !log.contains(entry));
        if let Some((_, _, entry)) = own {
            self.records.broken(format_args!(
                "c{} reads by s{}, and lacks its own write {entry} to {path}",
                self.number,
                router + 1
            ));
        }
    }

    async fn look_up(&mut self) {
        let (_, repository) = self.repositories[self.random.usize(..self.repositories.len())].clone();
        let number = self.random.usize(..self.channels.len()) + 1;
        look_up(&self.supervisors, number, repository).await;
    }
}

/// Asks a supervisor in its own process, and checks the age of the answer.
pub(crate) async fn look_up(supervisors: &Supervisors, number: usize, repository: RepositoryId) {
    let Some(running) = supervisors.get(number) else { return };
    let Ok(answer) = running.supervisor.lookup(&Target::Id(repository), Freshness::Cached).await else { return };
    let Some(epoch) = answer.primary.epoch else { return };
    if answer.source == Source::Behind {
        return;
    }
    supervisors.records.primary(repository.0, epoch, answer.primary.storage.as_str(), false);
    let feed = &running.supervisor.config().feed;
    let oldest = match answer.source {
        Source::Fresh | Source::Behind => Duration::ZERO,
        Source::Memory => feed.ttl,
        Source::Failsafe => feed.failsafe_ttl,
    };
    if answer.age > oldest {
        supervisors.records.broken(format_args!("s{number} gives an answer of {:?} ago from memory", answer.age));
    }
    let Ok(history) = supervisors.database.primary_history(repository, 100).await else { return };
    // Latest first.
    let known = history.iter().position(|change| change.epoch == epoch);
    let replaced = known.and_then(|known| history.get(known.checked_sub(1)?));
    if let Some(replaced) = replaced
        && answer.source != Source::Fresh
        && replaced.age.0
            > i64::try_from((answer.age + supervisors.records.clock_steps()).as_micros()).unwrap_or(i64::MAX) + 5_000
    {
        supervisors.records.broken(format_args!(
                "s{number} says that it checked {:?} ago, and gives the primary of epoch {epoch} for repository {repository}; that of \
                 {} was elected {} µs ago",
                answer.age, replaced.epoch, replaced.age.0
            ));
    }
}

fn request<M>(message: M, path: &str, limit: Duration) -> Request<M> {
    let mut request = Request::new(message);
    request.set_timeout(limit);
    if let Ok(path) = path.parse() {
        request.metadata_mut().insert("quorate-path", path);
    }
    request
}

/// The request id of an attempt, and the age of the first one under that id.
type Name<'a> = (&'a str, Option<Duration>);

fn named<M>(mut request: Request<M>, (id, age): Name<'_>) -> Request<M> {
    if let Some(age) = age {
        request.metadata_mut().insert("quorate-request-age", u64::try_from(age.as_millis()).unwrap_or(u64::MAX).into());
    }
    if let Ok(id) = id.parse() {
        request.metadata_mut().insert("quorate-request-id", id);
    }
    request
}

pub(crate) async fn put(
    router: Channel,
    path: &str,
    entry: Entry,
    name: Name<'_>,
    limit: Duration,
) -> Result<(), Status> {
    let call = named(request(Blob { key: entry.to_string(), data: Vec::new() }, path, limit), name);
    let answer = timeout(limit + Duration::from_secs(1), BlobsClient::new(router).put(call)).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("the router does not answer"))).map(drop)
}

/// Sends each part after this pause.
pub(crate) async fn send_upload(
    router: Channel,
    path: &str,
    upload: Upload,
    name: Name<'_>,
    pause: Duration,
) -> Result<(), Status> {
    let mut call = named(request(upload.stream(pause), path, PATIENCE), name);
    upload.describe(call.metadata_mut());
    upload::send(router, call).await
}

pub(crate) async fn list(router: Channel, path: &str, from: Option<&'static str>) -> Result<Vec<Entry>, Status> {
    let mut call = request(ListRequest {}, path, PATIENCE);
    if let Some(from) = from {
        call.metadata_mut().insert("quorate-read", tonic::metadata::MetadataValue::from_static(from));
    }
    let all = async { read(BlobsClient::new(router).list(call).await?).await };
    timeout(PATIENCE, all).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
}

pub(crate) fn ending(result: &Result<(), Status>) -> Ending {
    let Err(status) = result else { return Ending::Acknowledged };
    let reason = status.get_details_error_info().map(|info| info.reason).unwrap_or_default();
    if matches!(&*reason, "NO_NODE" | "TOO_MANY_WAIT") || never_arrived(status) {
        Ending::Refused
    } else {
        Ending::Unknown
    }
}
