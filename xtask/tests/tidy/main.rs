//! Rules for all packages that the compiler does not check: dependencies between modules, file length, leftovers.
//!
//! The tables below are the rules. Files with violations in `xtask/tests/tidy/planted` prove that each rule is enforced.

mod links;
mod order;
mod packages;
mod scripts;
mod source;

use proc_macro2::{TokenStream, TokenTree};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// Modules, and the other modules that each may use. The longest matching prefix applies.
const LAYERS: &[(&str, &[&str])] = &[
    ("rules", &[]),
    ("config", &["rules", "support"]),
    ("error", &["rules", "config", "store"]),
    ("messages", &["rules", "error"]),
    ("telemetry", &["rules", "support", "config", "store", "transport", "renamed::metrics"]),
    ("store", &["rules", "support", "renamed::store"]),
    ("store::memory", &["rules", "store"]),
    ("support", &[]),
    ("store::postgres", &["rules", "store", "support"]),
    ("store::sqlite", &["rules", "store", "support::causes"]),
    ("transport", &["rules", "support", "config", "renamed::transport"]),
    ("transport::grpc", &["rules", "support", "config", "transport", "fencing"]),
    ("fencing", &["rules", "support", "transport"]),
    ("node", &["rules", "config::Secret", "fencing", "replication", "support", "transport"]),
    (
        "actors",
        &["rules", "support", "config", "error", "messages", "store", "telemetry", "transport", "renamed::actors"],
    ),
    ("manager", &["rules", "error", "actors", "messages", "store"]),
    ("replication", &["rules", "actors", "error"]),
    ("placement", &["store", "supervisor"]),
    ("supervisor", &[""]),
    ("renamed", &[""]),
    (
        "testing",
        &[
            "rules",
            "config",
            "error",
            "actors",
            "fencing",
            "manager",
            "messages",
            "store",
            "support::blocking",
            "transport",
            "renamed::store_suite",
        ],
    ),
];

/// Adapters, and the only modules that may use them.
const SEALED: &[(&str, &[&str])] = &[
    ("store::memory", &["supervisor", "testing", "renamed"]),
    ("store::postgres", &["supervisor"]),
    ("store::sqlite", &["supervisor"]),
    ("transport::grpc", &["supervisor", "node"]),
];

/// The items of `actors` that an actor may use besides its own. It never uses another actor directly.
const HANDED_IN: &[&str] = &[
    "actors::cache",
    "actors::shared_state",
    "actors::clock",
    "actors::reconfigure",
    "actors::Reconfigure",
    "actors::relay",
    "actors::election::common",
    "actors::election::known",
    "actors::epoch::within",
    "actors::SharedState",
    "actors::LocalView",
    "actors::Relay",
    "actors::cache::replicas",
    "actors::cache::primaries",
    "actors::health::probe_limiter",
    "actors::replication::last_round",
    "actors::replication::query",
    "actors::replication::status",
    "actors::replication::transfer",
    "actors::name_check",
    "actors::guardian::Change",
    "actors::guardian::ChildKey",
    "actors::guardian::ChildSpec",
    "actors::health::node_handle",
    "actors::node_list",
    "actors::operation",
    "actors::placement::state",
    "actors::sidecars::table",
    "actors::wake",
];

/// The modules that may use each dependency. Every dependency needs a row; `""` means all modules.
const CRATES: &[(&str, &[&str])] = &[
    ("serde", &[""]),
    ("thiserror", &[""]),
    ("actix", &["messages", "actors", "renamed", "replication", "supervisor", "testing"]),
    ("arc_swap", &["actors"]),
    ("foldhash", &["actors"]),
    ("smallvec", &["actors"]),
    ("actix_rt", &["actors", "supervisor", "testing"]),
    (
        "tokio",
        &[
            "renamed",
            "store",
            "transport",
            "fencing",
            "node",
            "actors",
            "replication",
            "supervisor",
            "support::blocking",
            "telemetry",
            "testing",
        ],
    ),
    (
        "futures_util",
        &[
            "manager",
            "replication",
            "store",
            "transport",
            "fencing",
            "node",
            "actors",
            "supervisor",
            "telemetry",
            "testing",
        ],
    ),
    ("opentelemetry", &["transport::grpc::span"]),
    ("prometheus_client", &["telemetry::prometheus"]),
    (
        "tracing",
        &[
            "telemetry",
            "config",
            "store::postgres",
            "store::sqlite",
            "support::files",
            "transport::grpc",
            "fencing",
            "node",
        ],
    ),
    ("uuid", &["store", "transport::grpc", "fencing", "node", "actors", "supervisor", "testing"]),
    ("serde_json", &["store", "transport::grpc", "fencing", "actors", "supervisor", "testing"]),
    ("toml", &["config"]),
    ("humantime", &["config", "support::tls"]),
    ("url", &["config", "transport", "store::postgres"]),
    ("diesel", &["store::postgres", "store::sqlite", "store::statement", "store::models", "store::migration_ledger"]),
    ("diesel_async", &["store::postgres"]),
    ("diesel_migrations", &["store::postgres", "store::sqlite", "store::migration_ledger"]),
    ("deadpool", &["store::postgres"]),
    ("tokio_postgres", &["store::postgres"]),
    ("tokio_postgres_rustls", &["store::postgres"]),
    ("socket2", &["store::postgres", "transport::grpc"]),
    ("libsqlite3_sys", &["store::sqlite"]),
    ("r2d2", &["store::sqlite"]),
    ("rustix", &["store::sqlite", "transport::grpc", "fencing", "supervisor"]),
    ("tonic", &["transport::grpc", "fencing", "node", "testing"]),
    ("tonic_health", &["transport::grpc", "testing"]),
    ("tonic_prost", &["transport::grpc", "fencing", "node"]),
    ("tonic_types", &["fencing"]),
    ("prost", &["transport::grpc", "fencing", "node"]),
    ("hyper", &["transport::grpc"]),
    ("hyper_util", &["transport::grpc"]),
    ("h2", &["transport::grpc"]),
    ("rustls", &["support::tls", "transport::grpc", "store::postgres"]),
    ("aws_lc_rs", &["transport::grpc"]),
    ("tokio_rustls", &["transport::grpc"]),
    ("rustls_native_certs", &["support::tls"]),
    ("x509_cert", &["store::postgres"]),
    ("percent_encoding", &["config", "store::postgres", "fencing", "node"]),
    ("strsim", &["support::similar"]),
    ("yamux", &["transport::grpc::backchannel"]),
    ("tokio_util", &["transport::grpc::backchannel"]),
    ("tower", &["transport::grpc", "fencing", "node", "testing"]),
    ("http", &["transport::grpc", "fencing", "node"]),
    ("http_body", &["transport::grpc", "node"]),
];

/// In the other packages: files below a path, and what they may not name.
const FORBIDDEN: &[(&str, &[&str])] = &[
    ("router/src/decision.rs", &["tokio", "tracing", "quorate::Supervisor", "std::time::Instant", "std::sync"]),
    ("sidecar/src/protocol/", IMPURE),
    ("files/src/gate/", IMPURE),
    ("server/src/model/", &["actix_web"]),
];

/// Statics that concern a process as a whole. Any credential file that it cannot use stops its next start.
const OF_THE_PROCESS: &[&str] = &["AT_ONCE", "UNUSABLE_CREDENTIALS", "SUSPECT_TOKEN_LINES"];

/// Exception to `IMPURE`: the rules may share text, which never blocks.
const SHARED: &str = "std::sync::Arc";

/// Items of `std` that the rules must not use: clocks, input and output, threads, and maps without an order.
const IMPURE: &[&str] = &[
    "std::time::Instant",
    "std::time::SystemTime",
    "std::env",
    "std::fs",
    "std::net",
    "std::os",
    "std::process",
    "std::sync",
    "std::thread",
    "std::collections::HashMap",
    "std::collections::HashSet",
    "std::collections::hash_map",
    "std::collections::hash_set",
];

/// Maximum number of lines per file, without `#[cfg(test)]` items. Generated files have no limit.
const LINES_MAX: usize = 500;
/// Macros that must not remain in the code, not even in tests. The same applies to `#[ignore]`.
const LEFT_BEHIND: &[&str] = &["todo", "unimplemented", "dbg"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn under(path: &str, prefix: &str) -> bool {
    prefix.is_empty() || path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

fn any_under(path: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| under(path, prefix))
}

/// Whether a name refers to something in `part`. A glob import refers to everything below its module.
fn reaches(name: &str, part: &str) -> bool {
    under(name, part) || name.strip_suffix("::*").is_some_and(|above| under(part, above))
}

/// The module path of a file below `src`.
fn module_of(path: &str) -> Vec<String> {
    let inner = path.split_once("src/").map_or(path, |(_, inner)| inner).trim_end_matches(".rs");
    let mut parts: Vec<String> = inner.split('/').map(str::to_owned).collect();
    parts.pop_if(|last| ["mod", "lib", "main"].contains(&last.as_str()));
    parts
}

/// The problems of one file of the supervisor with its layers.
fn layer_problems(path: &str, source: &source::Source) -> Vec<String> {
    let me = module_of(path).join("::");
    let layer = LAYERS.iter().filter(|(layer, _)| under(&me, layer)).max_by_key(|(layer, _)| layer.len());
    let mut found = Vec::new();
    if layer.is_none() && !me.is_empty() {
        found.push(format!("`{me}` has no row in LAYERS"));
    }
    for name in &source.names {
        if let Some(ours) = name.strip_prefix("crate").map(|rest| rest.trim_start_matches("::")) {
            let Some((layer, allowed)) = layer else { continue };
            let actor = me.starts_with("actors::") && under(ours, "actors");
            if !under(ours, layer) && !any_under(ours, allowed) {
                found.push(format!("`{layer}` may not name `{name}`"));
            } else if SEALED.iter().any(|(part, by)| reaches(ours, part) && !under(&me, part) && !any_under(&me, by)) {
                found.push(format!("`{me}` may not name the adapter `{name}`"));
            } else if actor && !under(ours, &me) && !any_under(ours, HANDED_IN) {
                found.push(format!("the actor `{me}` may not name its neighbour `{name}`: it is handed a relay"));
            }
        } else if let Some((dependency, by)) = CRATES.iter().find(|(dependency, _)| under(name, dependency)) {
            if !any_under(&me, by) && !me.is_empty() {
                found.push(format!("`{me}` may not name the crate `{dependency}`"));
            }
        } else if under(&me, "rules") && name != SHARED && IMPURE.iter().any(|impure| reaches(name, impure)) {
            found.push(format!("`{me}` may not name `{name}`: the rules are pure"));
        }
    }
    let statics = source.statics.iter().filter(|name| !OF_THE_PROCESS.contains(&name.as_str()));
    found.extend(statics.map(|name| format!("`static {name}`: two supervisors fit in one process")));
    found
}

/// All problems of one file below the `src` of any package.
fn source_problems(path: &str, source: &source::Source, generated: bool) -> Vec<String> {
    let mut found = if path.starts_with("src/") { layer_problems(path, source) } else { Vec::new() };
    for (_, forbidden) in FORBIDDEN.iter().filter(|(below, _)| path.starts_with(below)) {
        let named = source.names.iter().filter(|name| any_under(name, forbidden));
        found.extend(named.map(|name| format!("may not name `{name}`")));
    }
    if source.lines > LINES_MAX && !generated {
        found.push(format!("{} lines, the wall is {LINES_MAX}", source.lines));
    }
    found
}

/// Finds macros and attributes that must not remain. Reads tokens, so strings and comments may contain their names.
fn left_behind(stream: TokenStream, found: &mut Vec<String>) {
    let trees: Vec<TokenTree> = stream.into_iter().collect();
    for pair in trees.windows(2) {
        match pair {
            [TokenTree::Ident(name), TokenTree::Punct(mark)]
                if mark.as_char() == '!' && LEFT_BEHIND.iter().any(|left| name == left) =>
            {
                found.push(format!("`{name}!` is left behind"));
            }
            [TokenTree::Punct(mark), TokenTree::Group(attribute)] if mark.as_char() == '#' => {
                let words: Vec<String> = attribute.stream().into_iter().map(|word| word.to_string()).collect();
                let conditional = words.first().is_some_and(|word| word == "cfg_attr")
                    && words.iter().any(|word| word.trim_end_matches(')').ends_with("ignore"));
                if conditional || words.first().is_some_and(|word| word == "ignore") {
                    found.push("`#[ignore]` is left behind".to_owned());
                }
            }
            _ => {}
        }
    }
    for tree in trees {
        if let TokenTree::Group(group) = tree {
            left_behind(group.stream(), found);
        }
    }
}

/// All problems of a tree of files.
fn problems(files: &BTreeMap<String, String>) -> Vec<String> {
    let (mut found, mut sources, mut tests) = (BTreeSet::new(), Vec::new(), Vec::new());
    for (path, text) in files {
        let mut say = |what: String| {
            found.insert(format!("{path}: {what}"));
        };
        if path.ends_with(".sql") {
            let lines = text.lines().count();
            if lines > LINES_MAX {
                say(format!("{lines} lines, the wall is {LINES_MAX}"));
            }
            continue;
        }
        let mut left = Vec::new();
        match text.parse::<TokenStream>() {
            Ok(stream) => left_behind(stream, &mut left),
            Err(error) => say(format!("not Rust: {error}")),
        }
        left.into_iter().for_each(&mut say);
        packages::outside(path, text).into_iter().for_each(&mut say);
        if path.starts_with("src/") || path.contains("/src/") {
            match source::read(&module_of(path), text) {
                Ok(source) => {
                    // Child modules of `mod.rs` and `lib.rs` are next to them, others in a folder named after the
                    // file. With `#[path]` they are next to the file.
                    let (folder, file) = path.rsplit_once('/').unwrap_or_default();
                    for module in &source.test_modules {
                        tests.push(format!("{folder}/{module}"));
                        tests.push(format!("{folder}/{}/{module}", file.trim_end_matches(".rs")));
                    }
                    sources.push((path, source, text.lines().next().is_some_and(|line| line.contains("@generated"))));
                }
                Err(error) => say(format!("not Rust: {error}")),
            }
        }
    }
    let is_test = |path: &str| {
        let stem = path.trim_end_matches(".rs");
        tests.iter().any(|test| stem.strip_prefix(test).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
    };
    for (path, source, generated) in sources.iter().filter(|(path, ..)| !is_test(path)) {
        found.extend(order::problems(path, &files[*path], source).into_iter().map(|what| format!("{path}: {what}")));
        found.extend(source_problems(path, source, *generated).into_iter().map(|what| format!("{path}: {what}")));
    }
    found.into_iter().collect()
}

/// Steps that exist in the migrations of only one database.
fn migration_problems(postgres: &BTreeSet<String>, sqlite: &BTreeSet<String>) -> Vec<String> {
    let missing =
        |here: &str, name: &String| format!("migrations/{here}/{name}: missing; both databases migrate alike");
    let in_sqlite = postgres.difference(sqlite).map(|name| missing("sqlite", name));
    in_sqlite.chain(sqlite.difference(postgres).map(|name| missing("postgres/tables", name))).collect()
}

/// Dependencies without a row in `CRATES`.
fn dependency_problems(manifest: &str) -> Vec<String> {
    let section = manifest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    let names = section.take_while(|line| !line.starts_with('[')).filter(|line| !line.starts_with('#'));
    let names = names.filter_map(|line| line.split_once(['.', '='])).map(|(name, _)| name.trim().replace('-', "_"));
    let unknown = names.filter(|name| !CRATES.iter().any(|(known, _)| known == name));
    unknown.map(|name| format!("Cargo.toml: the crate `{name}` has no row in CRATES")).collect()
}

fn walk(root: &Path, folder: &str, files: &mut BTreeMap<String, String>) {
    let Ok(entries) = fs::read_dir(root.join(folder)) else { return };
    for entry in entries.map(Result::unwrap) {
        let path = format!("{folder}/{}", entry.file_name().to_string_lossy());
        // Skips planted violations, the data of earlier releases, and generated lists.
        let is_left =
            ["xtask/tests/tidy/planted", "tests/stored", "tests/public_api/current", "tests/public_api/src/released"]
                .contains(&path.as_str());
        if entry.file_type().unwrap().is_dir() && !is_left {
            walk(root, &path, files);
        } else if path.ends_with(".rs") || path.ends_with(".sql") {
            files.insert(path, fs::read_to_string(entry.path()).unwrap());
        }
    }
}

/// The migration files of a database: one folder per step, with both directions.
fn steps(root: &Path, folder: &str) -> BTreeSet<String> {
    let mut files = BTreeMap::new();
    walk(root, folder, &mut files);
    files.keys().filter_map(|path| path.strip_prefix(folder)).map(|path| path[1..].to_owned()).collect()
}

#[test]
fn the_source_follows_the_rules() {
    let root = root();
    let mut files = BTreeMap::new();
    for folder in ["src", "tests", "examples", "migrations"].into_iter().chain(packages::members()) {
        walk(root, folder, &mut files);
    }
    assert!(files.contains_key("src/lib.rs"), "src/lib.rs was not found");
    let mut found = problems(&files);
    found.extend(migration_problems(&steps(root, "migrations/postgres/tables"), &steps(root, "migrations/sqlite")));
    found.extend(dependency_problems(&fs::read_to_string(root.join("Cargo.toml")).unwrap()));
    assert!(found.is_empty(), "not tidy:\n  {}", found.join("\n  "));
}

/// The head of a planted file names its path and the expected problems. No other problems may be found.
#[test]
fn every_planted_violation_is_found() {
    let planted = root().join("xtask/tests/tidy/planted");
    let mut count = 0;
    for entry in fs::read_dir(planted).unwrap() {
        let file = entry.unwrap().path();
        let text = fs::read_to_string(&file).unwrap();
        let (head, body) = text.split_once("---\n").unwrap();
        let place = head.lines().find_map(|line| line.strip_prefix("place: ")).unwrap();
        let expected = head.lines().filter_map(|line| line.strip_prefix("says: "));
        let expected: BTreeSet<String> = expected.map(|what| format!("{place}: {what}")).collect();
        let found = problems(&[(place.to_owned(), body.to_owned())].into());
        assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected, "{}", file.display());
        count += 1;
    }
    assert!(count >= 12, "only {count} planted files were found");
}

#[test]
fn lines_of_tests_do_not_count() {
    let at = |path: &str, text: String| problems(&[(path.to_owned(), text)].into());
    let code = |lines| "const A: u8 = 1;\n".repeat(lines);
    let test = "#[cfg(test)]\nmod tests {\n    use super::*;\n}\n";
    let long = vec!["src/rules/long.rs: 501 lines, the wall is 500".to_owned()];
    assert_eq!(at("src/rules/long.rs", code(250) + test + &code(250)), Vec::<String>::new());
    assert_eq!(at("src/rules/long.rs", code(250) + test + &code(251)), long);
    assert_eq!(at("src/rules/long.rs", "// @generated\n".to_owned() + &code(501)), Vec::<String>::new());
    let sql = vec!["migrations/sqlite/1_x/up.sql: 501 lines, the wall is 500".to_owned()];
    assert_eq!(at("migrations/sqlite/1_x/up.sql", "SELECT 1;\n".repeat(501)), sql);
}

#[test]
fn separate_test_modules_may_use_every_layer() {
    let parent = ("src/rules/x.rs".to_owned(), "#[cfg(test)]\n#[path = \"x_tests.rs\"]\nmod tests;\n".to_owned());
    let tests = ("src/rules/x_tests.rs".to_owned(), "use std::time::Instant;\n".to_owned());
    assert_eq!(problems(&[parent, tests.clone()].into()), Vec::<String>::new());
    assert_eq!(problems(&[tests].into()).len(), 1, "without the parent the usual rules apply");
}

#[test]
fn both_databases_have_the_same_migrations_and_dependencies_are_sorted() {
    let steps = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
    let found = migration_problems(&steps(&["1_a/up.sql", "2_b/up.sql"]), &steps(&["1_a/up.sql", "3_c/up.sql"]));
    let said = ["migrations/sqlite/2_b/up.sql", "migrations/postgres/tables/3_c/up.sql"];
    assert_eq!(found, said.map(|path| format!("{path}: missing; both databases migrate alike")));
    let found = dependency_problems(
        "[package]\nname = \"x\"\n\n[dependencies]\nserde = \"1\"\nleft-pad = \"1\"\n\n[features]\na = []\n",
    );
    assert_eq!(found, ["Cargo.toml: the crate `left_pad` has no row in CRATES"]);
}

#[test]
fn the_diesel_command_line_finds_the_migrations() {
    let root = root();
    let text = std::fs::read_to_string(root.join("diesel.toml")).unwrap();
    let folder = text.lines().find_map(|line| line.strip_prefix("dir = \"")?.strip_suffix('"')).unwrap();
    let mut steps = std::fs::read_dir(root.join(folder)).unwrap();
    assert!(steps.any(|step| step.unwrap().path().join("up.sql").is_file()), "{folder}");
}

#[test]
fn links_between_pages_are_valid() {
    let root = root();
    let mut pages = Vec::new();
    links::find_pages(root, &mut pages);
    assert!(pages.len() > 30, "{pages:?}");
    let broken: Vec<String> = pages.iter().flat_map(|page| links::broken(page)).collect();
    assert!(broken.is_empty(), "links that lead nowhere:\n  {}", broken.join("\n  "));
}
