//! `quorate repo backup`

use crate::cli::{
    Cli, Exit, Trouble,
    backup::{
        CONCURRENCY, FORMAT, Journal, Line, MANIFEST, Manifest, Name, Selection, Snapshot, Total, failed, retried,
    },
    client::{Body, Client, query},
    pages,
    print::{decode, note},
};
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use quorate_server::{
    checksum::Checker,
    model::{Answer, Explanation, RepositoryList},
    words::count,
};
use std::{
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};
use tokio::{fs::File, io::AsyncWriteExt as _, time::timeout};

/// The longest pause within a download. Longer than a sidecar waits for its service.
const PAUSE_MAX: Duration = Duration::from_secs(90);

/// Copy the data of repositories behind sidecars to a directory, while clients go on
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo backup --all --to /backups/monday")]
pub(crate) struct Backup {
    #[command(flatten)]
    selection: Selection,
    /// A new or empty directory on this machine
    #[arg(long, value_name = "DIRECTORY")]
    to: PathBuf,
    /// Complete the unfinished backup in that directory
    #[arg(long)]
    resume: bool,
}

impl Backup {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        cli.ask(async |client, printer| {
            let mut names = list(client, &self.selection).await?;
            let (journal, Manifest { mut snapshots, .. }) = self.begin()?;
            names.retain(|name| !snapshots.contains_key(name));
            names.extend(snapshots.extract_if(.., |_, kept| !kept.is_intact(&self.to)).map(|(name, _)| name));
            let taken = async |name| retried(&name, async || download(client, &name, &self.to).await).await;
            let (mut taken, mut missing) = (stream::iter(names).map(taken).buffer_unordered(CONCURRENCY), 0);
            while let Some(taken) = taken.next().await {
                match taken {
                    Ok(snapshot) => {
                        journal.add(&Line::Snapshot(snapshot.clone()))?;
                        snapshots.insert(snapshot.name.clone(), snapshot);
                    }
                    Err(why) if why.exit == Exit::Unreachable || !self.selection.all => return Err(why),
                    Err(why) => {
                        note(&why.text);
                        missing += 1;
                    }
                }
            }
            if missing > 0 {
                let missing = count(missing, "repository", "repositories");
                return Err(Trouble::new(
                    Exit::Wrong,
                    format!("the backup lacks {missing}: complete it with --resume"),
                ));
            }
            journal.add(&Line::End { snapshots: snapshots.len() })?;
            Total::of(snapshots.values()).print(printer, "Backed up")
        })
    }

    /// A job that runs every night into the same directory must not succeed with the first night's data.
    fn begin(&self) -> Result<(Journal, Manifest), Trouble> {
        let (directory, file) = (&self.to, self.to.join(MANIFEST));
        let refused = |why| Err(Trouble::new(Exit::Refused, format!("--to {} {why}", directory.display())));
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed(directory))?;
        if !(self.resume && file.is_file()) && fs::read_dir(directory).map_err(failed(directory))?.next().is_some() {
            return refused("is not empty: take a new directory, or complete its backup with --resume");
        }
        let (journal, mut lines) = Journal::open(&file)?;
        if lines.is_empty() {
            lines.push(Line::Begin { format: FORMAT, of: self.selection.clone() });
            journal.add(&lines[0])?;
        }
        match Manifest::of(lines).map_err(failed(&file))? {
            Manifest { is_complete: true, .. } => refused("has a complete backup: take a new directory"),
            Manifest { of, .. } if of != self.selection => {
                refused("has a backup of other repositories: repeat its arguments")
            }
            manifest => Ok((journal, manifest)),
        }
    }
}

async fn list(client: &Client, Selection { path, virtual_storage, .. }: &Selection) -> Result<Vec<Name>, Trouble> {
    if path.is_some() {
        let one = query([("path", path.clone()), ("virtual_storage", virtual_storage.clone())]);
        let found = decode::<Answer<Explanation>>(&client.get(&format!("explain?{one}")).await?)?.data;
        return Ok(vec![Name { virtual_storage: found.virtual_storage, path: found.path }]);
    }
    let mut names = Vec::new();
    for of in pages::selected(client, virtual_storage.as_ref()).await? {
        let mut after = None;
        loop {
            let page = query([("virtual_storage", Some(of.clone())), ("after", after)]);
            let page = client.get(&format!("repositories/by-path?limit=1000&{page}")).await?;
            let page = decode::<Answer<RepositoryList>>(&page)?.data;
            names.extend(page.repositories.into_iter().map(|one| Name { virtual_storage: of.clone(), path: one.path }));
            let Some(next) = page.next else { break };
            after = Some(next);
        }
    }
    Ok(names)
}

/// Returns when the file is on disk. It counts once the manifest names it.
async fn download(client: &Client, name: &Name, directory: &Path) -> Result<Snapshot, Trouble> {
    let (time, path) = (humantime::format_rfc3339_seconds(SystemTime::now()).to_string(), name.file(directory));
    let broken = |why: &str| Trouble { retryable: true, ..Trouble::new(Exit::Wrong, why) };
    // Finds a supervisor that responds.
    client.get("supervisors").await?;
    let wanted = query([("virtual_storage", Some(name.virtual_storage.clone())), ("path", Some(name.path.clone()))]);
    let response = client.transfer("GET", &format!("snapshot?{wanted}"), Body::default()).await;
    let mut body = response.map_err(|why| if why.exit == Exit::Unknown { broken(&why.text) } else { why })?;
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&path).await.map_err(failed(&path))?;
    let (mut checker, mut bytes) = (Checker::default(), 0);
    while let Some(frame) = timeout(PAUSE_MAX, body.frame()).await.map_err(|_| broken("the supervisor is silent"))? {
        let frame = frame.map_err(|_| broken("the snapshot has broken off, and the supervisor's log says why"))?;
        let chunk = frame.into_data().unwrap_or_default();
        bytes += checker.add(&chunk).len() as u64;
        file.write_all(&chunk).await.map_err(failed(&path))?;
    }
    let sha256 = checker.finish().map_err(broken)?;
    let synced = async {
        file.flush().await?;
        file.sync_all().await?;
        File::open(directory).await?.sync_all().await
    };
    synced.await.map_err(failed(&path))?;
    Ok(Snapshot { name: name.clone(), time, bytes, sha256 })
}
