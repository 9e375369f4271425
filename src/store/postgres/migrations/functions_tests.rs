use super::*;
use std::{collections::BTreeSet, fmt::Write, path::Path};

/// The text that belongs to `VERSION`.
const CHECKSUM: u64 = 12_339_426_743_464_806_482;

fn folder() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/migrations/postgres"))
}

#[test]
fn all_files_are_applied() {
    let found = std::fs::read_dir(folder().join("functions")).unwrap();
    let found = found.map(|file| file.unwrap().file_name().into_string().unwrap());
    assert_eq!(found.collect::<BTreeSet<_>>(), FILES.iter().map(|(name, _)| (*name).to_owned()).collect());
}

#[test]
fn a_changed_text_has_a_new_version() {
    // FNV-1a.
    let texts = FILES.iter().flat_map(|(_, text)| text.bytes());
    let checksum =
        texts.fold(0xcbf2_9ce4_8422_2325_u64, |sum, byte| (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    assert_eq!(checksum, CHECKSUM, "raise `VERSION`, and set `CHECKSUM` to the number on the left");
}

/// Names and purposes in a file's statements `COMMENT ON ... IS '...';`.
fn comments<'a>(text: &'a str, of: &str) -> Vec<(&'a str, String)> {
    let statement = format!("COMMENT ON {of} ");
    let found = text.split(&statement).skip(1);
    let found = found.map(|rest| rest.split_once(" IS").unwrap());
    found.map(|(name, rest)| (name, rest[..rest.find("';").unwrap()].trim()[1..].replace("''", "'"))).collect()
}

/// The page for database administrators, from the comments that `psql` shows, too.
fn page() -> String {
    let mut page = "\
# Tables and functions in PostgreSQL

<!-- Generated from migrations/postgres/functions: `WRITE_DOCS=1 cargo test --lib functions` writes it. -->

What `\\dt+` and `\\df+` show in `psql`. quorate also uses the tables of Praefect and adds columns to them; `\\d` shows a table.
Supervisors create all of this when they start. Functions whose purpose begins with \"Trigger\" also run when other programs
write.

| table or sequence | purpose |
|---|---|
"
    .to_owned();
    for (_, text) in FILES {
        for (name, purpose) in comments(text, "TABLE").into_iter().chain(comments(text, "SEQUENCE")) {
            writeln!(page, "| `{name}` | {purpose} |").unwrap();
        }
    }
    for (file, text) in FILES {
        let functions = comments(text, "FUNCTION");
        if !functions.is_empty() {
            writeln!(page, "\n## `{file}`\n\n| function | purpose |\n|---|---|").unwrap();
        }
        for (name, purpose) in functions {
            writeln!(page, "| `{name}` | {purpose} |").unwrap();
        }
    }
    page
}

#[test]
fn the_page_lists_all_tables_and_functions() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/database-schema.md");
    if std::env::var_os("WRITE_DOCS").is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap();
    assert_eq!(
        found,
        page(),
        "run `WRITE_DOCS=1 cargo test --lib functions` and commit docs/reference/database-schema.md"
    );

    let mut made: Vec<String> = FILES.iter().map(|(_, text)| (*text).to_owned()).collect();
    for migration in std::fs::read_dir(folder().join("tables")).unwrap() {
        made.push(std::fs::read_to_string(migration.unwrap().path().join("up.sql")).unwrap());
    }
    for statement in ["\nCREATE TABLE ", "\nCREATE SEQUENCE ", "\nCREATE OR REPLACE FUNCTION "] {
        for text in &made {
            for rest in text.split(statement).skip(1) {
                let name = rest.split([' ', '(']).next().unwrap();
                let is_listed = ["` |", "("].iter().any(|end| found.contains(&format!("| `{name}{end}")));
                assert!(is_listed || name == "IF", "{name} has no comment");
            }
        }
    }
}

#[test]
fn the_rules_in_rust_name_functions_that_exist() {
    let rules = include_str!("../../commit_rules.rs");
    let named: Vec<_> = rules.split("`quorate_").skip(1).map(|rest| rest.split('`').next().unwrap()).collect();
    assert!(named.len() > 15);
    for name in named {
        let made = format!("CREATE OR REPLACE FUNCTION quorate_{name}(");
        assert!(FILES.iter().any(|(_, text)| text.contains(&made)), "quorate_{name}");
    }
}
