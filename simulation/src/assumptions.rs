//! Faults in which a sidecar's service, disk or caller breaks its rules.

use crate::{
    client::{list, put},
    disk::Disk,
    faults::World,
    identities::{Played, insist},
    node::lock,
    records::Ending,
};
use quorate::{rules::election::Target, store::ChangeFeed as _};
use std::{fs, io, os::unix::fs::FileExt as _, time::Duration};
use tokio::time::sleep;

/// How long a call may take.
const PATIENCE: Duration = Duration::from_secs(12);
/// Longer than the log takes to be synced, and a replica to be dropped.
const A_WHILE: Duration = Duration::from_secs(3);

/// What a node's service offers, and how it misbehaves now.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Habits {
    pub(crate) lacks_digest: bool,
    pub(crate) stores_position: bool,
    /// Its library ends each write with INTERNAL, every second one after the commit.
    pub(crate) is_ambiguous: bool,
    pub(crate) ignores_imports: bool,
    /// It reads each upload before it responds. Only without sidecars.
    pub(crate) never_responds_early: bool,
}

/// Nodes are counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Violation {
    /// A bit flips in the node's journal, or that is cut off, after so many 256ths of its length.
    DamagedLog { node: usize, at: u8, is_cut: bool },
    /// The node needs snapshots, and its service does not see them for a while.
    IgnoredImports { node: usize },
    /// All nodes lose power right after a write, and this one stays away.
    PowerCut { node: usize },
    /// Another write has the id of an acknowledged one.
    ReusedId,
}

/// What a node returns with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harm {
    EmptyDisk,
    /// That of the begin of the phase.
    OlderDisk,
    MissingLog,
}

impl Violation {
    pub(crate) fn of(random: &mut fastrand::Rng, nodes: usize, habits: Habits) -> Self {
        let node = random.usize(1..=nodes);
        match random.u8(..6) {
            0 => Self::ReusedId,
            1 if !habits.lacks_digest => Self::IgnoredImports { node },
            2 | 3 => Self::PowerCut { node },
            _ => Self::DamagedLog { node, at: random.u8(..), is_cut: random.bool() },
        }
    }
}

impl World {
    pub(crate) async fn violate(&self, violation: Violation) {
        self.heal().await;
        let played = match violation {
            Violation::DamagedLog { node, at, is_cut } => self.damage_log(node, at, is_cut).await,
            Violation::IgnoredImports { node } => self.ignore_imports(node).await,
            Violation::PowerCut { node } => self.cut_power(node).await,
            Violation::ReusedId => self.reuse_id().await,
        };
        if let Err(error) = played {
            self.records.broken(format_args!("{violation:?}: {error}"));
        }
    }

    pub(crate) async fn send_ambiguous_statuses(&self, node: usize, lasting: Duration) {
        self.change_habits(node, |habits| habits.is_ambiguous = true);
        sleep(lasting).await;
        self.change_habits(node, |habits| habits.is_ambiguous = false);
    }

    /// The disk that a node will return with. `None`: its own, without the log.
    pub(crate) fn prepare_disk(&self, node: usize, harm: Harm) -> io::Result<Option<Disk>> {
        let node = &mut lock(&self.nodes)[node - 1];
        let folder = node.next_folder();
        match harm {
            Harm::EmptyDisk => Disk::empty(folder).map(Some),
            Harm::OlderDisk => node.disk.copy(folder).map(Some),
            Harm::MissingLog => Ok(None),
        }
    }

    pub(crate) async fn lose_data(
        &self,
        node: usize,
        replacement: io::Result<Option<Disk>>,
        away: Duration,
    ) -> io::Result<()> {
        self.records.count("data losses during other faults");
        self.stop_node(node)?;
        {
            let disk = &mut lock(&self.nodes)[node - 1].disk;
            match replacement? {
                Some(other) => *disk = Disk { boot: disk.boot + 1, ..other },
                None => fs::remove_dir_all(disk.folder.join("log"))?,
            }
        }
        sleep(away).await;
        self.start_node(node);
        Ok(())
    }

    pub(crate) fn change_habits(&self, node: usize, change: impl FnOnce(&mut Habits)) {
        change(&mut lock(&lock(&self.nodes)[node - 1].habits));
    }

    async fn write_with_id(&self, id: &str) -> Played {
        let (path, repository) = &self.repositories[0];
        let entry = self.records.sent(repository.0);
        let written = put(self.routers[0].clone(), path, entry, (id, None), PATIENCE).await;
        self.records.ended(entry, if written.is_ok() { Ending::Acknowledged } else { Ending::Unknown }, 1);
        Ok(written?)
    }

    async fn damage_log(&self, node: usize, at: u8, is_cut: bool) -> Played {
        self.stop_node(node)?;
        let path = lock(&self.nodes)[node - 1].disk.folder.join("log/0.jnl");
        let journal = fs::File::options().read(true).write(true).open(path)?;
        let offset = crate::disk::filled(&journal).min(journal.metadata()?.len()) * u64::from(at) / 256;
        if is_cut {
            journal.set_len(offset)?;
        } else {
            let mut byte = [0];
            journal.read_at(&mut byte, offset)?;
            journal.write_all_at(&[byte[0] ^ 16], offset)?;
        }
        // A simulated sidecar has no other witness of its unsynced commits than the boot.
        lock(&self.nodes)[node - 1].disk.boot += 1;
        self.start_node(node);
        sleep(A_WHILE).await;
        Ok(())
    }

    async fn ignore_imports(&self, node: usize) -> Played {
        self.change_habits(node, |habits| habits.ignores_imports = true);
        self.stop_node(node)?;
        _ = self.write_with_id("missed").await;
        self.damage_log(node, 0, true).await?;
        self.change_habits(node, |habits| habits.ignores_imports = false);
        Ok(())
    }

    async fn cut_power(&self, lost: usize) -> Played {
        _ = self.write_with_id("last").await;
        let is_whole = self.not_whole(false).await.is_none();
        for node in 1..=self.count.1 {
            self.stop_node(node)?;
            lock(&self.nodes)[node - 1].disk.boot += 1;
        }
        // A supervisor may still carry out the primary's last request to drop a replica, which then is no part of the majority.
        sleep(Duration::from_millis(10)).await;
        let repository = self.repositories[0].1;
        let in_sync =
            self.database.up_to_date(&Target::Id(repository)).await?.ok_or("the repository is gone")?.storages;
        let is_whole = is_whole && in_sync.is_superset(&self.hosts(repository).await);
        (1..=self.count.1).filter(|node| *node != lost).for_each(|node| self.start_node(node));
        let read = async || Ok(list(self.routers[0].clone(), &self.repositories[0].0, None).await.map(drop)?);
        let served = if is_whole { insist("a read of a majority", read).await } else { Ok(()) };
        self.start_node(lost);
        served
    }

    async fn reuse_id(&self) -> Played {
        if self.write_with_id("reused").await.is_ok() && self.write_with_id("reused").await.is_ok() {
            return Err("a write gets the response of another one".into());
        }
        Ok(())
    }
}
