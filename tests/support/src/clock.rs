//! Bounds on time for tests with real sockets, which hold however busy the machine is.

use std::{sync::mpsc, time::Duration};
use tokio::time::{self, Instant};

/// The real time after which a future counts as waiting for a timer.
const HANG: Duration = Duration::from_secs(60);

/// Runs a future while the runtime's clock stands still, and panics if it waits for a timer.
pub async fn at_once<T>(future: impl Future<Output = T>) -> T {
    time::pause();
    // A paused clock jumps to the next timer while the runtime waits for I/O, unless a blocking task runs.
    let (_running, ended) = mpsc::channel::<()>();
    let blocker = tokio::task::spawn_blocking(move || ended.recv_timeout(HANG));
    let output = tokio::select! {
        output = future => output,
        _ = blocker => panic!("it did not end while the clock stood still"),
    };
    time::resume();
    output
}

/// Runs a future that only its timeout can end, and panics unless that is `timeout`. The clock must be paused.
pub async fn ends_after<T>(timeout: Duration, future: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let output = future.await;
    let took = began.elapsed();
    // Timers are rounded up to milliseconds.
    assert!(took >= timeout && took <= timeout + Duration::from_millis(2), "{took:?} instead of {timeout:?}");
    output
}

/// Moves the runtime's running clock ahead.
pub async fn skip(duration: Duration) {
    time::pause();
    time::advance(duration).await;
    time::resume();
}

/// Runs a future, and panics if it waits for timers of more than `budget`.
///
/// Each turn of the runtime counts as a millisecond, so that servers in the same runtime respond before timeouts expire.
pub async fn within<T>(budget: Duration, future: impl Future<Output = T>) -> T {
    let ticks = async {
        for _ in 0..budget.as_millis() {
            time::advance(Duration::from_millis(1)).await;
        }
    };
    at_once(async { tokio::join!(future, ticks).0 }).await
}
