//! Keeps exports of data that is replaced or deleted, in the directory `outvoted`.
//!
//! | the name ends in | the data | without room | it stays |
//! |---|---|---|---|
//! | `.unproven.export` | may have acknowledged writes that the primary lacks | the data stays | until an operator deletes it |
//! | `.disputed.export` | differs from the primary's, one against one | the data stays | the same, but only a repository's first and last |
//! | `.export` | was outvoted by replicas that can be wrong together, or cannot be compared after a power cut | the data goes | within `--outvoted-size` |

use super::{Transfers, next_chunk};
use crate::{
    payload::{SpoolFile, checksum},
    protocol::{Kept, Risk},
    reports::findings::{Kind, describe},
};
use quorate::elsewhere;
use std::{
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::time::sleep;

/// Maximum number of exports of outvoted data.
const KEPT_MAX: usize = 100;
const UNPROVEN: &str = ".unproven.export";
const DISPUTED: &str = ".disputed.export";
/// Maximum number of characters of a repository's path in a file name.
const LABEL_MAX: usize = 64;
/// The pause between two looks at the exports that are reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The service has responded to an export with this error.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Unreadable(io::Error);

/// Paths come from clients, so they are no file names.
fn prefix(path: &str) -> String {
    format!("{:016x}-", checksum::of(path.as_bytes(), 0))
}

/// Whether only an operator may delete this export.
fn is_protected(name: &str) -> bool {
    name.ends_with(UNPROVEN) || name.ends_with(DISPUTED)
}

/// Sorted by name. Blocks.
fn list(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for file in fs::read_dir(directory).into_iter().flatten() {
        let file = file?;
        files.extend(is_wanted(&file.file_name().to_string_lossy()).then(|| file.path()));
    }
    files.sort();
    Ok(files)
}

/// Keeps the export without which data at risk may not go. The text of an error is for operators.
pub(crate) async fn keep(transfers: &Transfers, path: &str, log: u64, risk: Risk) -> Result<(), (Kept, String)> {
    let why = match risk {
        Risk::Lacks(write) => format!("the primary may lack its acknowledged write {}", describe(write)),
        Risk::Unverified => {
            let file = outvoted_file(transfers, path, log);
            let error = store_outvoted(transfers, path, file.clone()).await.err().map(tracing::field::display);
            tracing::info!(path, file = %file.display(), error, "a replica exports its data as a precaution");
            return Ok(());
        }
        Risk::Unproven => "it may have acknowledged writes that the primary lacks".to_owned(),
        Risk::Disputed { .. } => "it differs from the primary, and no third replica shows which is right".to_owned(),
    };
    match store_protected(transfers, path, if matches!(risk, Risk::Disputed { .. }) { DISPUTED } else { UNPROVEN })
        .await
    {
        Ok(file) => {
            tracing::error!(path, file = %file.display(), "a copy of this replica is kept, because {why}");
            transfers.has_kept.notify_one();
            Ok(())
        }
        Err(error) => {
            let is_unreadable = error.get_ref().is_some_and(|inner| inner.is::<Unreadable>());
            let why = format!(
                "its data stays until a copy can be kept or you run `quorate accept-dataloss`, because {why}: {error}"
            );
            Err((if is_unreadable { Kept::Unreadable } else { Kept::Failed }, why))
        }
    }
}

async fn store_protected(transfers: &Transfers, path: &str, ending: &'static str) -> io::Result<PathBuf> {
    let (spooled, _) = export(transfers, path, u64::MAX).await?;
    let label: String =
        path.chars().map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '_' }).take(LABEL_MAX).collect();
    let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let prefix = prefix(path);
    let directory = transfers.outvoted.clone();
    let file = directory.join(format!("{prefix}{time:013}-{label}{ending}"));
    elsewhere(move || {
        // A method that is not deterministic causes a dispute with each call.
        let earlier =
            list(&directory, |name| ending == DISPUTED && name.starts_with(&prefix) && name.ends_with(DISPUTED))?;
        link(&spooled, &file, &directory)?;
        earlier.iter().skip(1).try_for_each(fs::remove_file)?;
        Ok(file)
    })
    .await?
}

/// Tells operators where the export is, or why there is none. `log` is the number of the outvoted log, so only the first attempt to
/// import keeps one.
pub(super) async fn keep_outvoted(transfers: &Transfers, path: &str, log: u64) {
    let file = outvoted_file(transfers, path, log);
    let note = match store_outvoted(transfers, path, file.clone()).await {
        Ok(()) => format!("{} has the data of {path} that a snapshot has replaced", file.display()),
        Err(error) => format!("it keeps no export of the data of {path} that a snapshot has replaced: {error}"),
    };
    tracing::warn!(path, note, "an outvoted replica imports");
    transfers.findings.note("", &transfers.name, Kind::Kept, note);
}

fn outvoted_file(transfers: &Transfers, path: &str, log: u64) -> PathBuf {
    transfers.outvoted.join(format!("{}{log:016x}.export", prefix(path)))
}

async fn store_outvoted(transfers: &Transfers, path: &str, file: PathBuf) -> io::Result<()> {
    let name = file.clone();
    if elsewhere(move || name.exists()).await? {
        return Ok(());
    }
    let bytes_max = transfers.options.outvoted_bytes_max;
    let (spooled, bytes) = export(transfers, path, bytes_max).await?;
    let directory = transfers.outvoted.clone();
    elsewhere(move || {
        shrink(&directory, bytes_max - bytes)?;
        link(&spooled, &file, &directory)
    })
    .await?
}

/// Returns the service's export as a synced file, with its size.
async fn export(transfers: &Transfers, path: &str, bytes_max: u64) -> io::Result<(Arc<SpoolFile>, u64)> {
    // The import needs room, too.
    let room = transfers.logs.blocking(|store| Ok(store.disk.measure().free / 2)).await?;
    let spooling = transfers.logs.store.spool.create().await?;
    let mut data = transfers.service.snapshots.export(path);
    let mut bytes = 0;
    let classify = |error: io::Error| match error.kind() {
        io::ErrorKind::NotConnected | io::ErrorKind::TimedOut => error,
        _ => io::Error::other(Unreadable(error)),
    };
    while let Some(chunk) = next_chunk(transfers, &mut data).await.map_err(classify)? {
        bytes += chunk.len() as u64;
        if bytes > bytes_max {
            return Err(io::Error::other(format!("it is larger than {bytes_max} bytes")));
        }
        if bytes > room {
            return Err(io::Error::other(format!(
                "it is larger than {} MiB, half of the free space of --data",
                room >> 20
            )));
        }
        spooling.write(chunk).await?;
    }
    Ok((spooling.finish().await?, bytes))
}

/// Gives an export its name, durably. Blocks.
fn link(spooled: &SpoolFile, file: &Path, directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    fs::hard_link(spooled.path(), file)?;
    fs::File::open(directory)?.sync_all()?;
    fs::File::open(directory.join(".."))?.sync_all()
}

/// Deletes the oldest exports of outvoted data, so that there is room for one more.
fn shrink(directory: &Path, bytes_max: u64) -> io::Result<()> {
    let mut files = Vec::new();
    for file in list(directory, |name| !is_protected(name))? {
        let metadata = file.metadata()?;
        files.push((metadata.modified()?, metadata.len(), file));
    }
    files.sort();
    let mut bytes = 0;
    for (count, (_, length, file)) in (1..).zip(files.into_iter().rev()) {
        bytes += length;
        if bytes > bytes_max || count >= KEPT_MAX {
            fs::remove_file(file)?;
        }
    }
    Ok(())
}

/// Deletes the exports of a replica that is deleted. Protected ones go only if an operator has removed the repository.
pub(crate) async fn erase(transfers: &Transfers, path: &str, is_removed: bool) -> io::Result<()> {
    let directory = transfers.outvoted.clone();
    let prefix = prefix(path);
    let is_doomed = move |name: &str| name.starts_with(&prefix) && (is_removed || !is_protected(name));
    elsewhere(move || list(&directory, is_doomed)?.iter().try_for_each(fs::remove_file)).await?
}

/// Reports the protected exports for as long as they exist, also after a restart.
pub(crate) async fn report(transfers: Arc<Transfers>) {
    loop {
        let directory = transfers.outvoted.clone();
        let listed = elsewhere(move || list(&directory, is_protected)).await.map_err(io::Error::from).flatten();
        let note = match listed.as_deref() {
            Ok([]) => {
                transfers.findings.clear("", &transfers.name, Kind::Unproven);
                transfers.has_kept.notified().await;
                continue;
            }
            Ok(files @ [first, ..]) => format!(
                "kept exports may have acknowledged writes that the primary lacks: check and delete {} (1 of {})",
                first.display(),
                files.len()
            ),
            Err(error) => format!("{} cannot be read: {error}", transfers.outvoted.display()),
        };
        transfers.findings.note("", &transfers.name, Kind::Unproven, note);
        sleep(REPORT_INTERVAL).await;
    }
}
