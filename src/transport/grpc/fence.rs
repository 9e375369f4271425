//! Queries a node's fence, and caches for a while that a node has none.

use super::connection::Connection;
use crate::{
    fencing,
    rules::{
        epoch::{Epoch, log::FenceState},
        sidecar::Responder,
    },
    transport::NodeAddress,
};
use std::time::Duration;
use tokio::{sync::watch, time::Instant};
use tonic::Code;

/// How long a node without a fence is not queried again. A failed probe or a new connection ends this early, because
/// installing a fence needs a restart.
const MISSING_TTL: Duration = Duration::from_secs(60);
/// Consecutive unanswered requests after which a node that never reported is queried less often: some servers leave
/// unknown methods unanswered. The pause starts at one second and doubles up to [`MISSING_TTL`].
const TRIES: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct FenceSupport {
    known: watch::Sender<KnownFence>,
    /// The last reported epoch that is impossible, to log it only once.
    impossible: watch::Sender<Option<Epoch>>,
}

#[derive(Debug, Clone, Copy, Default)]
struct KnownFence {
    /// By the node's last answer; `None`: it has not answered.
    has_fence: Option<bool>,
    /// Consecutive unanswered requests.
    unanswered: u32,
    /// Until when the node is not queried.
    paused_until: Option<Instant>,
}

impl KnownFence {
    /// Counts a request as unanswered when it is sent, because the caller may stop waiting.
    fn asked(&mut self, now: Instant) {
        self.unanswered = self.unanswered.saturating_add(1);
        if self.has_fence != Some(true)
            && let Some(doubled) = self.unanswered.checked_sub(TRIES)
        {
            let pause = Duration::from_secs(1).saturating_mul(2_u32.saturating_pow(doubled)).min(MISSING_TTL);
            self.paused_until = Some(now + pause);
        }
    }
}

impl FenceSupport {
    /// Queries the fence again with the next probe. A known fence is queried with each probe until it answers.
    pub(super) fn invalidate(&self) {
        self.known.send_modify(|known| {
            *known = KnownFence { has_fence: known.has_fence.filter(|has_fence| *has_fence), ..KnownFence::default() };
        });
    }

    /// The fence's state. A node without a fence has an empty one: if it had a fence before, that was another machine.
    pub(super) async fn state(
        &self,
        node: &NodeAddress,
        connection: Connection,
        limit: Duration,
    ) -> Option<(FenceState, Option<Responder>)> {
        let known = *self.known.borrow();
        if known.paused_until.is_some_and(|until| Instant::now() < until) {
            return (known.has_fence == Some(false)).then(|| (FenceState::default(), None));
        }
        self.known.send_modify(|known| known.asked(Instant::now()));
        let (several, advertised) = (connection.is_several(), connection.advertised());
        match fencing::describe(connection, limit).await {
            Ok(fencing::Description { mut state, checks_token, responder }) => {
                advertised.set_checks_token(checks_token);
                self.known.send_replace(KnownFence { has_fence: Some(true), ..KnownFence::default() });
                let report = &state.report;
                let impossible = report.highest.filter(|_| report.plausible_epoch().is_none());
                if self.impossible.send_replace(impossible) != impossible
                    && let Some(epoch) = impossible
                {
                    tracing::warn!(%node, %epoch, "a node's fence has accepted an epoch that no database can have given");
                }
                // Each machine has its own log, and the next answer may come from another one.
                state.log.take_if(|_| several);
                Some((state, responder))
            }
            Err(status) => {
                if status.code() == Code::Unimplemented {
                    advertised.set_checks_token(false);
                    let paused_until = Some(Instant::now() + MISSING_TTL);
                    self.known.send_replace(KnownFence { has_fence: Some(false), unanswered: 0, paused_until });
                    return Some((FenceState::default(), None));
                }
                if status.code() == Code::Unauthenticated {
                    // The next process at this address may expect Gitaly's signature.
                    advertised.set_checks_token(false);
                }
                tracing::debug!(%status, "the node's fence did not report");
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_a_minute_and_a_known_fence_has_none() {
        let now = Instant::now();
        let pauses = |mut known: KnownFence| -> Vec<u64> {
            let pause = |known: &KnownFence| known.paused_until.map_or(0, |until| (until - now).as_secs());
            let asked = (0..10).map(|_| {
                known.asked(now);
                pause(&known)
            });
            asked.collect()
        };
        assert_eq!(pauses(KnownFence::default()), [0, 0, 1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(pauses(KnownFence { has_fence: Some(true), ..KnownFence::default() }), [0; 10]);
    }
}
