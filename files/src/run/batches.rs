//! Takes the output of TCP connections to the gate in batches.
//!
//! Most clients send a request when they have the previous response. On their own they fall into two groups that use the cuts in turns,
//! so that each response waits for two. A batch therefore waits briefly for the connections of the one before.

use std::{mem, time::Duration};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

/// Fewer busy connections never wait for each other.
const BUSY_MIN: usize = 16;
/// How long after a release its connections are expected back.
const RETURN_TIMEOUT: Duration = Duration::from_millis(3);

/// The queue is bounded by the number of connections, each of which waits once at a time.
pub(crate) struct Batches(mpsc::UnboundedSender<oneshot::Sender<()>>);

impl Batches {
    /// `pass` takes all earlier output through the gate. It returns `None` if the run has ended.
    pub(super) fn start<F>(pass: impl Fn() -> F + Send + 'static) -> Self
    where
        F: Future<Output = Option<()>> + Send + 'static,
    {
        let (sender, arrivals) = mpsc::unbounded_channel();
        tokio::spawn(release(arrivals, pass));
        Self(sender)
    }

    /// Waits until what the program has sent may leave. `None`: the run has ended.
    pub(crate) async fn until_released(&self) -> Option<()> {
        let (reply, released) = oneshot::channel();
        self.0.send(reply).ok()?;
        released.await.ok()
    }
}

async fn release<F>(mut arrivals: mpsc::UnboundedReceiver<oneshot::Sender<()>>, pass: impl Fn() -> F)
where
    F: Future<Output = Option<()>>,
{
    let mut batch = Vec::new();
    while !batch.is_empty() || arrivals.recv_many(&mut batch, usize::MAX).await > 0 {
        if pass().await.is_none() {
            return;
        }
        // Counted before the release, after which the batch's connections come back.
        let busy = batch.len() + arrivals.len();
        for reply in mem::take(&mut batch) {
            _ = reply.send(());
        }

        if busy >= BUSY_MIN {
            let gather = async { while batch.len() < busy && arrivals.recv_many(&mut batch, usize::MAX).await > 0 {} };
            _ = timeout(RETURN_TIMEOUT, gather).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep};

    const CUT: Duration = Duration::from_millis(10);
    const TURNAROUND: Duration = Duration::from_millis(1);

    fn batches() -> Batches {
        Batches::start(async || {
            sleep(CUT).await;
            Some(())
        })
    }

    /// Returns how long the last response has waited.
    async fn client(batches: &Batches, delay: Duration, requests: usize) -> Duration {
        sleep(delay).await;
        let mut waited = Duration::ZERO;
        for _ in 0..requests {
            let sent = Instant::now();
            batches.until_released().await.unwrap();
            waited = sent.elapsed();
            assert!(waited >= CUT, "it has left with a cut that began before it");
            sleep(TURNAROUND).await;
        }
        waited
    }

    #[tokio::test(start_paused = true)]
    async fn two_groups_of_busy_connections_come_to_share_each_cut() {
        let batches = batches();
        let groups = [(Duration::ZERO, 5), (CUT / 2, 4)].repeat(BUSY_MIN);
        let waits = join_all(groups.into_iter().map(|(delay, requests)| client(&batches, delay, requests))).await;
        assert_eq!(waits, [CUT; 2 * BUSY_MIN]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_waits_briefly_for_many_connections_that_have_gone_and_not_for_few() {
        for (gone, expected) in [(BUSY_MIN - 2, CUT), (BUSY_MIN, CUT + RETURN_TIMEOUT - TURNAROUND)] {
            let batches = batches();
            let others = join_all((0..gone).map(|_| client(&batches, Duration::ZERO, 1)));
            assert_eq!(tokio::join!(others, client(&batches, Duration::ZERO, 2)).1, expected);
        }
    }

    #[tokio::test]
    async fn nothing_is_released_after_the_end_of_the_run() {
        let batches = Batches::start(async || None);
        for _ in 0..2 {
            assert_eq!(batches.until_released().await, None);
        }
    }
}
