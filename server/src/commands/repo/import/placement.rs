//! Decides from the rows of a list which nodes have the data of each repository.
//!
//! A replica that is recorded as up to date can become primary, and the others then replace their data by its own. So only what
//! the list or the operator says has the data is recorded. The other replicas are missing, and are copied.

use super::{notes::Notes, row::Row, spool::Spool};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

/// What the operator says about rows that name no replicas.
#[derive(Debug, Default)]
pub(super) struct Defaults {
    /// The nodes that have the data.
    pub(super) replicas: BTreeSet<String>,
    /// No node has any data, so all are equal.
    pub(super) is_new: bool,
    pub(super) virtual_storage: Option<String>,
}

/// A repository to record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Repository {
    /// Its first line in the list.
    pub(super) line: usize,
    pub(super) path: String,
    /// `None`: the same as `path`.
    pub(super) replica_path: Option<String>,
    pub(super) virtual_storage: Option<String>,
    /// The nodes that have the data. Empty: the repository is new, or nothing says where its data is.
    pub(super) replicas: BTreeSet<String>,
    pub(super) primary: Option<String>,
}

impl fmt::Display for Repository {
    /// As in `line 2: a.git on g1 g2, primary g1`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.path)?;
        if !self.replicas.is_empty() {
            write!(f, " on {}", joined(&self.replicas))?;
        }
        let more =
            [("primary", &self.primary), ("virtual storage", &self.virtual_storage), ("on disk", &self.replica_path)];
        more.iter().try_for_each(|(name, value)| value.as_ref().map_or(Ok(()), |value| write!(f, ", {name} {value}")))
    }
}

fn joined(names: &BTreeSet<String>) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join(" ")
}

/// The repositories in the order of the list. `notes` gets what the operator should know.
pub(super) fn place(mut rows: Spool<Row>, defaults: &Defaults, notes: &mut Notes) -> Result<Spool<Repository>, String> {
    rows.for_each_group(|row| row.id, |rows| check_id(&rows))?;

    let completed =
        |row: Row| Row { virtual_storage: row.virtual_storage.or_else(|| defaults.virtual_storage.clone()), ..row };
    let name = |row| {
        let Row { virtual_storage, path, .. } = completed(row);
        Some((virtual_storage, path))
    };
    let mut repositories = Spool::default();
    rows.for_each_group(name, |rows| {
        let rows: Vec<Row> = rows.into_iter().map(completed).collect();
        repositories.push(&repository(&rows, defaults, notes)?)
    })?;
    Ok(repositories)
}

/// A replica that missed a rename has the old path in Praefect's table, and would become a repository of its own.
/// `rows`: all with one id.
fn check_id(rows: &[Row]) -> Result<(), String> {
    let first = &rows[0];
    for row in rows {
        if (&first.path, &first.virtual_storage) != (&row.path, &row.virtual_storage) {
            return Err(format!(
                "line {}: {} has the same repository_id as {} in line {}, but another path or virtual storage: correct it, or remove \
                 the lines with a former path",
                row.line, row.path, first.path, first.line
            ));
        }
    }
    Ok(())
}

fn contradiction(row: &Row, earlier: &Row) -> String {
    format!("line {}: {} is also in line {}, with other values: keep one of them", row.line, row.path, earlier.line)
}

/// The value on which all rows agree that have one.
fn agreed(rows: &[Row], field: fn(&Row) -> &Option<String>) -> Result<Option<String>, String> {
    let mut having = rows.iter().filter(|row| field(row).is_some());
    let Some(first) = having.next() else { return Ok(None) };
    having.find(|row| field(row) != field(first)).map_or(Ok(field(first).clone()), |row| Err(contradiction(row, first)))
}

/// `rows`: all of one repository, at least one.
fn repository(rows: &[Row], defaults: &Defaults, notes: &mut Notes) -> Result<Repository, String> {
    let Row { line, path, virtual_storage, .. } = &rows[0];
    let wrong = |what: String| format!("line {line}: {path}: {what}");
    let mut own = rows.iter().filter(|row| row.storage.is_none());
    let whole = own.next().unwrap_or(&rows[0]);
    for again in own {
        if (Row { line: whole.line, ..again.clone() }) != *whole {
            return Err(contradiction(again, whole));
        }
        notes.push(format!("line {} repeats line {}, and is skipped", again.line, whole.line));
    }
    let authoritative = agreed(rows, |row| &row.authoritative)?;
    let mut primary = authoritative.clone().or(agreed(rows, |row| &row.primary)?);
    // The second value: whether the list says that all other replicas are outdated.
    let (mut replicas, is_exact): (BTreeSet<String>, bool) = if let Some(storage) = authoritative {
        ([storage].into(), true)
    } else if rows.iter().any(|row| row.storage.is_some()) {
        (of_storages(rows, primary.as_ref(), defaults).map_err(wrong)?, true)
    } else if let Some(up_to_date) = &whole.up_to_date {
        (up_to_date.iter().cloned().collect(), true)
    } else if !whole.replicas.is_empty() {
        (whole.replicas.iter().cloned().collect(), false)
    } else if defaults.is_new || !defaults.replicas.is_empty() {
        (defaults.replicas.clone(), false)
    } else {
        (primary.iter().cloned().collect(), false)
    };
    replicas.retain(|name| !whole.outdated.contains(name));
    if is_exact || !whole.outdated.is_empty() {
        if replicas.is_empty() {
            return Err(wrong(
                "the list has no up-to-date replica of it: remove it from the list, and choose the node whose data to keep with \
                 `quorate repo add PATH --replica NODE`"
                    .to_owned(),
            ));
        }
        if let Some(outdated) = primary.take_if(|primary| !replicas.contains(primary)) {
            notes.push(wrong(format!("its primary {outdated} is not up to date, so another one is chosen")));
        }
    }
    let replica_path = agreed(rows, |row| &row.replica_path)?.filter(|on_disk| on_disk != path);
    let (line, path, virtual_storage) = (*line, path.clone(), virtual_storage.clone());
    Ok(Repository { line, path, replica_path, virtual_storage, replicas, primary })
}

/// The up-to-date replicas in a list that has a row for each replica.
fn of_storages(rows: &[Row], primary: Option<&String>, defaults: &Defaults) -> Result<BTreeSet<String>, String> {
    if rows.iter().any(|row| !row.replicas.is_empty() || row.up_to_date.is_some()) {
        return Err("both storage and a list of replicas say where its data is: choose with --ignore-column".to_owned());
    }
    let storages = |wanted: &dyn Fn(&Row) -> bool| -> BTreeSet<String> {
        rows.iter().filter(|row| wanted(row)).filter_map(|row| row.storage.clone()).collect()
    };
    if let Some(newest) = rows.iter().flat_map(|row| &row.generations).max() {
        // A negative generation stands for data that is lost or unknown.
        let outdated = storages(&|row| *newest < 0 || row.generations.iter().min() != Some(newest));
        return Ok(&storages(&|_| true) - &outdated);
    }
    if rows.iter().any(|row| row.id.is_some()) {
        return Err("this looks like Praefect's table repository_assignments, which says where replicas should be, not which have \
                    the data: export storage_repositories with its column generation, or use --ignore-column repository_id if each \
                    storage has the data"
            .to_owned());
    }
    let found = storages(&|_| true);
    let chosen = if found.len() == 1 {
        found.clone()
    } else if defaults.replicas.is_empty() {
        storages(&|row| row.storage.as_ref() == primary)
    } else {
        &found & &defaults.replicas
    };
    if chosen.is_empty() {
        return Err(format!(
            "it was found on {}, and the list does not say which of them have the latest data: name these with --replica NODE, or \
             keep only one of its lines",
            joined(&found)
        ));
    }
    Ok(chosen)
}
