//! The scripts that run the tests, with a stand-in for cargo.

use std::{env, fs, os::unix::fs::symlink, path::Path, process::Command};
use tempfile::TempDir;

/// All that the first test command may use, beside the compilers.
const UTILITIES: [&str; 11] = ["bash", "cat", "cut", "dirname", "grep", "mkdir", "mktemp", "rm", "sed", "tail", "tee"];

/// Stand-ins, as functions of bash. Each call of cargo is recorded, and fails if it contains `$FAILS`.
const STAND_INS: &str = r#"
cargo() { echo "$*" >>"$HOME/calls"; [[ -z $FAILS || $* != *$FAILS* ]]; }
cc() { :; }
git() { [ "$1" != rev-parse ] || echo "$HEAD"; }
"#;

/// A machine with only the utilities and the stand-ins.
struct Machine {
    home: TempDir,
    head: &'static str,
    fails: &'static str,
}

struct Outcome {
    code: i32,
    output: String,
    cargo_calls: Vec<String>,
}

impl Machine {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let path = env::var_os("PATH").unwrap();
        for name in UTILITIES {
            let found = env::split_paths(&path).map(|directory| directory.join(name)).find(|file| file.exists());
            symlink(found.unwrap(), home.path().join(name)).unwrap();
        }
        fs::write(home.path().join("stand-ins"), STAND_INS).unwrap();
        Self { home, head: "aaaa", fails: "" }
    }

    fn run(&self, line: &str) -> Outcome {
        let home = self.home.path();
        fs::write(home.join("calls"), "").unwrap();
        let mut command = Command::new(home.join("bash"));
        command.current_dir(crate::root()).args(line.split(' ')).env_clear();
        command.envs(["HOME", "PATH", "CARGO_TARGET_DIR"].map(|name| (name, home)));
        command.env("BASH_ENV", home.join("stand-ins")).env("HEAD", self.head).env("FAILS", self.fails);
        let ended = command.output().unwrap();
        Outcome {
            code: ended.status.code().unwrap(),
            output: String::from_utf8([ended.stderr, ended.stdout].concat()).unwrap(),
            cargo_calls: fs::read_to_string(home.join("calls")).unwrap().lines().map(str::to_owned).collect(),
        }
    }
}

impl Outcome {
    /// The lines of the summary, without times.
    fn summary(&self) -> Vec<String> {
        let lines = self.output.lines().skip_while(|line| !line.starts_with("== summary")).skip(1);
        let is_kept = |word: &&str| !word.starts_with(char::is_numeric);
        lines.map(|line| line.split_whitespace().filter(is_kept).collect::<Vec<_>>().join(" ")).collect()
    }
}

#[test]
fn the_first_command_needs_only_compilers_and_names_what_it_has_left_out() {
    // The build, the documentation's tests, and two lanes of the others.
    for (fails, code, calls) in [("", 0, 4), ("--no-run", 1, 1), ("--doc", 1, 4), ("--tests", 1, 4)] {
        let outcome = Machine { fails, ..Machine::new() }.run("scripts/test");
        assert_eq!((outcome.code, outcome.cargo_calls.len()), (code, calls), "{}", outcome.output);
        let (_, left_out) = outcome.output.split_once("Left out").unwrap();
        assert!(left_out.contains(".ci/run") && left_out.contains("scripts/verify"), "{left_out}");
    }
}

#[test]
fn a_test_binary_runs_in_one_lane_which_gets_its_exit_code() {
    let claims = tempfile::tempdir().unwrap();
    let lane = |claims: &Path| {
        let mut runner = Command::new(crate::root().join("scripts/run-once"));
        runner.arg("false").env("CLAIMS", claims).output().unwrap().status.code()
    };
    assert_eq!([lane(claims.path()), lane(claims.path())], [Some(1), Some(0)]);
    assert_eq!(lane(&claims.path().join("missing")), Some(1));
}

#[test]
fn a_step_without_its_tool_fails_and_later_steps_run() {
    let outcome = Machine::new().run("scripts/test counters unit");
    assert!(outcome.code == 1 && outcome.output.contains("node is missing"), "{}", outcome.output);
    assert_eq!(outcome.summary(), ["FAILED counters", "ok unit"]);
}

#[test]
fn an_unknown_step_is_refused_before_any_runs() {
    let outcome = Machine::new().run("scripts/test unit clipy");
    assert_eq!((outcome.code, outcome.cargo_calls.len()), (2, 0));
    assert!(outcome.output.contains("\"clipy\" is no step") && outcome.output.contains(" clippy "));
}

#[test]
fn verify_resumes_and_names_the_commit_of_each_step() {
    let mut machine = Machine { fails: "public-api", ..Machine::new() };
    for calls in [5, 1] {
        let outcome = machine.run("scripts/verify basic public-api");
        assert_eq!((outcome.code, outcome.cargo_calls.len()), (1, calls), "{}", outcome.output);
        assert_eq!(outcome.summary(), ["ok basic aaaa", "FAILED public-api aaaa"]);
    }

    machine.head = "bbbb";
    machine.fails = "";
    let resumed = machine.run("scripts/verify --resume basic public-api");
    assert_eq!(resumed.summary(), ["ok basic aaaa", "ok public-api bbbb"]);
    assert_eq!(resumed.code, 0);
    assert_eq!(machine.run("scripts/verify basic public-api").summary(), ["ok basic bbbb", "ok public-api bbbb"]);

    let whole = machine.run("scripts/verify --summary");
    assert!(whole.code == 1 && whole.summary().contains(&"not run guards".to_owned()), "{}", whole.output);
}

/// A new package that no step selects would pass without a test being run.
#[test]
fn each_package_with_tests_is_selected_by_a_step() {
    let manifest = |package: &str| -> toml::Table {
        fs::read_to_string(crate::root().join(package).join("Cargo.toml")).unwrap().parse().unwrap()
    };
    let workspace = manifest(".");
    let defaults = workspace["workspace"]["default-members"].as_array().unwrap();
    let build = Machine::new().run("scripts/test build").cargo_calls.concat();
    for member in crate::packages::members().filter(|member| !defaults.contains(&(*member).into())) {
        let mut files = Default::default();
        crate::walk(crate::root(), member, &mut files);
        let has_tests = files.values().any(|text| text.contains("test]"));
        let option = format!("-p {} ", manifest(member)["package"]["name"].as_str().unwrap());
        assert!(!has_tests || build.contains(&option), "add `{option}` to `servers` in scripts/steps.sh");
    }
}
