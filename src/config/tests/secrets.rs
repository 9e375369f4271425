//! Passwords and tokens are never shown.

use super::MINIMAL;
use crate::config::*;

#[test]
fn a_password_is_never_shown() {
    for url in ["postgres://u:hunter2@h/d", "u-hunter2@h:5432/d"] {
        let config = Config::new(Profile::Default, url);
        assert!(!format!("{config:?}").contains("hunter2"), "{config:?}");
    }
}

#[test]
fn a_password_in_the_wrong_place_is_not_quoted() {
    for text in [
        "[database]\nurl = \"postgres://u:hunter2@h/d",
        "[database]\nurl = postgres://u:hunter2@h/d",
        "[database]\nurl = [\"postgres://u:hunter2@h/d\"]",
        "database = \"postgres://u:hunter2@h/d\"",
        "heartbeat = \"postgres://u:hunter2@h/d\"",
        "[database]\nurl = \"u-hunter2@h:5432/d\"",
    ] {
        let error = Config::from_toml(text).unwrap_err();
        assert!(!format!("{error} {error:?}").contains("hunter2"), "{text}: {error}");
    }
}

#[test]
fn a_token_is_read_and_never_shown() {
    let with = |token: &str| format!("{MINIMAL}\ntoken = {token}");
    let config = Config::from_toml(&with("\"hunter2\"")).unwrap();
    let node = &config.virtual_storages[0].nodes[0];
    assert_eq!(node.token.as_ref().map(Secret::expose), Some("hunter2"));
    assert!(!format!("{config:?}").contains("hunter2"), "{config:?}");
    assert_eq!(Config::from_toml(MINIMAL).unwrap().virtual_storages[0].nodes[0].token, None);
    assert_eq!(
        Config::from_toml(&with("\"\"")).unwrap().virtual_storages[0].nodes[0].token,
        None,
        "an empty value is unset"
    );
    for (wrong, said) in [("4711", "this integer is not allowed"), ("[\"4711\"]", "this array")] {
        let error = Config::from_toml(&with(wrong)).unwrap_err().to_string();
        assert!(error.contains("virtual_storage[0].node[0].token"), "{error}");
        assert!(error.contains(said) && !error.contains("4711"), "{error}");
    }
}

#[test]
fn a_token_file_is_checked_and_never_shown() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let read = |tokens: &str, more: &str| {
        std::fs::write(file.path(), tokens).unwrap();
        Config::from_toml(&format!("{MINIMAL}\ntoken_file = {:?}\n{more}", file.path()))
    };
    let config = read("\u{feff}hunter2\r\n\r\nhunter3", "").unwrap();
    assert_eq!(config.virtual_storages[0].nodes[0].token.as_ref().unwrap().current(), "hunter2");
    assert!(!format!("{config:?}").contains("hunter"));
    assert_eq!(read("hunter4", "").unwrap(), config, "a reload after a rotation reconnects no node");
    assert!(read("#hunter2\n", "").is_ok(), "a single line is no comment");

    for (tokens, more, expected) in [
        ("\n", "", "1 to 16 lines"),
        (&"hunter2\n".repeat(17), "", "1 to 16 lines"),
        ("# old\nhunter2", "", "no comment"),
        ("hunter2", "token = 'hunter2'", "only one of them"),
    ] {
        let error = read(tokens, more).unwrap_err().to_string();
        assert!(
            error.contains("node[0].token_file") && error.contains(expected) && !error.contains("hunter"),
            "{error}"
        );
    }
}

#[test]
fn virtual_storages_share_a_limited_number_of_token_files() {
    let directory = tempfile::tempdir().unwrap();
    let read = |files: usize| {
        let storage = |number: usize| {
            let file = directory.path().join((number % files).to_string());
            std::fs::write(&file, "hunter2").unwrap();
            let node = format!("storage = 'g1', address = 'tcp://127.0.0.1:1', token_file = '{}'", file.display());
            format!("[[virtual_storage]]\nname = 'v{number}'\nnode = [{{ {node} }}]")
        };
        Config::from_toml(&format!("{MINIMAL}\n{}", (0..101).map(storage).collect::<Vec<_>>().join("\n")))
    };
    read(100).unwrap();
    assert!(read(101).unwrap_err().to_string().contains("at most 100 different files"));
}
