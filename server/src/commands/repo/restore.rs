//! `quorate repo restore`

use crate::cli::{
    Cli, Exit, Trouble,
    backup::{
        CHUNK, CONCURRENCY, Differences, Journal, Manifest, Meter, Name, Pin, Selection, Setup, Snapshot, Total,
        default_progress, failed, intact, newest_for, retried,
    },
    change::confirm,
    client::{Body, Client, query},
    print::note,
};
use futures_util::{StreamExt as _, future::ready, stream};
use http_body_util::StreamBody;
use hyper::{
    HeaderMap,
    body::{Bytes, Frame},
};
use quorate_server::{
    checksum::{CLUSTER_HEADER, COMMANDS_HEADER},
    words::count,
};
use serde::{Deserialize, Serialize};
use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};
use tokio::{fs::File, io::AsyncReadExt as _};

/// A line in the file of `--progress`.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Progress {
    /// The first one.
    Cluster(String),
    Restored(Snapshot),
}

impl Progress {
    /// Without the `etag`, which the line's checksum does not cover.
    fn restored(snapshot: &Snapshot) -> Self {
        Self::Restored(Snapshot { etag: None, ..snapshot.clone() })
    }
}

/// Replace the data of repositories by a backup, and add those that are missing
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo restore tenant-7 --from /backups/monday --reason 'deleted by mistake'")]
pub(crate) struct Restore {
    #[command(flatten)]
    selection: Selection,
    /// The directory of a backup, or that of `repo backup --under` for its newest one
    #[arg(long, value_name = "DIRECTORY")]
    from: PathBuf,
    /// Restore the repository under another path
    #[arg(long = "as", value_name = "PATH", conflicts_with = "all")]
    other_path: Option<String>,
    /// Continue an unfinished restore, and leave alone what it has restored
    #[arg(long, conflicts_with = "path")]
    resume: bool,
    /// Where --all records its progress. Default: restore.jsonl in the backup, or in ~/.local/state/quorate if that is read-only
    #[arg(long, value_name = "FILE", conflicts_with = "path")]
    progress: Option<PathBuf>,
    /// Restore what is intact of an incomplete or damaged backup
    #[arg(long, conflicts_with = "path")]
    partial: bool,
    /// First restore the cluster's settings, and the zones and priorities of its nodes
    #[arg(long, conflicts_with = "path")]
    settings: bool,
    /// Why, for the history
    #[arg(long, value_name = "TEXT", required_unless_present = "dry_run")]
    reason: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Only check the backup. Needs no supervisor
    #[arg(long)]
    dry_run: bool,
}

fn refused(why: String) -> Trouble {
    Trouble::new(Exit::Refused, format!("nothing was changed: {why}"))
}

fn begin(file: &Path, cluster: &Progress) -> Result<Journal, Trouble> {
    // The state directory may be new. Opening the file reports why it cannot be made.
    _ = file.parent().map(fs::create_dir_all);
    let begun = Journal::open::<Progress>(file).and_then(|(journal, _)| journal.add(cluster).map(|()| journal));
    begun.map_err(|why| refused(format!("{why}. Choose another file with --progress")))
}

/// Leaves the snapshots that the unfinished restore has not recorded.
fn resume(file: &Path, cluster: &Progress, snapshots: &mut Vec<Snapshot>) -> Result<Journal, Trouble> {
    let (journal, lines) = Journal::open::<Progress>(file).map_err(|why| refused(why.text))?;
    if lines.first() != Some(cluster) {
        return Err(refused(format!(
            "{} does not record a restore into this cluster: delete it to restore everything",
            file.display()
        )));
    }
    let (done, all) = (BTreeSet::from_iter(lines), snapshots.len());
    snapshots.retain(|one| !done.contains(&Progress::restored(one)));
    note(&format!("{} restored already", count((all - snapshots.len()) as u64, "repository is", "repositories are")));
    Ok(journal)
}

impl Restore {
    pub(crate) fn run(mut self, cli: &Cli) -> Result<Exit, Trouble> {
        if let Some(newest) = newest_for(&self.from, &self.selection, self.partial)? {
            // The file does not say which backup it is for, and another one would replace the restored repositories again.
            if self.resume && self.progress.is_some() {
                return Err(refused("--resume with --progress needs the subdirectory of the backup".to_owned()));
            }
            note(&format!("the backup is {}", newest.display()));
            self.from = newest;
        }
        let _pin = Pin::new(&self.from);
        let manifest = Manifest::read(&self.from)?;
        let setup = self.setup(&manifest)?;
        let selected = self.selected(manifest)?;
        cli.ask(async |client, printer| {
            let mut snapshots = self.intact(selected).await?;
            if self.dry_run {
                return Total::of(&snapshots).print(printer, "Checked");
            }
            self.check_other_path(client, &snapshots).await?;
            let file = self.progress_file()?;
            let cluster = Progress::Cluster(self.cluster(client, &snapshots).await?);
            let resumed = file.as_deref().filter(|_| self.resume).map(|file| resume(file, &cluster, &mut snapshots));
            let resumed = resumed.transpose()?;
            let differences = self.differences(client, setup).await?;
            self.ask_first(client, &snapshots, &differences.details).await?;

            // The last step that can refuse.
            let new_file = file.as_deref().filter(|_| resumed.is_none());
            let journal = new_file.map(|file| begin(file, &cluster)).transpose()?.or(resumed);
            // Before repositories are added, because zones decide where.
            differences.apply(client).await.inspect_err(|_| _ = new_file.map(fs::remove_file))?;
            let meter = Meter::new("restored", snapshots.len());
            meter.during(self.upload_all(client, &snapshots, journal.as_ref(), &meter)).await?;
            file.iter().try_for_each(|file| fs::remove_file(file).map_err(failed(file)))?;
            Total::of(&snapshots).print(printer, "Restored")
        })
    }

    /// The paths in a backup have existed before, but that of `--as` may be new.
    async fn check_other_path(&self, client: &Client, snapshots: &[Snapshot]) -> Result<(), Trouble> {
        let Some(path) = self.other_path.as_ref().and_then(|path| path.parse().ok()) else { return Ok(()) };
        let Err(why) = quorate_router::check_new_path(&path) else { return Ok(()) };
        let Some(Snapshot { name, .. }) = snapshots.first() else { return Ok(()) };
        if !self.plan(client, name).await?.1.contains_key(COMMANDS_HEADER) {
            return Ok(());
        }

        let virtual_storage = Some(name.virtual_storage.clone());
        let wanted = query([("virtual_storage", virtual_storage), ("path", self.other_path.clone())]);
        match retried("--as", async || client.get(&format!("explain?{wanted}")).await).await {
            Err(missing) if missing.exit == Exit::Usage => Err(Trouble::new(Exit::Usage, format!("--as: {why}"))),
            found => found.map(drop),
        }
    }

    /// Damaged settings do not keep the data from being restored.
    fn setup(&self, manifest: &Manifest) -> Result<Option<Setup>, Trouble> {
        let checksum = manifest.cluster.as_ref().filter(|_| self.selection.all);
        match checksum.map(|checksum| Setup::read(&self.from, checksum)).transpose() {
            Ok(None) if self.settings => Err(refused("the backup has no settings: leave out --settings".to_owned())),
            Err(why) if self.settings || (self.dry_run && !self.partial) => Err(refused(why.text)),
            read => Ok(read.inspect_err(|why| note(&why.text)).unwrap_or_default()),
        }
    }

    /// What is restored beside the data.
    async fn differences(&self, client: &Client, setup: Option<Setup>) -> Result<Differences, Trouble> {
        let Some(setup) = setup else { return Ok(Differences::default()) };
        let current = retried("the settings", async || Setup::fetch(client).await).await?;
        let differences =
            setup.of(self.selection.virtual_storage.as_deref()).differences(&current, self.reason.as_deref());
        if self.settings {
            return Ok(differences);
        }
        if let Some(first) = differences.details.first() {
            note(&format!("the backup has other zones or settings, which only --settings restores, such as {first}"));
        }
        Ok(Differences::default())
    }

    fn selected(&self, manifest: Manifest) -> Result<Vec<Snapshot>, Trouble> {
        let all = self.selection.all;
        if all && !manifest.is_complete && !self.partial {
            return Err(refused("the backup is incomplete. --partial restores what it has".to_owned()));
        }
        let is_meant = |snapshot: &Snapshot| self.selection.contains(&snapshot.name);
        let selected: Vec<_> = manifest.snapshots.into_values().filter(is_meant).collect();
        match selected.len() {
            0 => Err(Trouble::new(Exit::Usage, format!("{} has no such repository", self.from.display()))),
            2.. if !all => Err(Trouble::new(Exit::Usage, "--virtual-storage is missing: several have this path")),
            _ => Ok(selected),
        }
    }

    /// Reads every file, before any repository is changed.
    async fn intact(&self, snapshots: Vec<Snapshot>) -> Result<Vec<Snapshot>, Trouble> {
        let all = snapshots.len();
        let snapshots = intact(snapshots, &self.from).await;
        if snapshots.len() == all || (self.partial && !snapshots.is_empty()) {
            return Ok(snapshots);
        }
        let hint = if self.selection.all && !snapshots.is_empty() { ". --partial restores the others" } else { "" };
        Err(refused(format!(
            "{} unusable{hint}",
            count((all - snapshots.len()) as u64, "snapshot is", "snapshots are")
        )))
    }

    /// A repository that is restored twice loses the writes in between, so the operator says whether to continue.
    fn progress_file(&self) -> Result<Option<PathBuf>, Trouble> {
        let file = self.progress.clone().unwrap_or_else(|| default_progress(&self.from));
        match (self.selection.all, self.resume, file.exists()) {
            (false, ..) => Ok(None),
            (_, true, false) => Err(refused(format!("no restore is unfinished: there is no {}", file.display()))),
            (_, false, true) => {
                Err(refused(format!("a restore is unfinished. Add --resume, or delete {}", file.display())))
            }
            _ => Ok(Some(file)),
        }
    }

    /// The cluster's id, if each virtual storage would take its snapshots.
    async fn cluster(&self, client: &Client, snapshots: &[Snapshot]) -> Result<String, Trouble> {
        let of_each: BTreeMap<_, _> = snapshots.iter().map(|one| (&one.name.virtual_storage, &one.name)).collect();
        let mut cluster = String::new();
        for name in of_each.into_values() {
            let (_, headers) = self.plan(client, name).await?;
            headers.get(CLUSTER_HEADER).and_then(|id| id.to_str().ok()).unwrap_or_default().clone_into(&mut cluster);
        }
        Ok(cluster)
    }

    async fn ask_first(&self, client: &Client, snapshots: &[Snapshot], details: &[String]) -> Result<(), Trouble> {
        let Some(oldest) = snapshots.iter().map(|one| &one.time).min().filter(|_| !self.yes) else { return Ok(()) };
        let what =
            self.other_path.clone().or(self.selection.path.clone()).unwrap_or_else(|| Total::of(snapshots).to_string());
        confirm(
            &format!("The data of {what} is replaced by the backup of {oldest}. Later writes are lost."),
            details,
            client,
        )
        .await
    }

    /// Finds a supervisor that would take the snapshot, and returns the request and the headers of its dry run.
    async fn plan(
        &self,
        client: &Client,
        Name { virtual_storage, path }: &Name,
    ) -> Result<(String, HeaderMap), Trouble> {
        let path = self.other_path.clone().or(Some(path.clone()));
        let wanted = query([
            ("virtual_storage", Some(virtual_storage.clone())),
            ("path", path),
            ("reason", self.reason.clone()),
        ]);
        let response = client.open("PUT", &format!("snapshot?{wanted}&dry_run=true"), Bytes::new(), "").await?;
        Ok((format!("snapshot?{wanted}"), response.into_parts().0.headers))
    }

    /// Begins no further upload once one has an unknown outcome: the service may be unable to import any of them.
    async fn upload_all(
        &self,
        client: &Client,
        snapshots: &[Snapshot],
        journal: Option<&Journal>,
        meter: &Meter,
    ) -> Result<(), Trouble> {
        let (stop, mut left) = (Cell::new(None), snapshots.len() as u64);
        let restore = async |one: &Snapshot| {
            retried(&one.name.path, async || self.upload(client, &one.name).await).await?;
            meter.add_repository();
            meter.add_bytes(one.bytes);
            journal
                .map_or(Ok(()), |journal| journal.add(&Progress::restored(one)))
                .map_err(|why| Trouble::new(Exit::Unknown, why.text))
        };
        let waiting = stream::iter(snapshots).take_while(|_| ready(stop.get().is_none()));
        let mut ended = waiting.map(restore).buffer_unordered(CONCURRENCY);
        while let Some(ended) = ended.next().await {
            match ended {
                Ok(()) => left -= 1,
                Err(why) if !self.selection.all => return Err(why),
                Err(why) => {
                    note(&why.text);
                    if why.exit == Exit::Unknown || (why.exit == Exit::Unreachable && stop.get().is_none()) {
                        stop.set(Some(why.exit));
                    }
                }
            }
        }
        let unfinished = format!("{} left: continue with --resume", count(left, "repository is", "repositories are"));
        if left == 0 { Ok(()) } else { Err(Trouble::new(stop.get().unwrap_or(Exit::Wrong), unfinished)) }
    }

    async fn upload(&self, client: &Client, name: &Name) -> Result<(), Trouble> {
        let (request, path) = (self.plan(client, name).await?.0, name.file(&self.from));
        let frames = stream::try_unfold(File::open(&path).await.map_err(failed(&path))?, |mut file| async move {
            let mut chunk = Vec::with_capacity(CHUNK);
            Ok((file.read_buf(&mut chunk).await? > 0).then(|| (Frame::data(chunk.into()), file)))
        });
        match client.transfer("PUT", &request, HeaderMap::new(), Body::new(StreamBody::new(frames))).await {
            Err(why) if why.exit == Exit::Unknown => {
                Err(Trouble { text: format!("the outcome is unknown: {why}"), ..why })
            }
            ended => ended.map(drop),
        }
    }
}
