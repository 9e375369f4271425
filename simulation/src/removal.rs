//! A repository of sidecars that is removed and created again while other things go wrong.

use crate::{
    client::{list, put},
    faults::World,
    history::SERVES_WITHIN,
    node::{lock, node_id, virtual_storage},
    records::Ending,
};
use futures_util::{FutureExt as _, future::join_all};
use quorate::{
    Supervisor,
    rules::{
        election::{ElectionFacts, Fence, Target},
        ids::{RelativePath, RepositoryId},
    },
    store::{ElectionStore as _, NewRepository},
};
use std::{io, panic::AssertUnwindSafe, sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

const PATH: &str = "later";
/// How long a call may take.
const PATIENCE: Duration = Duration::from_secs(1);
/// Time after the last call in which all replicas apply the whole log, if there is no fault.
const IDLE_AFTER: Duration = Duration::from_millis(300);

/// When a repository is removed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Moment {
    Idle,
    DuringWrite,
}

/// One repository at a path. Its service keeps the data of the one before, so only its own writes count.
#[derive(Clone, Copy)]
pub(crate) struct Life {
    /// Its name in the records, because a restored database gives ids out again.
    key: i64,
    /// The number of members that it has at least. Its other hosts may be learners.
    members: usize,
}

impl Life {
    /// The next repository at its path. It begins on the reachable nodes with the latest data, which may be a single one.
    pub(crate) fn end(&mut self) {
        self.key -= 1;
        self.members = 1;
    }
}

fn path(text: &str) -> RelativePath {
    RelativePath::new(text).expect("a path")
}

/// A panic that was meant for an actor may hit the operator's command.
async fn succeeds<T, E>(command: impl Future<Output = Result<T, E>>) -> bool {
    matches!(AssertUnwindSafe(command).catch_unwind().await, Ok(Ok(_)))
}

impl World {
    /// Creates a repository, uses it, tries to rename it, removes it during a write, and creates it again. Before the first fault it
    /// also removes it while it is idle. Gives up where a command fails.
    pub(crate) async fn remove_and_create(&self) {
        let life = Life { key: -1, members: self.count.1 };
        *lock(&self.life) = Some(life);
        if self.create().await.is_none() || !self.call_all(life).await.contains(&true) {
            return;
        }
        if !self.is_disturbed.load(Ordering::Relaxed) {
            sleep(IDLE_AFTER).await;
            self.replace(Moment::Idle).await;
        }
        self.replace(Moment::DuringWrite).await;
    }

    /// Removes the repository, and creates the next one on its data.
    async fn replace(&self, moment: Moment) {
        let Some(mut life) = *lock(&self.life) else { return };
        let Some((at, facts)) = self.operator().zip(self.facts().await) else { return };
        let fence = facts.epoch.zip(facts.primary).map(|(epoch, primary)| Fence { epoch, primary });
        if succeeds(at.repository_rename(facts.repository, fence.as_ref(), &path("renamed"))).await {
            self.records.broken(format_args!("{PATH} was renamed, and its service does not know that"));
        }

        *lock(&self.life) = None;
        let removal = succeeds(at.repository_delete(facts.repository, fence.as_ref()));
        let is_removed = match moment {
            Moment::Idle => removal.await,
            Moment::DuringWrite => tokio::join!(removal, self.write(&self.routers[0], life)).0,
        };
        self.say(format!("{PATH} is removed: {is_removed}"));
        if !is_removed {
            return;
        }
        life.end();
        if join_all(self.routers.iter().map(|router| self.write(router, life))).await.contains(&true) {
            self.records.broken(format_args!("a write to {PATH} was acknowledged after its removal"));
        }
        life.end();
        self.create_again(life, moment).await;
    }

    async fn create_again(&self, mut life: Life, removed: Moment) {
        *lock(&self.life) = Some(life);
        let Some(created) = self.create().await else { return };
        self.records.count("recreated repositories");

        // Without a fault or an interrupted write, every node responds and has the latest data.
        if removed == Moment::Idle && !self.is_disturbed.load(Ordering::Relaxed) {
            life.members = self.count.1;
            self.records.count("undisturbed recreations");
        }
        let recorded = created.replicas.len();
        self.say(format!("{PATH} begins on {recorded} of {} nodes", self.count.1));
        if recorded < life.members {
            self.records.broken(format_args!("{PATH} begins without a node that has its latest data"));
        }

        // The database can promise a larger quorum than the simulation expects, but never excuses a smaller one.
        life.members = life.members.max(recorded);
        *lock(&self.life) = Some(life);
        self.call_all(life).await;
    }

    /// However the repository began, its primary acknowledges no write alone once all replicas have caught up. Leaves the others dead.
    pub(crate) async fn check_quorum_of_life(&self) -> io::Result<()> {
        let Some(life) = *lock(&self.life) else { return Ok(()) };
        let Some(primary) = self.facts().await.and_then(|facts| facts.primary) else { return Ok(()) };
        self.say(format!("all nodes but {primary} die"));
        for node in (1..=self.count.1).filter(|node| node_id(*node).storage != primary) {
            self.stop_node(node)?;
        }
        self.records.count("writes to a lone primary");
        self.write(&self.routers[0], Life { members: self.count.1, ..life }).await;
        Ok(())
    }

    /// After the last fault it serves, and has all its writes.
    pub(crate) async fn check_life(&self) {
        let (Some(life), began) = (*lock(&self.life), Instant::now()) else { return };
        while self.create().await.is_none() || self.call_all(life).await.contains(&false) {
            if began.elapsed() > SERVES_WITHIN {
                return self.records.broken(format_args!("{PATH} does not serve {SERVES_WITHIN:?} after all faults"));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    pub(crate) async fn later_repository(&self) -> Option<(String, RepositoryId)> {
        Some((PATH.to_owned(), self.facts().await?.repository))
    }

    pub(crate) fn operator(&self) -> Option<Supervisor> {
        self.supervisors.all().into_iter().next().map(|(_, running)| running.supervisor)
    }

    async fn facts(&self) -> Option<ElectionFacts> {
        Some(self.database.election_facts(&Target::Path(virtual_storage(), path(PATH))).await.ok()??.facts)
    }

    /// Unless it exists.
    async fn create(&self) -> Option<ElectionFacts> {
        if self.facts().await.is_none() {
            let storages = (1..=self.count.1).map(|number| node_id(number).storage).collect();
            let new = NewRepository::new(virtual_storage(), path(PATH), storages);
            let created = succeeds(self.operator()?.repository_create(&new)).await;
            self.say(format!("{PATH} is created: {created}"));
        }
        self.facts().await
    }

    /// Writes and reads by each router, so that each has a route. Returns where both succeeded.
    async fn call_all(&self, life: Life) -> Vec<bool> {
        let call = async |router| self.write(router, life).await && self.read(router, life).await;
        join_all(self.routers.iter().map(call)).await
    }

    async fn write(&self, router: &Channel, life: Life) -> bool {
        let entry = self.records.sent(life.key);
        let written = put(router.clone(), PATH, entry, (&format!("life {entry}"), None), PATIENCE).await;
        self.say(format!("write {entry} to {PATH}: {:?}", written.as_ref().map_err(tonic::Status::message)));
        let ending = if written.is_ok() { Ending::Acknowledged } else { Ending::Unknown };
        self.records.ended(entry, ending, life.members / 2 + 1);
        written.is_ok()
    }

    async fn read(&self, router: &Channel, life: Life) -> bool {
        let (sent, shown) = (Instant::now(), self.records.shown(life.key));
        let read = timeout(PATIENCE, list(router.clone(), PATH, None)).await;
        let Ok(Ok(log)) = read else { return false };
        self.records.read(life.key, &self.records.only_of(life.key, log), sent, shown);
        true
    }
}
