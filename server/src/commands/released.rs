//! Checks that everything a release offered to scripts and clients is still there: commands with their arguments, routes
//! with their fields, and exit codes.
//!
//! `STORE_RELEASE=1.2.0 cargo test -p quorate-server --bin quorate released` adds the lists of this version.

use super::Arguments;
use crate::cli::Exit;
use clap::{Arg, CommandFactory};
use serde_json::{Map, Value, json};
use std::{fs, path::Path};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released");
/// What clients send. All other schemas of the API are answers.
const REQUESTS: [&str; 9] = [
    "Lookup",
    "Acknowledgement",
    "ManualCopy",
    "ReplicaRemoval",
    "OperationRequest",
    "Operation",
    "Import",
    "ZoneRequest",
    "ZoneOperation",
];
/// What a command or request cannot do without. Later versions may need less, not more.
const NEEDS: &str = "needs";

/// An argument under each of its names, hidden ones too.
fn argument(argument: &Arg) -> Vec<(String, Value)> {
    let long = argument.get_long().into_iter().chain(argument.get_all_aliases().into_iter().flatten());
    let short = argument.get_short().into_iter().chain(argument.get_all_short_aliases().into_iter().flatten());
    let mut names: Vec<_> = long.map(|name| format!("--{name}")).chain(short.map(|name| format!("-{name}"))).collect();
    names.extend(argument.get_index().map(|position| format!("argument {position}")));
    let mut about = Map::from_iter([("names".to_owned(), json!(names))]);
    if argument.get_action().takes_values() {
        let value = argument.get_value_names().unwrap_or_default().iter().map(ToString::to_string);
        let words = argument.get_possible_values();
        let defaults = argument.get_default_values().iter().map(|value| value.to_string_lossy().into_owned());
        about.insert("value".to_owned(), value.collect());
        about.insert("words".to_owned(), words.iter().map(|word| word.get_name()).collect());
        about.insert("default".to_owned(), defaults.collect());
        about
            .insert("variable".to_owned(), argument.get_env().map(|name| name.to_string_lossy()).into_iter().collect());
    }
    about.retain(|_, value| value != &json!([]));
    names.into_iter().map(|name| (name, Value::Object(about.clone()))).collect()
}

fn add_commands(command: &clap::Command, path: &str, into: &mut Map<String, Value>) {
    let is_own = |one: &&Arg| path.is_empty() || !(one.is_global_set() || one.get_id() == "help");
    let arguments: Vec<&Arg> = command.get_arguments().filter(is_own).collect();
    let needs =
        arguments.iter().filter(|one| one.is_required_set()).flat_map(|one| argument(one)).map(|(name, _)| name);
    let mut about = Map::from_iter([(NEEDS.to_owned(), needs.collect())]);
    about.extend(arguments.iter().flat_map(|one| argument(one)));
    into.insert(format!("quorate{path}"), Value::Object(about));
    for inner in command.get_subcommands() {
        for name in std::iter::once(inner.get_name()).chain(inner.get_all_aliases()) {
            add_commands(inner, &format!("{path} {name}"), into);
        }
    }
}

/// Removes texts for people, and renames `required` in requests.
fn normalize(value: &mut Value, is_request: bool) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, value| !(["description", "summary"].contains(&name.as_str()) && value.is_string()));
            if let Some(required) = fields.remove("required").filter(Value::is_array) {
                fields.insert(if is_request { NEEDS } else { "required" }.to_owned(), required);
            }
            for (name, value) in fields {
                normalize(value, is_request || REQUESTS.contains(&name.as_str()));
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|value| normalize(value, is_request)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Everything of this version, by the name of its list.
fn current() -> [(&'static str, Value); 3] {
    let (mut command, mut commands, mut http) = (Arguments::command(), Map::new(), quorate_server::describe());
    command.build();
    add_commands(&command, "", &mut commands);
    http = json!({ "paths": http["paths"], "schemas": http["components"]["schemas"] });
    normalize(&mut http, false);
    let exits =
        [Exit::Well, Exit::Wrong, Exit::Usage, Exit::Unreachable, Exit::Refused, Exit::Unknown, Exit::Superseded];
    let codes = exits.map(|exit| (format!("{exit:?}"), json!(exit as u8))).into_iter().collect();
    [("commands.json", Value::Object(commands)), ("http.json", http), ("exit-codes.json", Value::Object(codes))]
}

/// One line for each entry of each table.
fn written(list: &Value) -> String {
    let lines = |table: &Value| {
        let entry = |(name, value)| format!("{}: {value}", json!(name));
        table.as_object().into_iter().flatten().map(entry).collect::<Vec<_>>().join(",\n    ")
    };
    let tables = list.as_object().into_iter().flatten().map(|(name, table)| match lines(table) {
        lines if lines.is_empty() => format!("  {}: {table}", json!(name)),
        lines => format!("  {}: {{\n    {lines}\n  }}", json!(name)),
    });
    format!("{{\n{}\n}}\n", tables.collect::<Vec<_>>().join(",\n"))
}

/// Reports what of `old` is not in `new`. Lists may get longer.
fn compare(old: &Value, new: &Value, path: &str, problems: &mut Vec<String>) {
    let contains = |list: &Value, wanted: &Value| {
        list.as_array().into_iter().flatten().any(|one| {
            let mut problems = Vec::new();
            compare(wanted, one, "", &mut problems);
            problems.is_empty()
        })
    };
    match (old, new) {
        (Value::Object(fields), Value::Object(_)) => {
            let added = new[NEEDS].as_array().into_iter().flatten().filter(|need| !contains(&old[NEEDS], need));
            problems.extend(added.map(|need| format!("{path} now needs {need}")));
            for (name, value) in fields.iter().filter(|(name, _)| *name != NEEDS) {
                compare(value, &new[name], &format!("{path}/{name}"), problems);
            }
        }
        (Value::Array(all), Value::Array(_)) => {
            problems.extend(all.iter().filter(|one| !contains(new, one)).map(|one| format!("{path} lacks {one}")));
        }
        _ if old == new || old.is_null() => {}
        _ => problems.push(format!("{path} was {old} and is {new}")),
    }
}

#[test]
fn every_command_route_field_and_exit_code_of_a_release_still_exists() {
    let current = current();
    if let Some(release) = std::env::var_os("STORE_RELEASE") {
        let folder = Path::new(FOLDER).join(release);
        fs::create_dir_all(&folder).unwrap();
        for (name, value) in &current {
            fs::write(folder.join(name), written(value)).unwrap();
        }
    }
    let mut problems = Vec::new();
    for release in fs::read_dir(FOLDER).unwrap().map(|entry| entry.unwrap().path()) {
        for (name, value) in &current {
            let old = fs::read_to_string(release.join(name)).unwrap();
            compare(&serde_json::from_str(&old).unwrap(), value, name, &mut problems);
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn what_is_missing_or_newly_needed_is_reported() {
    let old = json!({ "a": { "needs": ["x"], "words": ["u", { "v": 1 }] }, "b": 1 });
    let found = |new: Value| {
        let mut problems = Vec::new();
        compare(&old, &new, "", &mut problems);
        problems
    };
    assert!(found(json!({ "a": { "words": [{ "v": 1, "w": 2 }, "t", "u"] }, "b": 1, "c": 2 })).is_empty());
    let found = found(json!({ "a": { "needs": ["x", "y"], "words": ["u"] }, "b": 2 }));
    assert_eq!(found, ["/a now needs \"y\"", "/a/words lacks {\"v\":1}", "/b was 1 and is 2"]);
}
