//! Paces the first calls to new primaries. Each starts a takeover, which costs its sidecars as much as several writes. A thousand at
//! once would delay their health checks, until the survivors of a failure are voted down, too.

use std::{convert::Infallible, future::pending, time::Duration};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};

/// Maximum number of takeovers that one router has in progress.
const RUNNING_MAX: usize = 256;
/// Time after which a call no longer counts: it may be a long one, or its node may hang.
const COUNTED_FOR: Duration = Duration::from_millis(500);
/// Time after which a call is sent out of turn.
const WAIT_MAX: Duration = Duration::from_secs(3);

pub(super) struct Takeovers(Semaphore);

impl Default for Takeovers {
    fn default() -> Self {
        Self(Semaphore::new(RUNNING_MAX))
    }
}

impl Takeovers {
    pub(super) async fn run<T>(&self, call: impl Future<Output = T>) -> T {
        let turn = timeout(WAIT_MAX, self.0.acquire()).await;
        let expiry = async move {
            sleep(COUNTED_FOR).await;
            drop(turn);
            pending::<Infallible>().await
        };
        tokio::select! {
            biased;
            result = call => result,
            never = expiry => match never {},
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn a_takeover_waits_for_earlier_ones_but_not_for_long_calls() {
        let quick = Duration::from_millis(10);
        let long = Duration::from_secs(60);
        for (earlier, each_takes, delay) in [
            (RUNNING_MAX - 1, long, Duration::ZERO),
            (RUNNING_MAX, quick, quick),
            (RUNNING_MAX, long, COUNTED_FOR),
            (RUNNING_MAX * 10, long, WAIT_MAX),
        ] {
            let takeovers = Takeovers::default();
            let began = Instant::now();
            let call = async || {
                let waited = began.elapsed();
                sleep(each_takes).await;
                waited
            };
            let waits = join_all((0..=earlier).map(|_| takeovers.run(call()))).await;
            assert_eq!(waits.into_iter().max(), Some(delay));
        }
    }
}
