//! The paths that new repositories of sidecars may have. Snapshot commands make file names and arguments of them.

use quorate::{
    Supervisor,
    rules::ids::{RelativePath, VirtualStorage},
};

/// Whether a sidecar of this virtual storage passes paths to commands, so that [`check_new_path`] applies. `None`: none has reported.
#[must_use]
pub fn paths_reach_commands<C: Clone + Send + Sync + 'static>(
    supervisor: &Supervisor<C>,
    of: &VirtualStorage,
) -> Option<bool> {
    let sidecars = supervisor.sidecar_details().into_iter().filter(|(node, _)| node.virtual_storage == *of);
    sidecars.map(|(_, details)| details.runs_commands).max()
}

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
