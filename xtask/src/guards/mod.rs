//! `cargo run -p xtask -- guards` checks that tests detect known defects: it reintroduces each defect of
//! `tests/guards`, one at a time, and requires that its tests fail.
//!
//! A guard names text to replace in a file, and the arguments of `cargo test` for the tests that must then fail. It
//! contains text instead of a patch, because that survives changes around it; a test below fails when the text no
//! longer exists. Mutating every operator of the crate would take days and would not cover these defects.

mod binaries;
mod switches;

use crate::copy::{Change, Copy, Edits};
use binaries::{Binaries, Outcome, Tests};
use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fs,
    io::{self, Write},
    path::Path,
    time::Instant,
};
use switches::Switches;

/// One defect.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Guard {
    /// The name of its file.
    #[serde(skip)]
    name: String,
    /// The effect of the defect, in one line.
    defect: String,
    /// The tests that must fail with the defect and pass without it.
    test: Tests,
    /// All changes that reintroduce the defect.
    change: Vec<Change>,
}

impl Guard {
    /// The files with the defect.
    fn edits(&self, root: &Path) -> Result<Edits, String> {
        let mut edits = Edits::new();
        for change in &self.change {
            change.apply(root, &mut edits).map_err(|why| format!("{}: {why}", self.name))?;
        }
        Ok(edits)
    }
}

/// All guards, in the order of their names.
fn read(root: &Path) -> Result<Vec<Guard>, Box<dyn Error>> {
    let mut guards = Vec::new();
    for entry in fs::read_dir(root.join("tests/guards"))? {
        let path = entry?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let guard = toml::from_str(&fs::read_to_string(&path)?).map_err(|error| format!("{name}: {error}"))?;
        guards.push(Guard { name, ..guard });
    }
    guards.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(guards)
}

/// Checks the guards whose names begin with one of `names`, or all. Returns whether every test detected its defect.
///
/// `journal` is a file with the names of the guards that have passed. They are left out, so that a run can be resumed.
pub fn run(names: &[&str], journal: Option<&Path>) -> Result<bool, Box<dyn Error>> {
    let root = crate::root()?;
    let all = read(&root)?;
    let mut guards: Vec<&Guard> = all.iter().filter(|guard| crate::is_selected(&guard.name, names)).collect();
    if guards.is_empty() {
        return Err(format!("no guard's name begins with {}", names.join(" or ")).into());
    }
    let done = journal.and_then(|journal| fs::read_to_string(journal).ok()).unwrap_or_default();
    guards.retain(|guard| !done.lines().any(|line| line == guard.name));
    if guards.is_empty() {
        return Ok(true);
    }

    // The switches of all guards, so that runs of different ones share the build.
    let mut switches = Switches::default();
    let mut unswitched = BTreeSet::new();
    for guard in &all {
        if !switches.try_add(&root, &guard.name, &guard.edits(&root)?)? {
            unswitched.insert(&guard.name);
        }
    }
    let switched = switches.edits(&root)?;
    let tests = Vec::from_iter(guards.iter().map(|guard| &guard.test).collect::<BTreeSet<_>>());
    let binaries = Binaries::build(&Copy::of(&root, &switched)?, tests.iter().copied())?;

    let outcomes = crate::in_parallel(&tests, |tests| Ok((*tests, binaries.run(tests, None)?)))?;
    let judge = Judge { without_defect: outcomes.into_iter().collect(), journal };
    let (alone, together): (Vec<&Guard>, _) = guards.iter().partition(|guard| unswitched.contains(&guard.name));
    let mut noticed = crate::in_parallel(&together, |guard| judge.is_noticed(guard, &binaries))?;
    for guard in alone {
        let mut edits = switched.clone();
        edits.extend(guard.edits(&root)?);
        let binaries = Binaries::build(&Copy::of(&root, &edits)?, [&guard.test])?;
        noticed.push(judge.is_noticed(guard, &binaries)?);
    }

    let missed = noticed.iter().filter(|is_noticed| !**is_noticed).count();
    println!("guards: {} passed, {missed} failed", noticed.len() - missed);
    Ok(missed == 0)
}

struct Judge<'a> {
    without_defect: BTreeMap<&'a Tests, Outcome>,
    journal: Option<&'a Path>,
}

impl Judge<'_> {
    /// Runs a guard's tests with its defect, and prints and records the verdict.
    fn is_noticed(&self, guard: &Guard, binaries: &Binaries) -> io::Result<bool> {
        let began = Instant::now();
        let (is_noticed, verdict) = match self.without_defect[&guard.test] {
            Outcome::Empty => (false, "NO TEST"),
            Outcome::Failed | Outcome::TimedOut => (false, "FAILS WITHOUT THE DEFECT"),
            Outcome::Passed => match binaries.run(&guard.test, Some(&guard.name))? {
                Outcome::Passed | Outcome::Empty => (false, "NOT NOTICED"),
                Outcome::Failed => (true, "noticed"),
                Outcome::TimedOut => (true, "noticed by a hang"),
            },
        };
        let seconds = began.elapsed().as_secs();
        println!("{:<28} {seconds:>3}s {verdict:<11} {} ({})", guard.name, guard.defect, guard.test.filter);

        if let Some(journal) = self.journal.filter(|_| is_noticed) {
            // One write, so that the lines of several threads do not mix.
            let line = format!("{}\n", guard.name);
            fs::File::options().create(true).append(true).open(journal)?.write_all(line.as_bytes())?;
        }
        Ok(is_noticed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn every_guard_can_be_applied() {
        let root = crate::root().unwrap();
        let problems: Vec<_> = read(&root).unwrap().iter().filter_map(|guard| guard.edits(&root).err()).collect();
        assert!(problems.is_empty(), "{problems:#?}");
    }

    /// All text of a folder's Rust files, with their names.
    fn sources(folder: &Path, text: &mut String) {
        for entry in fs::read_dir(folder).unwrap().flatten() {
            let path = entry.path();
            if path.is_dir() {
                sources(&path, text);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                text.push_str(&fs::read_to_string(&path).unwrap());
            }
        }
    }

    /// A renamed test would leave its guard without one.
    #[test]
    fn every_guard_names_a_test_that_exists() {
        let root = crate::root().unwrap();
        let mut text = String::new();
        ["src", "tests", "router", "server", "sidecar", "files", "examples"]
            .iter()
            .for_each(|folder| sources(&root.join(folder), &mut text));
        let words: HashSet<&str> = text.split_ascii_whitespace().collect();
        let text = Vec::from_iter(words).join(" ");
        let missing: Vec<String> = read(&root)
            .unwrap()
            .into_iter()
            .filter(|guard| !guard.test.filter.split("::").all(|word| text.contains(word)))
            .map(|guard| format!("{}: {}", guard.name, guard.test.filter))
            .collect();
        assert!(missing.is_empty(), "{missing:#?}");
    }

    /// Tests named on the page must exist.
    #[test]
    fn the_page_of_defects_names_tests_that_exist() {
        let root = crate::root().unwrap();
        let page = fs::read_to_string(root.join("tests/defects.md")).unwrap();
        let (mut found, mut missing) = (0, Vec::new());
        for tests in page.lines().filter_map(|row| row.strip_prefix("| ")?.split(" | ").nth(3)) {
            let mut text = String::new();
            // The format is `path.rs::one, two, other.rs::three`. Other words are prose.
            for word in tests.split([',', ' ']) {
                let name = match word.split_once(".rs::") {
                    Some((path, name)) => {
                        text = fs::read_to_string(root.join(format!("{path}.rs"))).unwrap_or_default();
                        name
                    }
                    None if word.contains('_') && !word.contains(['/', '(']) => word,
                    None => continue,
                };
                found += 1;
                if !text.contains(name) {
                    missing.push(name);
                }
            }
        }
        assert!(found > 50 && missing.is_empty(), "{found} found; missing: {missing:?}");
    }
}
