//! Damage is reported, never served, and repaired by an import or a restore.

use super::*;
use futures_util::FutureExt as _;

/// With three blocks in its checkpoint, and two records in its journal.
async fn used() -> Node {
    let node = Node::with_file(noise(0, 3 * BLOCK)).await;
    node.checkpoint().unwrap();
    node.apply(write(3 * BLOCK_BYTES, "one")).await;
    node.apply(write(4 * BLOCK_BYTES, "two")).await;
    node
}

/// The file of the checkpoint's turn.
fn journal(node: &Node) -> &'static str {
    let checkpoint = crate::image::checkpoint::Checkpoint::load(&node.file("")).unwrap();
    ["journal-0", "journal-1"][checkpoint.journal.turn as usize % 2]
}

pub(super) fn flip(node: &Node, name: &str, offset: usize) {
    let mut content = fs::read(node.file(name)).unwrap();
    content[offset] ^= 1;
    fs::write(node.file(name), content).unwrap();
}

/// Returns the size of the snapshot that has repaired it.
async fn assert_refused_until_repaired(node: &Node, cause: &str) -> usize {
    assert!(node.images.is_newly_damaged(PATH, true).await, "{cause}");
    assert!(!node.images.is_newly_damaged(PATH, true).await);
    let refusal = node.send(&opening(2)).await.unwrap_err();
    assert!(refusal.code() == Code::DataLoss && refusal.message().contains(cause), "{cause}: {refusal}");
    assert!(node.images.reader(PATH, 1).is_err() && node.images.position(PATH).await.is_err());
    assert!(node.backup().await.is_err() && node.images.digest(PATH).await.is_err());
    // Recovery writes again what has not been synced.
    assert!(Node::new().import(node.export().await).await.is_err() || cause.contains("fsync"));

    let source = used().await;
    let fetched = node.import(source.export().await).await.unwrap();
    assert!(node.backup().await.unwrap() == source.backup().await.unwrap(), "{cause}");
    assert!(!node.images.is_newly_damaged(PATH, true).await);
    fetched
}

#[tokio::test]
async fn a_start_finds_damaged_and_missing_files() {
    type Harm = fn(&Node);
    let harms: [(&str, Harm); 8] = [
        ("checksum", |node| flip(node, "checkpoint", 20)),
        ("unreadable", |node| flip(node, journal(node), 9)),
        ("unreadable", |node| flip(node, journal(node), 50)),
        ("truncated", |node| fs::write(node.file("blocks"), "").unwrap()),
        ("missing", |node| fs::remove_file(node.file("blocks")).unwrap()),
        ("missing", |node| fs::remove_file(node.file("checkpoint")).unwrap()),
        ("missing", |node| fs::remove_file(node.file(journal(node))).unwrap()),
        ("missing", |node| fs::remove_dir_all(node.file("")).unwrap()),
    ];
    for (cause, harm) in harms {
        let mut node = used().await;
        harm(&node);
        node.restart();
        // The engine's survey comes first, and must not create the image.
        _ = node.images.digest(PATH).await;
        assert_refused_until_repaired(&node, cause).await;
    }
}

#[tokio::test]
async fn each_use_of_a_block_finds_a_flipped_bit_and_the_repair_fetches_only_that_block() {
    for usage in ["read", "write", "backup", "snapshot", "scrub"] {
        let node = used().await;
        let reader = node.reader();
        let mut reports = node.images.damage();
        flip(&node, "blocks", 100);
        match usage {
            "read" => assert!(node.read(FILE, 0, 1).is_err()),
            "write" => assert!(node.send(&Cut { operations: write(0, "x"), ..node.next() }).await.is_err()),
            "backup" => assert!(node.backup().await.is_err()),
            "snapshot" => assert!(Node::new().import(node.export().await).await.is_err()),
            _ => node.images.scrub(PATH).await,
        }
        assert!(reader.has_expired(), "{usage}");
        assert_eq!(tokio::task::unconstrained(reports.next()).now_or_never().flatten().unwrap().0, PATH);
        assert_eq!(assert_refused_until_repaired(&node, "block at byte 0").await / BLOCK, 1);
    }
}

#[tokio::test]
async fn a_failed_fsync_is_damage() {
    for name in [None, Some("blocks"), Some("checkpoint.tmp")] {
        let node = used().await;
        let failing = name.unwrap_or(journal(&node));
        node.disk.lock().unwrap().failing = Some(failing);
        assert!(node.send(&node.next()).await.is_err() || node.checkpoint().is_err());
        node.disk.lock().unwrap().failing = None;
        assert_refused_until_repaired(&node, "fsync has failed").await;
    }
}

#[tokio::test]
async fn no_cut_succeeds_after_the_directory_was_deleted() {
    let node = used().await;
    fs::remove_dir_all(node.file("")).unwrap();
    node.send(&node.next()).await.unwrap_err();
    assert_refused_until_repaired(&node, "deleted").await;
}

#[tokio::test]
async fn a_torn_last_record_is_dropped() {
    let mut node = used().await;
    flip(&node, journal(&node), 4_096 + 50);
    node.restart();
    assert_eq!(node.images.position(PATH).await.unwrap(), "1-2");
    assert_eq!(node.read(FILE, 4 * BLOCK_BYTES, 3).unwrap(), [0; 3]);
}

#[tokio::test]
async fn a_record_that_a_killed_process_has_not_synced_is_durable_once_it_is_reported() {
    let mut node = used().await;
    let failing = journal(&node);
    node.disk.lock().unwrap().failing = Some(failing);
    node.send(&node.next()).await.unwrap_err();
    node.disk.lock().unwrap().failing = None;
    node.restart();
    assert_eq!(node.images.position(PATH).await.unwrap(), "1-4");
    for _ in 0..8 {
        let copy = node.disk.lock().unwrap().power_cut();
        assert_eq!(Node::at(copy, 0).images.position(PATH).await.unwrap(), "1-4");
    }
}

#[tokio::test]
async fn cuts_beside_an_interrupted_checkpoint_are_recovered() {
    let mut node = used().await;
    let former = fs::read(node.file("checkpoint")).unwrap();
    node.checkpoint().unwrap();
    node.apply(write(0, "three")).await;
    let digest = node.digest().await;

    fs::write(node.file("checkpoint"), &former).unwrap();
    node.restart();
    assert_eq!(node.digest().await, digest);
    assert_ne!(fs::read(node.file("checkpoint")).unwrap(), former, "the next turn would overwrite its journal");
}

#[tokio::test]
async fn a_restore_repairs_a_damaged_image_and_keeps_its_intact_rows() {
    let node = used().await;
    let backup = node.backup().await.unwrap();
    node.record(Duration::ZERO, [(1, Row::Begun)]).await;
    flip(&node, "blocks", 100);
    node.images.scrub(PATH).await;

    node.restore(&backup).await.unwrap();
    node.send(&opening(2)).await.unwrap();
    assert!(node.backup().await.unwrap() == backup && node.reader().has_row(RequestId(1)));
}

#[tokio::test]
async fn replicas_with_different_damaged_blocks_repair_each_other() {
    let nodes = [used().await, used().await];
    let backup = nodes[0].backup().await.unwrap();
    for (node, offset) in nodes.iter().zip([2 * BLOCK, 0]) {
        flip(node, "blocks", offset);
        node.backup().await.unwrap_err();
    }
    nodes[1].import(nodes[0].export().await).await.unwrap();
    nodes[0].import(nodes[1].export().await).await.unwrap();
    assert!(nodes[0].backup().await.unwrap() == backup);
}

#[tokio::test]
async fn a_checkpoint_that_a_killed_process_has_renamed_is_synced_before_its_predecessors_blocks_are_freed() {
    let mut node = used().await;
    node.apply(write(0, "three")).await;
    let digest = node.digest().await;
    node.disk.lock().unwrap().failing = Some(node.file("").display().to_string().leak());
    node.checkpoint().unwrap_err();
    node.disk.lock().unwrap().failing = None;
    node.restart();
    assert_eq!(node.digest().await, digest);
    for _ in 0..8 {
        let copy = node.disk.lock().unwrap().power_cut();
        assert_eq!(Node::at(copy, 0).digest().await, digest);
    }
}

#[tokio::test]
async fn an_image_that_a_killed_process_has_created_is_durable_before_its_first_cut() {
    let mut node = Node::new();
    node.disk.lock().unwrap().failing = Some("images");
    node.send(&opening(1)).await.unwrap_err();
    node.disk.lock().unwrap().failing = None;
    node.restart();
    node.send(&opening(1)).await.unwrap();
    for _ in 0..8 {
        let copy = node.disk.lock().unwrap().power_cut();
        assert_eq!(Node::at(copy, 0).images.position(PATH).await.unwrap(), "1-0");
    }
}
