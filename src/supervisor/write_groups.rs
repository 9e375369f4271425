//! Group commit: while one transaction is stored, the next writes gather and are stored together. Writes that meet no others are
//! stored at once, in a transaction of their own, and so are those whose repository is locked.

use super::Supervisor;
use crate::{
    error::Error,
    rules::ids::RepositoryId,
    store::{Acknowledged, AppliedWrite, Copies, Outcome, StoreError, StoreErrorKind, StoreOp, WriteResult},
};
use futures_util::future::join_all;
use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::{Mutex, OwnedMutexGuard, mpsc, oneshot},
    time::timeout,
};

/// Number of writes from which a transaction takes no further callers, and maximum number of callers that wait.
const WRITES_MAX: (usize, usize) = (256, 4_096);
/// Time after which the next transaction begins although the last one still runs: it may wait for a lock.
const TURN_MAX: Duration = Duration::from_millis(100);

const LOCKED: Outcome<WriteResult> = Outcome::Done(WriteResult::Locked);

type Outcomes = Vec<Outcome<WriteResult>>;

/// The writes of one caller.
struct Waiting {
    writes: Vec<AppliedWrite>,
    answer: oneshot::Sender<Result<Outcomes, Error>>,
}

pub(super) struct WriteGroups {
    waiting: mpsc::Sender<Waiting>,
    /// The task that holds it stores the next transaction.
    turn: Arc<Mutex<mpsc::Receiver<Waiting>>>,
}

impl Default for WriteGroups {
    fn default() -> Self {
        let (waiting, receiver) = mpsc::channel(WRITES_MAX.1);
        Self { waiting, turn: Arc::new(Mutex::new(receiver)) }
    }
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Stores writes in their order, together with those of other callers if there are many. Returns a result for each.
    pub(super) async fn store_writes(
        &self,
        writes: &[AppliedWrite],
    ) -> Result<Vec<Result<Acknowledged, Error>>, Error> {
        let outcomes = match self.inner.write_groups.turn.try_lock() {
            Ok(turn) => in_turn(self.store_alone(writes), turn).await?,
            Err(_) => self.store_in_group(writes.to_vec()).await?,
        };
        let mut locked = BTreeMap::<RepositoryId, Vec<AppliedWrite>>::new();
        for (write, _) in writes.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == LOCKED) {
            locked.entry(write.repository).or_default().push(write.clone());
        }
        let repeated =
            locked.iter().map(async |(id, writes)| (*id, self.store_alone(writes).await.map(Vec::into_iter)));
        let mut repeated: BTreeMap<_, _> = join_all(repeated).await.into_iter().collect();
        let result_of = |(write, outcome): (&AppliedWrite, _)| match repeated.get_mut(&write.repository) {
            Some(Ok(outcomes)) => result(outcomes.next().unwrap_or(LOCKED)),
            Some(Err(error)) => Err(same(error)),
            None => result(outcome),
        };
        Ok(writes.iter().zip(outcomes).map(result_of).collect())
    }

    async fn store_alone(&self, writes: &[AppliedWrite]) -> Result<Outcomes, Error> {
        let store = &self.inner.store;
        if let [AppliedWrite { repository, fence, applied, copies: Copies::AtLeast(1), .. }] = writes {
            // All stores have this operation, and it is cheaper.
            let single = async || {
                let outcome = store.write_acknowledge(*repository, Some(fence), applied).await?;
                Ok(all_or_none(vec![outcome.map(WriteResult::Acknowledged)]))
            };
            return self.change(single).await;
        }
        self.change(async || {
            let what = "this store cannot count the copies of a write: it has no `writes_acknowledge`";
            let unable = || StoreError::with_source(StoreOp::WritesAcknowledge, StoreErrorKind::Other, what);
            store.writes_acknowledge(writes).await?.map(all_or_none).ok_or_else(unable)
        })
        .await
    }

    async fn store_in_group(&self, writes: Vec<AppliedWrite>) -> Result<Outcomes, Error> {
        let groups = &self.inner.write_groups;
        let (answer, mut answered) = oneshot::channel();
        groups.waiting.try_send(Waiting { writes, answer }).map_err(|_| Error::Busy)?;
        let stored = async {
            loop {
                let turn = tokio::select! {
                    biased;
                    done = &mut answered => return done.unwrap_or_else(|_| Err(no_outcome())),
                    turn = Arc::clone(&groups.turn).lock_owned() => turn,
                };
                if turn.is_empty() {
                    // These writes are in a transaction that takes longer than its turn.
                    drop(turn);
                    return answered.await.unwrap_or_else(|_| Err(no_outcome()));
                }
                // A task of its own: the others get their answers even if this caller goes away.
                drop(tokio::spawn(self.clone().store_group(turn)));
            }
        };
        let limit = self.inner.request_timeout;
        timeout(limit, stored).await.unwrap_or(Err(Error::Timeout(limit)))
    }

    async fn store_group(self, mut turn: OwnedMutexGuard<mpsc::Receiver<Waiting>>) {
        let (mut writes, mut callers) = (Vec::new(), Vec::new());
        while writes.len() < WRITES_MAX.0
            && let Ok(one) = turn.try_recv()
        {
            // Those whose callers have given up are not stored.
            if !one.answer.is_closed() {
                callers.push((one.writes.len(), one.answer));
                writes.extend(one.writes);
            }
        }
        if callers.is_empty() {
            return;
        }
        let stored = async || {
            let outcomes = self.inner.store.writes_acknowledge(&writes).await?;
            // A store of your own may only know single writes.
            Ok(all_or_none(outcomes.unwrap_or_else(|| vec![LOCKED; writes.len()])))
        };
        let mut outcomes = in_turn(self.change(stored), turn).await.map(Vec::into_iter);
        for (count, answer) in callers {
            let own = outcomes.as_mut().map(|all| all.take(count).collect()).map_err(|error| same(error));
            // Fails if the caller has gone.
            let _ = answer.send(own);
        }
    }
}

/// Runs a transaction, and lets the next one begin at its end or after [`TURN_MAX`].
async fn in_turn<T>(transaction: impl Future<Output = T>, turn: impl Sized) -> T {
    let mut transaction = pin!(transaction);
    let done = timeout(TURN_MAX, &mut transaction).await;
    drop(turn);
    match done {
        Ok(done) => done,
        Err(_) => transaction.await,
    }
}

/// A change of the era concerns all writes of a transaction.
fn all_or_none(outcomes: Outcomes) -> Outcome<Outcomes> {
    if outcomes.contains(&Outcome::EraChanged) { Outcome::EraChanged } else { Outcome::Done(outcomes) }
}

fn result(outcome: Outcome<WriteResult>) -> Result<Acknowledged, Error> {
    match outcome {
        Outcome::Done(WriteResult::Acknowledged(acknowledged)) => Ok(acknowledged),
        Outcome::Done(WriteResult::TooFewCopies { copies, needed }) => Err(Error::TooFewCopies { copies, needed }),
        Outcome::NotFound => Err(Error::RepositoryNotFound),
        Outcome::Stale(current) => Err(Error::StaleEpoch(current)),
        Outcome::EraChanged | Outcome::Done(WriteResult::Locked) => Err(Error::Contended),
        Outcome::Refused(why) => Err(Error::Refused(why)),
    }
}

/// The error of a write whose transaction has panicked or was cancelled, or for which the store has returned nothing.
pub(super) fn no_outcome() -> Error {
    let what = "the transaction has ended without an outcome for this write";
    StoreError::with_source(StoreOp::WritesAcknowledge, StoreErrorKind::ConnectionLost, what).into()
}

/// The error of a whole transaction, for each of its writes.
fn same(error: &Error) -> Error {
    if let Error::Timeout(limit) = error {
        Error::Timeout(*limit)
    } else if let Error::StoreUnavailable(error) = error {
        Error::StoreUnavailable(error.same())
    } else {
        Error::Contended
    }
}
