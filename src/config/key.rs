//! Definition of one configuration key: its path, type, target and description.
//!
//! A key knows the field of the draft that it sets. So one table of keys serves to read files, to check ranges, to
//! decide what a reload may change, and to write the reference page.

use super::{Secret, table::Draft};
use std::{path::PathBuf, time::Duration};
use toml::Value;

/// One key of the file (`T` = `Draft`), of a virtual storage, or of a node.
pub struct Key<T> {
    /// Dotted TOML path, relative to `T`.
    pub(super) path: &'static str,
    /// The value's type and the field it sets.
    pub(super) slot: Slot<T>,
    /// Whether a reload may change it.
    pub(super) live: bool,
    /// Whether profile `praefect`, which works in rounds, uses it.
    pub(super) used_by_praefect: bool,
    /// Text for the page's column `default`, if the value itself would not explain it.
    pub(super) default: Option<&'static str>,
    /// What it does, its unit, and when to change it.
    pub(super) description: &'static str,
}

/// Accessor of the field that a key sets.
pub type Field<T, V> = fn(&mut T) -> &mut V;

/// The type of a key's value, with the accessor of its field.
pub enum Slot<T> {
    /// Text, not empty.
    Text(Field<T, Option<String>>),
    /// Text that is never shown.
    Secret(Field<T, Option<Secret>>),
    /// A path.
    File(Field<T, Option<PathBuf>>),
    /// `true` or `false`.
    Flag(Field<T, bool>),
    /// Whole number within a range.
    Number(Field<T, u32>, u32, u32),
    /// Whole number within a range, or unset.
    MaybeNumber(Field<T, Option<u32>>, u32, u32),
    /// Duration, with its range in milliseconds.
    Time(Field<T, Duration>, u64, u64),
    /// Duration, with its range in milliseconds, or unset.
    MaybeTime(Field<T, Option<Duration>>, u64, u64),
    /// One of several names. The accessors use the name's index.
    Choice(&'static [&'static str], fn(&mut T, usize), fn(&T) -> usize),
    /// Any other type: what is allowed, a function that stores an allowed value, and one that shows the current value.
    Other(&'static str, fn(&mut T, &Value) -> Option<()>, fn(&T) -> String),
}

impl<T> Clone for Key<T> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<T> Copy for Key<T> {}
impl<T> Clone for Slot<T> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<T> Copy for Slot<T> {}

/// A key of `[database.session_pooled]` that means the same as the one in `[database]`, whose value is its default.
macro_rules! session_key {
    ($name:literal, $slot:expr) => {
        $crate::config::key::Key::<$crate::config::table::Draft>::new(
            concat!("database.session_pooled.", $name),
            $slot,
            concat!("Like `database.", $name, "`."),
        )
        .default_text("`database`'s")
    };
}
pub(super) use session_key;

/// Concatenates lists that have `N` keys together.
pub(super) const fn concat<const N: usize>(lists: &[&[Key<Draft>]]) -> [Key<Draft>; N] {
    let mut all = [lists[0][0]; N];
    let (mut list, mut from, mut index) = (0, 0, 0);
    while index < N {
        if index - from == lists[list].len() {
            from = index;
            list += 1;
        }
        all[index] = lists[list][index - from];
        index += 1;
    }
    all
}

impl<T> Key<T> {
    /// A key that only a restart changes.
    pub const fn new(path: &'static str, slot: Slot<T>, description: &'static str) -> Self {
        Self { path, slot, live: false, used_by_praefect: true, default: None, description }
    }
    /// Marks a key that a reload may change.
    #[must_use]
    pub const fn live(mut self) -> Self {
        self.live = true;
        self
    }
    /// Marks a key that profile `praefect` does not use.
    pub(super) const fn unused_by_praefect(mut self) -> Self {
        self.used_by_praefect = false;
        self
    }
    /// Sets the text of the page's column `default`.
    #[must_use]
    pub const fn default_text(mut self, default: &'static str) -> Self {
        self.default = Some(default);
        self
    }
}

impl<T> Slot<T> {
    /// Stores a value of the file in its field. The error says what is allowed, and quotes nothing that may be secret.
    pub(super) fn take(&self, into: &mut T, value: Value) -> Result<(), String> {
        // A value that was copied from a file may end in a line break.
        let value =
            value.as_str().map(|text| Value::String(text.trim_end_matches(['\r', '\n']).to_owned())).unwrap_or(value);
        let refused = |value: &Value| format!("{} is not allowed: it must be {}", self.quoted(value), self.allowed());
        match (self, &value) {
            (Slot::Text(field), Value::String(text)) if !text.is_empty() => *field(into) = Some(text.clone()),
            (Slot::Secret(field), Value::String(text)) if !text.is_empty() => *field(into) = Some(Secret::new(text)),
            (Slot::File(field), Value::String(text)) if !text.is_empty() => *field(into) = Some(text.into()),
            (Slot::Flag(field), Value::Boolean(flag)) => *field(into) = *flag,
            (Slot::Number(field, ..), Value::Integer(number)) => {
                *field(into) = u32::try_from(*number).map_err(|_| refused(&value))?;
            }
            (Slot::MaybeNumber(field, ..), Value::Integer(number)) => {
                *field(into) = Some(u32::try_from(*number).map_err(|_| refused(&value))?);
            }
            (Slot::Time(field, ..), Value::String(text)) => {
                *field(into) = humantime::parse_duration(text).map_err(|_| refused(&value))?;
            }
            (Slot::MaybeTime(field, ..), Value::String(text)) => {
                *field(into) = Some(humantime::parse_duration(text).map_err(|_| refused(&value))?);
            }
            (Slot::Choice(names, set, _), Value::String(text)) => {
                let index = names.iter().position(|name| name == text).ok_or_else(|| refused(&value))?;
                set(into, index);
            }
            (Slot::Other(_, set, _), value) => set(into, value).ok_or_else(|| refused(value))?,
            (_, value) => return Err(refused(value)),
        }
        Ok(())
    }

    /// The problem of the current value if it is out of range.
    pub(super) fn problem(&self, of: &mut T) -> Option<String> {
        let between = |time: &Duration, from: &u64, to: &u64| {
            (Duration::from_millis(*from)..=Duration::from_millis(*to)).contains(time)
        };
        let within = match self {
            Slot::Number(field, from, to) => (*from..=*to).contains(field(of)),
            Slot::MaybeNumber(field, from, to) => field(of).is_none_or(|number| (*from..=*to).contains(&number)),
            Slot::Time(field, from, to) => between(field(of), from, to),
            Slot::MaybeTime(field, from, to) => field(of).is_none_or(|time| between(&time, from, to)),
            Slot::Text(_) | Slot::Secret(_) | Slot::File(_) | Slot::Flag(_) | Slot::Choice(..) | Slot::Other(..) => {
                true
            }
        };
        (!within).then(|| format!("{} is not allowed: it must be {}", self.value(of), self.allowed()))
    }

    /// The current value as text; empty: unset. It may be a secret, so use it only for comparisons and defaults.
    pub(super) fn value(&self, of: &mut T) -> String {
        match self {
            Slot::Text(field) => field(of).clone().unwrap_or_default(),
            Slot::Secret(field) => field(of).as_ref().map(|secret| secret.expose().to_owned()).unwrap_or_default(),
            Slot::File(field) => field(of).as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
            Slot::Flag(field) => field(of).to_string(),
            Slot::Number(field, ..) => field(of).to_string(),
            Slot::MaybeNumber(field, ..) => field(of).map(|number| number.to_string()).unwrap_or_default(),
            Slot::Time(field, ..) => format!("{:?}", field(of)),
            Slot::MaybeTime(field, ..) => field(of).map(|time| format!("{time:?}")).unwrap_or_default(),
            Slot::Choice(names, _, get) => names.get(get(of)).map(|name| (*name).to_owned()).unwrap_or_default(),
            Slot::Other(_, _, show) => show(of),
        }
    }

    /// The value as an error may show it. A value of the wrong type, or with an `@`, may contain a password.
    fn quoted(&self, value: &Value) -> String {
        let shown = value.to_string();
        let is_wrapped_text = matches!((self, value), (Slot::Text(_), Value::Array(_) | Value::Table(_)));
        if matches!(self, Slot::Secret(_)) || is_wrapped_text || shown.contains('@') {
            format!("this {}", value.type_str())
        } else {
            shown
        }
    }

    /// The type's name on the reference page.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Slot::Text(_) => "text",
            Slot::Secret(_) => "secret text",
            Slot::File(_) => "path",
            Slot::Flag(_) => "true or false",
            Slot::Number(..) | Slot::MaybeNumber(..) => "number",
            Slot::Time(..) | Slot::MaybeTime(..) => "duration",
            Slot::Choice(..) => "choice",
            Slot::Other(allowed, ..) => allowed,
        }
    }

    /// The allowed values, for errors.
    pub(super) fn allowed(&self) -> String {
        match self {
            Slot::Text(_) | Slot::Secret(_) => "text in quotes".to_owned(),
            Slot::File(_) => "a path in quotes".to_owned(),
            Slot::Flag(_) | Slot::Other(..) => self.kind().to_owned(),
            Slot::Number(_, from, to) | Slot::MaybeNumber(_, from, to) => format!("a whole number from {from} to {to}"),
            Slot::Time(_, from, to) | Slot::MaybeTime(_, from, to) => {
                let time = |millis| humantime::format_duration(Duration::from_millis(millis));
                format!("a duration such as \"250ms\" or \"5s\", from {} to {}", time(*from), time(*to))
            }
            Slot::Choice(names, ..) => {
                let names: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
                format!("one of {}", names.join(", "))
            }
        }
    }
}
