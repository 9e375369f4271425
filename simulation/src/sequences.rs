//! Faults and calls in an exact order, for nodes with the library. Random histories have these orders too seldom.

use crate::{
    client::{ending, list, put, send_upload},
    faults::{WHOLE_WITHIN, World},
    network::Machine,
    plan::Event,
    records::{Ending, Entry},
    upload::Upload,
};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

/// Longer than a call takes, and shorter than the timeout of a probe.
const A_MOMENT: Duration = Duration::from_millis(300);
/// Time in which supervisors notice that a node has come or gone, and act on it.
const NOTICED_WITHIN: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sequence {
    /// A router that has missed a switchover gets a read from the primary.
    MissedSwitchover,
    /// A replica has a running write, and is to be copied from one that lacks it.
    CopyDuringWrite,
    /// A copy waits for a primary that is replaced meanwhile.
    CopyFromDeposed,
    /// The primary is replaced during a large upload, and its successor responds before it reads the retry.
    RetriedUpload,
    /// All nodes die after the primary has applied a write, and stay away until the router gives up.
    AbandonedRetry,
}

impl Sequence {
    /// The sequences take turns. `repeats`: whether routers retry writes whose outcome is unknown.
    pub(crate) fn of(turn: u64, nodes: usize, repeats: bool) -> Self {
        let choices: &[Self] = if repeats {
            &[Self::AbandonedRetry, Self::MissedSwitchover]
        } else if nodes >= 5 {
            // It needs a write quorum beside the former primary and the replica that copies.
            &[Self::CopyFromDeposed]
        } else {
            &[Self::RetriedUpload, Self::CopyDuringWrite]
        };
        choices[turn as usize % choices.len()]
    }
}

impl World {
    /// Plays on the first repository. Short writes go through the first router, and uploads through the last.
    pub(crate) async fn play_sequence(&self, sequence: Sequence) {
        self.records.allow_single_copies(false);
        self.heal().await;
        if timeout(WHOLE_WITHIN, self.until_whole(false)).await.is_err() {
            return self.say(format!("{sequence:?} is left out"));
        }
        self.records.count("sequences");
        self.write_entry().await;

        let primary = self.recorded_primary(0).await;
        match sequence {
            Sequence::MissedSwitchover => self.miss_switchover(primary).await,
            Sequence::CopyDuringWrite => self.copy_during_write(primary).await,
            Sequence::CopyFromDeposed => self.depose_source(primary).await,
            Sequence::RetriedUpload => self.retry_upload(primary).await,
            Sequence::AbandonedRetry => self.abandon_retry(primary).await,
        }
        self.network.heal();
    }

    async fn miss_switchover(&self, primary: usize) {
        let (path, repository) = &self.repositories[0];
        let unaware = self.count.0;
        let read = || timeout(A_MOMENT, list(self.routers[unaware - 1].clone(), path, Some("primary")));
        self.hide_from_operator(primary).await;
        // Fills the cache.
        _ = read().await;

        self.network.cut(Machine::Database, Machine::Supervisor(unaware), true);
        self.cut_all_but(Machine::Supervisor(unaware), primary);
        self.switch_over_from(primary).await;

        // Only earlier writes must be seen.
        sleep(Duration::from_millis(1)).await;
        let sent = Instant::now();
        if let Ok(Ok(log)) = read().await
            && let Some(entry) = self.records.missing(repository.0, &log, sent)
        {
            self.records.broken(format_args!("a read from the primary by s{unaware} lacks write {entry} to {path}"));
        }
    }

    async fn copy_during_write(&self, primary: usize) {
        // It does not reach the primary, so it claims the copy with the first replica as source.
        let copier = self.count.0;
        let source = if primary == 1 { 2 } else { 1 };
        let target = if primary == 3 { 2 } else { 3 };
        self.network.cut(Machine::Supervisor(copier), Machine::Node(primary), true);
        sleep(NOTICED_WITHIN).await;

        // The target applies this write, but is recorded as outdated.
        self.network.cut(Machine::Node(target), Machine::Node(primary), true);
        self.write_entry().await;
        self.network.cut(Machine::Node(target), Machine::Node(primary), false);
        sleep(A_MOMENT).await;

        // The copy begins while the next write waits for the source.
        for rival in 1..copier {
            self.network.slow(Machine::Supervisor(rival), Machine::Database, A_MOMENT / 6);
        }
        self.network.cut(Machine::Node(primary), Machine::Node(source), true);
        self.write_entry().await;
    }

    async fn depose_source(&self, primary: usize) {
        let outdated = self.next_node(primary);
        if let Err(error) = self.stop_node(outdated) {
            self.records.broken(format_args!("the disk of g{outdated} cannot be copied: {error}"));
        }
        self.write_entry().await;

        let faults = async {
            sleep(A_MOMENT).await;
            self.start_node(outdated);
            sleep(NOTICED_WITHIN).await;
            self.cut_all_but(Machine::Node(outdated), primary);
            sleep(NOTICED_WITHIN).await;
            self.write_entry().await;
            sleep(NOTICED_WITHIN).await;
        };
        // The copy waits for this write, which ends after that of the next primary.
        let entry = self.records.sent(self.repositories[0].1.0);
        tokio::join!(self.upload(Upload::slow(entry, NOTICED_WITHIN * 5 / 2)), faults);
    }

    async fn retry_upload(&self, primary: usize) {
        self.hide_from_operator(primary).await;
        // After a response the router would not retry.
        self.change_habits(primary, |habits| habits.never_responds_early = true);
        let switchover = async {
            sleep(A_MOMENT).await;
            self.switch_over_from(primary).await;
        };
        let entry = self.records.sent(self.repositories[0].1.0);
        tokio::join!(self.upload(Upload::large(entry)), switchover);
        self.change_habits(primary, |habits| habits.never_responds_early = false);
    }

    async fn abandon_retry(&self, primary: usize) {
        // The primary applies the write, but cannot finish it.
        for replica in 1..=self.count.1 {
            self.network.cut(Machine::Node(primary), Machine::Node(replica), true);
        }
        let deaths = (1..=self.count.1).map(async |node| {
            sleep(A_MOMENT).await;
            self.kill_node(node, self.supervisors.router.hold + NOTICED_WITHIN).await;
        });
        let entry = self.records.sent(self.repositories[0].1.0);
        tokio::join!(self.upload(Upload::slow(entry, Duration::ZERO)), join_all(deaths));
    }

    /// The supervisor that switches over then neither tells the primary, nor waits for its running writes.
    async fn hide_from_operator(&self, primary: usize) {
        self.network.cut(Machine::Supervisor(1), Machine::Node(primary), true);
        sleep(NOTICED_WITHIN).await;
    }

    fn cut_all_but(&self, spared: Machine, node: usize) {
        for other in self.all_machines().into_iter().filter(|other| *other != spared) {
            self.network.cut(other, Machine::Node(node), true);
        }
    }

    /// Makes the next node the primary, and writes to it.
    async fn switch_over_from(&self, primary: usize) {
        self.operate(&Event::Move { repository: 0, to: self.next_node(primary) }, Duration::ZERO).await;
        self.write_entry().await;
    }

    async fn write_entry(&self) {
        let (path, repository) = &self.repositories[0];
        let entry = self.records.sent(repository.0);
        let written = put(self.routers[0].clone(), path, entry, (&entry.to_string(), None), NOTICED_WITHIN).await;
        self.record_write(entry, &written);
    }

    async fn upload(&self, upload: Upload) {
        let name = (&*upload.entry.to_string(), None);
        let router = self.routers[self.count.0 - 1].clone();
        let written = send_upload(router, &self.repositories[0].0, upload, name, A_MOMENT / 6).await;
        // Bytes that are missing in the middle of a message stop the node's decoder, before the service can compare them.
        if let Some(status) = written.as_ref().err().filter(|status| status.code() == Code::Internal) {
            self.records.broken(format_args!("a node cannot read {upload:?}: {}", status.message()));
        }
        self.record_write(upload.entry, &written);
    }

    /// The entry is also the request id.
    fn record_write(&self, entry: Entry, written: &Result<(), Status>) {
        self.say(format!("write {entry}: {:?}", written.as_ref().map_err(Status::message)));
        let ending = ending(written);
        if ending == Ending::Refused {
            self.records.attempt_refused(&entry.to_string());
        }
        self.records.ended(entry, ending, self.count.1 / 2 + 1);
    }
}
