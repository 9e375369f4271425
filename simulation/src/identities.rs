//! Faults in which a name or a path does not mean what it seems to: clones, removed nodes that return, and forgotten repositories.

use crate::{
    client::{list, put},
    faults::World,
    network::Machine,
    node::{lock, node_id, virtual_storage},
    plan::Event,
    records::Ending,
};
use quorate::{
    Supervisor,
    rules::{election::Target, ids::RelativePath},
    store::{ElectionStore as _, NewRepository},
};
use std::{error::Error, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// Longer than a stamp takes to reach the supervisors, and an epoch to reach all sidecars.
const SEEN_WITHIN: Duration = Duration::from_secs(3);
/// How long a call may take.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long an operator repeats a step that must succeed.
const DONE_WITHIN: Duration = Duration::from_secs(120);

pub(crate) type Played = Result<(), Box<dyn Error>>;

/// Nodes are counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Confusion {
    /// An older copy of this node's disk takes its address. An original that lives on keeps its connections.
    Clone { node: usize, original_lives: bool },
    /// This node misses an erasure, is removed, and returns.
    Return { node: usize, is_down_again: bool },
    /// The database forgets repositories on this node and the next one, and they are created again on others.
    Forget { node: usize, are_down: bool, has_new_timeline: bool },
}

impl Confusion {
    pub(crate) fn of(random: &mut fastrand::Rng, nodes: usize, has_moves: bool) -> Self {
        let node = random.usize(1..=nodes);
        match random.u8(..4) {
            0 | 1 if has_moves => Self::Return { node, is_down_again: random.bool() },
            0 | 2 => Self::Clone { node, original_lives: random.bool() },
            _ => Self::Forget { node, are_down: random.bool(), has_new_timeline: random.bool() },
        }
    }
}

/// A repository of one of these faults, with its key on disks and in the records.
#[derive(Clone, Copy)]
pub(crate) struct Tenant {
    pub(crate) path: &'static str,
    pub(crate) key: i64,
}

pub(crate) const TENANTS: [Tenant; 2] = [Tenant { path: "first", key: -101 }, Tenant { path: "second", key: -102 }];

impl Tenant {
    fn relative_path(self) -> RelativePath {
        RelativePath::new(self.path).expect("a path")
    }

    fn target(self) -> Target {
        Target::Path(virtual_storage(), self.relative_path())
    }
}

/// Repeats a step until it succeeds.
pub(crate) async fn insist(what: &str, step: impl AsyncFn() -> Played) -> Played {
    let began = Instant::now();
    while let Err(error) = step().await {
        if began.elapsed() > DONE_WITHIN {
            return Err(format!("{what} fails for {DONE_WITHIN:?}: {error}").into());
        }
        sleep(Duration::from_millis(250)).await;
    }
    Ok(())
}

impl World {
    pub(crate) async fn confuse(&self, confusion: Confusion) {
        // Its steps must succeed, so no drain, pause or panic is left over.
        self.heal().await;
        let played = match confusion {
            Confusion::Clone { node, original_lives } => self.clone_node(node, original_lives).await,
            Confusion::Return { node, is_down_again } => self.remove_and_return(node, is_down_again).await,
            Confusion::Forget { node, are_down, has_new_timeline } => {
                self.forget(node, are_down, has_new_timeline).await
            }
        };
        if let Err(error) = played {
            self.records.broken(format_args!("{confusion:?}: {error}"));
        }
    }

    /// Supervisors and routers reach each node at the address of the one before.
    pub(crate) async fn mix_up_addresses(&self, lasting: Duration) {
        self.network.rotate_addresses(Some(self.count.1));
        if lasting.as_millis().is_multiple_of(2) {
            for node in 1..=self.count.1 {
                self.disconnect_supervisors(node, self.count.0);
            }
        } else {
            // Only new connections go astray, and no probe notices it. A router needs one for another primary.
            let to = self.next_node(self.recorded_primary(0).await);
            self.operate(&Event::Move { repository: 0, to }, Duration::ZERO).await;
            self.write_to_all().await;
        }
        sleep(lasting).await;
        self.network.rotate_addresses(None);
    }

    fn disconnect_supervisors(&self, node: usize, supervisors: usize) {
        for supervisor in 1..=supervisors {
            self.network.disconnect(Machine::Supervisor(supervisor), Machine::Node(node));
        }
    }

    pub(crate) fn next_node(&self, node: usize) -> usize {
        node % self.count.1 + 1
    }

    pub(crate) fn stop_node(&self, node: usize) -> std::io::Result<()> {
        lock(&self.nodes)[node - 1].kill(&self.network)
    }

    fn supervisor(&self) -> Result<Supervisor, &'static str> {
        self.operator().ok_or("no supervisor runs")
    }

    async fn clone_node(&self, number: usize, original_lives: bool) -> Played {
        // Its elections come before the copy, or the epochs alone would show that the copy is older.
        let outdated = self.next_node(number);
        self.stop_node(outdated)?;
        self.write_to_all().await;
        let copy = {
            let node = &mut lock(&self.nodes)[number - 1];
            let folder = node.next_folder();
            node.disk.copy(folder)?
        };
        sleep(SEEN_WITHIN).await;
        self.write_to_all().await;

        self.say(format!("a clone of g{number} starts"));
        if !original_lives {
            self.stop_node(number)?;
        }
        let original_logs = Arc::clone(&lock(&self.nodes)[number - 1].disk.logs);
        let original = lock(&self.nodes)[number - 1].start_clone(copy, &self.network, &self.records)?;
        // One supervisor still has the original.
        self.disconnect_supervisors(number, self.count.0 - 1);
        if original_lives {
            sleep(SEEN_WITHIN).await;
            let (sent, _) = self.records.counts();
            self.write_to_all().await;
            if lock(&original_logs).values().flatten().any(|entry| *entry as usize >= sent) {
                return Err("the original still applies writes".into());
            }
            self.disconnect_supervisors(number, self.count.0);
        }

        // The clone and the outdated node must not go on with what they have.
        for other in (1..=self.count.1).filter(|other| ![number, outdated].contains(other)) {
            self.stop_node(other)?;
        }
        self.start_node(outdated);
        sleep(SEEN_WITHIN).await;
        self.write_to_all().await;
        for node in 1..=self.count.1 {
            self.start_node(node);
        }
        timeout(DONE_WITHIN, self.until_whole(false)).await.map_err(|_| "the replicas do not recover")?;
        if let Some(original) = original {
            original.abort();
        }
        Ok(())
    }

    async fn remove_and_return(&self, number: usize, is_down_again: bool) -> Played {
        let tenant = TENANTS[0];
        let node = node_id(number);
        if self.supervisor()?.plan_decommission(&node).await.is_err() {
            return Ok(());
        }
        self.create_and_write(tenant, number).await?;
        self.stop_node(number)?;
        self.supervisor()?.repository_erase(&tenant.target()).await?;
        insist("the decommission", async || Ok(self.supervisor()?.decommission(&node).await?)).await?;
        insist("the removal", async || Ok(self.supervisor()?.remove_node(&node).await?)).await?;
        let is_erased = async || {
            let pending = self.supervisor()?.erasures(&node.virtual_storage, &tenant.relative_path()).await?;
            if pending.is_empty() { Ok(()) } else { Err(format!("{pending:?}").into()) }
        };
        insist("the erasure", is_erased).await?;

        self.start_node(number);
        let address = format!("tcp://{}", Machine::Node(number).address());
        if self.supervisor()?.check_join(&node, &address).await.is_ok() {
            return Err("the removed node may join by itself".into());
        }
        self.supervisor()?.add_node(&node, &address, None).await?;
        sleep(SEEN_WITHIN).await;
        if is_down_again {
            self.stop_node(number)?;
            _ = self.create_tenant(tenant, number).await;
            self.start_node(number);
            sleep(SEEN_WITHIN).await;
            _ = self.supervisor()?.switchover(&tenant.target(), &node.storage, None).await;
        }

        let next_life = Tenant { key: TENANTS[1].key, ..tenant };
        insist("the creation", async || self.create_tenant(next_life, number).await).await?;
        insist("a read", async || self.check_tenant(next_life).await).await?;
        self.supervisor()?.repository_erase(&tenant.target()).await?;
        Ok(())
    }

    async fn forget(&self, node: usize, are_down: bool, has_new_timeline: bool) -> Played {
        let backup = self.database.backup();
        let mut ids = Vec::new();
        for tenant in TENANTS {
            self.create_and_write(tenant, node).await?;
            ids.push(self.supervisor()?.repository(&tenant.target()).await?.facts.repository);
        }
        sleep(SEEN_WITHIN).await;

        let holders = [node, self.next_node(node)];
        for supervisor in 1..=self.count.0 {
            self.network.kill(Machine::Supervisor(supervisor));
        }
        for holder in holders.into_iter().filter(|_| are_down) {
            self.stop_node(holder)?;
        }
        sleep(Duration::from_millis(100)).await;
        self.database.restore(&backup);
        self.records.forget_unused_epochs();
        if has_new_timeline {
            self.database.replace_database();
        }
        self.start_supervisors();
        insist("the start", async || Ok(self.supervisor().map(drop)?)).await?;

        // An impatient operator tries before and after the repair.
        let elsewhere = self.next_node(holders[1]);
        _ = self.create_tenant(TENANTS[1], elsewhere).await;
        self.repair().await;
        _ = self.create_tenant(TENANTS[1], elsewhere).await;
        for holder in holders {
            self.start_node(holder);
        }
        for tenant in TENANTS {
            insist("the creation", async || self.create_tenant(tenant, elsewhere).await).await?;
            insist("a read", async || self.check_tenant(tenant).await).await?;
            let id = self.supervisor()?.repository(&tenant.target()).await?.facts.repository;
            if ids.contains(&id) {
                return Err(format!("the id {id} is given again, although nodes have records under it").into());
            }
            insist("the erasure", async || {
                Ok(self.supervisor()?.repository_erase(&tenant.target()).await.map(drop)?)
            })
            .await?;
        }
        Ok(())
    }

    /// As an empty repository on this node and the next one, unless it exists.
    async fn create_tenant(&self, tenant: Tenant, primary: usize) -> Played {
        if self.database.election_facts(&tenant.target()).await?.is_some() {
            return Ok(());
        }
        let hosts = vec![node_id(primary).storage, node_id(self.next_node(primary)).storage];
        let mut new = NewRepository::new(virtual_storage(), tenant.relative_path(), hosts.clone());
        new.primary = hosts.first().cloned();
        new.assignments = hosts;
        let created = self.supervisor()?.repository_create(&new).await;
        self.say(format!("{} is created: {created:?}", tenant.path));
        Ok(created.map(drop)?)
    }

    async fn create_and_write(&self, tenant: Tenant, primary: usize) -> Played {
        insist("the creation", async || self.create_tenant(tenant, primary).await).await?;
        insist("a write", async || self.write_once(tenant.path, tenant.key).await).await
    }

    async fn write_to_all(&self) {
        for (path, repository) in self.repositories.iter() {
            _ = self.write_once(path, repository.0).await;
        }
    }

    async fn write_once(&self, path: &str, key: i64) -> Played {
        let entry = self.records.sent(key);
        let router = self.routers[entry as usize % self.routers.len()].clone();
        let written = put(router, path, entry, (&format!("operator {entry}"), None), PATIENCE).await;
        self.say(format!("write {entry} to {path}: {:?}", written.as_ref().map_err(tonic::Status::message)));
        self.records.ended(entry, if written.is_ok() { Ending::Acknowledged } else { Ending::Unknown }, 2);
        Ok(written?)
    }

    /// It has all its acknowledged writes, and none of an earlier repository at its path.
    async fn check_tenant(&self, tenant: Tenant) -> Played {
        let sent = Instant::now();
        let log = list(self.routers[0].clone(), tenant.path, None).await?;
        if self.records.only_of(tenant.key, log.clone()) != log {
            self.records.broken(format_args!("{} shows the erased writes {log:?}", tenant.path));
        }
        self.records.read(tenant.key, &log, sent, 0);
        Ok(())
    }
}
