//! Waits for a condition with a deadline.

use std::{future::Future, time::Duration};

/// Waits until `holds` returns true. Panics with `what` after `limit`.
pub async fn until(what: &str, limit: Duration, mut holds: impl FnMut() -> bool) {
    until_async(what, limit, async || holds()).await;
}

/// Like [`until`], for an asynchronous condition.
pub async fn until_async(what: &str, limit: Duration, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        let began = tokio::time::Instant::now();
        while !holds().await {
            // A long wait on a paused clock would otherwise spend more CPU on polling than on what it waits for.
            tokio::time::sleep((began.elapsed() / 100).clamp(Duration::from_millis(2), Duration::from_millis(100)))
                .await;
        }
    };
    assert!(tokio::time::timeout(limit, waiting).await.is_ok(), "not within {limit:?}: {what}");
}

/// Waits for a future. Panics with `what` after `limit`.
pub async fn within<T>(what: &str, limit: Duration, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(limit, future).await {
        Ok(value) => value,
        Err(_) => panic!("not within {limit:?}: {what}"),
    }
}
