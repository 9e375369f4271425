//! `quorate repo backup`

use crate::cli::{
    Cli, Exit, How, Trouble,
    backup::{
        CONCURRENCY, Downloads, FORMAT, Journal, Line, MANIFEST, Manifest, Meter, Name, Selection, Series, Setup,
        Snapshot, Total, failed, intact, read_previous, retried, sync_directory,
    },
    client::{Client, query},
    pages,
    print::{decode, note},
};
use futures_util::{StreamExt as _, stream};
use quorate_server::{
    model::{Answer, CompletedBackup, Explanation, RepositoryList},
    words::{count, millis},
};
use std::{
    cell::Cell,
    collections::BTreeSet,
    fs::{self, DirBuilder, File},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

/// Copy the data of repositories behind sidecars to a directory, while clients go on
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo backup --all --under /backups --keep 7")]
pub(crate) struct Backup {
    #[command(flatten)]
    selection: Selection,
    /// A new or empty directory on this machine
    #[arg(long, value_name = "DIRECTORY", required_unless_present = "under", conflicts_with = "under")]
    to: Option<PathBuf>,
    /// Complete the unfinished backup in that directory
    #[arg(long, conflicts_with = "under")]
    resume: bool,
    /// Link or copy unchanged repositories from this backup, instead of exporting them
    #[arg(long, value_name = "DIRECTORY", conflicts_with = "under")]
    previous: Option<PathBuf>,
    /// For a recurring job: back up into a new subdirectory, with the last one as --previous
    #[arg(long, value_name = "DIRECTORY")]
    under: Option<PathBuf>,
    /// With --under: afterwards delete all but this many complete backups, and as many snapshots of each repository
    #[arg(long, value_name = "N", conflicts_with = "to", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
    /// With --under: export unchanged repositories, too
    #[arg(long, conflicts_with = "to")]
    full: bool,
}

impl Backup {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        cli.ask(async |client, printer| {
            let total = match (&self.under, &self.to) {
                (Some(parent), _) => self.continue_series(client, parent).await?,
                (None, Some(directory)) => self.take(client, directory, self.previous.as_slice()).await?,
                (None, None) => unreachable!("clap demands one of them"),
            };
            total.print(printer, "Backed up")
        })
    }

    async fn continue_series(&self, client: &Client, parent: &Path) -> Result<Total, Trouble> {
        let series = Series::open(parent, &self.selection)?;
        let previous = if self.full { Vec::new() } else { series.previous() };
        let taken = self.take(client, &series.next, &previous).await;
        let pruned = self.keep.map_or(Ok(()), |keep| series.prune(keep.into()));
        let total = taken?;
        pruned
            .map_err(|why| Trouble::new(Exit::Wrong, format!("the backup is complete, but an old one stays: {why}")))?;
        Ok(Total { directory: Some(series.next.display().to_string()), ..total })
    }

    async fn take(&self, client: &Client, directory: &Path, previous: &[PathBuf]) -> Result<Total, Trouble> {
        let previous =
            read_previous(previous).map_err(|why| Trouble::new(Exit::Usage, format!("--previous: {why}")))?;
        let survey = async || {
            let names = BTreeSet::from_iter(list(client, &self.selection).await?);
            Ok::<_, Trouble>((names, if self.selection.all { Some(Setup::fetch(client).await?) } else { None }))
        };
        let (mut names, setup) = retried("the backup has not begun", survey).await?;
        let (journal, manifest) = self.begin(directory, setup.as_ref())?;

        // What the manifest names already must have a file, even if the repository is gone.
        names.extend(manifest.snapshots.keys().cloned());
        let mut snapshots = intact(manifest.snapshots.into_values().collect(), directory).await;
        for kept in &snapshots {
            names.remove(&kept.name);
        }

        let meter = Meter::new("backed up", names.len());
        let downloads = Downloads { client, directory, previous, meter, unchanged: Cell::new(0) };
        snapshots.extend(downloads.meter.during(self.download_all(&downloads, names, &journal)).await?);
        journal.add(&Line::End { snapshots: snapshots.len() })?;

        if self.selection.all
            && let Err(why) = self.record(client, &snapshots, directory).await
        {
            note(&format!("the backup is complete, but `check` and the metrics do not know of it: {why}"));
        }
        Ok(Total { unchanged: downloads.unchanged.get(), ..Total::of(&snapshots) })
    }

    async fn download_all(
        &self,
        downloads: &Downloads<'_>,
        names: BTreeSet<Name>,
        journal: &Journal,
    ) -> Result<Vec<Snapshot>, Trouble> {
        let wanted = names.len();
        let take = async |name: Name| retried(&name.path, async || downloads.take(&name).await).await;
        let mut results = stream::iter(names).map(take).buffer_unordered(CONCURRENCY);
        let mut snapshots = Vec::new();
        while let Some(result) = results.next().await {
            match result {
                Ok(snapshot) => {
                    journal.add(&Line::Snapshot(snapshot.clone()))?;
                    downloads.meter.add_repository();
                    snapshots.push(snapshot);
                }
                Err(why) if why.exit == Exit::Unreachable || !self.selection.all => return Err(why),
                Err(why) => note(&why.text),
            }
        }
        if snapshots.len() == wanted {
            return Ok(snapshots);
        }
        let missing = count((wanted - snapshots.len()) as u64, "repository", "repositories");
        let next = if self.under.is_some() { "run the command again" } else { "complete it with --resume" };
        Err(Trouble::new(Exit::Wrong, format!("the backup lacks {missing}: {next}")))
    }

    /// Tells the cluster of a complete backup, which is as old as its oldest snapshot.
    async fn record(&self, client: &Client, snapshots: &[Snapshot], directory: &Path) -> Result<(), Trouble> {
        for name in pages::selected(client, self.selection.virtual_storage.as_ref()).await? {
            let own = || snapshots.iter().filter(|snapshot| snapshot.name.virtual_storage == name);
            let ages = own().filter_map(|snapshot| humantime::parse_rfc3339(&snapshot.time).ok()?.elapsed().ok());
            let mut backup = CompletedBackup::default();
            backup.age_ms = ages.max().map_or(0, millis);
            backup.reason = Some(format!("{} in {:.500}", Total::of(own()), directory.to_string_lossy()));
            backup.virtual_storage = name;
            let how = How { reason: None, expect: None, yes: true, dry_run: false };
            how.change("backups", &backup).submit(client).await?;
        }
        Ok(())
    }

    /// A job that runs every night into the same directory must not succeed with the first night's data.
    fn begin(&self, directory: &Path, setup: Option<&Setup>) -> Result<(Journal, Manifest), Trouble> {
        let file = directory.join(MANIFEST);
        let refused = |why| Err(Trouble::new(Exit::Refused, format!("--to {} {why}", directory.display())));
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed(directory))?;
        if !(self.resume && file.is_file()) && fs::read_dir(directory).map_err(failed(directory))?.next().is_some() {
            return refused("is not empty: take a new directory, or complete its backup with --resume");
        }
        let (journal, mut lines) = Journal::open(&file)?;
        if lines.is_empty() {
            if let Some(setup) = setup {
                setup.write(directory)?;
            }
            lines.push(Line::Begin { format: FORMAT, of: self.selection.clone(), cluster: setup.map(Setup::sha256) });
            journal.add(&lines[0])?;
            // The parent may be unreadable, as a drop box is.
            for opened in [File::open(directory), File::open(directory.join(".."))].into_iter().flatten() {
                sync_directory(&opened).map_err(failed(directory))?;
            }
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
