//! `cargo run -p xtask -- simulation` and `sidecar-defects` check that a search finds known defects, and count the histories that it needs.
//!
//! All defects of a search are built into one program, in the copy of the workspace
//! that `guards` uses, because a build for each would take hours.

use crate::copy::{self, Change, Copy, Edits};
use serde::Deserialize;
use std::{
    error::Error,
    fs,
    path::Path,
    process::{Command, Output},
};

/// Maximum number of histories for one defect.
const SEEDS: &str = "10000";

/// The schedules spend their time in one package. Only that is optimized, and the others are shared with the guards' build.
const SCHEDULES: &str =
    "test --locked -p quorate-sidecar --test schedules --config profile.dev.package.quorate-sidecar.opt-level=2";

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

    fn build(self, copy: &Copy) -> Command {
        let mut cargo = copy.cargo();
        match self {
            Search::Clusters => cargo.args(["build", "--release", "--locked", "-p", "quorate-simulation"]),
            Search::Sidecar => cargo.args(SCHEDULES.split(' ')).arg("--no-run"),
        };
        cargo
    }

    /// The command that plays histories with this defect until one breaks a promise.
    fn search(self, copy: &Copy, defect: &Defect) -> Command {
        let mut cargo = copy.cargo();
        match self {
            Search::Clusters => cargo
                .args(["run", "--release", "--locked", "-p", "quorate-simulation", "--", "--find", SEEDS])
                .args(defect.sidecars.then_some("--sidecars")),
            Search::Sidecar => cargo
                .args(SCHEDULES.split(' '))
                .arg(defect.tests.as_deref().unwrap_or("histories_keep_all_promises"))
                .envs([("SEEDS", SEEDS), ("TEST_LENGTH", "long")]),
        };
        cargo.env(copy::VARIABLE, &defect.name);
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
    /// The sidecar's tests that must find it, if not the random histories of re-execution.
    tests: Option<String>,
}

impl Defect {
    /// The changes, which take effect only if the environment names this defect.
    fn changes(&self) -> impl Iterator<Item = Change> {
        let is_chosen = copy::is_planted(&self.name);
        let first = Change { file: self.file.clone(), find: self.find.clone(), replace: self.replace.clone() };
        let changes = [first].into_iter().chain(self.also.clone());
        changes.map(move |change| Change { replace: change.replace.replace("{defect}", &is_chosen), ..change })
    }
}

/// The files with all these defects.
fn edits(root: &Path, defects: &[Defect]) -> Result<Edits, String> {
    let mut edits = Edits::new();
    for defect in defects {
        for change in defect.changes() {
            change.apply(root, &mut edits).map_err(|why| format!("{}: {why}", defect.name))?;
        }
    }
    Ok(edits)
}

/// Searches for the defects whose names begin with one of `names`, or for all. Returns whether each was found.
pub fn run(search: Search, names: &[&str]) -> Result<bool, Box<dyn Error>> {
    let root = crate::root()?;
    let mut defects = search.defects(&root)?;
    let copy = Copy::of(&root, &edits(&root, &defects)?)?;
    defects.retain(|defect| crate::is_selected(&defect.name, names));
    if defects.is_empty() {
        return Err(format!("no defect's name begins with {}", names.join(" or ")).into());
    }
    if !search.build(&copy).status()?.success() {
        return Err("the program with all defects cannot be built".into());
    }

    println!("| name | defect | found after | broken promise |\n|---|---|---|---|");
    let found = crate::in_parallel(&defects, |defect| {
        let finding = search.finding(&search.search(&copy, defect).output()?);
        println!("| {} | {} | {} |", defect.name, defect.what, finding.as_deref().unwrap_or("not found |"));
        Ok(finding.is_some())
    })?;
    Ok(!found.contains(&false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_defect_can_be_applied() {
        let root = crate::root().unwrap();
        for search in [Search::Clusters, Search::Sidecar] {
            let defects = search.defects(&root).unwrap();
            assert!(defects.len() >= 20);
            edits(&root, &defects).unwrap();
        }
    }
}
