//! What quorate ships with, in `packaging/`: each file is checked against the documentation, against the other files, and
//! by the tools that read it. Everything is written to temporary folders.
//!
//! These tests need `dpkg`, `promtool`, `shellcheck` and `systemd-analyze`.

mod containers;
mod debian;
mod monitoring;
mod promql;
mod systemd;
mod versions;

use serde_json::{Value, json};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};
use yaml_rust2::{Yaml, YamlLoader};

/// A file or folder of the repository.
fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the repository's folder").join(path)
}

fn read(path: &str) -> String {
    fs::read_to_string(repository(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// All documents of a YAML file.
fn yaml(path: &str) -> Vec<Value> {
    let documents = YamlLoader::load_from_str(&read(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
    documents.iter().map(to_json).collect()
}

fn to_json(yaml: &Yaml) -> Value {
    match yaml {
        Yaml::String(text) | Yaml::Real(text) => json!(text),
        Yaml::Integer(number) => json!(number),
        Yaml::Boolean(flag) => json!(flag),
        Yaml::Array(items) => items.iter().map(to_json).collect(),
        Yaml::Hash(entries) => {
            let key = |key: &Yaml| key.as_str().expect("keys are text").to_owned();
            Value::Object(entries.iter().map(|(name, value)| (key(name), to_json(value))).collect())
        }
        Yaml::Alias(_) | Yaml::Null | Yaml::BadValue => Value::Null,
    }
}

/// The text at a JSON pointer.
fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_else(|| panic!("no text at {pointer} in {value:#}"))
}

/// The items of the list at a JSON pointer.
fn list<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    value.pointer(pointer).and_then(Value::as_array).unwrap_or_else(|| panic!("no list at {pointer} in {value:#}"))
}

/// What a command printed to stdout and stderr. `Ok` if it succeeded. `install` says how to get a missing program.
fn run(command: &mut Command, install: &str) -> Result<String, String> {
    let output = command.output();
    let output =
        output.unwrap_or_else(|error| panic!("this test needs {:?} ({error}): {install}", command.get_program()));
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed).into_owned();
    if output.status.success() { Ok(printed) } else { Err(format!("{command:?}: {}\n{printed}", output.status)) }
}

/// Runs a command that must succeed.
fn need(command: &mut Command, install: &str) -> String {
    run(command, install).unwrap_or_else(|failed| panic!("{failed}"))
}
