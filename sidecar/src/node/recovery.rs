//! Serves `quorate recover`: lists what the node has stored, and moves it to the cluster of a new database.

use super::{Node, holdings};
use crate::{
    log::Store,
    protocol::{Extent, History, Replica, State},
};
use bytes::Bytes;
use futures_util::stream;
use quorate::{
    rules::{
        epoch::RecordsQuery,
        ids::Storage,
        recovery::{Integrity, RecoveryCall, RecoveryReply, RecoveryStep, ReplicaAccount},
        sidecar::HoldingsQuery,
    },
    transport::grpc::BytesCodec,
};
use std::{collections::HashMap, io, sync::Arc, time::Duration};
use tokio::{sync::mpsc, time::timeout};
use tonic::{Status, body::Body, server::Grpc};

/// The number of paths in one message.
const PAGE: usize = 200;
/// Maximum wait for the service, and for a caller that does not read.
const PATIENCE: Duration = Duration::from_secs(10);

type Replies = mpsc::Sender<Result<Bytes, Status>>;

pub(super) async fn accept(node: Arc<Node>, request: http::Request<Body>) -> http::Response<Body> {
    let open = tower::service_fn(move |request: tonic::Request<Bytes>| {
        let node = Arc::clone(&node);
        let (replies, mut queue) = mpsc::channel(1);
        // A task, because fencing closes this connection, too.
        tokio::spawn(async move {
            if let Err(error) = serve(&node, request.get_ref(), &replies).await {
                _ = replies.send_timeout(Err(Status::failed_precondition(error.to_string())), PATIENCE).await;
            }
        });
        std::future::ready(Ok(tonic::Response::new(stream::poll_fn(move |context| queue.poll_recv(context)))))
    });
    Grpc::new(BytesCodec).server_streaming(open, request).await
}

async fn serve(node: &Node, request: &[u8], replies: &Replies) -> io::Result<()> {
    let call: RecoveryCall = serde_json::from_slice(request)?;
    node.membership.recover(&call).await?;
    if !matches!(call.step, RecoveryStep::Read) {
        node.fence.forget_start();
    }
    match call.step {
        RecoveryStep::Read => list(node, replies).await?,
        RecoveryStep::Fence(_) => timeout(PATIENCE, node.engine.until_at_rest())
            .await
            .map_err(|_| io::Error::other("its service has not finished a write or an import"))?,
        RecoveryStep::Release(_) => {}
    }
    let mut account = node.membership.account().await;
    account.has_lost_log = node.engine.parts.logs.store.has_lost_log();
    send(replies, &RecoveryReply::Done(account)).await
}

async fn send(replies: &Replies, reply: &RecoveryReply) -> io::Result<()> {
    let message = serde_json::to_vec(reply)?.into();
    replies.send_timeout(Ok(message), PATIENCE).await.map_err(|_| io::Error::other("the caller does not read"))
}

async fn list(node: &Node, replies: &Replies) -> io::Result<()> {
    // The epoch log also has the generations that supervisors record before they delete a replica that has moved.
    let epochs = node.membership.store();
    let records = quorate::elsewhere(move || epochs.latest_records(&RecordsQuery::latest(usize::MAX))).await?;
    let writes = records.unwrap_or_default().writes;
    let recorded: HashMap<_, _> =
        writes.iter().map(|write| (write.repository, (write.epoch, write.generation))).collect();

    let parts = &node.engine.parts;
    let mut after: Option<String> = None;
    loop {
        let paths = parts.logs.blocking(move |store| store.paths_after(after.as_deref(), PAGE)).await?;
        let Some(last) = paths.last() else { break };
        after = Some(last.clone());

        let name = parts.name.clone();
        let mut page = parts.logs.blocking(move |store| load(store, &name, paths)).await?;
        for (_, replica) in &mut page {
            replica.recorded = replica.recorded.max(recorded.get(&replica.claim.repository).copied());
        }
        send(replies, &RecoveryReply::Replicas(page)).await?;
    }

    // These are only shown, so a service that is down does not hold the recovery up.
    if let Ok(Ok(unlogged)) = timeout(PATIENCE, holdings::find(node, HoldingsQuery::Unlogged)).await {
        for page in unlogged.chunks(PAGE) {
            send(replies, &RecoveryReply::Unlogged(page.iter().map(|held| held.path.clone()).collect())).await?;
        }
    }
    Ok(())
}

fn load(store: &Store, name: &Storage, paths: Vec<String>) -> io::Result<Vec<(String, ReplicaAccount)>> {
    let mut page = Vec::new();
    for path in paths {
        let (head, stored) = store.load(&path)?;
        let Some(claim) = stored.durable.fence.clone() else { continue };
        // Version 1 did not store what its doubts were about.
        let integrity = if stored.durable.doubt.is_some() && head.extent.is_none_or(|extent| extent == Extent::Data) {
            Integrity::Damaged
        } else if let State::At(_) = Replica::<()>::open(name.clone(), stored.clone(), 0, None).state() {
            Integrity::Certain
        } else {
            Integrity::Uncertain
        };
        let replica = ReplicaAccount {
            claim,
            recorded: stored.durable.recorded,
            position: stored.history.as_ref().map(History::head),
            confirmed: head.confirmed,
            integrity,
            has_data: head.data_position().is_some(),
        };
        page.push((path, replica));
    }
    Ok(page)
}
