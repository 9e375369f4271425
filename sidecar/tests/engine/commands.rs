//! Snapshots by commands.

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_sidecar::{Commands, Snapshots as _};
use std::{fs, io, path::Path};

fn commands(directory: &Path, export: &str, import: &str) -> Commands {
    let words =
        |script: &str| vec!["sh".into(), "-c".into(), format!("cd \"$0\" && {script}").into(), directory.into()];
    Commands {
        export: words(export),
        import: words(import),
        remove: words(r#"rm -f "$QUORATE_PATH""#),
        digest: words(export),
    }
}

const IMPORT: &str = r#"(cat > new && mv new "copy of $QUORATE_PATH"); exit"#;

#[tokio::test]
async fn a_repository_travels_whatever_its_name_is() {
    let (directory, path, data) = (tempfile::tempdir().unwrap(), "a'; $(exit 1) \"ü", vec![7; 3_000_000]);
    fs::write(directory.path().join(path), &data).unwrap();
    let commands = commands(directory.path(), r#"cat "$QUORATE_PATH""#, IMPORT);
    commands.import(path, commands.export(path)).await.unwrap();
    assert!(fs::read(directory.path().join(format!("copy of {path}"))).unwrap() == data);
    assert_eq!(commands.digest(path).await.unwrap(), commands.digest(&format!("copy of {path}")).await.unwrap());
    fs::write(directory.path().join("other"), &data[1..]).unwrap();
    assert_ne!(commands.digest(path).await.unwrap(), commands.digest("other").await.unwrap());
    commands.remove(path).await.unwrap();
    assert!(!directory.path().join(path).exists());
}

#[tokio::test]
async fn an_import_never_sees_the_end_of_incomplete_data() {
    let directory = tempfile::tempdir().unwrap();
    let commands = commands(directory.path(), "head -c 1000000 /dev/zero; exit 3", IMPORT);
    let error = commands.import("a", commands.export("a")).await.unwrap_err();
    assert_eq!(error.to_string(), "\"sh\" has ended with exit status: 3");
    assert!(directory.path().join("new").exists() && !directory.path().join("copy of a").exists());
}

#[tokio::test]
async fn a_command_that_fails_or_is_missing_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let mut commands = commands(directory.path(), "", "exit 4");
    let endless = stream::repeat_with(|| Ok::<_, io::Error>(Bytes::from_static(&[0; 4_096])));
    assert_eq!(
        commands.import("a", endless.boxed()).await.unwrap_err().to_string(),
        "\"sh\" has ended with exit status: 4"
    );
    commands.export = vec!["/nowhere/export".into()];
    let missing = commands.export("a").try_next().await.unwrap_err().to_string();
    assert!(missing.starts_with("\"/nowhere/export\" cannot be started: No such file"), "{missing}");
}
