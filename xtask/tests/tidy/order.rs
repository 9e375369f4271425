//! The modules of the packages beside the supervisor use each other in one direction.

use crate::{module_of, source::Source};

/// The modules of a directory, from the top down. Each may use those in later rows: not its own row, and no item of the parent.
const ORDERS: &[(&str, &[&str])] = &[
    (
        "router/src/",
        &[
            "local",
            "service tcp",
            "read write standard shed",
            "protocols reflection",
            "sidecar library field",
            "call",
            "target port keys waiting",
            "options decision",
            "metadata guess listener",
            "refusal traffic background certificate",
        ],
    ),
    ("router/src/call/", &["context", PARENT, "response", "create failing nodes progress record replay"]),
    ("router/src/library/", &["read write", "read_quorum reconcile", "attempt"]),
    ("router/src/sidecar/", &["routes", "paths"]),
    (
        "sidecar/src/",
        &[
            "fuzzing",
            "node",
            "engine",
            "driver",
            "snapshot",
            "service",
            "peers",
            "log",
            "payload reports",
            "options protocol runtime",
        ],
    ),
    (
        "files/src/",
        &["front", "call tools", "run", "program", "view", "image options", "cut placeholders", "gate symlink tree"],
    ),
    (
        "server/src/",
        &[
            // The binary.
            "commands",
            "sidecar",
            "daemon dev",
            "cli",
            // The library.
            "api",
            "operations probes",
            "observer trends explain direct",
            "overview",
            "facts history target",
            "refusal",
            "model response",
            "access checksum text words",
        ],
    ),
    (
        "server/src/api/",
        &[
            "routes",
            "feed repositories",
            "activity copies events history import lists moves operations overview page snapshots",
            PARENT,
            "body changes openapi",
        ],
    ),
    (
        "server/src/operations/",
        &[
            "cluster",
            "zones",
            "drain",
            "backups jobs placement primaries removal repositories sidecars trial",
            "requests",
        ],
    ),
    (
        "server/src/overview/",
        &[
            "status",
            "copies placement repositories",
            "credentials listeners load nodes programs sidecars stalls",
            "problem",
        ],
    ),
];

/// The row of the items in a directory's `mod.rs`, if they are not above all its modules.
const PARENT: &str = "mod";

/// Types of the router that have methods outside their file. The released `RouterOptions::open` returns a type of a higher module.
const EXTENDED: &[&str] = &["RouterOptions"];

/// The problems of one source file.
pub(crate) fn problems(path: &str, text: &str, source: &Source) -> Vec<String> {
    let mut found = if path.starts_with("router/src/") { foreign_impls(text) } else { Vec::new() };
    for (directory, rows) in ORDERS.iter().filter(|(directory, _)| path.starts_with(directory)) {
        let row_of = |module: &str| rows.iter().position(|row| row.split(' ').any(|listed| listed == module));
        let parent = module_of(&format!("{directory}mod.rs"));
        let module = module_of(path).get(parent.len()).cloned().unwrap_or_else(|| PARENT.to_owned());
        let Some(own_row) = row_of(&module) else {
            found.extend((module != PARENT).then(|| format!("`{module}` has no row in ORDERS")));
            continue;
        };

        let prefix = parent.iter().fold("crate::".to_owned(), |prefix, part| prefix + part + "::");
        for name in &source.names {
            let Some(used) = name.strip_prefix(&prefix).and_then(|rest| rest.split("::").next()) else { continue };
            let used = if row_of(used).is_some() { used } else { PARENT };
            if used != module && row_of(used).is_none_or(|row| row <= own_row) {
                found.push(format!("may not name `{name}`"));
            }
        }
    }
    found
}

/// A method needs no import, so a lower module could call one that a higher module has added to its type.
fn foreign_impls(text: &str) -> Vec<String> {
    let mut defined = Vec::new();
    let mut implemented = Vec::new();
    for item in syn::parse_file(text).unwrap().items {
        match item {
            syn::Item::Struct(item) => defined.push(item.ident),
            syn::Item::Enum(item) => defined.push(item.ident),
            syn::Item::Impl(item) if item.trait_.is_none() => {
                if let syn::Type::Path(name) = *item.self_ty {
                    implemented.extend(name.path.segments.last().map(|last| last.ident.clone()));
                }
            }
            _ => {}
        }
    }
    implemented.retain(|name| !defined.contains(name) && !EXTENDED.iter().any(|extended| name == extended));
    implemented.iter().map(|name| format!("`impl {name}` belongs in the file of its type")).collect()
}
