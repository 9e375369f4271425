//! The task of one repository: feeds events to its [`Replica`], and carries out the effects. It decides nothing.
//!
//! | file | job |
//! |---|---|
//! | `parts` | what all tasks use, and how calls reach them |
//! | `repositories`, `mailbox` | which repositories have a task, what idle ones keep, and the events of a task |
//! | `metadata`, `error` | how much metadata may wait; why a call ends without a response |
//! | `replacing` | a task's imports and deletions, and the copies that precede them |
//! | `checks`, `catch_up`, `alarm` | a task's checks of the service, its watch over a copier's order, and its timer |

mod alarm;
mod catch_up;
mod checks;
pub(crate) mod error;
pub(crate) mod mailbox;
pub(crate) mod metadata;
pub(crate) mod parts;
mod replacing;
pub(crate) mod repositories;

use crate::{
    log::{Log, Trim},
    payload::{Payload, ServiceVersion, VERIFY, purpose},
    peers::{
        link::{Link, Outgoing},
        wire::MessageHead,
    },
    protocol::{
        self, Action, Call, CallId, Context, Durable, Effect, Entry, Input, Lag, Message, Purpose, Replica, Request,
        RequestKind, Route, Standing, Suspended,
    },
    reports::{findings::Kind, progress::Activity},
    runtime::random,
    service::{execution::Job, sampling::SLOW_FACTOR},
    snapshot::Export,
};
use error::Error;
use futures_util::FutureExt as _;
use mailbox::{Event, Mailbox, Notice};
use parts::Parts;
use quorate::rules::{ids::Storage, load::Resource, sidecar::Condition, time::Timestamp};
use replacing::Snapshot;
use std::{collections::HashMap, io, ops::Range, panic::AssertUnwindSafe, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::Instant,
};

/// How long an idle repository keeps its task.
const LINGER: Duration = Duration::from_millis(500);
/// The pause between two updates of the lag that operators see.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// A repository that sends a larger message gets a stream of its own, so that it delays no other.
const SHARED_BYTES_MAX: u64 = 256 * 1_024;
const IN_DOUBT: &str = "the primary's data is in doubt, and it waits for in-sync replicas that could take over";
const ISOLATED: &str = "too few replicas respond to the primary";

struct Driver {
    parts: Arc<Parts>,
    path: Arc<str>,
    mailbox: Mailbox,
    log: Log,
    /// As last stored.
    durable: Durable,
    /// Whether operators may have been told that it serves no call, also by an earlier task.
    is_blocked: bool,
    is_in_doubt: bool,
    /// That of the last write.
    route: Option<Route>,
    /// They wait until the replica is at rest.
    resting: Vec<oneshot::Sender<()>>,
    callers: HashMap<CallId, mpsc::UnboundedSender<Result<Notice, Error>>>,
    snapshots: HashMap<u64, Snapshot>,
    /// The version of the service that has exported the latest snapshot to be imported.
    snapshot_version: ServiceVersion,
    catch_up: catch_up::CatchUp,
    /// With whether they are throttled.
    own_links: HashMap<(Storage, bool), Link>,
    /// What the service is doing.
    work: JoinSet<protocol::Event<Payload>>,
    /// The same for reports. Imports are followed by `catch_up`.
    in_service: Option<Activity>,
    fetches: JoinSet<()>,
}

async fn run(
    parts: Arc<Parts>,
    path: Arc<str>,
    suspended: Option<Suspended>,
    mailbox: Mailbox,
    mut events: mpsc::UnboundedReceiver<Box<Event>>,
) {
    let mut driver = Driver {
        log: Log::new(Arc::clone(&parts.logs), Arc::clone(&path), parts.options.service_life),
        parts,
        path,
        mailbox,
        durable: Durable::default(),
        is_blocked: true,
        is_in_doubt: false,
        route: None,
        resting: Vec::new(),
        callers: HashMap::new(),
        snapshots: HashMap::new(),
        snapshot_version: ServiceVersion::default(),
        catch_up: catch_up::CatchUp::default(),
        own_links: HashMap::new(),
        work: JoinSet::new(),
        in_service: None,
        fetches: JoinSet::new(),
    };
    let served = AssertUnwindSafe(driver.serve(suspended, &mut events)).catch_unwind().await;
    let Err(error) = served.unwrap_or_else(|_| Err(io::Error::other("its task has panicked"))) else { return };
    if !crate::log::is_closed(&error) {
        tracing::error!(%error, path = &*driver.path, "the log of a repository has failed");
    }
    let error = Arc::new(error);
    let fail = |caller: mpsc::UnboundedSender<_>| _ = caller.send(Err(Error::Log(Arc::clone(&error))));
    driver.callers.drain().for_each(|(_, caller)| fail(caller));
    // Until the task has left the table, and its last mailbox is gone, calls can arrive.
    let refuse = async {
        while let Some(event) = events.recv().await {
            if let Event::Call(.., caller) = *event {
                fail(caller);
            }
        }
    };
    let retire = async move {
        // The next task must not call the service beside this one.
        while driver.work.join_next().await.is_some() {}
        driver.parts.repositories.retire(&driver.path, None, || true);
        drop(driver);
    };
    tokio::join!(refuse, retire);
}

impl Driver {
    async fn serve(
        &mut self,
        suspended: Option<Suspended>,
        events: &mut mpsc::UnboundedReceiver<Box<Event>>,
    ) -> io::Result<()> {
        let stored = self.log.load().await?;
        self.durable = stored.durable.clone();
        let context = Context {
            extent: self.log.head.extent,
            confirmed: self.log.head.confirmed,
            provenance: self.log.head.provenance.as_deref().cloned(),
            last_write: self.log.head.last_write,
            acknowledged: self.log.head.acknowledged,
            is_built_in: self.parts.service.snapshots.built_in().is_some(),
            has_lost_log: self.parts.logs.store.has_lost_log(),
            purpose,
        };
        let mut replica = Replica::new(self.parts.name.clone(), stored, context, random(), suspended);
        let (mut wake, mut reported): (Option<Timestamp>, _) = (None, self.parts.now());
        let mut alarm = alarm::Alarm::new();
        loop {
            if replica.is_at_rest() {
                self.resting.clear();
            }
            let now = self.parts.now();
            self.mailbox.progress.end_step(now, replica.wait(now));
            self.mailbox.progress.set_activity(self.activity());
            let next = tokio::select! {
                biased;
                Some(done) = self.work.join_next() => {
                    self.in_service = None;
                    Some(Event::Done(done?))
                }
                Some(event) = events.recv() => Some(*event),
                () = alarm.until(self.parts.logs.clock.instant(wake.unwrap_or(now.after(LINGER)))) => None,
            };
            replica.set_continuity(self.parts.epochs.continuity().unwrap_or(self.parts.instance));
            let input = match next {
                Some(Event::Describe(repository, told)) => {
                    wake = self.check_service(&mut replica).await?.or(wake);
                    self.describe(&replica, repository, told);
                    None
                }
                Some(event) => self.accept(event, &replica),
                None if wake.is_some() => Some((Input::Timer.into(), None)),
                None => {
                    self.report(replica.lags()).await?;
                    // The table and this task have one sender each.
                    let may_end = || replica.is_idle() && events.is_empty() && events.sender_strong_count() == 2;
                    if self.parts.repositories.retire(&self.path, replica.suspend(), may_end) {
                        return Ok(());
                    }
                    None
                }
            };
            let began = self.parts.now();
            self.mailbox.progress.begin_step(began);
            // Fails after damage: what the replica has in memory must confirm nothing any more.
            self.parts.logs.store.lease()?;
            let Some((input, told)) = input else { continue };
            self.check_service(&mut replica).await?;
            self.observe_catch_up(&input, replica.state());
            replica.set_patience(self.parts.lateness().patience(began));
            wake = self.step(&mut replica, input).await?;
            self.watch_catch_up(&replica);
            self.report_doubt(replica.state());
            self.log.end_step();
            told.into_iter().for_each(|told| _ = told.send(()));
            if began.since(reported) >= REPORT_INTERVAL {
                reported = began;
                self.report(replica.lags()).await?;
            }
        }
    }

    /// Also passes on the results that are known at once. Returns when to wake the replica.
    async fn step(
        &mut self,
        replica: &mut Replica<Payload>,
        mut event: protocol::Event<Payload>,
    ) -> io::Result<Option<Timestamp>> {
        loop {
            let output = replica.step(self.parts.now(), event);
            let mut result = None;
            for action in output.actions {
                match action {
                    Action::Effect(effect) => result = self.carry_out(effect, replica).await?.or(result),
                    Action::SetExtent(extent) => self.log.head.extent = extent,
                    Action::Digest => self.digest(),
                    Action::Inspect => self.inspect(),
                    Action::SetProvenance(provenance) => self.log.head.provenance = Some(provenance),
                    Action::AskSurvivor(ticket, claim) => self.ask_survivor(ticket, claim),
                    Action::Keep(ticket, risk) => self.keep(ticket, risk),
                    Action::ReportLoss(replica, write) => self.report_loss(&replica, write),
                    Action::ReportObstacle(obstacle) => self.report_obstacle(&obstacle),
                    Action::Shed(call) => self.finish(call, Err(Error::Overloaded(Resource::Service))),
                    Action::Time(node, timing) => self.parts.lateness().record(self.parts.now(), node, timing),
                    Action::TimeDatabase(took) => self.parts.lateness().record_delay(self.parts.now(), took),
                    Action::Log(transition) => {
                        self.parts.transitions.log(&self.path, self.durable.fence.as_ref(), &transition)
                    }
                }
            }
            let Some(input) = result else { return Ok(output.wake) };
            event = input.into();
        }
    }

    async fn report(&mut self, lags: Option<Vec<(Storage, Lag)>>) -> io::Result<()> {
        let Some(lags) = lags else { return Ok(()) };
        let mut found = Vec::new();
        for (storage, lag) in lags {
            let index = match lag {
                Lag::At(index) => index,
                Lag::AtMost(index) => index.min(self.parts.findings.lags_at(&self.path, &storage).unwrap_or(index)),
            };
            if let Some(writes) = self.log.head.index().checked_sub(index).filter(|writes| *writes > 0) {
                let bytes = self.log.alone(move |store, _, head| store.bytes_after(head, index)).await?;
                found.push((storage, index, Condition::Lagging { writes, bytes }));
            }
        }
        self.parts.findings.set_lags(&self.path, found);
        Ok(())
    }

    /// The node's epoch log gets its part first, because only a change leads here.
    async fn persist(&mut self, durable: Durable) -> io::Result<()> {
        let is_new = (&durable.fence, durable.recorded) != (&self.durable.fence, self.durable.recorded);
        if let Some(claim) = durable.fence.as_ref().filter(|_| is_new) {
            self.parts.epochs.store(claim, durable.recorded).await?;
        }
        if durable.doubt.is_none() || durable.fence != self.durable.fence {
            self.parts.findings.clear(&self.path, &self.parts.name, Kind::Blocked);
        }
        self.durable = durable;
        self.log.persist(&self.durable).await
    }

    /// The input for an event, with who waits for it.
    fn accept(
        &mut self,
        event: Event,
        replica: &Replica<Payload>,
    ) -> Option<(protocol::Event<Payload>, Option<oneshot::Sender<()>>)> {
        let input = match event {
            Event::Input(Input::Ended(call)) => self.callers.remove(&call).map(|_| Input::Ended(call))?,
            Event::Input(input) => input,
            Event::Done(event) | Event::Message { message: event, .. } => return Some((event, None)),
            Event::SlowDigest(took) => {
                self.log.head.unsampled_until = Some(self.parts.now().0 + took * SLOW_FACTOR);
                return None;
            }
            Event::Call(id, call, caller) => {
                if let Call::Write(_, write) = &call
                    && purpose(&write.request) == Purpose::Write
                    && replica.is_overloaded(self.parts.now(), write.request.deadline.map(|end| end - Instant::now()))
                {
                    _ = caller.send(Err(Error::Overloaded(Resource::Repository)));
                    return None;
                }
                if let Call::Write(route, _) | Call::Read(route) = &call {
                    self.verify_if_due(route);
                }
                if let Call::Write(route, _) = &call
                    && self.route.as_ref() != Some(route)
                {
                    self.route = Some(route.clone());
                }
                self.callers.insert(id, caller);
                Input::Call(id, call)
            }
            Event::Fetched(ticket, fetched) => return Some((self.fetched(ticket, fetched)?, None)),
            Event::Trim(Trim { log, expired, oversize, excess }) => {
                // Only a lack of space may make an import futile.
                let oversize = replica.snapshot_pin(self.parts.now()).map_or(oversize, |pin| oversize.min(pin));
                (log == self.log.head.log).then_some(Input::Trim { expired, excess: excess.max(oversize) })?
            }
            Event::LogDamaged | Event::Describe(..) => return None,
            Event::Awaited(input, told) => return Some((input, Some(told))),
            Event::Rest(resting) => {
                self.resting.push(resting);
                Input::Timer
            }
        };
        Some((input.into(), None))
    }

    fn tell(&mut self, call: CallId, notice: Notice) {
        if let Some(caller) = self.callers.get(&call) {
            let _ = caller.send(Ok(notice));
        }
    }

    fn finish(&mut self, call: CallId, result: Result<Notice, Error>) {
        if let Some(caller) = self.callers.remove(&call) {
            let _ = caller.send(result);
        }
    }

    /// Returns the effect's result if that is known at once.
    async fn carry_out(
        &mut self,
        effect: Effect<Payload>,
        replica: &Replica<Payload>,
    ) -> io::Result<Option<Input<Payload>>> {
        let (parts, path) = (Arc::clone(&self.parts), Arc::clone(&self.path));
        if matches!(effect, Effect::Release(_) | Effect::Respond(..)) && std::mem::take(&mut self.is_blocked) {
            parts.findings.clear(&path, &parts.name, Kind::Blocked);
        }
        match effect {
            Effect::Persist(durable) => self.persist(durable).await?,
            Effect::LogIntent => self.log.set_intent(true).await?,
            Effect::DropIntent => self.log.set_intent(false).await?,
            Effect::LogEntry(entry) => {
                self.sample_if_due(&entry);
                self.note_version(&entry);
                // The standing is that after all entries of this step.
                let standing = replica.standing();
                self.log.head.confirmed = standing.confirmed.min(Some(entry.position));
                self.log.head.acknowledged = standing.testimony.and_then(|own| own.acknowledged);
                if entry
                    .write
                    .as_ref()
                    .is_some_and(|write| write.digest.is_some() && purpose(&write.request) == Purpose::Write)
                {
                    self.log.head.has_position = parts.service.positions.are_stored();
                }
                self.log.append(entry).await?;
            }
            Effect::ResetLog { start, snapshot } => {
                // A snapshot's ticket is random, and has served as the number of the log while its rows were stored.
                let log = snapshot.unwrap_or_else(random);
                self.end_snapshot(log, Some(replica.state()));
                self.log.head.changed = Some(parts.now().0);
                self.log.head.has_data |= snapshot.is_some();
                self.note_data_of(snapshot.map_or(parts.peers.service_versions.own, |_| self.snapshot_version));
                self.log.alone(move |store, path, head| store.reset(path, head, log, start)).await?;
            }
            Effect::TrimLog(start) => self.log.alone(move |store, path, head| store.trim(path, head, start)).await?,
            Effect::FindRequest(id) => return Ok(Some(Input::Found(self.log.find(id).await?))),
            Effect::Execute { request, .. } => {
                let execution =
                    replica.execution().ok_or_else(|| io::Error::other("the protocol executes no entry"))?;
                let is_digest = request.method == VERIFY;
                self.in_service = Some(Activity::in_service(if is_digest { "digest" } else { "write" }));
                if is_digest {
                    // A crash during a digest leaves no doubt.
                    self.log.set_intent(false).await?;
                }
                let last_write = self.log.head.last_write;
                let route = self.route.as_ref().filter(|_| execution.expected.is_none());
                let hosts = route.map(|route| route.hosts.clone()).unwrap_or_default();
                let job = Job {
                    service: Arc::clone(&parts.service),
                    peers: Arc::clone(&parts.peers),
                    path,
                    request,
                    execution,
                    last_write,
                    has_former_peer: self.has_former_peer(),
                    hosts,
                };
                self.work.spawn(job.run());
            }
            Effect::Read(call) | Effect::Release(call) => self.tell(call, Notice::Proceed),
            Effect::Respond(call, response) => self.finish(call, Ok(Notice::Response(response))),
            Effect::Done(call) => self.finish(call, Ok(Notice::Proceed)),
            Effect::Refuse(call, why) => self.finish(call, Err(Error::Refused(why))),
            Effect::Export(call, header) => {
                self.in_service = Some(Activity::in_service("export"));
                let (pause, ended) = oneshot::channel();
                self.work.spawn(ended.map(move |_| Input::ExportFixed(call).into()));
                let responses = parts.logs.store.responses(self.log.head.log)?;
                self.finish(
                    call,
                    Ok(Notice::Export(Box::new(Export { header, survivor: replica.survivor(), responses, pause }))),
                );
            }
            Effect::FetchSnapshot(ticket, claim) => return Ok(self.fetch(ticket, claim, replica.state())),
            Effect::DropSnapshot(ticket) => self.drop_snapshot(ticket).await?,
            Effect::Import(ticket) => return Ok(self.import(ticket)),
            Effect::Remove => self.remove().await?,
            Effect::Diverged(request) => self.report_divergence(&request).await,
            Effect::Outvoted(index) => self.report_outvoted(index).await,
            Effect::Send(to, message) => self.send(to, message, replica.standing(), false).await?,
            Effect::Replay(to, message) => self.send(to, message, replica.standing(), true).await?,
            Effect::Ask(request) => self.ask(request),
        }
        Ok(None)
    }

    fn ask(&mut self, request: Request) {
        let why = match request.kind {
            RequestKind::InSync if self.durable.doubt.is_some() => Some(IN_DOUBT),
            RequestKind::HandOver(_) => Some(IN_DOUBT),
            RequestKind::Isolated if self.durable.doubt.is_none() => Some(ISOLATED),
            _ => None,
        };
        if let Some(why) = why {
            self.parts.findings.block(&self.path, &self.parts.name, request.claim.repository, why);
            self.is_blocked = true;
        }
        // The protocol asks again.
        _ = self.parts.supervisors.try_send((Arc::clone(&self.path), request));
    }

    /// `None`: one of them is unreadable, and the log will be trimmed.
    async fn entries(&mut self, indexes: Range<u64>) -> io::Result<Option<Vec<Entry<Payload>>>> {
        Ok(self.log.entries(indexes).await?.map_err(|trim| self.mailbox.post(Event::Trim(trim))).ok())
    }

    async fn send(
        &mut self,
        to: Storage,
        message: Message<Range<u64>>,
        standing: Standing,
        is_throttled: bool,
    ) -> io::Result<()> {
        let mut indexes = 0..0;
        let message = message.map(|of_message| indexes = of_message);
        let Some(entries) = self.entries(indexes).await? else { return Ok(()) };
        if self.parts.peers.silent.contains(&to) {
            // The message is sent all the same: the node may be back.
            self.mailbox.input(Input::Disconnected(to.clone()));
        }
        let way = (to, is_throttled);
        if entries.iter().map(crate::log::size).sum::<u64>() > SHARED_BYTES_MAX && !self.own_links.contains_key(&way) {
            self.own_links.insert(way.clone(), Link::to(&self.parts.peers, way.0.clone()));
        }
        // Later messages take the same way, or they would overtake the large one.
        let link = self.own_links.get(&way).cloned().unwrap_or_else(|| self.parts.peers.link(way.0, is_throttled));
        let head = MessageHead {
            path: Arc::clone(&self.path),
            message: message.map(|()| entries.len() as u64),
            standing: Some(standing),
        };
        link.send(Outgoing { head, entries, log: self.log.head.log, is_throttled });
        Ok(())
    }
}
