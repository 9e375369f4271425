//! Writes to shared mappings, which the kernel would keep to itself for half a minute.

use super::Files;

#[test]
fn acknowledged_writes_to_mappings_survive_whatever_happens_to_processes_and_names() {
    let mut files = Files::start(&[]);
    // The children come first, because a fork that ends writes all its mappings back.
    let keys = [
        "child:",
        "killed:",
        "open:",
        "open:a\nb \\012 (deleted)",
        "protected:",
        "unmapped:",
        "unmapping:",
        "renamed:",
        "linked:",
        "unreadable:",
    ];
    for key in keys.into_iter().chain(["deleted:"]) {
        files.put(key, key.as_bytes()).unwrap();
    }
    let primary = files.primary();
    files.put("open:again", b"old").unwrap();
    files.put("open:again", b"new").unwrap();
    files.kill(primary);

    let lost: Vec<_> = keys.into_iter().filter(|key| files.read(key).as_deref() != Some(key)).collect();
    assert_eq!(lost, [""; 0]);
    assert_eq!(files.read("open:again").unwrap(), "new");
    assert_eq!(files.read("deleted:"), None);
}

#[test]
fn more_files_are_flushed_than_the_keeper_may_open() {
    let mut files = Files::new(&["--fsync=wait"]);
    files.binary.splice(..0, ["prlimit", "--nofile=256"].map(str::to_owned));
    files.start_all();
    files.write("first");
    files.site.until_in_sync("s1");
    let primary = files.primary();
    files.put("many:300", b"data").unwrap();
    files.kill(primary);
    for key in ["0", "150", "299"] {
        assert_eq!(files.read(key).unwrap(), "data");
    }
}
