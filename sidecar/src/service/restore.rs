//! Executes the entry of a restore.

use super::{Service, ready, snapshots::Data, succeeds};
use crate::{payload::Payload, protocol::Executed};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http_body_util::BodyExt as _;
use std::io;
use xxhash_rust::xxh3::xxh3_64;

/// An import that has failed may have replaced the data.
pub(crate) async fn execute(service: &Service, path: &str, restore: &Payload) -> Executed<Payload> {
    if ready(service).await.is_none() {
        return Executed::NotSent;
    }
    let mut digest = 0;
    let import = async {
        service.snapshots.import(path, data_of(restore)).await?;
        // A built-in service keeps its request table, unless that is damaged. Such a replica must show as diverged.
        if let Some(built_in) = service.snapshots.built_in() {
            digest = xxh3_64(&built_in.digest(path).await?);
        }
        Ok(())
    };
    match succeeds(service, path, "restore", import).await {
        true => Executed::Applied { response: Payload::of(Bytes::new()), digest },
        false => Executed::Crashed,
    }
}

pub(crate) fn data_of(restore: &Payload) -> Data {
    restore.body().into_data_stream().map_err(io::Error::other).boxed()
}
