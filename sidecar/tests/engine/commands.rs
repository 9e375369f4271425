//! Snapshots by commands.

use crate::cluster::until;
use futures_util::TryStreamExt as _;
use quorate_sidecar::{CommandLines, Commands, Snapshots as _};
use std::{fs, io, path::Path};

fn open(directory: &Path, export: &str, import: &str) -> io::Result<Commands> {
    let words =
        |script: &str| vec!["sh".into(), "-c".into(), format!("cd \"$0\" && {script}").into(), directory.into()];
    let (export, import, remove) = (words(export), words(import), words(r#"rm -f "$QUORATE_PATH""#));
    Commands::open(
        directory.join("inputs"),
        CommandLines { digest: export.clone(), export, import, remove, sizes: vec![] },
    )
}

const IMPORT: &str = r#"(cat > new && mv new "copy of $QUORATE_PATH"); exit"#;

#[tokio::test]
async fn a_repository_travels_whatever_its_name_is() {
    let (directory, path, data) = (tempfile::tempdir().unwrap(), "a'; $(exit 1) \"ü", vec![7; 3_000_000]);
    fs::write(directory.path().join(path), &data).unwrap();
    let commands = open(directory.path(), r#"cat "$QUORATE_PATH""#, IMPORT).unwrap();
    commands.import(path, commands.export(path)).await.unwrap();
    assert!(fs::read(directory.path().join(format!("copy of {path}"))).unwrap() == data);
    assert_eq!(commands.digest(path).await.unwrap(), commands.digest(&format!("copy of {path}")).await.unwrap());
    fs::write(directory.path().join("other"), &data[1..]).unwrap();
    assert_ne!(commands.digest(path).await.unwrap(), commands.digest("other").await.unwrap());
    commands.remove(path).await.unwrap();
    assert!(!directory.path().join(path).exists());
}

#[tokio::test]
async fn sizes_are_read_line_by_line_and_a_wrong_line_is_quoted() {
    let directory = tempfile::tempdir().unwrap();
    let sizes = async |text: &str| {
        let (export, import, remove, digest) = Default::default();
        let lines = CommandLines { export, import, remove, digest, sizes: vec!["printf".into(), text.into()] };
        Commands::open(directory.path().join(text.len().to_string()), lines)
            .unwrap()
            .sizes()
            .try_collect::<Vec<_>>()
            .await
    };
    assert_eq!(sizes("7\ta b\n 0 ü\n").await.unwrap(), [("a b".to_owned(), 7), ("ü".to_owned(), 0)]);
    assert!(sizes("4K\ta\n").await.unwrap_err().to_string().contains(r#"wrote "4K\ta": a line must be bytes"#));
}

#[tokio::test]
async fn an_import_does_not_start_with_incomplete_data() {
    let directory = tempfile::tempdir().unwrap();
    let commands = open(directory.path(), "head -c 1000000 /dev/zero; exit 3", IMPORT).unwrap();
    let error = commands.import("a", commands.export("a")).await.unwrap_err();
    assert_eq!(error.to_string(), "\"sh\" has ended with exit status: 3");
    assert!(!directory.path().join("new").exists());
}

#[tokio::test]
async fn a_command_that_fails_or_is_missing_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let commands = open(directory.path(), "true", "exit 4").unwrap();
    let failed = commands.import("a", commands.export("a")).await.unwrap_err();
    assert_eq!(failed.to_string(), "\"sh\" has ended with exit status: 4");
    let lines = CommandLines {
        export: vec!["/nowhere/export".into()],
        import: vec![],
        remove: vec![],
        digest: vec![],
        sizes: vec![],
    };
    let missing =
        Commands::open(directory.path().join("others"), lines).unwrap().export("a").try_next().await.unwrap_err();
    assert!(missing.to_string().starts_with("\"/nowhere/export\" cannot be started: No such file"), "{missing}");
}

#[tokio::test]
async fn the_next_process_does_not_start_beside_an_import_of_the_last_one() {
    let directory = tempfile::tempdir().unwrap();
    let commands = open(directory.path(), "true", "mkfifo go && cat go").unwrap();
    let (import, go) = (tokio::spawn(commands.import("a", commands.export("a"))), directory.path().join("go"));
    until("the import runs", async || go.exists()).await;
    let refused = open(directory.path(), "", "").err().unwrap();
    assert!(refused.kind() == io::ErrorKind::ResourceBusy && refused.to_string().contains("still runs"), "{refused}");
    fs::write(go, "").unwrap();
    import.await.unwrap().unwrap();
    assert!(open(directory.path(), "", "").is_ok());
}

#[tokio::test]
async fn a_program_that_is_missing_is_named_before_any_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    open(directory.path(), "", "").unwrap().check().await.unwrap();
    let (found, import) = (vec!["sh".into()], vec!["no-such-program".into()]);
    let lines = CommandLines { export: found.clone(), import, remove: found, digest: Vec::new(), sizes: Vec::new() };
    let refused = Commands::open(directory.path().join("other"), lines).unwrap().check().await.unwrap_err();
    assert_eq!(refused.to_string(), "there is no program \"no-such-program\"");
}
