//! Waits with a deadline.

use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Any error: the command exits with its message.
pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Retries until an attempt succeeds. The error has `what` and the last failure.
pub(super) async fn until<T>(
    limit: Duration,
    what: &str,
    mut attempt: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut last = String::new();
    let attempts = async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => last = format!("; last error: {error}"),
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let ended = timeout(limit, attempts).await;
    ended.map_err(|_| format!("timed out after {limit:?}: {what}{last}").into())
}
