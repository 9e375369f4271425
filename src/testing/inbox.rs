//! A stand-in for any actor, which keeps the messages it receives.

use actix::prelude::*;
use std::{any::type_name, sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

/// An actor that keeps every message of one type. Typed, unlike actix's `Mocker`.
#[derive(Debug)]
pub struct Inbox<M: Message<Result = ()> + Clone + Send + Sync + Unpin + 'static> {
    received: Arc<watch::Sender<Vec<M>>>,
}

/// The messages received by an [`Inbox`]. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Received<M> {
    messages: watch::Receiver<Vec<M>>,
}

impl<M: Message<Result = ()> + Clone + Send + Sync + Unpin + 'static> Inbox<M> {
    /// Starts an inbox. Returns its address and the received messages.
    #[must_use]
    pub fn start() -> (Addr<Self>, Received<M>) {
        let received = Arc::new(watch::Sender::new(Vec::new()));
        let messages = received.subscribe();
        (Inbox { received }.start(), Received { messages })
    }
}

impl<M: Message<Result = ()> + Clone + Send + Sync + Unpin + 'static> Actor for Inbox<M> {
    type Context = Context<Self>;
}

impl<M: Message<Result = ()> + Clone + Send + Sync + Unpin + 'static> Handler<M> for Inbox<M> {
    type Result = ();
    fn handle(&mut self, message: M, _: &mut Context<Self>) {
        self.received.send_modify(|all| all.push(message));
    }
}

impl<M: Clone> Received<M> {
    /// All messages so far, oldest first.
    #[must_use]
    pub fn all(&self) -> Vec<M> {
        self.messages.borrow().clone()
    }
    /// The latest message.
    #[must_use]
    pub fn last(&self) -> Option<M> {
        self.messages.borrow().last().cloned()
    }
    /// Waits until the latest message is as wanted, and returns it. Panics after a minute.
    pub async fn until(&self, is_wanted: impl Fn(&M) -> bool) -> M {
        let mut messages = self.messages.clone();
        let arrived =
            timeout(Duration::from_secs(60), messages.wait_for(|all| all.last().is_some_and(&is_wanted))).await;
        let wanted = arrived.ok().and_then(|all| all.ok()?.last().cloned());
        wanted
            .unwrap_or_else(|| panic!("the wanted {} has not arrived; {} others have", type_name::<M>(), self.count()))
    }
    /// The number of messages.
    #[must_use]
    pub fn count(&self) -> usize {
        self.messages.borrow().len()
    }
}
