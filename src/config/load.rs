//! Reads a configuration from a file and the environment.

use super::{
    Config, ConfigError, PREFIX, Problem,
    environment::Origins,
    read_file,
    sections::Sections,
    text::{self, Lines},
};
use std::{cell::LazyCell, ffi::OsString, path::Path};

/// Reads a file and applies variables. Problems name the file and the line, or the variable.
pub(super) fn load(
    path: &Path,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Config, ConfigError> {
    load_with(path, variables, |_| ()).map(|(config, ())| config)
}

/// `read` takes its own sections first.
pub(super) fn load_with<T>(
    path: &Path,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
    read: impl FnOnce(&mut Sections) -> T,
) -> Result<(Config, T), ConfigError> {
    let unusable = |what: String| ConfigError { problems: vec![Problem::new(path.display().to_string(), what)] };
    let bytes = read_file(path).map_err(|error| unusable(format!("cannot be read: {error}")))?;
    let text = text::decode(&bytes).map_err(unusable)?;
    let table = text::parse(text).map_err(unusable)?;
    let mut problems = Vec::new();
    let ours = variables.into_iter().filter_map(|(name, value)| {
        let name = name.to_string_lossy().into_owned();
        if !name.starts_with(PREFIX) {
            return None;
        }
        let value = value.into_string().map_err(|_| problems.push(Problem::new(name.clone(), "is not UTF-8")));
        Some((name, value.ok()?))
    });
    let variables = ours.collect();
    let mut sections = Sections { table, variables, origins: Origins::default(), problems };
    let own = read(&mut sections);
    let Sections { table, variables, origins, mut problems } = sections;
    // Only problems need it.
    let lines = LazyCell::new(|| Lines::of(text));
    let place = |key: &str| {
        let line = lines.of_key(key).map(|line| format!(", line {line}")).unwrap_or_default();
        Some(format!("{}{line}", path.display()))
    };
    origins.annotate(&mut problems, place);
    match Config::from_table(table, variables, place) {
        Ok(config) if problems.is_empty() => Ok((config, own)),
        Ok(_) => Err(ConfigError { problems }),
        Err(error) => Err(ConfigError { problems: [error.problems, problems].concat() }),
    }
}
