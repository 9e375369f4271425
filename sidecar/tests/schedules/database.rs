//! A model of the supervisors, their copier and their database, after `src/store/commit_rules.rs` of the supervisor.

use crate::{
    node::Caller,
    world::{SUPERVISOR, World, ms},
};
use quorate::rules::{
    epoch::{Epoch, Era, FactsVersion, Generation},
    ids::{RepositoryId, Storage},
    quorum::{ReplicaSet, WriteQuorum},
    time::Timestamp,
};
use quorate_sidecar::protocol::{Call, Claim, Durable, Input, Reply, Request, RequestKind, Route, State};
use std::collections::{BTreeMap, BTreeSet};

/// The repository's rows.
#[derive(Debug, Clone, Default)]
pub struct Rows {
    pub claim: Option<Claim>,
    pub generation: i64,
    pub hosts: BTreeSet<usize>,
    /// The generation of each replica. Learners have none.
    pub replicas: BTreeMap<usize, i64>,
}

#[derive(Default)]
pub struct Database {
    pub rows: Rows,
    pub backups: Vec<Rows>,
    /// All that routers have ever read.
    pub routes: Vec<Route>,
    /// All orders to import.
    pub orders: Vec<(usize, Claim, State)>,
    pub down_until: Timestamp,
    pub copying_until: [Timestamp; 5],
    /// After a restore: what the nodes have reported so far. Nothing is decided until all have.
    pub reports: Option<BTreeMap<usize, Durable>>,
    /// After a removal: the replica that must be fenced before it returns.
    pub removing: Option<usize>,
    /// The next acknowledgement is forgotten while its reply is on the way.
    pub forgets_next: bool,
    /// Nodes that are no hosts any more, and whose data is still to be deleted.
    pub deleting: BTreeSet<usize>,
    pub commits: i64,
    restores: i64,
    epochs: i64,
}

impl Rows {
    pub fn in_sync(&self) -> impl Iterator<Item = usize> + Clone {
        self.replicas.iter().filter(|(_, generation)| **generation == self.generation).map(|(node, _)| *node)
    }
}

impl World {
    pub fn claim(&self) -> Claim {
        self.database.rows.claim.clone().unwrap()
    }

    pub fn primary(&self) -> Option<usize> {
        self.database.rows.claim.as_ref()?.primary.as_ref().map(|name| self.index(name))
    }

    pub fn is_deciding(&self) -> bool {
        self.now >= self.database.down_until && self.database.reports.is_none() && self.primary().is_some()
    }

    /// Real supervisors restore it with the comparison, before they change anything else.
    pub fn has_forgotten_election(&self) -> bool {
        self.database.epochs > self.claim().epoch.number()
    }

    pub fn is_in_sync(&self, node: usize) -> bool {
        self.database.rows.in_sync().any(|other| other == node)
    }

    fn named(&self, nodes: impl Iterator<Item = usize>) -> BTreeSet<Storage> {
        nodes.map(|node| self.names[node].clone()).collect()
    }

    pub fn copies(&self) -> usize {
        let (all, recorded) = (
            self.named(self.database.rows.hosts.iter().copied()),
            self.named(self.database.rows.replicas.keys().copied()),
        );
        ReplicaSet::new(&all, &all, &recorded).needed(WriteQuorum::Majority) as usize
    }

    fn route(&self) -> Route {
        Route {
            claim: self.claim(),
            version: (Era(self.database.restores), FactsVersion(self.database.commits)),
            hosts: self.named(self.database.rows.hosts.iter().copied()),
            copies: self.copies(),
            demanded: None,
        }
    }

    fn next_epoch(&mut self) -> Epoch {
        self.database.epochs += 1;
        Epoch::new(Era(1 + self.database.restores), self.database.epochs).unwrap()
    }

    fn committed(&mut self) {
        self.log("database", &self.database.rows);
        self.database.commits += 1;
        self.database.backups.push(self.database.rows.clone());
        let route = self.route();
        if route.claim.primary.is_some()
            && self.database.routes.last().is_none_or(|last| *last != Route { version: last.version, ..route.clone() })
        {
            self.database.routes.push(route);
        }
        self.check_replicas();
    }

    /// The first `members` nodes count as up to date.
    pub fn create(&mut self, primary: usize, members: usize) {
        let epoch = self.next_epoch();
        let repository = RepositoryId(epoch.to_i64());
        let claim = Some(Claim { repository, epoch, primary: Some(self.names[primary].clone()) });
        self.database.rows = Rows {
            claim,
            generation: 0,
            hosts: (0..self.names.len()).collect(),
            replicas: (0..members).map(|node| (node, 0)).collect(),
        };
        self.database.backups.clear();
        self.records.begin_lifetime(repository);
        self.committed();
    }

    pub fn elect(&mut self, node: usize) {
        if self.is_deciding() && self.is_in_sync(node) {
            self.records.count("elections");
            let (epoch, primary) = (self.next_epoch(), Some(self.names[node].clone()));
            self.database.rows.claim = Some(Claim { epoch, primary, ..self.claim() });
            self.committed();
        }
    }

    /// Deletes a replica's record, or assigns its node again as a learner. A restore would not know of a deletion.
    pub fn reassign(&mut self, node: usize) {
        let is_spare = self.primary() != Some(node) && self.database.rows.in_sync().any(|other| other != node);
        let Database { rows, deleting, backups, .. } = &mut self.database;
        if !deleting.contains(&node) && !rows.hosts.insert(node) && is_spare {
            rows.hosts.remove(&node);
            rows.replicas.remove(&node);
            deleting.insert(node);
            self.records.count("deleted replicas");
        }
        backups.clear();
        self.committed();
    }

    fn delete(&mut self, node: usize) {
        let deleted = Caller::Copier(Box::new(move |world| _ = world.database.deleting.remove(&node)));
        // Without the network: an order that arrives after the node was assigned again is an empty disk, which is another fault.
        self.call(node, Call::Remove(self.claim()), deleted, ms(3_000));
    }

    /// A new repository takes the path.
    pub fn remove(&mut self) {
        let in_sync: Vec<usize> = self.database.rows.in_sync().collect();
        self.database.removing = Some(in_sync[self.random.usize(..in_sync.len())]);
        self.database.rows.claim = Some(Claim { primary: None, ..self.claim() });
        self.committed();
    }

    fn finish_removal(&mut self, member: usize) {
        let claim = self.claim();
        if self.nodes[member].disk.durable.fence.as_ref() != Some(&claim) {
            return self.send(SUPERVISOR, member, move |world| world.deliver(member, Input::Fence(claim)));
        }
        self.database.removing = None;
        self.records.end_lifetime();
        let (pause, primary) = (self.up_to(ms(1_000)), self.random.usize(..self.names.len()));
        self.after(pause, move |world| world.create(primary, world.names.len()));
    }

    /// Also stands for the promotion of a lagging standby.
    pub fn restore(&mut self) {
        let Database { rows, backups, reports, restores, .. } = &mut self.database;
        let back = self.random.usize(..backups.len()).min(self.random.usize(..6));
        backups.truncate(backups.len() - back);
        (*rows, *reports, *restores) = (backups.last().unwrap().clone(), Some(BTreeMap::new()), *restores + 1);
    }

    fn compare_with_nodes(&mut self, reports: &BTreeMap<usize, Durable>) {
        let (restores, created) = (self.database.restores, self.claim().repository);
        for node in (0..self.names.len()).filter(|node| !reports.contains_key(node)) {
            let report = move |world: &mut World| {
                world.handle(node, Input::Comparison);
                let durable = world.nodes[node].disk.durable.clone();
                world.send(node, SUPERVISOR, move |world| {
                    if let Some(reports) =
                        world.database.reports.as_mut().filter(|_| world.database.restores == restores)
                    {
                        reports.insert(node, durable);
                    }
                });
            };
            self.send(SUPERVISOR, node, move |world| world.at_node(node, report));
        }
        if reports.len() < self.names.len() {
            return;
        }
        let rows = &mut self.database.rows;
        let latest = reports
            .values()
            .filter_map(|durable| durable.recorded)
            .max()
            .filter(|(epoch, _)| epoch.to_i64() >= created.0);
        if let Some((_, Generation(generation))) = latest.filter(|(_, generation)| generation.0 > rows.generation) {
            rows.generation = generation;
            let holders = reports.iter().filter(|(_, durable)| durable.recorded == latest);
            rows.replicas.extend(holders.map(|(node, _)| (*node, generation)));
        }
        self.database.reports = None;
        self.committed();
    }

    /// What supervisors do by themselves, for ever.
    pub fn supervise(&mut self) {
        let pause = ms(10) + self.up_to(ms(80));
        self.after(pause, World::supervise);
        if self.now < self.database.down_until {
            return;
        } else if let Some(reports) = self.database.reports.clone() {
            return self.compare_with_nodes(&reports);
        } else if let Some(member) = self.database.removing {
            return self.finish_removal(member);
        }
        let Some(primary) = self.primary() else { return };
        let other = self.random.usize(..self.names.len());
        let is_healthy = |node: usize| {
            !self.nodes[node].is_down && self.nodes[node].frozen_until <= self.now && !self.is_cut(node, SUPERVISOR)
        };
        if is_healthy(other) && (!is_healthy(primary) || !self.is_in_sync(primary) || self.has_forgotten_election()) {
            return self.elect(other);
        }
        if is_healthy(other) && self.database.deleting.contains(&other) {
            // A sidecar in doubt has its primary woken, which a deletion may wait for.
            if self.nodes[primary].state().position().is_none() && self.clients.are_done() {
                self.begin(crate::drills::READ, ms(1_000));
            }
            return self.delete(other);
        }
        if other != primary
            && self.database.rows.hosts.contains(&other)
            && is_healthy(other)
            && !self.is_in_sync(other)
            && self.database.copying_until[other] <= self.now
        {
            self.copy(other);
        }
    }

    fn copy(&mut self, node: usize) {
        let (route, generation, restores) = (self.route(), self.database.rows.generation, self.database.restores);
        let (claim, deletions) = (self.claim(), self.records.counted("deleted replicas"));
        self.database.copying_until[node] = self.now.after(ms(3_000));
        let record = Caller::Copier(Box::new(move |world| {
            world.database.copying_until[node] = world.now;
            let rows = &world.database.rows;
            let is_news = rows.replicas.get(&node).map_or(generation == rows.generation, |known| *known < generation);
            if is_news
                // The node may have lost its data and been assigned again since it responded.
                && world.records.counted("deleted replicas") == deletions
                && world.is_deciding()
                && world.claim() == claim
                && world.database.restores == restores
            {
                world.records.count("catch-ups");
                world.database.rows.replicas.insert(node, generation);
                world.committed();
            }
        }));
        self.send(SUPERVISOR, node, move |world| world.call(node, Call::CatchUp(route), record, ms(3_000)));
    }

    /// A primary's request over its control stream.
    pub fn ask(&mut self, node: usize, Request { claim, id, kind }: Request) {
        let reply = move |world: &mut World, reply| {
            world.post(SUPERVISOR, node, move |world| world.deliver(node, Input::Reply(id, reply)))
        };
        // A database that is restored within its era takes writes before the nodes have reported.
        let is_early = self.database.reports.is_some()
            && self.database.restores % 2 == 0
            && self.now >= self.database.down_until
            && claim.epoch.number() == self.database.epochs
            && matches!(kind, RequestKind::Acknowledge(..));
        if !(self.is_deciding() || is_early) || !self.is_in_sync(node) && claim == self.claim() {
            return reply(self, Reply::Failed);
        } else if claim != self.claim() {
            let current = self.claim();
            return self.post(SUPERVISOR, node, move |world| world.deliver(node, Input::Fence(current)));
        }
        match kind {
            RequestKind::Acknowledge(applied, _) => {
                let rows = self.database.rows.in_sync();
                let (stay, copies): (Vec<usize>, _) =
                    (rows.filter(|node| applied.contains(&self.names[*node])).collect(), self.copies());
                if stay.len() < copies {
                    return reply(self, Reply::Failed);
                }
                self.records.count("acknowledgements in the database");
                let rows = &mut self.database.rows;
                rows.generation += 1;
                rows.replicas.extend(stay.iter().map(|node| (*node, rows.generation)));
                let (generation, in_sync) = (Generation(rows.generation), self.named(stay.into_iter()));
                self.committed();
                let mut pause = ms(0);
                if std::mem::take(&mut self.database.forgets_next) {
                    pause = self.up_to(ms(500));
                    self.restore();
                }
                self.after(pause, move |world| reply(world, Reply::Acknowledged { generation, in_sync, copies }));
            }
            RequestKind::InSync => reply(
                self,
                Reply::InSync(Generation(self.database.rows.generation), self.named(self.database.rows.in_sync())),
            ),
            RequestKind::Route(_) => reply(self, Reply::Route(self.route())),
            RequestKind::HandOver(to) => {
                self.records.count("requests to hand over");
                self.elect(self.index(&to));
            }
            RequestKind::Isolated => {
                self.records.count("isolated primaries");
                let other = self.random.usize(..self.names.len());
                if other != node && self.chance(300) {
                    self.elect(other);
                }
            }
            RequestKind::Import { replica, replaces } => {
                let replica = self.index(&replica);
                self.database.orders.push((replica, claim.clone(), replaces));
                self.post(SUPERVISOR, replica, move |world| world.deliver(replica, Input::Import(claim, replaces)));
            }
            RequestKind::Lost => {
                assert!(self.records.counted("replaced disks") > 0, "a primary with all its data reports it lost");
                self.records.count("primaries that report their loss");
                self.database.rows.replicas.insert(node, -1);
                self.committed();
            }
        }
    }
}
