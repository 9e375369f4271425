//! The system calls and programs that the random test leaves out.

use super::{Run, execute};
use crate::{
    options::Fsync,
    tree::{FILE_BYTES_MAX, INODES_MAX, ROOT, Tree},
    view::{
        Pending,
        files::{Entry, Files},
    },
};
use rustix::{
    fs::{self as system, CWD, FallocateFlags, FileType, FlockOperation, Mode, OFlags, RenameFlags, Uid, XattrFlags},
    io::{Errno, pwrite},
};
use std::{
    fs::{self, File},
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, OpenOptionsExt},
    },
    process::{Command, Stdio},
};

#[test]
fn a_listing_has_each_lasting_entry_once_while_others_come_and_go() {
    let run = Run::on_empty_image(Fsync::Defer);
    let names: Vec<_> = (0..1000).map(|number| format!("{number:0200}")).collect();
    for name in &names {
        fs::create_dir(run.path(name)).unwrap();
    }
    let mut listed = Vec::new();
    for entry in fs::read_dir(run.path("")).unwrap().map(Result::unwrap) {
        listed.push(entry.file_name().into_string().unwrap());
        match listed.len() % 3 {
            0 => fs::create_dir(run.path(format!("-{}", listed.len()))).unwrap(),
            _ => fs::remove_dir(entry.path()).unwrap(),
        }
    }
    assert!(listed == names);
}

#[test]
fn a_file_that_is_replaced_between_its_lookup_and_its_opening_can_be_read() {
    let run = Run::on_empty_image(Fsync::Defer);
    fs::write(run.path("file"), "old").unwrap();
    fs::write(run.path("draft"), "new").unwrap();
    let found = system::open(run.path("file"), OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap();
    fs::rename(run.path("draft"), run.path("file")).unwrap();
    run.cut();
    assert_eq!(fs::read(format!("/proc/self/fd/{}", found.as_raw_fd())).unwrap(), b"old");
}

#[test]
fn direct_io_works_up_to_the_end_of_the_largest_file() {
    let mut run = Run::on_empty_image(Fsync::Defer);
    let mut options = File::options();
    options.read(true).write(true).create(true).custom_flags(OFlags::DIRECT.bits() as i32);
    options.open(run.path("file")).unwrap().write_all_at(b"end", FILE_BYTES_MAX - 3).unwrap();
    for _ in 0..2 {
        let mut data = [1; 8];
        let read = options.open(run.path("file")).unwrap().read_at(&mut data, FILE_BYTES_MAX - 4).unwrap();
        assert_eq!(&data[..read], b"\0end");
        run.cut();
        run = run.restart();
    }
}

#[test]
fn a_refused_call_names_its_operation_and_file_and_changes_nothing() {
    let run = Run::on_empty_image(Fsync::Defer);
    fs::create_dir_all(run.path("a/b")).unwrap();
    fs::create_dir(run.path("c")).unwrap();
    system::symlink("../../c", run.path("a/b/link")).unwrap();
    let file = File::create(run.path("a/file")).unwrap();
    file.set_len(1).unwrap();
    run.cut();

    let check = |result: Result<(), Errno>, errno, operation, path| {
        let refusal = run.view.state().files.last_refusal.take().unwrap_or_default();
        assert!(refusal.starts_with(&format!("{operation} of \"{path}\" was refused: ")), "{operation}: {refusal}");
        assert_eq!(result, Err(errno), "{refusal}");
        assert_eq!(*run.view.pending().borrow(), Pending::Nothing, "{refusal}");
    };
    let rename = |from, to, flags| system::renameat_with(CWD, run.path(from), CWD, run.path(to), flags);
    let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    check(system::mknodat(CWD, run.path("a/fifo"), FileType::Fifo, Mode::RWXU, 0), Errno::PERM, "mknod", "a/fifo");
    check(system::chown(run.path(""), Some(Uid::from_raw(1)), None), Errno::PERM, "chown", ".");
    check(system::fsetxattr(&file, "user.a", b"", XattrFlags::empty()), Errno::NOTSUP, "setxattr", "a/file");
    check(system::fallocate(&file, hole, 0, 1), Errno::NOTSUP, "fallocate", "a/file");
    check(system::ftruncate(&file, FILE_BYTES_MAX + 1), Errno::FBIG, "resize", "a/file");
    check(pwrite(&file, b"x", FILE_BYTES_MAX).map(drop), Errno::FBIG, "write", "a/file");
    check(rename("a/file", "new", RenameFlags::WHITEOUT), Errno::INVAL, "rename", "a/file");

    check(system::symlink("/outside", run.path("new")), Errno::PERM, "symlink", "new");
    check(system::symlink("../..", run.path("a/new")), Errno::PERM, "symlink", "a/new");
    check(system::link(run.path("a/b/link"), run.path("a/new")), Errno::PERM, "link", "a/new");
    check(rename("a/b", "new", RenameFlags::empty()), Errno::PERM, "rename", "a/b");
    check(rename("c", "a/b", RenameFlags::EXCHANGE), Errno::PERM, "rename", "a/b");
    assert_eq!(system::mkdir(run.path("x".repeat(256)), Mode::RWXU), Err(Errno::NAMETOOLONG));
}

#[test]
fn no_file_is_created_beyond_the_limit() {
    let empty = Tree::default().inodes[&ROOT].clone();
    let next = INODES_MAX as u64;
    let mut files = Files::new(Tree { inodes: (ROOT..next).map(|ino| (ino, empty.clone())).collect(), next });
    let mut create =
        |name: &'static str| files.create(&Entry { parent: ROOT, name: name.into() }, empty.content.clone(), 0);
    create("last").unwrap();
    assert_eq!(create("more"), Err(fuser::Errno::ENOSPC));
    assert_eq!(files.last_refusal.unwrap(), "create of \"more\" was refused: a repository has at most 1000000 files");
}

#[test]
fn locks_and_statfs_work_and_probes_are_not_reported() {
    let run = Run::on_empty_image(Fsync::Defer);
    let [first, second] = [(); 2].map(|()| File::create(run.path("lock")).unwrap());
    system::flock(&first, FlockOperation::NonBlockingLockExclusive).unwrap();
    assert_eq!(system::flock(&second, FlockOperation::NonBlockingLockExclusive), Err(Errno::WOULDBLOCK));
    assert_eq!(system::fstatvfs(&first).unwrap().f_blocks, run.view.image.space().unwrap().f_blocks);
    assert_eq!(system::fgetxattr(&first, "user.a", &mut [0; 1]), Err(Errno::NOTSUP));
    assert_eq!(system::open(run.path(""), OFlags::TMPFILE | OFlags::RDWR, Mode::RWXU).err(), Some(Errno::NOTSUP));
    assert_eq!(run.view.last_refusal(), None);
}

#[test]
fn git_sqlite_and_an_executable_work_after_a_restart() {
    const WRITE: &str = r#"
        cp -p /bin/sh sh; chown 0:0 sh; touch -d '1960-01-01 00:00:00.25' sh
        git init -q a; seq 1000 >a/file; git -C a add .
        git -C a -c user.name=a -c user.email=a@example.com commit -qm first; git -C a gc -q; git clone -q a b
        python3 -c "import os, sqlite3
db = sqlite3.connect('db', isolation_level=None)
db.executescript('pragma journal_mode=wal; pragma wal_autocheckpoint=50; create table t(a)')
db.executemany('insert into t values (randomblob(?))', [(3000,)] * 100)
os._exit(0)""#;
    const READ: &str = r#"
        git -C b fsck --strict
        python3 -c "import sqlite3
print(*sqlite3.connect('db').execute('select count(*), integrity_check from t, pragma_integrity_check'))""#;
    let run = Run::on_empty_image(Fsync::Defer);
    // Inherited variables such as `GIT_DIR` would lead git to another repository.
    let path = std::env::var_os("PATH").unwrap();
    let run = run.survive(Command::new("sh").args(["-ec", WRITE]).env_clear().env("PATH", &path));
    let mut read = Command::new(run.path("sh"));
    read.args(["-ec", READ]).env_clear().env("PATH", &path).current_dir(run.path(""));
    assert_eq!(execute(&mut read).unwrap(), "(100, 'ok')\n");
}

#[test]
fn unsupported_calls_do_not_count_as_dropped() {
    const SCRIPT: &str = "import contextlib, fcntl, os, select
a, b = (os.open(name, os.O_RDWR | os.O_CREAT) for name in 'ab')
os.write(a, b'data')
os.copy_file_range(a, b, 4, 0, 0)
os.sendfile(b, a, 0, 4)
os.lseek(a, 0, os.SEEK_HOLE)
os.access('a', os.W_OK)
select.select([a], [], [])
fcntl.lockf(a, fcntl.LOCK_EX)
fcntl.flock(a, fcntl.LOCK_EX)
os.isatty(a)
os.system('stat --cached=never a; sync -f a; cp -a a c; ls -l; rm c')
for call in (os.listxattr, lambda a: os.removexattr(a, 'user.a'), lambda _: os.open('.', os.O_TMPFILE | os.O_RDWR)):
    with contextlib.suppress(OSError):
        call(a)";
    Run::on_empty_image(Fsync::Defer).survive(Command::new("python3").args(["-c", SCRIPT]).stdout(Stdio::null()));
}
