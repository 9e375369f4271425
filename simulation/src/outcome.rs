//! What must hold when the faults have ended.

use crate::{
    faults::{WHOLE_WITHIN, World},
    node::{Node, lock, node_id},
    records::Entry,
};
use quorate::{
    rules::{election::Target, ids::RepositoryId},
    store::{ChangeFeed as _, ElectionStore as _, ReplicationStore as _},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{sleep, timeout};

impl World {
    /// Why not everything runs and is up to date. Data may still wait for its deletion unless it `is_final`.
    pub(crate) async fn not_whole(&self, is_final: bool) -> Option<String> {
        if self.supervisors.all().len() < self.count.0 {
            return Some("a supervisor does not run".to_owned());
        }
        let later = self.later_repository().await;
        for (path, repository) in self.repositories.iter().chain(&later) {
            let known = self.database.up_to_date(&Target::Id(*repository)).await.ok().flatten();
            let storages = known.map(|known| known.storages).unwrap_or_default();
            if !storages.is_superset(&self.hosts(*repository).await) {
                return Some(format!("of the replicas of {path} only {storages:?} are up to date"));
            }
        }
        let queued = self.database.replications_count().await.unwrap_or_default();
        (!queued.is_empty())
            .then(|| format!("replicas are queued for copies: {queued:?}"))
            .or(self.not_placed(is_final).await)
    }

    pub(crate) async fn until_whole(&self, is_final: bool) {
        while self.not_whole(is_final).await.is_some() {
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// What the nodes have that should have a repository. A continuous rebalancing may just have added a learner. The repository that was
    /// created later has the number 0.
    async fn logs(&self) -> BTreeMap<i64, Vec<(usize, Vec<Entry>)>> {
        self.until_whole(false).await;
        let later = lock(&self.life).map(|_| RepositoryId(0));
        let mut all = BTreeMap::new();
        for repository in self.repositories.iter().map(|(_, id)| *id).chain(later) {
            let (hosts, nodes) = (self.hosts(repository).await, lock(&self.nodes));
            let having = (1..).zip(nodes.iter()).filter(|(number, _)| hosts.contains(&node_id(*number).storage));
            let log = |node: &Node| lock(&node.disk.logs).get(&repository.0).cloned().unwrap_or_default();
            all.insert(repository.0, having.map(|(number, node)| (number, log(node))).collect());
        }
        all
    }

    /// Compares the disks of the nodes that are no hosts: a replica that has moved away leaves no data, unless a move back was begun
    /// and given up.
    pub(crate) async fn check_other_disks(&self) {
        if timeout(WHOLE_WITHIN, self.until_whole(true)).await.is_err() {
            return;
        }
        for (path, repository) in self.repositories.iter() {
            let read = self.database.election_facts(&Target::Id(*repository)).await.ok().flatten();
            let recorded: Vec<_> =
                read.into_iter().flat_map(|read| read.facts.replicas).map(|replica| replica.storage).collect();
            for (number, node) in (1..).zip(lock(&self.nodes).iter()) {
                let has_data = lock(&node.disk.logs).get(&repository.0).is_some_and(|log| !log.is_empty());
                if has_data
                    && !self.records.was_reclaimed(*repository, number)
                    && !recorded.contains(&node_id(number).storage)
                {
                    self.records.broken(format_args!("g{number} has data of {path}, and no replica of it"));
                }
            }
        }
    }

    /// The checks at the end, when nothing is written any more.
    pub(crate) async fn check(&self) {
        // Behind sidecars a write runs to its end, also if its client has given up.
        let are_equal = async {
            let differ = |logs: &Vec<(usize, Vec<Entry>)>| logs.windows(2).any(|pair| pair[0].1 != pair[1].1);
            while self.records.has_sidecars() && self.logs().await.values().any(differ) {
                sleep(Duration::from_millis(100)).await;
            }
        };
        if timeout(WHOLE_WITHIN, are_equal).await.is_err() {
            self.records.broken(format_args!("the replicas differ {WHOLE_WITHIN:?} after the last write"));
        }
        for (repository, logs) in self.logs().await.into_iter().filter(|(repository, _)| *repository != 0) {
            logs.iter().for_each(|(node, log)| self.records.check_log(*node, repository, log));
        }
        for (number, running) in self.supervisors.all() {
            let waiting = running.router.status().waiting;
            if waiting > 0 {
                self.records.broken(format_args!("{waiting} calls still wait in the router of s{number}"));
            }
        }
    }
}
