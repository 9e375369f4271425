//! Who has sent a write. A request id counts only for the same request of the same caller, and a caller whose writes keep ending with an
//! ambiguous status is throttled, because each of them costs digests or a snapshot.

use super::Service;
use http::HeaderMap;
use quorate::rules::sidecar::Condition;
use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::OwnedMutexGuard,
    time::{Instant, sleep_until},
};
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

/// Metadata is a credential if its key contains one of these. Other metadata, such as a trace id, may differ in a retry.
const CREDENTIALS: [&str; 9] = ["auth", "token", "key", "cookie", "secret", "passw", "credential", "session", "cert"];
/// A caller owes so many times the time that it took to resolve an ambiguous status, within [`CHARGE_MIN`] and [`DEBT_MAX`].
const CHARGE_FACTOR: u32 = 4;
const CHARGE_MIN: Duration = Duration::from_millis(200);
const DEBT_MAX: Duration = Duration::from_secs(8);
/// The time that is taken for a snapshot, whose end the sidecar that charges it does not see.
pub(crate) const SNAPSHOT_COST: Duration = Duration::from_millis(500);
/// Its writes wait while it owes more than this.
const CREDIT: Duration = Duration::from_secs(4);
/// Maximum number of callers with a debt.
const DEBTORS_MAX: usize = 10_000;

/// A digest of the credentials in the metadata, and of the values of `more_keys`.
pub(crate) fn identify(headers: &HeaderMap, more_keys: &BTreeSet<String>) -> u64 {
    let names_caller = |key: &str| CREDENTIALS.iter().any(|part| key.contains(part)) || more_keys.contains(key);
    let credentials = headers.iter().filter(|(key, _)| names_caller(key.as_str()));
    let sorted: BTreeSet<_> = credentials.map(|(key, value)| (key.as_str(), value.as_bytes())).collect();
    let mut hash = Xxh3::new();
    for (key, value) in sorted {
        for part in [key.as_bytes(), b":", value, b"\n"] {
            hash.update(part);
        }
    }
    hash.digest()
}

/// One caller's use of one method on one repository. Callers without credentials share it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Account(u64);

impl Account {
    pub(crate) fn of(caller: u64, path: &str, method: &str) -> Self {
        Self(xxh3_64_with_seed(method.as_bytes(), xxh3_64_with_seed(path.as_bytes(), caller)))
    }
}

#[derive(Clone)]
struct Debt {
    paid_at: Instant,
    turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
pub(crate) struct Debts(Mutex<HashMap<Account, Debt>>);

impl Debts {
    fn all(&self) -> MutexGuard<'_, HashMap<Account, Debt>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn owed(&self, account: Account) -> Option<Debt> {
        self.all().get(&account).filter(|debt| debt.paid_at > Instant::now() + CREDIT / 2).cloned()
    }

    /// Returns when a write may begin. Near its limit a caller has one write at a time, until the result is dropped.
    pub(crate) async fn admit(&self, account: Account) -> Option<OwnedMutexGuard<()>> {
        let turn = self.owed(account)?.turn.lock_owned().await;
        sleep_until(self.owed(account)?.paid_at.checked_sub(CREDIT)?).await;
        Some(turn)
    }

    /// Returns whether the caller is throttled from now on.
    fn charge(&self, account: Account, took: Duration) -> bool {
        let now = Instant::now();
        let mut all = self.all();
        if all.len() >= DEBTORS_MAX && !all.contains_key(&account) {
            return false;
        }
        let debt = all.entry(account).or_insert_with(|| Debt { paid_at: now, turn: Arc::default() });
        debt.paid_at = (debt.paid_at.max(now) + (took * CHARGE_FACTOR).max(CHARGE_MIN)).min(now + DEBT_MAX);
        debt.paid_at > now + CREDIT
    }

    pub(crate) fn forget_paid(&self) {
        let now = Instant::now();
        self.all().retain(|_, debt| debt.paid_at > now);
    }
}

/// Tells operators while the caller is throttled.
pub(crate) fn charge(service: &Service, path: &str, method: &str, caller: u64, cost: Duration) {
    if service.debts.charge(Account::of(caller, path, method), cost) {
        let why = format!("a caller of {method} is throttled, because its writes end with ambiguous statuses");
        service.findings.set(path, &service.name, Condition::Failing(why));
    }
}
