//! A handle for the supervisor's own tasks, which must not keep it running.

use super::{Inner, Supervisor, cached_storages::CachedStorages, repositories::random};
use crate::error::Error;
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

    pub(super) fn downgrade(&self) -> WeakSupervisor<C> {
        WeakSupervisor(Arc::downgrade(&self.inner))
    }
}
