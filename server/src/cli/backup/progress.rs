//! Where an unfinished restore has its progress, unless `--progress` names a file.

use aws_lc_rs::digest::{SHA256, digest};
use quorate_server::checksum::hex;
use rustix::fs::{Access, access};
use std::{
    env,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

pub(super) const PROGRESS: &str = "restore.jsonl";

/// The file in the backup, or for a read-only backup one in the user's state directory. A file that exists takes precedence, because the
/// backup may have been mounted otherwise when the restore began.
pub(crate) fn default_progress(backup: &Path) -> PathBuf {
    let inside = backup.join(PROGRESS);
    let is_read_only = access(backup, Access::WRITE_OK).is_err();
    in_state_directory(backup)
        .filter(|outside| outside.exists() || (is_read_only && !inside.exists()))
        .unwrap_or(inside)
}

fn in_state_directory(backup: &Path) -> Option<PathBuf> {
    let state = env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|state| state.is_absolute());
    let state = state.or_else(|| Some(env::home_dir()?.join(".local/state")))?;
    let hash = digest(&SHA256, backup.canonicalize().ok()?.as_os_str().as_bytes());
    Some(state.join(format!("quorate/restore-{:.16}.jsonl", hex(hash.as_ref()))))
}
