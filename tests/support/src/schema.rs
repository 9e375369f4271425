//! Reads the schema files that `diesel.toml` names.

use diesel::Queryable;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::read_to_string,
    path::Path,
};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Queryable)]
pub struct Column {
    pub name: String,
    pub sql_type: String,
    pub is_nullable: bool,
    pub is_key: bool,
}

/// The tables of a schema file. `stored_as` maps a diesel type to the database's name for it.
pub fn declared(database: &str, stored_as: fn(&str) -> String) -> BTreeMap<String, BTreeSet<Column>> {
    let read = |file: &str| read_to_string(Path::new(crate::ROOT).join(file)).unwrap();
    let config: toml::Table = read("diesel.toml").parse().unwrap();
    let text = read(config["print_schema"][database]["file"].as_str().unwrap());
    let table = |block: &str| {
        let mut lines = block.lines().map(str::trim).take_while(|line| *line != "}");
        let (table, key) = lines.find_map(|line| line.strip_suffix(") {")?.split_once(" (")).unwrap();
        let columns = lines.filter_map(|line| line.strip_suffix(',')?.split_once(" -> ")).map(|(name, kind)| Column {
            name: name.to_owned(),
            sql_type: stored_as(kind.trim_start_matches("Nullable<").trim_end_matches('>')),
            is_nullable: kind.starts_with("Nullable<"),
            is_key: key.split(", ").any(|part| part == name),
        });
        (table.to_owned(), columns.collect())
    };
    let tables: BTreeMap<_, _> = text.split("diesel::table!").skip(1).map(table).collect();
    assert!(tables.contains_key("repositories"));
    tables
}

pub fn compare(table: &str, declared: &BTreeSet<Column>, migrated: &BTreeSet<Column>) {
    let wrong: Vec<_> = declared.difference(migrated).collect();
    let missing: Vec<_> = migrated.difference(declared).collect();
    assert!(declared == migrated, "{table}: schema.rs has {wrong:?}, the migrations make {missing:?}");
}
