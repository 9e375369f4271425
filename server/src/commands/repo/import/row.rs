//! What the columns of a list mean. A column that is not known here may say where the data is, so it is never skipped unasked.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The meaning of a column of a table, or of a field of JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Column {
    Path,
    /// A path, or an id if another column has the path.
    Repository,
    Id,
    ReplicaPath,
    VirtualStorage,
    Replicas,
    UpToDate,
    Outdated,
    Primary,
    Authoritative,
    /// One node, in lists that have a row for each replica.
    Storage,
    Generation,
    Ignored,
}

/// The names of each column, in lower case with `_`.
const COLUMNS: [(Column, &[&str]); 13] = [
    (Column::Path, &["path", "relative_path", "repo", "repository_path"]),
    (Column::Repository, &["repository"]),
    (Column::Id, &["repository_id"]),
    (Column::ReplicaPath, &["replica_path"]),
    (Column::VirtualStorage, &["virtual_storage"]),
    (Column::Replicas, &["replicas", "replica", "storages", "nodes"]),
    (Column::UpToDate, &["up_to_date"]),
    (Column::Outdated, &["outdated"]),
    (Column::Primary, &["primary", "primary_storage"]),
    (Column::Authoritative, &["authoritative_storage"]),
    (Column::Storage, &["storage", "node"]),
    (Column::Generation, &["generation"]),
    // Of `quorate repo list`, and of the tables of Praefect and quorate.
    (
        Column::Ignored,
        &[
            "state",
            "availability",
            "healthy",
            "epoch",
            "primary_epoch",
            "facts_version",
            "verified_at",
            "verification_leased_until",
        ],
    ),
];

pub(super) fn name_of(column: &str) -> String {
    column.trim().trim_matches('"').trim().to_lowercase().replace([' ', '-', '\u{a0}'], "_")
}

impl Column {
    pub(super) fn known(name: &str) -> Option<Column> {
        let name = name_of(name);
        COLUMNS.iter().find(|(_, names)| names.contains(&name.as_str())).map(|(column, _)| *column)
    }

    pub(super) fn is_path(name: &str) -> bool {
        matches!(Column::known(name), Some(Column::Path | Column::Repository))
    }

    /// The meanings of these names. `ignored`: the names that `--ignore-column` gave.
    pub(super) fn all(line: usize, names: &[&str], ignored: &BTreeSet<String>) -> Result<Vec<Column>, String> {
        // The cells of a column without a name are checked by the reader of tables.
        let is_ignored = |name: String| name.is_empty() || ignored.contains(&name);
        let column = |name: &str| if is_ignored(name_of(name)) { Some(Column::Ignored) } else { Column::known(name) };
        if let Some(columns) = names.iter().map(|name| column(name)).collect() {
            return Ok(columns);
        }
        let unknown: Vec<String> =
            names.iter().filter(|name| column(name).is_none()).map(|name| name_of(name)).collect();
        let flags: Vec<String> =
            unknown.iter().map(|name| format!("--ignore-column {}", quorate_server::words::quoted(name))).collect();
        Err(format!(
            "line {line}: unknown column {}. If it says which nodes have the data, rename it to replicas or primary; otherwise use {}. \
             Known are path, replicas, primary, virtual_storage, and the columns of `quorate repo list` and of Praefect",
            unknown.join(", "),
            flags.join(" ")
        ))
    }
}

/// A value of a row.
pub(super) enum Cell {
    Text(String),
    Names(Vec<String>),
}

impl Cell {
    /// Names of nodes, also from a text such as `g1 g2`, `g1;g2`, `{g1,g2}` or `["g1","g2"]`.
    fn names(self) -> Vec<String> {
        let text = match self {
            Cell::Names(names) => return names,
            Cell::Text(text) => text,
        };
        let parts = text.split(|letter: char| letter.is_whitespace() || ",;|".contains(letter));
        let parts = parts.map(|part| part.trim_matches(['[', ']', '{', '}', '"', '\'']));
        parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
    }
}

/// One row of a list, as it is written there.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) line: usize,
    pub(super) path: String,
    pub(super) id: Option<String>,
    pub(super) replica_path: Option<String>,
    pub(super) virtual_storage: Option<String>,
    pub(super) replicas: Vec<String>,
    /// `None`: the list has no such column.
    pub(super) up_to_date: Option<Vec<String>>,
    pub(super) outdated: Vec<String>,
    pub(super) primary: Option<String>,
    pub(super) authoritative: Option<String>,
    pub(super) storage: Option<String>,
    /// One for each such column: a join of Praefect's tables has the repository's and the replica's.
    pub(super) generations: Vec<i64>,
}

impl Row {
    pub(super) fn of_path(line: usize, path: String) -> Row {
        Row { line, path, ..Row::default() }
    }

    /// Reads the cells of a row, each with the meaning and the name of its column.
    pub(super) fn read<'a>(line: usize, cells: impl Iterator<Item = (Column, &'a str, Cell)>) -> Result<Row, String> {
        let (mut row, mut path, mut repository) = (Row { line, ..Row::default() }, None, None);
        let mut lacks_generation = false;
        for (column, name, cell) in cells {
            let (field, text) = match (column, cell) {
                (Column::Ignored, _) => continue,
                (Column::Replicas, cell) => {
                    row.replicas.extend(cell.names());
                    continue;
                }
                (Column::UpToDate, cell) => {
                    row.up_to_date.get_or_insert_default().extend(cell.names());
                    continue;
                }
                (Column::Outdated, cell) => {
                    row.outdated.extend(cell.names());
                    continue;
                }
                (_, Cell::Names(_)) => return Err(format!("line {line}: {name} is a list, but must be one value")),
                (Column::Generation, Cell::Text(text)) => {
                    let wrong = |_| format!("line {line}: {name} {text:?} is not allowed: it must be a whole number");
                    if text.is_empty() {
                        lacks_generation = true;
                    } else {
                        row.generations.push(text.parse().map_err(wrong)?);
                    }
                    continue;
                }
                (Column::Path, Cell::Text(text)) => (&mut path, text),
                (Column::Repository, Cell::Text(text)) => (&mut repository, text),
                (Column::Id, Cell::Text(text)) => (&mut row.id, text),
                (Column::ReplicaPath, Cell::Text(text)) => (&mut row.replica_path, text),
                (Column::VirtualStorage, Cell::Text(text)) => (&mut row.virtual_storage, text),
                (Column::Primary, Cell::Text(text)) => (&mut row.primary, text),
                (Column::Authoritative, Cell::Text(text)) => (&mut row.authoritative, text),
                (Column::Storage, Cell::Text(text)) => (&mut row.storage, text),
            };
            match field {
                _ if text.is_empty() => {}
                Some(other) if *other != text => return Err(differs(line, name, &text, other)),
                _ => *field = Some(text),
            }
        }
        if let Some(storage) = row.storage.as_ref().filter(|_| lacks_generation) {
            return Err(format!(
                "line {line}: the generation is empty, so {storage} may have the latest data or not: fill it in"
            ));
        }
        row.path = match (path, repository) {
            (Some(path), Some(other)) if other != path && other.parse::<i64>().is_err() => {
                return Err(differs(line, "repository", &other, &path));
            }
            (Some(path), _) | (None, Some(path)) => path,
            (None, None) => {
                return Err(format!("line {line} has no path: fill in the column path, or remove the line"));
            }
        };
        Ok(row)
    }

    /// Whether the row says anything about nodes.
    pub(super) fn names_a_node(&self) -> bool {
        let is_listed = !self.replicas.is_empty() || self.up_to_date.as_ref().is_some_and(|names| !names.is_empty());
        is_listed || self.primary.is_some() || self.authoritative.is_some() || self.storage.is_some()
    }
}

fn differs(line: usize, name: &str, value: &str, other: &str) -> String {
    format!(
        "line {line}: {name} is {value:?}, but another column with the same meaning is {other:?}: choose with --ignore-column"
    )
}
