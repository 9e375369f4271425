//! Serves a supervisor's [`BackupCall`].

use super::{Node, calls::Ended};
use crate::{driver::error::Error, peers::wire::unless_stalled, protocol::Refusal};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryFutureExt as _, stream};
use quorate::{
    rules::sidecar::{BackupCall, Outcome},
    transport::grpc::BytesCodec,
};
use std::{
    io,
    sync::{Arc, PoisonError},
};
use tokio::sync::mpsc;
use tonic::{Status, Streaming, body::Body, server::Grpc};

/// The number of chunks that wait to be sent.
const QUEUE: usize = 4;

pub(super) async fn accept(node: Arc<Node>, request: http::Request<Body>) -> http::Response<Body> {
    let open = tower::service_fn(move |request: tonic::Request<Streaming<Bytes>>| {
        let (node, (chunks, mut queue)) = (Arc::clone(&node), mpsc::channel(QUEUE));
        // A task, so that a caller who reads nothing cannot prolong the pause of writes.
        let last = tokio::spawn(async move {
            tokio::select! {
                last = serve(&node, request.into_inner(), chunks.clone()) => last,
                () = chunks.closed() => Err(Status::cancelled("the caller has left")),
            }
        });
        let last = last.unwrap_or_else(|error| Err(Status::internal(error.to_string())));
        let chunks = stream::poll_fn(move |context| queue.poll_recv(context)).map(Ok);
        std::future::ready(Ok(tonic::Response::new(chunks.chain(stream::once(last)))))
    });
    Grpc::new(BytesCodec).streaming(open, request).await
}

pub(super) async fn next(incoming: &mut Streaming<Bytes>) -> io::Result<Bytes> {
    unless_stalled(incoming.message().map_err(io::Error::other))
        .await?
        .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// Returns the last message.
async fn serve(node: &Node, mut incoming: Streaming<Bytes>, chunks: mpsc::Sender<Bytes>) -> Result<Bytes, Status> {
    let BackupCall { log, path, route, restores } = serde_json::from_slice(&next(&mut incoming).await?)
        .map_err(|error| Status::invalid_argument(format!("it has another version than this supervisor: {error}")))?;
    if node.membership.log() != log {
        return Err(Status::failed_precondition("it is another node, or has another disk, than the database says"));
    }
    // This call does not pass the fence, which would check its cluster.
    if node.membership.identity.predates_recovery(route.claim.epoch) {
        return Err(Status::failed_precondition("it was recovered into another database"));
    }
    node.seeds.ensure_free(&path).map_err(Status::unavailable)?;
    let claim = route.claim.clone();
    if !restores {
        // A supervisor of version 1 ends its stream instead.
        let condition = unless_stalled(incoming.message().map_err(io::Error::other)).await?;
        let condition = condition.and_then(|message| serde_json::from_slice(&message).ok());
        let sent = node.engine.backup_unless(&path, route, condition, chunks).await;
        return sent.map(|()| Bytes::new()).map_err(|error| Ended::of(error, &claim).1);
    }
    let _running = node.writes.lock().unwrap_or_else(PoisonError::into_inner).subscribe();
    let data = stream::try_unfold(incoming, |mut incoming| async move {
        let chunk = next(&mut incoming).await?;
        Ok((!chunk.is_empty()).then_some((chunk, incoming)))
    });
    match node.engine.restore(&path, route, data.boxed()).await {
        Ok(()) => Ok(Bytes::new()),
        Err(Error::Refused(Refusal::ServiceCrashed)) => {
            Err(Status::aborted("its service has not imported the snapshot, and its log says why"))
        }
        Err(error) => match Ended::of(error, &claim) {
            Ended(Outcome::Refused | Outcome::Invalid, why) => Ok(why.message().to_owned().into()),
            Ended(_, status) => Err(status),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::control_tests::open;
    use futures_util::FutureExt as _;
    use quorate::rules::{
        epoch::{Era, FactsVersion},
        ids::{NodeId, RepositoryId, Storage},
        recovery::{RecoveryCall, RecoveryStep},
        sidecar::{Claim, Route},
    };
    use std::convert::Infallible;

    #[tokio::test]
    async fn a_recovered_node_neither_exports_nor_restores_for_its_lost_database() {
        let directory = tempfile::tempdir().unwrap();
        let sidecar = open("g1", directory.path());
        let storage: Storage = "g1".parse().unwrap();
        let route = Route {
            claim: Claim { repository: RepositoryId(1), epoch: "1.7".parse().unwrap(), primary: Some(storage.clone()) },
            version: (Era(1), FactsVersion(1)),
            hosts: [storage.clone()].into(),
            copies: 1,
            demanded: None,
        };
        let service = tower::service_fn(|request| accept(Arc::clone(&sidecar.node), request).map(Ok::<_, Infallible>));
        let mut client = tonic::client::Grpc::new(service);

        for step in [RecoveryStep::Fence(Era(2)), RecoveryStep::Release(Era(2))] {
            let node = NodeId::new("v".parse().unwrap(), storage.clone());
            let membership = &sidecar.node.membership;
            membership.recover(&RecoveryCall { node, cluster: "new".parse().unwrap(), step }).await.unwrap();
            for restores in [false, true] {
                let call = BackupCall { log: membership.log(), path: "p".to_owned(), route: route.clone(), restores };
                let messages = stream::iter([Bytes::from(serde_json::to_vec(&call).unwrap()), Bytes::new()]);
                let method = http::uri::PathAndQuery::from_static(BackupCall::METHOD);
                let response = client.streaming(tonic::Request::new(messages), method, BytesCodec).await.unwrap();
                let refusal = response.into_inner().message().await.unwrap_err();
                assert_eq!(refusal.message(), "it was recovered into another database", "{step:?}, {restores}");
            }
        }
    }
}
