//! A handle for the supervisor's own actors, which must not keep it running.

use super::{Inner, Supervisor, cached_storages::CachedStorages, repositories::random};
use crate::{
    actors::{Operation, operation},
    error::Error,
};
use std::sync::{Arc, Weak};

pub(super) struct WeakSupervisor<C>(Weak<Inner<C>>);

impl<C> Clone for WeakSupervisor<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C: Clone + Send + Sync + 'static> WeakSupervisor<C> {
    pub(super) fn upgrade(&self) -> Result<Supervisor<C>, Error> {
        self.0.upgrade().map(Supervisor::around).ok_or(Error::Stopped)
    }
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    pub(super) fn around(inner: Arc<Inner<C>>) -> Self {
        let storages = CachedStorages::new(inner.store.clone(), inner.synced.clone(), inner.request_timeout);
        Supervisor { inner, storages: Arc::new(storages), random: Arc::new(random) }
    }

    /// Hands an actor one of the supervisor's operations. It ends with the supervisor, whose name and lease another process may have then.
    pub(super) fn operation<I: 'static, O>(
        &self,
        run: impl AsyncFn(Self, I) -> Result<O, Error> + Copy + Send + Sync + 'static,
    ) -> Operation<I, O> {
        let weak = self.downgrade();
        operation(move |input| {
            let supervisor = weak.upgrade();
            async move {
                let supervisor = supervisor?;
                tokio::select! {
                    biased;
                    end = supervisor.until_ended() => Err(end),
                    result = run(supervisor, input) => result,
                }
            }
        })
    }

    pub(super) fn downgrade(&self) -> WeakSupervisor<C> {
        WeakSupervisor(Arc::downgrade(&self.inner))
    }
}
