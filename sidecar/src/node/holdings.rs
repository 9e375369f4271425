//! Tells a supervisor what this node has at a path, by its log and by the sizes that its service reports.

use super::Node;
use crate::{log::Store, service::snapshots::Snapshots};
use futures_util::{TryStreamExt as _, future::ready};
use quorate::rules::sidecar::{Holding, HoldingsQuery, Inventory};
use std::{io, sync::Arc, time::Duration};
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, timeout},
};
use xxhash_rust::xxh3::xxh3_64;

/// The number of paths that are read at a time.
const PAGE: usize = 500;
/// How long the creation of a repository waits for the service's sizes.
const LISTING_MAX: Duration = Duration::from_secs(1);
/// Listings for creations take a tenth of the time at most, once they have used up [`BURST`].
const PAUSE_FACTOR: u32 = 10;
const BURST: Duration = Duration::from_secs(2);

/// The paths for which the service last reported a size. It can only list all, which is too slow for each of many creations.
#[derive(Default)]
pub(super) struct SizedPaths {
    /// Sorted.
    hashes: watch::Sender<Arc<[u64]>>,
    /// When the listings for creations so far are paid for.
    rested_at: Mutex<Option<Instant>>,
}

impl SizedPaths {
    /// Lists them, and returns the sum of their sizes.
    pub(super) async fn list(&self, snapshots: &dyn Snapshots) -> io::Result<u64> {
        let mut hashes = Vec::new();
        let add = |sum: u64, (path, bytes): (String, u64)| {
            hashes.extend((bytes > 0).then(|| xxh3_64(path.as_bytes())));
            ready(Ok(sum.saturating_add(bytes)))
        };
        let sum = snapshots.sizes().try_fold(0, add).await?;
        hashes.sort_unstable();
        self.hashes.send_replace(hashes.into());
        Ok(sum)
    }

    /// Lists them if the time budget allows it. Returns whether it has.
    async fn refresh(&self, snapshots: &dyn Snapshots) -> bool {
        let mut rested_at = self.rested_at.lock().await;
        let began = Instant::now();
        let rested = rested_at.map_or(began, |rested| rested.max(began));
        if rested > began + BURST {
            return false;
        }
        let listed = timeout(LISTING_MAX, self.list(snapshots)).await;
        *rested_at = Some(rested + began.elapsed() * PAUSE_FACTOR);
        matches!(listed, Ok(Ok(_)))
    }

    fn contains(&self, path: &str) -> bool {
        self.hashes.borrow().binary_search(&xxh3_64(path.as_bytes())).is_ok()
    }
}

fn load(store: &Store, paths: Vec<String>) -> io::Result<Vec<Holding>> {
    let holding = |path: String| {
        let (head, stored) = store.load(&path)?;
        Ok(Holding {
            path,
            position: head.data_position().or(stored.durable.inherited),
            is_certain: stored.durable.doubt.is_none() && stored.extent_of_crash().is_none(),
            claim: stored.durable.fence,
            has_size: false,
            predates_recovery: false,
        })
    };
    paths.into_iter().map(holding).collect()
}

pub(super) async fn find(node: &Node, query: HoldingsQuery) -> io::Result<Vec<Holding>> {
    let parts = &node.engine.parts;
    let mut holdings = match query {
        HoldingsQuery::After(path) => {
            parts.logs.blocking(move |store| load(store, store.paths_after(path.as_deref(), PAGE)?)).await?
        }
        HoldingsQuery::Unlogged => unlogged(node).await?,
        HoldingsQuery::Logs(paths) => parts.logs.blocking(move |store| load(store, paths)).await?,
        HoldingsQuery::Paths(paths) => {
            let is_fresh = node.meter.sized.refresh(&*node.meter.snapshots).await;
            let mut holdings = parts.logs.blocking(move |store| load(store, paths)).await?;
            for held in &mut holdings {
                // An earlier listing may have data that this sidecar has deleted since.
                held.has_size = (is_fresh || held.claim.is_none()) && node.meter.sized.contains(&held.path);
            }
            holdings.retain(|held| held.claim.is_some() || held.has_data());
            holdings
        }
    };
    for held in &mut holdings {
        held.predates_recovery =
            held.claim.as_ref().is_some_and(|claim| node.membership.identity.predates_recovery(claim.epoch));
    }
    Ok(holdings)
}

async fn unlogged(node: &Node) -> io::Result<Vec<Holding>> {
    let sized = node.meter.snapshots.sizes().try_filter_map(|(path, bytes)| ready(Ok((bytes > 0).then_some(path))));
    let mut pages = sized.try_chunks(PAGE);
    let mut found = Vec::new();
    while found.len() <= Inventory::PATHS_MAX {
        let paths = match pages.try_next().await.map_err(|failed| failed.1) {
            Ok(Some(paths)) => paths,
            Err(error) if error.kind() != io::ErrorKind::Unsupported => return Err(error),
            Ok(None) | Err(_) => break,
        };
        let holdings = node.engine.parts.logs.blocking(move |store| load(store, paths)).await?;
        found.extend(
            holdings.into_iter().filter(|held| held.position.is_none()).map(|held| Holding { has_size: true, ..held }),
        );
    }
    found.truncate(Inventory::PATHS_MAX + 1);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Data, Settings, Sidecar, node::control_tests::hello};
    use futures_util::{
        FutureExt as _, StreamExt as _,
        future::{BoxFuture, pending},
        stream::{self, BoxStream},
    };
    use quorate::rules::{
        ids::RepositoryId,
        sidecar::{Claim, Command, Position},
    };
    use std::{convert::Infallible, path::Path};

    /// Takes 100 ms to list its sizes, and does nothing else.
    struct Service;

    impl Snapshots for Service {
        fn sizes(&self) -> BoxStream<'static, io::Result<(String, u64)>> {
            let sizes = stream::iter([("old", 7), ("empty", 0)].map(|(path, bytes)| Ok((path.to_owned(), bytes))));
            tokio::time::sleep(Duration::from_millis(100)).map(|()| sizes).flatten_stream().boxed()
        }
        fn export(&self, _: &str) -> Data {
            stream::pending().boxed()
        }
        fn import(&self, _: &str, _: Data) -> BoxFuture<'static, io::Result<()>> {
            pending().boxed()
        }
        fn remove(&self, _: &str) -> BoxFuture<'static, io::Result<()>> {
            ready(Ok(())).boxed()
        }
        fn digest(&self, _: &str) -> BoxFuture<'static, io::Result<bytes::Bytes>> {
            pending().boxed()
        }
    }

    fn open(directory: &Path) -> Sidecar {
        let routes = tower::service_fn(async |_| Ok::<_, Infallible>(http::Response::new(tonic::body::Body::empty())));
        let settings = Settings::new("g1".parse().unwrap(), directory.into());
        Sidecar::open(settings, routes, Some(Arc::new(Service))).unwrap()
    }

    #[tokio::test]
    async fn data_outlasts_the_repositories_at_its_path_until_it_is_erased() {
        let directory = tempfile::tempdir().unwrap();
        let sidecar = open(directory.path());
        sidecar.node.membership.join(&hello(&[]), &Default::default()).await.unwrap();
        let engine = &sidecar.node.engine;
        let position = Some(Position { epoch: "1.1".parse().unwrap(), index: 4, run: 0 });
        engine.parts.logs.store.reset("p", &mut Default::default(), 1, position).unwrap();
        let held = || load(&engine.parts.logs.store, vec!["p".to_owned()]).unwrap()[0].position;

        let removal = Claim { repository: RepositoryId(2), epoch: "1.2".parse().unwrap(), primary: None };
        engine.command("p", Command::Fence(removal.clone())).await.unwrap();
        assert_eq!(held(), position);
        engine.command("p", Command::Remove(removal)).await.unwrap();
        assert_eq!(held(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn data_without_a_log_is_found_and_many_creations_share_a_listing() {
        let directory = tempfile::tempdir().unwrap();
        let sidecar = open(directory.path());
        let paths = HoldingsQuery::Paths(["new", "old", "empty"].map(str::to_owned).into());
        let old = [Holding {
            path: "old".to_owned(),
            claim: None,
            position: None,
            is_certain: true,
            has_size: true,
            predates_recovery: false,
        }];
        let began = Instant::now();
        for query in std::iter::repeat_n(paths, 100).chain([HoldingsQuery::Unlogged]) {
            assert_eq!(find(&sidecar.node, query).await.unwrap(), old);
        }
        assert!(began.elapsed() < Duration::from_secs(1), "{:?} on the paused clock", began.elapsed());
    }
}
