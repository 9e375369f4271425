//! The paths that new repositories of sidecars may have. Services and snapshot commands make file names and arguments of them.

use quorate::rules::ids::RelativePath;

/// Fails for a path that could leave a directory, name another repository's file, or pass as a flag.
pub fn check_new_path(path: &RelativePath) -> Result<(), String> {
    let path = path.as_str();
    if !path.starts_with('-') && !path.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Ok(());
    }
    Err(format!(
        "the path {path:?} is not allowed for a new repository: it must not begin with `-` or `/`, and no part of it may be \
         empty, `.` or `..`"
    ))
}
