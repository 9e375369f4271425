//! Writes the reference page from the table of keys.

use super::{
    Config,
    environment::PREFIX,
    key::{Key, Slot},
    table::{CLUSTER, ClusterDraft, Draft, FILE, NODE, NodeDraft, PROFILES},
};

const HEAD: &str = "\
# Configuration

<!-- Generated from the tables of keys: `WRITE_DOCS=1 cargo test -p quorate-server --bin quorate settings` writes it. -->

quorate reads a TOML file. `quorate.example.toml` contains every key. All problems of a file are reported at once: unknown
keys, wrong types, values out of range and values that contradict each other. A key with the value `\"\"` counts as not set.

`Config::load(path)` reads the file and the environment, and each problem names the file's line or the variable. The file is
UTF-8; a byte order mark and line ends of Windows are fine. `Config` also implements `serde::Deserialize`, so the same keys can
be a table of your application's own TOML, YAML or JSON file, without the variables.

The file, and each certificate, key or password file that it names, may have at most 64 MiB. 100,000 nodes take about 12.

## Set these first

| key | when |
|---|---|
| `name` | always, unless `listen` is set |
| `database.url` | always |
| `[[virtual_storage]]` and its nodes | always |
| `profile` | `lan` for faster failover on one fast network, `praefect` beside Praefect |
| `consensus.expected_supervisors` | the number of supervisors, so that a single survivor cannot decide alone |
| `health.restart_grace` | if nodes are restarted without draining them |
| `database.session_pooled.url` | if `database.url` leads through a pooler in transaction mode |

## How to read the tables

- Durations are text: `\"250ms\"`, `\"5s\"`, `\"1m\"`.
- `default`, `lan` and `praefect` are the defaults of the three profiles. `-`: the profile does not use the key and refuses
  any other value.
- *live*: a reload (SIGHUP, or `Supervisor::reload`) applies the key. Other changes need a restart. A reload that contains one is
  refused as a whole, except in `[server]`, `[router]` and `[copier]`, where the change waits for the next start.
- `[server]`, `[router]` and `[copier]` are read by `quorate serve` only. The table `[router]` starts a router, even if it is empty.
- The first start of a cluster stores `profile` and `consensus.*` in the database. After that the database's values apply.
  `Supervisor::settings_update` changes `consensus.*`; a file that differs causes a warning in the log.
";

const ENVIRONMENT: &str = "\
Environment variables override the file. A variable's name is `QUORATE_` and the key's path in capitals, with `__` for each
dot: `QUORATE_DATABASE__URL` is `database.url`, `QUORATE_HEALTH__BOOTSTRAP_INTERVAL` is `health.bootstrap_interval`. Entries
of an array are numbered from 0, and the next free number adds an entry: `QUORATE_VIRTUAL_STORAGE__0__NODE__3__ADDRESS`.
Values are written without quotes. An empty variable keeps the file's value.

A variable with this prefix that matches no key is an error. Kubernetes and Docker set variables for a service or container
named `quorate` (`QUORATE_SERVICE_HOST`, `QUORATE_PORT=tcp://…`): these are ignored, with one warning in the log.
";

/// Returns the reference of the supervisor's keys, each with its type, range, defaults and description.
#[must_use]
pub fn reference() -> String {
    reference_with("")
}

/// The same with further tables.
#[must_use]
pub fn reference_with(more: &str) -> String {
    let mut page = HEAD.to_owned();
    let of = |profile| Draft::of(Config::new(profile, ""));
    let mut defaults = PROFILES.map(of);
    let mut sections: Vec<&str> = Vec::new();
    for key in FILE {
        let section = key.path.rsplit_once('.').map_or("", |(section, _)| section);
        if !sections.contains(&section) {
            sections.push(section);
        }
    }
    for section in sections {
        let title = if section.is_empty() { "Top level".to_owned() } else { format!("`[{section}]`") };
        let keys = FILE.iter().filter(|key| key.path.rsplit_once('.').map_or("", |(above, _)| above) == section);
        page.push_str(&table(&title, keys, &mut defaults));
    }
    page.push_str(&table("`[[virtual_storage]]`", CLUSTER, &mut PROFILES.map(|_| ClusterDraft::default())));
    page.push_str(&table("`[[virtual_storage.node]]`", NODE, &mut PROFILES.map(|_| NodeDraft::default())));
    page.push_str(more);
    page.push_str(&format!("\n## Environment (`{PREFIX}…`)\n\n{ENVIRONMENT}"));
    page
}

/// `defaults`: one value for each profile.
pub(super) fn table<'a, T: 'a>(
    title: &str,
    keys: impl IntoIterator<Item = &'a Key<T>>,
    defaults: &mut [T; 3],
) -> String {
    let mut table = format!(
        "\n## {title}\n\n| key | kind | default | `lan` | `praefect` | live | meaning |\n|---|---|---|---|---|---|---|\n"
    );
    keys.into_iter().for_each(|key| push_row(&mut table, key, defaults));
    table
}

fn push_row<T>(page: &mut String, key: &Key<T>, defaults: &mut [T; 3]) {
    let kind = match &key.slot {
        slot @ (Slot::Text(_) | Slot::Secret(_) | Slot::File(_) | Slot::Flag(_)) => slot.kind().to_owned(),
        slot @ (Slot::Choice(..) | Slot::Other(..)) => slot.allowed().replace('"', "`"),
        slot @ (Slot::Number(..) | Slot::MaybeNumber(..) | Slot::Time(..) | Slot::MaybeTime(..)) => {
            let allowed = slot.allowed();
            let range = allowed.split_once("from ").map_or("", |(_, range)| range);
            format!("{}, {range}", slot.kind())
        }
    };
    let [default, lan, praefect] = defaults;
    let shown = |of: &mut T| match (key.default, key.slot.value(of)) {
        (Some(words), _) => words.to_owned(),
        (None, value) if value.is_empty() => "none".to_owned(),
        (None, value) => format!("`{value}`"),
    };
    let (default, lan) = (shown(default), shown(lan));
    let praefect = if key.used_by_praefect { shown(praefect) } else { "-".to_owned() };
    let same = |other: String| if other == default { "same".to_owned() } else { other };
    let (lan, praefect) = (same(lan), same(praefect));
    let live = if key.live { "yes" } else { "no" };
    let name = key.path.rsplit_once('.').map_or(key.path, |(_, name)| name);
    page.push_str(&format!("| `{name}` | {kind} | {default} | {lan} | {praefect} | {live} | {} |\n", key.description));
}
