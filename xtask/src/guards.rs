//! `cargo run -p xtask -- guards` checks that tests detect known defects: it reintroduces each defect of
//! `tests/guards`, one at a time, and requires that its tests fail.
//!
//! A guard names text to replace in a file, and the arguments of `cargo test` for the tests that must then fail. It
//! contains text instead of a patch, because that survives changes around it; a test below fails when the text no
//! longer exists. Everything runs in a copy below `target/guards`. Mutating every operator of the crate would take days
//! and would not cover these defects.

use serde::Deserialize;
use std::{
    collections::BTreeSet,
    error::Error,
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

/// Timeout in seconds for the tests of one guard, without their build. A defect may make a test hang.
const LIMIT: &str = "900";

/// One defect.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Guard {
    /// The effect of the defect, in one line.
    defect: String,
    /// Arguments of `cargo test --all-features`, for tests that must fail with the defect and pass without it.
    /// The default package is `quorate`.
    test: Vec<String>,
    /// All changes that reintroduce the defect.
    change: Vec<Change>,
}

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
    /// The file's text with the defect.
    pub fn apply(&self, root: &Path) -> Result<String, String> {
        let text = fs::read_to_string(root.join(&self.file)).map_err(|error| format!("{}: {error}", self.file))?;
        match text.matches(&self.find).count() {
            1 if self.find != self.replace => Ok(text.replace(&self.find, &self.replace)),
            1 => Err(format!("{}: `find` and `replace` are equal", self.file)),
            times => Err(format!("{}: expected once, but found {times} times: {:?}", self.file, self.find)),
        }
    }
}

/// All guards with their names, which are their file names.
fn read(root: &Path) -> Result<Vec<(String, Guard)>, Box<dyn Error>> {
    let mut guards = Vec::new();
    for entry in fs::read_dir(root.join("tests/guards"))? {
        let path = entry?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        guards.push((name.clone(), toml::from_str(&fs::read_to_string(&path)?).map_err(|e| format!("{name}: {e}"))?));
    }
    guards.sort_by(|a: &(String, Guard), b| a.0.cmp(&b.0));
    Ok(guards)
}

/// Checks the guards whose names begin with one of `names`, or all. Returns whether every test detected its defect.
///
/// `journal` is a file with the names of the guards that have passed. They are left out, so that a run can be resumed.
pub fn run(names: &[&str], journal: Option<&Path>) -> Result<bool, Box<dyn Error>> {
    let root = crate::root()?;
    let mut guards: Vec<_> = read(&root)?
        .into_iter()
        .filter(|(name, _)| names.is_empty() || names.iter().any(|wanted| name.starts_with(wanted)))
        .collect();
    if guards.is_empty() {
        return Err(format!("no guard's name begins with {}", names.join(" or ")).into());
    }
    let mut done = journal.and_then(|journal| fs::read_to_string(journal).ok()).unwrap_or_default();
    guards.retain(|(name, _)| !done.lines().any(|line| line == name));

    let copy = Copy::of(&root)?;
    // Runs all tests without a defect first, so that the copy is built only once.
    let mut passing = BTreeSet::new();
    for test in guards.iter().map(|(_, guard)| &guard.test).collect::<BTreeSet<_>>() {
        if copy.test(test, true)?.status.success() && passes(&copy.test(test, false)?) {
            passing.insert(test);
        }
    }
    let mut sound = true;
    for (name, guard) in &guards {
        let verdict = if passing.contains(&guard.test) {
            copy.without(guard)?
        } else {
            "NO TEST passes without the defect".to_owned()
        };
        sound &= verdict == NOTICED;
        if let Some(journal) = journal.filter(|_| verdict == NOTICED) {
            done += &format!("{name}\n");
            fs::write(journal, &done)?;
        }
        println!("{name:<12} {verdict:<10} {} ({})", guard.defect, guard.test.join(" "));
    }
    Ok(sound)
}

const NOTICED: &str = "noticed";

/// Whether at least one test ran, and all passed.
fn passes(output: &Output) -> bool {
    output.status.success() && passed(&String::from_utf8_lossy(&output.stdout)) > 0
}

/// Number of passed tests, over all binaries.
fn passed(stdout: &str) -> usize {
    stdout
        .lines()
        .filter_map(|line| line.strip_prefix("test result: ok. ")?.split_once(" passed")?.0.parse::<usize>().ok())
        .sum()
}

/// A copy of the workspace's committed and changed files, with its own target folder.
pub struct Copy {
    pub tree: PathBuf,
    pub target: PathBuf,
}

impl Copy {
    pub fn of(root: &Path) -> Result<Self, Box<dyn Error>> {
        let copy = Self { tree: root.join("target/guards/tree"), target: root.join("target/guards/build") };
        let listed = Command::new("git").current_dir(root).args(["ls-files", "-co", "--exclude-standard"]).output()?;
        if !listed.status.success() {
            return Err("git ls-files failed: guards work on a git work tree".into());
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
            match fs::read(&from) {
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

    /// Runs tests in the copy, or only builds them.
    fn test(&self, arguments: &[String], only_build: bool) -> Result<Output, std::io::Error> {
        let mut command = Command::new("timeout");
        command.current_dir(&self.tree).env("CARGO_TARGET_DIR", &self.target);
        command.args(["-k", "5", if only_build { "0" } else { LIMIT }, "cargo", "test"]);
        if !arguments.iter().any(|argument| argument == "-p") {
            command.args(["-p", "quorate"]);
        }
        command.args(only_build.then_some("--no-run")).arg("--all-features").args(arguments).output()
    }

    /// Applies the defect to the copy, returns whether its tests detected it, and reverts it.
    fn without(&self, guard: &Guard) -> Result<String, Box<dyn Error>> {
        let mut before = Vec::new();
        let mut verdict = None;
        for change in &guard.change {
            let path = self.tree.join(&change.file);
            before.push((path.clone(), fs::read(&path)?));
            match change.apply(&self.tree) {
                Ok(text) => fs::write(path, text)?,
                Err(why) => verdict = Some(format!("CANNOT BE APPLIED: {why}")),
            }
        }
        let verdict = match verdict {
            Some(verdict) => verdict,
            None => self.judge(&guard.test)?,
        };
        for (path, text) in before.into_iter().rev() {
            fs::write(path, text)?;
        }
        Ok(verdict)
    }

    fn judge(&self, test: &[String]) -> Result<String, std::io::Error> {
        let built = self.test(test, true)?;
        if !built.status.success() {
            return Ok(format!("DOES NOT COMPILE:\n{}", String::from_utf8_lossy(&built.stderr)));
        }
        let ran = self.test(test, false)?;
        Ok(if ran.status.success() { "NOT NOTICED".to_owned() } else { NOTICED.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn every_guard_can_be_applied() {
        let root = crate::root().unwrap();
        let problems: Vec<_> = read(&root)
            .unwrap()
            .iter()
            .flat_map(|(name, guard)| {
                let root = &root;
                guard.change.iter().filter_map(move |c| c.apply(root).err().map(|why| format!("{name}: {why}")))
            })
            .collect();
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
        let exists = |guard: &Guard| {
            let last = guard.test.last().filter(|last| !last.starts_with('-')).cloned().unwrap_or_default();
            last.split("::").all(|word| text.contains(word))
        };
        let missing: Vec<String> = read(&root)
            .unwrap()
            .into_iter()
            .filter(|(_, guard)| !exists(guard))
            .map(|(name, guard)| format!("{name}: {}", guard.test.join(" ")))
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

    #[test]
    fn a_run_without_tests_fails() {
        assert_eq!(passed("test result: ok. 0 passed; 0 failed; 0 ignored\n"), 0);
        assert_eq!(passed("test result: ok. 2 passed; 0 failed\ntest result: ok. 1 passed; 0 failed\n"), 3);
        assert_eq!(passed("test result: FAILED. 2 passed; 1 failed\n"), 0);
    }
}
