//! Scrubs read the disk, on demand and in the background.

use super::{damage::flip, *};
use crate::image::{pool::SCRUB_BATCH, scrub};

const DAY: Duration = Duration::from_secs(86_400);

fn advance(node: &Node, now: Duration) -> io::Result<bool> {
    scrub::advance(&node.images.replica(PATH).unwrap(), now, DAY)
}

/// An image of two batches, which the scrub has first seen on day 10.
async fn idle() -> Node {
    let node = Node::with_file("first").await;
    node.apply((1..=SCRUB_BATCH as u64).flat_map(|block| write(block * BLOCK_BYTES, "data")).collect()).await;
    node.checkpoint().unwrap();
    assert!(!advance(&node, 10 * DAY).unwrap());
    node
}

#[tokio::test]
async fn restarts_neither_postpone_nor_repeat_a_background_scrub() {
    let mut node = idle().await;
    flip(&node, "blocks", SCRUB_BATCH * BLOCK);
    for (now, expected) in [(10 * DAY + DAY / 2, Some(false)), (11 * DAY, Some(true)), (11 * DAY, None)] {
        node.restart();
        assert_eq!(advance(&node, now).ok(), expected);
    }
    assert!(node.images.is_newly_damaged(PATH, true).await);
}

#[tokio::test]
async fn a_background_scrub_renews_the_checkpoint_also_after_the_clock_went_back() {
    let mut node = idle().await;
    flip(&node, "checkpoint", 20);
    assert_eq!([(); 3].map(|()| advance(&node, DAY).unwrap()), [true, true, false]);
    node.restart();
    assert!(!node.images.is_newly_damaged(PATH, true).await);
}

#[tokio::test]
async fn a_background_scrub_pauses_after_each_mebibyte() {
    let node = idle().await;
    flip(&node, "blocks", SCRUB_BATCH * BLOCK);
    scrub::run(&node.images, DAY, |pause| {
        assert_eq!(pause, Duration::from_secs(1) / 16);
        None
    });
    assert!(!node.images.is_newly_damaged(PATH, true).await);
}

#[tokio::test]
async fn a_background_scrub_does_not_bring_a_removed_image_back() {
    let node = idle().await;
    assert!(advance(&node, 11 * DAY).unwrap());
    node.images.remove(PATH).await.unwrap();
    assert!(!advance(&node, 11 * DAY).unwrap() && !node.file("").exists());
}

#[cfg(feature = "mount-tests")]
#[tokio::test]
async fn damage_below_the_page_cache_is_found_and_repaired() {
    use super::archives::shell;
    use std::os::fd::AsRawFd as _;
    const ROT: &str = r#"python3 -c "import mmap, os
disk = mmap.mmap(os.open('disk', os.O_RDWR), 0)
disk[disk.find(b'ab' * 2048)] ^= 1""#;

    let host = TempDir::new().unwrap();
    shell(host.path(), "truncate -s 256M disk; mkfs.ext4 -q -b 4096 disk; mkdir mount; mount -o loop disk mount");
    // The mount ends with this descriptor, also if the test is killed.
    let mount = fs::File::open(host.path().join("mount")).unwrap();
    shell(host.path(), "umount --lazy mount");
    let node = Node::at(TempDir::new_in(format!("/proc/self/fd/{}", mount.as_raw_fd())).unwrap(), 0);
    let source = Node::with_file("ab".repeat(BLOCK / 2)).await;
    node.import(source.export().await).await.unwrap();
    fs::File::open(node.file("blocks")).unwrap().sync_all().unwrap();
    shell(host.path(), ROT);
    assert_eq!(node.read(FILE, 0, 2).unwrap(), b"ab");

    node.images.scrub(PATH).await;
    assert!(node.images.is_newly_damaged(PATH, true).await);
    Node::new().import(node.export().await).await.expect("the cached copy can still repair others");
    node.import(source.export().await).await.unwrap();
    node.images.scrub(PATH).await;
    assert!(!node.images.is_newly_damaged(PATH, true).await);
}
