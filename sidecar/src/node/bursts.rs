//! Gathers the engine's requests while many repositories ask at once, as after a node's failure. They then share statements in the
//! database, and their replies share fsyncs. Outside such a burst no request is delayed or dropped.

use quorate::rules::sidecar::{Request, RequestKind};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

/// Maximum number of requests in a batch: as many as a supervisor carries out at a time.
const BATCH_MAX: usize = 256;
/// One repository does not ask so much at once.
const BURST_MIN: usize = 4;
/// The time between two batches of a burst, unless they are full.
const PAUSE: Duration = Duration::from_millis(25);
/// Replies take longer during a burst. Takeovers that ask again within this time would only add to the load.
const REPEAT_AFTER: Duration = Duration::from_millis(250);

pub(super) struct Bursts {
    requests: mpsc::Receiver<(Arc<str>, Request)>,
    /// The size of the last batch, with its repetitions.
    last_size: usize,
    /// When each takeover has asked for the in-sync set, by its random id.
    asked: HashMap<u64, Instant>,
}

impl Bursts {
    pub(super) fn of(requests: mpsc::Receiver<(Arc<str>, Request)>) -> Self {
        Self { requests, last_size: 0, asked: HashMap::new() }
    }

    /// `None`: the engine has ended.
    pub(super) async fn next_batch(&mut self) -> Option<Vec<(Arc<str>, Request)>> {
        if (BURST_MIN..BATCH_MAX).contains(&self.last_size) {
            sleep(PAUSE).await;
        }
        let mut batch = Vec::new();
        self.last_size = self.requests.recv_many(&mut batch, BATCH_MAX).await;

        let now = Instant::now();
        self.asked.retain(|_, at| self.last_size >= BURST_MIN && now - *at < REPEAT_AFTER);
        batch.retain(|(_, request)| request.kind != RequestKind::InSync || !self.asked.contains_key(&request.id));
        let questions = batch.iter().filter(|(_, request)| request.kind == RequestKind::InSync);
        self.asked.extend(questions.map(|(_, request)| (request.id, now)));
        (self.last_size > 0).then_some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate::rules::{ids::RepositoryId, sidecar::Claim};

    /// Queues the same requests twice, so far apart. Returns how many pass the second time, and their delay.
    async fn repeat(count: usize, kind: RequestKind, apart: Duration) -> (usize, Duration) {
        let (sender, requests) = mpsc::channel(BATCH_MAX);
        let mut bursts = Bursts::of(requests);
        let claim = Claim { repository: RepositoryId(1), epoch: "1.1".parse().unwrap(), primary: None };
        let mut ask = async || {
            for id in 0..count as u64 {
                sender.try_send(("a".into(), Request { claim: claim.clone(), id, kind: kind.clone() })).unwrap();
            }
            let began = Instant::now();
            (bursts.next_batch().await.unwrap().len(), began.elapsed())
        };
        assert_eq!(ask().await, (count, Duration::ZERO));
        tokio::time::advance(apart).await;
        ask().await
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_burst_with_room_in_its_batches_delays_requests() {
        for (count, delay) in [(BURST_MIN - 1, Duration::ZERO), (BURST_MIN, PAUSE), (BATCH_MAX, Duration::ZERO)] {
            assert_eq!(repeat(count, RequestKind::Isolated, Duration::ZERO).await, (count, delay));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_early_repetition_during_a_burst_is_dropped() {
        assert_eq!(repeat(1, RequestKind::InSync, Duration::ZERO).await.0, 1);
        assert_eq!(repeat(BURST_MIN, RequestKind::InSync, Duration::ZERO).await.0, 0);
        assert_eq!(repeat(BURST_MIN, RequestKind::InSync, REPEAT_AFTER).await.0, BURST_MIN);
    }
}
