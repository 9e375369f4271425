//! Damage to a node's files. The responses are empty, so no comparison of them repairs a write that was applied twice.

use super::*;
use std::{
    fs,
    io::Read as _,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

#[derive(Debug, Clone, Copy)]
enum Damage {
    Flip,
    Truncate,
    Delete,
}

const DAMAGES: [Damage; 3] = [Damage::Flip, Damage::Truncate, Damage::Delete];

impl Damage {
    fn apply(self, path: &Path, seed: usize) {
        let mut random = fastrand::Rng::with_seed(seed as u64);
        let file = fs::File::options().read(true).write(true).open(path).unwrap();
        // Most of a journal is unused.
        let mut bytes = Vec::new();
        (&file).take(1 << 20).read_to_end(&mut bytes).unwrap();
        let offset = random.usize(..=bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0));
        let flipped = bytes.get(offset).unwrap_or(&0) ^ (1 << random.u8(..8));
        match self {
            Damage::Flip => file.write_all_at(&[flipped], offset as u64).unwrap(),
            Damage::Truncate => file.set_len(offset as u64).unwrap(),
            Damage::Delete => fs::remove_file(path).unwrap(),
        }
    }
}

pub fn files_below(path: &Path) -> Vec<PathBuf> {
    let Ok(children) = fs::read_dir(path) else { return vec![path.to_owned()] };
    let mut files: Vec<_> = children.flat_map(|child| files_below(&child.unwrap().path())).collect();
    files.sort();
    files
}

async fn push(cluster: &Cluster, id: u128, line: &str) {
    let response = cluster.attempt(id, None, request("Push", "a", text(line))).await.unwrap();
    assert_eq!(response, (0, String::new()));
}

/// `TRIALS` sets the number of seeds.
#[tokio::test(start_paused = true)]
async fn after_damage_to_any_file_the_node_starts_and_has_each_write_once() {
    let mut set_aside = 0;
    let trials = std::env::var("TRIALS").map_or(36, |trials| trials.parse().unwrap());
    for seed in 0..trials {
        let cluster = cluster().await;
        push(&cluster, 1, "small").await;
        push(&cluster, 2, &"x".repeat(70_000)).await;
        cluster.settle("a").await;

        let node = fastrand::Rng::with_seed(seed as u64).usize(..2);
        stop(&cluster, node).await;
        let mut files = files_below(cluster.nodes[node].directory.path());
        files.retain(|file| !file.parent().unwrap().ends_with("spool"));
        let file = &files[seed / 3 % files.len()];
        println!("seed {seed}: {:?} of {} on g{node}", DAMAGES[seed % 3], file.display());
        DAMAGES[seed % 3].apply(file, seed);
        cluster.restart(node).await;

        cluster.read("a").await;
        cluster.attempt(1, RETRY, request("Push", "a", text("small"))).await.unwrap();
        push(&cluster, 3, "last").await;
        cluster.settle("a").await;
        assert_eq!(cluster.nodes[node].service.list("a"), ["first", "small", "xxxxxxxx/70000", "last"]);
        assert_eq!(reports(&cluster, node, "its log was set aside"), imports(&cluster)[node] > 0);
        set_aside += imports(&cluster)[node];
    }
    println!("{set_aside} of {trials} logs were set aside");
    assert!(set_aside > 0);
}

#[tokio::test(start_paused = true)]
async fn a_log_that_is_damaged_while_its_node_runs_is_replaced_without_a_restart() {
    for node in [0, 1] {
        let cluster = cluster().await;
        push(&cluster, 1, "second").await;
        fs::remove_file(cluster.nodes[node].directory.path().join("log/0.jnl")).unwrap();
        until("it is reported", async || reports(&cluster, node, "its journal is missing")).await;
        cluster.settle("a").await;
        cluster.attempt(1, RETRY, request("Push", "a", text("second"))).await.unwrap();
        push(&cluster, 2, "third").await;
        cluster.settle("a").await;
        assert_eq!(cluster.nodes[node].service.list("a"), ["first", "second", "third"]);
        assert_eq!((imports(&cluster)[node], cluster.engine(node).failure()), (1, None));
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_needs_an_unreadable_body_imports_and_no_call_fails() {
    for damage in DAMAGES {
        let cluster = cluster().await;
        cluster.kill(2);
        push(&cluster, 1, &"x".repeat(300_000)).await;
        damage.apply(&files_below(&cluster.nodes[0].directory.path().join("bodies"))[0], 1);
        cluster.nodes[2].service.last_write.lock().unwrap().clear();
        cluster.restart(2).await;
        let calls = until("the replica imports", async || {
            cluster.attempt(fastrand::u128(..), None, request("Touch", "a", text(""))).await.unwrap();
            imports(&cluster) == [0, 0, 1]
        });
        tokio::join!(calls, cluster.settle("a"));
        assert!(cluster.nodes[2].service.last_write.lock().unwrap().is_empty(), "{damage:?}");
        assert!(reports(&cluster, 0, "of its log is unreadable"), "{damage:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_stored_response_is_unreadable_is_not_executed_again_not_even_after_a_snapshot() {
    for damage in DAMAGES {
        let cluster = cluster().await;
        let write = async || cluster.attempt(1, None, request("Large", "a", text("once"))).await.map(drop);
        write().await.unwrap();
        damage.apply(files_below(&cluster.nodes[0].directory.path().join("bodies")).last().unwrap(), 1);
        assert!(matches!(write().await, Err(Error::Refused(Refusal::OutcomeUnknown))), "{damage:?}");
        assert!(reports(&cluster, 0, "a stored response is unreadable"));

        cluster.engine(2).command("a", Command::Resync).await.unwrap();
        cluster.settle("a").await;
        cluster.elect("a", &cluster.nodes[2].name);
        assert!(matches!(write().await, Err(Error::Refused(Refusal::OutcomeUnknown))), "{damage:?}");
        assert_eq!(cluster.read("a").await, "first,once");
    }
}

#[tokio::test(start_paused = true)]
async fn no_node_keeps_the_body_or_the_metadata_of_a_rejected_write() {
    let cluster = cluster().await;
    for (id, times) in [(1, 1), (2, 20_000), (2, 20_000)] {
        let mut rejected = request("Refuse", "a", text(&"unwanted".repeat(times)));
        rejected.headers_mut().insert("authorization", "unwanted".parse().unwrap());
        assert_eq!(cluster.attempt(id, None, rejected).await.unwrap().0, 9);
    }
    for node in &cluster.nodes {
        assert!(files_below(&node.directory.path().join("bodies")).is_empty());
        let mut journal = vec![0; 100_000];
        let mut file = fs::File::open(node.directory.path().join("log/0.jnl")).unwrap();
        file.read_exact(&mut journal).unwrap();
        let journal = String::from_utf8_lossy(&journal);
        assert!(journal.contains("/t.List/Refuse") && !journal.contains("unwanted"));
    }
}
