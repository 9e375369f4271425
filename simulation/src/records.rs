//! What has happened in a history, and the promises that it must keep.

use crate::{
    node::{lock, node_id},
    seeded,
};
use quorate::{
    rules::{election::Target, epoch::Epoch, ids::RepositoryId},
    store::{ElectionStore as _, memory::MemoryStore},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    hash::{Hash as _, Hasher as _},
    sync::{Arc, Mutex, MutexGuard, OnceLock},
    time::Duration,
};
use tokio::{sync::watch, time::Instant};
use tracing_subscriber::fmt::{format::Writer, time::FormatTime};

/// The number of a write.
pub(crate) type Entry = u32;

/// Number of acknowledged writes that a primary's log is compared with before each new one.
const COMPARED: usize = 32;

/// How a write ended for its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Acknowledged,
    /// The client was told that it was not applied.
    Refused,
    Unknown,
}

struct Write {
    repository: i64,
    sent: Instant,
    ended: Option<(Instant, Ending)>,
    /// Where it was applied as a primary's write, under the latest epoch.
    applied: Option<(usize, Epoch)>,
    /// The nodes that have applied it, as bits.
    nodes: u32,
    /// An acknowledged write that this primary did not have then.
    lacking: Option<Entry>,
    /// Whether primaries have applied it more than once.
    is_repeated: bool,
    /// A node from which a copy has removed it.
    removed_from: Option<usize>,
}

/// Gives the log of supervisors and nodes the time of the history.
pub(crate) struct Time(pub(crate) Instant);

impl FormatTime for Time {
    fn format_time(&self, to: &mut Writer<'_>) -> fmt::Result {
        write!(to, "{:9.3}", self.0.elapsed().as_secs_f64())
    }
}

/// Clones share the records.
#[derive(Clone)]
pub(crate) struct Records(Arc<Shared>);

struct Shared {
    began: Instant,
    is_printed: bool,
    repeats: bool,
    has_sidecars: bool,
    state: Mutex<State>,
    database: OnceLock<Arc<MemoryStore>>,
    broken: watch::Sender<Option<String>>,
}

#[derive(Default)]
struct State {
    writes: Vec<Write>,
    /// The acknowledged writes to each repository.
    acknowledged: BTreeMap<i64, Vec<Entry>>,
    /// When a write to a repository was first acknowledged under each epoch, in order of the epochs.
    epochs: BTreeMap<i64, Vec<(Epoch, Instant, Entry)>>,
    /// The primary of each epoch of each repository, and whether a node has heard of it.
    primaries: BTreeMap<(i64, Epoch), (String, bool)>,
    /// The attempts of clients that a node has applied, and those that were said to have no effect.
    applied_attempts: BTreeSet<String>,
    refused_attempts: BTreeSet<String>,
    /// The longest log of each repository that a read from sidecars has returned.
    shown: BTreeMap<i64, Vec<Entry>>,
    /// The replicas that were about to move back, which ends their deletion.
    reclaimed: BTreeSet<(RepositoryId, String)>,
    /// How often each kind of fault and check has occurred.
    exercised: BTreeMap<&'static str, usize>,
    digest: std::hash::DefaultHasher,
    single_copies: bool,
    old_reads_until: Option<Instant>,
    clock_steps: Duration,
}

impl Records {
    /// `repeats`: whether writes may be repeated, because the service applies each only once.
    pub(crate) fn new(is_printed: bool, repeats: bool, has_sidecars: bool) -> Self {
        let (began, state, broken) = (Instant::now(), Mutex::default(), watch::Sender::new(None));
        Self(Arc::new(Shared { began, is_printed, repeats, has_sidecars, state, database: OnceLock::new(), broken }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }

    /// For something that needs random numbers of its own.
    pub(crate) fn next_seed(&self) -> u64 {
        self.state().digest.finish()
    }

    pub(crate) fn repeats(&self) -> bool {
        self.0.repeats
    }

    pub(crate) fn has_sidecars(&self) -> bool {
        self.0.has_sidecars
    }

    /// Adds a line to the history.
    pub(crate) fn say(&self, what: fmt::Arguments<'_>) {
        seeded::tick(self.0.began);
        let line = format!("{:9.3} {what}", self.0.began.elapsed().as_secs_f64());
        line.hash(&mut self.state().digest);
        if self.0.is_printed {
            println!("{line}");
        }
    }

    /// Counts a fault or a check, so that tests can demand a minimum of each kind.
    pub(crate) fn count(&self, what: &'static str) {
        *self.state().exercised.entry(what).or_default() += 1;
    }

    pub(crate) fn exercised(&self) -> BTreeMap<String, usize> {
        self.state().exercised.iter().map(|(what, count)| ((*what).to_owned(), *count)).collect()
    }

    /// A number for the whole history: two with the same number are the same.
    pub(crate) fn digest(&self) -> u64 {
        self.state().digest.finish()
    }

    pub(crate) fn passed(&self) -> Duration {
        self.0.began.elapsed()
    }

    /// A promise was broken. The first one counts.
    pub(crate) fn broken(&self, what: fmt::Arguments<'_>) {
        self.say(format_args!("BROKEN: {what}"));
        self.0.broken.send_if_modified(|first| {
            let is_first = first.is_none();
            first.get_or_insert_with(|| what.to_string());
            is_first
        });
    }

    pub(crate) fn first_broken(&self) -> watch::Receiver<Option<String>> {
        self.0.broken.subscribe()
    }

    pub(crate) fn sent(&self, repository: i64) -> Entry {
        let mut state = self.state();
        state.writes.push(Write {
            repository,
            sent: Instant::now(),
            ended: None,
            applied: None,
            nodes: 0,
            lacking: None,
            is_repeated: false,
            removed_from: None,
        });
        Entry::try_from(state.writes.len() - 1).unwrap_or(Entry::MAX)
    }

    /// A node applies an attempt of a client, which the router may have sent several times.
    pub(crate) fn attempt_applied(&self, attempt: &str) {
        self.state().applied_attempts.insert(attempt.to_owned());
        self.check_attempt(attempt);
    }

    /// A client was told that an attempt has had no effect.
    pub(crate) fn attempt_refused(&self, attempt: &str) {
        self.state().refused_attempts.insert(attempt.to_owned());
        self.check_attempt(attempt);
    }

    fn check_attempt(&self, attempt: &str) {
        let state = self.state();
        let is_both = state.refused_attempts.contains(attempt) && state.applied_attempts.contains(attempt);
        drop(state);
        if is_both {
            self.broken(format_args!("attempt {attempt} was applied, and its client was told that it had no effect"));
        }
    }

    /// A node has these writes.
    pub(crate) fn copied(&self, node: usize, entries: &[Entry]) {
        let mut state = self.state();
        entries.iter().for_each(|entry| state.writes[*entry as usize].nodes |= 1 << node);
    }

    /// A copy has removed a write from a node.
    pub(crate) fn removed(&self, node: usize, entry: Entry) {
        self.state().writes[entry as usize].removed_from = Some(node);
        self.check_kept(entry);
    }

    /// No copy may remove a write that counts, before or after its acknowledgement. Of a repeated write only the last attempt counts.
    fn check_kept(&self, entry: Entry) {
        let Write { ended, is_repeated, removed_from, .. } = self.state().writes[entry as usize];
        if let (Some((_, Ending::Acknowledged)), false, Some(node)) = (ended, is_repeated, removed_from) {
            self.broken(format_args!("a copy has removed the acknowledged write {entry} from g{node}"));
        }
    }

    pub(crate) fn compare_deletions_with(&self, database: Arc<MemoryStore>) {
        _ = self.0.database.set(database);
    }

    /// A node deletes its replica. The database must not count on it.
    pub(crate) async fn deletes(&self, node: usize, repository: i64) {
        self.say(format_args!("g{node} deletes repository {repository}"));
        let Some(database) = self.0.database.get() else { return };
        let read = database.election_facts(&Target::Id(RepositoryId(repository))).await.ok().flatten();
        if read.is_some_and(|read| read.facts.up_to_date().contains(&node_id(node).storage)) {
            self.broken(format_args!(
                "g{node} deletes its replica of repository {repository}, which counts as up to date"
            ));
        }
    }

    pub(crate) fn reclaims(&self, repository: RepositoryId, storage: String) {
        self.state().reclaimed.insert((repository, storage));
    }

    pub(crate) fn was_reclaimed(&self, repository: RepositoryId, node: usize) -> bool {
        self.state().reclaimed.contains(&(repository, node_id(node).storage.to_string()))
    }

    /// Whether applications may write to one node only. Then the data is lost with the disk of that node.
    pub(crate) fn allow_single_copies(&self, are_allowed: bool) {
        self.state().single_copies = are_allowed;
    }

    pub(crate) fn allows_single_copies(&self) -> bool {
        self.state().single_copies
    }

    /// A standby that lacks writes has taken over. Reads may lack them, too, until supervisors have asked the nodes.
    pub(crate) fn allow_old_reads(&self, lasting: Duration) {
        self.state().old_reads_until = Some(Instant::now() + lasting);
    }

    pub(crate) fn allows_old_read(&self, sent: Instant) -> bool {
        self.state().old_reads_until.is_some_and(|until| sent < until)
    }

    /// The database's clock was set forward.
    pub(crate) fn add_clock_step(&self, by: Duration) {
        self.state().clock_steps += by;
    }

    /// By how much the ages that the database names can be too high.
    pub(crate) fn clock_steps(&self) -> Duration {
        self.state().clock_steps
    }

    /// A primary is about to apply a write to this log.
    pub(crate) fn applied(&self, entry: Entry, node: usize, epoch: Epoch, log: &[Entry]) {
        let repository = self.state().writes[entry as usize].repository;
        self.primary(repository, epoch, &format!("g{node}"), true);
        let mut state = self.state();
        // Only the last ones, to spare time: the end of the history compares all.
        let known = &log[log.len().saturating_sub(2 * COMPARED)..];
        let acknowledged = state.acknowledged.get(&repository).map_or(&[][..], Vec::as_slice);
        let lacking = acknowledged.iter().rev().take(COMPARED).find(|entry| !known.contains(entry)).copied();
        let write = &mut state.writes[entry as usize];
        write.is_repeated = write.applied.is_some();
        // A write that was repeated counts by its later primary, although it may reach the earlier one after that.
        if write.applied.is_none_or(|(_, known)| known <= epoch) {
            write.applied = Some((node, epoch));
            write.lacking = lacking.filter(|entry| !log.contains(entry));
        }
    }

    /// Something said which storage is primary under an epoch. `is_node`: a node did.
    pub(crate) fn primary(&self, repository: i64, epoch: Epoch, storage: &str, is_node: bool) {
        let known = {
            let mut state = self.state();
            let (known, is_used) =
                state.primaries.entry((repository, epoch)).or_insert_with(|| (storage.to_owned(), false));
            *is_used |= is_node;
            known.clone()
        };
        if known != storage {
            self.broken(format_args!(
                "epoch {epoch} of repository {repository} has two primaries: {known} and {storage}"
            ));
        }
    }

    /// A backup of the database was put back. It may issue epochs again that no node has heard of.
    pub(crate) fn forget_unused_epochs(&self) {
        self.state().primaries.retain(|_, (_, is_used)| *is_used);
    }

    /// `copies`: how many nodes must have it.
    pub(crate) fn ended(&self, entry: Entry, ending: Ending, copies: usize) {
        let (repository, applied, lacking, nodes) = {
            let mut state = self.state();
            let write = &mut state.writes[entry as usize];
            write.ended = Some((Instant::now(), ending));
            (write.repository, write.applied, write.lacking, write.nodes.count_ones() as usize)
        };
        if ending != Ending::Acknowledged {
            return;
        }
        self.count("acknowledged writes");
        if nodes < copies {
            self.broken(format_args!("write {entry} was acknowledged with {nodes} copies instead of {copies}"));
        }
        // Their services know no epochs.
        if self.has_sidecars() {
            return;
        }
        let Some((node, epoch)) = applied else {
            return self.broken(format_args!("write {entry} was acknowledged, and no primary has applied it"));
        };
        self.check_kept(entry);
        if let Some(lacking) = lacking {
            self.broken(format_args!(
                "write {entry} was acknowledged, but its primary g{node} of epoch {epoch} lacks the acknowledged write {lacking} to \
                 repository {repository}"
            ));
        }
        let later = {
            let mut state = self.state();
            let sent = state.writes[entry as usize].sent;
            state.acknowledged.entry(repository).or_default().push(entry);
            let epochs = state.epochs.entry(repository).or_default();
            if epochs.last().is_none_or(|(last, ..)| *last < epoch) {
                epochs.push((epoch, Instant::now(), entry));
            }
            epochs.iter().find(|(other, at, _)| *other > epoch && *at < sent).map(|(_, _, other)| *other)
        };
        if let Some(other) = later {
            self.broken(format_args!(
                "write {entry} was acknowledged under epoch {epoch}, after write {other} under a later one"
            ));
        }
    }

    /// Acknowledged writes to a repository that ended before this moment and are not in the log.
    pub(crate) fn missing(&self, repository: i64, log: &[Entry], before: Instant) -> Option<Entry> {
        let state = self.state();
        let mut known = vec![false; state.writes.len()];
        log.iter().for_each(|entry| known[*entry as usize] = true);
        let missing = state.writes.iter().zip(&known).position(|(write, is_known)| {
            write.repository == repository
                && !is_known
                && matches!(write.ended, Some((at, Ending::Acknowledged)) if at < before)
        });
        missing.and_then(|entry| entry.try_into().ok())
    }

    /// A log without the writes to other repositories.
    pub(crate) fn only_of(&self, repository: i64, mut log: Vec<Entry>) -> Vec<Entry> {
        let state = self.state();
        log.retain(|entry| state.writes[*entry as usize].repository == repository);
        log
    }

    /// The number of entries that reads have shown.
    pub(crate) fn shown(&self, repository: i64) -> usize {
        self.state().shown.get(&repository).map_or(0, Vec::len)
    }

    /// Checks a read from sidecars, before which others had `shown` so much. Each shows a whole log, so calls are linearizable if all
    /// logs begin alike, each has what had ended before, and the last one passes [`Records::check_log`].
    pub(crate) fn read(&self, repository: i64, log: &[Entry], sent: Instant, shown: usize) {
        if let Some(entry) = self.missing(repository, log, sent) {
            self.broken(format_args!("a read lacks the acknowledged write {entry} to repository {repository}"));
        }
        let longest = self.state().shown.get(&repository).cloned().unwrap_or_default();
        if log.starts_with(&longest) {
            self.state().shown.insert(repository, log.to_vec());
        } else if !longest.starts_with(log) || log.len() < shown {
            self.broken(format_args!("repository {repository} is read as {log:?} after {longest:?}"));
        }
    }

    /// Checks the log of an up-to-date replica at the end: each acknowledged write is there once and in order, and no refused one.
    pub(crate) fn check_log(&self, node: usize, repository: i64, log: &[Entry]) {
        if let Some(entry) = self.missing(repository, log, Instant::now()) {
            self.broken(format_args!("g{node} has lost the acknowledged write {entry} to repository {repository}"));
        }
        if self.has_sidecars() {
            self.read(repository, log, Instant::now(), self.shown(repository));
        }
        let mut problem = None;
        let state = self.state();
        let (mut seen, mut latest_sent) = (vec![false; state.writes.len()], None::<(Instant, Entry)>);
        for entry in log {
            let write = &state.writes[*entry as usize];
            if std::mem::replace(&mut seen[*entry as usize], true) {
                problem = Some(format!("has write {entry} twice"));
            }
            match write.ended {
                Some((_, Ending::Refused)) => problem = Some(format!("has write {entry}, which was refused")),
                Some((at, Ending::Acknowledged)) => {
                    if let Some((_, other)) = latest_sent.filter(|(sent, _)| at < *sent) {
                        problem = Some(format!("has write {entry} after write {other}, which was sent later"));
                    }
                    latest_sent = latest_sent.max(Some((write.sent, *entry)));
                }
                Some((_, Ending::Unknown)) | None => {}
            }
        }
        drop(state);
        if let Some(problem) = problem {
            self.broken(format_args!("g{node} {problem}, in repository {repository}"));
        }
    }

    /// Number of writes, and of those that were acknowledged.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let state = self.state();
        let acknowledged = |write: &&Write| matches!(write.ended, Some((_, Ending::Acknowledged)));
        (state.writes.len(), state.writes.iter().filter(acknowledged).count())
    }
}
