//! `cargo run -p xtask -- public-api` lists the public API of the libraries in `tests/public_api`. Each statement uses the
//! API as a program may: it calls functions with their arguments, reads and builds structs, matches enums, and implements
//! traits.
//!
//! The lists come from rustdoc's JSON output. They have what the documentation shows, and the hidden types that its signatures use.
//! `--check` compares them with those in `current`, so that no change of the public API goes unnoticed. A release appends its new
//! statements to the lists in `src/released`, which every later version must compile.

mod names;
mod paths;
mod statements;

use crate::root;
use serde_json::Value;
use statements::Listing;
use std::{
    collections::BTreeSet,
    env,
    error::Error,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The crates with a stable API. The documentation of `quorate_files` says that it has none.
const CRATES: [&str; 4] = ["quorate", "quorate_router", "quorate_server", "quorate_sidecar"];

/// Writes the current lists, or compares them with `check`. Any `name` but `current` also records them as that release.
/// Returns whether they were up to date.
pub(crate) fn run(name: &str, check: bool) -> Result<bool, Box<dyn Error>> {
    if name.starts_with('-') {
        return Err(format!("{name} is neither an option nor the name of a release").into());
    }
    let root = root()?;
    let descriptions = run_rustdoc(&root)?;
    let mut listings = Vec::new();
    for library in CRATES {
        let described = serde_json::from_slice(&fs::read(descriptions.join(format!("{library}.json")))?)?;
        listings.push(statements::list(&described, library));
    }
    add_used_hidden_types(&mut listings);

    let mut is_up_to_date = true;
    for (library, Listing { listed, .. }) in CRATES.into_iter().zip(listings) {
        let current = root.join(format!("tests/public_api/current/{library}.txt"));
        if !check {
            fs::write(&current, &listed)?;
        } else if fs::read_to_string(&current).map_or(true, |old| old != listed) {
            eprintln!("{} is outdated: cargo run -p xtask -- public-api", current.display());
            is_up_to_date = false;
        }
        if name != "current" {
            let released = root.join(format!("tests/public_api/src/released/{library}.rs"));
            fs::write(&released, with_release(&fs::read_to_string(&released)?, name, &listed))?;
        }
    }
    Ok(is_up_to_date)
}

/// Describes each crate as JSON, and returns the directory of these files.
fn run_rustdoc(root: &Path) -> Result<PathBuf, Box<dyn Error>> {
    // With `--examples` the dependencies have the same features as for `cargo clippy --all-targets`, and are not checked again.
    let status = Command::new("cargo")
        .args(["doc", "--workspace", "--all-features", "--lib", "--examples", "--no-deps", "--locked"])
        .env("RUSTDOC", root.join("xtask/src/public_api/rustdoc"))
        .env("RUSTDOCFLAGS", "-Zunstable-options --output-format=json --document-hidden-items")
        .env("LISTED_CRATES", CRATES.join(" "))
        .current_dir(root)
        .status()?;
    if !status.success() {
        return Err("rustdoc failed".into());
    }
    Ok(root.join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into())).join("doc"))
}

/// Lists each hidden type that a listed statement of any crate names, and in turn the types of its fields.
fn add_used_hidden_types(listings: &mut [Listing]) {
    let mut used: BTreeSet<String> = listings.iter().flat_map(|listing| paths_in(&listing.listed)).collect();
    while let Some(path) = used.pop_first() {
        for listing in listings.iter_mut() {
            if let Some(statements) = listing.hidden.remove(&path) {
                used.extend(paths_in(&statements));
                listing.listed += &statements;
            }
        }
    }
}

fn paths_in(statements: &str) -> impl Iterator<Item = String> {
    let words = statements.split(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter));
    words.map(|word| word.trim_matches(':').to_owned())
}

/// The list of all releases, followed by a function with the statements that it lacks.
fn with_release(released: &str, name: &str, listed: &str) -> String {
    let mut known: BTreeSet<&str> = released.lines().map(str::trim).collect();
    let added: Vec<&str> = listed.lines().filter(|statement| known.insert(statement)).collect();
    if added.is_empty() {
        return released.to_owned();
    }
    let name = name.replace(|letter: char| !letter.is_alphanumeric(), "_");
    format!("{released}\nfn added_in_{name}() {{\n    {}\n}}\n", added.join("\n    "))
}

/// Whether the documentation hides an item. It may still be re-exported from elsewhere.
fn is_hidden(item: &Value) -> bool {
    item["attrs"].to_string().contains("doc(hidden)")
}

/// The name and the content of an enum's value in rustdoc's output.
fn variant(value: &Value) -> Option<(&str, &Value)> {
    value.as_object()?.iter().next().map(|(kind, inner)| (kind.as_str(), inner))
}

fn list_of(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_appends_its_new_statements_and_removes_none() {
        let first = with_release("", "1.0", "a;\nb;\n");
        assert_eq!(with_release(&first, "1.1", "b;\n"), first);
        assert_eq!(with_release(&first, "1.1", "b;\nc;\n"), first + "\nfn added_in_1_1() {\n    c;\n}\n");
    }

    #[test]
    fn a_hidden_type_is_listed_only_if_a_documented_signature_leads_to_it() {
        let hidden = [("a::Used", "a::Used(a::Field);"), ("a::Field", "a::Field;"), ("a::Use", "a::Use(a::Used);")];
        let hidden = hidden.map(|(path, statements)| (path.to_owned(), statements.to_owned())).into();
        let user = Listing { listed: "fn call(a0: &a::Used);".to_owned(), ..Listing::default() };
        let mut listings = [Listing { hidden, ..Listing::default() }, user];
        add_used_hidden_types(&mut listings);
        assert_eq!(listings[0].listed, "a::Used(a::Field);a::Field;");
    }
}
