//! Which backups of a series stay, and which one is restored.

use super::{FORMAT, Line, MANIFEST, Manifest, Name, Pin, Selection, Series, Snapshot, newest_for, progress::PROGRESS};
use crate::cli::Exit;
use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

const ALL: Selection = Selection { path: None, all: true, virtual_storage: None };

fn one(path: &str) -> Selection {
    Selection { path: Some(path.to_owned()), all: false, virtual_storage: None }
}

fn day(parent: &Path, number: usize) -> PathBuf {
    parent.join(format!("2020-01-{number:02}T00-00-00.000Z"))
}

/// Each letter is a repository, and a final `.` completes the backup. The snapshot of a capital is 31 days old.
fn write(directory: &Path, of: Selection, letters: &str) {
    fs::create_dir(directory).unwrap();
    let mut lines = vec![Line::Begin { format: FORMAT, of, cluster: None }];
    for letter in letters.trim_end_matches('.').chars() {
        let name = Name { virtual_storage: "v".to_owned(), path: letter.to_lowercase().to_string() };
        fs::write(name.file(directory), "").unwrap();
        let age = Duration::from_secs(86_400 * if letter.is_uppercase() { 31 } else { 29 });
        let time = humantime::format_rfc3339(SystemTime::now() - age).to_string();
        lines.push(Line::Snapshot(Snapshot { name, time, bytes: 0, sha256: String::new(), etag: None }));
    }
    lines.extend(letters.ends_with('.').then(|| Line::End { snapshots: letters.len() - 1 }));
    let text: String = lines.iter().map(|line| serde_json::to_string(line).unwrap() + "\n").collect();
    fs::write(directory.join(MANIFEST), text).unwrap();
}

/// What is left of a backup, as [`write`] takes it. `-`: nothing.
fn left(directory: &Path) -> String {
    let Ok(manifest) = Manifest::read(directory) else { return "-".to_owned() };
    let paths = manifest.snapshots.keys().filter(|name| name.file(directory).exists()).map(|name| name.path.as_str());
    paths.chain(manifest.is_complete.then_some(".")).collect()
}

/// Runs the job once for each word, and returns what is left of all.
fn after_runs(runs: &str, keep: usize) -> String {
    let parent = tempfile::tempdir().unwrap();
    let days =
        Vec::from_iter((1..).zip(runs.split(' ')).map(|(number, letters)| (day(parent.path(), number), letters)));
    for (directory, letters) in &days {
        let mut series = Series::open(parent.path(), &ALL).unwrap();
        series.next.clone_from(directory);
        write(directory, ALL, letters);
        series.prune(keep).unwrap();
    }
    Vec::from_iter(days.iter().map(|(directory, _)| left(directory))).join(" ")
}

#[test]
fn each_repository_keeps_its_latest_snapshots_while_the_export_of_another_fails() {
    assert_eq!(after_runs("ab. ab. ab. a a ab.", 3), "- ab. ab. a a ab.");
    assert_eq!(after_runs("ab. a a a a", 2), "ab. - - a a");
    assert_eq!(after_runs("abc. ab ac a", 1), "abc. b c a");
}

#[test]
fn only_a_complete_backup_with_data_displaces_a_complete_one() {
    assert_eq!(after_runs("a. a a.", 1), "- - a.");
    assert_eq!(after_runs("a. a a", 1), "a. - a");
    assert_eq!(after_runs("A. . .", 1), "a. - .");
}

#[test]
fn a_repository_that_the_cluster_has_lost_keeps_its_snapshot_for_a_month() {
    assert_eq!(after_runs("abC. a. a.", 1), "b - a.");
    assert_eq!(after_runs("a. aC a", 1), "a. c a", "an incomplete backup does not show that it is lost");
}

#[test]
fn a_backup_stays_until_its_restore_has_finished() {
    let parent = tempfile::tempdir().unwrap();
    let old = day(parent.path(), 1);
    write(&old, ALL, "a.");
    let series = Series::open(parent.path(), &ALL).unwrap();
    write(&series.next, ALL, "a.");
    let stays = || series.prune(1).map(|()| old.exists()).unwrap();

    let running = Pin::new(&old);
    assert!(stays());
    fs::write(old.join(PROGRESS), "").unwrap();
    drop(running);
    assert!(stays());
    fs::remove_file(old.join(PROGRESS)).unwrap();
    assert!(!stays());
}

#[test]
fn a_series_has_one_job_at_a_time_and_leaves_other_backups_alone() {
    let parent = tempfile::tempdir().unwrap();
    let [first, second, third] = [1, 2, 3].map(|number| day(parent.path(), number));
    let renamed = parent.path().join("before-the-upgrade");
    write(&first, ALL, "a.");
    write(&second, ALL, "a");
    write(&third, one("a"), "a.");
    write(&renamed, ALL, "a.");

    let series = Series::open(parent.path(), &ALL).unwrap();
    assert!(Series::open(parent.path(), &ALL).is_err_and(|why| why.exit == Exit::Refused));
    assert_eq!(series.previous(), [first.clone(), second.clone()]);
    write(&series.next, ALL, "a.");
    series.prune(1).unwrap();
    assert_eq!([first, second, third, renamed].map(|directory| directory.exists()), [false, false, true, true]);
}

#[test]
fn a_restore_takes_the_newest_backup_that_has_its_repositories_unless_another_is_unfinished() {
    let directory = tempfile::tempdir().unwrap();
    let parent = directory.path();
    for (number, letters) in (1..).zip(["abc.", "ab.", "a", "."]) {
        write(&day(parent, number), ALL, letters);
    }
    write(&day(parent, 5), one("b"), "b.");
    let chosen = |wanted, is_partial| newest_for(parent, &wanted, is_partial).map_err(|why| why.exit);

    for (wanted, is_partial, number) in
        [(ALL, false, 2), (ALL, true, 3), (one("a"), false, 3), (one("b"), false, 5), (one("c"), false, 1)]
    {
        assert_eq!(chosen(wanted, is_partial), Ok(Some(day(parent, number))));
    }
    assert_eq!(chosen(one("d"), false), Err(Exit::Usage));
    fs::write(day(parent, 5).join(MANIFEST), "damaged\n").unwrap();
    assert_eq!(chosen(one("b"), false), Err(Exit::Wrong));
    fs::write(day(parent, 1).join(PROGRESS), "").unwrap();
    assert_eq!(chosen(ALL, false), Ok(Some(day(parent, 1))));
}
