//! The tables that only the daemon reads: `[server]`, `[router]` and `[copier]`.
//!
//! The package that owns a table lists its keys. [`Config::load_with`](super::Config::load_with) reads them like the supervisor's own, so
//! all problems of a file are reported together, and [`reference_with`] documents them.

pub use super::{
    key::{Field, Key, Slot},
    page::reference_with,
};
pub use toml::Value;

use super::{
    Problem,
    environment::{self, Origins},
    error, file, page,
};
use toml::Table;

/// Upper limit of durations that have no natural one: 100 years, in milliseconds.
pub const FOREVER: u64 = 100 * 31_557_600_000;

/// A table of the file, or an array of tables in one.
pub struct Section<T: 'static> {
    /// As `router`, or `server.token`.
    pub name: &'static str,
    /// All of its keys.
    pub keys: &'static [Key<T>],
}

impl<T: Default> Section<T> {
    /// Its part of the reference page.
    #[must_use]
    pub fn reference(&self) -> String {
        let title = if self.name.contains('.') { format!("[[{}]]", self.name) } else { format!("[{}]", self.name) };
        page::table(&format!("`{title}`"), self.keys, &mut std::array::from_fn(|_| T::default()))
    }

    /// The names of its keys.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.keys.iter().map(|key| key.path)
    }
}

/// A file with its environment variables, while it is read.
pub struct Sections {
    pub(super) table: Table,
    pub(super) variables: Vec<(String, String)>,
    pub(super) origins: Origins,
    pub(super) problems: Vec<Problem>,
}

impl Sections {
    /// Reads a table. `None`: the file does not have it, and no variable sets one of its keys. `array` names an array of tables in it,
    /// which [`Sections::rows`] has taken before.
    pub fn table<T: Default>(&mut self, section: &Section<T>, array: &'static str) -> Option<T> {
        let origins = environment::overlay_section(&mut self.table, &self.variables, section, &mut self.problems);
        self.origins.extend(origins);
        let (name, mut read) = (section.name, T::default());
        let value = self.table.remove(name)?;
        let wrong = format!("this {} is not allowed: it must be a table, written [{name}]", value.type_str());
        if let Value::Table(table) = value {
            file::fill(&mut read, table, name, (section.keys, array), &mut self.problems);
        } else {
            self.problems.push(Problem::new(name, wrong));
        }
        Some(read)
    }

    /// Reads an array of tables.
    pub fn rows<T: Default>(&mut self, section: &Section<T>) -> Vec<T> {
        let (above, name) = section.name.split_once('.').unwrap_or_default();
        let Some(Value::Table(table)) = self.table.get_mut(above) else { return Vec::new() };
        let rows = file::take_tables(table, name, above, &mut self.problems);
        let read = rows.into_iter().map(|(path, table)| {
            let mut read = T::default();
            file::fill(&mut read, table, &path, (section.keys, ""), &mut self.problems);
            read
        });
        read.collect()
    }

    /// Adds problems of the values that were read, except those of keys that have one already.
    pub fn refuse(&mut self, found: impl IntoIterator<Item = Problem>) {
        error::add_new(&mut self.problems, found.into_iter().collect());
    }
}

/// For [`Slot::Other`]: stores text that a type can parse.
pub fn parse_into<V: std::str::FromStr, F: From<V>>(field: &mut F, value: &Value) -> Option<()> {
    *field = value.as_str()?.parse::<V>().ok()?.into();
    Some(())
}
