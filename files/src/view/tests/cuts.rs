//! What cuts contain, and which calls wait for them.

use super::{Run, until};
use crate::{
    options::Fsync,
    tree::Operation,
    view::{Pending, UNCONFIRMED_BYTES_MAX, alias},
};
use rustix::{fs::OFlags, io::Errno};
use std::{
    fs::{self, File},
    io::{self, Read, Write},
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, symlink},
    path::PathBuf,
    process::{Command, Stdio},
    thread::{self, JoinHandle},
};

fn pending(run: &Run) -> Pending {
    *run.view.pending().borrow()
}

pub(super) fn writes(operations: &[Operation]) -> Vec<&[u8]> {
    let data = operations.iter().filter_map(|operation| match operation {
        Operation::Write { data, .. } => Some(&data[..]),
        _ => None,
    });
    data.collect()
}

/// Returns a writer that waits for room.
fn fill(run: &Run) -> JoinHandle<io::Result<()>> {
    let path = run.path("large");
    let writer = thread::spawn(|| fs::write(path, vec![1; UNCONFIRMED_BYTES_MAX + (4 << 20)]));
    until(|| run.view.state().parked.len() == 1);
    writer
}

#[test]
fn only_cuts_change_the_image_and_fsync_does_not_wait_for_one() {
    let run = Run::on_empty_image(Fsync::Defer);
    fs::write(run.path("file"), "confirmed").unwrap();
    run.cut();
    fs::write(run.path("file"), "lost").unwrap();
    File::open(run.path("file")).unwrap().sync_all().unwrap();
    assert_eq!(pending(&run), Pending::Operations);

    let run = run.restart();
    assert_eq!(fs::read(run.path("file")).unwrap(), b"confirmed");
    assert_eq!(pending(&run), Pending::Nothing);
}

#[test]
fn a_cut_omits_temporary_files_and_overwritten_data_and_joins_adjacent_writes() {
    let run = Run::on_empty_image(Fsync::Defer);
    fs::write(run.path("journal"), "temporary").unwrap();
    let ino = fs::metadata(run.path("journal")).unwrap().ino();
    fs::remove_file(run.path("journal")).unwrap();
    until(|| run.view.state().files.inode(ino).is_err());
    assert!(matches!(run.cut()[..], [Operation::SetAttributes { .. }]));

    let file = File::create(run.path("file")).unwrap();
    for (offset, data) in [(0, "aaaa"), (1, "bb"), (4, "c")] {
        file.write_all_at(data.as_bytes(), offset).unwrap();
    }
    assert_eq!(writes(&run.cut()), [b"abbac"]);
}

#[test]
fn with_fsync_wait_each_kind_of_sync_forces_a_cut_and_waits_for_it() {
    let run = Run::on_empty_image(Fsync::Wait);
    let syncs: [fn(PathBuf) -> io::Result<()>; 3] = [
        |path| File::create(path)?.sync_data(),
        |path| File::options().write(true).custom_flags(OFlags::SYNC.bits() as i32).open(path)?.write_all(b"data"),
        |path| File::create(&path).and(File::open(path.with_file_name("")))?.sync_all(),
    ];
    for sync in syncs {
        fs::write(run.path("earlier"), "data").unwrap();
        run.apply(run.view.take()).unwrap();
        let path = run.path("file");
        let program = thread::spawn(move || sync(path));
        until(|| pending(&run) == Pending::Forced);
        run.view.confirm();
        assert_eq!(pending(&run), Pending::Forced, "an earlier cut does not suffice");

        run.apply(run.view.take()).unwrap();
        assert_eq!(pending(&run), Pending::Nothing);
        assert_eq!(run.view.state().taken_syncs.len(), 1);
        run.view.confirm();
        program.join().unwrap().unwrap();
    }
    File::open(run.path("file")).unwrap().sync_all().unwrap();
}

#[test]
fn an_fsync_waits_for_the_cut_in_flight_and_fails_if_the_view_is_closed() {
    let run = Run::on_empty_image(Fsync::Wait);
    let file = File::create(run.path("file")).unwrap();
    run.view.take();
    let program = thread::spawn(move || rustix::fs::fsync(file));
    until(|| run.view.state().taken_syncs.len() == 1);
    run.view.close();
    assert_eq!(program.join().unwrap(), Err(Errno::IO));
}

#[test]
fn at_the_limit_changes_wait_for_a_confirmation_and_reads_go_on() {
    let run = Run::on_empty_image(Fsync::Defer);
    fs::write(run.path("small"), "data").unwrap();
    let writer = fill(&run);
    assert_eq!(pending(&run), Pending::Forced);
    let bytes: usize = writes(&run.view.take()).iter().map(|data| data.len()).sum();
    assert!(bytes <= UNCONFIRMED_BYTES_MAX + (1 << 20));
    assert_eq!(fs::read(run.path("small")).unwrap(), b"data");

    let path = run.path("directory");
    let other = thread::spawn(|| fs::create_dir(path));
    until(|| run.view.state().parked.len() == 2);
    assert_eq!(pending(&run), Pending::Nothing);
    run.view.confirm();
    writer.join().unwrap().unwrap();
    other.join().unwrap().unwrap();
    assert_eq!(pending(&run), Pending::Operations);
}

#[test]
fn metadata_counts_toward_the_limit() {
    let run = Run::on_empty_image(Fsync::Defer);
    fs::write(run.path("large"), vec![1; UNCONFIRMED_BYTES_MAX - (256 << 10)]).unwrap();
    assert_eq!(pending(&run), Pending::Operations);
    assert!((0..1000).any(|name| {
        symlink("target", run.path(name.to_string())).unwrap();
        pending(&run) == Pending::Forced
    }));
}

#[test]
fn closing_fails_waiting_and_later_changes() {
    let run = Run::on_empty_image(Fsync::Defer);
    let writer = fill(&run);
    run.view.close();
    assert_eq!(Errno::from_io_error(&writer.join().unwrap().unwrap_err()), Some(Errno::IO));
    assert_eq!(rustix::fs::unlink(run.path("large")), Err(Errno::IO));
}

#[test]
fn a_read_fails_after_another_run_has_opened() {
    let run = Run::on_empty_image(Fsync::Defer);
    File::create(run.path("file")).unwrap().set_len(1).unwrap();
    run.cut();
    super::apply(&run.images, !run.id, 0, Vec::new()).unwrap();
    assert_eq!(Errno::from_io_error(&fs::read(run.path("file")).unwrap_err()), Some(Errno::IO));
}

#[test]
fn an_exempt_sync_of_an_alias_fetches_mapped_pages_and_keeps_no_deleted_file() {
    const SCRIPT: &str = "import mmap, os
pages = mmap.mmap(os.open('file', os.O_RDWR), 0)
os.rename('file', 'moved')
while os.write(1, b'.') and (data := os.read(0, 1)):
    pages[:] = data";
    for fsync in [Fsync::Defer, Fsync::Wait] {
        let run = Run::on_empty_image(fsync);
        run.view.exempt(rustix::thread::gettid().as_raw_pid() as u32);
        fs::write(run.path("file"), "-").unwrap();
        let ino = fs::metadata(run.path("file")).unwrap().ino();
        let mut command = Command::new("python3");
        command.args(["-c", SCRIPT]).current_dir(run.path("")).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut program = command.spawn().unwrap();
        program.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        assert_eq!(run.view.writable(), [ino]);

        // After `ENOSYS` the kernel sends no second `fsync`, and must still write the pages.
        let file = File::open(run.path(alias(ino))).unwrap();
        for data in [b"a", b"b"] {
            program.stdin.as_ref().unwrap().write_all(data).unwrap();
            program.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
            file.sync_data().unwrap();
            assert_eq!(writes(&run.cut()), [data]);
        }
        drop(file);
        assert!(program.wait().unwrap().success());
        until(|| run.view.writable().is_empty());

        fs::remove_file(run.path("moved")).unwrap();
        until(|| run.cut().contains(&Operation::Free { ino }));
        assert_eq!(File::open(run.path(alias(ino))).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}

#[test]
fn a_rename_does_not_overtake_stores_that_were_synced() {
    const SCRIPT: &str = "import mmap, os
pages = mmap.mmap(os.open('draft', os.O_RDWR), 0)
for data in b'old', b'new':
    pages[:] = data
    pages.flush()
os.rename('draft', 'file')
os.read(0, 1)";
    let run = Run::on_empty_image(Fsync::Defer);
    fs::write(run.path("draft"), "---").unwrap();
    let mut command = Command::new("python3");
    let mut program = command.args(["-c", SCRIPT]).current_dir(run.path("")).stdin(Stdio::piped()).spawn().unwrap();
    until(|| run.path("file").exists());
    assert_eq!(writes(&run.cut()), [b"new"]);
    assert!(program.wait().unwrap().success());
}
