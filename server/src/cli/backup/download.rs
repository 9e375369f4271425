//! Gets one repository's snapshot into a backup: from its primary, or from a previous backup if the primary says that nothing has changed.

use super::{Manifest, Meter, Name, Snapshot, failed, shares};
use crate::cli::{
    Exit, Trouble,
    client::{Body, Client, query},
};
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, Response, StatusCode,
    body::Incoming,
    header::{ETAG, IF_NONE_MATCH},
};
use quorate_server::checksum::Checker;
use std::{
    cell::Cell,
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};
use tokio::{
    fs::{self, File},
    io::AsyncWriteExt as _,
    task::spawn_blocking,
    time::timeout,
};

/// The longest pause within a download. Longer than a sidecar waits for its service.
const PAUSE_MAX: Duration = Duration::from_secs(30 * 60);

/// Each repository's snapshot in previous backups, with its directory.
pub(crate) type Previous<'a> = BTreeMap<Name, (&'a Path, Snapshot)>;

/// Later directories take precedence.
pub(crate) fn read_previous(directories: &[PathBuf]) -> Result<Previous<'_>, Trouble> {
    let mut previous = Previous::new();
    for directory in directories {
        let snapshots = Manifest::read(directory)?.snapshots;
        previous.extend(snapshots.into_iter().map(|(name, snapshot)| (name, (directory.as_path(), snapshot))));
    }
    Ok(previous)
}

pub(crate) struct Downloads<'a> {
    pub(crate) client: &'a Client,
    pub(crate) directory: &'a Path,
    pub(crate) previous: Previous<'a>,
    pub(crate) meter: Meter,
    /// The number of snapshots that were taken from previous backups.
    pub(crate) unchanged: Cell<u64>,
}

fn broken(why: &str) -> Trouble {
    Trouble { retryable: true, ..Trouble::new(Exit::Wrong, why) }
}

impl Downloads<'_> {
    /// Returns when the file is on disk. It counts once the manifest names it.
    pub(crate) async fn take(&self, name: &Name) -> Result<Snapshot, Trouble> {
        let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let path = name.file(self.directory);
        // An earlier attempt may have left a link, and writing to it would change a previous backup.
        match fs::remove_file(&path).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(&path)(error)),
            _ => {}
        }

        let previous = self.previous.get(name);
        let mut response = self.request(name, previous.and_then(|(_, snapshot)| snapshot.etag.as_deref())).await?;
        if let Some((directory, snapshot)) = previous.filter(|_| response.status() == StatusCode::NOT_MODIFIED) {
            if snapshot.is_intact(directory).await {
                let from = name.file(directory);
                let to = path.clone();
                self.store(move || shares::link_or_copy(&from, &to)).await.map_err(failed(&path))?;
                self.unchanged.update(|unchanged| unchanged + 1);
                return Ok(Snapshot { time, ..snapshot.clone() });
            }
            response = self.request(name, None).await?;
        }

        let etag = response.headers().get(ETAG).and_then(|etag| etag.to_str().ok()).map(str::to_owned);
        let (bytes, sha256) = self.receive(response.into_body(), &path).await?;
        Ok(Snapshot { name: name.clone(), time, bytes, sha256, etag })
    }

    async fn request(&self, name: &Name, etag: Option<&str>) -> Result<Response<Incoming>, Trouble> {
        // Finds a supervisor that responds.
        self.client.get("supervisors").await?;
        let wanted =
            query([("virtual_storage", Some(name.virtual_storage.clone())), ("path", Some(name.path.clone()))]);
        let headers = HeaderMap::from_iter(etag.and_then(|etag| Some((IF_NONE_MATCH, etag.parse().ok()?))));
        let response = self.client.transfer("GET", &format!("snapshot?{wanted}"), headers, Body::default()).await;
        response.map_err(|why| if why.exit == Exit::Unknown { broken(&why.text) } else { why })
    }

    /// Returns the export's size and checksum.
    async fn receive(&self, mut body: Incoming, path: &Path) -> Result<(u64, String), Trouble> {
        let mut file =
            File::options().write(true).create_new(true).mode(0o600).open(path).await.map_err(failed(path))?;
        let mut checker = Checker::default();
        let mut bytes = 0;
        while let Some(frame) =
            timeout(PAUSE_MAX, body.frame()).await.map_err(|_| broken("the supervisor is silent"))?
        {
            let frame = frame.map_err(|_| broken("the snapshot has broken off, and the supervisor's log says why"))?;
            let chunk = frame.into_data().unwrap_or_default();
            let received = checker.add(&chunk).len() as u64;
            bytes += received;
            self.meter.add_bytes(received);
            file.write_all(&chunk).await.map_err(failed(path))?;
        }
        let sha256 = checker.finish().map_err(broken)?;
        file.flush().await.map_err(failed(path))?;
        let file = file.into_std().await;
        self.store(move || file.sync_data()).await.map_err(failed(path))?;
        Ok((bytes, sha256))
    }

    /// Runs blocking work on a file of the backup, and then makes the file's name durable.
    async fn store(&self, work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
        let directory = self.directory.to_owned();
        spawn_blocking(move || work().and_then(|()| shares::sync_directory(&std::fs::File::open(directory)?))).await?
    }
}
