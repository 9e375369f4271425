use super::*;
use quorate::{config::sections::reference_with, replication::ReplicationOptions};
use std::{collections::BTreeSet, fs, time::Duration};

const SUPERVISOR: &str = "name = 's1'\ndatabase.url = 'sqlite:q.db'\n\
                          virtual_storage = [{ name = 'v', node = [{ storage = 'g1', address = 'tcp://g1:1' }] }]\n";

fn read(text: &str, variables: &[(&str, &str)]) -> Result<Settings, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), format!("{SUPERVISOR}{text}")).unwrap();
    let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
    let loaded = Config::load_with(file.path(), variables, Settings::read);
    loaded.map(|(_, settings)| settings).map_err(|error| error.to_string())
}

fn of_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

#[test]
fn without_a_table_only_the_socket_is_open() {
    let settings = read("", &[]).unwrap();
    assert_eq!((settings.socket(), settings.listen, settings.probes), (Some(Path::new(SOCKET)), None, None));
    assert_eq!(read("server = { socket = '', listen = '127.0.0.1:1' }", &[]).unwrap().socket(), None);
}

#[test]
fn the_example_file_has_every_key_with_a_valid_value() {
    let example = fs::read_to_string(of_repository("quorate.example.toml")).unwrap();
    let lines = example.lines().skip_while(|line| *line != "# [server]").take_while(|line| *line != "[database]");
    let lines =
        lines.filter_map(|line| line.strip_prefix("# ")).filter(|line| line.starts_with('[') || line.contains(" = "));
    let (mut text, mut table, mut seen) = (String::new(), "", BTreeSet::new());
    for line in lines {
        match line.split_once(" = ") {
            Some((key, _)) => drop(seen.insert(format!("{table}.{key}"))),
            None => table = line.trim_matches(['[', ']']),
        }
        // These name files, or need one.
        if !line.starts_with("tls_") && !line.starts_with("certificate_name") {
            text += &format!("{line}\n");
        }
    }
    fn paths<T: Default>(of: &Section<T>) -> Vec<String> {
        of.names().map(|key| format!("{}.{key}", of.name)).collect()
    }
    let all = [
        paths(&SERVER),
        paths(&TOKEN),
        paths(&quorate_router::keys::SECTION),
        paths(&quorate_router::keys::TCP),
        paths(&copier::SECTION),
    ];
    assert_eq!(seen, all.concat().into_iter().collect());
    assert_eq!(read(&text, &[]).unwrap().token.len(), 1);
}

#[test]
fn the_reference_page_matches_the_tables() {
    let tables = [
        SERVER.reference(),
        TOKEN.reference(),
        quorate_router::keys::SECTION.reference(),
        quorate_router::keys::TCP.reference(),
        copier::SECTION.reference(),
    ];
    let (page, path) = (reference_with(&tables.concat()), of_repository("docs/reference/configuration.md"));
    if std::env::var_os("WRITE_DOCS").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert_eq!(fs::read_to_string(&path).unwrap(), page, "run this test with WRITE_DOCS=1");
}

#[test]
fn a_router_needs_a_table_or_a_variable_and_has_valid_settings() {
    assert_eq!(read("", &[("QUORATE_ROUTER__LISTEN", "")]).unwrap().router, None);
    assert_eq!(read("[router]", &[]).unwrap().router, Some(RouterOptions::default()));
    let on = read(
        "",
        &[("QUORATE_ROUTER__LISTEN", "127.0.0.1:2"), ("QUORATE_ROUTER__THREADS", "3"), ("QUORATE_ROUTER__FIELD", "1")],
    );
    let on = on.unwrap().router.unwrap();
    assert_eq!((on.listen.port(), on.threads, on.field), (2, Some(3), "1".parse().ok()));
}

#[test]
fn every_key_of_the_router_sets_the_field_that_serde_sets() {
    let text = "listen = '0.0.0.0:1'\ntls_certificate = 'a'\ntls_key = 'b'\ntls_client_ca = 'c'\nplaintext = true\npath_key = 'tenant'\n\
                field = 2\ncreate = true\nreads = ['/a/R']\nwrites = ['/a/W']\nidempotent = ['/a/I']\ncopies = 3\nhold = '1s'\n\
                stale_reads = false\nreplace_failing_primary = false\nthreads = 7";
    for text in [text.to_owned(), text.replace("idempotent", "repeatable")] {
        let options = read(&format!("[router]\n{text}"), &[]).unwrap().router.unwrap();
        assert_eq!(options, toml::from_str(&text).unwrap());
        assert_eq!(options.repeatable, ["/a/I"]);
    }
}

#[test]
fn a_port_for_the_network_needs_tls() {
    let error = read("server.listen = '0.0.0.0:8470'", &[]).unwrap_err();
    assert!(error.contains("server.listen") && error.contains("tls_certificate"), "{error}");
    assert!(read("server.listen = '127.0.0.1:8470'", &[]).is_ok());
}

#[test]
fn variables_override_the_file() {
    let variables = [("QUORATE_SERVER__LISTEN", "127.0.0.1:2"), ("QUORATE_SERVER__LOCAL_VIEWERS", "true")];
    let settings = read("server.listen = '127.0.0.1:1'", &variables).unwrap();
    assert_eq!((settings.listen.unwrap().port(), settings.local_viewers), (2, true));
    let error = read("", &[("QUORATE_SERVER__PORT", "1"), ("QUORATE_COPIER__PER_NODE", "0")]).unwrap_err();
    assert!(
        error.contains("QUORATE_SERVER__PORT: matches no key") && error.contains("QUORATE_COPIER__PER_NODE sets"),
        "{error}"
    );
}

#[test]
fn a_token_that_is_no_hash_is_refused_without_being_repeated() {
    for token in ["'quorate_secret'", "['quorate_secret']"] {
        let error = read(&format!("[[server.token]]\nname = 'a'\nrole = 'viewer'\nsha256 = {token}"), &[]).unwrap_err();
        assert!(error.contains("server.token[0].sha256") && !error.contains("secret"), "{error}");
    }
}

#[test]
fn an_empty_value_leaves_a_key_unset_but_turns_the_socket_off() {
    let text = "server = { listen = '', probes = '' }\nrouter = { listen = '', field = '', threads = '' }";
    let settings = read(text, &[]).unwrap();
    assert_eq!((settings.listen, settings.probes), (None, None));
    assert_eq!(read("server = { listen = '127.0.0.1:1', socket = '' }", &[]).unwrap().socket(), None);
    assert_eq!(settings.router, Some(RouterOptions::default()));
}

#[test]
fn a_wrong_method_is_reported_under_the_key_as_it_was_spelled() {
    for key in ["router.idempotent", "router.repeatable"] {
        let error = read(&format!("{key} = ['Put']"), &[]).unwrap_err();
        assert!(error.contains(key) && error.contains("Put"), "{error}");
    }
}

#[test]
fn the_copier_is_on_and_has_the_limits_of_the_library_unless_set() {
    let mut expected = ReplicationOptions::default();
    expected.first_pause = Duration::from_secs(1);
    assert_eq!(read("", &[]).unwrap().copier.options, expected);
    assert!(read("", &[]).unwrap().copier.enabled && !read("copier.enabled = false", &[]).unwrap().copier.enabled);
    let set = read("copier = { per_node = 2, deadline = '3h' }", &[("QUORATE_COPIER__PER_NODE", "3")])
        .unwrap()
        .copier
        .options;
    assert_eq!((set.per_node, set.deadline.as_secs()), (3, 10_800));
}

#[test]
fn the_problems_of_all_tables_are_reported_at_once_with_line_value_and_what_is_allowed() {
    let text = "heartbeat = 1\nserver.port = 1\nrouter.copies = 0\nrouter.reads = ['Get']\ncopier.enable = true\ncopier.deadline = 'soon'";
    let error = read(text, &[]).unwrap_err();
    assert!(error.contains("has 6 problems"), "{error}");
    for expected in [
        ["heartbeat: 1", "250ms", "line 4"],
        ["server.port: unknown key", "listen", "line 5"],
        ["router.copies: 0", "from 1", "line 6"],
        ["router.reads: \"Get\"", "/package.Service/Method", "line 7"],
        ["copier.enable: unknown key", "`enabled`", "line 8"],
        ["copier.deadline: \"soon\"", "5s", "line 9"],
    ] {
        assert!(error.lines().any(|line| expected.iter().all(|part| line.contains(part))), "{expected:?}: {error}");
    }
    assert!(read("copier = 1", &[]).unwrap_err().contains("copier: this integer is not allowed: it must be a table"));
}
