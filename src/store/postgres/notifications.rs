//! Writes, and their notifications.
//!
//! NOTIFY takes a lock for all databases of the server, and a transaction that notifies holds it until its commit is on
//! disk. If its server process is frozen meanwhile, every other transaction that notifies fails. So a write returns its
//! notifications, which are sent after its commit in a transaction that does not wait for the disk. If one is lost, the
//! listeners find its row in `changes` at their next check.

use super::{PostgresStore, Request, json, missing};
use crate::store::{StoreError, StoreOp, rows, statement::Statement};
use futures_util::future::poll_immediate;
use serde::Deserialize;
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A statement that calls a writing function and returns its result with the notifications. (CASE fixes the order.)
macro_rules! write_call {
    ($call:literal) => {
        concat!(
            "SELECT quorate_notify_later(CASE WHEN set_config('quorate.notifications', '[]', true) = '[]' THEN ",
            $call,
            " END)::text AS document"
        )
    };
}
pub(super) use write_call;

pub(super) const NOTIFY: &str = "SELECT pg_notify(quorate_scoped(told ->> 0), told ->> 1)::text AS document
FROM json_array_elements($1::json) told";
/// Time limit for sending one notification. After that the connection is needed for other work, such as heartbeats.
const LIMIT: Duration = Duration::from_millis(250);
/// Maximum number of notifications that wait for a connection. Further ones are left to the listeners' checks.
const MAX_QUEUED: usize = 1_000;

/// Channel, without the prefix, and payload.
type Notification = (String, String);

/// The notifications in a write's result.
#[derive(Default, Deserialize)]
struct WriteNotifications {
    /// Payloads about elections.
    #[serde(default)]
    #[serde(rename = "tell")]
    elections: Vec<String>,
    #[serde(default)]
    notifications: Vec<Notification>,
}

/// Sends notifications over a few connections. If a process that holds NOTIFY's lock is frozen, the others wait, and
/// must leave connections for lookups.
pub(super) struct Notifier {
    senders: Arc<Semaphore>,
    waiting: Mutex<Vec<Notification>>,
}

impl Notifier {
    pub(super) fn new(pool_size: usize) -> Notifier {
        Notifier { senders: Arc::new(Semaphore::new(pool_size.div_ceil(4))), waiting: Mutex::default() }
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<Notification>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues notifications. `None`: the maximum number of senders is running, and one of them will send these.
    fn add(&self, notifications: impl Iterator<Item = Notification>) -> Option<OwnedSemaphorePermit> {
        let mut waiting = self.waiting();
        let room = MAX_QUEUED.saturating_sub(waiting.len());
        waiting.extend(notifications.take(room));
        Arc::clone(&self.senders).try_acquire_owned().ok()
    }

    /// The next notification to send. If there is none, the sender ends before another can be queued for it.
    fn next(&self, sender: &mut Option<OwnedSemaphorePermit>) -> Option<Vec<Notification>> {
        let mut waiting = self.waiting();
        if waiting.is_empty() {
            sender.take();
            return None;
        }
        Some(std::mem::take(&mut waiting))
    }
}

impl PostgresStore {
    /// Sends a write, and its notifications after the commit. They are sent before this returns, whatever happens to
    /// the caller's runtime, but their result is not awaited.
    pub(super) async fn write(&self, op: StoreOp, write: Statement) -> Result<String, StoreError> {
        let mut connection = self.connection(op).await?;
        let request = Request::new(op, &write)?;
        let answer =
            self.send_on(&mut connection, op, &request, None).await?.document(op)?.ok_or_else(|| missing(op))?;
        let WriteNotifications { elections, notifications } =
            rows::decode::<Option<_>>(op, &answer)?.unwrap_or_default();
        if elections.is_empty() && notifications.is_empty() {
            return Ok(answer);
        }
        let elections = elections.into_iter().map(|payload| ("primaries".to_owned(), payload));
        let notifier = Arc::clone(&self.pool_of(op).notifier);
        if let Some(sender) = notifier.add(elections.chain(notifications)) {
            let options = Arc::clone(&self.options);
            let mut sending = Box::pin(async move {
                let mut sender = Some(sender);
                while let Some(notifications) = notifier.next(&mut sender) {
                    let Ok(notifications) = json(op, &notifications) else { continue };
                    let Ok(notify) = Request::new(op, &Statement::new(NOTIFY).text(notifications)) else { continue };
                    let _ = tokio::time::timeout(LIMIT, connection.send_at_once(op, &notify, &options)).await;
                }
            });
            if poll_immediate(&mut sending).await.is_none() {
                tokio::spawn(sending);
            }
        }
        Ok(answer)
    }

    /// Sends a write as `write` does, and decodes its result.
    pub(super) async fn written<T: serde::de::DeserializeOwned>(
        &self,
        op: StoreOp,
        write: Statement,
    ) -> Result<T, StoreError> {
        rows::decode(op, &self.write(op, write).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_running_sender_also_sends_later_notifications() {
        let notifier = Notifier::new(4);
        let notification = |payload: &str| ("channel".to_owned(), payload.to_owned());
        let mut sender = notifier.add([notification("a")].into_iter());
        assert!(sender.is_some());
        assert_eq!(notifier.next(&mut sender), Some(vec![notification("a")]));
        assert!(notifier.add([notification("b")].into_iter()).is_none(), "one connection in four sends");
        assert!(notifier.add([notification("c")].into_iter()).is_none());
        assert_eq!(notifier.next(&mut sender), Some(vec![notification("b"), notification("c")]));
        assert_eq!(notifier.next(&mut sender), None);
        assert!(notifier.add([notification("d")].into_iter()).is_some(), "the sender has ended");
    }
}
