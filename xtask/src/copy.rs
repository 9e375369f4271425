//! A copy of the workspace in which defects are planted, below `target/guards`.

use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The texts of files that differ from the workspace's, by their paths relative to it.
pub type Edits = BTreeMap<String, String>;

/// A replacement in one file.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    /// Path relative to the workspace.
    pub file: String,
    /// The text to replace. It must occur exactly once.
    pub find: String,
    /// The defective text.
    pub replace: String,
}

impl Change {
    /// Adds this change to `edits`, which may have changed the same file.
    pub fn apply(&self, root: &Path, edits: &mut Edits) -> Result<(), String> {
        let text = match edits.get(&self.file) {
            Some(edited) => edited.clone(),
            None => read(root, &self.file)?,
        };
        match text.matches(&self.find).count() {
            1 if self.find == self.replace => Err(format!("{}: `find` and `replace` are equal", self.file)),
            1 => {
                edits.insert(self.file.clone(), text.replace(&self.find, &self.replace));
                Ok(())
            }
            times => Err(format!("{}: expected once, but found {times} times: {:?}", self.file, self.find)),
        }
    }
}

/// Reads a file of the workspace.
pub fn read(root: &Path, file: &str) -> Result<String, String> {
    fs::read_to_string(root.join(file)).map_err(|error| format!("{file}: {error}"))
}

/// A Rust expression that is true in processes whose environment names this defect in [`VARIABLE`].
pub fn is_planted(name: &str) -> String {
    let read = format!("std::env::var_os({VARIABLE:?}).is_some_and(|name| name == {name:?})");
    // Read once, because some defects are in loops.
    format!("({{ static IS: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| {read}); *IS }})")
}

/// Selects the planted defect. Without the prefix `QUORATE_`, which the binary would take for a setting.
pub const VARIABLE: &str = "PLANTED_DEFECT";

/// A copy of the workspace's committed and changed files, with its own target directory.
pub struct Copy {
    tree: PathBuf,
    target: PathBuf,
}

impl Copy {
    /// Makes the copy equal to the workspace with these edits.
    pub fn of(root: &Path, edits: &Edits) -> Result<Self, Box<dyn Error>> {
        let copy = Self { tree: root.join("target/guards/tree"), target: root.join("target/guards/build") };
        let listed = Command::new("git").current_dir(root).args(["ls-files", "-co", "--exclude-standard"]).output()?;
        if !listed.status.success() {
            return Err("git ls-files failed: defects are planted in a copy of a git work tree".into());
        }
        let listed = String::from_utf8(listed.stdout)?;

        // Removes files that were moved or deleted since the last copy.
        let list = copy.tree.with_extension("list");
        let before = fs::read_to_string(&list).unwrap_or_default();
        let kept: BTreeSet<&str> = listed.lines().collect();
        before.lines().filter(|file| !kept.contains(file)).for_each(|file| drop(fs::remove_file(copy.tree.join(file))));

        for file in listed.lines() {
            let (from, to) = (root.join(file), copy.tree.join(file));
            // Unchanged files keep their modification time, so that cargo rebuilds only what changed.
            match edits.get(file).map_or_else(|| fs::read(&from), |text| Ok(text.clone().into_bytes())) {
                Ok(text) if fs::read(&to).is_ok_and(|there| there == text) => {}
                Ok(text) => {
                    fs::create_dir_all(to.parent().unwrap_or(&copy.tree))?;
                    fs::write(&to, text)?;
                    fs::set_permissions(to, from.metadata()?.permissions())?;
                }
                Err(_) => drop(fs::remove_file(to)),
            }
        }
        fs::write(list, &listed)?;
        Ok(copy)
    }

    /// Cargo in the copy, without arguments.
    pub fn cargo(&self) -> Command {
        let mut cargo = Command::new("cargo");
        cargo.current_dir(&self.tree).env("CARGO_TARGET_DIR", &self.target);
        cargo
    }
}
