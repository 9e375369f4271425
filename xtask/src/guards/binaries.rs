//! Builds the test binaries that guards name, and runs them without cargo, so that several can run at once.

use crate::copy::{self, Copy};
use serde::Deserialize;
use serde_json::Value;
use std::{
    collections::BTreeSet,
    error::Error,
    io,
    path::PathBuf,
    process::{Command, Stdio},
};

/// Timeout in seconds for the tests of one guard. A defect may make a test hang.
const LIMIT: &str = "300";

/// The tests of a guard. Its file has them as arguments of `cargo test`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "Vec<String>")]
pub struct Tests {
    package: String,
    /// `lib`, `test` or `bin`.
    kind: String,
    /// The binary's name; `None` for a library.
    name: Option<String>,
    /// Part of the tests' names.
    pub filter: String,
}

impl TryFrom<Vec<String>> for Tests {
    type Error = String;

    fn try_from(arguments: Vec<String>) -> Result<Self, String> {
        let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let (package, rest) = match words.as_slice() {
            ["-p", package, rest @ ..] => (*package, rest),
            all => ("quorate", all),
        };
        let (kind, name, filter) = match *rest {
            ["--lib", filter] => ("lib", None, filter),
            ["--test", name, filter] => ("test", Some(name.to_owned()), filter),
            ["--bin", name, filter] => ("bin", Some(name.to_owned()), filter),
            _ => return Err(format!("{words:?} must be [-p PACKAGE] (--lib | --test NAME | --bin NAME) FILTER")),
        };
        Ok(Self { package: package.to_owned(), kind: kind.to_owned(), name, filter: filter.to_owned() })
    }
}

/// What cargo says about a target that it has built.
#[derive(Deserialize)]
struct Artifact {
    package_id: String,
    manifest_path: PathBuf,
    target: Target,
    profile: Profile,
    executable: PathBuf,
}

#[derive(Deserialize)]
struct Target {
    kind: Vec<String>,
    name: String,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

impl Artifact {
    fn has(&self, tests: &Tests) -> bool {
        self.profile.test
            && self.package_id.contains(&format!("#{}@", tests.package))
            && self.target.kind.contains(&tests.kind)
            && tests.name.as_ref().is_none_or(|name| *name == self.target.name)
    }
}

/// How a run of tests has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    Failed,
    TimedOut,
    /// The filter selects no test.
    Empty,
}

/// The test binaries of one build.
pub struct Binaries(Vec<Artifact>);

impl Binaries {
    /// Builds the binaries of these tests in one run of cargo.
    pub fn build<'a>(copy: &Copy, tests: impl IntoIterator<Item = &'a Tests>) -> Result<Self, Box<dyn Error>> {
        let mut selection = BTreeSet::new();
        for Tests { package, kind, name, .. } in tests {
            selection.insert(format!("--package={package}"));
            selection.insert(name.as_ref().map_or_else(|| format!("--{kind}"), |name| format!("--{kind}={name}")));
        }

        let mut cargo = copy.cargo();
        cargo.args(["test", "--all-features", "--locked", "--no-run", "--message-format=json"]);
        let output = cargo.args(selection).stderr(Stdio::inherit()).output()?;
        let messages = String::from_utf8(output.stdout)?;
        if !output.status.success() {
            // Without the warnings, of which the defects cause hundreds.
            let messages = messages.lines().filter_map(|message| serde_json::from_str::<Value>(message).ok());
            for error in messages.filter(|message| message["message"]["level"] == "error") {
                eprintln!("{}", error["message"]["rendered"].as_str().unwrap_or_default());
            }
            return Err("the tests cannot be built with the defects; target/guards/tree has their source".into());
        }
        Ok(Self(messages.lines().filter_map(|message| serde_json::from_str(message).ok()).collect()))
    }

    /// Runs tests, with the switch of `defect` on.
    pub fn run(&self, tests: &Tests, defect: Option<&str>) -> io::Result<Outcome> {
        let binary = self.0.iter().find(|artifact| artifact.has(tests));
        let binary = binary.ok_or_else(|| io::Error::other(format!("cargo has built no binary for {tests:?}")))?;
        let package = binary.manifest_path.with_file_name("");

        let mut command = Command::new("timeout");
        command.args(["-k", "5", LIMIT]).arg(&binary.executable).arg(&tests.filter);
        command
            .current_dir(&package)
            .env("CARGO_MANIFEST_DIR", &package)
            .env(copy::VARIABLE, defect.unwrap_or_default());
        // Some defects of this package show only at full size.
        if tests.package == "quorate" {
            command.env("TEST_LENGTH", "long");
        }
        let output = command.stdin(Stdio::null()).stderr(Stdio::null()).output()?;
        let said = String::from_utf8_lossy(&output.stdout);
        if defect.is_none() && !output.status.success() {
            // It may not fail again, so this is the only trace of its cause.
            eprintln!("{} without a defect, {}:\n{said}", tests.filter, output.status);
        }
        Ok(outcome(output.status.code(), &said))
    }
}

fn outcome(exit_code: Option<i32>, stdout: &str) -> Outcome {
    match exit_code {
        Some(0) if stdout.contains("test result: ok. 0 passed") => Outcome::Empty,
        Some(0) => Outcome::Passed,
        // The exit code of `timeout`.
        Some(124) => Outcome::TimedOut,
        _ => Outcome::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_tests_has_not_passed() {
        assert_eq!(outcome(Some(0), "test result: ok. 0 passed; 0 failed; 0 ignored\n"), Outcome::Empty);
        assert_eq!(outcome(Some(0), "test result: ok. 10 passed; 0 failed\n"), Outcome::Passed);
        assert_eq!(outcome(Some(101), "test result: FAILED. 2 passed; 1 failed\n"), Outcome::Failed);
    }
}
