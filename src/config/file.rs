//! Reads a configuration file by the table of keys. Problems are collected, so that all are reported at once.

use super::{
    Config, NodeConfig, Problem, Secret, VirtualStorageConfig,
    environment::{self, Origins},
    error,
    key::{Key, Slot},
    praefect,
    table::{CLUSTER, ClusterDraft, Draft, FILE, NODE, NodeDraft},
};
use crate::{
    rules::{address::NodeAddress, settings::Profile},
    support::similar::is_similar,
};
use std::{collections::BTreeMap, fmt::Display, path::PathBuf, str::FromStr};
use toml::{Table, Value};

/// Reads a file's table and applies environment variables. A key that is missing or wrong keeps its default; a wrong
/// one adds a problem.
pub(super) fn read(
    mut table: Table,
    variables: impl IntoIterator<Item = (String, String)>,
    problems: &mut Vec<Problem>,
) -> (Config, Origins) {
    // The daemon's sections. It has taken them already, and applications may use these names for their own.
    for name in ["server", "router", "copier"] {
        if table.get(name).is_some_and(Value::is_table) {
            table.remove(name);
        }
    }
    let origins = environment::overlay(&mut table, variables, problems);
    let mut draft = Draft::of(Config::new(Profile::Default, ""));
    // The profile sets the defaults of all other keys. An invalid one is reported by `fill` below.
    for key in FILE.iter().filter(|key| key.path == "profile") {
        if let Some(value) = table.get("profile").cloned()
            && key.slot.take(&mut draft, value).is_ok()
        {
            draft = Draft::of(Config::new(draft.config.settings.profile, ""));
        }
    }
    let clusters = take_tables(&mut table, "virtual_storage", "", problems);
    fill(&mut draft, table, "", (FILE, "virtual_storage"), problems);
    let mut token_files = TokenFiles::new();
    draft.config.virtual_storages =
        clusters.into_iter().filter_map(|row| cluster(row, &mut token_files, problems)).collect();
    if let Some(service) = draft.service.as_ref().filter(|service| !service.is_empty()) {
        if let Err(error) = NodeAddress::new(format!("tcp://node:1?service={service}")) {
            problems.push(Problem::new("health.service", format!("{service:?} is not allowed: {}", error.problem)));
        }
        let nodes = draft.config.virtual_storages.iter_mut().flat_map(|cluster| &mut cluster.nodes);
        for node in nodes.filter(|node| !node.address.contains("?service=")) {
            node.address = format!("{}?service={service}", node.address);
        }
    }
    let mut found = Vec::new();
    let config = finish(draft, &mut found);
    error::add_new(problems, found);
    (config, origins)
}

/// Builds the values that are made of several keys.
fn finish(mut draft: Draft, problems: &mut Vec<Problem>) -> Config {
    draft.config.health.errors = draft.errors.limits(problems);
    draft.config.name = draft.name.as_deref().and_then(|name| parse(name, "name", problems));
    if let Some(url) = draft.database.address("database", problems) {
        draft.config.database.url = url;
    }
    if !draft.session_pooled.is_empty() {
        let parts = draft.session_pooled.or(&draft.database);
        draft.config.database.session_pooled = parts.address("database.session_pooled", problems);
    }
    draft.config
}

/// Reads a virtual storage. If its name is missing or wrong it gets its path as name, so that the others keep their
/// numbers and everything else in it is checked.
fn cluster(
    (path, mut table): Row,
    token_files: &mut TokenFiles,
    problems: &mut Vec<Problem>,
) -> Option<VirtualStorageConfig> {
    let nodes = take_tables(&mut table, "node", &path, problems);
    let (mut draft, before) = (ClusterDraft::default(), problems.len());
    fill(&mut draft, table, &path, (CLUSTER, "node"), problems);
    let name = required(draft.name, &path, "name", before, problems);
    let nodes = nodes.into_iter().filter_map(|row| node(row, token_files, problems)).collect();
    let name = name.or_else(|| path.parse().ok())?;
    Some(VirtualStorageConfig { name, default_replication_factor: draft.default_replication_factor, nodes })
}

/// Reads a node. A wrong name is replaced as in [`cluster`].
fn node((path, table): Row, token_files: &mut TokenFiles, problems: &mut Vec<Problem>) -> Option<NodeConfig> {
    let (mut draft, before) = (NodeDraft::default(), problems.len());
    fill(&mut draft, table, &path, (NODE, ""), problems);
    let storage = required(draft.storage, &path, "storage", before, problems);
    let address = required(draft.address, &path, "address", before, problems);
    if let Some(Err(error)) = address.as_deref().map(NodeAddress::new) {
        problems.push(Problem::new(format!("{path}.address"), error.to_string()));
    }
    let storage = storage.or_else(|| path.parse().ok())?;
    let token = token(draft.token, draft.token_file, token_files).unwrap_or_else(|what| {
        problems.push(Problem::new(format!("{path}.token_file"), what));
        None
    });
    Some(NodeConfig { storage, address: address.unwrap_or_default(), token })
}

/// Maximum number of different token files. Each has a thread.
const TOKEN_FILES_MAX: usize = 100;

/// The files that were read. Nodes share them, so that a change is read and logged once.
type TokenFiles = BTreeMap<PathBuf, Secret>;

fn token(inline: Option<Secret>, file: Option<PathBuf>, known: &mut TokenFiles) -> Result<Option<Secret>, String> {
    let Some(file) = file else { return Ok(inline) };
    if inline.is_some() {
        return Err("is not allowed together with `token`: set only one of them".to_owned());
    }
    if !known.contains_key(&file) {
        if known.len() >= TOKEN_FILES_MAX {
            return Err(format!(
                "{} is not allowed: nodes may have at most {TOKEN_FILES_MAX} different files",
                file.display()
            ));
        }
        let token = Secret::from_file(&file).map_err(|error| format!("{} cannot be used: {error}", file.display()))?;
        known.insert(file.clone(), token);
    }
    Ok(known.get(&file).cloned())
}

fn parse<V: FromStr<Err: Display>>(text: &str, path: &str, problems: &mut Vec<Problem>) -> Option<V> {
    text.parse().map_err(|error: V::Err| problems.push(Problem::new(path, error.to_string()))).ok()
}

/// Reads the value of a key that its table must have. The problems of this table begin at `first`.
fn required<V>(text: Option<String>, path: &str, key: &str, first: usize, problems: &mut Vec<Problem>) -> Option<V>
where
    V: FromStr<Err: Display>,
{
    let path = join_path(path, key);
    let Some(text) = text else {
        if !problems.iter().skip(first).any(|problem| problem.key == path || problem.is_misspelt(&path)) {
            problems.push(Problem::new(path, "is missing"));
        }
        return None;
    };
    parse(&text, &path, problems)
}

fn join_path(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

/// One table of an array, with its path.
pub(super) type Row = (String, Table);

/// Takes an array of tables out of `table`.
pub(super) fn take_tables(table: &mut Table, key: &str, above: &str, problems: &mut Vec<Problem>) -> Vec<Row> {
    let path = join_path(above, key);
    match table.remove(key) {
        None => Vec::new(),
        Some(Value::Array(rows)) => {
            let numbered = rows.into_iter().enumerate().map(|(index, row)| (format!("{path}[{index}]"), row));
            numbered
                .filter_map(|(path, row)| {
                    let Value::Table(table) = row else {
                        let what = format!("this {} is not allowed: it must be a table", row.type_str());
                        problems.push(Problem::new(path, what));
                        return None;
                    };
                    Some((path, table))
                })
                .collect()
        }
        Some(value) => {
            let header = without_indexes(&path);
            let what = format!(
                "this {} is not allowed: it must be an array of tables, written [[{header}]]",
                value.type_str()
            );
            problems.push(Problem::new(path, what));
            Vec::new()
        }
    }
}

/// The keys allowed in a table, and the name of the array of tables allowed in it (empty: none).
pub(super) type AllowedKeys<T> = (&'static [Key<T>], &'static str);

/// Moves the values of all known keys from a table into `into`. What is left is reported as unknown.
pub(super) fn fill<T: 'static>(
    into: &mut T,
    mut table: Table,
    above: &str,
    allowed: AllowedKeys<T>,
    problems: &mut Vec<Problem>,
) {
    for key in allowed.0 {
        let Some(value) = take(&mut table, key.path) else { continue };
        // Templates write `""` for a key without a value.
        if value.as_str() == Some("") {
            // A few keys give it a meaning of their own.
            if let Slot::Other(_, set, _) = key.slot {
                set(into, &value);
            }
            continue;
        }
        let what = key.slot.take(into, value).err().or_else(|| key.slot.problem(into));
        problems.extend(what.map(|what| Problem::new(join_path(above, key.path), what)));
    }
    report_unknown(table, above, "", allowed, problems);
}

/// Removes and returns the value at a dotted path. The tables on the path stay.
fn take(table: &mut Table, path: &str) -> Option<Value> {
    match path.split_once('.') {
        None => table.remove(path),
        Some((section, rest)) => take(table.get_mut(section)?.as_table_mut()?, rest),
    }
}

fn report_unknown<T>(table: Table, above: &str, section: &str, allowed: AllowedKeys<T>, problems: &mut Vec<Problem>) {
    for (name, value) in table {
        let path = join_path(section, &name);
        let whole = join_path(above, &path);
        let is_section = allowed.0.iter().any(|key| is_below(key.path, &path));
        let is_praefects = above.is_empty() && praefect::is_section(&path);
        let found = value.type_str();
        if let (true, Value::Table(inner)) = (is_section || is_praefects, value) {
            report_unknown(inner, above, &path, allowed, problems);
        } else if is_section {
            // The value is not quoted: it may be the database's address, with its password.
            let keys = allowed_keys(allowed, &path).join(", ");
            let what =
                format!("this {found} is not allowed: it must be a table, written [{whole}], with any of {keys}");
            problems.push(Problem::new(whole, what));
        } else {
            let advice = praefect::advice(&without_indexes(&whole));
            problems
                .push(Problem::new(whole, advice.map_or_else(|| unknown_key(allowed, section, &name), str::to_owned)));
        }
    }
}

/// Removes the indexes from a path: `virtual_storage.node.primary`.
fn without_indexes(path: &str) -> String {
    path.split('.').map(|step| step.split('[').next().unwrap_or_default()).collect::<Vec<_>>().join(".")
}

fn is_below(path: &str, section: &str) -> bool {
    path.strip_prefix(section).is_some_and(|rest| rest.starts_with('.'))
}

/// The message for an unknown key: lists the keys that the section may have.
fn unknown_key<T>(allowed: AllowedKeys<T>, section: &str, name: &str) -> String {
    let names = allowed_keys(allowed, section);
    if names.is_empty() {
        return error::UNKNOWN_KEY.to_owned();
    }
    let meant = names.iter().find(|known| is_similar(name, known));
    let meant = meant.map(|known| format!(", perhaps meant as `{known}`")).unwrap_or_default();
    format!("{}{meant}; allowed here: {}", error::UNKNOWN_KEY, names.join(", "))
}

/// The keys that a section may have.
fn allowed_keys<T>((keys, array): AllowedKeys<T>, section: &str) -> Vec<&'static str> {
    let mut names: Vec<&str> = Vec::new();
    for key in keys.iter().filter(|key| section.is_empty() || is_below(key.path, section)) {
        let below = key.path.strip_prefix(section).unwrap_or_default().trim_start_matches('.');
        let name = below.split('.').next().unwrap_or_default();
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names.extend(Some(array).filter(|array| section.is_empty() && !array.is_empty()));
    names
}
