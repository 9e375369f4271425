//! `cargo run -p xtask -- simulation` checks that the simulation finds known defects, and counts the histories that it needs.
//!
//! The defects are in `simulation/defects.toml`. All of them are built into one program, in the copy of the workspace
//! that `guards` uses, because a build for each would take hours.

use crate::guards::{Change, Copy};
use serde::Deserialize;
use std::{error::Error, fs, path::Path, process::Command};

const DEFECTS: &str = "simulation/defects.toml";
/// Maximum number of histories for one defect.
const SEEDS: &str = "10000";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Defects {
    defect: Vec<Defect>,
}

/// One defect. Its change is that of a guard, with `{defect}` in `replace`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Defect {
    name: String,
    what: String,
    file: String,
    find: String,
    replace: String,
    /// A second change, if another check makes the first one harmless.
    also: Option<Change>,
}

impl Defect {
    /// The changes, which take effect only if the environment names this defect.
    fn changes(&self) -> impl Iterator<Item = Change> {
        let is_chosen = format!("std::env::var_os(\"QUORATE_DEFECT\").is_some_and(|name| name == \"{}\")", self.name);
        let first = Change { file: self.file.clone(), find: self.find.clone(), replace: self.replace.clone() };
        let changes = [first].into_iter().chain(self.also.clone());
        changes.map(move |change| Change { replace: change.replace.replace("{defect}", &is_chosen), ..change })
    }
}

fn read(root: &Path) -> Result<Vec<Defect>, Box<dyn Error>> {
    Ok(toml::from_str::<Defects>(&fs::read_to_string(root.join(DEFECTS))?)?.defect)
}

/// Searches for the defects whose names begin with one of `names`, or for all. Returns whether each was found.
pub fn run(names: &[&str]) -> Result<bool, Box<dyn Error>> {
    let root = crate::root()?;
    let (copy, defects) = (Copy::of(&root)?, read(&root)?);
    for change in defects.iter().flat_map(Defect::changes) {
        fs::write(copy.tree.join(&change.file), change.apply(&copy.tree)?)?;
    }
    let cargo = ["build", "--release", "-p", "quorate-simulation"];
    let built =
        Command::new("cargo").current_dir(&copy.tree).env("CARGO_TARGET_DIR", &copy.target).args(cargo).status()?;
    if !built.success() {
        return Err("the program with all defects cannot be built".into());
    }
    let mut all_found = true;
    println!("| defect | found after | broken promise |\n|---|---|---|");
    for defect in
        defects.iter().filter(|defect| names.is_empty() || names.iter().any(|name| defect.name.starts_with(name)))
    {
        let mut program = Command::new(copy.target.join("release/simulation"));
        let found = program.args(["--find", SEEDS]).env("QUORATE_DEFECT", &defect.name).output()?;
        all_found &= found.status.success();
        println!("| {} | {} |", defect.what, String::from_utf8_lossy(&found.stdout).trim());
    }
    Ok(all_found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_defect_can_be_applied() {
        let root = crate::root().unwrap();
        let defects = read(&root).unwrap();
        let problems: Vec<_> =
            defects.iter().flat_map(Defect::changes).filter_map(|change| change.apply(&root).err()).collect();
        assert!(problems.is_empty() && defects.len() >= 20, "{problems:#?}");
    }
}
