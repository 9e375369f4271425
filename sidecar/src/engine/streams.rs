//! Passes the streams of other engines to the parts that serve them.

use crate::{
    driver::{
        mailbox::{Event, Notice},
        parts::Parts,
    },
    payload::encoding::invalid,
    peers::{
        link,
        wire::{Framed, Hello},
    },
    protocol::Call,
    snapshot,
};
use std::{io, sync::Arc};
use tokio::sync::oneshot;

pub(super) async fn serve(parts: &Arc<Parts>, hello: Hello, mut stream: Framed) -> io::Result<()> {
    match hello {
        Hello::Messages { from, .. } => {
            let deliver = |path: &str, message, standing| parts.mailbox(path).message(from.clone(), message, standing);
            link::receive(&parts.peers, &parts.logs.store.spool, from.clone(), stream, deliver).await
        }
        Hello::Export { from, path, claim, .. } => {
            let pause_writes = async {
                match parts.call(&path, Call::Export(claim, from.clone())).next().await {
                    Ok(Notice::Export(export)) => Some(*export),
                    _ => None,
                }
            };
            snapshot::serve(&parts.transfers, &from, &path, pause_writes, stream).await
        }
        Hello::Survivor { path, repository } => {
            let (told, survivor) = oneshot::channel();
            parts.mailbox(&path).post(Event::Describe(repository, told));
            stream.write(&survivor.await.ok()).await?;
            stream.shutdown().await
        }
        Hello::Crashes(notice) => {
            parts.service.quarantine.receive(notice, parts.now()).await;
            Ok(())
        }
        Hello::Offer { .. } => Err(invalid("a stream has two offers")),
    }
}
