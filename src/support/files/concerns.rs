//! What is wrong with the credential files of this process, for its reports. The readers of those files are deep inside connections and
//! listeners, and all of them decide whether the process can start again, so the list belongs to the process.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

/// Maximum number of reported texts of each kind.
const REPORTED_MAX: usize = 10;

type Texts = Mutex<Vec<String>>;

/// The concerns of one kind. No text quotes a file.
pub struct Concerns(Mutex<Vec<Weak<Texts>>>);

/// Files that have changed and cannot be used, so that the next start would fail.
pub static UNUSABLE_CREDENTIALS: Concerns = Concerns(Mutex::new(Vec::new()));
/// Lines of token files that probably do not mean what they say.
pub static SUSPECT_TOKEN_LINES: Concerns = Concerns(Mutex::new(Vec::new()));

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Concerns {
    /// The present ones, sorted.
    #[must_use]
    pub fn list(&self) -> Vec<String> {
        let readers: Vec<_> = lock(&self.0).iter().filter_map(Weak::upgrade).collect();
        let texts: BTreeSet<String> = readers.iter().flat_map(|texts| lock(texts).clone()).collect();
        texts.into_iter().take(REPORTED_MAX).collect()
    }

    pub(crate) fn register(&self) -> OwnConcerns {
        let texts = Arc::default();
        let mut readers = lock(&self.0);
        readers.retain(|reader| reader.strong_count() > 0);
        readers.push(Arc::downgrade(&texts));
        OwnConcerns(texts)
    }
}

impl std::fmt::Debug for Concerns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.list()).finish()
    }
}

/// The concerns of one reader. They end when it is dropped.
pub(crate) struct OwnConcerns(Arc<Texts>);

impl OwnConcerns {
    /// Replaces them, and returns whether they have changed.
    pub(crate) fn replace(&self, texts: &[String]) -> bool {
        std::mem::replace(&mut *lock(&self.0), texts.to_vec()) != texts
    }
}
