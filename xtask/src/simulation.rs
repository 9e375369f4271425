//! `cargo run -p xtask -- simulation` and `sidecar-defects` check that a search finds known defects, and count the histories that it needs.
//!
//! All defects of a search are built into one program, in the copy of the workspace
//! that `guards` uses, because a build for each would take hours.

use crate::guards::{Change, Copy};
use serde::Deserialize;
use std::{
    error::Error,
    fs,
    path::Path,
    process::{Command, Output},
};

/// Maximum number of histories for one defect.
const SEEDS: &str = "10000";

/// What plays the histories.
#[derive(Clone, Copy)]
pub enum Search {
    /// The simulation of whole clusters.
    Clusters,
    /// The schedules of the sidecar's protocol.
    Sidecar,
}

impl Search {
    fn defects(self, root: &Path) -> Result<Vec<Defect>, Box<dyn Error>> {
        let file = match self {
            Search::Clusters => "simulation/defects.toml",
            Search::Sidecar => "sidecar/defects.toml",
        };
        Ok(toml::from_str::<Defects>(&fs::read_to_string(root.join(file))?)?.defect)
    }

    fn cargo(self, copy: &Copy, only_build: bool) -> Command {
        let arguments: &[&str] = match (self, only_build) {
            (Search::Clusters, true) => &["build", "--release", "-p", "quorate-simulation"],
            (Search::Clusters, false) => &["run", "--release", "-p", "quorate-simulation", "--", "--find", SEEDS],
            (Search::Sidecar, true) => &["test", "--release", "-p", "quorate-sidecar", "--test=schedules", "--no-run"],
            (Search::Sidecar, false) => &["test", "--release", "-p", "quorate-sidecar", "--test=schedules"],
        };
        let mut cargo = Command::new("cargo");
        cargo.current_dir(&copy.tree).env("CARGO_TARGET_DIR", &copy.target).env("SEEDS", SEEDS).args(arguments);
        cargo
    }

    /// The number of histories and the broken promise, as two cells of a table.
    fn finding(self, output: &Output) -> Option<String> {
        let said = String::from_utf8_lossy(&output.stdout);
        match self {
            Search::Clusters => output.status.success().then(|| said.trim().to_owned()),
            Search::Sidecar => {
                let of_history = said
                    .lines()
                    .find_map(|line| line.strip_prefix("history "))
                    .map(|found| found.replacen(": ", " | ", 1));
                let failed_test = said.lines().find_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
                of_history.or(failed_test.map(|test| format!("1 | {test}")))
            }
        }
    }
}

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
    /// Whether the simulation needs `--sidecars` to find it.
    #[serde(default)]
    sidecars: bool,
    /// The sidecar's tests that must find it, if not the random histories.
    tests: Option<String>,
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

/// Searches for the defects whose names begin with one of `names`, or for all. Returns whether each was found.
pub fn run(search: Search, names: &[&str]) -> Result<bool, Box<dyn Error>> {
    let root = crate::root()?;
    let (copy, defects) = (Copy::of(&root)?, search.defects(&root)?);
    for change in defects.iter().flat_map(Defect::changes) {
        fs::write(copy.tree.join(&change.file), change.apply(&copy.tree)?)?;
    }
    if !search.cargo(&copy, true).status()?.success() {
        return Err("the program with all defects cannot be built".into());
    }
    let mut all_found = true;
    println!("| defect | found after | broken promise |\n|---|---|---|");
    for defect in
        defects.iter().filter(|defect| names.is_empty() || names.iter().any(|name| defect.name.starts_with(name)))
    {
        let mut command = search.cargo(&copy, false);
        command.args(defect.sidecars.then_some("--sidecars")).env("QUORATE_DEFECT", &defect.name);
        if let Search::Sidecar = search {
            command.arg(defect.tests.as_deref().unwrap_or("histories")).env("QUORATE_TESTS", "long");
        }
        let found = search.finding(&command.output()?);
        all_found &= found.is_some();
        println!("| {} | {} |", defect.what, found.as_deref().unwrap_or("not found |"));
    }
    Ok(all_found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_defect_can_be_applied() {
        let root = crate::root().unwrap();
        let defects = [Search::Clusters, Search::Sidecar].map(|search| search.defects(&root).unwrap());
        let problems: Vec<_> =
            defects.iter().flatten().flat_map(Defect::changes).filter_map(|change| change.apply(&root).err()).collect();
        assert!(problems.is_empty() && defects.iter().all(|of_one| of_one.len() >= 20), "{problems:#?}");
    }
}
