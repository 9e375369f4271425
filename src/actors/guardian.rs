//! Rebuilds actors that died.
//!
//! A panic ends an actix actor even under `actix::Supervisor`, which restarts only actors that stopped themselves, and
//! with their old state. The guardian watches each actor's `JoinHandle`, builds a new actor from its spec, counts the
//! restart and pauses longer each time.

use crate::rules::backoff::Backoff;
use crate::{
    messages::control::{GetRestarts, StopAll},
    telemetry::{self, Meter},
};
use actix::prelude::*;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{task::JoinHandle, time::Instant};

/// Pauses before an actor is rebuilt.
const REBUILD: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(10));
/// After running this long, an actor is rebuilt with the first pause again.
const RESET_AFTER: Duration = Duration::from_secs(60);

/// How to build one actor.
pub struct ChildSpec {
    name: String,
    key: ChildKey,
    start: Box<dyn FnMut() -> JoinHandle<()> + Send>,
}

debug_fields!(ChildSpec { name });

/// Identifies one child, whatever its name.
#[derive(Debug, Clone)]
pub struct ChildKey(Arc<()>);

impl PartialEq for ChildKey {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// To the guardian: start and end actors. Bound: one per change of the nodes.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Change {
    /// Actors to start.
    pub add: Vec<ChildSpec>,
    /// Actors to end for good.
    pub remove: Vec<ChildKey>,
}

impl Change {
    /// For senders that cannot wait. Changes arrive in their order.
    pub(crate) fn send_to(self, guardian: &Recipient<Change>) {
        if !self.add.is_empty() || !self.remove.is_empty() {
            #[expect(clippy::disallowed_methods, reason = "nothing would make up for a lost one")]
            guardian.do_send(self);
        }
    }
}

impl ChildSpec {
    /// An actor with this name. `build` creates it, also after a failure; `publish` receives its new address each time.
    pub fn new<A>(
        name: impl Into<String>,
        mut build: impl FnMut() -> A + Send + 'static,
        publish: impl Fn(&Addr<A>) + Send + 'static,
    ) -> Self
    where
        A: Actor<Context = Context<A>>,
    {
        let start = move || {
            let context = Context::new();
            publish(&context.address());
            tokio::task::spawn_local(context.into_future(build()))
        };
        Self { name: name.into(), key: ChildKey(Arc::new(())), start: Box::new(start) }
    }

    /// The key for ending this actor.
    #[must_use]
    pub fn key(&self) -> ChildKey {
        self.key.clone()
    }
}

struct Child {
    spec: ChildSpec,
    task: Option<tokio::task::AbortHandle>,
    started: Instant,
    rebuild: Backoff,
    restarts: u64,
}

/// The actor that rebuilds the others.
pub struct Guardian {
    /// By a number that is never reused, because the end of a removed child may still be reported.
    children: BTreeMap<u64, Child>,
    next: u64,
    stopping: bool,
    meter: Meter,
}

impl Guardian {
    /// A guardian that starts these actors in this order.
    #[must_use]
    pub fn new(specs: Vec<ChildSpec>) -> Self {
        let mut guardian = Self { children: BTreeMap::new(), next: 0, stopping: false, meter: Meter::default() };
        for spec in specs {
            guardian.insert_child(spec);
        }
        guardian
    }

    /// Counts restarts in this meter.
    #[must_use]
    pub fn metered(mut self, meter: Meter) -> Self {
        self.meter = meter;
        self
    }

    fn insert_child(&mut self, spec: ChildSpec) -> u64 {
        let number = self.next;
        self.next = number.saturating_add(1);
        let child = Child { spec, task: None, started: Instant::now(), rebuild: REBUILD, restarts: 0 };
        self.children.insert(number, child);
        number
    }

    fn start(&mut self, number: u64, ctx: &mut Context<Self>) {
        let Some(child) = self.children.get_mut(&number).filter(|_| !self.stopping) else { return };
        let task = (child.spec.start)();
        child.task = Some(task.abort_handle());
        child.started = Instant::now();
        ctx.spawn(task.into_actor(self).map(move |end, this: &mut Self, ctx| {
            this.ended(number, end.is_err_and(|error| error.is_panic()), ctx);
        }));
    }

    fn ended(&mut self, number: u64, panicked: bool, ctx: &mut Context<Self>) {
        let Some(child) = self.children.get_mut(&number).filter(|_| !self.stopping) else { return };
        if child.started.elapsed() >= RESET_AFTER {
            child.rebuild.reset();
        }
        let pause = child.rebuild.pause();
        child.restarts = child.restarts.saturating_add(1);
        self.meter.actor_restarted(&child.spec.name);
        telemetry::actor_died(&child.spec.name, panicked, child.restarts, pause);
        ctx.run_later(pause, move |this, ctx| this.start(number, ctx));
    }
}

impl Child {
    fn end(&self) {
        self.task.iter().for_each(tokio::task::AbortHandle::abort);
    }
}

impl Actor for Guardian {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Context<Self>) {
        let numbers: Vec<u64> = self.children.keys().copied().collect();
        numbers.into_iter().for_each(|number| self.start(number, ctx));
    }
}

impl Drop for Guardian {
    /// Ends all children, so that none runs unwatched.
    fn drop(&mut self) {
        self.children.values().for_each(Child::end);
    }
}

impl Handler<StopAll> for Guardian {
    type Result = ();
    fn handle(&mut self, _: StopAll, ctx: &mut Context<Self>) {
        self.stopping = true;
        ctx.stop();
    }
}

impl Handler<Change> for Guardian {
    type Result = ();
    fn handle(&mut self, change: Change, ctx: &mut Context<Self>) {
        let removed: BTreeSet<*const ()> = change.remove.iter().map(|key| Arc::as_ptr(&key.0)).collect();
        self.children.retain(|_, child| {
            let stays = !removed.contains(&Arc::as_ptr(&child.spec.key.0));
            if !stays {
                child.end();
            }
            stays
        });
        for spec in change.add {
            let number = self.insert_child(spec);
            self.start(number, ctx);
        }
    }
}

impl Handler<GetRestarts> for Guardian {
    type Result = MessageResult<GetRestarts>;
    fn handle(&mut self, _: GetRestarts, _: &mut Context<Self>) -> Self::Result {
        let mut restarts = BTreeMap::<String, u64>::new();
        for child in self.children.values() {
            *restarts.entry(child.spec.name.clone()).or_default() += child.restarts;
        }
        MessageResult(restarts)
    }
}

impl std::fmt::Debug for Guardian {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names: Vec<&str> = self.children.values().map(|child| child.spec.name.as_str()).collect();
        f.debug_struct("Guardian").field("children", &names).finish_non_exhaustive()
    }
}
