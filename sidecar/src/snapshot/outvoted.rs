//! Keeps an export of an outvoted primary, or of a replica with another digest, before it imports: the others can be wrong together.

use super::Transfers;
use crate::{
    payload::{SpoolFile, checksum},
    peers::wire::unless_stalled,
    reports::findings::Kind,
};
use futures_util::TryStreamExt as _;
use quorate::elsewhere;
use std::{
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Maximum number of exports.
const KEPT_MAX: usize = 100;

/// Paths come from clients, so they are no file names.
fn prefix(path: &str) -> String {
    format!("{:016x}-", checksum::of(path.as_bytes(), 0))
}

/// Tells operators where the export is, or why there is none. `log` is the number of the outvoted log, so only the first attempt to
/// import keeps one.
pub(crate) async fn keep(transfers: &Transfers, path: &str, log: u64) {
    let file = transfers.outvoted.join(format!("{}{log:016x}.export", prefix(path)));
    let note = match export(transfers, path, file.clone()).await {
        Ok(()) => format!("{} has the data of {path} that a snapshot has replaced", file.display()),
        Err(error) => {
            format!("it keeps no export of the data of {path} that a snapshot has replaced: {error}")
        }
    };
    tracing::warn!(path, note, "an outvoted replica imports");
    transfers.findings.note("", &transfers.name, Kind::Kept, note);
}

async fn export(transfers: &Transfers, path: &str, file: PathBuf) -> io::Result<()> {
    let bytes_max = transfers.options.outvoted_bytes_max;
    let (directory, name) = (transfers.outvoted.clone(), file.clone());
    let (exists, free) = elsewhere(move || {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        let disk = rustix::fs::statvfs(&directory)?;
        io::Result::Ok((name.exists(), disk.f_bavail.saturating_mul(disk.f_frsize)))
    })
    .await??;
    if exists {
        return Ok(());
    }

    // The import needs room, too.
    let limit = bytes_max.min(free / 4);
    let spooling = transfers.logs.store.spool.create().await?;
    let mut data = transfers.service.snapshots.export(path);
    let mut bytes = 0;
    while let Some(chunk) = unless_stalled(data.try_next()).await? {
        bytes += chunk.len() as u64;
        if bytes > limit {
            return Err(io::Error::other(format!("it is larger than {limit} bytes")));
        }
        spooling.write(chunk).await?;
    }
    let spooled: Arc<SpoolFile> = spooling.finish().await?;

    let directory = transfers.outvoted.clone();
    elsewhere(move || {
        shrink(&directory, bytes_max - bytes)?;
        fs::hard_link(spooled.path(), file)?;
        fs::File::open(directory)?.sync_all()
    })
    .await?
}

/// Deletes the oldest exports, so that there is room for one more.
fn shrink(directory: &Path, bytes_max: u64) -> io::Result<()> {
    let mut files = Vec::new();
    for file in fs::read_dir(directory)? {
        let file = file?;
        let metadata = file.metadata()?;
        files.push((metadata.modified()?, metadata.len(), file.path()));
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

/// Deletes the exports of a replica that is erased.
pub(crate) async fn erase(transfers: &Transfers, path: &str) -> io::Result<()> {
    let (directory, prefix) = (transfers.outvoted.clone(), prefix(path));
    elsewhere(move || {
        for file in fs::read_dir(directory).into_iter().flatten() {
            let file = file?;
            if file.file_name().to_string_lossy().starts_with(&prefix) {
                fs::remove_file(file.path())?;
            }
        }
        Ok(())
    })
    .await?
}
