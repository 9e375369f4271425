//! Backups and restores, against GNU tar.

use super::*;
use std::{path::Path, process::Command};
use tar::{EntryType, Header};

const POPULATE: &str = r#"
    long=$(printf 'n%.0s' $(seq 200))
    mkdir -p empty "$long/$long"
    seq 9000 >"$long/$long/$(printf 'not\377utf-8\n=')"
    echo shared >"$long/first"
    ln "$long/first" second
    ln -s "../$long/first" "$long/link"
    touch -d @-86400.25 old
    touch -d @9000000000 late
    for block in 1 2 3 4 5 6; do echo "$block" | dd of="$long/sparse" bs=70000 seek="$block" status=none; done
    truncate -s 1M "$long/sparse" hole
    chmod 1750 empty
    chmod 400 second
"#;

pub(super) fn shell(directory: &Path, script: &str) -> Vec<u8> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Each member has a type, a path, and a content or target.
fn archive(members: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for &(kind, path, text) in members {
        let (target, content) = if kind.is_symlink() || kind.is_hard_link() { (text, "") } else { ("", text) };
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(0o644);
        header.set_size(content.len() as u64);
        header.set_cksum();
        builder.append(&header, content.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

async fn unpacked(node: &Node) -> PathBuf {
    fs::write(node.root.path().join("backup"), node.backup().await.unwrap()).unwrap();
    shell(node.root.path(), "mkdir unpacked; tar -xpf backup -C unpacked");
    node.root.path().join("unpacked")
}

#[tokio::test]
async fn a_directory_survives_gnu_tar_a_restore_and_a_backup() {
    let original = TempDir::new().unwrap();
    shell(original.path(), POPULATE);
    for (options, time) in
        [("--format=pax --sparse", "%T@"), ("--format=gnu --sparse", "%Ts"), ("--format=oldgnu -V label", "%Ts")]
    {
        let archive = shell(original.path(), &format!("tar -cf - {options} ."));
        let [node, other] = [Node::new(), Node::new()];
        node.restore(&archive).await.unwrap();
        other.restore(&archive).await.unwrap();
        assert_eq!(node.digest().await, other.digest().await);
        other.restore(&node.backup().await.unwrap()).await.unwrap();

        let list = format!("find . -printf '%p %y %m %n %l {time}\\n' -type f -exec cksum {{}} + | sort");
        let listed = |directory: &Path| shell(directory, &list).escape_ascii().to_string();
        assert_eq!(listed(&unpacked(&other).await), listed(original.path()), "{options}");
    }
}

#[tokio::test]
async fn parents_are_implied_and_later_members_replace_earlier_ones() {
    let node = Node::with_file("first").await;
    node.restore(&archive(&[(EntryType::Regular, "a/b/c", "older"), (EntryType::Regular, "./a//b/c", "new")]))
        .await
        .unwrap();
    assert_eq!(shell(&unpacked(&node).await, "grep -r ''"), b"a/b/c:new\n");
    assert_eq!(node.state(|state| state.blocks.bytes), 3);
}

#[tokio::test]
async fn a_backup_has_the_state_of_its_first_byte() {
    let node = Node::with_file("first").await;
    // More than the queue takes.
    node.apply((1..80).flat_map(|block| write(block * BLOCK_BYTES, "old")).collect()).await;
    let expected = node.backup().await.unwrap();
    let mut export = node.images.export(PATH);
    let first = export.try_next().await.unwrap().unwrap();
    node.apply(write(79 * BLOCK_BYTES, "new")).await;
    node.apply(vec![Operation::Resize { ino: FILE, size: 0 }]).await;
    node.checkpoint().unwrap();
    assert!([first.to_vec(), collect(export).await.unwrap()].concat() == expected);
}

#[tokio::test]
async fn invalid_archives_are_refused_with_their_cause_and_without_effect() {
    use EntryType::{Directory, Fifo, GNULongName, Link, Regular, Symlink, XHeader};
    let node = Node::with_file("first").await;
    let digest = node.digest().await;
    let file = (Regular, "a", "text");
    let valid = archive(&[file]);
    for (cause, archive) in [
        ("not a tar archive", Vec::new()),
        ("not a tar archive", noise(0, 2_000).to_vec()),
        ("compressed with gzip", b"\x1f\x8b\x08".to_vec()),
        ("truncated", valid[..514].to_vec()),
        ("truncated", valid[..1_024].to_vec()),
        ("after its end mark", valid.repeat(2)),
        ("invalid header", [&valid[..1_024], b"b", &valid[1..]].concat()),
        ("invalid pax header", archive(&[(XHeader, "x", "0 a=b\n"), file])),
        ("are allowed", archive(&[(XHeader, "x", "23 size=99999999999999\n"), file])),
        ("sparse map", archive(&[(XHeader, "x", "25 GNU.sparse.realsize=1\n"), (Regular, "a", "1\n5\n5\n")])),
        ("255 bytes", archive(&[(GNULongName, "x", &"n".repeat(256)), file])),
        ("must be relative", archive(&[(Regular, "/a", "")])),
        ("must be relative", archive(&[(Regular, "a/../../b", "")])),
        ("must be relative", archive(&[(Link, "a", "../b")])),
        ("no earlier file", archive(&[(Directory, "a", ""), (Link, "a/b", "a")])),
        ("outside", archive(&[(Symlink, "a", "/b")])),
        ("outside", archive(&[(Symlink, "a/b", "../..")])),
        ("outside", archive(&[(Symlink, "a", "."), (Symlink, "b", "a/..")])),
        ("outside", archive(&[(Symlink, "a/b", ".."), (Link, "c", "a/b")])),
        ("not a directory", archive(&[(Symlink, "a", "."), (Regular, "a/b", "")])),
        ("same path", archive(&[(Directory, "a", ""), file])),
        ("Fifo", archive(&[(Fifo, "a", "")])),
    ] {
        let reader = node.reader();
        let error = node.images.check_restore(data(&archive)).await.expect_err(cause);
        assert!(error.to_string().contains(cause) && !reader.has_expired(), "{cause}: {error}");
        node.restore(&archive).await.unwrap_err();
        assert_eq!(node.digest().await, digest);
    }
}

#[tokio::test]
async fn the_time_of_a_restore_survives_restarts_and_snapshots_and_changes_no_digest() {
    let mut node = Node::with_file("first").await;
    node.record(Duration::from_secs(100), []).await;
    assert_eq!(node.reader().since_restore(), None);
    let mut marked = node.state(State::clone);
    marked.metadata.rows.mark_restored();
    assert_eq!(marked.digest(), node.state(State::digest));

    node.restore(&node.backup().await.unwrap()).await.unwrap();
    node.send(&opening(2)).await.unwrap();
    node.record(Duration::from_secs(7), []).await;
    node.restart();
    let other = Node::new();
    other.import(node.export().await).await.unwrap();
    assert_eq!(other.reader().since_restore(), Some(Duration::from_secs(7)));
}
