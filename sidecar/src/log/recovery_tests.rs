//! What the store makes of crashes and damage.

use super::{
    tests::{HOUR, at, second, with_log},
    *,
};
use futures_util::TryStreamExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

/// Files with their content. Journals are without their unused end.
type Files = Vec<(PathBuf, Vec<u8>)>;

fn read_files(path: &Path) -> Files {
    if path.is_dir() {
        let mut children: Vec<_> = fs::read_dir(path).unwrap().map(|child| child.unwrap().path()).collect();
        children.sort();
        return children.iter().flat_map(|child| read_files(child)).collect();
    }
    let file = fs::File::open(path).unwrap();
    let length = match path.extension() {
        Some(kind) if kind == "jnl" => fjall_files::readable_length(&mut io::BufReader::new(&file)).unwrap(),
        _ => file.metadata().unwrap().len(),
    };
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    vec![(path.to_owned(), bytes)]
}

fn write_files(files: &Files) {
    for (path, bytes) in files {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

fn witness_of(store: &Store) -> PathBuf {
    witness::path(&store.directory.path.join("log"), store.records().unwrap().run.id).unwrap()
}

/// The files that commits change.
fn volume(store: &Store) -> Files {
    ["log/0.jnl", "log.end"].iter().flat_map(|name| read_files(&store.directory.path.join(name))).collect()
}

/// Leaves what a killed process does, with this state of the volume.
fn crash(store: Store, volume: &Files) {
    let witness = read_files(&witness_of(&store));
    drop(store);
    write_files(&witness);
    write_files(volume);
}

/// The index of `a`, whether its unsynced records may be lost, and whether the whole log is.
fn reopened(directory: &Path) -> (u64, bool, bool) {
    let store = Store::open(directory, None).unwrap();
    let (head, stored) = store.load("a").unwrap();
    (head.index(), stored.has_rebooted, store.has_lost_log())
}

#[tokio::test]
async fn a_volume_that_has_lost_an_intent_is_doubted_until_the_repository_is_stored_again() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut head) = with_log(directory.path(), &[10]).await;
    let earlier = volume(&store);
    store.set_intent("a", &mut head, true).unwrap();
    crash(store, &earlier);
    for _restart in 0..2 {
        assert_eq!(reopened(directory.path()), (1, true, false));
    }
    let store = Store::open(directory.path(), None).unwrap();
    store.persist("a", &store.head("a").unwrap(), &Durable::default()).unwrap();
    drop(store);
    assert_eq!(reopened(directory.path()), (1, false, false));
}

#[tokio::test]
async fn only_the_witness_of_the_same_directory_proves_a_log_and_none_is_left_behind() {
    let directory = tempfile::tempdir().unwrap();
    let [original, clone] = ["original", "clone"].map(|name| directory.path().join(name));
    let (store, _) = with_log(&original, &[10]).await;
    let witness = witness_of(&store);
    assert_eq!(witness.metadata().unwrap().mode() & 0o777, 0o600);
    let all = volume(&store);
    crash(store, &all);

    let moved = |(path, bytes): (PathBuf, _)| (clone.join(path.strip_prefix(&original).unwrap()), bytes);
    write_files(&read_files(&original).into_iter().map(moved).collect());
    assert_eq!(reopened(&clone), (1, true, false));
    assert_eq!(reopened(&original), (1, false, false));
    let last = witness_of(&Store::open(&original, None).unwrap());
    assert!(!witness.exists() && !last.exists());
}

#[tokio::test]
async fn a_torn_page_costs_the_whole_log_only_if_a_sweep_had_synced_it() {
    for (is_swept, expected) in [(false, (1, true, false)), (true, (0, false, true))] {
        let directory = tempfile::tempdir().unwrap();
        let (store, _) = with_log(directory.path(), &[10, 12_000, 10]).await;
        if is_swept {
            Sweeper::default().sweep(&store, second(5), HOUR, u64::MAX).unwrap();
        }
        let mut torn = volume(&store);
        torn[0].1[8_192..12_288].fill(0);
        drop(store);
        write_files(&torn);
        assert_eq!(reopened(directory.path()), expected);
    }
}

#[tokio::test]
async fn a_volume_that_has_ignored_an_fsync_is_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let (store, _) = with_log(directory.path(), &[10]).await;
    let earlier = volume(&store);
    let witness = witness_of(&store);
    store.persist("a", &store.head("a").unwrap(), &Durable::default()).unwrap();
    crash(store, &earlier);
    assert_eq!(reopened(directory.path()), (0, false, true));
    fs::remove_file(witness).unwrap();
}

#[tokio::test]
async fn a_commit_that_is_missing_in_the_middle_of_the_journal_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut head) = with_log(directory.path(), &[10]).await;
    let from = volume(&store)[0].1.len();
    store.set_intent("a", &mut head, true).unwrap();
    let to = volume(&store)[0].1.len();
    drop(store);
    let mut journal = read_files(&directory.path().join("log/0.jnl"));
    journal[0].1.drain(from..to);
    write_files(&journal);
    assert_eq!(reopened(directory.path()), (0, false, true));
}

#[tokio::test]
async fn a_missing_log_is_remembered_for_good() {
    let directory = tempfile::tempdir().unwrap();
    with_log(directory.path(), &[10]).await;
    fs::remove_dir_all(directory.path().join("log")).unwrap();
    fs::remove_file(directory.path().join("log.end")).unwrap();
    with_log(directory.path(), &[10, 10]).await;
    fs::remove_dir_all(directory.path().join("damaged")).unwrap();
    assert_eq!(reopened(directory.path()), (2, false, true));
}

#[tokio::test]
async fn an_unreadable_row_closes_the_store_until_its_log_is_replaced_and_a_removal_erases_that() {
    let directory = tempfile::tempdir().unwrap();
    let (store, _) = with_log(directory.path(), &[100_000]).await;
    let lease = store.lease().unwrap();
    let other_row = records::encode_value(&response_key(1, RequestId(2)), &Payload::default()).unwrap();
    store.records().unwrap().keys.insert(response_key(1, RequestId(1)), other_row).unwrap();
    assert!(store.response(1, RequestId(1)).is_err() && store.load("a").is_err());
    assert!(store.reopen().is_err());

    drop(lease);
    store.reopen().unwrap();
    assert!(store.has_lost_log() && store.damage_note().unwrap().ends_with("the checksum of a record does not match"));
    assert_eq!((store.paths().unwrap().count(), read_files(&store.bodies).len()), (0, 0));
    let aside = directory.path().join("damaged/log");
    assert!(aside.exists());
    store.purge("a", &mut Head::default()).unwrap();
    assert!(!aside.exists());
}

#[tokio::test]
async fn a_damaged_log_is_deleted_after_an_hour() {
    let directory = tempfile::tempdir().unwrap();
    with_log(directory.path(), &[10]).await;
    fs::write(directory.path().join("log/0.jnl"), "").unwrap();
    let store = Store::open(directory.path(), None).unwrap();
    let note = fs::File::open(directory.path().join("damaged/note")).unwrap();
    for (age, is_kept) in [(HOUR / 2, true), (HOUR, false)] {
        note.set_modified(std::time::SystemTime::now() - age).unwrap();
        Sweeper::default().sweep(&store, second(5), 24 * HOUR, u64::MAX).unwrap();
        assert_eq!(directory.path().join("damaged/log").exists(), is_kept);
    }
}

#[tokio::test]
async fn an_unreadable_entry_is_trimmed_and_costs_no_other() {
    let directory = tempfile::tempdir().unwrap();
    let (store, mut head) = with_log(directory.path(), &[10; 3]).await;
    store.records().unwrap().keys.insert(entry_key(1, 2), b"\xffgarbage, and no checksum").unwrap();
    assert_eq!(store.entries(1, 1..4).unwrap().err().unwrap().index, 2);
    store.trim("a", &mut head, at(2)).unwrap();
    Sweeper::default().sweep(&store, second(5), Duration::ZERO, u64::MAX).unwrap();
    let last = store.entries(1, 3..4).unwrap().unwrap();
    assert_eq!(store.records().unwrap().bytes.load(Ordering::Relaxed), size(&last[0]));
}

#[test]
fn a_full_or_absent_disk_and_missing_permissions_are_no_damage() {
    use rustix::io::Errno;
    for errno in [Errno::NOSPC, Errno::DQUOT, Errno::ACCESS, Errno::ROFS, Errno::IO, Errno::MFILE, Errno::NOMEM] {
        for error in [fjall::Error::Io(errno.into()), fjall::Error::Storage(io::Error::from(errno).into())] {
            assert!(!is_damage(&damage::of_fjall(error)), "{errno}");
        }
    }
}

/// Fails if any part is reported as unreadable, and panics if one is wrong.
async fn read_everything(store: &Store, sizes: &[usize]) -> io::Result<()> {
    assert_eq!(store.paths()?.collect::<io::Result<Vec<_>>>()?, ["a"]);
    let (head, stored) = store.load("a")?;
    assert_eq!((head.index(), stored.has_intent, stored.durable.is_unsynced), (sizes.len() as u64, true, true));
    for (index, size) in (1..).zip(sizes) {
        let mut entry = store.entries(1, index..index + 1)?.map_err(|unreadable| unreadable.error)?.remove(0);
        for payload in payloads_mut(&mut entry).chain([&mut store.response(1, RequestId(index.into()))?.unwrap()]) {
            let mut chunks: Vec<_> = payload.file_chunks().try_collect().await?;
            chunks.extend(payload.inline.clone());
            assert!(chunks.concat() == vec![1; *size]);
        }
    }
    Ok(())
}

/// `TRIALS` sets the number of seeds.
#[tokio::test]
async fn no_damage_to_any_file_keeps_the_store_from_opening_or_returns_wrong_data() {
    const SIZES: &[usize] = &[10, 70_000, 500, 10];
    let directory = tempfile::tempdir().unwrap();
    let (store, mut head) = with_log(directory.path(), SIZES).await;
    store.records().unwrap().keys.rotate_memtable_and_wait().unwrap();
    store.set_intent("a", &mut head, true).unwrap();
    drop(store);
    let intact = ["log", "log.end", "bodies"].map(|name| read_files(&directory.path().join(name))).concat();

    let mut outcomes = std::collections::BTreeMap::<_, u32>::new();
    for seed in 0..std::env::var("TRIALS").map_or(4 * intact.len(), |trials| trials.parse().unwrap()) {
        fs::remove_dir_all(directory.path()).unwrap();
        write_files(&intact);
        let mut random = fastrand::Rng::with_seed(seed as u64);
        let (file, mut bytes) = intact[seed % intact.len()].clone();
        let offset = random.usize(..bytes.len().max(1));
        match seed / intact.len() % 8 {
            0 => fs::remove_file(&file).unwrap(),
            1 => fs::write(&file, &bytes[..offset]).unwrap(),
            _ if bytes.is_empty() => continue,
            _ => {
                bytes[offset] ^= 1 << random.u8(..8);
                fs::write(&file, bytes).unwrap();
            }
        }
        println!("seed {seed}: {} at {offset}", file.display());

        let store = Store::open(directory.path(), None).unwrap();
        let outcome = if store.has_lost_log() {
            assert!(store.paths().unwrap().count() == 0 && store.damage_note().is_some());
            "set aside"
        } else if let Err(error) = read_everything(&store, SIZES).await {
            assert!(is_damage(&error), "{error}");
            "found when read"
        } else {
            "harmless"
        };
        *outcomes.entry(outcome).or_default() += 1;
    }
    println!("{outcomes:?}");
    assert_eq!(outcomes.len(), 3);
}

#[tokio::test]
async fn a_table_that_would_make_fjall_abort_is_set_aside() {
    let directory = tempfile::tempdir().unwrap();
    with_log(directory.path(), &[10]).await.0.records().unwrap().keys.rotate_memtable_and_wait().unwrap();
    let mut tables = read_files(&directory.path().join("log/keyspaces/1/tables"));
    let index = tables[0].1.windows(4).rposition(|bytes| bytes == b"TOC!").unwrap();
    tables[0].1[index + 7] ^= 0x80;
    write_files(&tables);
    assert_eq!(reopened(directory.path()), (0, false, true));
}

/// Appends, syncs and expires on three threads, and kills the process after so many entries of the fastest.
fn write_until_killed(store: &Store, entries: u64) {
    let write = |path: &str, log: u64| {
        let mut head = store.head(path).unwrap();
        if head.log != log {
            store.reset(path, &mut head, log, Some(at(0))).unwrap();
        }
        for index in head.index() + 1..=head.index() + entries {
            let request = Payload::of(vec![1; 30_000].into());
            let id = RequestId(index.into());
            let write = Some(crate::protocol::Logged { id, response: request.clone(), request, digest: Some(0) });
            let entry = Entry { previous: at(index - 1), position: at(index), write };
            store.set_intent(path, &mut head, true).unwrap();
            store.append(path, &mut head, second(index), entry).unwrap();
            if index % 50 == 0 {
                store.trim(path, &mut head, at(index - 20)).unwrap();
                Sweeper::default().sweep(store, second(index + 500), HOUR, u64::MAX).unwrap();
            }
        }
        rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL).unwrap();
    };
    std::thread::scope(|threads| {
        for (path, log) in [("a", 1), ("b", 2), ("c", 3)] {
            threads.spawn(move || write(path, log));
        }
    });
}

/// `TRIALS` sets the number of kills.
#[tokio::test]
async fn a_process_that_is_killed_during_flushes_and_compactions_leaves_neither_damage_nor_doubt() {
    if let Ok(order) = std::env::var("QUORATE_TEST_KILLED") {
        let (entries, directory) = order.split_once(' ').unwrap();
        return write_until_killed(&Store::open(directory.as_ref(), None).unwrap(), entries.parse().unwrap());
    }
    let directory = tempfile::tempdir().unwrap();
    with_log(directory.path(), &[]).await;
    for seed in 0..std::env::var("TRIALS").map_or(2, |trials| trials.parse().unwrap()) {
        let order = format!("{} {}", fastrand::Rng::with_seed(seed).u64(30..120), directory.path().display());
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        let killed = child.arg("killed_during_flushes").env("QUORATE_TEST_KILLED", order).output().unwrap();
        assert_eq!(killed.status.code(), None, "{}", String::from_utf8_lossy(&killed.stdout));
    }
    let (index, is_doubted, is_lost) = reopened(directory.path());
    assert!(!is_doubted && !is_lost, "at {index}: {:?}", Quarantine::of(directory.path()).note());
}

#[tokio::test]
async fn an_intent_in_the_witness_outlasts_any_restart_until_it_has_ended() {
    for is_killed in [false, true] {
        for (then, is_kept) in [("nothing", true), ("persist", true), ("drop", false), ("append", false)] {
            let directory = tempfile::tempdir().unwrap();
            let (store, mut head) = with_log(directory.path(), &[10]).await;
            let before = volume(&store);
            assert!(store.note_intent(&"a".into(), &mut head).unwrap() && volume(&store) == before);
            match then {
                "persist" => store.persist("a", &head, &Durable::default()).and(store.forget_intent("a", &head)),
                "drop" => store.set_intent("a", &mut head, false),
                "append" => {
                    store.append("a", &mut head, second(2), Entry { previous: at(1), position: at(2), write: None })
                }
                _ => Ok(()),
            }
            .unwrap();
            assert_eq!(store.load("a").unwrap().1.has_intent, is_kept, "{then}");

            let all = volume(&store);
            if is_killed {
                crash(store, &all)
            } else {
                drop(store)
            }
            for _restart in 0..2 {
                let (_, stored) = Store::open(directory.path(), None).unwrap().load("a").unwrap();
                assert_eq!((stored.has_intent, stored.has_rebooted), (is_kept, false), "{then}, killed: {is_killed}");
            }
        }
    }
}

#[tokio::test]
async fn a_witness_that_may_have_lost_an_intent_proves_nothing() {
    let damages: [fn(&mut Vec<u8>); 3] =
        [|bytes| bytes.truncate(24), |bytes| bytes[24] ^= 1, |bytes| bytes[24..].fill(0)];
    for damage in damages {
        let directory = tempfile::tempdir().unwrap();
        let (store, mut head) = with_log(directory.path(), &[10]).await;
        store.note_intent(&"a".into(), &mut head).unwrap();
        let mut files = [read_files(&witness_of(&store)), volume(&store)].concat();
        damage(&mut files[0].1);
        crash(store, &files);
        assert_eq!(reopened(directory.path()), (1, true, false));
    }
}

#[tokio::test]
async fn a_witness_that_lacks_more_than_the_last_commit_proves_nothing() {
    for (later_commits, is_doubted) in [(1, false), (2, true)] {
        let directory = tempfile::tempdir().unwrap();
        let (store, mut head) = with_log(directory.path(), &[10]).await;
        let outdated = read_files(&witness_of(&store));
        for _ in 0..later_commits {
            store.set_intent("a", &mut head, false).unwrap();
        }
        let files = [outdated, volume(&store)].concat();
        crash(store, &files);
        assert_eq!(reopened(directory.path()), (1, is_doubted, false));
    }
}

#[test]
fn a_full_witness_takes_no_intent_until_one_has_ended() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path(), None).unwrap();
    let note = |number: usize| store.note_intent(&number.to_string().into(), &mut Head::default()).unwrap();
    assert!((0..witness::SLOTS).all(note) && !note(witness::SLOTS));
    store.forget_intent("7", &Head::default()).unwrap();
    assert!(note(witness::SLOTS) && store.load("8").unwrap().1.has_intent);
}
