//! A mock [`Manager`] with answers defined by the test.

use super::node::MockNode;
use crate::{
    actors::NodeHandle,
    error::Error,
    manager::{Manager, PrimaryChanges, Reply, RepositoryList, RoutedPrimary, Shard},
    messages::health::HealthyNodes,
    rules::{
        election::{Primary, Target},
        epoch::Generation,
        ids::{NodeId, Storage, VirtualStorage},
    },
    store::{HistoryPosition, ListedRepository},
};
use futures_util::{future::BoxFuture, stream::iter};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    sync::{Mutex, MutexGuard, PoisonError},
};
use tokio::sync::watch;

/// A call recorded by a [`MockManager`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// [`Manager::shard`].
    Shard(VirtualStorage),
    /// [`Manager::shard_of`].
    ShardOf(Target),
    /// [`Manager::primary`].
    Primary(Target),
    /// [`Manager::synced_node`].
    SyncedNode(Target),
    /// [`Manager::healthy_nodes`].
    HealthyNodes,
    /// [`Manager::nodes`].
    Nodes,
}

/// Any call recorded by a [`MockManager`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RecordedCall {
    /// One of the calls that [`MockManager::calls`] returns, too.
    Routing(Call),
    /// [`Manager::route`].
    Route(Target),
    /// [`Manager::acknowledge`].
    Acknowledge(Primary, BTreeSet<Storage>),
    /// [`Manager::primary_changes`].
    PrimaryChanges(Option<HistoryPosition>),
    /// [`Manager::repositories`].
    Repositories(VirtualStorage),
    /// [`Manager::until_ended`].
    UntilEnded,
    /// [`Manager::acknowledge_quorum`].
    AcknowledgeQuorum(Primary, BTreeSet<Storage>),
}

impl From<Call> for RecordedCall {
    fn from(call: Call) -> RecordedCall {
        RecordedCall::Routing(call)
    }
}

type Answers<A, T> = Box<dyn Fn(&A) -> Result<T, Error> + Send + Sync>;

/// A mock manager that records its calls. Answers are functions of the arguments, because errors cannot be cloned. A
/// call without an answer panics and names the call.
///
/// ```no_run
/// # use quorate::{Error, Manager, rules::{election::Target, ids::NodeId}};
/// # use quorate::testing::{manager::MockManager, node::MockNode};
/// # async fn test(g1: NodeId, target: Target) {
/// let node = MockNode::start(g1, ());
/// let handle = node.handle();
/// let manager =
///     MockManager::new([node]).on_synced_node(move |_| Ok(handle.clone())).on_primary(|_| Err(Error::NoPrimary));
/// let read_from = manager.synced_node(&target).await;
/// # }
/// ```
pub struct MockManager<C> {
    mocks: Vec<MockNode<C>>,
    calls: Mutex<Vec<RecordedCall>>,
    shard: Option<Answers<VirtualStorage, Shard<C>>>,
    shard_of: Option<Answers<Target, Shard<C>>>,
    primary: Option<Answers<Target, Primary>>,
    synced_node: Option<Answers<Target, NodeHandle<C>>>,
    route: Option<Answers<Target, RoutedPrimary<C>>>,
    acknowledge: Option<Answers<(Primary, BTreeSet<Storage>), Generation>>,
    acknowledge_quorum: Option<Answers<(Primary, BTreeSet<Storage>), Generation>>,
    primary_changes: Option<Answers<Option<HistoryPosition>, PrimaryChanges>>,
    repositories: Option<Answers<VirtualStorage, RepositoryList>>,
    end: watch::Sender<Option<fn() -> Error>>,
}

impl<C: Clone + Send + Sync + 'static> MockManager<C> {
    /// Creates a manager of these nodes, in this order, without answers.
    #[must_use]
    pub fn new(nodes: impl IntoIterator<Item = MockNode<C>>) -> Self {
        Self {
            mocks: nodes.into_iter().collect(),
            calls: Mutex::default(),
            shard: None,
            shard_of: None,
            primary: None,
            synced_node: None,
            route: None,
            acknowledge: None,
            acknowledge_quorum: None,
            primary_changes: None,
            repositories: None,
            end: watch::Sender::new(None),
        }
    }
    /// Defines the answer of [`Manager::shard`].
    #[must_use]
    pub fn on_shard(
        mut self,
        answer: impl Fn(&VirtualStorage) -> Result<Shard<C>, Error> + Send + Sync + 'static,
    ) -> Self {
        self.shard = Some(Box::new(answer));
        self
    }
    /// Defines the answer of [`Manager::shard_of`].
    #[must_use]
    pub fn on_shard_of(mut self, answer: impl Fn(&Target) -> Result<Shard<C>, Error> + Send + Sync + 'static) -> Self {
        self.shard_of = Some(Box::new(answer));
        self
    }
    /// Defines the answer of [`Manager::primary`].
    #[must_use]
    pub fn on_primary(mut self, answer: impl Fn(&Target) -> Result<Primary, Error> + Send + Sync + 'static) -> Self {
        self.primary = Some(Box::new(answer));
        self
    }
    /// Defines the answer of [`Manager::synced_node`].
    #[must_use]
    pub fn on_synced_node(
        mut self,
        answer: impl Fn(&Target) -> Result<NodeHandle<C>, Error> + Send + Sync + 'static,
    ) -> Self {
        self.synced_node = Some(Box::new(answer));
        self
    }

    /// Defines the answer of [`Manager::route`]. Default: that of [`Manager::primary`] with its mock node.
    #[must_use]
    pub fn on_route(
        mut self,
        answer: impl Fn(&Target) -> Result<RoutedPrimary<C>, Error> + Send + Sync + 'static,
    ) -> Self {
        self.route = Some(Box::new(answer));
        self
    }
    /// Defines the answer of [`Manager::acknowledge_quorum`].
    #[must_use]
    pub fn on_acknowledge_quorum(
        mut self,
        answer: impl Fn(&Primary, &BTreeSet<Storage>) -> Result<Generation, Error> + Send + Sync + 'static,
    ) -> Self {
        self.acknowledge_quorum = Some(Box::new(move |(primary, applied)| answer(primary, applied)));
        self
    }
    /// Defines the answer of [`Manager::acknowledge`].
    #[must_use]
    pub fn on_acknowledge(
        mut self,
        answer: impl Fn(&Primary, &BTreeSet<Storage>) -> Result<Generation, Error> + Send + Sync + 'static,
    ) -> Self {
        self.acknowledge = Some(Box::new(move |(primary, acknowledged)| answer(primary, acknowledged)));
        self
    }
    /// Defines the answer of [`Manager::primary_changes`].
    #[must_use]
    pub fn on_primary_changes(
        mut self,
        answer: impl Fn(Option<&HistoryPosition>) -> Result<PrimaryChanges, Error> + Send + Sync + 'static,
    ) -> Self {
        self.primary_changes = Some(Box::new(move |since| answer(since.as_ref())));
        self
    }
    /// Defines the answer of [`Manager::repositories`].
    #[must_use]
    pub fn on_repositories(
        mut self,
        answer: impl Fn(&VirtualStorage) -> Result<Vec<ListedRepository>, Error> + Send + Sync + 'static,
    ) -> Self {
        let list = |repositories: Vec<_>| RepositoryList::new(iter(repositories.into_iter().map(Ok)));
        self.repositories = Some(Box::new(move |of| answer(of).map(list)));
        self
    }
    /// Ends the manager: [`Manager::until_ended`] returns this error, also to those that wait already.
    pub fn end(&self, reason: fn() -> Error) {
        self.end.send_replace(Some(reason));
    }

    /// The mock nodes, to change their state.
    #[must_use]
    pub fn mocks(&self) -> &[MockNode<C>] {
        &self.mocks
    }
    /// The calls so far that [`Call`] names, in order.
    #[must_use]
    pub fn calls(&self) -> Vec<Call> {
        let routing =
            |call: &RecordedCall| if let RecordedCall::Routing(call) = call { Some(call.clone()) } else { None };
        self.calls_mut().iter().filter_map(routing).collect()
    }
    /// All calls so far, in order.
    #[must_use]
    pub fn all_calls(&self) -> Vec<RecordedCall> {
        self.calls_mut().clone()
    }

    fn calls_mut(&self) -> MutexGuard<'_, Vec<RecordedCall>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn answer<'a, A, T: Send + 'a>(
        &self,
        call: impl Into<RecordedCall> + Debug,
        answers: Option<&Answers<A, T>>,
        asked: &A,
    ) -> Reply<'a, T> {
        let answer = self.answer_now(call, answers, asked);
        Box::pin(async { answer })
    }

    fn answer_now<A, T>(
        &self,
        call: impl Into<RecordedCall> + Debug,
        answers: Option<&Answers<A, T>>,
        asked: &A,
    ) -> Result<T, Error> {
        let answer = match answers {
            Some(answer) => answer(asked),
            None => panic!("the mock manager has no answer to {call:?}: give it one with its `on_` method"),
        };
        self.calls_mut().push(call.into());
        answer
    }

    fn with_node(&self, primary: Primary) -> Result<RoutedPrimary<C>, Error> {
        let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
        match self.mocks.iter().map(MockNode::handle).find(|handle| *handle.node() == node) {
            Some(handle) => Ok(RoutedPrimary::new(primary, handle)),
            None => Err(Error::PrimaryNotConfigured(node)),
        }
    }
}

impl<C: Clone + Send + Sync + 'static> Manager<C> for MockManager<C> {
    fn shard<'a>(&'a self, virtual_storage: &'a VirtualStorage) -> Reply<'a, Shard<C>> {
        self.answer(Call::Shard(virtual_storage.clone()), self.shard.as_ref(), virtual_storage)
    }
    fn shard_of<'a>(&'a self, target: &'a Target) -> Reply<'a, Shard<C>> {
        self.answer(Call::ShardOf(target.clone()), self.shard_of.as_ref(), target)
    }
    fn primary<'a>(&'a self, target: &'a Target) -> Reply<'a, Primary> {
        self.answer(Call::Primary(target.clone()), self.primary.as_ref(), target)
    }
    fn synced_node<'a>(&'a self, target: &'a Target) -> Reply<'a, NodeHandle<C>> {
        self.answer(Call::SyncedNode(target.clone()), self.synced_node.as_ref(), target)
    }
    fn healthy_nodes(&self) -> HealthyNodes {
        self.calls_mut().push(Call::HealthyNodes.into());
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for node in self.mocks.iter().map(MockNode::handle) {
            let here = all.entry(node.node().virtual_storage.clone()).or_default();
            here.extend(node.is_healthy().then(|| node.storage().clone()));
        }
        HealthyNodes(all)
    }
    fn nodes(&self) -> BTreeMap<VirtualStorage, Vec<NodeHandle<C>>> {
        self.calls_mut().push(Call::Nodes.into());
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for node in self.mocks.iter().map(MockNode::handle) {
            all.entry(node.node().virtual_storage.clone()).or_default().push(node);
        }
        all
    }
    fn route<'a>(&'a self, target: &'a Target) -> Reply<'a, RoutedPrimary<C>> {
        let call = RecordedCall::Route(target.clone());
        let answer = match &self.route {
            Some(_) => self.answer_now(call, self.route.as_ref(), target),
            None => self.answer_now(call, self.primary.as_ref(), target).and_then(|primary| self.with_node(primary)),
        };
        Box::pin(async { answer })
    }
    fn acknowledge_quorum<'a>(&'a self, primary: &'a Primary, applied: &'a BTreeSet<Storage>) -> Reply<'a, Generation> {
        let call = RecordedCall::AcknowledgeQuorum(primary.clone(), applied.clone());
        self.answer(call, self.acknowledge_quorum.as_ref(), &(primary.clone(), applied.clone()))
    }
    fn acknowledge<'a>(&'a self, primary: &'a Primary, acknowledged: &'a BTreeSet<Storage>) -> Reply<'a, Generation> {
        let asked = (primary.clone(), acknowledged.clone());
        self.answer(RecordedCall::Acknowledge(asked.0.clone(), asked.1.clone()), self.acknowledge.as_ref(), &asked)
    }
    fn primary_changes<'a>(&'a self, since: Option<&'a HistoryPosition>) -> Reply<'a, PrimaryChanges> {
        let since = since.cloned();
        self.answer(RecordedCall::PrimaryChanges(since.clone()), self.primary_changes.as_ref(), &since)
    }
    fn repositories(&self, virtual_storage: &VirtualStorage) -> RepositoryList {
        let call = RecordedCall::Repositories(virtual_storage.clone());
        let answer = self.answer_now(call, self.repositories.as_ref(), virtual_storage);
        answer.unwrap_or_else(|error| RepositoryList::new(iter([Err(error)])))
    }
    fn until_ended(&self) -> BoxFuture<'static, Error> {
        self.calls_mut().push(RecordedCall::UntilEnded);
        let mut end = self.end.subscribe();
        Box::pin(async move {
            let reason = end.wait_for(Option::is_some).await.ok().and_then(|reason| *reason);
            reason.map_or(Error::Stopped, |reason| reason())
        })
    }
}

impl<C> std::fmt::Debug for MockManager<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MockManager").field("calls", &self.calls).finish_non_exhaustive()
    }
}
