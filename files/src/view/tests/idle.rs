//! What the kernel does with files that flushes skip.

use super::{RUNTIME, Run, cuts::writes, execute, until};
use crate::{
    options::Fsync,
    program::flush::Flusher,
    tree::Ino,
    view::{EVICT, Loss, alias, writable::FLUSHED_FREELY},
};
use rustix::fs::{AtFlags, Mode, StatxFlags, open, statx};
use std::{
    fs::{self, File},
    io::{Read, Write},
    os::unix::fs::{FileExt, MetadataExt},
    process::{Command, Stdio},
    sync::LazyLock,
    thread,
    time::{Duration, Instant},
};

const PAGE: usize = 4096;

static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// A run with one open file too many. The first, named `0`, is the one to retire. This thread is the keeper.
fn crowded(fsync: Fsync) -> (Run, Vec<File>, Ino) {
    let run = Run::on_empty_image(fsync);
    run.view.exempt(rustix::thread::gettid().as_raw_pid() as u32);
    let files: Vec<_> =
        (0..=FLUSHED_FREELY).map(|name| File::create_new(run.path(name.to_string())).unwrap()).collect();
    let ino = files[0].metadata().unwrap().ino();
    files[0].write_all_at(&[b'-'; PAGE], 0).unwrap();
    run.cut();
    (run, files, ino)
}

fn choose(run: &Run, ino: Ino) {
    let now = *BEGAN;
    run.view.begin_retiring(now);
    assert_eq!(run.view.begin_retiring(now + Duration::from_secs(60)), [ino]);
}

fn retire(run: &Run, ino: Ino) {
    choose(run, ino);
    Flusher::new(run.mount.path()).unwrap().retire(&[ino]).unwrap();
    assert!(!run.view.writable().contains(&ino));
}

#[test]
fn a_store_to_a_cached_page_of_an_idle_file_is_flushed() {
    const SCRIPT: &str = "import mmap, os
pages = mmap.mmap(os.open('0', os.O_RDWR), 0)
while os.write(1, pages[:1]) and (data := os.read(0, 1)):
    pages[:] = data * len(pages)";
    for fsync in [Fsync::Defer, Fsync::Wait] {
        let (run, _files, ino) = crowded(fsync);
        let mut command = Command::new("python3");
        command.args(["-c", SCRIPT]).current_dir(run.path("")).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut program = command.spawn().unwrap();
        program.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        retire(&run, ino);

        program.stdin.as_ref().unwrap().write_all(b"a").unwrap();
        program.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        Flusher::new(run.mount.path()).unwrap().flush(&run.view.writable(), true).unwrap();
        assert_eq!(writes(&run.cut()), [[b'a'; PAGE]]);
        assert!(program.wait().unwrap().success());
    }
}

#[test]
fn the_kernel_announces_a_write_to_an_idle_file() {
    let (run, files, ino) = crowded(Fsync::Defer);
    // The first lookup of the keeper's name for the file refreshes its attributes too, so only later rounds prove anything.
    for _ in 0..3 {
        // After a write without an announcement no file would be chosen.
        retire(&run, ino);
        files[0].write_all_at(&[b'a'; PAGE], 0).unwrap();
        assert!(run.view.writable().contains(&ino));
    }
}

#[test]
fn a_write_changes_no_page_until_an_eviction_has_ended() {
    let (run, files, ino) = crowded(Fsync::Defer);
    let refresh = || statx(&files[0], "", AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC, StatxFlags::SIZE).unwrap();
    let first_byte = || {
        let mut byte = [0];
        files[0].read_exact_at(&mut byte, 0).unwrap();
        byte
    };
    choose(&run, ino);
    refresh();
    let _evicting = open(run.path(alias(ino)), EVICT, Mode::empty()).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| files[0].write_all_at(&[b'a'; PAGE], 0).unwrap());
        until(|| run.view.state().eviction.as_ref().is_some_and(|eviction| !eviction.held.is_empty()));
        let seen = first_byte();
        refresh();
        assert_eq!(&seen, b"-");
    });
    assert_eq!(&first_byte(), b"a");
    assert!(run.view.writable().contains(&ino));
}

#[test]
fn nothing_is_acknowledged_after_a_store_during_an_eviction() {
    const SCRIPT: &str = "import mmap, os
pages = mmap.mmap(os.open('0', os.O_RDWR), 0)
pages[0] = 1
pages.flush()";
    let (run, _files, ino) = crowded(Fsync::Defer);
    choose(&run, ino);
    let _evicting = open(run.path(alias(ino)), EVICT, Mode::empty()).unwrap();
    execute(Command::new("python3").args(["-c", SCRIPT]).current_dir(run.path(""))).unwrap();
    assert_eq!(RUNTIME.block_on(run.view.check_complete()), Err(Loss::EvictedPage));
}

#[test]
fn nothing_is_acknowledged_after_an_unannounced_write_during_an_eviction() {
    let (run, _files, ino) = crowded(Fsync::Defer);
    choose(&run, ino);
    let _evicting = open(run.path(alias(ino)), EVICT, Mode::empty()).unwrap();
    run.view.record_write(ino, false);
    assert_eq!(RUNTIME.block_on(run.view.check_complete()), Err(Loss::EvictedPage));
}

#[test]
fn a_change_without_privileges_clears_the_set_id_bits() {
    let run = Run::on_empty_image(Fsync::Defer);
    for change in ["echo >>file", "truncate -s 9 file", "fallocate -l 99 file"] {
        let script = format!("touch file; chmod 6755 file; {change}");
        let mut command = Command::new("setpriv");
        execute(command.args(["--bounding-set=-fsetid", "sh", "-ec", &script]).current_dir(run.path(""))).unwrap();
        assert_eq!(fs::metadata(run.path("file")).unwrap().mode() & 0o7777, 0o755, "{change}");
    }
}
