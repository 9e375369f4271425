//! A repository has a task only while something happens to it. An idle one keeps a few words if it is primary here, and else nothing.

use super::mailbox::Mailbox;
use crate::protocol::{Input, Members, Round, Suspended};
use quorate::rules::{
    ids::Storage,
    inspection::{SlowWork, Stall},
    time::Timestamp,
};
use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

#[derive(Default)]
pub(crate) struct Repositories(Mutex<Table>);

#[derive(Default)]
struct Table {
    active: HashMap<Arc<str>, Mailbox>,
    idle: HashMap<Arc<str>, (Arc<Members>, Round)>,
    /// Each set of members once.
    members: HashSet<Arc<Members>>,
}

impl Repositories {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `start` if the repository has no task.
    pub(super) fn mailbox(&self, path: &str, start: impl FnOnce(Arc<str>, Option<Suspended>) -> Mailbox) -> Mailbox {
        let mut table = self.table();
        if let Some(mailbox) = table.active.get(path) {
            return mailbox.clone();
        }
        let suspended =
            table.idle.remove(path).map(|(members, round)| Suspended { members: Members::clone(&members), round });
        let path = Arc::<str>::from(path);
        let mailbox = start(Arc::clone(&path), suspended);
        table.active.insert(path, mailbox.clone());
        mailbox
    }

    /// Takes a task out of the table if `may_end`, which is asked while no one can get its mailbox.
    pub(crate) fn retire(&self, path: &Arc<str>, suspended: Option<Suspended>, may_end: impl FnOnce() -> bool) -> bool {
        let mut table = self.table();
        if !may_end() {
            return false;
        }
        table.active.remove(path);
        if table.active.capacity() > 4 * table.active.len().max(64) {
            table.active.shrink_to_fit();
        }
        if let Some(Suspended { members, round }) = suspended {
            let members = table.members.get(&members).cloned().unwrap_or_else(|| Arc::new(members));
            table.members.insert(Arc::clone(&members));
            table.idle.insert(Arc::clone(path), (members, round));
        }
        true
    }

    /// Tells this repository, or all that have a task.
    pub(crate) fn disconnected(&self, path: Option<&str>, peer: &Storage) {
        let (table, tell) = (self.table(), |mailbox: &Mailbox| mailbox.input(Input::Disconnected(peer.clone())));
        match path {
            Some(path) => table.active.get(path).into_iter().for_each(tell),
            None => table.active.values().for_each(tell),
        }
    }

    /// The repositories that have a task.
    pub(crate) fn mailboxes(&self) -> Vec<Mailbox> {
        self.table().active.values().cloned().collect()
    }

    pub(crate) fn stalls(&self, now: Timestamp, node: &Storage) -> Vec<Stall> {
        let mut stalls =
            self.table().active.iter().filter_map(|(path, mailbox)| mailbox.progress.stall(now, path, node)).collect();
        Stall::keep_oldest(&mut stalls);
        stalls
    }

    pub(crate) fn slow_work(&self) -> Vec<SlowWork> {
        let mut all: Vec<_> =
            self.table().active.iter().filter_map(|(path, mailbox)| mailbox.progress.slow_work(path)).collect();
        all.sort_by(|one, other| other.age.cmp(&one.age).then_with(|| one.path.cmp(&other.path)));
        all.truncate(SlowWork::LISTED_MAX);
        all
    }

    pub(crate) fn forget_idle(&self) {
        self.table().idle = HashMap::new();
    }

    pub(crate) fn active(&self) -> usize {
        self.table().active.len()
    }
}
