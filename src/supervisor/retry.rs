//! Retries a start while the database is unavailable.

use crate::{error::Error, rules::backoff::Backoff, telemetry};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// Pauses between two attempts. They stay short, because after a power cut all clients wait for the next one.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(250));

/// Repeats `attempt` while the database is unavailable, at most for `limit` in total. Other errors are returned at
/// once. If the last attempt times out, returns the error before it, if there was one.
pub(super) async fn retry_while_unavailable<T, F: Future<Output = Result<T, Error>>>(
    limit: Duration,
    what: &str,
    attempt: impl Fn() -> F,
) -> Result<T, Error> {
    let deadline = Instant::now() + limit;
    let mut retry = RETRY;
    let mut failed = None;
    loop {
        match timeout_at(deadline, attempt()).await {
            Ok(Err(Error::StoreUnavailable(error))) if error.is_transient() => {
                if failed.is_none() {
                    telemetry::store_awaited(&error, limit);
                }
                if Instant::now() + retry.next() >= deadline {
                    return Err(Error::StoreUnavailable(error));
                }
                failed = Some(error);
            }
            Ok(answer) => return answer,
            Err(_) => {
                let timed_out =
                    Error::NotReady { waited: limit, reason: format!("the database did not {what} in time") };
                return Err(failed.map_or(timed_out, Error::StoreUnavailable));
            }
        }
        sleep(retry.pause()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{StoreError, StoreErrorKind, StoreOp};
    use std::cell::Cell;

    const LIMIT: Duration = Duration::from_secs(10);

    /// Runs a start that fails `failures` times. Returns its result, the number of attempts and its duration.
    async fn start(failures: u32, kind: StoreErrorKind) -> (Result<(), Error>, u32, Duration) {
        let (attempts, began) = (Cell::new(0), Instant::now());
        let answer = retry_while_unavailable(LIMIT, "open", || async {
            attempts.set(attempts.get() + 1);
            if attempts.get() <= failures {
                return Err(StoreError::new(StoreOp::Connect, kind.clone()).into());
            }
            Ok(())
        });
        (answer.await, attempts.get(), began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_waits_for_a_late_database_and_reports_the_last_error() {
        let (answer, attempts, took) = start(5, StoreErrorKind::Unreachable).await;
        assert!(answer.is_ok() && attempts == 6 && took < Duration::from_secs(4), "{answer:?} {took:?}");
        let (answer, attempts, took) = start(u32::MAX, StoreErrorKind::Unreachable).await;
        assert_eq!(answer.unwrap_err().store_kind(), Some(&StoreErrorKind::Unreachable));
        assert!((5..50).contains(&attempts) && took <= LIMIT && took > LIMIT / 2, "{attempts} {took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_follows_a_slow_recovery_of_the_database_at_once() {
        let ready = Instant::now() + Duration::from_millis(3_400);
        let refused = || StoreError::new(StoreOp::Connect, StoreErrorKind::Unreachable).into();
        let attempt = || async { if Instant::now() < ready { Err(refused()) } else { Ok(()) } };
        retry_while_unavailable(LIMIT, "open", attempt).await.unwrap();
        assert!(ready.elapsed() <= Duration::from_millis(250), "{:?}", ready.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn permanent_errors_are_returned_at_once() {
        for kind in [StoreErrorKind::Authentication, StoreErrorKind::DatabaseMissing, StoreErrorKind::Other] {
            let (answer, attempts, took) = start(u32::MAX, kind.clone()).await;
            assert_eq!((answer.unwrap_err().store_kind(), attempts, took), (Some(&kind), 1, Duration::ZERO));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_database_that_does_not_answer_is_an_error_after_the_limit() {
        let answer = retry_while_unavailable(LIMIT, "open", std::future::pending::<Result<(), Error>>).await;
        assert!(matches!(answer, Err(Error::NotReady { waited: LIMIT, .. })), "{answer:?}");
    }
}
