//! Announces a new primary's epoch to its replicas, so that they refuse the old primary before the first write.
//!
//! Best effort: a replica that is not reached learns the epoch with its first write. So the number of concurrent calls
//! and the time are limited, and a missed replica is not an error.

use super::{
    generated::{AnnounceReply, AnnounceRequest, HoldReply, HoldRequest, RecordWriteRequest},
    metadata::{Claim, MissingEpoch},
    refusal::FenceRefusal,
    server::client,
};
use crate::rules::{
    election::Primary,
    epoch::{Epoch, Generation},
    ids::Storage,
};
use futures_util::{StreamExt, stream};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, timeout_at};
use tonic::{Request, body::Body, client::GrpcService};

/// Limits of an announcement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnnounceOptions {
    /// Maximum number of concurrent calls; 0 counts as 1. Default 16, far above usual replication factors.
    pub max_in_flight: usize,
    /// Maximum duration of the whole announcement. Default 1 s.
    pub deadline: Duration,
}

impl Default for AnnounceOptions {
    fn default() -> Self {
        Self { max_in_flight: 16, deadline: Duration::from_secs(1) }
    }
}

/// The result of an announcement.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Announced {
    /// Replicas that accepted the epoch.
    pub reached: BTreeMap<Storage, Reached>,
    /// Replicas that refused it: the announcing node is no longer primary, or has wrong information.
    pub refused: BTreeMap<Storage, FenceRefusal>,
    /// Replicas that did not answer, or have no fence.
    pub missed: BTreeSet<Storage>,
}

/// The answer of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reached {
    /// The highest epoch of the repository that the replica knows.
    pub epoch: Epoch,
    /// Whether the replica has yet to adopt the primary's state.
    pub adoption_due: bool,
}

/// Announces a primary's epoch to its replicas. Fails only if the primary has no epoch.
pub async fn announce<C: GrpcService<Body, ResponseBody = Body>>(
    primary: &Primary,
    replicas: impl IntoIterator<Item = (Storage, C)>,
    options: AnnounceOptions,
) -> Result<Announced, MissingEpoch> {
    let claim = Claim::of(primary)?;
    let deadline = Instant::now() + options.deadline;
    let calls: Vec<_> = replicas
        .into_iter()
        .map(|(storage, channel)| {
            let claim = &claim;
            async move { (storage, timeout_at(deadline, announce_to(claim, channel)).await.unwrap_or_default()) }
        })
        .collect();
    let mut calls = stream::iter(calls).buffer_unordered(options.max_in_flight.max(1));
    let mut announced = Announced::default();
    while let Some((storage, outcome)) = calls.next().await {
        match outcome {
            Some(Ok(reached)) => {
                announced.reached.insert(storage, reached);
            }
            Some(Err(refusal)) => {
                announced.refused.insert(storage, refusal);
            }
            None => {
                announced.missed.insert(storage);
            }
        }
    }
    Ok(announced)
}

/// Asks a primary to hold writes back for up to two seconds, because it is about to be moved. They wait, and a later epoch
/// refuses them. Returns whether it does; a node without a fence does not. A time of zero ends it.
pub async fn hold<C: GrpcService<Body, ResponseBody = Body>>(primary: &Primary, channel: C, lasting: Duration) -> bool {
    let for_ms = u32::try_from(lasting.as_millis()).unwrap_or(u32::MAX);
    ask_to_hold(primary, channel, HoldRequest { for_ms, writes_for_ms: None, drain: false }).await.is_some()
}

/// Asks a primary to hold only writes back for up to two seconds, while a replica is copied from it. Returns whether it does; a
/// node without a fence, or with one of an earlier version, does not. A time of zero ends it.
pub async fn hold_writes<C>(primary: &Primary, channel: C, lasting: Duration) -> bool
where
    C: GrpcService<Body, ResponseBody = Body>,
{
    ask_to_hold(primary, channel, writes_only(lasting, false)).await.is_some_and(|reply| reply.writes_held)
}

/// Asks a primary to hold new writes back because it is about to be moved, and to let running ones end. Returns the time since the last
/// one ended; `None` from a node without a fence, or with one of an earlier version.
pub(crate) async fn drain_writes<C>(primary: &Primary, channel: C, lasting: Duration) -> Option<Duration>
where
    C: GrpcService<Body, ResponseBody = Body>,
{
    let reply = ask_to_hold(primary, channel, writes_only(lasting, true)).await?;
    reply.writes_idle_ms.map(|idle| Duration::from_millis(idle.into()))
}

fn writes_only(lasting: Duration, drain: bool) -> HoldRequest {
    // A node of an earlier version reads only `for_ms`. With any time there it would hold the calls of a copy, too.
    HoldRequest { for_ms: 0, writes_for_ms: Some(u32::try_from(lasting.as_millis()).unwrap_or(u32::MAX)), drain }
}

async fn ask_to_hold<C>(primary: &Primary, channel: C, hold: HoldRequest) -> Option<HoldReply>
where
    C: GrpcService<Body, ResponseBody = Body>,
{
    let claim = Claim::of(primary).ok()?;
    let mut request = Request::new(hold);
    claim.attach(request.metadata_mut());
    Some(client(channel).hold(request).await.ok()?.into_inner())
}

/// Tells a node that it has a generation which another replica missed. Returns whether the node has recorded it.
pub async fn record_write<C>(primary: &Primary, channel: C, generation: Generation) -> bool
where
    C: GrpcService<Body, ResponseBody = Body>,
{
    let Ok(claim) = Claim::of(primary) else { return false };
    let mut request = Request::new(RecordWriteRequest { generation: generation.0 });
    claim.attach(request.metadata_mut());
    client(channel).record_write(request).await.is_ok()
}

/// Returns the replica's answer; `None` if there is none that can be read.
async fn announce_to<C: GrpcService<Body, ResponseBody = Body>>(
    claim: &Claim,
    channel: C,
) -> Option<Result<Reached, FenceRefusal>> {
    let mut request = Request::new(AnnounceRequest {});
    claim.attach(request.metadata_mut());
    match client(channel).announce(request).await {
        Ok(reply) => {
            let AnnounceReply { epoch, adoption_due } = reply.into_inner();
            Some(Ok(Reached { epoch: epoch.parse().ok()?, adoption_due }))
        }
        Err(status) => FenceRefusal::from_status(&status).map(Err),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        fencing::generated::{
            RecordWriteReply, ReportLatestReply, ReportLatestRequest, ReportReply, ReportRequest,
            fence_server::{Fence, FenceServer},
        },
        rules::ids::{ClusterId, RepositoryId},
    };
    use std::sync::{Arc, Mutex};
    use tonic::{Response, Status};

    /// A fence of an earlier version, which reads only `for_ms`.
    struct Earlier(Arc<Mutex<Vec<u32>>>);

    #[tonic::async_trait]
    impl Fence for Earlier {
        async fn hold(&self, request: Request<HoldRequest>) -> Result<Response<HoldReply>, Status> {
            self.0.lock().unwrap().push(request.get_ref().for_ms);
            Ok(Response::new(HoldReply::default()))
        }
        async fn announce(&self, _: Request<AnnounceRequest>) -> Result<Response<AnnounceReply>, Status> {
            Err(Status::unimplemented(""))
        }
        async fn report(&self, _: Request<ReportRequest>) -> Result<Response<ReportReply>, Status> {
            Err(Status::unimplemented(""))
        }
        async fn record_write(&self, _: Request<RecordWriteRequest>) -> Result<Response<RecordWriteReply>, Status> {
            Err(Status::unimplemented(""))
        }
        async fn report_latest(&self, _: Request<ReportLatestRequest>) -> Result<Response<ReportLatestReply>, Status> {
            Err(Status::unimplemented(""))
        }
    }

    #[tokio::test]
    async fn a_node_of_an_earlier_version_does_not_hold_the_copy_back() {
        let held = Arc::default();
        let primary = Primary {
            cluster: ClusterId::new("blue").unwrap(),
            repository: Some(RepositoryId(7)),
            virtual_storage: "v".parse().unwrap(),
            relative_path: "r".parse().unwrap(),
            storage: "g1".parse().unwrap(),
            epoch: Some("1.5".parse().unwrap()),
        };
        let node = FenceServer::new(Earlier(Arc::clone(&held)));
        assert!(!hold_writes(&primary, node, Duration::from_secs(2)).await);
        assert_eq!(*held.lock().unwrap(), [0], "any other time would hold all calls");
    }
}
