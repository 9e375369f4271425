//! A client that writes all the time. It retries at the next router if one has gone.

use quorate_benches::Result;
use quorate_blobs::proto::{Blob, ListRequest, blobs_client::BlobsClient};
use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};
use tonic::{
    Code, Request,
    metadata::MetadataValue,
    transport::{Channel, Endpoint},
};

pub(crate) const PATH: &str = "measured";
/// Pause between two calls.
const PACE: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(10);
/// The writes take turns among this many keys, so that a catch-up takes as long in the last trial as in the first.
const KEYS: u64 = 500;

/// The calls since they were last taken.
#[derive(Default)]
pub(crate) struct Calls {
    pub(crate) longest: Duration,
    pub(crate) failed: usize,
}

#[derive(Default)]
struct Seen {
    calls: Calls,
    /// When the last acknowledged write began, and how many nodes applied it.
    last: Option<(Instant, usize)>,
    /// The number of the last acknowledged write to each key.
    acknowledged: HashMap<String, u64>,
    count: u64,
    /// The router in use.
    router: usize,
}

pub(crate) struct Writer {
    routers: Vec<BlobsClient<Channel>>,
    seen: Arc<Mutex<Seen>>,
    task: JoinHandle<()>,
}

impl Writer {
    pub(crate) fn start(routers: &[SocketAddr]) -> Result<Writer> {
        let connect =
            |address| Ok(BlobsClient::new(Endpoint::from_shared(format!("http://{address}"))?.connect_lazy()));
        let (routers, seen) = (routers.iter().map(connect).collect::<Result<Vec<_>>>()?, Arc::default());
        Ok(Writer { task: tokio::spawn(write(routers.clone(), Arc::clone(&seen))), routers, seen })
    }

    pub(crate) fn router(&self) -> usize {
        lock(&self.seen).router
    }

    pub(crate) fn take_calls(&self) -> Calls {
        std::mem::take(&mut lock(&self.seen).calls)
    }

    pub(crate) fn reaches_all(&self) -> Result<()> {
        lock(&self.seen).last.filter(|(_, copies)| *copies == 3).map(drop).ok_or_else(|| "a replica lags".into())
    }

    pub(crate) fn has_written_since(&self, time: Instant) -> Result<()> {
        lock(&self.seen).last.filter(|(began, _)| *began > time).map(drop).ok_or_else(|| "no write succeeds".into())
    }

    /// Checks that the primary has the last acknowledged write to each key, or a later one. Returns the number of writes.
    pub(crate) async fn verify(&self) -> Result<u64> {
        let (mut missing, count) = {
            let seen = lock(&self.seen);
            (seen.acknowledged.clone(), seen.count)
        };
        let mut request = routed(ListRequest {});
        request.metadata_mut().insert("quorate-read", MetadataValue::from_static("primary"));
        let mut blobs = self.routers[self.router()].clone().list(request).await?.into_inner();
        while let Some(Blob { key, data }) = blobs.message().await? {
            if missing.get(&key) <= Some(&String::from_utf8(data)?.parse()?) {
                missing.remove(&key);
            }
        }
        if missing.is_empty() { Ok(count) } else { Err(format!("acknowledged writes are lost: {missing:?}").into()) }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn write(mut routers: Vec<BlobsClient<Channel>>, seen: Arc<Mutex<Seen>>) {
    let mut router = 0;
    for number in 0.. {
        let (began, blob) =
            (Instant::now(), Blob { key: (number % KEYS).to_string(), data: format!("{number:0100}").into() });
        let put = timeout(TIMEOUT, async {
            loop {
                match routers[router].put(routed(blob.clone())).await {
                    Err(status) if [Code::Unavailable, Code::Unknown, Code::Cancelled].contains(&status.code()) => {
                        router = (router + 1) % routers.len();
                        sleep(Duration::from_millis(1)).await;
                    }
                    ended => return ended.ok(),
                }
            }
        });
        let reply = put.await.ok().flatten();
        {
            let mut seen = lock(&seen);
            (seen.router, seen.calls.longest) = (router, seen.calls.longest.max(began.elapsed()));
            seen.calls.failed += usize::from(reply.is_none());
            if let Some(applied) =
                reply.as_ref().and_then(|reply| reply.metadata().get("quorate-applied")?.to_str().ok())
            {
                (seen.last, seen.count) = (Some((began, applied.split(',').count())), seen.count + 1);
                seen.acknowledged.insert(blob.key, number);
            }
        }
        sleep(PACE).await;
    }
}

fn routed<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("quorate-path", MetadataValue::from_static(PATH));
    request
}

fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}
