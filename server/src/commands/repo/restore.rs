//! `quorate repo restore`

use crate::cli::{
    Cli, Exit, Trouble,
    backup::{self, CONCURRENCY, Journal, Manifest, Name, Selection, Snapshot, Total, failed, retried},
    change::confirm,
    client::{Body, Client, query},
    print::note,
};
use futures_util::{StreamExt as _, future::ready, stream};
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use quorate_server::{checksum::Checker, words::count};
use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Read as _},
    path::{Path, PathBuf},
};
use tokio::{fs::File, io::AsyncReadExt as _};

/// The size of the pieces in which files are read.
const CHUNK: usize = 256 * 1_024;

/// Replace the data of repositories by a backup, and add those that are missing
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo restore tenant-7 --from /backups/monday --reason 'deleted by mistake'")]
pub(crate) struct Restore {
    #[command(flatten)]
    selection: Selection,
    /// The directory of `repo backup`
    #[arg(long, value_name = "DIRECTORY")]
    from: PathBuf,
    /// Restore the repository under another path
    #[arg(long = "as", value_name = "PATH", conflicts_with = "all")]
    other_path: Option<String>,
    /// Continue an unfinished restore, and leave alone what it has restored
    #[arg(long, conflicts_with = "path")]
    resume: bool,
    /// Where --all records its progress. Default: restore.jsonl in the directory
    #[arg(long, value_name = "FILE", conflicts_with = "path")]
    progress: Option<PathBuf>,
    /// Restore what is intact of an incomplete or damaged backup
    #[arg(long, conflicts_with = "path")]
    partial: bool,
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

impl Restore {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let mut snapshots = self.intact(self.selected()?)?;
        cli.ask(async |client, printer| {
            if self.dry_run {
                return Total::of(&snapshots).print(printer, "Checked");
            }
            let file = self.progress_file()?;
            let resumed = file.as_deref().filter(|_| self.resume).map(Journal::open::<Snapshot>).transpose()?;
            let (resumed, done) = resumed.unzip();
            let done: BTreeSet<_> = done.into_iter().flatten().collect();
            snapshots.retain(|one| !done.contains(one));
            self.ask_first(client, &snapshots).await?;
            let journal = match (resumed, &file) {
                (None, Some(file)) => Some(Journal::open::<Snapshot>(file)?.0),
                (resumed, _) => resumed,
            };
            self.upload_all(client, &snapshots, journal.as_ref()).await?;
            file.iter().try_for_each(|file| fs::remove_file(file).map_err(failed(file)))?;
            Total::of(&snapshots).print(printer, "Restored")
        })
    }

    fn selected(&self) -> Result<Vec<Snapshot>, Trouble> {
        let (manifest, Selection { path, all, virtual_storage }) = (Manifest::read(&self.from)?, &self.selection);
        if *all && !manifest.is_complete && !self.partial {
            return Err(refused("the backup is incomplete. --partial restores what it has".to_owned()));
        }
        let is_meant = |Snapshot { name, .. }: &Snapshot| {
            path.iter().all(|path| *path == name.path) && virtual_storage.iter().all(|of| *of == name.virtual_storage)
        };
        let selected: Vec<_> = manifest.snapshots.into_values().filter(is_meant).collect();
        match selected.len() {
            0 => Err(Trouble::new(Exit::Usage, format!("{} has no such repository", self.from.display()))),
            2.. if !all => Err(Trouble::new(Exit::Usage, "--virtual-storage is missing: several have this path")),
            _ => Ok(selected),
        }
    }

    /// Reads every file, before any repository is changed.
    fn intact(&self, mut snapshots: Vec<Snapshot>) -> Result<Vec<Snapshot>, Trouble> {
        let all = snapshots.len();
        snapshots.retain(|one| {
            let file = one.name.file(&self.from);
            check(&file, one).inspect_err(|why| note(&format!("{}: {}: {why}", one.name.path, file.display()))).is_ok()
        });
        if snapshots.len() == all || self.partial {
            return Ok(snapshots);
        }
        let hint = if self.selection.all { ". --partial restores the others" } else { "" };
        Err(refused(format!(
            "{} unusable{hint}",
            count((all - snapshots.len()) as u64, "snapshot is", "snapshots are")
        )))
    }

    /// A repository that is restored twice loses the writes in between, so the operator says whether to continue.
    fn progress_file(&self) -> Result<Option<PathBuf>, Trouble> {
        let file = self.progress.clone().unwrap_or_else(|| self.from.join("restore.jsonl"));
        match (self.selection.all, self.resume, file.exists()) {
            (false, ..) => Ok(None),
            (_, true, false) => Err(refused(format!("no restore is unfinished: there is no {}", file.display()))),
            (_, false, true) => {
                Err(refused(format!("a restore is unfinished. Add --resume, or delete {}", file.display())))
            }
            _ => Ok(Some(file)),
        }
    }

    async fn ask_first(&self, client: &Client, snapshots: &[Snapshot]) -> Result<(), Trouble> {
        let of_each: BTreeMap<_, _> = snapshots.iter().map(|one| (&one.name.virtual_storage, &one.name)).collect();
        for name in of_each.into_values() {
            self.plan(client, name).await?;
        }
        let Some(oldest) = snapshots.iter().map(|one| &one.time).min().filter(|_| !self.yes) else { return Ok(()) };
        let what =
            self.other_path.clone().or(self.selection.path.clone()).unwrap_or_else(|| Total::of(snapshots).to_string());
        confirm(
            &format!("The data of {what} is replaced by the backup of {oldest}. Later writes are lost."),
            &[],
            client,
        )
        .await
    }

    /// Finds a supervisor that would take the snapshot, and returns the request.
    async fn plan(&self, client: &Client, Name { virtual_storage, path }: &Name) -> Result<String, Trouble> {
        let path = self.other_path.clone().or(Some(path.clone()));
        let wanted = query([
            ("virtual_storage", Some(virtual_storage.clone())),
            ("path", path),
            ("reason", self.reason.clone()),
        ]);
        client.open("PUT", &format!("snapshot?{wanted}&dry_run=true"), Bytes::new(), "").await?;
        Ok(format!("snapshot?{wanted}"))
    }

    /// Begins no further upload once one has an unknown outcome: the service may be unable to import any of them.
    async fn upload_all(
        &self,
        client: &Client,
        snapshots: &[Snapshot],
        journal: Option<&Journal>,
    ) -> Result<(), Trouble> {
        let (stop, mut left) = (Cell::new(None), snapshots.len() as u64);
        let restore = async |one: &Snapshot| {
            retried(&one.name, async || self.upload(client, &one.name).await).await?;
            journal.map_or(Ok(()), |journal| journal.add(one)).map_err(|why| Trouble::new(Exit::Unknown, why.text))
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
        let (request, path) = (self.plan(client, name).await?, name.file(&self.from));
        let frames = stream::try_unfold(File::open(&path).await.map_err(failed(&path))?, |mut file| async move {
            let mut chunk = Vec::with_capacity(CHUNK);
            Ok((file.read_buf(&mut chunk).await? > 0).then(|| (Frame::data(chunk.into()), file)))
        });
        match client.transfer("PUT", &request, Body::new(StreamBody::new(frames))).await {
            Err(why) if why.exit == Exit::Unknown => {
                Err(Trouble { text: format!("the outcome is unknown: {why}"), ..why })
            }
            ended => ended.map(drop),
        }
    }
}

fn check(file: &Path, expected: &Snapshot) -> io::Result<()> {
    let (mut file, mut checker, mut chunk) = (backup::open(file)?, Checker::default(), vec![0; CHUNK]);
    while let length @ 1.. = file.read(&mut chunk)? {
        checker.add(&chunk[..length]);
    }
    let is_listed = checker.finish().map_err(io::Error::other)? == expected.sha256;
    is_listed.then_some(()).ok_or_else(|| io::Error::other("it is another snapshot than the manifest names"))
}
